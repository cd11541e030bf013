//! Snapshots that a node saves by itself: when the next one is due, and whether they can be relied on.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::Revision;
use crate::units::{Millis, WallMs};

/// The longest wait after a backup that failed.
const RETRY_DELAY: Millis = Millis(5 * 60_000);
/// What a backup may take before it is called overdue.
const LATE_MARGIN: Millis = Millis(10 * 60_000);

/// How the backups of one node stand. Programs rely on the field names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupStatus {
    /// From one to the next.
    pub every: Millis,
    /// When the last attempt began.
    pub tried_at: WallMs,
    /// Why it failed, if it did.
    pub error: Option<String>,
    /// The newest one that passed its trial restore and was stored.
    pub newest: Option<SavedBackup>,
}

/// A backup that is known to be good.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SavedBackup {
    /// When it was taken.
    pub at: WallMs,
    /// No write up to this one is missing.
    pub revision: Revision,
    /// Its path, or the name under which a command was given it.
    pub file: String,
}

impl BackupStatus {
    /// The time until the next attempt. A clock that was set back does not put it off.
    pub fn time_until_due(&self, now: WallMs) -> Millis {
        let wait = if self.error.is_some() { self.every.min(RETRY_DELAY) } else { self.every };
        now.0.checked_sub(self.tried_at.0).map_or(Millis(0), |since| Millis(wait.0.saturating_sub(since)))
    }

    /// What is wrong, if anything.
    pub fn describe_trouble(&self, now: WallMs) -> Option<String> {
        let is_overdue = now.0.saturating_sub(self.tried_at.0) > (self.every + LATE_MARGIN).0;
        let overdue = || is_overdue.then(|| format!("overdue: one is due every {}", self.every));
        self.error.as_ref().map(|why| format!("failed: {why}")).or_else(overdue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_due_after_its_interval_sooner_after_a_failure_and_overdue_if_none_comes() {
        let minute = |count: u64| WallMs(count * 60_000);
        let good =
            BackupStatus { every: Millis(3_600_000), tried_at: minute(100), error: None, newest: None };
        assert_eq!([99, 110, 160].map(|now| good.time_until_due(minute(now)).0 / 60_000), [0, 50, 0]);
        assert_eq!([170, 171].map(|now| good.describe_trouble(minute(now)).is_some()), [false, true]);
        let failed = BackupStatus { error: Some("disk full".to_owned()), ..good };
        assert_eq!(failed.time_until_due(minute(100)), RETRY_DELAY);
        assert_eq!(failed.describe_trouble(minute(100)).unwrap(), "failed: disk full");
    }
}
