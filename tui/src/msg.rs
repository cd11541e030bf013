//! The messages between the cockpit and the cluster's side, which is a node in the same process or a remote stream.

use std::sync::Arc;

use crossterm::event::KeyEvent;
use quorate_model::access::Role;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::units::WallMs;
use quorate_state::command::Command;
use quorate_trends::{TrendQuery, Trends};
use quorate_view::incidents::IncidentList;
use quorate_view::{ClusterView, HistoryStep, Outlook, OutlookQuery, PastView, Severity};

use crate::config_edit::ConfigEdit;
use crate::deploy_messages::{DeployNews, DeployRequest};
use crate::hidden_input::HiddenInput;
use crate::log_lines::{LogLine, LogPage, PageQuery};
use crate::memory::CockpitMemory;
use crate::places::{Place, PlaceRow};
use crate::preferences::Preferences;
use crate::releases::answers::{ReleaseAnswer, ReleaseQuery};

#[derive(Debug, Clone)]
pub enum Msg {
    Key(KeyEvent),
    Paste(String),
    /// The left button was pressed in this column and row.
    Click(u16, u16),
    Wheel {
        /// True if the wheel was turned away from the operator.
        is_up: bool,
    },
    /// The terminal reported its background colour.
    Background {
        is_light: bool,
    },
    /// The preferences file changed: its new contents, or the error in it.
    Preferences(Result<Preferences, String>),
    /// The role that the cluster grants this cockpit.
    Role(Role),
    /// The answer to [`CockpitRequest::Outlook`], or why there is none.
    Outlook(Result<Arc<Outlook>, String>),
    Trends {
        /// The number given in [`CockpitRequest::Trends`].
        id: u64,
        /// The recorded figures, or why there are none.
        outcome: Result<Arc<Trends>, String>,
    },
    /// The answer to [`CockpitRequest::Past`], or why there is none.
    Past(Result<PastView, String>),
    /// A failure that is not the answer to any request.
    Warning(String),
    /// The terminal's new size, in columns and rows.
    Resize(u16, u16),
    /// The current view of the cluster. Send it every second even if nothing changed: the view's age is shown, and an
    /// unchanged screen causes no output.
    View(Arc<ClusterView>),
    Connection(ClusterConnection),
    /// Sets the text above every screen, such as the progress of a demo's scenario. An empty text clears it.
    Banner(String),
    LogLines {
        /// The number given in [`LogRequest::Open`].
        stream: u64,
        /// Oldest first.
        lines: Vec<LogLine>,
        /// Why the stream has ended, if it has.
        ended: Option<String>,
    },
    /// The search for the page with this number has read so many more bytes.
    LogProgress {
        id: u64,
        bytes: u64,
    },
    LogPage {
        /// The number given in [`LogRequest::ReadPage`].
        id: u64,
        page: LogPage,
    },
    /// What a deployment would do.
    PlanPreview {
        /// The number given in [`CockpitRequest::PreviewPlan`].
        id: u64,
        /// The planner's answer, or why there is none.
        outcome: Result<PlanPreview, String>,
    },
    /// An answer to [`CockpitRequest::Deploy`].
    Deploy(Box<DeployNews>),
    /// What fencing a node would lead to.
    FenceForecast {
        /// The number given in [`CockpitRequest::ForecastFence`].
        id: u64,
        /// The planner's answer, or why there is none.
        outcome: Result<FenceForecast, String>,
    },
    CommandResult {
        /// The number given in [`CockpitRequest::Submit`], [`CockpitRequest::TestFence`] or
        /// [`CockpitRequest::ControlDemoNode`].
        id: u64,
        /// A description of what was accepted, or the reason for the refusal.
        outcome: Result<String, String>,
    },
    /// The answer to [`CockpitRequest::List`].
    Listed {
        place: Place,
        /// Its rows, or why there are none.
        rows: Result<Vec<PlaceRow>, String>,
        /// True if there are more rows than these.
        is_cut: bool,
    },
    /// The answer to [`CockpitRequest::List`] for [`Place::Incidents`], or why there is none.
    Incidents(Result<Arc<IncidentList>, String>),
    Releases {
        /// The number given in [`CockpitRequest::Releases`].
        id: u64,
        outcome: Result<ReleaseAnswer, String>,
    },
    /// The program of [`CockpitRequest::LendTerminal`] has ended: the edited text, if any, or the failure.
    TerminalReturned(Result<Option<String>, String>),
    /// All further views come from another cluster, which is saved under this name.
    OtherCluster(String),
    /// Time has passed, so ages and countdowns need a repaint.
    Tick,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterConnection {
    /// The node has not answered yet.
    Connecting {
        /// The node that should answer.
        to: String,
    },
    /// Views are arriving.
    Attached {
        /// The node that sends views.
        to: String,
    },
    Lost {
        /// The node that sent views.
        from: String,
        /// What is known of the cause.
        why: String,
    },
    /// The connection was lost, and another node is being tried.
    Switching {
        /// The node that sent views.
        from: String,
        /// The node that is tried now.
        to: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlanPreview {
    /// The revision on which the preview is based. The submitted command is bound to this revision.
    pub revision: Revision,
    /// The planned steps, in order.
    pub lines: Vec<PreviewLine>,
    /// The digest of the plan's consequences; empty from a node of an older release.
    pub digest: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreviewLine {
    pub level: Severity,
    /// The step, as a sentence.
    pub text: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceForecast {
    /// The revision on which the forecast is based. The fence command is bound to this revision.
    pub revision: Revision,
    /// The instances that lose their node, the most important first.
    pub displaced: Vec<DisplacedSlot>,
    /// What would be done, in order.
    pub actions: Vec<String>,
    /// What would wait, and for what.
    pub waiting: Vec<String>,
    /// What happens to the node and its instances if the operator does not fence it, without the lines that others imply.
    pub if_not_fenced: Vec<ForecastLine>,
    /// The quorum that would remain.
    pub quorum: String,
    pub loses_quorum: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DisplacedSlot {
    /// Its slot, as `SERVICE/ORDINAL`.
    pub slot: String,
    /// `critical`, `high`, `normal` or `low`.
    pub priority: String,
    /// True if the instance must never run twice.
    pub exclusive: bool,
    /// True if the instance keeps state only on that node.
    pub local_state: bool,
    /// Where it starts instead, if anywhere.
    pub new_node: Option<String>,
    /// Why the new node was chosen, or why no node fits.
    pub because: String,
    /// True if it starts on other data than its newest.
    pub without_newest_data: bool,
    /// True if the forecast ends before its fate is decided. It may still find a node.
    pub is_unforeseen: bool,
}

/// One event that will happen automatically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForecastLine {
    /// Milliseconds until the event; `None` if it does not depend on time.
    pub after_ms: Option<u64>,
    pub what: String,
}

/// A request to the program that started the cockpit.
#[derive(Debug, Clone, PartialEq)]
pub enum CockpitRequest {
    Submit {
        /// Comes back in [`Msg::CommandResult`].
        id: u64,
        command: Box<Command>,
        /// The revision that was on screen when it was confirmed.
        expected_revision: Option<Revision>,
        /// The digest of the plan that was on screen; empty for none.
        expected_plan: String,
    },
    /// Ask for a recorded view.
    Past {
        /// The node that recorded the view.
        node: NodeId,
        /// The reference time.
        at: WallMs,
        /// Which view to return, relative to that time.
        step: HistoryStep,
    },
    /// Ask the planner what a deployment would do.
    PreviewPlan {
        /// Comes back in [`Msg::PlanPreview`].
        id: u64,
        spec: String,
    },
    Deploy(DeployRequest),
    /// Ask the planner what other commands would do.
    PreviewCommands {
        /// Comes back in [`Msg::PlanPreview`].
        id: u64,
        /// The commands, previewed together.
        commands: Vec<Command>,
    },
    /// Ask for the history of what is on screen, and for what the loss of each node would lead to.
    Outlook(OutlookQuery),
    /// Ask for a part of the recorded week.
    Trends {
        /// Comes back in [`Msg::Trends`].
        id: u64,
        query: TrendQuery,
    },
    /// Save this state for the next session.
    Remember(CockpitMemory),
    Repaint,
    /// Give the terminal back, and stop this process until its shell continues it.
    Suspend,
    /// Ask the planner what fencing a node would lead to.
    ForecastFence {
        /// Comes back in [`Msg::FenceForecast`].
        id: u64,
        node: NodeId,
    },
    /// Ask the fence devices of a node for its power state; nothing is switched.
    TestFence {
        /// Comes back in [`Msg::CommandResult`].
        id: u64,
        node: NodeId,
    },
    List(Place),
    /// Ask for the releases of a project, or for a comparison of two.
    Releases {
        /// Comes back in [`Msg::Releases`].
        id: u64,
        query: ReleaseQuery,
    },
    /// Run a program and collect its output.
    Run {
        /// Comes back in [`Msg::CommandResult`].
        id: u64,
        program: Program,
    },
    /// Ask for the plan of a command of the command line.
    PreviewProgram {
        /// Comes back in [`Msg::PlanPreview`].
        id: u64,
        /// The program's arguments.
        words: Vec<String>,
        input: Option<HiddenInput>,
    },
    /// Run a program on the terminal, which the cockpit leaves alone until [`Msg::TerminalReturned`].
    LendTerminal(Program),
    /// Take views from this node.
    Attach(NodeId),
    /// Take views from the cluster that is saved under this name.
    SwitchCluster(String),
    /// Write text to a new file in the working directory.
    SaveFile {
        /// Comes back in [`Msg::CommandResult`].
        id: u64,
        /// The file's name, without a folder.
        name: String,
        text: String,
    },
    /// Open or close a log.
    Logs(LogRequest),
    ControlDemoNode {
        /// Comes back in [`Msg::CommandResult`].
        id: u64,
        action: DemoAction,
        node: NodeId,
    },
    ControlSimulation(SimAction),
    /// Put text into the terminal's clipboard.
    Copy(String),
    /// Leave the cockpit; the node keeps running.
    Leave,
    StopNode,
}

/// A program that the cockpit runs on the operator's host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Program {
    /// This program's command line with these arguments, connected to the attached node.
    Quorate(Vec<String>),
    /// The same, with a value in place of its standard input.
    QuorateWithInput(Vec<String>, HiddenInput),
    /// One of the operator's own commands.
    Shell {
        /// The script for `sh -c`.
        script: String,
        /// Environment variables that describe the selection.
        variables: Vec<(String, String)>,
    },
    /// The operator's editor, on a configuration. It returns a path to the new content, or nothing if that is unchanged.
    ConfigEditor(ConfigEdit),
    /// The operator's editor, on this text.
    Editor(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogRequest {
    /// Send the last `tail` lines and, if `follow` is set, all new lines.
    Open {
        /// Names the stream in [`Msg::LogLines`].
        stream: u64,
        /// Each is a slot, as `SERVICE/ORDINAL`, all of `SERVICE`, or a run, as `JOB#RUN`.
        targets: Vec<String>,
        /// The services whose requests are merged in, from the access logs of all fronts.
        requests_of: Vec<String>,
        /// The most existing lines to send.
        tail: u32,
        follow: bool,
    },
    /// Read a part of what the nodes have kept. This cancels the last request of its kind.
    ReadPage {
        /// Comes back in [`Msg::LogPage`].
        id: u64,
        query: Box<PageQuery>,
    },
    CancelPage,
    Close {
        stream: u64,
    },
}

/// What can be done to a node of the demo.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DemoAction {
    Kill,
    /// Suspend the node's process.
    Freeze,
    /// Resume the suspended process.
    Thaw,
    /// Cut the node's links to all other nodes.
    Cut,
    /// Restore the node's links.
    Heal,
    /// Bring the node back, whatever was done to it.
    Revive,
}

/// A playback control for a simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimAction {
    /// Pause or resume.
    Pause,
    /// Advance to the next notable event, and pause there.
    Step,
    Faster,
    Slower,
    Back,
    Forward,
    /// Show the view of the next node.
    NextNode,
}

impl DemoAction {
    /// Returns the action's name in `demo ctl`.
    pub fn control_name(self) -> &'static str {
        match self {
            DemoAction::Kill => "kill",
            DemoAction::Freeze => "freeze",
            DemoAction::Thaw => "thaw",
            DemoAction::Cut => "cut",
            DemoAction::Heal => "heal",
            DemoAction::Revive => "revive",
        }
    }
}
