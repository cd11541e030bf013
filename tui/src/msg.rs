//! The messages between the cockpit and the cluster's side, which is a node in the same process or a remote stream.

use std::sync::Arc;

use crossterm::event::KeyEvent;
use quorate_core::access::Role;
use quorate_core::command::Command;
use quorate_core::ids::{NodeId, Revision};
use quorate_core::units::WallMs;
use quorate_core::view::{ClusterView, HistoryStep, Outlook, OutlookQuery, PastView, Severity};

use crate::memory::CockpitMemory;
use crate::preferences::Preferences;

/// An event for the cockpit.
#[derive(Debug, Clone)]
pub enum Msg {
    /// A key was pressed.
    Key(KeyEvent),
    /// Text was pasted.
    Paste(String),
    /// The left button was pressed in this column and row.
    Click(u16, u16),
    /// The wheel was turned.
    Wheel {
        /// Away from the operator?
        is_up: bool,
    },
    /// The terminal has named its background.
    Background {
        /// Is it a light one?
        is_light: bool,
    },
    /// The operator's file changed: what it says now, or what is wrong with it.
    Preferences(Result<Preferences, String>),
    /// What the cluster lets this cockpit do.
    Role(Role),
    /// The answer to [`CockpitRequest::Outlook`], or why there is none.
    Outlook(Result<Arc<Outlook>, String>),
    /// The answer to [`CockpitRequest::Past`], or why there is none.
    Past(Result<PastView, String>),
    /// Something did not work that no answer is waited for.
    Warning(String),
    /// The terminal has so many columns and rows.
    Resize(u16, u16),
    /// The cluster looks like this now. Worth sending every second even when nothing changed: its age is
    /// shown, and an equal picture costs no byte.
    View(Arc<ClusterView>),
    /// The connection to the cluster changed.
    Connection(ClusterConnection),
    /// What is shown above every screen from now on, such as how a demo's scenario goes; empty for nothing.
    Banner(String),
    /// Lines of a log that was asked for.
    LogLines {
        /// The number given in [`LogRequest::Open`].
        stream: u64,
        /// Oldest first.
        lines: Vec<LogLine>,
        /// Why no more will come, once that is so.
        ended: Option<String>,
    },
    /// What a deployment would do.
    PlanPreview {
        /// The number given in [`CockpitRequest::PreviewPlan`].
        id: u64,
        /// The planner's answer, or why there is none.
        outcome: Result<PlanPreview, String>,
    },
    /// What fencing a node would lead to.
    FenceForecast {
        /// The number given in [`CockpitRequest::ForecastFence`].
        id: u64,
        /// The planner's answer, or why there is none.
        outcome: Result<FenceForecast, String>,
    },
    /// The answer to a request.
    CommandResult {
        /// The number given in [`CockpitRequest::Submit`], [`CockpitRequest::TestFence`] or
        /// [`CockpitRequest::ControlDemoNode`].
        id: u64,
        /// In words: what was accepted, or why it was not.
        outcome: Result<String, String>,
    },
    /// Time passed and something on screen shows time.
    Tick,
}

/// The connection to the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterConnection {
    /// Nothing was heard yet.
    Connecting {
        /// The node that should answer.
        to: String,
    },
    /// Views come from there.
    Attached {
        /// The node that sends views.
        to: String,
    },
    /// It broke.
    Lost {
        /// The node that sent views.
        from: String,
        /// What is known of the cause.
        why: String,
    },
    /// It broke and another node is being asked.
    Switching {
        /// The node that sent views.
        from: String,
        /// The node that is tried now.
        to: String,
    },
}

/// One line of a service's output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// The slot whose instance wrote it, as `SERVICE/ORDINAL`.
    pub slot: String,
    /// Written to standard error?
    pub stderr: bool,
    /// Without its line end.
    pub text: String,
}

/// What the planner would do with a spec.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlanPreview {
    /// The State it was worked out on; what is submitted afterwards is bound to it.
    pub revision: Revision,
    /// One line each, in the order it would happen.
    pub lines: Vec<PreviewLine>,
    /// Of its consequences; empty from a node of an older release.
    pub digest: String,
}

/// One line of a preview.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreviewLine {
    /// How good or bad it is.
    pub level: Severity,
    /// As a sentence.
    pub text: String,
}

/// What the planner makes of fencing a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceForecast {
    /// The State it was worked out on; the fencing is bound to it.
    pub revision: Revision,
    /// The instances that lose their node, the most important first.
    pub displaced: Vec<DisplacedSlot>,
    /// What would be done, in order.
    pub actions: Vec<String>,
    /// What would wait, and for what.
    pub waiting: Vec<String>,
    /// What happens by itself if nothing is asked for.
    pub if_not_fenced: Vec<ForecastLine>,
    /// What is left of the quorum.
    pub quorum: String,
}

