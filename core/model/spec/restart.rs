//! Whether an instance restarts after an exit, and after what delay.

use serde::{Deserialize, Serialize};

use crate::units::Millis;

/// When an exit is followed by a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestartWhen {
    /// Whatever the exit.
    Always,
    /// Only after a failure.
    OnFailure,
    /// Not at all.
    Never,
}

/// Whether and when an instance restarts after an exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartPolicy {
    /// Which exits cause a restart.
    pub when: RestartWhen,
    /// The delay before the first restart. It doubles with each further restart.
    pub backoff_min: Millis,
    /// The longest delay. After a run of at least this length, the delay is `backoff_min` again.
    pub backoff_max: Millis,
}

impl RestartPolicy {
    /// The delay before the next restart, after `restarts` earlier ones and a last run of length `ran`. It doubles each
    /// time, and is `backoff_min` again after a run of at least `backoff_max`.
    pub fn restart_delay(&self, restarts: u32, ran: Millis) -> Millis {
        let doublings = if ran >= self.backoff_max { 0 } else { restarts.min(32) };
        Millis(self.backoff_min.0.saturating_mul(1 << doublings).min(self.backoff_max.0))
    }
}
