//! Which version of a project's database belongs to which generation of its stack's files.
//!
//! A restore loads its backup beside the live database while the project runs. The node makes that version live when it
//! prepares the stack's next generation, so no container runs meanwhile, and the confirmation records files and database
//! together.
//!
//! # Safety
//!
//! A node records each exchange before it orders it. If that generation is never confirmed, the database is *unsettled*,
//! and the next preparation makes the right version live under its own, higher token. A late order is then refused.
//!
//! The server may know better than State, after its own restore or after a recovery. So a node erases only the versions
//! that State has given up, and a whole version that State does not know becomes a protected one.

use quorate_model::data::{DataSource, UNMARKED};
use quorate_model::emptied::is_emptied_copy;
use quorate_model::ids::{Epoch, GroupName, NodeId, ServiceName, SlotId, Token};
use quorate_model::project_database::orders::{DatabaseFacts, DatabaseOrder, DatabaseRequest};
use quorate_model::project_database::{DatabaseVersion, ProjectDatabase};
use quorate_model::stack_volumes::RestoreScope;
use quorate_model::units::WallMs;

use crate::{
    BackupNeed, DatabaseLoad, DatabasePeriod, DatabaseTenure, DatabaseVersions, ReplacedDatabase, State,
};

/// A copy from before the oldest period has no database any more.
const MAX_PERIODS: usize = 64;

/// What the preparation of a generation has to do about the project's database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatabaseNeed {
    /// Nothing, so the server is not asked.
    Keep,
    /// The chosen copy belongs to this version.
    Return(DatabaseVersion),
    /// The server may have another version live than this one.
    Settle(DatabaseVersion),
    /// If the files come from a backup that has a dump, the database comes from that too. The copy of a clone's original
    /// counts as such a backup.
    FromBackup,
}

/// What happens to the database if an operator chooses a copy of the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyDatabase {
    Stays,
    Returns(DatabaseVersion),
    /// The version that belongs to the copy is gone, so the copy is refused.
    Erased,
}

impl DatabaseVersions {
    pub(crate) fn current(&self) -> DatabaseVersion {
        self.periods.last().map_or(DatabaseVersion::First, |period| period.version)
    }

    pub(crate) fn is_unsettled(&self) -> bool {
        self.exchange.is_some() || self.wanted.is_some()
    }

    pub(crate) fn is_protected(&self, version: DatabaseVersion) -> bool {
        self.replaced.iter().any(|replaced| replaced.version == version)
    }

    /// False for a version that was only found on the server, such as one from before the project was deleted.
    pub(crate) fn has_run_on(&self, version: DatabaseVersion) -> bool {
        self.periods.windows(2).any(|pair| pair[0].version == version && pair[1].since != UNMARKED)
    }

    fn is_in_use(&self, version: DatabaseVersion) -> bool {
        version == self.current()
            || self.wanted == Some(version)
            || self.exchange.is_some_and(|exchange| exchange.version == version)
            || self.load.as_ref().is_some_and(|load| load.version == version)
    }

    fn is_known(&self, version: DatabaseVersion) -> bool {
        self.is_in_use(version) || self.is_protected(version) || self.given_up.contains(&version)
    }

    /// Lets a version be erased, unless something still refers to it.
    pub(crate) fn give_up(&mut self, version: DatabaseVersion) {
        if !self.is_known(version) {
            self.given_up.push(version);
        }
    }

    pub(crate) fn protect(&mut self, version: DatabaseVersion, at: WallMs) {
        if !self.is_known(version) {
            self.replaced.push(ReplacedDatabase { version, at, bytes: None });
        }
    }

    /// Records that the files run on this version from this generation on, and protects the version before it.
    pub(crate) fn begin_period(&mut self, since: Token, version: DatabaseVersion, at: WallMs) {
        let earlier = self.current();
        if version != earlier {
            self.periods.push(DatabasePeriod { since, version });
            self.periods.drain(..self.periods.len().saturating_sub(MAX_PERIODS));
            self.replaced.retain(|replaced| replaced.version != version);
            self.given_up.retain(|other| *other != version);
            self.protect(earlier, at);
        }
    }

