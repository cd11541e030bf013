//! How a run ended, and whether its restart policy restarts it after that.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::spec::{RestartPolicy, RestartWhen};
use crate::units::Millis;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitReason {
    pub kind: ExitKind,
    /// Its exit code, if it exited.
    pub code: Option<i32>,
    /// The signal that killed the instance, if any. Together with code 0, it means that background processes outlived
    /// the main process and were killed.
    pub signal: Option<i32>,
}

/// The ways in which an instance can end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ExitKind {
    /// Exit code 0.
    Completed,
    /// A nonzero exit code.
    Failed,
    /// Killed by a signal that Quorate did not send.
    Signaled,
    /// Asked to stop, and exited within its grace period.
    Stopped,
    /// Killed after its grace period.
    Killed,
    /// Killed by the kernel for exceeding its memory limit.
    OutOfMemory,
    /// Killed by the guard because the lease expired.
    LeaseExpired,
    /// Killed because its health check failed.
    Unhealthy,
    /// Already gone when the guard came back, for an unknown reason.
    Lost,
    /// The virtual machine was live-migrated away, and stays paused on the target until it is granted there.
    Moved,
}

impl ExitReason {
    /// True if the host ended the instance on purpose, which is not a crash.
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

    /// True if the restart policy restarts the instance in place after this exit. Always true if the host ended the
    /// instance, because that says nothing about the workload.
    pub fn should_restart(&self, when: RestartWhen) -> bool {
        if self.was_ended_by_host() {
            return true;
        }
        match when {
            RestartWhen::Always => true,
            RestartWhen::OnFailure => self.kind != ExitKind::Completed,
            RestartWhen::Never => false,
        }
    }

    /// The delay before a restart in place after this exit.
    pub fn restart_backoff(&self, policy: &RestartPolicy, restarts: u32, ran: Millis) -> Millis {
        if self.was_ended_by_host() { Millis(0) } else { policy.restart_delay(restarts, ran) }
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
            (ExitKind::Lost, ..) => "ended for an unknown reason".to_owned(),
            (ExitKind::Moved, ..) => "moved to another node".to_owned(),
        };
        f.pad(&text)
    }
}

/// How a run ended without being asked to stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunEnd {
    /// Its process ended.
    Exited(ExitReason),
    /// It could not be started.
    StartFailed(String),
}

impl RunEnd {
    /// True if the run exited with code 0.
    pub fn is_success(&self) -> bool {
        matches!(self, RunEnd::Exited(reason) if reason.kind == ExitKind::Completed)
    }

    /// True if the restart policy restarts the instance in place after this end.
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
                    ExitKind::Completed | ExitKind::Failed | ExitKind::Lost => "",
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
