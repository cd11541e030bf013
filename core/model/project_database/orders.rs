//! What the cluster asks of a PostgreSQL primary about the databases of projects, and what the primary answers.
//!
//! These are the few things that need a superuser. Each order can be repeated, also after a failover in its middle,
//! because the server keeps the owner and the version of each database with its replicated data.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{DatabaseLogin, DatabaseName, DatabaseVersion};
use crate::ids::{ClusterId, GroupName, Token};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseRequest {
    pub project: GroupName,
    pub name: DatabaseName,
    pub order: DatabaseOrder,
}

/// What a node passes to the program of its member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRequest {
    /// A server's backup may be restored in another cluster, whose tokens begin anew.
    pub cluster: ClusterId,
    pub request: DatabaseRequest,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatabaseOrder {
    /// Only reports the facts.
    Inspect,
    /// Fails where [`Self::Provide`] would, and changes nothing.
    Check { origin: DatabaseOrigin, extensions: BTreeSet<String> },
    /// Sets up the owner's role, the live database and its extensions. The role is made even if the database is missing,
    /// so that a restore can bring that back.
    Provide { origin: DatabaseOrigin, extensions: BTreeSet<String> },
    /// Lets this login in with this password.
    OpenLogin { login: DatabaseLogin, password: DatabasePassword },
    /// Refuses new sessions of this login.
    CloseLogin(DatabaseLogin),
    /// Fails where [`Self::BeginLoad`] would, and changes nothing.
    CheckLoad { extensions: BTreeSet<String>, bytes: u64 },
    /// Makes an empty database for a backup of about this size, in place of an unfinished one of the same version. A
    /// version that is whole stays as it is.
    BeginLoad { version: DatabaseVersion, extensions: BTreeSet<String>, bytes: u64 },
    /// Records that the whole backup has been loaded, and closes the database to clients.
    FinishLoad(DatabaseVersion),
    /// Ends the sessions of the live database, and gives its name to this version in one transaction. The server refuses
    /// a token below the highest that it has seen for the project, so a node that was cut off cannot undo a later choice.
    MakeLive { version: DatabaseVersion, token: Token },
    /// Drops a version that is not live.
    Erase(DatabaseVersion),
    /// Drops all versions and the roles.
    Purge,
    /// Leaves all versions to a role that is no project's, so that any project may adopt the live one. Drops the logins.
    Disown,
}

impl DatabaseOrder {
    /// True if the order changes nothing.
    pub fn is_question(&self) -> bool {
        matches!(self, Self::Inspect | Self::Check { .. } | Self::CheckLoad { .. })
    }
}

/// Where the live database may come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatabaseOrigin {
    /// It is created empty, unless the project has it already.
    New,
    /// It exists, and may have no project as its owner yet.
    Adopted,
    /// The project has had it before, so an empty one must not take its place.
    Kept,
}

/// The type has no `Display`, and its `Debug` hides the value.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabasePassword(String);

impl DatabasePassword {
    pub fn new(password: String) -> Self {
        Self(password)
    }

    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for DatabasePassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DatabasePassword")
    }
}

pub type DatabaseAnswer = Result<DatabaseFacts, DatabaseFault>;

/// What the server has of a project after an order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseFacts {
    pub live: Option<StoredVersion>,
    pub beside: Vec<StoredVersion>,
    /// The major version of PostgreSQL.
    pub major: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredVersion {
    pub version: DatabaseVersion,
    /// The name by which a client connects to it.
    pub database: String,
    pub bytes: u64,
    /// False between [`DatabaseOrder::BeginLoad`] and [`DatabaseOrder::FinishLoad`].
    pub is_whole: bool,
}

/// Why an order was not carried out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatabaseFault {
    /// No primary has answered. The order may have been carried out all the same.
    Unreachable(String),
    /// A database of that name exists, and belongs to this other project or to none.
    Taken(Option<GroupName>),
    /// The server does not have the database, or the whole version that the order names.
    Missing,
    /// The primary's host lacks this extension.
    MissingExtension(String),
    TooManyConnections {
        limit: u32,
    },
    NoRoom {
        needed: u64,
        free: u64,
    },
    /// The server has seen a higher token.
    Outdated,
    /// The node cannot encrypt or decrypt the password. No server answers this.
    NoPassword(String),
    /// Any other error, in the server's words.
    Refused(String),
}
