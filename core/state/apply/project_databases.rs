//! Keeps the record of who owns which database, and refuses a deploy, a rollback or a deletion that would give a database a
//! second owner, take it from its users, or leave its data behind.

use std::sync::Arc;

use quorate_model::database::DatabaseKind;
use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::project_database::ProjectDatabase;
use quorate_model::project_database::orders::DatabaseFault;
use quorate_model::spec::ServiceSpec;
use quorate_model::units::WallMs;

use super::{CommandResult, EntryApplier, refused};
use crate::command::DatabaseAction;
use crate::event::Severity;
use crate::{
    Act, DatabaseTenure, KeptDatabase, ProjectDatabaseRecord, Rejection, Reply, ServiceRecord, advise,
};

impl EntryApplier<'_> {
    /// Comes after these specs are stored. The caller undoes a refusal.
    pub(super) fn follow_project_databases(&mut self, specs: &[Arc<ServiceSpec>]) -> Result<(), Rejection> {
        for spec in specs {
            let project = spec.group.as_ref().filter(|group| {
                spec.stack.is_some() && ServiceName::find_stack_in(spec.name.as_str()) == Some(group.as_str())
            });
            match (project, &spec.project_database) {
                (Some(project), Some(wanted)) => self.own_database(&spec.name, project, wanted)?,
                (Some(project), None) => self.keep_unnamed_database(project)?,
                (None, Some(_)) => {
                    let because =
                        format!("{} is not the stack of a project, so it cannot own a database", spec.name);
                    return Err(refused(because, "write x-quorate.database in a Compose file"));
                }
                (None, None) => {
                    // Without a stack, the project may still use its database through a login of its own.
                    if let Some(project) = spec.group.as_ref().filter(|it| !self.has_live_stack(it)) {
                        self.keep_unnamed_database(project)?;
                    }
                }
            }
        }
        specs.iter().try_for_each(|spec| {
            self.check_database_use(spec).map_err(|refusal| refusal.about(&spec.name, "uses_database"))
        })
    }

    fn has_live_stack(&self, project: &GroupName) -> bool {
        let stack = ServiceName::of_stack(project.as_str()).ok();
        stack.and_then(|name| self.state.services.get(&name)).is_some_and(|stack| !stack.deleting)
    }

    /// The project whose database loses its owner with the deletion of this service: its stack, or its last service.
    fn find_ending_project(&self, name: &ServiceName) -> Option<GroupName> {
        if let Some((project, _)) = self.state.find_owned_database(name) {
            return Some(project);
        }
        let project = self.state.services.get(name)?.spec.group.clone()?;
        let is_left = |it: &ServiceRecord| !it.deleting && it.spec.group.as_ref() == Some(&project);
        let has_ended =
            self.state.project_databases.contains_key(&project) && !self.state.services.values().any(is_left);
        has_ended.then_some(project)
    }

    fn own_database(
        &mut self,
        owner: &ServiceName,
        project: &GroupName,
        wanted: &ProjectDatabase,
    ) -> Result<(), Rejection> {
        let about = |key: &'static str| move |refusal: Rejection| refusal.about(owner, key);
        self.check_server(project, wanted).map_err(about("project_database.server"))?;
        self.check_name_is_free(project, wanted).map_err(about("project_database.name"))?;
        self.check_borrowers_stay(project, Some(wanted)).map_err(about("project_database.shared_with"))?;
        let known = self.state.project_databases.get(project);
        let mut record = match known {
            // A server that is down must not keep the project from another one.
            Some(known)
                if known.tenure == DatabaseTenure::Disowning && known.wanted.server == wanted.server =>
            {
                return Err(refuse_until_done(project, known));
            }
            Some(known) if is_same_database(&known.wanted, wanted) => known.clone(),
            Some(known) if self.is_binding(known) => {
                return Err(refuse_other_database(project, known, wanted));
            }
            Some(_) | None => {
                self.forget_project_database(project);
                ProjectDatabaseRecord::new(wanted.clone(), self.state.current_token())
            }
        };
        if record.wanted != *wanted {
            record.wanted = wanted.clone();
            record.fault = None;
            if !record.has_existed() {
                record.origin = ProjectDatabaseRecord::choose_first_origin(wanted);
            }
        }
        self.store_owned_database(project, record);
        Ok(())
    }

    /// A file without the key does not give the database up: it may be a rollback, or a mistake.
    fn keep_unnamed_database(&mut self, project: &GroupName) -> Result<(), Rejection> {
        let Some(record) = self.state.project_databases.get(project).cloned() else { return Ok(()) };
        self.check_borrowers_stay(project, None)?;
        if record.has_existed() {
            self.store_owned_database(project, record);
        } else {
            self.forget_project_database(project);
        }
        Ok(())
    }

    fn store_owned_database(&mut self, project: &GroupName, mut record: ProjectDatabaseRecord) {
        if matches!(record.tenure, DatabaseTenure::Deleted(_)) {
            record.tenure = DatabaseTenure::Owned;
            record.forget_answers();
            self.emit_database_note(project, &record, Severity::Notice, "returns to its project");
        }
        self.state.project_databases.insert(project.clone(), record);
    }

    /// False for a record that stands for no data, and may be replaced.
    fn is_binding(&self, record: &ProjectDatabaseRecord) -> bool {
        record.has_existed()
            && record.tenure != DatabaseTenure::Disowning
            && (record.tenure != DatabaseTenure::Purging || self.state.is_database(&record.wanted.server))
    }

    fn check_server(&self, project: &GroupName, wanted: &ProjectDatabase) -> Result<(), Rejection> {
        let server = &wanted.server;
        if self.state.services.get(server).is_none_or(|service| service.deleting) {
            return Err(refused(
                format!("{project} wants its database in {server}, but there is no such service"),
                format!("correct the name, or first deploy {server} with `database: postgres`"),
            ));
        }
        if self.state.find_database_kind(server) != Some(DatabaseKind::Postgres) {
            return Err(refused(
                format!("{project} wants its database in {server}, which is no PostgreSQL that Quorate runs"),
                "name a service whose file has `database: postgres`",
            ));
        }
        Ok(())
    }

    fn check_name_is_free(&self, project: &GroupName, wanted: &ProjectDatabase) -> Result<(), Rejection> {
        let mut others = self.state.project_databases.iter().filter(|(other, _)| *other != project);
        let Some((other, record)) = others.find(|(_, record)| is_same_database(&record.wanted, wanted))
        else {
            return Ok(());
        };
        let taken = DatabaseFault::Taken(Some(other.clone())).explain(&wanted.server, &wanted.name);
        Err(match record.tenure {
            DatabaseTenure::Owned => refused(taken.because, taken.remedy),
            DatabaseTenure::Deleted(_) => refused(
                format!("{}, which was deleted and whose data are still kept", taken.because),
                format!(
                    "choose another name; to adopt that database, first run `{}`",
                    Act::SteerDatabase(other.clone(), DatabaseAction::Disown)
                ),
            ),
            DatabaseTenure::Purging | DatabaseTenure::Disowning => refuse_until_done(other, record),
        })
    }

    /// `wanted` is what the owner would have afterwards.
    fn check_borrowers_stay(
        &self,
        project: &GroupName,
        wanted: Option<&ProjectDatabase>,
    ) -> Result<(), Rejection> {
        let mut borrowers = self.state.list_database_borrowers(project).into_iter();
        let Some(borrower) = borrowers.find(|other| wanted.is_none_or(|it| !it.shared_with.contains(*other)))
        else {
            return Ok(());
        };
        Err(refused(
            format!("{borrower} uses the database of {project}, and would lose it"),
            format!("first deploy {borrower} without that database, or delete {borrower}"),
        ))
    }

    fn check_database_use(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let Some(project) = &spec.uses_database else { return Ok(()) };
        let is_own = spec.group.as_ref() == Some(project);
        if is_own && self.state.project_databases.contains_key(project) {
            return Ok(());
        }
        let user = spec.group.as_ref().map_or(spec.name.as_str(), GroupName::as_str);
        match self.state.find_named_database(project) {
            None => Err(refused(
                format!("{user} wants the database of {project}, but no project of that name has one"),
                format!("correct the name, or first deploy {project} with x-quorate.database"),
            )),
            Some(database)
                if spec.group.as_ref().is_some_and(|group| database.shared_with.contains(group)) =>
            {
                Ok(())
            }
            Some(_) => Err(refused(
                format!("{user} wants the database of {project}, which {project} does not share with it"),
                format!("first deploy {project} with `shared_with: [{user}]` in its x-quorate.database"),
            )),
        }
    }

    /// Refuses to delete the owner of a database that others use, or a server with the databases of projects. A deleted
    /// server keeps its data for a time, so only its purge is refused for the sake of deleted projects.
    pub(super) fn check_databases_may_go(&self, name: &ServiceName, is_purge: bool) -> Result<(), Rejection> {
        if let Some((project, _)) = self.state.find_owned_database(name) {
            self.check_borrowers_stay(&project, None)?;
        }
        for (project, record) in
            self.state.project_databases.iter().filter(|(_, it)| it.wanted.server == *name)
        {
            let database = &record.wanted.name;
            if matches!(record.tenure, DatabaseTenure::Deleted(_)) && is_purge {
                return Err(refused(
                    format!("{name} keeps the database {database} of the deleted project {project}"),
                    format!("erase that first: quorate delete {project} --purge"),
                ));
            }
            if record.tenure == DatabaseTenure::Owned || self.state.find_named_database(project).is_some() {
                return Err(refused(
                    format!("{name} has the database {database} of the project {project}"),
                    format!("delete {project} first"),
                ));
            }
        }
        Ok(())
    }

    /// Comes when the deletion of a service begins.
    pub(super) fn keep_deleted_database(&mut self, name: &ServiceName) {
        let Some(project) = self.find_ending_project(name) else { return };
        let Some(record) = self.state.project_databases.get(&project) else { return };
        if record.tenure != DatabaseTenure::Owned {
            return;
        }
        if !record.has_existed() {
            return self.forget_project_database(&project);
        }
        let record = ProjectDatabaseRecord {
            tenure: DatabaseTenure::Deleted(self.at),
            fault: None,
            kept: record.kept.or(Some(if self.state.has_only_database(name) {
                KeptDatabase::Alone
            } else {
                KeptDatabase::WithFiles
            })),
            ..record.clone()
        };
        self.emit_database_note(
            &project,
            &record,
            Severity::Notice,
            "is kept as long as the project's volumes",
        );
        self.state.project_databases.insert(project, record);
    }

    /// Comes with the purge of a stack or of a server.
    pub(super) fn purge_databases(&mut self, name: &ServiceName) {
        // A project that has returned without a stack keeps its database when its former volumes are purged.
        let has_stack = self.state.services.contains_key(name);
        let may_go = |record: &ProjectDatabaseRecord| match record.tenure {
            DatabaseTenure::Owned => has_stack,
            DatabaseTenure::Deleted(_) | DatabaseTenure::Purging => true,
            DatabaseTenure::Disowning => false,
        };
        if let Some((project, _)) =
            self.state.find_owned_database(name).filter(|(_, it)| it.has_existed() && may_go(it))
        {
            self.begin_database_purge(&project);
        }
        for (project, record) in self.state.project_databases.clone().iter() {
            if record.wanted.server == *name {
                self.forget_project_database(project);
            }
        }
    }

    pub(super) fn expire_database(&mut self, project: &GroupName, deleted_at: WallMs) -> CommandResult {
        let record = self.state.project_databases.get(project);
        if record.is_none_or(|record| record.tenure != DatabaseTenure::Deleted(deleted_at)) {
            return Err(refused(format!("the database of {project} is no longer kept"), "look again"));
        }
        self.begin_database_purge(project);
        Ok(Reply::Accepted)
    }

    /// The part of the log that is lost may have deployed a deleted project again, and its database may have new writes. So
    /// an unfinished purge is called off, and the time of keeping begins again.
    pub(super) fn recover_deleted_databases(&mut self) {
        for (project, record) in self.state.project_databases.clone().iter() {
            if matches!(record.tenure, DatabaseTenure::Deleted(_) | DatabaseTenure::Purging) {
                let tenure = if self.has_live_stack(project) {
                    DatabaseTenure::Owned
                } else {
                    DatabaseTenure::Deleted(self.at)
                };
                self.state.project_databases.update(project, |record| record.tenure = tenure);
            }
        }
    }

    fn begin_database_purge(&mut self, project: &GroupName) {
        self.state.project_databases.update(project, |record| {
            record.tenure = DatabaseTenure::Purging;
            record.fault = None;
        });
    }

    pub(super) fn disown_database(
        &mut self,
        project: &GroupName,
        record: &ProjectDatabaseRecord,
    ) -> CommandResult {
        match record.tenure {
            DatabaseTenure::Owned | DatabaseTenure::Deleted(_) => {}
            DatabaseTenure::Purging => return Err(refuse_until_done(project, record)),
            DatabaseTenure::Disowning => return Ok(Reply::Unchanged),
        }
        let users = self.state.list_database_users(project);
        if self.state.find_named_database(project).is_some() || self.state.candidates.contains_key(project) {
            return Err(refused(
                format!("{project} still needs its database {}", record.wanted.name),
                format!(
                    "first complete a release of {project} without x-quorate.database, or delete the project"
                ),
            ));
        }
        if let Some(user) = users.iter().find(|user| !user.deleting) {
            let name = &user.spec.name;
            return Err(refused(
                format!("{name} still uses the database of {project}"),
                advise!("deploy it without that, or delete it: {delete}", delete = Act::Delete(name.clone())),
            ));
        }
        let record =
            ProjectDatabaseRecord { tenure: DatabaseTenure::Disowning, fault: None, ..record.clone() };
        self.state.project_databases.insert(project.clone(), record);
        Ok(Reply::Accepted)
    }

    pub(super) fn forget_project_database(&mut self, project: &GroupName) {
        self.state.project_databases.remove(project);
        self.forget_database_versions(project);
    }

    /// The project's next database begins a history of its own.
    pub(super) fn forget_database_versions(&mut self, project: &GroupName) {
        if let Some(owner) = project.name_whole() {
            self.state.database_versions.remove(&owner);
        }
    }

    pub(super) fn emit_database_note(
        &mut self,
        project: &GroupName,
        record: &ProjectDatabaseRecord,
        level: Severity,
        predicate: &str,
    ) {
        let ProjectDatabase { name, server, .. } = &record.wanted;
        self.emit_note("project", project, level, format!("the database {name} in {server} {predicate}"));
    }
}

