//! Commands about the database of a project.

use std::collections::BTreeSet;

use quorate_model::ids::{GroupName, InstanceId, ServiceName, Token};
use quorate_model::project_database::orders::{
    DatabaseFault, DatabaseOrder, DatabaseOrigin, DatabasePassword, DatabaseRequest,
};
use quorate_model::project_database::{DatabaseLogin, DatabaseName};
use serde::{Deserialize, Serialize};

use super::Command;
use crate::SealedPassword;

/// What an operator asks of a project's database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatabaseAction {
    RotatePassword,
    /// Lets an empty database take the place of a missing one.
    CreateEmpty,
    /// Gives up a database that the project no longer names. The server keeps it, and any project may adopt it.
    Disown,
}

impl DatabaseAction {
    pub const ALL: [Self; 3] = [Self::RotatePassword, Self::CreateEmpty, Self::Disown];

    /// Its word in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::RotatePassword => "new_password",
            Self::CreateEmpty => "empty",
            Self::Disown => "disown",
        }
    }

    pub fn to_command_line(self, project: &GroupName) -> String {
        match self {
            Self::RotatePassword => format!("restart {project} --new-password"),
            Self::CreateEmpty => format!("state {project} --empty-database"),
            Self::Disown => format!("state {project} --disown-database"),
        }
    }
}

/// One piece of work for the node of a server's primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseDuty {
    pub project: GroupName,
    pub server: ServiceName,
    pub name: DatabaseName,
    /// The `since` of the project's record.
    pub since: Token,
    /// Only this member may get the order, so that a node which was frozen cannot send it to a later primary.
    pub primary: InstanceId,
    pub task: DatabaseTask,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatabaseTask {
    /// A password is recorded before any server gets it, so that all primaries set the same one.
    GeneratePassword(DatabaseLogin),
    Provide {
        origin: DatabaseOrigin,
        extensions: BTreeSet<String>,
    },
    OpenLogin(DatabaseLogin, SealedPassword),
    CloseLogin(DatabaseLogin),
    Purge,
    Disown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DutyOutcome {
    Done,
    Generated(SealedPassword),
    Failed(DatabaseFault),
}

impl DatabaseDuty {
    /// `None` for [`DatabaseTask::GeneratePassword`], and if `open` cannot decrypt the password.
    pub fn build_request(
        &self,
        open: impl FnOnce(&SealedPassword) -> Option<DatabasePassword>,
    ) -> Option<DatabaseRequest> {
        let order = match &self.task {
            DatabaseTask::GeneratePassword(_) => return None,
            DatabaseTask::Provide { origin, extensions } => {
                DatabaseOrder::Provide { origin: *origin, extensions: extensions.clone() }
            }
            DatabaseTask::OpenLogin(login, sealed) => {
                DatabaseOrder::OpenLogin { login: *login, password: open(sealed)? }
            }
            DatabaseTask::CloseLogin(login) => DatabaseOrder::CloseLogin(*login),
            DatabaseTask::Purge => DatabaseOrder::Purge,
            DatabaseTask::Disown => DatabaseOrder::Disown,
        };
        Some(DatabaseRequest { project: self.project.clone(), name: self.name.clone(), order })
    }

    pub fn report(&self, outcome: DutyOutcome) -> Command {
        Command::ReportDatabaseDuty(Box::new(self.clone()), outcome)
    }
}