    /// Brings the record in line with the server, which has these facts while the files are of this generation.
    fn follow_server(&mut self, facts: &DatabaseFacts, generation: Token, epoch: Epoch, at: WallMs) {
        let find_beside = |version: DatabaseVersion| facts.beside.iter().find(|it| it.version == version);
        let current = self.current();
        let live = facts.live.as_ref().map(|live| live.version);
        if live != Some(current) {
            // Before the last recovery, the lost part of the log may have had another exchange.
            let is_certain = self.periods.last().is_some_and(|period| period.since.epoch == epoch);
            if is_certain && find_beside(current).is_some_and(|stored| stored.is_whole) {
                self.wanted = Some(current);
                if let Some(live) = live {
                    self.given_up.retain(|version| *version != live);
                    self.protect(live, at);
                }
                return;
            }
            if let Some(live) = live {
                self.load.take_if(|load| load.version == live);
                self.begin_period(generation, live, at);
            }
        }
        self.replaced.retain(|replaced| find_beside(replaced.version).is_some());
        self.given_up.retain(|version| find_beside(*version).is_some());
        for stored in &facts.beside {
            if stored.is_whole {
                self.protect(stored.version, at);
            } else {
                self.give_up(stored.version);
            }
        }
        for replaced in &mut self.replaced {
            replaced.bytes = replaced.bytes.or(find_beside(replaced.version).map(|stored| stored.bytes));
        }
    }
}

impl State {
    /// The database that belongs to the stack with this slot.
    pub fn find_stack_database(&self, slot: &SlotId) -> Option<&ProjectDatabase> {
        self.services.get(&slot.service)?.spec.project_database.as_deref()
    }

    /// An order about the stack's database, and the server that gets it.
    pub fn address_database_order(
        &self,
        slot: &SlotId,
        order: DatabaseOrder,
    ) -> Option<(&ServiceName, DatabaseRequest)> {
        let database = self.find_stack_database(slot)?;
        let project = self.services.get(&slot.service)?.spec.group.clone()?;
        Some((&database.server, DatabaseRequest { project, name: database.name.clone(), order }))
    }

    pub(crate) fn find_database_versions(&self, slot: &SlotId) -> Option<&DatabaseVersions> {
        let record = self.database_versions.get(&slot.service)?;
        self.find_stack_database(slot).and(Some(record))
    }

    /// The version that belongs to the stack's newest files.
    pub fn current_database_version(&self, slot: &SlotId) -> DatabaseVersion {
        self.find_database_versions(slot).map_or(DatabaseVersion::First, DatabaseVersions::current)
    }

    /// True if the live database may not be the one that the stack's next start needs.
    pub fn is_database_unsettled(&self, slot: &SlotId) -> bool {
        self.find_database_versions(slot).is_some_and(DatabaseVersions::is_unsettled)
    }

    /// The version that belongs to the project's newest files, unless an exchange is undecided.
    pub fn find_settled_database_version(&self, project: &GroupName) -> Option<DatabaseVersion> {
        let slot = ServiceName::of_stack(project.as_str()).ok()?.first_slot();
        (!self.is_database_unsettled(&slot)).then(|| self.current_database_version(&slot))
    }

    /// The version for which the stack has to stop and start again, with its present files.
    pub fn find_wanted_database(&self, slot: &SlotId) -> Option<DatabaseVersion> {
        self.find_database_versions(slot)?.wanted
    }

    /// The version that settles the database, if the next start brings none of its own.
    pub fn find_unsettled_version(&self, slot: &SlotId) -> Option<DatabaseVersion> {
        let record = self.find_database_versions(slot).filter(|record| record.is_unsettled())?;
        // A first start has no files to return to. It continues with those that an earlier attempt has restored.
        let is_first = self.data.get(slot).is_some_and(|data| data.home.is_none() && data.choice.is_none());
        let begun = record.exchange.filter(|_| is_first).map(|exchange| exchange.version);
        Some(begun.or(record.wanted).unwrap_or_else(|| record.current()))
    }

    pub fn find_database_need(&self, slot: &SlotId, generation: Token) -> DatabaseNeed {
        let pending = self.data.get(slot).and_then(|data| data.pending.as_ref());
        let pending =
            pending.filter(|it| it.generation == generation && self.find_stack_database(slot).is_some());
        let Some(pending) = pending else { return DatabaseNeed::Keep };
        let is_from_backup = match self.find_backup_need(slot, generation) {
            Some(BackupNeed::Chosen(_)) => {
                self.find_restore_scope(slot).is_none_or(RestoreScope::includes_database)
            }
            Some(BackupNeed::FirstStart) => self.find_kept_database(&slot.service).is_none(),
            Some(BackupNeed::ExistingData) | None => false,
        };
        if is_from_backup || self.find_copied_original(slot, generation).is_some() {
            return DatabaseNeed::FromBackup;
        }
        if let DataSource::Generation(taken) = pending.source
            && pending.chosen_by.is_some()
            && let Some(version) = self.find_version_of_copy(slot, &pending.node, taken)
            && version != self.current_database_version(slot)
        {
            return DatabaseNeed::Return(version);
        }
        self.find_unsettled_version(slot).map_or(DatabaseNeed::Keep, DatabaseNeed::Settle)
    }

