//! What an operator can do about a situation, and how each client asks for it: the cockpit names a key, and a shell
//! names a command.

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::units::WallMs;
use quorate_state::Act;
use quorate_state::command::RolloutAction;
use quorate_state::plan_report::ChoiceAction;
use quorate_view::{ProjectReleaseView, ReplicaCounts};

use crate::fitted_text::FittedText;
use crate::phrases::service_of;

/// Something that an operator can do from the keyboard. A `String` names an instance, as `SERVICE/ORDINAL`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    Fence(NodeId),
    Attest(NodeId),
    /// Lists the copies of an instance's data, to choose one.
    ChooseData(String),
    /// Starts an instance on the copy that this node has.
    UseCopy(String, NodeId),
    /// Starts an instance on the newest backup in its repository.
    RestoreBackup(String),
    StartEmpty(String),
    KeepData(String),
    Uncordon(NodeId),
    StopService(ServiceName),
    RollBack(ServiceName),
    /// Lets a rollout continue past its canary or its window.
    Promote(ServiceName),
    ResumeRollout(ServiceName),
    /// Ends the election of a service's primary, although writes may be lost.
    ForcePrimary(ServiceName),
    /// Looks at the cluster from another node.
    Attach(NodeId),
    /// Restarts and reconnects a node of the demo.
    Revive(NodeId),
    Why(RemedySubject),
    /// Shows what would follow if this node died.
    WhatIf(NodeId),
    /// Shows the output of a service or a job.
    Logs(ServiceName),
    Deploy,
    ShowAlerts,
    ShowLinks,
    ShowOperations,
    ShowEvents,
}

/// What [`Remedy::Why`] explains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RemedySubject {
    Node(NodeId),
    /// A service or a job.
    Service(ServiceName),
}

/// What an operator enters to take a remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RemedyInput {
    /// A key of the cockpit, such as `F`.
    Key(String),
    /// A line that is typed in the cockpit, such as `:attach n2`.
    Typed(String),
    /// A command of a shell, such as `quorate uncordon n2`.
    Shell(String),
}

/// How a client words remedies and clock times.
pub trait Voice {
    /// Returns `None` if this client does not offer the remedy. The advice then names no key.
    fn find_input(&self, remedy: &Remedy) -> Option<RemedyInput>;

    /// Is told of each advised act that has no key, such as powering a host on.
    fn note_act(&self, _act: &Act) {}

    /// A time of day, such as `14:02:07Z`.
    fn format_clock(&self, at: WallMs) -> String;

    /// Says what the loss of a cluster's only host would cost, if this client says that instead of a note on failover.
    fn word_host_loss(&self) -> Option<FittedText> {
        None
    }

    /// The instances of each service that this client does not list, and that the lines therefore do not count.
    fn list_uncounted(&self) -> Vec<ReplicaCounts> {
        Vec::new()
    }

    /// Says what has become of a release, such as `failed and was rolled back`.
    fn describe_fate(&self, release: &ProjectReleaseView) -> &'static str {
        release.describe_fate()
    }
}

/// The voice of the command line.
#[derive(Debug, Clone, Copy)]
pub struct ShellVoice;

impl Voice for ShellVoice {
    fn find_input(&self, remedy: &Remedy) -> Option<RemedyInput> {
        remedy.to_command_line().map(RemedyInput::Shell)
    }

    fn format_clock(&self, at: WallMs) -> String {
        let seconds = at.0 / 1_000 % 86_400;
        format!("{:02}:{:02}:{:02}Z", seconds / 3_600, seconds / 60 % 60, seconds % 60)
    }
}

impl RemedyInput {
    /// The key or the command alone.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Key(text) | Self::Typed(text) | Self::Shell(text) => text,
        }
    }

    /// Such as `press F`, `type :attach n2` or `` run `quorate uncordon n2` ``.
    pub fn to_instruction(&self) -> String {
        match self {
            Self::Key(key) => format!("press {key}"),
            Self::Typed(line) => format!("type {line}"),
            Self::Shell(command) => format!("run `{command}`"),
        }
    }
}

