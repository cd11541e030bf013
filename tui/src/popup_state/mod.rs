//! The state of the open popups. `actions` and `dispatch` create it, and `popups` draws and changes it.

mod completion;
pub(crate) mod dialog;
pub(crate) mod editor;
pub(crate) mod picker;

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::units::WallMs;
use quorate_paint::input::TextInput;

use crate::commands::UiCommand;
use crate::deploy_messages::DeployInput;
use crate::hidden_input::HiddenInput;
use crate::location::ScreenId;
use crate::places::command_lines::CommandLine;
use crate::preferences::OwnCommand;
use crate::rows::RowSubject;

#[derive(Debug)]
pub(crate) enum Popup {
    Actions(ActionMenu),
    Why(WhyPopup),
    Help(Help),
    Palette(Palette),
    Prompt(Prompt),
    Picker(picker::Picker),
    Dialog(Box<dialog::Dialog>),
    Editor(Box<editor::Editor>),
    Output(Output),
}

#[derive(Debug)]
pub(crate) struct ActionMenu {
    /// The name of the selection.
    pub title: String,
    pub rows: Vec<MenuRow>,
    pub selected: usize,
    /// The keys of an unfinished sequence, each followed by a space.
    pub begun_keys: String,
}

#[derive(Debug)]
pub(crate) struct MenuRow {
    pub cmd: UiCommand,
    /// `None` if the command applies to the marked rows.
    pub subject: Option<RowSubject>,
    pub keys: Vec<String>,
    pub words: String,
    pub shell_line: String,
}

/// The state of a box with text to read.
#[derive(Debug)]
pub(crate) struct Output {
    pub title: String,
    /// The request that brings the text.
    pub request: u64,
    pub answer: Option<Result<String, String>>,
    pub scroll: usize,
}

#[derive(Debug)]
pub(crate) struct WhyPopup {
    pub subject: RowSubject,
    pub scroll: usize,
}

#[derive(Debug)]
pub(crate) struct Help {
    /// The command context in which the help was opened.
    pub context: u16,
    /// The commands that would have an effect in that context.
    pub available: Vec<UiCommand>,
    /// True once the operator has asked for the list of all commands.
    pub lists_all: bool,
    pub scroll: usize,
}

#[derive(Debug, Clone)]
pub(crate) enum PromptKind {
    /// The end of the last argument of a command.
    Argument(CommandLine),
    /// The input of a command, which is never drawn.
    Value(CommandLine, HiddenInput),
    /// Filters the focused table during typing. Esc restores the previous filter.
    Filter {
        before: String,
    },
    Search {
        before: String,
    },
    /// A time or a span in the log.
    LogTime,
    Scale {
        services: Vec<ServiceName>,
        label: String,
    },
}

#[derive(Debug)]
pub(crate) struct Prompt {
    pub kind: PromptKind,
    pub input: TextInput,
}

#[derive(Debug)]
pub(crate) struct Palette {
    pub input: TextInput,
    pub selected: usize,
    pub offers: Vec<Offer>,
    /// How far back in the history the text is; 0 once it was edited.
    pub recalled: usize,
}

/// One thing that the typed text may mean.
#[derive(Debug, Clone)]
pub(crate) struct Offer {
    /// The complete command text.
    pub text: String,
    pub key: String,
    pub help: String,
    pub action: OfferedAction,
}

#[derive(Debug, Clone)]
pub(crate) enum OfferedAction {
    Run(UiCommand),
    RunOn(UiCommand, RowSubject),
    GoTo(ScreenId),
    ShowGroupLogs(String),
    Scale(ServiceName, u32),
    Move(SlotId, Option<NodeId>, NodeId),
    Deploy(DeployInput),
    /// Sets the folder of pasted files.
    UseFolder(String),
    Theme(String),
    RunLine(CommandLine),
    RunOwn(OwnCommand),
    Attach(NodeId),
    SwitchCluster(String),
    GoToTime(WallMs),
    ExplainCluster,
    /// The command needs arguments, so enter only completes its name.
    Complete,
    /// The command cannot run; the offer's `help` says why.
    Refused,
}
