//! Keeps the record of the versions of a project's database. `crate::database_versions` explains why its steps are safe.

use quorate_model::data_backup::BackupId;
use quorate_model::ids::{NodeId, SlotId, Token};
use quorate_model::project_database::DatabaseVersion;
use quorate_model::project_database::orders::DatabaseFacts;

use super::{CommandResult, EntryApplier, refused};
use crate::command::DatabaseChange;
use crate::event::Severity;
use crate::{
    Act, CopyDatabase, DatabaseExchange, DatabaseLoad, DatabaseNeed, DatabasePresence, DatabaseVersions,
    Rejection, Reply,
};

fn refuse_outdated(slot: &SlotId) -> Rejection {
    refused(format!("this report on the database of {} is outdated", slot.service.stack_name()), "look again")
}

impl EntryApplier<'_> {
    pub(super) fn change_database_versions(
        &mut self,
        slot: &SlotId,
        change: &DatabaseChange,
    ) -> CommandResult {
        if self.state.find_stack_database(slot).is_none() {
            return Err(refused(
                format!("{} has no database of its own", slot.service.stack_name()),
                "name a project whose file has the key database",
            ));
        }
        match change {
            DatabaseChange::Load { wanted_by, backup, node, taken } => {
                self.begin_database_load(slot, *wanted_by, *backup, node, taken)
            }
            DatabaseChange::Exchange { generation, version } => self.begin_database_exchange(
                slot,
                DatabaseExchange { generation: *generation, version: *version },
            ),
            DatabaseChange::Survey { generation, facts } => self.record_survey(slot, *generation, facts),
            DatabaseChange::Use(version) => self.use_replaced_database(slot, *version),
        }
    }

    /// Each attempt gets a version of its own, so that a node which was cut off cannot write into a later one.
    fn begin_database_load(
        &mut self,
        slot: &SlotId,
        wanted_by: Token,
        backup: BackupId,
        node: &NodeId,
        taken: &[DatabaseVersion],
    ) -> CommandResult {
        let is_requested = self.state.find_open_restore(slot).is_some_and(|open| open.token == wanted_by)
            && self.state.find_restoring_node(slot) == Some(node);
        if !is_requested && self.state.find_database_need(slot, wanted_by) != DatabaseNeed::FromBackup {
            return Err(refuse_outdated(slot));
        }
        let version = DatabaseVersion::Restored(self.state.current_token());
        if taken.contains(&version)
            || self.state.find_database_load(slot).is_some_and(|load| load.version == version)
        {
            return Err(refuse_outdated(slot));
        }
        self.update_versions(slot, |record| {
            // No survey is made during a start, which may try many times.
            record.given_up.retain(|version| taken.contains(version));
            if let Some(earlier) = record.load.replace(DatabaseLoad { version, backup, node: node.clone() }) {
                record.give_up(earlier.version);
            }
        });
        Ok(Reply::Accepted)
    }

    fn begin_database_exchange(&mut self, slot: &SlotId, exchange: DatabaseExchange) -> CommandResult {
        let loaded = self.state.find_database_load(slot).map(|load| load.version);
        let loaded = loaded.filter(|version| *version == exchange.version);
        if self.state.choose_live_version(slot, exchange.generation, loaded) != Some(exchange.version) {
            return Err(refuse_outdated(slot));
        }
        let earlier = self.update_versions(slot, |record| record.exchange.replace(exchange));
        self.drop_exchange(slot, earlier);
        Ok(Reply::Accepted)
    }

    /// The project never ran on the version of an exchange that was not confirmed. Those that share its database may have.
    fn drop_exchange(&mut self, slot: &SlotId, exchange: Option<DatabaseExchange>) {
        let Some(DatabaseExchange { version, .. }) = exchange else { return };
        let is_shared = self.state.find_stack_database(slot).is_some_and(|it| !it.shared_with.is_empty());
        let at = self.at;
        self.update_versions(slot, |record| {
            if is_shared {
                if record.exchange.is_none_or(|next| next.version != version) {
                    record.load.take_if(|load| load.version == version);
                }
                record.protect(version, at);
            } else {
                record.give_up(version);
            }
        });
    }

    /// Comes right before a generation becomes the newest.
    pub(super) fn confirm_database(&mut self, slot: &SlotId, generation: Token) {
        let version = self.state.choose_live_version(slot, generation, None);
        if let Some((project, _)) =
            self.state.find_owned_database(&slot.service).filter(|(_, it)| it.kept.is_some())
        {
            self.state.project_databases.update(&project, |record| record.kept = None);
        }
        let Some(version) = version else { return };
        let earlier = self.state.current_database_version(slot);
        let is_replaced = version != earlier;
        let is_first = self.state.data_home(slot).is_none();
        let owned = self.state.find_owned_database(&slot.service);
        let was_missing = owned.is_some_and(|(_, record)| record.presence == DatabasePresence::Missing);
        self.finish_exchange(slot, generation, version);
        // A way back to it would stop the project and then fail. It is not given up, so a survey protects it if it is there.
        if was_missing && is_replaced {
            self.update_versions(slot, |record| record.replaced.retain(|it| it.version != earlier));
        }
        let Some(database) = self.state.find_stack_database(slot).filter(|_| is_replaced) else { return };
        let (stack, server, name) = (slot.service.stack_name(), &database.server, &database.name);
        let keep = Act::KeepData(slot.clone());
        let text = if is_first {
            format!(
                "{stack} gets its database from the same backup as its files. If {server} had a database {name}, that is put \
                 aside until you run `{keep}`"
            )
        } else if was_missing {
            format!("the database {name} of {stack}, which {server} had lost, is restored")
        } else {
            format!(
                "the database {name} of {stack} is replaced; {server} keeps the earlier one until you run `{keep}`"
            )
        };
        self.emit_data_note(slot, Severity::Notice, text);
    }

    fn finish_exchange(&mut self, slot: &SlotId, generation: Token, version: DatabaseVersion) {
        let at = self.at;
        let exchange = self.update_versions(slot, |record| {
            record.wanted = None;
            record.load.take_if(|load| load.version == version);
            let exchange = record.exchange.take();
            record.begin_period(generation, version, at);
            exchange
        });
        self.drop_exchange(slot, exchange);
    }

    /// A node marks a folder only after the exchange, so a recovery that finds the folder has lost only the confirmation.
    pub(super) fn find_exchange_done(&mut self, slot: &SlotId, found: Token) {
        let exchange = self.state.find_database_versions(slot).and_then(|record| record.exchange);
        if let Some(exchange) = exchange.filter(|exchange| exchange.generation <= found) {
            self.finish_exchange(slot, exchange.generation, exchange.version);
        }
    }

    /// In the part of the log that is lost, the project may have run on a version that counts as unused here.
    pub(super) fn recover_database_versions(&mut self) {
        for owner in self.state.database_versions.clone().keys() {
            self.state.database_versions.update(owner, |record| {
                record.load = None;
                record.wanted = None;
                record.given_up.clear();
            });
        }
    }

    fn record_survey(&mut self, slot: &SlotId, generation: Token, facts: &DatabaseFacts) -> CommandResult {
        let home = self.state.data_home(slot);
        if home.and_then(|home| self.state.find_surveying_generation(slot, &home.node)) != Some(generation) {
            return Err(refuse_outdated(slot));
        }
        let before = self.state.find_database_versions(slot).cloned();
        let after = self.state.build_surveyed_versions(slot, facts, self.at);
        let stack = slot.service.stack_name();
        let known = before.as_ref().map_or(0, |record| record.replaced.len());
        let text = if after.wanted.is_some() {
            Some(format!(
                "the server has lost the last exchange of the database of {stack}, so {stack} stops to repeat it"
            ))
        } else if before.is_some_and(|record| record.current() != after.current()) {
            Some(format!(
                "the database of {stack} may not fit its files, because its server has another version of it than the \
                 cluster had recorded; see `quorate state {stack}`"
            ))
        } else if after.replaced.len() > known {
            Some(format!(
                "the server has another version of the database of {stack}, which is kept; see `quorate state {stack}`"
            ))
        } else {
            None
        };
        self.update_versions(slot, |record| *record = after);
        // A clone keeps nothing, and has no other version than the empty one that its load has replaced.
        if let Some(text) = text.filter(|_| self.state.find_clone_of(&slot.service).is_none()) {
            self.emit_data_note(slot, Severity::Warning, text);
        }
        Ok(Reply::Accepted)
    }

    fn use_replaced_database(&mut self, slot: &SlotId, version: DatabaseVersion) -> CommandResult {
        let stack = slot.service.stack_name();
        let remedy = format!("see `quorate state {stack}`");
        if self.state.find_database_versions(slot).is_none_or(|record| !record.is_protected(version)) {
            return Err(refused(format!("{stack} has no replaced database {version}"), remedy));
        }
        self.require_data(slot)?;
        if !self.state.may_use_replaced_database(slot) {
            return Err(refused(
                format!("the data of {stack} are not in place, or are being replaced"),
                remedy,
            ));
        }
        self.update_versions(slot, |record| record.wanted = Some(version));
        let text = format!("{stack} will start on its replaced database {version}, and keep its files");
        self.emit_data_note(slot, Severity::Warning, text);
        Ok(Reply::Accepted)
    }

    pub(super) fn check_copy_database(
        &self,
        slot: &SlotId,
        node: &NodeId,
        generation: Token,
    ) -> Result<(), Rejection> {
        if self.state.find_copy_database(slot, node, generation) != CopyDatabase::Erased {
            return Ok(());
        }
        let stack = slot.service.stack_name();
        Err(refused(
            format!("the database that belongs to that copy of {stack} is no longer kept"),
            format!("restore a backup instead; see `quorate state {stack}`"),
        ))
    }

    /// Carries out `--keep`. If that withdraws a choice, it gives up nothing.
    pub(super) fn keep_data_and_database(&mut self, slot: &SlotId) -> CommandResult {
        let Some(record) = self.state.find_database_versions(slot).cloned() else {
            return self.keep_data_with_steps(slot);
        };
        let stack = slot.service.stack_name();
        let is_undecided =
            self.require_data(slot)?.choice.is_some() || self.state.find_reverted_home(slot).is_some();
        if !is_undecided && record.wanted.is_some_and(|wanted| wanted != record.current()) {
            self.update_versions(slot, |record| record.wanted = Some(record.current()));
            // Its node may have prepared the folder already, with the other version live.
            self.set_pending_data(slot, None);
            let text = format!("the choice of another database for {stack} is withdrawn");
            self.emit_data_note(slot, Severity::Notice, text);
            return Ok(Reply::Accepted);
        }
        let reply = self.keep_data_with_steps(slot)?;
        if is_undecided || record.is_unsettled() || record.replaced.is_empty() {
            return Ok(reply);
        }
        self.update_versions(slot, |record| {
            std::mem::take(&mut record.replaced).iter().for_each(|replaced| record.give_up(replaced.version));
        });
        let text = format!("{stack} keeps its current database; those that it left behind will be erased");
        self.emit_data_note(slot, Severity::Notice, text);
        Ok(Reply::Accepted)
    }

    fn update_versions<T>(&mut self, slot: &SlotId, change: impl FnOnce(&mut DatabaseVersions) -> T) -> T {
        let mut record = self.state.database_versions.remove(&slot.service).unwrap_or_default();
        let result = change(&mut record);
        if record != DatabaseVersions::default() {
            self.state.database_versions.insert(slot.service.clone(), record);
        }
        result
    }
}
