//! Queries about the databases of projects: who owns one, who uses it, and why a container cannot start on it yet.

use std::collections::BTreeSet;

use quorate_model::ids::{GroupName, ServiceName, SlotId};
use quorate_model::project_database::ProjectDatabase;
use quorate_model::spec::{ServiceRole, ServiceSpec};

use crate::plan_report::{DatabaseWait, RotationWait};
use crate::{
    DatabasePresence, DatabaseTenure, PasswordRotation, ProjectDatabaseRecord, ServiceRecord, State,
};

impl State {
    /// The project of this stack's owner and its database, also if the stack was deleted.
    pub fn find_owned_database(&self, owner: &ServiceName) -> Option<(GroupName, &ProjectDatabaseRecord)> {
        let project: GroupName = ServiceName::find_stack_in(owner.as_str())?.parse().ok()?;
        let record = self.project_databases.get(&project)?;
        Some((project, record))
    }

    /// The database that the project's deployed file names.
    pub fn find_named_database(&self, project: &GroupName) -> Option<&ProjectDatabase> {
        let owner = self.services.get(&ServiceName::of_stack(project.as_str()).ok()?)?;
        owner.spec.project_database.as_deref().filter(|_| !owner.deleting)
    }

    /// The services and jobs that use the project's database in a version that runs or may start.
    pub fn list_database_users(&self, project: &GroupName) -> Vec<&ServiceRecord> {
        let uses = |spec: &ServiceSpec| spec.uses_database.as_ref() == Some(project);
        let mut users = Vec::from_iter(self.services.values());
        users.retain(|service| service.versions.iter().any(|known| uses(&known.spec)));
        users.retain(|service| self.list_live_specs(service).any(uses));
        users
    }

    /// The other projects that use the project's database.
    pub fn list_database_borrowers(&self, project: &GroupName) -> BTreeSet<&GroupName> {
        let users = self.list_database_users(project).into_iter().filter(|service| !service.deleting);
        users.filter_map(|service| service.spec.group.as_ref()).filter(|group| *group != project).collect()
    }

    /// The instances and runs that may have the password from before the current rotation.
    pub fn list_old_password_users(&self, project: &GroupName) -> Vec<&SlotId> {
        let rotation = self.project_databases.get(project).and_then(|record| record.rotation.as_ref());
        let Some(PasswordRotation::Replacing(switched)) = rotation else { return Vec::new() };
        let mut slots = Vec::new();
        for service in self.list_database_users(project) {
            for (slot, claim) in self.claims_of(&service.spec.name) {
                let uses = service.spec_of(claim.version).uses_database.as_ref() == Some(project);
                // A claim of the same entry is excepted: its node has applied the new password before it starts.
                if uses && claim.token < *switched {
                    slots.push(slot);
                }
            }
        }
        slots.dedup();
        slots
    }

    /// A user of the project's database whose release or rollout is unfinished. A restart would disturb that.
    pub fn find_changing_database_user(&self, project: &GroupName) -> Option<&ServiceName> {
        let mut names = self.list_database_users(project).into_iter().map(|service| &service.spec.name);
        names.find(|name| {
            self.running_rollout(name).is_some()
                || self.project_of(name).is_some_and(|own| self.candidates.contains_key(own))
        })
    }

    /// `None` unless a rotation of the project's password is in progress.
    pub fn find_rotation_wait(&self, project: &GroupName) -> Option<RotationWait> {
        let record = self.project_databases.get(project);
        let record =
            record.filter(|record| record.is_rotating() && record.tenure == DatabaseTenure::Owned)?;
        let old = self.list_old_password_users(project);
        if let Some(slot) = old.iter().find(|slot| self.keeps_running(slot)) {
            return Some(RotationWait::LeftOver((*slot).clone()));
        }
        let is_opening = matches!(record.rotation, Some(PasswordRotation::Opening(_)));
        Some(match (old.first(), self.find_changing_database_user(project).filter(|_| is_opening)) {
            (Some(slot), _) => RotationWait::Replacing((*slot).clone()),
            (None, Some(user)) => RotationWait::Change(user.clone()),
            (None, None) => match self.explain_unready_database(project, record) {
                DatabaseWait::Preparing { server, .. } => RotationWait::Logins(server),
                wait => RotationWait::Server(wait),
            },
        })
    }

    /// True if nothing is going to end the slot's instance.
    fn keeps_running(&self, slot: &SlotId) -> bool {
        let is_server =
            |service: &ServiceRecord| !service.is_job() && self.project_role_of(service) != ServiceRole::Step;
        let claims = self.slots.get(slot).map_or(&[][..], |record| &record.claims);
        self.services.get(&slot.service).is_some_and(is_server)
            && self.is_slot_wanted(slot)
            && self.running_rollout(&slot.service).is_none()
            && claims.iter().all(|claim| self.is_claim_active(claim))
    }

