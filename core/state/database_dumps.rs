//! Which backups of a stack have the project's database, and when a dump has to wait for a release.
//!
//! A dump holds a lock on each table. A migration would wait behind those locks, and every query behind the migration.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::data_backup::BackupId;
use quorate_model::ids::{GroupName, SlotId};
use quorate_model::project_database::ProjectDatabase;
use quorate_model::project_database::backup::BackupDatabase;

use crate::{ReleaseFate, State};

pub type BackupDatabases = BTreeMap<BackupId, BackupDatabase>;

impl State {
    /// The database that new backups of this slot include, with the project that owns it.
    pub fn find_dumped_database(&self, slot: &SlotId) -> Option<(&GroupName, &ProjectDatabase)> {
        let spec = &self.services.get(&slot.service)?.spec;
        spec.group.as_ref().zip(spec.project_database.as_deref())
    }

    /// Returns `None` if this backup has no database.
    pub fn find_backup_database(&self, slot: &SlotId, id: BackupId) -> Option<BackupDatabase> {
        self.backup_databases.get(slot)?.get(&id).copied()
    }

    /// The project whose release keeps the database of this stack from being dumped: its owner, or one that shares it.
    pub fn find_release_before_dump(&self, slot: &SlotId) -> Option<&GroupName> {
        // The restore may be a part of the release, so each would wait for the other.
        if self.awaits_backup_for_restore(slot) {
            return None;
        }
        let (owner, database) = self.find_dumped_database(slot)?;
        let uses_it = |project: &&GroupName| {
            let services = self.list_project_services(project);
            services.iter().any(|service| service.spec.uses_database.as_ref() == Some(owner))
        };
        let users = BTreeSet::from_iter(database.shared_with.iter().filter(uses_it).chain([owner]));
        users.into_iter().find(|project| self.is_releasing(project))
    }

    /// True if no backup of this stack may begin, and a running dump has to end.
    pub fn is_dump_held_back(&self, slot: &SlotId) -> bool {
        self.find_release_before_dump(slot).is_some()
    }

    /// True if a step of this project runs, or a release may start one or a new server at any time.
    fn is_releasing(&self, project: &GroupName) -> bool {
        let release = self.candidates.get(project).and_then(|it| self.find_release(project, it.number));
        let is_running = release.is_some_and(|release| release.fate == ReleaseFate::Running);
        (is_running && !self.awaits_release_backup(project)) || self.find_running_step(project).is_some()
    }
}
