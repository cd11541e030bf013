//! Says what a way back does to the databases of projects, and which other projects notice that.

use std::collections::BTreeSet;

use quorate_model::ids::{GroupName, ServiceName, SlotId};
use quorate_model::project_database::DatabaseName;
use quorate_model::spec::ServiceSpec;
use quorate_state::State;
use serde::Serialize;

use super::WayBackLine;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PlannedDatabase {
    pub project: GroupName,
    pub server: ServiceName,
    pub name: DatabaseName,
    pub fate: DatabaseFate,
    /// The other projects that use it.
    pub borrowers: BTreeSet<GroupName>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseFate {
    Stays,
    /// It is replaced from the same backup or copy as the project's files.
    WithProject,
    /// It is replaced, while some or all of the project's files keep their newest data.
    WithoutFiles,
    /// It has whatever the plan says of its server, and the project's files do not follow.
    WithServer,
}

/// The databases of these services, each with this fate.
pub(super) fn list_databases<'a>(
    specs: impl Iterator<Item = &'a ServiceSpec> + Clone,
    fate: DatabaseFate,
) -> Vec<PlannedDatabase> {
    let plan = |owner: &ServiceSpec| {
        let (project, database) = owner.group.as_ref().zip(owner.project_database.as_deref())?;
        let users = specs.clone().filter(|spec| spec.uses_database.as_ref() == Some(project));
        Some(PlannedDatabase {
            project: project.clone(),
            server: database.server.clone(),
            name: database.name.clone(),
            fate,
            borrowers: users.filter_map(|spec| spec.group.clone()).filter(|it| it != project).collect(),
        })
    };
    specs.clone().filter_map(plan).collect()
}

pub(super) fn list_deployed_databases(state: &State, fate: DatabaseFate) -> Vec<PlannedDatabase> {
    let specs = Vec::from_iter(state.services.values().filter(|it| !it.deleting).map(|it| &*it.spec));
    list_databases(specs.iter().copied(), fate)
}

/// The databases that this project owns or uses, for a way back that leaves them alone.
pub(super) fn list_used_databases(state: &State, project: &GroupName) -> Vec<PlannedDatabase> {
    let mut databases = list_deployed_databases(state, DatabaseFate::Stays);
    databases.retain(|it| it.project == *project || it.borrowers.contains(project));
    databases
}

/// For a start of this slot on other data. `fate` is that of a stack's own database.
pub(super) fn plan_databases_of(state: &State, slot: &SlotId, fate: DatabaseFate) -> Vec<PlannedDatabase> {
    let Some(project) = state.find_slot_project(slot) else {
        let mut databases = list_deployed_databases(state, DatabaseFate::WithServer);
        databases.retain(|it| it.server == slot.service);
        return databases;
    };
    let mut databases = list_used_databases(state, project);
    for own in databases.iter_mut().filter(|it| it.project == *project) {
        own.fate = fate;
    }
    databases
}

impl PlannedDatabase {
    pub(super) fn describe(&self) -> WayBackLine {
        let Self { project, server, name, fate, borrowers } = self;
        let outcome = match fate {
            DatabaseFate::Stays => "stays as it is".to_owned(),
            DatabaseFate::WithProject => "goes back to the same moment as the project's files".to_owned(),
            DatabaseFate::WithoutFiles => {
                "goes back, and may no longer fit the files that stay as they are".to_owned()
            }
            DatabaseFate::WithServer => {
                format!("follows the data of {server}, while the project's files do not")
            }
        };
        let mut text = format!("the database {name} of {project} on {server} {outcome}");
        if *fate != DatabaseFate::Stays && !borrowers.is_empty() {
            let names = Vec::from_iter(borrowers.iter().map(GroupName::as_str)).join(", ");
            text += &format!("; that also affects {names}, whose code and files stay as they are");
        }
        WayBackLine { text, warns: *fate != DatabaseFate::Stays }
    }
}