impl Remedy {
    /// Returns `None` for waiting, and for what is done outside Quorate.
    pub fn of_choice(action: &ChoiceAction) -> Option<Self> {
        Some(match action.clone() {
            ChoiceAction::Wait | ChoiceAction::BringBack { .. } => return None,
            ChoiceAction::Fence { node } => Self::Fence(node),
            ChoiceAction::Attest { node } => Self::Attest(node),
            ChoiceAction::UseCopy { slot, node } => Self::UseCopy(slot, node),
            ChoiceAction::RestoreBackup { slot, .. } => Self::RestoreBackup(slot),
            ChoiceAction::StartEmpty { slot } => Self::StartEmpty(slot),
            ChoiceAction::KeepData { slot } => Self::KeepData(slot),
            ChoiceAction::Uncordon { node } => Self::Uncordon(node),
            ChoiceAction::StopService { service } => Self::StopService(service),
            ChoiceAction::RollBack { service } => Self::RollBack(service),
            ChoiceAction::ForcePrimary { slot } => Self::ForcePrimary(service_of(&slot).parse().ok()?),
        })
    }

    /// Returns `None` for a remedy that only shows something, or needs a file or the demo.
    pub fn to_act(&self) -> Option<Act> {
        Some(match self.clone() {
            Self::Fence(node) => Act::Fence(node),
            Self::Attest(node) => Act::Attest(node),
            Self::UseCopy(slot, node) => Act::UseCopy(slot.parse().ok()?, node, None),
            Self::RestoreBackup(slot) => Act::Restore(slot.parse().ok()?, WantedBackup::Latest),
            Self::StartEmpty(slot) => Act::StartEmpty(slot.parse().ok()?),
            Self::KeepData(slot) => Act::KeepData(slot.parse().ok()?),
            Self::Uncordon(node) => Act::Uncordon(node),
            Self::StopService(service) => Act::Stop(service),
            Self::RollBack(service) => Act::RollBack(service, None),
            Self::Promote(service) => Act::SteerRollout(service, RolloutAction::Promote),
            Self::ResumeRollout(service) => Act::SteerRollout(service, RolloutAction::Resume),
            Self::ForcePrimary(service) => Act::ForcePrimary(service),
            Self::ChooseData(_)
            | Self::Attach(_)
            | Self::Revive(_)
            | Self::Why(_)
            | Self::WhatIf(_)
            | Self::Logs(_)
            | Self::Deploy
            | Self::ShowAlerts
            | Self::ShowLinks
            | Self::ShowOperations
            | Self::ShowEvents => return None,
        })
    }

    /// The command that takes the remedy. Capitals stand for what the operator has to fill in, and a command that may
    /// lose writes still asks for its confirmation.
    pub fn to_command_line(&self) -> Option<String> {
        let arguments = match self {
            Self::ChooseData(slot) => format!("state {slot}"),
            // How a shell reaches another node depends on where it runs and on how it logs in.
            Self::Attach(_) | Self::Revive(_) => return None,
            Self::Why(RemedySubject::Node(node)) => format!("why {node}"),
            Self::Why(RemedySubject::Service(service)) => format!("why {service}"),
            Self::WhatIf(node) => format!("what-if {node}"),
            Self::Logs(service) => format!("logs {service}"),
            Self::Deploy => "deploy -f FILE".to_owned(),
            Self::ShowAlerts => "alerts".to_owned(),
            Self::ShowLinks => "links".to_owned(),
            Self::ShowOperations => "operations".to_owned(),
            Self::ShowEvents => "events".to_owned(),
            change => return change.to_act().map(|act| act.to_string()),
        };
        Some(format!("quorate {arguments}"))
    }
}