    /// Why this version of a service cannot start on its database.
    pub fn find_database_wait(&self, spec: &ServiceSpec) -> Option<DatabaseWait> {
        let project = spec.uses_database.as_ref()?;
        let Some(record) = self.project_databases.get(project) else {
            return Some(DatabaseWait::NotOwned(project.clone()));
        };
        let is_allowed = |group: &GroupName| group == project || record.wanted.shared_with.contains(group);
        if !spec.group.as_ref().is_some_and(is_allowed) {
            return Some(DatabaseWait::NotShared { project: project.clone(), service: spec.name.clone() });
        }
        // The current release has to restart without the extensions that the next one adds.
        let needs_extensions = self.find_member_change(&spec.name).is_some()
            && self.services.get(&spec.name).is_some_and(|service| *service.spec == *spec);
        let is_ready = record.is_usable() && (record.has_wanted_extensions() || !needs_extensions);
        (!is_ready).then(|| self.explain_unready_database(project, record))
    }

    /// Why the server has not done what the record asks of it.
    pub fn explain_unready_database(
        &self,
        project: &GroupName,
        record: &ProjectDatabaseRecord,
    ) -> DatabaseWait {
        let project = project.clone();
        let server = record.wanted.server.clone();
        let name = record.wanted.name.clone();
        if matches!(record.tenure, DatabaseTenure::Deleted(_) | DatabaseTenure::Disowning) {
            DatabaseWait::NotOwned(project)
        } else if self.find_writable_primary(&server).is_none() {
            DatabaseWait::NoPrimary { server, name }
        } else if let Some(fault) = &record.fault {
            DatabaseWait::Fault(record.explain_fault(fault))
        } else if record.tenure == DatabaseTenure::Purging {
            DatabaseWait::Purging { server, name }
        } else if record.presence == DatabasePresence::Missing && self.awaits_restored_database(&project) {
            DatabaseWait::Restoring { project, server, name }
        } else if record.presence == DatabasePresence::Missing {
            DatabaseWait::Missing { server, name, advice: self.advise_on_missing_database(&project) }
        } else {
            DatabaseWait::Preparing { server, name }
        }
    }

    /// Set if the stack is deployed again after its deletion, and gets its database back with its first start.
    pub(crate) fn find_kept_database(&self, owner: &ServiceName) -> Option<crate::KeptDatabase> {
        let (_, record) = self.find_owned_database(owner)?;
        record.kept.filter(|_| record.tenure != DatabaseTenure::Purging)
    }

    /// Whether a first start without files takes the newest backup. A kept database is newer than that backup, and must
    /// neither go back unasked nor meet older files, so an operator has to choose unless the backup has no files either.
    pub fn takes_first_backup(&self, slot: &SlotId, has_files: bool) -> Result<bool, String> {
        if self.find_kept_database(&slot.service).is_none() {
            return Ok(true);
        }
        if !has_files {
            return Ok(false);
        }
        let stack = slot.service.stack_name();
        Err(format!(
            "its database was kept, but no files of it are here, and those in its backup are older than the database. To \
             take both from the backup: `quorate state {stack} --restore latest`. To keep the database and start with empty \
             volumes: `quorate state {stack} --empty`"
        ))
    }

    /// Keeps instances from starting until the server has said what its other data contain. `None` means all servers.
    pub(crate) fn doubt_project_databases(&mut self, server: Option<&ServiceName>) {
        for (project, record) in self.project_databases.clone().iter() {
            if server.is_none_or(|server| record.wanted.server == *server) {
                self.project_databases.update(project, ProjectDatabaseRecord::forget_answers);
            }
        }
    }

    /// The projects whose databases these services own, use or serve.
    pub(crate) fn list_concerned_databases<'a>(
        &'a self,
        services: &crate::RecordTable<ServiceName, ServiceRecord>,
    ) -> BTreeSet<&'a GroupName> {
        if self.project_databases.is_empty() {
            return BTreeSet::new();
        }
        let specs = services.values().flat_map(|service| &service.versions).map(|known| &known.spec);
        let named = specs
            .flat_map(|spec| spec.group.iter().filter(|_| spec.stack.is_some()).chain(&spec.uses_database));
        let named = BTreeSet::from_iter(named);
        let concerned = self.project_databases.iter().filter(|(project, record)| {
            named.contains(project) || services.contains_key(&record.wanted.server)
        });
        concerned.map(|(project, _)| project).collect()
    }
}
