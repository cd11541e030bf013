//! A project's own database in a PostgreSQL that Quorate runs.
//!
//! The database belongs to the project's stack, as its volumes do: it is in the same backup, and a restore replaces both.
//! Its files stay with the server, which replicates them. [`orders`] has what the cluster asks of that server.

pub mod access;
pub mod backup;
pub mod faults;
pub mod orders;
pub mod roles;
pub mod variables;

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::{GroupName, ServiceName, Token};

/// Begins the names that Quorate gives to its own databases and roles.
pub const RESERVED_PREFIX: &str = "quorate_";
/// The server's own databases.
const RESERVED_NAMES: [&str; 4] = ["postgres", "template0", "template1", "quorate"];
/// PostgreSQL cuts a longer name short without an error.
const MAX_NAME_BYTES: usize = 63;

/// The database that a project owns, as its file describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProjectDatabase {
    /// A service with `database: postgres`.
    pub server: ServiceName,
    pub name: DatabaseName,
    pub extensions: BTreeSet<String>,
    /// True if the project may take over a database that it has not created.
    pub adopts: bool,
    /// The other projects that may use the database, if their files ask for it.
    pub shared_with: BTreeSet<GroupName>,
}

/// What a release does before it changes anything that runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BeforeRelease {
    #[default]
    Nothing,
    Backup,
    Rehearse,
    RehearseAndBackup,
}

impl BeforeRelease {
    pub fn takes_backup(self) -> bool {
        matches!(self, Self::Backup | Self::RehearseAndBackup)
    }

    /// True if `quorate deploy` releases to a clone first.
    pub fn rehearses(self) -> bool {
        matches!(self, Self::Rehearse | Self::RehearseAndBackup)
    }
}

/// The name of a database. It may need quoting, both in SQL and in a URL.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
pub struct DatabaseName(String);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DatabaseNameError {
    #[error("the name of a database has 1 to {MAX_NAME_BYTES} bytes")]
    Length,
    #[error("the name of a database cannot have a control character")]
    Control,
    #[error("the name {0} is reserved for the server's own databases")]
    Reserved(String),
}

impl DatabaseName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for DatabaseName {
    type Error = DatabaseNameError;

    fn try_from(name: String) -> Result<Self, DatabaseNameError> {
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return Err(DatabaseNameError::Length);
        }
        if name.contains(char::is_control) {
            return Err(DatabaseNameError::Control);
        }
        if name.starts_with(RESERVED_PREFIX) || RESERVED_NAMES.contains(&name.as_str()) {
            return Err(DatabaseNameError::Reserved(name));
        }
        Ok(Self(name))
    }
}

impl FromStr for DatabaseName {
    type Err = DatabaseNameError;

    fn from_str(name: &str) -> Result<Self, DatabaseNameError> {
        name.to_owned().try_into()
    }
}

impl fmt::Display for DatabaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// One of the databases that the server keeps for a project. The *live* version has the project's name, and the others
/// lie beside it under reserved names: a backup that is being loaded, and whatever restores have replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum DatabaseVersion {
    /// The database that the project has created or adopted.
    First,
    /// Loaded from a backup, for the restore with this token.
    Restored(Token),
}

impl fmt::Display for DatabaseVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::First => f.pad("first"),
            Self::Restored(token) => token.fmt(f),
        }
    }
}

impl FromStr for DatabaseVersion {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "first" {
            return Ok(Self::First);
        }
        text.parse()
            .map(Self::Restored)
            .map_err(|_| format!("{text:.70?} is neither first nor a version such as 1.204"))
    }
}

/// A role has one password, so a rotation alternates between two logins that both act as the database's owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum DatabaseLogin {
    A,
    B,
}

impl DatabaseLogin {
    pub fn other(self) -> Self {
        match self {
            Self::A => Self::B,
            Self::B => Self::A,
        }
    }
}
