//! Follows a restore from its request to the start, and keeps operators from choosing data that it has left incomplete.

use std::collections::BTreeSet;

use quorate_model::data::DataSource;
use quorate_model::data_backup::WantedBackup;
use quorate_model::emptied::is_emptied_copy;
use quorate_model::ids::{NodeId, SlotId, Token};
use quorate_model::level::FeatureLevel;
use quorate_model::stack_volumes::RestoreScope;

use super::{CommandResult, EntryApplier, refused};
use crate::event::Severity;
use crate::{
    Act, PendingData, ReducedCopy, Rejection, Reply, RestoreRequest, RestoreStage, SlotRestore, advise,
};

/// A node also refuses an incomplete copy that is no longer recorded, but only after the instance has stopped.
const MAX_REDUCED_COPIES: usize = 64;

fn describe_emptied(volumes: &BTreeSet<String>) -> String {
    if volumes.is_empty() {
        return "its state folder".to_owned();
    }
    Vec::from_iter(volumes.iter().map(|name| format!("the volume {name}"))).join(" and ")
}

impl EntryApplier<'_> {
    pub(super) fn begin_restore(&mut self, slot: &SlotId) {
        if self.state.level >= FeatureLevel::V0_13 {
            let reduced =
                self.state.restores.get(slot).map(|earlier| earlier.reduced.clone()).unwrap_or_default();
            self.state.restores.insert(slot.clone(), SlotRestore { reduced, ..SlotRestore::default() });
        }
    }

    pub(super) fn request_erasing_restore(
        &mut self,
        slot: &SlotId,
        wanted: WantedBackup,
        if_latest: bool,
        scope: &RestoreScope,
    ) -> CommandResult {
        if self.require_backups(slot)?.read_only
            || !self.state.has_data_in_place(slot)
            || self.require_data(slot)?.choice.is_some()
        {
            return Err(refused(
                format!("the current data of {slot} cannot be backed up now, so they are not erased"),
                "restore without --erase-first",
            ));
        }
        let reply = if self.state.stacks.contains_key(&slot.service) {
            self.restore_stack(slot, wanted, if_latest, scope)?
        } else {
            self.request_restore(slot, wanted, if_latest)?
        };
        self.state.restores.update(slot, |restore| restore.may_erase = true);
        Ok(reply)
    }

    pub(super) fn record_restore_stage(
        &mut self,
        slot: &SlotId,
        request: Token,
        stage: RestoreStage,
        delay: Option<String>,
    ) -> CommandResult {
        // After the stop, a node names the restore by the generation that it prepares.
        let has_stopped = self.state.awaits_last_backup(slot)
            && self.state.find_restoring_generation(slot) == Some(request);
        if !has_stopped && self.state.find_open_restore(slot).is_none_or(|open| open.token != request) {
            return Err(refused(format!("this restore of {slot} is no longer wanted"), "look again"));
        }
        if stage == RestoreStage::BackingUp {
            self.request_backup(slot)?;
        }
        if stage == RestoreStage::Erasing {
            let was_asked =
                self.state.restores.get(slot).is_some_and(|restore| restore.stage == RestoreStage::BackingUp);
            if !has_stopped || !was_asked || self.state.backup_requests.contains_key(slot) {
                return Err(refused(format!("{slot} has no backup from after its stop"), "look again"));
            }
            self.reduce_newest_data(slot, BTreeSet::new());
        }
        self.state.restores.update(slot, |restore| (restore.stage, restore.delay) = (stage, delay));
        Ok(Reply::Accepted)
    }

    /// A restore that fails after the stop is given up, so that the instance starts on its data again, unless they are erased.
    pub(super) fn record_late_failure(&mut self, slot: &SlotId, token: Token, why: &str) {
        let reason = Some(why.to_owned());
        if self.state.is_erased_for_restore(slot) {
            self.state
                .restores
                .update(slot, |restore| (restore.stage, restore.delay) = (RestoreStage::Stalled, reason));
        } else if let Some(wanted) = self.state.find_chosen_backup(slot) {
            let by =
                self.pending_data(slot).and_then(|pending| pending.chosen_by.clone()).unwrap_or_default();
            self.withdraw_choice(slot);
            let request = RestoreRequest { token, wanted, if_latest: false, by, refusal: reason };
            self.state.restore_requests.insert(slot.clone(), request);
            self.emit_data_note(slot, Severity::Warning, format!("{slot} is not restored: {why}"));
        }
    }

    /// Comes right before a generation becomes the newest. If it has replaced only some volumes, it has taken the others along.
    pub(super) fn record_swapped_volumes(&mut self, slot: &SlotId, pending: &PendingData) {
        let volumes = match pending.source {
            DataSource::Backup(_) => self.state.find_swapped_volumes(slot),
            DataSource::Generation(taken) => self.state.find_remaining_volumes(slot, &pending.node, taken),
            _ => None,
        };
        if let Some(volumes) = volumes.filter(|volumes| !volumes.is_empty()).cloned() {
            self.reduce_newest_data(slot, volumes);
        }
    }

    fn reduce_newest_data(&mut self, slot: &SlotId, volumes: BTreeSet<String>) {
        let Some(home) = self.state.data_home(slot).filter(|_| !self.state.is_erased_for_restore(slot))
        else {
            return;
        };
        let copy = ReducedCopy { node: home.node.clone(), generation: home.marked_generation(), volumes };
        self.record_reduced_copy(slot, copy);
    }

    pub(super) fn give_up_copy(&mut self, slot: &SlotId, node: &NodeId, generation: Token) -> CommandResult {
        let data = self.require_data(slot)?;
        if data.choice.is_some()
            || data.home.as_ref().is_none_or(|home| home.marked_generation() <= generation)
        {
            return Err(refused(format!("{slot} may still need that copy"), "look again"));
        }
        if !self.state.restores.contains_key(slot) {
            self.begin_restore(slot);
        }
        self.state.restores.update(slot, |restore| {
            restore.reduced.retain(|copy| copy.node != *node || copy.generation != generation);
        });
        self.record_reduced_copy(
            slot,
            ReducedCopy { node: node.clone(), generation, volumes: BTreeSet::new() },
        );
        Ok(Reply::Accepted)
    }

    pub(super) fn keep_emptied(
        &mut self,
        slot: &SlotId,
        copy: &ReducedCopy,
        others: &[Token],
        is_routine: bool,
    ) -> CommandResult {
        self.require_data(slot)?;
        let ReducedCopy { node, generation, volumes } = copy;
        self.state.restores.update(slot, |restore| {
            restore.reduced.retain(|old| {
                old.node != *node || !is_emptied_copy(old.generation) || others.contains(&old.generation)
            });
        });
        if !volumes.is_empty() {
            if !self.state.restores.contains_key(slot) {
                self.begin_restore(slot);
            }
            self.record_reduced_copy(slot, copy.clone());
        }
        let place = describe_emptied(volumes);
        if !is_routine {
            let text = format!(
                "{slot} has none of its earlier files in {place}; their last copy is put aside as \
                 {node}@{generation}. To get them back, see `quorate state {slot}`"
            );
            self.emit_data_note(slot, Severity::Warning, text);
        }
        Ok(Reply::Accepted)
    }

    pub(super) fn drop_emptied(
        &mut self,
        slot: &SlotId,
        node: &NodeId,
        volumes: &BTreeSet<String>,
        why: &str,
    ) -> CommandResult {
        self.require_data(slot)?;
        let text = format!(
            "{slot} has none of its earlier files in {}, and the standby {node} could not save a copy of the emptied \
             data ({why}). To get them back, see `quorate backups {slot}`",
            describe_emptied(volumes)
        );
        self.emit_data_note(slot, Severity::Warning, text);
        Ok(Reply::Accepted)
    }

    fn record_reduced_copy(&mut self, slot: &SlotId, copy: ReducedCopy) {
        self.state.restores.update(slot, |restore| {
            restore.reduced.push(copy);
            if restore.reduced.len() > MAX_REDUCED_COPIES {
                restore.reduced.remove(0);
            }
        });
    }

    /// Refuses a copy that was erased, or whose other volumes are no longer beside it.
    pub(super) fn check_reduced_copy(
        &self,
        slot: &SlotId,
        node: &NodeId,
        generation: Token,
    ) -> Result<(), Rejection> {
        let Some(volumes) = self.state.find_remaining_volumes(slot, node, generation) else { return Ok(()) };
        if volumes.is_empty() || self.state.is_erased_for_restore(slot) {
            return Err(refuse_erased_data(slot));
        }
        if self.state.data_home(slot).is_some_and(|home| home.node == *node) {
            return Ok(());
        }
        let names = Vec::from_iter(volumes.iter().cloned()).join(", ");
        Err(refused(
            format!("that copy has only {names}, and the other volumes are no longer on {node}"),
            advise!(
                "first move them there: {migrate}",
                migrate = Act::Migrate(slot.clone(), Some(node.clone()))
            ),
        ))
    }
}

