//! A node's report of one instance: its phase, its health, and what its node notes about it.

use core::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ExitReason, InstanceUsage};
use crate::certificates::CertificatesReport;
use crate::file_trials::FilesReport;
use crate::ids::{InstanceId, NodeId};
use crate::primary::MemberReport;
use crate::units::{Millis, WallMs};

/// One instance, running or just ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceReport {
    /// Its slot and token.
    pub id: InstanceId,
    /// The run digest of the running spec; 0 if nothing runs.
    pub spec: u64,
    pub phase: InstancePhase,
    /// Its main process, if one is known.
    pub pid: Option<u32>,
    /// When the instance was last started, for display.
    pub started_at: WallMs,
    /// How long it has been running or, if it ended, how long ago it ended.
    pub phase_age: Millis,
    /// The length of the run before the last exit. A long run resets the restart backoff.
    pub last_run_length: Millis,
    /// Restarts in place under this token.
    pub restarts: u32,
    pub health: Health,
    pub detail: InstanceDetail,
    pub usage: InstanceUsage,
    /// How the previous run ended.
    pub last_exit: Option<ExitReason>,
    pub notes: Vec<InstanceNote>,
    /// What this run has answered as a member of a service with a primary. Elections rest on it.
    pub member: Option<Box<MemberReport>>,
    /// How far this run is with its configuration files, if its node tries them.
    pub files: Option<FilesReport>,
    /// The certificates that this run serves, if its service has `health.certificate_port`.
    pub certificates: Option<Box<CertificatesReport>>,
    /// True if the guard and its twin can each kill the instance at its deadline on their own.
    pub armed: bool,
}

/// The latest text about an instance, for display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InstanceDetail {
    /// The message of the last probe, or of the engine. Empty if there is none.
    Message(String),
    /// Says which hook runs in place of the program.
    Hook(String),
    /// The last lines of a run that has ended. They stay until the next run is probed.
    LastOutput(String),
}

impl InstanceDetail {
    pub const NONE: Self = Self::Message(String::new());
}

/// Something that an operator should know about an instance, whatever its health.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InstanceNote {
    /// A setting that this host does not enforce, such as a limit, or a warning of the engine.
    Unenforced(String),
    /// A volume of the image whose data would not follow the container to another node.
    ImageVolume(String),
    /// Another program keeps removing this floating address.
    AddressRemoved(IpAddr),
    /// The last call of the address's `attach` program failed.
    AttachFailed { ip: IpAddr, node: NodeId, why: String },
    /// A configuration file that could not be updated, and why.
    OldConfig(String),
    /// What is wrong with the state folder.
    StateFolder(String),
    /// Why the engine has paused the virtual machine.
    Paused(String),
    /// What an HTTPS front reports.
    Front(crate::front::FrontProblem),
    /// The time for a start is over, and nothing listens on this port of the container, to which its host name is routed.
    ClosedPort(u16),
}

impl InstanceReport {
    /// True for a paused machine. It is unhealthy, but a restart would lose its memory and its pending writes.
    pub fn is_paused(&self) -> bool {
        self.pause_reason().is_some()
    }

    /// Why the machine is paused, with the remedy if there is one.
    pub fn pause_reason(&self) -> Option<&str> {
        self.notes.iter().find_map(|note| match note {
            InstanceNote::Paused(why) => Some(why.as_str()),
            _ => None,
        })
    }

    /// The report of an instance of which nothing else is known.
    pub fn new(id: InstanceId, phase: InstancePhase) -> Self {
        Self {
            id,
            spec: 0,
            phase,
            pid: None,
            started_at: WallMs(0),
            phase_age: Millis(0),
            last_run_length: Millis(0),
            restarts: 0,
            health: Health::Unchecked,
            detail: InstanceDetail::NONE,
            usage: InstanceUsage::default(),
            last_exit: None,
            notes: Vec::new(),
            member: None,
            files: None,
            certificates: None,
            armed: false,
        }
    }

