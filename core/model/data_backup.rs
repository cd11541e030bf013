//! Backups of a state folder, as a restic repository holds them. [`crate::backup`] is about the cluster's own state.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::Token;
use crate::units::WallMs;

pub const PASSWORD: &str = "RESTIC_PASSWORD";
pub const S3_KEYS: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
/// The other variables that restic gets from the secret. Some that it knows name a command or a file of the host.
pub const OPTIONAL_VARIABLES: [&str; 3] = ["AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION", "RESTIC_COMPRESSION"];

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
    /// The backup has every write that was made before this time.
    pub at: WallMs,
    /// The size of its files.
    pub bytes: u64,
    /// The generation that was copied. It orders the backups of one cluster, whatever the clocks said.
    pub generation: Token,
    /// The id of the cluster that made it, if that is not this one.
    pub other_cluster: Option<String>,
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
}