pub(super) fn refuse_erased_data(slot: &SlotId) -> Rejection {
    refused(
        format!("those data of {slot} were erased to make room, in whole or in part"),
        format!("restore a backup of them; see `quorate state {slot}`"),
    )
}

#[cfg(test)]
mod tests {
    use quorate_model::data_backup::BackupId;

    use super::super::testkit::{Cluster, node, slot};
    use super::*;
    use crate::command::{Command, DataChange};

    fn change(change: DataChange) -> Command {
        Command::ChangeData(slot("db/0"), change)
    }

    /// Takes a restore up to its grant, and returns the old and the new generation.
    fn grant_restore(may_erase: bool, stage: RestoreStage) -> (Cluster, Token, Token) {
        let mut cluster = Cluster::of(&["n1", "n2"]);
        cluster.state.level = FeatureLevel::V0_13;
        cluster.deploy("db", "state: data");
        let old = cluster.grant("db/0", "n1");
        cluster.ok(change(DataChange::Confirm { generation: old, base: None }));
        cluster.ok(change(DataChange::RequestRestore { wanted: WantedBackup::Latest, if_latest: false }));
        cluster.state.restores.update(&slot("db/0"), |restore| restore.may_erase = may_erase);
        let request = cluster.state.find_open_restore(&slot("db/0")).unwrap().token;
        cluster.ok(change(DataChange::ReportRestore { request, stage, delay: None }));
        cluster.ok(change(DataChange::AnswerRestore { request, found: Ok(BackupId(1)) }));
        assert_eq!(cluster.state.find_download_node(&slot("db/0")), Some(&node("n1")));
        assert!(!cluster.state.is_erased_for_restore(&slot("db/0")));
        cluster.stop("db/0", old);
        cluster.acknowledge("db/0", old);
        let new = cluster.grant("db/0", "n1");
        (cluster, old, new)
    }

