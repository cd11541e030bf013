//! Backups of a state folder, as a restic repository holds them. [`crate::backup`] is about the cluster's own state.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::Token;
use crate::moment::DataMoment;
use crate::project_database::backup::BackupDatabase;
use crate::units::{Millis, WallMs};

pub const PASSWORD: &str = "RESTIC_PASSWORD";
pub const S3_KEYS: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
/// The other variables that restic gets from the secret. Some that it knows name a command or a file of the host.
pub const OPTIONAL_VARIABLES: [&str; 3] = ["AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION", "RESTIC_COMPRESSION"];

/// How long a member of a database may take until it begins to send its backup.
pub const STREAM_START_PATIENCE: Millis = Millis(3_600_000);
/// A transfer gets this time, and as much more as it takes at the slowest rate.
const TRANSFER_TIME: Millis = Millis(15 * 60_000);
const SLOWEST_BYTES_PER_SECOND: u64 = 128 * 1024;
/// [`DataBackup::at`] is rounded down to a whole second, so the true time may be later by this much.
const ROUNDING: Millis = Millis(999);

/// The time after which an upload or a download of this size is ended.
pub fn limit_transfer(bytes: u64) -> Millis {
    TRANSFER_TIME + Millis(bytes / SLOWEST_BYTES_PER_SECOND * 1_000)
}

/// The first eight hexadecimal digits of a snapshot's id, as restic lists them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct BackupId(#[schemars(with = "String")] pub u32);

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl FromStr for BackupId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_id = text.len() == 8 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        let number = u32::from_str_radix(text, 16).ok().filter(|_| is_id);
        number.map(Self).ok_or_else(|| format!("{text:.70?} is neither latest nor the 8 digits of a backup"))
    }
}

impl TryFrom<String> for BackupId {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<BackupId> for String {
    fn from(id: BackupId) -> Self {
        id.to_string()
    }
}

/// The backup that an operator asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WantedBackup {
    /// The newest one in the repository. After a recovery, State may not know it.
    Latest,
    Id(BackupId),
}

impl fmt::Display for WantedBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("latest"),
            Self::Id(id) => id.fmt(f),
        }
    }
}

impl FromStr for WantedBackup {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "latest" { Ok(Self::Latest) } else { text.parse().map(Self::Id) }
    }
}

impl WantedBackup {
    /// Such as `the backup 1f0c22ab`.
    pub fn describe(self) -> String {
        match self {
            Self::Latest => "the newest backup".to_owned(),
            Self::Id(id) => format!("the backup {id}"),
        }
    }
}

/// One complete backup of one instance's state folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataBackup {
    pub id: BackupId,
    /// The backup has every write that was made before this time. It may have later ones: see [`DataMoment`].
    pub at: WallMs,
    /// The size of its files.
    pub bytes: u64,
    /// The generation that was copied. It orders the backups of one cluster, whatever the clocks said.
    pub generation: Token,
    /// The id of the cluster that made it, if that is not this one.
    pub other_cluster: Option<String>,
}

/// How the data of a slot are read for a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaptureMethod {
    Freeze,
    SnapshotCommand { timeout: Millis },
    DatabaseStream,
}

impl CaptureMethod {
    /// The widest moment that each backup of a list can have, for those that have not recorded when they ended. No
    /// backup has outlasted its time limit, or the start of the next one.
    pub fn bound_moments(self, backups: &[DataBackup]) -> Vec<DataMoment> {
        let bound = |(index, backup): (usize, &DataBackup)| {
            let longest = match self {
                Self::Freeze => Millis(0),
                Self::SnapshotCommand { timeout } => timeout,
                Self::DatabaseStream => STREAM_START_PATIENCE + limit_transfer(backup.bytes),
            };
            let limit = backup.at + longest;
            let next = backups[..index].last();
            let next = next.filter(|next| next.other_cluster == backup.other_cluster && next.at >= backup.at);
            DataMoment::between(backup.at, next.map_or(limit, |next| next.at.min(limit)) + ROUNDING)
        };
        backups.iter().enumerate().map(bound).collect()
    }
}

/// What the node with an instance's data reports about their backups. A list has this cluster's backups first, and then
/// those of other clusters, each newest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupNews {
    /// The repository has these backups.
    Listed(Vec<DataBackup>),
    /// The backup that was due is among these.
    Made {
        backups: Vec<DataBackup>,
        /// True if the instance had stopped before it was made.
        is_final: bool,
        /// Why older backups could not be removed.
        pruning_failure: Option<String>,
    },
    /// The backup that is due could not be made, for this reason.
    Failed(String),
    /// The folder that is being prepared gets this backup.
    Restoring(DataBackup),
    /// The moments of the backups in the repository. They are reported before a list that has new ones.
    Moments(BTreeMap<BackupId, DataMoment>),
    /// The backups that have the project's database. They too are reported before the list.
    Databases(BTreeMap<BackupId, BackupDatabase>),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_without_a_recorded_end_lasts_until_its_time_limit_or_the_next_backup() {
        let backups = [100, 90, 10].map(|second| DataBackup {
            id: BackupId(1),
            at: WallMs(second * 1_000),
            bytes: 1,
            generation: Token::default(),
            other_cluster: None,
        });
        let list_ends = |method: CaptureMethod| {
            Vec::from_iter(method.bound_moments(&backups).iter().map(|moment| moment.round_end().0 / 1_000))
        };
        assert_eq!(list_ends(CaptureMethod::Freeze), [101, 91, 11]);
        assert_eq!(list_ends(CaptureMethod::SnapshotCommand { timeout: Millis(60_000) }), [161, 101, 71]);
        assert_eq!(list_ends(CaptureMethod::DatabaseStream), [4_601, 101, 91]);
    }
}
