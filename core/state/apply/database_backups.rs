//! Carries out the restore of a database. `crate::database_backups` explains its steps, and why they are safe.

use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::ids::{NodeId, ServiceName, SlotId, Token};
use quorate_model::level::FeatureLevel;

use super::{CommandResult, EntryApplier, refused};
use crate::command::DataChange;
use crate::event::Severity;
use crate::{Act, BY_RESTORE, DataChoice, Reply, RestoreRequest, advise};

impl EntryApplier<'_> {
    /// Returns `None` for a change that needs no rule of databases.
    pub(super) fn change_database_data(
        &mut self,
        slot: &SlotId,
        change: &DataChange,
    ) -> Option<CommandResult> {
        let name = &slot.service;
        if !self.state.is_database(name) || self.state.level < FeatureLevel::V0_13 {
            return None;
        }
        let has_restore = slot.ordinal == 0 || self.state.find_chosen_seed(name) == Some(slot);
        Some(match change {
            DataChange::RequestRestore { wanted, if_latest } => self.request_seed(name, *wanted, *if_latest),
            DataChange::Restore(wanted) => self.restore_database_at_once(name, *wanted),
            DataChange::RequestBackup if slot.ordinal > 0 => {
                Err(refused(format!("the members of {name} are backed up together"), format!("name {name}")))
            }
            DataChange::RequestBackup if self.state.find_backup_primary(name).is_none() => Err(refused(
                format!("{name} has no primary, or is being restored"),
                format!("see quorate why {name}"),
            )),
            DataChange::StartEmpty | DataChange::UseCopy { .. } if self.state.is_database_restoring(name) => {
                let remedy =
                    advise!("wait, or withdraw that: {keep}", keep = Act::KeepData(name.first_slot()));
                Err(refused(format!("{name} is being restored"), remedy))
            }
            DataChange::RestoreErasing { .. } => Err(refused(
                format!("{name} is a database, whose members keep their data until the backup is verified"),
                "make room, and restore without --erase-first",
            )),
            DataChange::AnswerRestore { request, found: Ok(id) } => self.accept_seed(slot, *request, *id),
            DataChange::KeepCurrent if has_restore && self.state.is_database_restoring(name) => {
                self.withdraw_seed(name, "an operator has withdrawn the restore");
                Ok(Reply::Accepted)
            }
            DataChange::KeepCurrent if slot.ordinal == 0 && self.release_replaced_data(name) => {
                Ok(Reply::Accepted)
            }
            DataChange::KeepCurrent | DataChange::UseCopy { .. } if self.state.has_replaced_data(slot) => {
                Err(refused(
                    format!("{name} was restored, and {slot} has yet to put its earlier data aside"),
                    format!("see quorate why {name}"),
                ))
            }
            _ => return None,
        })
    }

    fn request_seed(&mut self, name: &ServiceName, wanted: WantedBackup, if_latest: bool) -> CommandResult {
        let first = name.first_slot();
        self.require_backups(&first)?;
        if self.state.find_next_seed(name).is_none() {
            return self
                .restore_database_at_once(name, if if_latest { WantedBackup::Latest } else { wanted });
        }
        if let Some(earlier) = self.state.find_chosen_seed(name).cloned() {
            self.withdraw_choice(&earlier);
        }
        let token = self.state.current_token();
        let request = RestoreRequest { token, wanted, if_latest, by: self.requester_name(), refusal: None };
        self.begin_restore(&first);
        self.state.restore_requests.insert(first, request);
        let text = format!("{name} keeps its data until {} is downloaded and verified", wanted.describe());
        self.emit_note("service", name, Severity::Notice, text);
        Ok(Reply::Accepted)
    }

    /// For a database whose members are all out of reach, so that there is nothing to keep running.
    fn restore_database_at_once(&mut self, name: &ServiceName, wanted: WantedBackup) -> CommandResult {
        let first = name.first_slot();
        self.check_wanted_backup(&first, wanted)?;
        let state = &*self.state;
        // A choice of a backup can be withdrawn, so it must not take the place of one that cannot.
        let any =
            state.list_member_data(name).map(|(slot, _)| slot).find(|slot| !state.has_replaced_data(slot));
        let next = state.find_next_seed(name).map(|(slot, _)| slot);
        let Some(seed) = state.find_chosen_seed(name).or(next).or(any).cloned() else {
            let remedy = advise!("start it: {start}", start = Act::Start(name.clone()));
            return Err(refused(format!("no member of {name} has had a node yet"), remedy));
        };
        let reply = self.choose_data(&seed, None, Some(wanted))?;
        self.forget_restore_request(&first);
        Ok(reply)
    }

    /// The seed's node has downloaded and verified the backup.
    fn accept_seed(&mut self, seed: &SlotId, token: Token, id: BackupId) -> CommandResult {
        let name = &seed.service;
        let first = name.first_slot();
        let is_seed = self.state.find_next_seed(name).is_some_and(|(next, _)| next == seed);
        let open = self.state.find_open_restore(&first).filter(|open| is_seed && open.token == token);
        let Some(by) = open.map(|open| open.by.clone()) else {
            return Err(refused(format!("this restore of {name} is no longer wanted"), "look again"));
        };
        if let Err(why) = self.choose_data(seed, None, Some(WantedBackup::Id(id))) {
            self.withdraw_seed(name, &why.to_string());
            return Ok(Reply::Accepted);
        }
        self.forget_restore_request(&first);
        self.state
            .data
            .update(seed, |data| data.choice.iter_mut().for_each(|choice| choice.by.clone_from(&by)));
        Ok(Reply::Accepted)
    }

    /// Ends a restore that has replaced nothing yet, and leaves the reason for whoever waits for it.
    fn withdraw_seed(&mut self, name: &ServiceName, why: &str) {
        let first = name.first_slot();
        let mut wanted = self.state.find_open_restore(&first).map(|open| open.wanted);
        if let Some(seed) = self.state.find_chosen_seed(name).cloned() {
            wanted = self.state.find_chosen_backup(&seed);
            self.withdraw_choice(&seed);
        }
        let Some(wanted) = wanted else { return };
        let (token, by, refusal) = (self.state.current_token(), self.requester_name(), Some(why.to_owned()));
        self.state
            .restore_requests
            .insert(first, RestoreRequest { token, wanted, if_latest: false, by, refusal });
        self.emit_note("service", name, Severity::Warning, format!("{name} is not restored: {why}"));
    }

    /// The other members keep serving, and a seed that returned days later would undo all that they have written.
    pub(super) fn lapse_seeds(&mut self, lost: &NodeId) {
        for name in self.state.primaries.clone().keys() {
            let seed = self.state.find_chosen_seed(name);
            if seed.is_some_and(|seed| self.state.find_data_node(seed) == Some(lost)) {
                self.withdraw_seed(name, &format!("{lost} was lost with the download; ask again"));
            }
        }
    }

    /// A backup that fell due while its database was stopped is due from the next start, and so is not overdue at once.
    pub(super) fn pause_database_backups(&mut self) {
        let at = self.at;
        for name in self.state.primaries.clone().keys() {
            let is_stopped = self.state.is_stopped_database(name);
            if self.state.find_database_backups(name).is_some_and(|record| record.is_final != is_stopped) {
                self.state.data_backups.update(&name.first_slot(), |record| {
                    record.is_final = is_stopped;
                    record.since = at;
                });
            }
        }
    }

    /// Comes right before a member's folder with a chosen backup is confirmed.
    pub(super) fn replace_database(&mut self, seed: &SlotId) {
        let name = &seed.service;
        if !self.state.is_database(name) {
            return;
        }
        let token = self.state.current_token();
        let restored = self.state.find_database_backups(name).and_then(|record| record.restored.as_ref());
        let backup_at = restored.map(|(_, backup)| self.state.name_backup_time(&name.first_slot(), backup));
        for member in self.list_members(name) {
            let mut record = self.state.data_backups.get(&member).cloned().unwrap_or_default();
            record.replaced = self.state.data_home(&member).map(|home| home.generation).zip(backup_at);
            self.state.data_backups.insert(member.clone(), record);
            if member != *seed {
                self.withdraw_choice(&member);
                let choice = DataChoice { copy: None, token, by: BY_RESTORE.to_owned() };
                self.state.data.update(&member, |data| data.choice = Some(choice));
            }
        }
        self.state.doubt_project_databases(Some(name));
        self.state.primaries.update(name, |record| record.begin_with_seed(seed.clone(), token));
        let text =
            format!("{name} is restored on {seed}; the other members put their data aside and copy it");
        self.emit_note("service", name, Severity::Warning, text);
    }

    /// Makes the data that a restore has replaced ordinary older copies, on all members. False if there are none.
    fn release_replaced_data(&mut self, name: &ServiceName) -> bool {
        let first = name.first_slot();
        let has_choice = self.state.data.get(&first).is_some_and(|data| data.choice.is_some());
        // An operator who is just too late to cancel the restore must not give up the earlier data instead.
        let seed = self.state.primaries.get(name).and_then(|record| record.seed());
        let has_left_data = |(member, data): (&SlotId, &crate::SlotData)| {
            seed != Some(member)
                && data.displaced.iter().any(|left| left.chosen_by.as_deref() == Some(BY_RESTORE))
        };
        if (has_choice && !self.state.has_replaced_data(&first))
            || !self.state.list_member_data(name).any(has_left_data)
        {
            return false;
        }
        for member in self.list_members(name) {
            self.state.data.update(&member, |data| data.displaced.clear());
        }
        let text =
            format!("{name} keeps its current data; those that it left behind are older copies from now on");
        self.emit_note("service", name, Severity::Notice, text);
        true
    }

    fn list_members(&self, name: &ServiceName) -> Vec<SlotId> {
        self.state.list_member_data(name).map(|(slot, _)| slot.clone()).collect()
    }
}