    fn erase(request: Token) -> Command {
        change(DataChange::ReportRestore { request, stage: RestoreStage::Erasing, delay: None })
    }

    fn fail(request: Token) -> Command {
        change(DataChange::AnswerRestore { request, found: Err("no answer".to_owned()) })
    }

    #[test]
    fn without_a_backup_from_after_the_stop_nothing_is_erased_and_a_failure_gives_the_restore_up() {
        for (may_erase, refusal) in [(false, "no longer wanted"), (true, "no backup from after")] {
            let (mut cluster, old, new) = grant_restore(may_erase, RestoreStage::ReadyToErase);
            assert_eq!(cluster.state.find_copy_source(&slot("db/0"), old).is_some(), may_erase);
            assert!(cluster.refused(erase(new)).contains(refusal));
            cluster.ok(fail(new));
            assert_eq!(cluster.state.find_chosen_backup(&slot("db/0")), None);
            assert!(cluster.state.find_copy_source(&slot("db/0"), old).is_some());
        }
    }

    #[test]
    fn an_emptied_volume_stays_known_as_partial_however_often_another_is_emptied() {
        let (mut cluster, _, new) = grant_restore(false, RestoreStage::Downloading { bytes: 0 });
        cluster.ok(change(DataChange::Confirm { generation: new, base: None }));
        let name = |number: u32| format!("0.{number}").parse::<Token>().unwrap();
        for number in 1..100 {
            let volume = if number == 1 { "rows" } else { "inbox" };
            let copy = ReducedCopy {
                node: node("n2"),
                generation: name(number),
                volumes: [volume.to_owned()].into(),
            };
            cluster.ok(change(DataChange::KeepEmptied { copy, others: vec![name(1)], is_routine: true }));
        }
        let back = DataChange::UseCopy { node: node("n2"), generation: name(1) };
        assert!(cluster.refused(change(back)).contains("has only rows"));
    }

    #[test]
    fn erased_data_can_be_neither_kept_nor_chosen() {
        let (mut cluster, old, new) = grant_restore(true, RestoreStage::ReadyToErase);
        cluster.state.restores.update(&slot("db/0"), |restore| restore.stage = RestoreStage::BackingUp);
        cluster.ok(erase(new));
        assert!(cluster.state.find_copy_source(&slot("db/0"), old).is_none());
        cluster.ok(fail(new));
        assert_eq!(cluster.state.find_restore_failure(&slot("db/0")).unwrap(), "no answer");
        assert!(cluster.refused(change(DataChange::KeepCurrent)).contains("were erased"));
        cluster.ok(change(DataChange::Confirm { generation: new, base: None }));
        assert!(cluster.state.data.get(&slot("db/0")).unwrap().displaced.is_empty());
        let back = DataChange::UseCopy { node: node("n1"), generation: old };
        assert!(cluster.refused(change(back)).contains("were erased"));
    }

    #[test]
    fn a_copy_whose_folder_was_erased_is_refused_before_anything_stops() {
        let (mut cluster, old, new) = grant_restore(false, RestoreStage::Downloading { bytes: 0 });
        let give_up = |generation| change(DataChange::GiveUpCopy { node: node("n1"), generation });
        cluster.ok(change(DataChange::Confirm { generation: new, base: None }));
        assert!(cluster.refused(give_up(new)).contains("may still need"));
        cluster.ok(give_up(old));
        let back = DataChange::UseCopy { node: node("n1"), generation: old };
        assert!(cluster.refused(change(back)).contains("were erased"));
    }
}
