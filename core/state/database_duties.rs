//! Decides what the node of a PostgreSQL primary has to do for the databases of projects.
//!
//! Each new primary is asked again for the database and the logins. It may lack writes of the one before it, or may have
//! been restored from a backup with another password.

use quorate_model::ids::{GroupName, InstanceId, NodeId, ServiceName, Token};
use quorate_model::observation::Observed;
use quorate_model::project_database::DatabaseLogin;
use quorate_model::project_database::orders::DatabaseFault;
use quorate_model::units::{Millis, WallMs};

use crate::command::{Command, DatabaseDuty, DatabaseTask, DutyOutcome};
use crate::primaries::RoleHolder;
use crate::{
    DatabasePresence, DatabaseTenure, LoginRecord, PasswordRotation, ProjectDatabaseRecord, ReleaseFate,
    ReportedData, State,
};

impl State {
    /// The primary that takes writes, unless a restore has replaced its data.
    pub fn find_writable_primary(&self, server: &ServiceName) -> Option<&RoleHolder> {
        self.primaries.get(server)?.serving().filter(|primary| !self.has_replaced_data(&primary.slot))
    }

    /// The duties of this node. The failure of one does not hold back the others.
    pub fn list_database_duties(&self, node: &NodeId) -> Vec<DatabaseDuty> {
        let is_here = |record: &ProjectDatabaseRecord| {
            self.find_writable_primary(&record.wanted.server).is_some_and(|primary| primary.node == *node)
        };
        let led = self.project_databases.iter().filter(|(_, record)| is_here(record));
        led.flat_map(|(project, _)| self.list_project_duties(project)).collect()
    }

    pub fn list_project_duties(&self, project: &GroupName) -> Vec<DatabaseDuty> {
        let Some(record) = self.project_databases.get(project) else { return Vec::new() };
        let Some(primary) = self.find_writable_primary(&record.wanted.server) else { return Vec::new() };
        let build_duty = |task| DatabaseDuty {
            project: project.clone(),
            server: record.wanted.server.clone(),
            name: record.wanted.name.clone(),
            since: record.since,
            primary: InstanceId { slot: primary.slot.clone(), token: primary.token },
            task,
        };
        list_tasks(record, primary.token).into_iter().map(build_duty).collect()
    }

    /// False if State knows this outcome already. A duty that keeps failing then adds nothing to the log.
    pub fn is_database_news(&self, duty: &DatabaseDuty, outcome: &DutyOutcome) -> bool {
        let Some(record) = self.project_databases.get(&duty.project) else { return false };
        let DutyOutcome::Failed(fault) = outcome else { return true };
        if is_loss(record, duty, fault) {
            return record.presence != DatabasePresence::Missing
                || record.checked_by != Some(duty.primary.token);
        }
        // The details of a fault, such as the free bytes, may differ each time.
        let is_known = record.fault.as_ref().is_some_and(|known| match fault {
            DatabaseFault::MissingExtension(_) => known == fault,
            _ => std::mem::discriminant(known) == std::mem::discriminant(fault),
        });
        !is_known || self.find_member_failed_by(duty, fault).is_some()
    }

    /// A service of the project's running release that cannot start because of this fault.
    pub(crate) fn find_member_failed_by(
        &self,
        duty: &DatabaseDuty,
        fault: &DatabaseFault,
    ) -> Option<&ServiceName> {
        let is_final = fault.is_lasting() && matches!(duty.task, DatabaseTask::Provide { .. });
        let candidate = self.candidates.get(&duty.project).filter(|_| is_final)?;
        let release = self.find_release(&duty.project, candidate.number)?;
        let is_running = release.fate == ReleaseFate::Running && release.failure.is_none();
        candidate.changes.keys().filter(|_| is_running).find(|name| {
            self.services.get(name).is_some_and(|service| self.find_database_wait(&service.spec).is_some())
        })
    }

    /// Ends the keeping of each deleted project's database whose volumes are gone. The retention has to be over too,
    /// because a node erases volumes early if its disk is full.
    pub fn list_database_expiries(&self, observed: &Observed, now: WallMs) -> Vec<Command> {
        let retention = observed.deleted_data.values().map(|data| data.keep_for).max();
        self.list_expiries_by(&self.list_reported_data(observed), retention, now)
    }

    pub(crate) fn list_expiries_by(
        &self,
        reported: &ReportedData,
        retention: Option<Millis>,
        now: WallMs,
    ) -> Vec<Command> {
        let Some(retention) = retention.filter(|_| reported.is_complete) else { return Vec::new() };
        let expired = self.project_databases.iter().filter_map(|(project, record)| {
            let DatabaseTenure::Deleted(at) = record.tenure else { return None };
            let stack = ServiceName::of_stack(project.as_str()).ok()?;
            let has_volumes = self.services.contains_key(&stack) || reported.services.contains(&stack);
            (!has_volumes && now.duration_since(at) >= retention)
                .then(|| Command::ExpireDatabase(project.clone(), at))
        });
        expired.collect()
    }
}

/// True if the server says that it lacks a database which the project has had.
pub(crate) fn is_loss(record: &ProjectDatabaseRecord, duty: &DatabaseDuty, fault: &DatabaseFault) -> bool {
    *fault == DatabaseFault::Missing
        && record.has_existed()
        && matches!(duty.task, DatabaseTask::Provide { .. })
}

fn list_tasks(record: &ProjectDatabaseRecord, primary: Token) -> Vec<DatabaseTask> {
    match record.tenure {
        DatabaseTenure::Owned => {}
        DatabaseTenure::Deleted(_) => return Vec::new(),
        DatabaseTenure::Purging => return vec![DatabaseTask::Purge],
        DatabaseTenure::Disowning => return vec![DatabaseTask::Disown],
    }
    let has_roles = record.checked_by == Some(primary);
    let mut tasks = Vec::new();
    if !has_roles || record.presence != DatabasePresence::Present || !record.has_wanted_extensions() {
        let extensions = record.wanted.extensions.clone();
        tasks.push(DatabaseTask::Provide { origin: record.choose_origin(), extensions });
    }
    if !has_roles {
        return tasks;
    }
    let Some(current) = &record.login else {
        tasks.push(DatabaseTask::GeneratePassword(DatabaseLogin::A));
        return tasks;
    };
    let open = |login: &LoginRecord| {
        (login.opened_by != Some(primary))
            .then(|| DatabaseTask::OpenLogin(login.login, login.password.clone()))
    };
    tasks.extend(open(current));
    let other = current.login.other();
    tasks.extend(match &record.rotation {
        None | Some(PasswordRotation::Replacing(_)) => None,
        Some(PasswordRotation::Requested) => Some(DatabaseTask::GeneratePassword(other)),
        Some(PasswordRotation::Opening(next)) => open(next),
        Some(PasswordRotation::Retired { closed_by }) => {
            (*closed_by != Some(primary)).then_some(DatabaseTask::CloseLogin(other))
        }
    });
    tasks
}