fn is_same_database(one: &ProjectDatabase, other: &ProjectDatabase) -> bool {
    one.server == other.server && one.name == other.name
}

fn refuse_until_done(project: &GroupName, record: &ProjectDatabaseRecord) -> Rejection {
    let ProjectDatabase { name, server, .. } = &record.wanted;
    let verb = if record.tenure == DatabaseTenure::Purging { "erase" } else { "release" };
    refused(
        format!("{server} has yet to {verb} the database {name} of {project}"),
        format!("try again in a moment; if that lasts, see quorate why {server}"),
    )
}

fn refuse_other_database(
    project: &GroupName,
    known: &ProjectDatabaseRecord,
    wanted: &ProjectDatabase,
) -> Rejection {
    if known.tenure == DatabaseTenure::Purging {
        return refuse_until_done(project, known);
    }
    let ProjectDatabase { name, server, .. } = &known.wanted;
    let disown = Act::SteerDatabase(project.clone(), DatabaseAction::Disown);
    refused(
        format!(
            "{project} has its data in the database {name} in {server}, and would start without them on {} in {}",
            wanted.name, wanted.server
        ),
        format!(
            "write `database: {{server: {server}, name: {:?}}}`; to leave those data behind, first delete the project \
             and run `{disown}`",
            name.as_str()
        ),
    )
}
