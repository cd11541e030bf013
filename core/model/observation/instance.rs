//! What a node reports of one instance: how far it is, how its runs ended, and what its health check says.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::InstanceUsage;
use crate::ids::InstanceId;
use crate::spec::{RestartPolicy, RestartWhen};
use crate::units::{Millis, WallMs};

/// The beginning of what a node says of the state folder of an instance. It stands among what is `unenforced`: release
/// 0.1 has no other place for it.
pub const STATE_FOLDER_NOTE: &str = "its state folder ";

/// One instance, running or just ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceReport {
    /// Its slot and token.
    pub id: InstanceId,
    /// What runs, as [`crate::spec::ServiceSpec::run_digest`]; 0 where nothing does.
    pub spec: u64,
    /// How far it is.
    pub phase: InstancePhase,
    /// Its main process, if one is known.
    pub pid: Option<u32>,
    /// When it was last started, for people.
    pub started_at: WallMs,
    /// How long it has been running or, if it ended, how long ago it ended.
    pub phase_age: Millis,
    /// How long the run before the last exit lasted; the restart back-off starts anew after a long one.
    pub last_run_length: Millis,
    /// Restarts in place under this token.
    pub restarts: u32,
    /// What its health check says.
    pub health: Health,
    /// What the last probe said, for people; of a run that ended, and of the one after it until it is probed, the last
    /// output instead: see [`InstanceReport::last_output`].
    pub health_detail: String,
    /// Its own use of the host.
    pub usage: InstanceUsage,
    /// How the previous run of it ended.
    pub last_exit: Option<ExitReason>,
    /// What the spec asks for and this host does not enforce, such as a limit, for people.
    pub unenforced: Vec<String>,
    /// Can the guard and its twin each kill it at its deadline, without asking anyone?
    pub armed: bool,
}

/// Begins [`InstanceReport::health_detail`] where that holds what a run that ended wrote last, a line each.
const LAST_OUTPUT: &str = "last output:\n";

impl InstanceReport {
    /// Puts what the last run wrote in place of what a probe said: of a run that ended no probe has anything to say.
    pub fn set_last_output(&mut self, lines: &str) {
        if !lines.is_empty() {
            self.health_detail = format!("{LAST_OUTPUT}{lines}");
        }
    }

    /// The last lines of the run that ended last, if the node tells of them.
    pub fn last_output(&self) -> impl Iterator<Item = &str> {
        self.health_detail.strip_prefix(LAST_OUTPUT).unwrap_or_default().lines()
    }

    /// What its health check said last.
    pub fn last_probe(&self) -> &str {
        if self.health_detail.starts_with(LAST_OUTPUT) { "" } else { &self.health_detail }
    }
}

/// How far an instance is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum InstancePhase {
    /// Being started.
    Starting,
    /// Its process runs.
    Running,
    /// Told to stop, not yet gone.
    Stopping,
    /// It ended by itself; restarted or not by its policy.
    Exited(ExitReason),
    /// It could not be started; nothing runs.
    StartFailed(String),
    /// Its executor does not answer for it.
    Unknown(String),
}

impl InstanceReport {
    /// Does it run, and pass its health check if it has one?
    pub fn is_healthy(&self) -> bool {
        self.phase == InstancePhase::Running && self.health.is_good()
    }

    /// Is it known that it ran by its token? While all of its starts failed, it did not.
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
    /// May a process of it exist?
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

/// How an instance ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitReason {
    /// Which kind of end.
    pub kind: ExitKind,
    /// Its exit code, if it exited.
    pub code: Option<i32>,
    /// The signal that killed it, if one did. Beside code 0: what of it went on in the background, and was killed.
    pub signal: Option<i32>,
}

/// Kinds of end, told apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExitKind {
    /// Exit code 0.
    Completed,
    /// Another exit code.
    Failed,
    /// A signal nobody here sent.
    Signaled,
    /// Asked to stop, and it did within its grace.
    Stopped,
    /// Killed after its grace.
    Killed,
    /// Killed by the kernel over its memory limit.
    OutOfMemory,
    /// Killed by the guard: the lease ran out.
    LeaseExpired,
    /// Killed because its health check failed.
    Unhealthy,
    /// It was gone when the guard came back; how is unknown.
    Lost,
    /// Its machine left this host while it ran, and stands still at another until it is granted there.
    Moved,
}

