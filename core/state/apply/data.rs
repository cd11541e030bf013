//! Keeps the record of each slot's data: a grant begins a generation, a confirmation makes it the newest, and only
//! `state.max_loss` or an operator lets a slot continue without its newest data.

use quorate_model::data::{DataSource, MaxLoss};
use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{NodeId, OperationId, ServiceName, SlotId, Token, Version};
use quorate_model::level::FeatureLevel;

use super::restores::refuse_erased_data;
use super::{CommandResult, EntryApplier, limits, not_found, refused};
use crate::command::DataChange;
use crate::event::{Event, Severity};
use crate::{
    Act, DataChoice, DataHome, DisplacedData, OperationKind, OperationResult, PendingData, RecordTable,
    Rejection, Reply, RestoreStage, SlotData, advise, describe_lost_writes, slot_range,
};

impl EntryApplier<'_> {
    pub(super) fn set_max_loss(&mut self, max_loss: MaxLoss) -> CommandResult {
        if std::mem::replace(&mut self.state.max_loss, max_loss) == max_loss {
            return Ok(Reply::Unchanged);
        }
        self.state.cluster.settings_changed = self.state.revision;
        // What a cluster is founded with is no change.
        if !self.state.nodes.is_empty() {
            self.emit_event(Event::SettingsChanged(vec![format!("state.max_loss = {max_loss}")]));
        }
        Ok(Reply::Accepted)
    }

    /// When an upgrade is finished, each slot's data are taken to be where its instance ran last.
    pub(super) fn record_existing_data(&mut self) {
        for slot in self.state.slots.keys().cloned().collect::<Vec<_>>() {
            let Some((node, token)) = self.state.find_last_writer(&slot) else { continue };
            let home = DataHome { is_marked: false, ..self.build_home(node, token) };
            self.update_data(&slot, |data| data.home = Some(home));
        }
    }

    /// Gives a machine that was deployed without a state folder that folder, without a new version. Each slot's disk is
    /// taken to be where its instance ran last.
    pub(super) fn adopt_machine_disks(&mut self, name: &ServiceName) {
        if !self
            .state
            .services
            .get(name)
            .is_some_and(|record| record.spec.lacks_disk_folder() && !record.deleting)
        {
            return;
        }
        self.change_service(name, |record| {
            for spec in record.versions.iter_mut().map(|known| &mut known.spec).chain([&mut record.spec]) {
                std::sync::Arc::make_mut(spec).add_disk_folder();
            }
        });
        for slot in super::services::slots_of(self.state, name) {
            let Some((node, token)) = self.state.find_last_writer(&slot) else { continue };
            let home = DataHome { is_marked: false, ..self.build_home(node, token) };
            self.update_data(&slot, |data| data.home = Some(home));
        }
    }

    /// Gives the service a state folder, without a new version, and records that this instance has the slot's newest data.
    fn adopt_image_volumes(&mut self, slot: &SlotId, token: Token) -> CommandResult {
        let claim = self.require_claim(slot, token)?;
        if !self.state.may_adopt_image_volumes(slot, claim) {
            return Err(refused(
                format!("the volumes of {slot}@{token} cannot be adopted now"),
                "look again",
            ));
        }
        // The folder is in use, so it gets its first mark at the next grant.
        let home = DataHome { is_marked: false, ..self.build_home(&claim.node, token) };
        self.update_data(slot, |data| data.home = Some(home));
        self.change_service(&slot.service, |record| {
            let specs = record.versions.iter_mut().map(|known| &mut known.spec).chain([&mut record.spec]);
            for spec in specs.filter(|spec| spec.may_adopt_image_volumes()) {
                *spec = spec.with_image_state().into();
            }
        });
        let text = format!("the image of {slot} has a VOLUME, so its data will move with it");
        self.emit_data_note(slot, Severity::Notice, text);
        Ok(Reply::Accepted)
    }

    /// The generation that a grant would begin, if the slot has data to keep track of. Refuses a grant that would leave
    /// data behind that may not be lost.
    pub(super) fn check_data_for_grant(
        &self,
        slot: &SlotId,
        version: Version,
        node: &NodeId,
        operation: Option<OperationId>,
    ) -> Result<Option<PendingData>, Rejection> {
        let Some(dir) = self.state.tracked_state_dir(slot, version, node) else { return Ok(None) };
        let source = self.state.choose_data_source(slot, node, operation).map_err(|home| {
            refused(format!("the data of {slot} are on {home}"), format!("start it on {home}"))
        })?;
        if let Some((writer, _)) = self.state.find_earlier_writer(&self.require_service(&slot.service)?.spec)
        {
            return Err(refused(format!("{writer} may still write to the data of {slot}"), "look again"));
        }
        let choice = self.state.data.get(slot).and_then(|data| data.choice.as_ref());
        Ok(Some(PendingData {
            generation: self.state.current_token(),
            node: node.clone(),
            dir: dir.clone(),
            source,
            chosen_by: choice.map(|choice| choice.by.clone()),
        }))
    }

    /// Replaces the generation that is being prepared. The earlier one can never be confirmed afterwards.
    pub(super) fn set_pending_data(&mut self, slot: &SlotId, pending: Option<PendingData>) {
        self.update_data(slot, |data| {
            if let Some(earlier) = std::mem::replace(&mut data.pending, pending) {
                data.abandoned = data.abandoned.max(earlier.generation);
            }
        });
    }

    /// Gives up a generation if it is still being prepared: its claim has ended.
    pub(super) fn abandon_pending_data(&mut self, slot: &SlotId, generation: Token) {
        if self.pending_data(slot).is_some_and(|pending| pending.generation == generation) {
            self.set_pending_data(slot, None);
        }
    }

    pub(super) fn pending_data(&self, slot: &SlotId) -> Option<&PendingData> {
        self.state.data.get(slot)?.pending.as_ref()
    }

    pub(super) fn change_data(&mut self, slot: &SlotId, change: &DataChange) -> CommandResult {
        self.require_service(&slot.service)?;
        self.check_member_data(slot, change)?;
        if let Some(result) = self.change_database_data(slot, change) {
            return result;
        }
        match change {
            DataChange::UseCopy { node, generation } => {
                self.choose_data(slot, Some((node.clone(), *generation)), None)
            }
            DataChange::LeaveGoneHost(step) => self.leave_gone_host(slot, step),
            DataChange::StartEmpty => {
                self.state.check_clone_has_data(slot)?;
                self.choose_data(slot, None, None)
            }
            DataChange::RestoreStack { wanted, if_latest, scope } => {
                self.restore_stack(slot, *wanted, *if_latest, scope)
            }
            DataChange::RecordBackupSteps(backups) => self.record_backup_steps(slot, backups),
            DataChange::DateCopy(copy) => self.date_copy(slot, copy),
            DataChange::AcceptSteps => self.accept_steps(slot),
            DataChange::RequestBackup => self.request_backup(slot),
            DataChange::EraseVolume(name) => self.erase_volume(slot, name),
            DataChange::RecordVolumes { generation, found } => self.record_volumes(slot, *generation, found),
            DataChange::Restore(wanted) => {
                self.check_wanted_backup(slot, *wanted)?;
                let reply = self.choose_data(slot, None, Some(*wanted))?;
                self.state.stacks.update(&slot.service, |stack| stack.restore = None);
                Ok(reply)
            }
            DataChange::RecordBackups { generation, repository, news } => {
                self.record_backups(slot, *generation, repository, news)
            }
            DataChange::RequestRestore { wanted, if_latest } => {
                self.request_restore(slot, *wanted, *if_latest)
            }
            DataChange::AnswerRestore { request, found: Err(why) }
                if self.state.find_restoring_generation(slot) == Some(*request) =>
            {
                self.record_late_failure(slot, *request, why);
                Ok(Reply::Accepted)
            }
            DataChange::AnswerRestore { request, found } => self.answer_restore(slot, *request, found),
            DataChange::RestoreErasing { wanted, if_latest, scope } => {
                self.request_erasing_restore(slot, *wanted, *if_latest, scope)
            }
            DataChange::ReportRestore { request, stage, delay } => {
                self.record_restore_stage(slot, *request, *stage, delay.clone())
            }
            DataChange::KeepCurrent if self.state.is_erased_for_restore(slot) => {
                Err(refuse_erased_data(slot))
            }
            DataChange::KeepCurrent if self.state.find_open_restore(slot).is_some() => {
                self.state.restores.update(slot, |restore| restore.stage = RestoreStage::Withdrawn);
                self.forget_restore_request(slot);
                self.emit_data_note(slot, Severity::Notice, format!("the restore of {slot} is withdrawn"));
                Ok(Reply::Accepted)
            }
            DataChange::KeepCurrent => self.keep_data_and_database(slot),
            DataChange::ChangeDatabase(change) => self.change_database_versions(slot, change),
            DataChange::Confirm { generation, base } => self.confirm_data(slot, *generation, *base),
            DataChange::Discover { node, generation } => self.discover_data(slot, node, *generation),
            DataChange::Displace { node, generation } => self.displace_data(slot, node, *generation),
            DataChange::AssignStandbys(nodes) => self.assign_standbys(slot, nodes),
            DataChange::CountCopy { generation, found, number } => {
                self.count_copy(slot, *generation, *found, *number)
            }
            DataChange::RecordCopyNumber { generation, expected, found } => {
                self.record_copy_number(slot, *generation, *expected, *found)
            }
            DataChange::DropEmptied { node, volumes, why } => self.drop_emptied(slot, node, volumes, why),
            DataChange::KeepEmptied { copy, others, is_routine } => {
                self.keep_emptied(slot, copy, others, *is_routine)
            }
            DataChange::LeaveFolders { backup, paths } => self.note_left_folders(slot, *backup, paths),
            DataChange::GiveUpCopy { node, generation } => self.give_up_copy(slot, node, *generation),
            DataChange::RenewCopy { node, since } => self.renew_copy(slot, node, *since),
            DataChange::CompareCopies(finding) => self.record_copy_finding(slot, finding),
            DataChange::TakeStandby(takeover) => self.record_takeover(slot, takeover),
            DataChange::AdoptImageVolumes(token) => self.adopt_image_volumes(slot, *token),
        }
    }

    /// The record of a slot that an operator decides about.
    pub(super) fn require_data(&self, slot: &SlotId) -> Result<&SlotData, Rejection> {
        if let Some(data) = self.state.data.get(slot) {
            return Ok(data);
        }
        if self.require_service(&slot.service)?.spec.state.dir.is_none() {
            return Err(refused(
                format!("{} has no state folder", slot.service),
                "add state.dir to its file if it stores data",
            ));
        }
        Err(not_found("data of instance", slot))
    }

    pub(super) fn choose_data(
        &mut self,
        slot: &SlotId,
        copy: Option<(NodeId, Token)>,
        backup: Option<WantedBackup>,
    ) -> CommandResult {
        let data = self.require_data(slot)?;
        if let Some((operation, _)) = self.migration_of(slot) {
            return Err(refused(
                format!("operation {operation} is moving {slot}"),
                advise!("wait for it, or cancel it first: {cancel}", cancel = Act::Cancel(operation)),
            ));
        }
        if data.choice.as_ref().is_some_and(|choice| choice.copy == copy)
            && self.state.find_chosen_backup(slot) == backup
        {
            return Ok(Reply::Unchanged);
        }
        let text = match &copy {
            Some((node, generation)) => {
                self.require_node(node)?;
                self.check_reduced_copy(slot, node, *generation)?;
                self.check_copy_database(slot, node, *generation)?;
                let is_newest =
                    |home: &DataHome| home.node == *node && home.marked_generation() == *generation;
                if data.home.as_ref().is_some_and(is_newest) {
                    return Err(refused(
                        format!("that copy on {node} holds the data that {slot} uses now"),
                        advise!(
                            "name another copy, or keep these data: {keep}",
                            keep = Act::KeepData(slot.clone())
                        ),
                    ));
                }
                format!("{slot} will start on the copy of its data on {node}, generation {generation}")
            }
            None => match backup {
                Some(wanted) => format!("{slot} will start on {}", wanted.describe()),
                None => format!("{slot} will start with an empty state folder"),
            },
        };
        if copy.is_some() {
            self.state.primaries.update(&slot.service, |record| record.restored = Some(slot.clone()));
        }
        let choice = DataChoice { copy, token: self.state.current_token(), by: self.requester_name() };
        self.update_data(slot, |data| data.choice = Some(choice));
        self.set_chosen_backup(slot, backup);
        self.state.restores.update(slot, |restore| {
            if restore.stage == RestoreStage::Withdrawn {
                restore.stage = RestoreStage::default();
            }
        });
        self.forget_restore_request(slot);
        self.emit_data_note(slot, Severity::Warning, text);
        Ok(Reply::Accepted)
    }

    pub(super) fn withdraw_choice(&mut self, slot: &SlotId) {
        if self.pending_data(slot).is_some_and(|pending| pending.chosen_by.is_some()) {
            self.set_pending_data(slot, None);
        }
        self.update_data(slot, |data| data.choice = None);
    }

    pub(super) fn keep_current_data(&mut self, slot: &SlotId) -> CommandResult {
        let data = self.require_data(slot)?;
        if data.choice.is_none() && self.state.find_reverted_home(slot).is_some() {
            return self.accept_reverted_data(slot);
        }
        // A standby of a release before 0.13 refuses to copy an emptied folder until the newest data are recorded again.
        let tells_standbys = self.state.level >= FeatureLevel::V0_9
            && data.choice.is_none()
            && !self.state.standby_nodes(slot).is_empty();
        // Withdrawing a choice gives up nothing, so the same command does not give up displaced data too.
        let text = if data.choice.is_some() {
            if self.state.find_chosen_backup(slot).is_some() {
                self.state.restores.update(slot, |restore| restore.stage = RestoreStage::Withdrawn);
            }
            self.withdraw_choice(slot);
            format!("the choice of other data for {slot} is withdrawn")
        } else if data.displaced.is_empty() && tells_standbys {
            format!("{slot} keeps its current data; its standbys will copy them")
        } else if data.displaced.is_empty() {
            return Ok(Reply::Unchanged);
        } else {
            self.update_data(slot, |data| data.displaced.clear());
            format!(
                "{slot} keeps its current data; the data that it left behind are an older copy from now on"
            )
        };
        if tells_standbys {
            let revision = self.state.revision;
            self.update_data(slot, |data| data.home.iter_mut().for_each(|home| home.since = revision));
        }
        self.emit_data_note(slot, Severity::Notice, text);
        Ok(Reply::Accepted)
    }

    fn confirm_data(&mut self, slot: &SlotId, generation: Token, base: Option<Token>) -> CommandResult {
        let Some(pending) = self.pending_data(slot).filter(|it| it.generation == generation).cloned() else {
            return Err(refused(
                format!("generation {generation} of {slot} is not being prepared"),
                "look again",
            ));
        };
        // A rollback that has begun relies on the data not having moved.
        if self.require_claim(slot, generation).is_ok_and(|claim| claim.stop.is_some()) {
            return Err(refused(format!("{slot}@{generation} was told to stop"), "look again"));
        }
        if self.state.would_start_on_reverted_data(slot) {
            return Err(refused(format!("the data of {slot} went back to an earlier state"), "look again"));
        }
        let takes_standby_copy = self.state.standby_nodes(slot).contains(&pending.node)
            && self
                .state
                .data_home(slot)
                .is_some_and(|home| pending.source == DataSource::Generation(home.generation));
        // The operator has chosen between the two already, so the reverted data are no more than an older copy.
        let undoes_revert = takes_standby_copy
            && pending.chosen_by.is_some()
            && self.state.find_reverted_home(slot).is_some();
        let holds = |home: &DataHome| {
            let is_reachable =
                home.node == pending.node || matches!(pending.source, DataSource::Copied { .. });
            is_reachable && base == Some(home.marked_generation())
        };
        self.end_count(slot, self.state.data_home(slot).is_some_and(|home| !holds(home)));
        self.restart_copy_count(slot, &pending.node, takes_standby_copy);
        let has_no_files = self.state.continues_without_files(slot, &pending);
        self.follow_chosen_database(slot, generation);
        if !has_no_files {
            self.follow_steps(slot, &pending, base);
        }
        self.confirm_database(slot, generation);
        let takeover = self.settle_takeover(slot, &pending);
        self.resume_backups(slot, generation);
        self.state.lost_data.remove(slot);
        let is_erased = self.state.is_erased_for_restore(slot);
        self.record_swapped_volumes(slot, &pending);
        let is_restored = matches!(pending.source, DataSource::Backup(_));
        if is_restored {
            self.replace_database(slot);
        }
        // The other members of a database get the backup from their primary.
        let is_restored = is_restored || pending.chosen_by.as_deref() == Some(crate::BY_RESTORE);
        let mut data = self.state.data.get(slot).cloned().unwrap_or_default();
        let recovered =
            data.home.as_ref().map(|home| home.generation).filter(|it| it.epoch < generation.epoch);
        if let Some(recovered) = recovered.filter(|_| self.state.level >= FeatureLevel::V0_13) {
            settle_generations(&mut data, recovered);
        }
        let left = data.home.replace(self.build_home(&pending.node, generation)).filter(|home| !holds(home));
        self.confirm_stack_data(&slot.service, pending.source, base.is_some() && left.is_none());
        data.pending = None;
        data.choice.take_if(|choice| choice.token <= generation && pending.chosen_by.is_some());
        let mut note = None;
        if let Some(left) = left.filter(|_| !is_erased && !has_no_files) {
            let returned = data.displaced.iter().position(|displaced| holds(&displaced.home));
            returned.into_iter().for_each(|index| drop(data.displaced.remove(index)));
            let node = &pending.node;
            note = Some(if returned.is_some() && pending.chosen_by.is_some() {
                // The return may be the mistake, so what was written since is protected like the data before it.
                if self.state.level >= FeatureLevel::V0_14 {
                    let chosen_by = pending.chosen_by.clone();
                    add_displaced(
                        &mut data,
                        DisplacedData { home: left, at: self.at, started_empty: false, chosen_by },
                    );
                }
                (Severity::Notice, format!("{slot} returns to the data that it had left on {node}"))
            } else if undoes_revert {
                let text = format!(
                    "{slot} starts on its standby copy on {node}; the reverted data stay on {}",
                    left.node
                );
                // Another standby may have put a newer copy aside after the recovery, before the revert was known. Such a
                // copy has no number to compare, so the data count as displaced, which protects their standby copies.
                if recovered.is_some() && self.state.cluster.recovery.is_some() {
                    let chosen_by = Some(DisplacedData::BY_RECOVERY.to_owned());
                    add_displaced(
                        &mut data,
                        DisplacedData { home: left, at: self.at, started_empty: false, chosen_by },
                    );
                    (
                        Severity::Warning,
                        format!("{text}. Another node may have a newer copy from before the recovery"),
                    )
                } else {
                    (Severity::Notice, text)
                }
            } else {
                let what = match (takeover, base) {
                    (Some(takeover), _) => {
                        format!("its standby copy, and loses {}", describe_lost_writes(takeover.loss))
                    }
                    (None, Some(_)) => "an older copy of its data".to_owned(),
                    (None, None) if is_restored => "a backup".to_owned(),
                    (None, None) => "an empty folder".to_owned(),
                };
                let text =
                    format!("{slot} starts on {node} with {what}; its newest data were on {}", left.node);
                let started_empty = base.is_none() && !is_restored;
                let chosen_by = if is_restored && self.state.is_database(&slot.service) {
                    Some(crate::BY_RESTORE.to_owned())
                } else {
                    pending.chosen_by.clone()
                };
                if chosen_by.is_none() && self.state.orders_lost_certificates(&slot.service) {
                    (Severity::Notice, format!("{text}. It orders the certificates that it lacks"))
                } else {
                    add_displaced(
                        &mut data,
                        DisplacedData { home: left, at: self.at, started_empty, chosen_by },
                    );
                    (Severity::Warning, text)
                }
            });
        }
        self.state.data.insert(slot.clone(), data);
        self.record_replacing_backup(slot);
        if self.state.former_data.contains_key(slot) {
            self.state.former_data.remove(slot);
        }
        if let Some((level, text)) = note {
            self.emit_data_note(slot, level, text);
        }
        self.finish_data_move(slot);
        Ok(Reply::Accepted)
    }

    fn discover_data(&mut self, slot: &SlotId, node: &NodeId, generation: Token) -> CommandResult {
        self.require_node(node)?;
        if !self.state.is_unrecorded_generation(slot, generation) && !self.state.may_adopt_data(slot) {
            return Err(refused(format!("generation {generation} of {slot} is not newer"), "look again"));
        }
        self.record_found_data(slot, node, generation);
        let text = format!("the newest data of {slot} were found on {node}");
        self.emit_data_note(slot, Severity::Notice, text);
        Ok(Reply::Accepted)
    }

    pub(super) fn displace_data(&mut self, slot: &SlotId, node: &NodeId, generation: Token) -> CommandResult {
        self.require_node(node)?;
        let is_named = |home: &DataHome| home.node == *node && home.generation == generation;
        let mut displaced = self.state.data.get(slot).into_iter().flat_map(|data| &data.displaced);
        if displaced.any(|it| is_named(&it.home)) {
            return Ok(Reply::Unchanged);
        }
        let recorded = self.state.data_home(slot).filter(|home| is_named(home)).cloned();
        let home = recorded.unwrap_or_else(|| self.build_home(node, generation));
        let chosen_by = Some(DisplacedData::BY_RECOVERY.to_owned());
        let left = DisplacedData { home, at: self.at, started_empty: false, chosen_by };
        if self.state.is_missed_generation(slot, generation) {
            self.update_data(slot, |data| settle_generations(data, generation));
        }
        self.update_data(slot, |data| add_displaced(data, left));
        let text = format!("{slot} may have continued without its data on {node}, so they are kept");
        self.emit_data_note(slot, Severity::Warning, text);
        Ok(Reply::Accepted)
    }

    /// An instance that a recovery finds running has the newest data, unless a later generation is known.
    pub(super) fn adopt_data(&mut self, slot: &SlotId, version: Version, node: &NodeId, token: Token) {
        let is_newer = self.state.data_home(slot).is_none_or(|home| home.generation < token);
        if is_newer && self.state.tracked_state_dir(slot, version, node).is_some() {
            self.record_found_data(slot, node, token);
        }
    }

    pub(super) fn record_found_data(&mut self, slot: &SlotId, node: &NodeId, generation: Token) {
        self.end_count_before(slot, generation);
        self.find_exchange_done(slot, generation);
        self.restart_copy_count(slot, node, false);
        // A member with a generation from after the restore of its database has put its earlier data aside already.
        self.update_data(slot, |data| {
            data.choice.take_if(|choice| choice.by == crate::BY_RESTORE && choice.token < generation);
        });
        let home = self.build_home(node, generation);
        self.update_data(slot, |data| data.home = Some(home));
    }

    /// Preparations, choices and copies from before a recovery may have been overtaken in the part of the log that is
    /// lost. Carrying them out now could put old data in place of newer ones.
    pub(super) fn recover_data(&mut self) {
        self.state.former_data = RecordTable::default();
        self.state.restore_requests = RecordTable::default();
        let slots: Vec<SlotId> = self.state.data.keys().cloned().collect();
        for slot in &slots {
            self.update_data(slot, |data| {
                data.pending = None;
                data.choice.take_if(|choice| choice.by != crate::BY_RESTORE);
            });
            self.update_standbys(slot, |standbys| standbys.takeover = None);
        }
        let copies_data = |kind: &OperationKind| matches!(kind, OperationKind::Migration(migration) if slots.binary_search(&migration.slot).is_ok());
        for operation in self.running_operations(copies_data) {
            let why = "the cluster was recovered, and the copy of the data may be outdated".to_owned();
            self.end_operation(operation, OperationResult::Failed(why));
        }
    }

    /// The nodes put the folders of a deleted service aside, and keep them for a time by themselves.
    pub(super) fn forget_data(&mut self, service: &ServiceName) {
        let slots: Vec<SlotId> =
            self.state.data.range(slot_range(service)).map(|(slot, _)| slot.clone()).collect();
        for slot in slots {
            let home = self.state.data_home(&slot).cloned();
            self.end_count(&slot, true);
            self.state.data.remove(&slot);
            self.state.lost_data.remove(&slot);
            self.state.step_histories.remove(&slot);
            self.state.standbys.remove(&slot);
            self.state.copy_trust.remove(&slot);
            self.state.data_backups.remove(&slot);
            self.state.backup_moments.remove(&slot);
            self.state.backup_databases.remove(&slot);
            self.state.backup_requests.remove(&slot);
            self.forget_restore_request(&slot);
            self.state.restores.remove(&slot);
            if let Some(home) = home.filter(|home| home.is_marked && self.state.level >= FeatureLevel::V0_9) {
                self.state.former_data.insert(slot, home);
            }
        }
        let surplus = self.state.former_data.len().saturating_sub(limits::FORMER_DATA);
        if surplus > 0 {
            let mut by_age: Vec<_> =
                self.state.former_data.iter().map(|(slot, home)| (home.generation, slot.clone())).collect();
            by_age.sort();
            by_age.iter().take(surplus).for_each(|(_, slot)| drop(self.state.former_data.remove(slot)));
        }
        self.forget_copy_histories();
    }

    fn build_home(&self, node: &NodeId, generation: Token) -> DataHome {
        let disk = self.state.nodes.get(node).map(|record| record.disk.clone()).unwrap_or_default();
        DataHome { node: node.clone(), disk, generation, is_marked: true, since: self.state.revision }
    }

    fn update_data(&mut self, slot: &SlotId, change: impl FnOnce(&mut SlotData)) {
        let mut data = self.state.data.get(slot).cloned().unwrap_or_default();
        change(&mut data);
        self.state.data.insert(slot.clone(), data);
    }

    pub(super) fn emit_data_note(&mut self, slot: &SlotId, level: Severity, text: String) {
        self.emit_event(Event::Noted { subject: slot.to_string(), level, text });
    }
}

/// Records that the generations up to this one are accounted for, so that no folder of theirs is reported as missed.
fn settle_generations(data: &mut SlotData, mut last: Token) {
    // The generation itself did begin, so the bound lies just above it.
    last.revision.0 += 1;
    data.abandoned = data.abandoned.max(last);
}

fn add_displaced(data: &mut SlotData, displaced: DisplacedData) {
    data.displaced.push(displaced);
    // The first entry has the data from before any loss, so a later one makes room.
    if data.displaced.len() > limits::DISPLACED_DATA {
        data.displaced.remove(1);
    }
}
