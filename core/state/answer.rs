//! The answer to a command: its result, or why it was refused.

use quorate_model::ids::{OperationId, RaftId, Revision, ServiceName, Token};
use quorate_model::settings::SettingsError;
use quorate_model::spec::RefusedKey;
use serde::{Deserialize, Serialize};

use crate::Advice;

/// What a command is answered with; remembered for its client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The revision it was decided at.
    pub revision: Revision,
    pub result: Result<Reply, Rejection>,
}

/// The result of an accepted command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Nothing more.
    Accepted,
    /// Nothing changed: it was so already.
    Unchanged,
    /// The node's number in Raft.
    Admitted(RaftId),
    /// The operation that does it.
    Began(OperationId),
    /// The token of the grant or stop order.
    Token(Token),
    /// How many keys were removed.
    Removed(u64),
    /// The result of each part, in order. Requires level 4.
    Each(Vec<Reply>),
    /// The number of a new run or version. Requires level 7.
    Numbered(u64),
}

/// Why a command was refused. State did not change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Rejection {
    #[error("no {what} {name:?}")]
    NotFound {
        /// `node`, `service`, ...
        what: String,
        name: String,
    },
    /// What it is about changed since the caller looked.
    #[error(
        "{what} changed at revision {changed}, after the revision {expected} this was decided on; look again"
    )]
    Stale {
        /// What changed.
        what: String,
        /// When.
        changed: Revision,
        /// What the caller saw.
        expected: Revision,
    },
    /// A rule forbids it.
    #[error("{because}; {remedy}")]
    Refused {
        /// The rule in words.
        because: String,
        remedy: Advice,
    },
    #[error("{what} would exceed the limit of {limit}; {remedy}")]
    Limit {
        /// What grows.
        what: String,
        /// How far it may.
        limit: u64,
        remedy: Advice,
    },
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// An entry that this release cannot read; it changed nothing anywhere.
    #[error(
        "entry of format {format} is not known to this release; use the one that wrote it, or a later one"
    )]
    Unreadable { format: u32 },
}

impl Rejection {
    /// Names the key of a service file that has to change, unless the refusal names one already. The key is not stored,
    /// so only the process that has refused knows it. That is enough for a plan.
    #[must_use]
    pub fn about(self, service: &ServiceName, path: &str) -> Self {
        let key = match &self {
            Self::Refused { because, remedy } => RefusedKey::new(service, path, because, &**remedy),
            Self::Limit { what, limit, remedy } => {
                RefusedKey::new(service, path, format!("{what} would exceed the limit of {limit}"), &**remedy)
            }
            Self::NotFound { .. } | Self::Stale { .. } | Self::Settings(_) | Self::Unreadable { .. } => {
                return self;
            }
        };
        self.with_key(key)
    }

    /// Like [`Self::about`], for a refusal whose stored words fit only a service file.
    #[must_use]
    pub fn with_key(mut self, key: RefusedKey) -> Self {
        if let Self::Refused { remedy, .. } | Self::Limit { remedy, .. } = &mut self {
            remedy.key.get_or_insert_with(|| key.into());
        }
        self
    }

    pub fn find_key(&self) -> Option<&RefusedKey> {
        let (Self::Refused { remedy, .. } | Self::Limit { remedy, .. }) = self else { return None };
        remedy.key.as_deref()
    }
}