impl ExitReason {
    /// Did its own host end it on purpose? Then it did not crash.
    pub fn was_ended_by_host(&self) -> bool {
        match self.kind {
            ExitKind::Stopped | ExitKind::Killed | ExitKind::LeaseExpired | ExitKind::Moved => true,
            ExitKind::Completed
            | ExitKind::Failed
            | ExitKind::Signaled
            | ExitKind::OutOfMemory
            | ExitKind::Unhealthy
            | ExitKind::Lost => false,
        }
    }

    /// Does the policy have the instance started again in place after this end?
    /// An end that its own host brought about says nothing about the workload, so it always does.
    pub fn should_restart(&self, when: RestartWhen) -> bool {
        let failed = match self.kind {
            ExitKind::Stopped | ExitKind::Killed | ExitKind::LeaseExpired | ExitKind::Moved => return true,
            ExitKind::Completed => false,
            ExitKind::Failed
            | ExitKind::Signaled
            | ExitKind::OutOfMemory
            | ExitKind::Unhealthy
            | ExitKind::Lost => true,
        };
        match when {
            RestartWhen::Always => true,
            RestartWhen::OnFailure => failed,
            RestartWhen::Never => false,
        }
    }

    /// The wait before a start in place that follows this end.
    pub fn restart_backoff(&self, policy: &RestartPolicy, restarts: u32, ran: Millis) -> Millis {
        match self.kind {
            ExitKind::Stopped | ExitKind::Killed | ExitKind::LeaseExpired | ExitKind::Moved => Millis(0),
            ExitKind::Completed
            | ExitKind::Failed
            | ExitKind::Signaled
            | ExitKind::OutOfMemory
            | ExitKind::Unhealthy
            | ExitKind::Lost => policy.restart_delay(restarts, ran),
        }
    }
}

impl fmt::Display for ExitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match (self.kind, self.code, self.signal) {
            (ExitKind::Completed, ..) => "ended with code 0".to_owned(),
            (ExitKind::Failed, Some(code), _) => format!("ended with code {code}"),
            (ExitKind::Failed, None, _) => "failed".to_owned(),
            (ExitKind::Signaled, _, Some(signal)) => format!("killed by signal {signal}"),
            (ExitKind::Signaled, _, None) => "killed by a signal".to_owned(),
            (ExitKind::Stopped, ..) => "stopped as asked".to_owned(),
            (ExitKind::Killed, ..) => "killed after its grace".to_owned(),
            (ExitKind::OutOfMemory, ..) => "killed over its memory limit".to_owned(),
            (ExitKind::LeaseExpired, ..) => "killed as its node's lease ran out".to_owned(),
            (ExitKind::Unhealthy, ..) => "killed as its health check failed".to_owned(),
            (ExitKind::Lost, ..) => "gone, how is not known".to_owned(),
            (ExitKind::Moved, ..) => "moved to another node".to_owned(),
        };
        f.pad(&text)
    }
}

/// How a run ended that nobody asked to end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunEnd {
    /// Its process ended.
    Exited(ExitReason),
    /// It could not be started.
    StartFailed(String),
}

impl RunEnd {
    /// Did it end as work should?
    pub fn is_success(&self) -> bool {
        matches!(self, RunEnd::Exited(reason) if reason.kind == ExitKind::Completed)
    }

    /// Does the policy have the instance started again in place after this end?
    pub fn should_restart(&self, when: RestartWhen) -> bool {
        match self {
            RunEnd::Exited(reason) => reason.should_restart(when),
            RunEnd::StartFailed(_) => when != RestartWhen::Never,
        }
    }
}

impl fmt::Display for RunEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RunEnd::StartFailed(why) => f.pad(&format!("could not start: {why}")),
            RunEnd::Exited(reason) => {
                let verb = match reason.kind {
                    ExitKind::Completed | ExitKind::Failed => "",
                    ExitKind::Lost => "is ",
                    ExitKind::Signaled
                    | ExitKind::Stopped
                    | ExitKind::Killed
                    | ExitKind::OutOfMemory
                    | ExitKind::LeaseExpired
                    | ExitKind::Unhealthy
                    | ExitKind::Moved => "was ",
                };
                f.pad(&format!("{verb}{reason}"))
            }
        }
    }
}

/// What a health check says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// No check is configured: running is all that is known.
    #[default]
    Unchecked,
    /// Not enough probes yet.
    Starting,
    /// It answers.
    Healthy,
    /// It failed its probes.
    Unhealthy,
}

impl Health {
    /// Good enough to count on?
    pub fn is_good(self) -> bool {
        matches!(self, Health::Healthy | Health::Unchecked)
    }
}