    /// True if the server has yet to erase the database of a purged project of this name, and would erase with it the dump
    /// that this generation loads.
    pub fn would_load_before_purge(&self, slot: &SlotId, generation: Token) -> bool {
        let record = self.find_slot_project(slot).and_then(|project| self.project_databases.get(project));
        record.is_some_and(|record| record.tenure == DatabaseTenure::Purging)
            && self.find_database_need(slot, generation) == DatabaseNeed::FromBackup
    }

    /// The version that the node has to make live for this generation. `loaded` is the one with the dump of its backup.
    pub fn choose_live_version(
        &self,
        slot: &SlotId,
        generation: Token,
        loaded: Option<DatabaseVersion>,
    ) -> Option<DatabaseVersion> {
        match self.find_database_need(slot, generation) {
            DatabaseNeed::Keep => None,
            DatabaseNeed::Return(version) | DatabaseNeed::Settle(version) => Some(version),
            DatabaseNeed::FromBackup => loaded
                .or_else(|| self.find_begun_exchange(slot, generation))
                .or_else(|| self.find_unsettled_version(slot)),
        }
    }

    /// The version whose exchange is recorded for this generation, so that its node may order it.
    pub fn find_begun_exchange(&self, slot: &SlotId, generation: Token) -> Option<DatabaseVersion> {
        let exchange = self.find_database_versions(slot)?.exchange?;
        (exchange.generation == generation).then_some(exchange.version)
    }

    /// The version that a start on this copy needs, or `None` if the copy is older than the record.
    fn find_version_of_copy(
        &self,
        slot: &SlotId,
        node: &NodeId,
        generation: Token,
    ) -> Option<DatabaseVersion> {
        let Some(record) = self.find_database_versions(slot) else { return Some(DatabaseVersion::First) };
        let volumes = self.find_remaining_volumes(slot, node, generation);
        let has_only_volumes = volumes.is_some_and(|volumes| !volumes.contains(RestoreScope::DATABASE));
        if has_only_volumes || generation == UNMARKED || is_emptied_copy(generation) {
            return Some(record.current());
        }
        // A standby copy is put aside under the token just below its generation.
        let period = record.periods.iter().rfind(|period| period.since.preceding() <= generation)?;
        Some(period.version)
    }

    pub fn find_copy_database(&self, slot: &SlotId, node: &NodeId, generation: Token) -> CopyDatabase {
        let Some(record) = self.find_database_versions(slot) else { return CopyDatabase::Stays };
        match self.find_version_of_copy(slot, node, generation) {
            Some(version) if version == record.current() => CopyDatabase::Stays,
            Some(version) if record.is_protected(version) => CopyDatabase::Returns(version),
            Some(_) | None => CopyDatabase::Erased,
        }
    }

    pub fn list_replaced_databases(&self, slot: &SlotId) -> &[ReplacedDatabase] {
        self.find_database_versions(slot).map_or(&[], |record| &record.replaced)
    }

    pub fn list_erasable_databases(&self, slot: &SlotId) -> Vec<DatabaseVersion> {
        self.find_database_versions(slot).map(|record| record.given_up.clone()).unwrap_or_default()
    }

    pub fn find_database_load(&self, slot: &SlotId) -> Option<&DatabaseLoad> {
        self.find_database_versions(slot)?.load.as_ref()
    }

    /// The generation under which this node may compare the record with the server. None may while an exchange can happen.
    pub fn find_surveying_generation(&self, slot: &SlotId, node: &NodeId) -> Option<Token> {
        self.find_stack_database(slot)?;
        let data = self.data.get(slot).filter(|data| data.pending.is_none())?;
        let home = data.home.as_ref().filter(|home| home.node == *node)?;
        (!self.is_database_unsettled(slot)).then_some(home.generation)
    }

    /// True if a report of these facts would change the record.
    pub fn is_survey_news(&self, slot: &SlotId, facts: &DatabaseFacts) -> bool {
        let record = self.find_database_versions(slot).cloned().unwrap_or_default();
        !record.is_unsettled() && self.build_surveyed_versions(slot, facts, WallMs(0)) != record
    }

    pub(crate) fn build_surveyed_versions(
        &self,
        slot: &SlotId,
        facts: &DatabaseFacts,
        at: WallMs,
    ) -> DatabaseVersions {
        let mut record = self.find_database_versions(slot).cloned().unwrap_or_default();
        let Some(home) = self.data_home(slot) else { return record };
        let is_restoring = self.find_open_restore(slot).is_some() || self.find_chosen_backup(slot).is_some();
        if let Some(cancelled) = record.load.take_if(|_| !is_restoring) {
            record.give_up(cancelled.version);
        }
        // Without a record, nothing says that earlier generations have run on another version than the live one.
        let since = if self.find_database_versions(slot).is_some() { home.generation } else { UNMARKED };
        record.follow_server(facts, since, self.cluster.epoch, at);
        record
    }
}