    /// Replaces the probe's message with the last output of the ended run, which is no longer probed.
    pub fn set_last_output(&mut self, lines: &str) {
        if !lines.is_empty() {
            self.detail = InstanceDetail::LastOutput(lines.to_owned());
        }
    }

    /// The last output lines of the most recently ended run, if the node reported them.
    pub fn last_output(&self) -> impl Iterator<Item = &str> {
        match &self.detail {
            InstanceDetail::LastOutput(lines) => lines.lines(),
            InstanceDetail::Message(_) | InstanceDetail::Hook(_) => "".lines(),
        }
    }

    /// Adds the last line of output, because a hook's exit code alone does not name the cause.
    pub fn describe_failed_start(&self, why: &str) -> String {
        match self.last_output().last() {
            Some(line) => format!("could not start: {why}; its last output: {line}"),
            None => format!("could not start: {why}"),
        }
    }

    /// The last message of the health check.
    pub fn last_probe(&self) -> &str {
        match &self.detail {
            InstanceDetail::Message(text) | InstanceDetail::Hook(text) => text,
            InstanceDetail::LastOutput(_) => "",
        }
    }

    /// True if the reports are equal apart from ages, resource usage and the message of a passing health check.
    pub(super) fn is_same_status(&self, other: &Self) -> bool {
        // Every field is listed, so that a new field must be explicitly compared or ignored.
        let Self {
            id,
            spec,
            phase,
            pid,
            started_at,
            last_run_length,
            restarts,
            health,
            detail,
            last_exit,
            notes,
            member,
            files,
            certificates,
            armed,
            phase_age: _,
            usage: _,
        } = self;
        (id, spec, phase, pid) == (&other.id, &other.spec, &other.phase, &other.pid)
            && (started_at, last_run_length) == (&other.started_at, &other.last_run_length)
            && (restarts, health, last_exit) == (&other.restarts, &other.health, &other.last_exit)
            && (notes, member, files, armed) == (&other.notes, &other.member, &other.files, &other.armed)
            && *certificates == other.certificates
            && (self.is_healthy() || *detail == other.detail)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum InstancePhase {
    Starting,
    Running,
    /// Asked to stop, but not yet exited.
    Stopping,
    /// The instance has exited. Its restart policy decides whether it restarts.
    Exited(ExitReason),
    /// It could not be started; nothing runs.
    StartFailed(String),
    /// The executor does not report the instance's status.
    Unknown(String),
}

impl InstanceReport {
    /// True if the instance is running, and passes its health check if it has one.
    pub fn is_healthy(&self) -> bool {
        self.phase == InstancePhase::Running && self.health.is_good()
    }

    /// True if the instance is known to have run under its token. False as long as every start has failed.
    pub fn has_run(&self) -> bool {
        match self.phase {
            InstancePhase::Running | InstancePhase::Stopping | InstancePhase::Exited(_) => true,
            InstancePhase::Starting | InstancePhase::StartFailed(_) | InstancePhase::Unknown(_) => {
                self.last_exit.is_some()
            }
        }
    }
}

impl InstancePhase {
    /// True if a process of the instance may exist.
    pub fn may_run(&self) -> bool {
        match self {
            InstancePhase::Starting
            | InstancePhase::Running
            | InstancePhase::Stopping
            | InstancePhase::Unknown(_) => true,
            InstancePhase::Exited(_) | InstancePhase::StartFailed(_) => false,
        }
    }
}

/// The result of a health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// No check is configured, so the instance is only known to be running.
    #[default]
    Unchecked,
    /// Not enough probes yet.
    Starting,
    /// The instance passes its probes.
    Healthy,
    /// It failed its probes.
    Unhealthy,
}

impl Health {
    /// True if the instance is healthy or has no health check.
    pub fn is_good(self) -> bool {
        matches!(self, Health::Healthy | Health::Unchecked)
    }
}
