//! The rows and the problems of the databases that projects own.

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::project_database::ProjectDatabase;
use quorate_state::command::DatabaseAction;
use quorate_state::event::Severity;
use quorate_state::plan_report::RotationWait;
use quorate_state::{Act, DatabasePresence, DatabaseTenure, ProjectDatabaseRecord, State};

use crate::model::cluster::ClusterView;
use crate::model::owned_databases::OwnedDatabaseView;
use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};

impl ClusterView {
    /// Takes the name of a project or of its stack.
    pub fn find_owned_database(&self, name: &str) -> Option<&OwnedDatabaseView> {
        let project = ServiceName::find_stack_in(name).unwrap_or(name);
        self.cluster.databases.iter().find(|database| database.project.as_str() == project)
    }
}

pub(crate) fn list_owned_databases(state: &State) -> Vec<OwnedDatabaseView> {
    let build_row = |(project, record): (&GroupName, &ProjectDatabaseRecord)| {
        let rotation = state.find_rotation_wait(project);
        OwnedDatabaseView {
            project: project.clone(),
            server: record.wanted.server.clone(),
            name: record.wanted.name.clone(),
            deleted_at: if let DatabaseTenure::Deleted(at) = record.tenure { Some(at) } else { None },
            purging: record.tenure == DatabaseTenure::Purging,
            disowning: record.tenure == DatabaseTenure::Disowning,
            rotation_is_stuck: matches!(rotation, Some(RotationWait::LeftOver(_))),
            rotation: rotation.map(|wait| wait.to_string()),
        }
    };
    state.project_databases.iter().map(build_row).collect()
}

pub(crate) fn list_database_problems(state: &State) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (project, record) in state.project_databases.iter() {
        let Some(stack) = project.name_whole() else { continue };
        let build_problem = |item: &str, cause: String| {
            let subject = ProblemSubject::Service(stack.clone());
            Problem::new(format!("service/{stack}/database"), subject, ProblemKind::ProjectDatabase, cause)
                .with_item(item)
        };
        // A server without a primary has a problem of its own.
        let has_primary = state.find_writable_primary(&record.wanted.server).is_some();
        let is_missing =
            record.presence == DatabasePresence::Missing && record.tenure == DatabaseTenure::Owned;
        if has_primary && (is_missing || record.fault.is_some()) {
            let why = record.fault.as_ref().map(|fault| record.explain_fault(fault).to_string());
            let cause = format!(
                "{project}: {}",
                why.unwrap_or_else(|| state.explain_unready_database(project, record).to_string())
            );
            let level = if is_missing { Severity::Critical } else { Severity::Warning };
            problems.push(build_problem("server", cause).with_level(level));
        }
        if let Some(wait @ RotationWait::LeftOver(_)) = state.find_rotation_wait(project) {
            problems.push(build_problem("password", format!("{project}: {wait}")));
        }
        let is_unnamed =
            state.find_named_database(project).is_none() && !state.candidates.contains_key(project);
        if is_unnamed && record.tenure == DatabaseTenure::Owned {
            let ProjectDatabase { name, server, .. } = &record.wanted;
            let cause = format!(
                "{project} no longer names its database {name} in {server}, so its backups lack that"
            );
            let disown = Act::SteerDatabase(project.clone(), DatabaseAction::Disown);
            let remedy =
                format!("deploy it with x-quorate.database, or leave the database to the server: {disown}");
            problems.push(build_problem("unnamed", cause).with_remedy(remedy));
        }
    }
    problems
}
