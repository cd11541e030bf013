//! The record of a project's database. It outlives both the key in the project's file and the project itself, for as long
//! as the server keeps the data.

use std::collections::BTreeSet;

use quorate_model::asset::Digest;
use quorate_model::ids::Token;
use quorate_model::project_database::faults::FaultExplanation;
use quorate_model::project_database::orders::{DatabaseFault, DatabaseOrigin};
use quorate_model::project_database::{DatabaseLogin, ProjectDatabase};
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

/// A primary is identified by the token of its claim, since each claim has the role at most once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectDatabaseRecord {
    /// From the newest version of the stack that had the key.
    pub wanted: ProjectDatabase,
    /// The token of the entry that made this record.
    pub since: Token,
    pub tenure: DatabaseTenure,
    /// [`DatabaseOrigin::Kept`] once the project has had its database.
    pub origin: DatabaseOrigin,
    pub presence: DatabasePresence,
    /// The primary that has reported the presence.
    pub checked_by: Option<Token>,
    /// The extensions that have been created.
    pub extensions: BTreeSet<String>,
    /// Why the latest order has failed.
    pub fault: Option<DatabaseFault>,
    /// The login with which instances start.
    pub login: Option<LoginRecord>,
    /// `None` until the first rotation of the password.
    pub rotation: Option<PasswordRotation>,
    /// Set from the deletion of the project until its next start. The database is then newer than the project's backups.
    pub kept: Option<KeptDatabase>,
}

/// What a deleted project had besides its database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeptDatabase {
    Alone,
    /// The files may be gone by the next start, or may have been empty.
    WithFiles,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatabaseTenure {
    Owned,
    /// The project was deleted at this time.
    Deleted(WallMs),
    /// The server has yet to drop the database. The project may have been deployed again meanwhile.
    Purging,
    /// The server has yet to take the database from the project's role.
    Disowning,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatabasePresence {
    /// The server has not answered yet, or has had its data replaced since.
    Unknown,
    Present,
    /// The project has had the database, and the server no longer has it.
    Missing,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginRecord {
    pub login: DatabaseLogin,
    pub password: SealedPassword,
    /// The latest primary that has set this password.
    pub opened_by: Option<Token>,
}

/// Encrypted like a secret. It is no configuration, so that no command reads or replaces it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedPassword {
    /// The chunk that holds the key.
    pub key: Digest,
    pub bytes: Vec<u8>,
}

/// The stages of a rotation, in their order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PasswordRotation {
    Requested,
    /// The other login has its new password, and no instance has got that yet.
    Opening(LoginRecord),
    /// Instances that were granted up to this token may have the old password.
    Replacing(Token),
    /// No instance has the old password. Each primary closes its login again, because a restore may have opened it.
    Retired {
        closed_by: Option<Token>,
    },
}

impl ProjectDatabaseRecord {
    pub(crate) fn new(wanted: ProjectDatabase, since: Token) -> Self {
        Self {
            origin: Self::choose_first_origin(&wanted),
            wanted,
            since,
            tenure: DatabaseTenure::Owned,
            presence: DatabasePresence::Unknown,
            checked_by: None,
            extensions: BTreeSet::new(),
            fault: None,
            login: None,
            rotation: None,
            kept: None,
        }
    }

    pub(crate) fn choose_first_origin(wanted: &ProjectDatabase) -> DatabaseOrigin {
        if wanted.adopts { DatabaseOrigin::Adopted } else { DatabaseOrigin::New }
    }

    /// The origin for the next order. Neither an adopted nor a kept database is ever created, and a file that says `adopt`
    /// also takes over a database that a restore of the server has brought back without an owner.
    pub fn choose_origin(&self) -> DatabaseOrigin {
        if self.has_existed() && self.wanted.adopts { DatabaseOrigin::Adopted } else { self.origin }
    }

    /// True once the project has had its database.
    pub fn has_existed(&self) -> bool {
        self.origin == DatabaseOrigin::Kept
    }

    /// True if the project can log in. A missing database allows that too, so that a restore can load it.
    pub fn has_open_login(&self) -> bool {
        self.tenure == DatabaseTenure::Owned
            && self.login.as_ref().is_some_and(|login| login.opened_by.is_some())
    }

    /// True if instances may start on the database. A failover does not change that.
    pub fn is_usable(&self) -> bool {
        self.presence == DatabasePresence::Present && self.has_open_login()
    }

    pub fn has_wanted_extensions(&self) -> bool {
        self.wanted.extensions.is_subset(&self.extensions)
    }

    /// True from the request for a new password until the old one is refused.
    pub fn is_rotating(&self) -> bool {
        !matches!(self.rotation, None | Some(PasswordRotation::Retired { closed_by: Some(_) }))
    }

    pub fn explain_fault(&self, fault: &DatabaseFault) -> FaultExplanation {
        let mut explanation = fault.explain(&self.wanted.server, &self.wanted.name);
        if *fault == DatabaseFault::Missing && self.origin == DatabaseOrigin::Adopted {
            explanation.remedy = "correct its name, or remove `adopt: true` to get an empty one".to_owned();
        }
        explanation
    }

    /// The keys that open the passwords of this record.
    pub fn list_keys(&self) -> impl Iterator<Item = Digest> {
        let next = match &self.rotation {
            Some(PasswordRotation::Opening(next)) => Some(next),
            _ => None,
        };
        self.login.iter().chain(next).map(|login| login.password.key)
    }

    /// Keeps instances from starting until the server has answered again.
    pub(crate) fn forget_answers(&mut self) {
        self.presence = DatabasePresence::Unknown;
        self.checked_by = None;
        self.fault = None;
        self.login.iter_mut().for_each(|login| login.opened_by = None);
    }
}