/// An instance that loses its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DisplacedSlot {
    /// Its slot, as `SERVICE/ORDINAL`.
    pub slot: String,
    /// `critical`, `high`, `normal` or `low`.
    pub priority: String,
    /// May only one instance of it run?
    pub exclusive: bool,
    /// Does it keep state on that node alone?
    pub local_state: bool,
    /// Where it starts instead, if anywhere.
    pub new_node: Option<String>,
    /// Why there, or why nowhere.
    pub because: String,
}

/// One line of what happens by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForecastLine {
    /// After how long; `None` for what no time ends.
    pub after_ms: Option<u64>,
    /// What.
    pub what: String,
}

/// A request to whoever started the cockpit.
#[derive(Debug, Clone, PartialEq)]
pub enum CockpitRequest {
    /// Send a command to the cluster.
    Submit {
        /// Comes back in [`Msg::CommandResult`].
        id: u64,
        /// The command.
        command: Box<Command>,
        /// The revision that was on screen when it was confirmed.
        expected_revision: Option<Revision>,
        /// The digest of the plan that was on screen; empty for none.
        expected_plan: String,
    },
    /// Ask for a recorded view.
    Past {
        /// Whose.
        node: NodeId,
        /// Of which time.
        at: WallMs,
        /// That one, or the next with news.
        step: HistoryStep,
    },
    /// Ask the planner what a deployment would do.
    PreviewPlan {
        /// Comes back in [`Msg::PlanPreview`].
        id: u64,
        /// The spec's text.
        spec: String,
    },
    /// Ask the planner what other commands would do.
    PreviewCommands {
        /// Comes back in [`Msg::PlanPreview`].
        id: u64,
        /// Taken together.
        commands: Vec<Command>,
    },
    /// Ask for the history of what is on screen, and for what the loss of each node would lead to.
    Outlook(OutlookQuery),
    /// Keep this for the next start.
    Remember(CockpitMemory),
    /// Paint the whole terminal again.
    Repaint,
    /// Ask the planner what fencing a node would lead to.
    ForecastFence {
        /// Comes back in [`Msg::FenceForecast`].
        id: u64,
        /// The node.
        node: NodeId,
    },
    /// Ask the fence devices of a node for its power state; nothing is switched.
    TestFence {
        /// Comes back in [`Msg::CommandResult`].
        id: u64,
        /// The node.
        node: NodeId,
    },
    /// Open or close a log.
    Logs(LogRequest),
    /// Do something to a node of the demo.
    ControlDemoNode {
        /// Comes back in [`Msg::CommandResult`].
        id: u64,
        /// What to do with it.
        action: DemoAction,
        /// The node.
        node: NodeId,
    },
    /// Control the simulated world.
    ControlSimulation(SimAction),
    /// Put text into the terminal's clipboard.
    Copy(String),
    /// Leave the cockpit; the node runs on.
    Leave,
    /// Stop the node.
    StopNode,
}

/// A request about the output of instances.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogRequest {
    /// Send what there is, at most so many last lines, and what follows.
    Open {
        /// Names the stream in [`Msg::LogLines`].
        stream: u64,
        /// One slot, as `SERVICE/ORDINAL`, or all of `SERVICE`.
        target: String,
        /// How many old lines.
        tail: u32,
        /// Go on with new ones?
        follow: bool,
    },
    /// Send no more.
    Close {
        /// The stream to close.
        stream: u64,
    },
}

/// What can be done to a node of the demo.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DemoAction {
    /// Kill its process.
    Kill,
    /// Stop it without killing it.
    Freeze,
    /// Let it go on.
    Thaw,
    /// Cut it from all others.
    Cut,
    /// Connect it with all others again.
    Heal,
    /// Start it again.
    Restart,
}

/// What can be done with a simulated world that is played.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimAction {
    /// Let it stand still, or go on.
    Pause,
    /// Go on to the next thing worth telling, and stand still there.
    Step,
    /// Play it faster.
    Faster,
    /// Play it slower.
    Slower,
    /// Go back a little.
    Back,
    /// Jump on a little.
    Forward,
    /// Show the view of the next node.
    NextNode,
}

impl DemoAction {
    /// Its name for `demo ctl`.
    pub fn control_name(self) -> &'static str {
        match self {
            DemoAction::Kill => "kill",
            DemoAction::Freeze => "freeze",
            DemoAction::Thaw => "thaw",
            DemoAction::Cut => "cut",
            DemoAction::Heal => "heal",
            DemoAction::Restart => "restart",
        }
    }
}
