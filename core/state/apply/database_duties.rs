//! Records what a PostgreSQL primary has done for a project's database, and takes a rotation of its password from stage to
//! stage.

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::project_database::DatabaseVersion;
use quorate_model::project_database::orders::{DatabaseFault, DatabaseOrigin};
use quorate_model::spec::ServiceRole;

use super::{CommandResult, EntryApplier, limits, refused, truncate_text};
use crate::command::{DatabaseAction, DatabaseDuty, DatabaseTask, DutyOutcome};
use crate::database_duties::is_loss;
use crate::event::Severity;
use crate::{
    DatabasePresence, DatabaseTenure, LoginRecord, PasswordRotation, ProjectDatabaseRecord, Rejection, Reply,
};

impl EntryApplier<'_> {
    fn require_project_database(&self, project: &GroupName) -> Result<ProjectDatabaseRecord, Rejection> {
        self.state.project_databases.get(project).cloned().ok_or_else(|| {
            refused(
                format!("no project {project} has a database of its own"),
                "name a project whose file has x-quorate.database with a server",
            )
        })
    }

    pub(super) fn steer_database(&mut self, project: &GroupName, action: DatabaseAction) -> CommandResult {
        let record = self.require_project_database(project)?;
        match action {
            DatabaseAction::RotatePassword => self.request_rotation(project, record),
            DatabaseAction::CreateEmpty => self.allow_empty_database(project, record),
            DatabaseAction::Disown => self.disown_database(project, &record),
        }
    }

    pub(super) fn record_database_duty(
        &mut self,
        duty: &DatabaseDuty,
        outcome: &DutyOutcome,
    ) -> CommandResult {
        let project = &duty.project;
        if !self.state.list_project_duties(project).contains(duty) {
            return Err(refused(
                format!("this report on the database of {project} is outdated"),
                "look again",
            ));
        }
        let mut record = self.require_project_database(project)?;
        let primary = Some(duty.primary.token);
        record.fault = None;
        match (&duty.task, outcome) {
            (_, DutyOutcome::Failed(fault)) => self.record_database_fault(duty, &mut record, fault),
            (DatabaseTask::GeneratePassword(login), DutyOutcome::Generated(password)) => {
                let new = LoginRecord { login: *login, password: password.clone(), opened_by: None };
                match record.login {
                    None => record.login = Some(new),
                    Some(_) => record.rotation = Some(PasswordRotation::Opening(new)),
                }
            }
            (DatabaseTask::Provide { extensions, .. }, DutyOutcome::Done) => {
                let news = match record.origin {
                    DatabaseOrigin::New => Some("is created"),
                    DatabaseOrigin::Adopted => Some("is adopted"),
                    DatabaseOrigin::Kept => {
                        (record.presence == DatabasePresence::Missing).then_some("is back")
                    }
                };
                if let Some(news) = news {
                    self.emit_database_note(project, &record, Severity::Ok, news);
                }
                record.origin = DatabaseOrigin::Kept;
                record.presence = DatabasePresence::Present;
                record.checked_by = primary;
                record.extensions = extensions.clone();
            }
            (DatabaseTask::OpenLogin(login, _), DutyOutcome::Done) => {
                let next = match &mut record.rotation {
                    Some(PasswordRotation::Opening(next)) => Some(next),
                    _ => None,
                };
                for opened in record.login.iter_mut().chain(next).filter(|known| known.login == *login) {
                    opened.opened_by = primary;
                }
            }
            (DatabaseTask::CloseLogin(_), DutyOutcome::Done) => {
                if record.is_rotating() {
                    self.emit_database_note(project, &record, Severity::Ok, "refuses the old password");
                }
                record.rotation = Some(PasswordRotation::Retired { closed_by: primary });
            }
            (DatabaseTask::Disown, DutyOutcome::Done) => {
                self.emit_database_note(
                    project,
                    &record,
                    Severity::Notice,
                    "no longer belongs to the project",
                );
                self.forget_project_database(project);
                return Ok(Reply::Accepted);
            }
            (DatabaseTask::Purge, DutyOutcome::Done) => {
                self.emit_database_note(project, &record, Severity::Notice, "is erased");
                self.forget_project_database(project);
                let Some(wanted) = self.state.find_named_database(project) else {
                    return Ok(Reply::Accepted);
                };
                record = ProjectDatabaseRecord::new(wanted.clone(), self.state.current_token());
            }
            (DatabaseTask::GeneratePassword(_), DutyOutcome::Done) | (_, DutyOutcome::Generated(_)) => {
                return Err(refused("this outcome does not fit its duty", "report this as a defect"));
            }
        }
        self.state.project_databases.insert(project.clone(), record);
        Ok(Reply::Accepted)
    }

    fn record_database_fault(
        &mut self,
        duty: &DatabaseDuty,
        record: &mut ProjectDatabaseRecord,
        fault: &DatabaseFault,
    ) {
        if is_loss(record, duty, fault) {
            if record.presence != DatabasePresence::Missing {
                self.emit_database_note(&duty.project, record, Severity::Warning, "is missing");
            }
            record.presence = DatabasePresence::Missing;
            record.checked_by = Some(duty.primary.token);
            return;
        }
        let fault = match fault {
            DatabaseFault::Unreachable(why) => {
                DatabaseFault::Unreachable(truncate_text(why, limits::TEXT_BYTES))
            }
            DatabaseFault::Refused(why) => DatabaseFault::Refused(truncate_text(why, limits::TEXT_BYTES)),
            DatabaseFault::NoPassword(why) => {
                DatabaseFault::NoPassword(truncate_text(why, limits::TEXT_BYTES))
            }
            other => other.clone(),
        };
        if matches!(fault, DatabaseFault::Taken(_)) {
            record.presence = DatabasePresence::Unknown;
        }
        if let Some(member) = self.state.find_member_failed_by(duty, &fault).cloned() {
            self.fail_release(&member, &record.explain_fault(&fault).to_string());
        }
        record.fault = Some(fault);
    }

    fn allow_empty_database(
        &mut self,
        project: &GroupName,
        mut record: ProjectDatabaseRecord,
    ) -> CommandResult {
        if record.presence != DatabasePresence::Missing || record.tenure != DatabaseTenure::Owned {
            return Err(refused(
                format!(
                    "{} has not reported the database {} as missing",
                    record.wanted.server, record.wanted.name
                ),
                "only a missing database is replaced by an empty one",
            ));
        }
        // A proof or a rehearsal would pass on an empty database.
        if self.state.has_clone_lost_database(project) {
            return Err(refused(
                format!("{project} is a clone, and runs only on the database of its original"),
                "make the clone again once it has been erased",
            ));
        }
        // An empty database becomes the version `first`, and the server lets it replace no other of that name.
        let (server, first) = (&record.wanted.server, DatabaseVersion::First);
        if self.state.keeps_first_database(project) {
            return Err(refused(
                format!("{server} still keeps the replaced database {first} of {project}"),
                self.state.advise_on_missing_database(project),
            ));
        }
        let versions = project.name_whole().and_then(|owner| self.state.database_versions.get(&owner));
        if versions.is_some_and(|it| it.given_up.contains(&first)) {
            return Err(refused(
                format!("{server} is still erasing the replaced database {first} of {project}"),
                "try again in a minute",
            ));
        }
        record.origin = DatabaseOrigin::New;
        self.forget_database_versions(project);
        record.presence = DatabasePresence::Unknown;
        self.emit_database_note(project, &record, Severity::Warning, "will start empty");
        self.state.project_databases.insert(project.clone(), record);
        // The schema went with the data.
        let state = &*self.state;
        let mut steps = state.list_database_users(project);
        steps.retain(|user| {
            state.project_role_of(user) == ServiceRole::Step && !state.has_left_stack(&user.spec)
        });
        for step in Vec::from_iter(steps.into_iter().map(|step| step.spec.name.clone())) {
            self.restart_database_user(project, &step);
        }
        Ok(Reply::Accepted)
    }

    fn request_rotation(&mut self, project: &GroupName, mut record: ProjectDatabaseRecord) -> CommandResult {
        if record.login.is_none() || record.tenure != DatabaseTenure::Owned {
            return Err(refused(
                format!("the database of {project} is not in use"),
                format!("see quorate why {project}"),
            ));
        }
        if let Some(user) = self.state.find_changing_database_user(project) {
            return Err(refused(
                format!("{user} uses the database of {project}, and has an unfinished release or restart"),
                "try again once that has ended",
            ));
        }
        if let Some(slot) = self.state.list_old_password_users(project).first() {
            return Err(refused(
                format!("{slot} still has the password from before the last rotation"),
                format!("wait until it has ended, or restart it: quorate restart {}", slot.service),
            ));
        }
        if matches!(record.rotation, Some(PasswordRotation::Requested | PasswordRotation::Opening(_))) {
            return Ok(Reply::Unchanged);
        }
        record.rotation = Some(PasswordRotation::Requested);
        self.state.project_databases.insert(project.clone(), record);
        Ok(Reply::Accepted)
    }

    /// Comes after each entry.
    pub(super) fn advance_rotations(&mut self) {
        let rotating = self.state.project_databases.iter().filter(|(_, record)| record.is_rotating());
        for (project, mut record) in
            Vec::from_iter(rotating.map(|(key, record)| (key.clone(), record.clone())))
        {
            if let Some(PasswordRotation::Opening(next)) = record.rotation.clone()
                && next.opened_by.is_some()
                && next.opened_by == record.checked_by
                && record.presence == DatabasePresence::Present
                && self.state.find_changing_database_user(&project).is_none()
            {
                record.login = Some(next);
                record.rotation = Some(PasswordRotation::Replacing(self.state.current_token()));
                self.operator = None;
                self.emit_database_note(&project, &record, Severity::Notice, "has a new password");
                self.state.project_databases.insert(project.clone(), record.clone());
                self.replace_old_password_users(&project);
            }
            if matches!(record.rotation, Some(PasswordRotation::Replacing(_)))
                && self.state.list_old_password_users(&project).is_empty()
            {
                record.rotation = Some(PasswordRotation::Retired { closed_by: None });
                self.state.project_databases.insert(project, record);
            }
        }
    }

    /// Steps and the runs of jobs end by themselves.
    fn replace_old_password_users(&mut self, project: &GroupName) {
        let state = &*self.state;
        let mut names =
            Vec::from_iter(state.list_old_password_users(project).into_iter().map(|it| it.service.clone()));
        names.dedup();
        names.retain(|name| {
            state.services.get(name).is_some_and(|service| {
                let is_ending = service.is_job() || service.stopped || service.deleting;
                !is_ending && state.project_role_of(service) != ServiceRole::Step
            })
        });
        for name in &names {
            self.restart_database_user(project, name);
        }
    }

    fn restart_database_user(&mut self, project: &GroupName, name: &ServiceName) {
        let restarted = self.all_or_nothing(|entry, _| {
            entry.check_may_run_again(name)?;
            entry.check_not_held(name)?;
            entry.restart_service(name)
        });
        if let Err(why) = restarted {
            self.emit_note("project", project, Severity::Warning, format!("{name} is not restarted: {why}"));
        }
    }
}
