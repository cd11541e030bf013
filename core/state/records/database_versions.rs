//! The record of the versions that a server keeps of a project's database.

use quorate_model::data_backup::BackupId;
use quorate_model::ids::{NodeId, Token};
use quorate_model::project_database::DatabaseVersion;
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

/// A stack that has only ever had its first database has no such record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseVersions {
    /// The oldest comes first. The last one has the version that belongs to the stack's newest files.
    pub periods: Vec<DatabasePeriod>,
    /// The latest backup that a node has begun to load. Nothing has run on it.
    pub load: Option<DatabaseLoad>,
    /// The exchange that the server may have carried out, although its generation is not confirmed.
    pub exchange: Option<DatabaseExchange>,
    /// The stack stops until this version is live: an operator has chosen it, or the server has lost its exchange.
    pub wanted: Option<DatabaseVersion>,
    /// These are protected until `--keep`.
    pub replaced: Vec<ReplacedDatabase>,
    /// Only these may be erased, and none of them is ever wanted again.
    pub given_up: Vec<DatabaseVersion>,
}

/// The generations of the stack from `since` on have run on this version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabasePeriod {
    pub since: Token,
    pub version: DatabaseVersion,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseLoad {
    pub version: DatabaseVersion,
    pub backup: BackupId,
    pub node: NodeId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseExchange {
    pub generation: Token,
    pub version: DatabaseVersion,
}

/// A version that lies beside the live one, and may have writes that no other has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedDatabase {
    pub version: DatabaseVersion,
    /// When it was replaced or found, for people.
    pub at: WallMs,
    /// `None` until the server has reported it.
    pub bytes: Option<u64>,
}

impl Default for DatabaseVersions {
    fn default() -> Self {
        Self {
            periods: vec![DatabasePeriod { since: Token::default(), version: DatabaseVersion::First }],
            load: None,
            exchange: None,
            wanted: None,
            replaced: Vec::new(),
            given_up: Vec::new(),
        }
    }
}
