//! Automatic snapshots: when a node's next backup is due, and whether its backups are healthy. What a backup lacks is
//! recorded in its file name, so it needs no field in State.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::Revision;
use crate::level::FeatureLevel;
use crate::units::{Millis, WallMs};

/// The longest wait after a backup that failed.
const RETRY_DELAY: Millis = Millis(5 * 60_000);
/// How late a backup may be before it counts as overdue.
const LATE_MARGIN: Millis = Millis(10 * 60_000);

/// What went wrong in an attempt. The log and JSON hold it as its text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum BackupError {
    Failed(String),
    /// The backup was saved, but lacks something that it should contain.
    Incomplete(String),
}

/// Every release tells the two kinds apart by these words.
const INCOMPLETE_PREFIX: &str = "incomplete: ";

impl From<String> for BackupError {
    fn from(text: String) -> Self {
        match text.strip_prefix(INCOMPLETE_PREFIX) {
            Some(what) => Self::Incomplete(what.to_owned()),
            None => Self::Failed(text),
        }
    }
}

impl From<BackupError> for String {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Failed(why) => why,
            BackupError::Incomplete(what) => format!("{INCOMPLETE_PREFIX}{what}"),
        }
    }
}

/// Something that a backup lacks. Each gap is a part of the file's name, such as `….no-keys.snapshot`, so that it shows
/// wherever the file is listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupGap {
    /// The node's file leaves the keys out.
    Keys,
    /// The node's file leaves the artifacts out.
    Artifacts,
    /// The node could not get or store an artifact or a key.
    Incomplete,
}

impl BackupGap {
    /// The part of a file's name that stands for this gap.
    pub fn name_part(self) -> &'static str {
        match self {
            Self::Keys => ".no-keys",
            Self::Artifacts => ".no-artifacts",
            Self::Incomplete => ".incomplete",
        }
    }

    /// True if the backup with this path or name has the gap.
    pub fn is_in(self, file: &str) -> bool {
        // The names of the folder and the node come before the last `@`, and may contain anything.
        file.rsplit('@').next().is_some_and(|end| end.contains(self.name_part()))
    }
}

/// The status of one node's backups. Programs rely on the field names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupStatus {
    /// The interval between backups.
    pub every: Millis,
    /// When the last attempt began.
    pub tried_at: WallMs,
    /// Why the last attempt failed, if it did.
    #[schemars(with = "Option<String>")]
    pub error: Option<BackupError>,
    /// The newest backup that passed its trial restore and was stored.
    pub newest: Option<SavedBackup>,
}

/// A backup that is known to be good.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SavedBackup {
    /// When it was taken.
    pub at: WallMs,
    /// The backup contains every write up to this revision.
    pub revision: Revision,
    /// The backup's path, or the name under which it was passed to the backup command.
    pub file: String,
}

impl SavedBackup {
    /// Names what a restore from this backup will not bring back. `level` is that of the node that saved it.
    pub fn list_missing(&self, level: FeatureLevel) -> Vec<&'static str> {
        let lacks = |gap: BackupGap| level < FeatureLevel::V0_6 || gap.is_in(&self.file);
        let all = [
            (lacks(BackupGap::Artifacts), "artifacts"),
            (lacks(BackupGap::Keys), "the key of secrets"),
            (lacks(BackupGap::Keys), "tokens"),
            (BackupGap::Incomplete.is_in(&self.file), "some artifacts or keys"),
        ];
        all.into_iter().filter_map(|(is_missing, what)| is_missing.then_some(what)).collect()
    }
}

impl BackupStatus {
    /// The time until the next attempt. Setting the clock back does not postpone the attempt.
    pub fn time_until_due(&self, now: WallMs) -> Millis {
        // Frequent incomplete backups would push the older ones out of the folder.
        let has_failed = matches!(self.error, Some(BackupError::Failed(_)));
        let wait = if has_failed { self.every.min(RETRY_DELAY) } else { self.every };
        now.0.checked_sub(self.tried_at.0).map_or(Millis(0), |since| Millis(wait.0.saturating_sub(since)))
    }

    /// Describes a failed, incomplete or overdue backup; `None` if backups are healthy.
    pub fn describe_trouble(&self, now: WallMs) -> Option<String> {
        let is_overdue = now.0.saturating_sub(self.tried_at.0) > (self.every + LATE_MARGIN).0;
        let overdue = || is_overdue.then(|| format!("overdue: one is due every {}", self.every));
        match &self.error {
            Some(BackupError::Incomplete(what)) => {
                overdue().or_else(|| Some(format!("is incomplete: {what}")))
            }
            Some(BackupError::Failed(why)) => Some(format!("failed: {why}")),
            None => overdue(),
        }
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
        let failed = BackupStatus { error: Some("disk full".to_owned().into()), ..good };
        assert_eq!(failed.time_until_due(minute(100)), RETRY_DELAY);
        assert_eq!(failed.describe_trouble(minute(100)).unwrap(), "failed: disk full");
        let incomplete = BackupStatus { error: Some("incomplete: it lacks x".to_owned().into()), ..failed };
        assert_eq!(incomplete.time_until_due(minute(100)), incomplete.every);
        assert_eq!(incomplete.describe_trouble(minute(100)).unwrap(), "is incomplete: it lacks x");
    }

    #[test]
    fn a_backup_lacks_what_its_name_says_and_what_its_release_never_saved() {
        let missing = |file: &str, level| {
            SavedBackup { at: WallMs(0), revision: Revision(1), file: file.to_owned() }.list_missing(level)
        };
        assert!(missing("/a.no-keys/c@n1@time.snapshot", FeatureLevel::V0_6).is_empty());
        assert_eq!(
            missing("c@n1@time.no-keys.snapshot", FeatureLevel::V0_6),
            ["the key of secrets", "tokens"]
        );
        assert_eq!(missing("c@n1@time.snapshot", FeatureLevel::V0_5).len(), 3);
    }
}
