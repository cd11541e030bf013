//! What a simulated node does with its state folders: it prepares them, reports them, serves and receives copies, and
//! erases those that have been aside for long enough. `choose_preparation` and State make the decisions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Poll;

use quorate_model::data::{
    DataFailure, DataMark, DataReport, DataSource, Preparation, UNMARKED, choose_preparation,
};
use quorate_model::effect::{PrepareData, StopInstance};
use quorate_model::ids::{InstanceId, OperationId, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{NodeData, NodeReport, TransferOutcome};
use quorate_model::standby::NumberReport;
use quorate_model::units::{BootMs, Millis};
use quorate_reconcile::{announce_clone_folder, announce_purged_folder};

use crate::CoverageEvent;
use crate::ground_truth::TrueEvent;
use crate::host::context::SimContext;
use crate::host::folders::{AsideFolder, SimFolder, Writes};
use crate::host::messages::{GuardCall, SimMessage};
use crate::host::node_memory::SimNode;
use crate::host::{SimHost, guard};
use crate::planted_bugs::BugKind;

/// How long a folder stays aside unless State says that it must. Short, so that every world sees it run out.
const KEEP_ASIDE_US: u64 = 1_500_000;

impl SimNode {
    /// What goes to the leader beside a heartbeat. Releases before 0.6 report no folders.
    pub(crate) fn report_folders(&self, host: &SimHost, now: BootMs) -> Option<Arc<NodeData>> {
        if self.level < FeatureLevel::V0_6 {
            return None;
        }
        let all = &host.disk.folders;
        let slots: BTreeSet<&SlotId> =
            all.in_place.keys().chain(all.aside.iter().map(|it| &it.slot)).collect();
        let folders = slots.into_iter().flat_map(|slot| all.describe_slot(slot)).collect();
        let report = DataReport {
            folders,
            failures: self.data_failures.clone(),
            standbys: self.report_standbys(host, now),
            copying: None,
            numbers: if self.level < FeatureLevel::V0_14 {
                NumberReport::default()
            } else {
                all.report_numbers()
            },
        };
        Some(Arc::new(NodeData {
            folders: all.describe_deleted(),
            state_folders: Some(report),
            ..NodeData::default()
        }))
    }

    pub(crate) fn prepare_data(&mut self, host: &mut SimHost, ctx: &mut SimContext, order: &PrepareData) {
        let PrepareData { slot, generation, .. } = order;
        if host.disk.folders.in_place.get(slot).is_some_and(|folder| folder.mark.generation == *generation) {
            return;
        }
        if self.state.continues_at_home(slot) && self.has_reverted_data(host, ctx, slot) {
            return;
        }
        let standby = host.disk.folders.standbys.get(slot);
        if let Some(held) =
            standby.filter(|held| order.source == DataSource::Generation(held.record.generation))
            && let Some(damage) = held.damage
            && self.state.data.get(slot).is_some_and(|data| data.choice.is_none())
        {
            ctx.copy_truth.damaged_takeovers.insert((slot.clone(), *generation), damage);
        }
        // The guard has to know of data that come without an instance, or they would outlast their service.
        if self.state.claims_on_node(&host.name).all(|(claimed, _)| claimed != slot) {
            let slot = slot.clone();
            let because = "its data are moved here".to_owned();
            let stop = StopInstance { slot, token: *generation, signal: 15, grace: Millis(0), because };
            guard::receive_call(host, ctx, GuardCall::Stop(stop));
        }
        if self.state.find_clone_of(&slot.service).is_some() {
            if !host.disk.highest_tokens.contains_key(slot) || host.disk.forgotten_slots.contains(slot) {
                guard::receive_call(host, ctx, GuardCall::Stop(announce_clone_folder(order)));
            }
            self.clear_place_for_clone(host, ctx, slot);
        } else if self.state.stacks.contains_key(&slot.service)
            && matches!(order.source, DataSource::Local { .. })
        {
            host.disk.folders.take_up(slot);
        }
        let is_for_clone = self.lacks_clone_data(slot);
        let fetched = if is_for_clone {
            self.fetch_clone_data(host, ctx, order)
        } else {
            self.fetch_backup(host, ctx, order)
        };
        let Poll::Ready(backup) = fetched else { return };
        let read =
            self.find_read_backup(ctx, order).filter(|_| matches!(backup, Ok(Some(_))) && !is_for_clone);
        let dump = if is_for_clone { ctx.clone_data.find_dump_id(slot, *generation) } else { read };
        let exchange =
            if backup.is_ok() { self.exchange_database(host, ctx, order, dump) } else { Poll::Ready(Ok(())) };
        let Poll::Ready(exchanged) = exchange else { return };
        let prepared = exchanged.and(backup).and_then(|backup| prepare_folder(host, ctx, order, backup));
        if let Some(id) = read.filter(|_| prepared.is_ok()) {
            ctx.repository.installed.insert((slot.clone(), *generation), id);
        }
        let failure = prepared.err().map(|why| DataFailure {
            slot: slot.clone(),
            generation: *generation,
            why: why.to_owned(),
        });
        if failure.as_ref().is_some_and(|failure| self.data_failures.contains(failure)) {
            return;
        }
        if let Some(DataFailure { why, .. }) = &failure {
            ctx.count_event(CoverageEvent::PreparationsFailed);
            ctx.log_event(&host.name, format_args!("cannot prepare the folder of {slot}: {why}"));
        }
        self.data_failures.retain(|earlier| earlier.slot != *slot);
        self.data_failures.extend(failure);
        self.next_heartbeat = BootMs(0);
    }

    /// True if this node's State is as new as a live lease.
    pub(super) fn is_state_current(&self, now: BootMs) -> bool {
        let lease = self.lease_holder.lease();
        lease.is_some_and(|lease| lease.is_live(now) && self.state.revision >= lease.revision)
    }

    pub(crate) fn announce_purged_folders(&self, host: &mut SimHost, ctx: &mut SimContext, own: &NodeReport) {
        let stops = host.disk.folders.in_place.iter().filter_map(|(slot, folder)| {
            announce_purged_folder(&self.state, own, slot, folder.mark.generation)
        });
        for stop in Vec::from_iter(stops) {
            ctx.call_guard(host, GuardCall::Stop(stop));
        }
    }

    /// Erases what has been aside for long enough. Only a State that is as new as a live lease can tell what must stay.
    pub(crate) fn erase_expired_folders(&self, host: &mut SimHost, ctx: &mut SimContext, now: BootMs) {
        if !self.is_state_current(now) {
            return;
        }
        let is_careless = ctx.has_bug(BugKind::EraseKeptData);
        let now_us = ctx.now_us;
        let expired = host.disk.folders.aside.extract_if(.., |aside| {
            now_us >= aside.since_us + KEEP_ASIDE_US
                && self.state.covers_slot(&aside.slot)
                && !self.keeps_clone_folder(ctx, aside)
                && (is_careless || !self.state.must_keep_data(&host.name, &aside.slot, aside.folder.mark))
        });
        for AsideFolder { slot, folder, .. } in Vec::from_iter(expired) {
            ctx.count_event(CoverageEvent::FoldersErased);
            ctx.write_transcript(format_args!("{} erases of {slot} {folder:?}", host.name));
            ctx.true_events.push(TrueEvent::FolderErased { host: host.index, slot, folder });
        }
    }

    /// Answers the request for one pass of a migration.
    pub(crate) fn serve_copy(
        &self,
        host: &SimHost,
        ctx: &mut SimContext,
        asker: usize,
        (operation, pass): (OperationId, u32),
        slot: &SlotId,
    ) {
        let folders = &host.disk.folders;
        let stored = match self.state.data_home(slot) {
            Some(home) if home.node != host.name || self.has_reverted_data(host, ctx, slot) => None,
            Some(home) => folders.find_generation(slot, home.marked_generation()).map(|folder| folder.writes),
            // A node that was wiped and is catching up knows of no data, which does not mean that there are none.
            None if !self.state.operations.contains_key(&operation)
                && !folders.in_place.contains_key(slot) =>
            {
                None
            }
            None => {
                // What was staged here and never started from is still the newest state.
                let staged = host.disk.staged_copies.get(&operation).copied();
                Some(staged.unwrap_or_else(|| folders.writes_in_place(slot)))
            }
        };
        let content = stored.map(|stored| {
            host.find_process(stored.writer).map_or(stored, |writer| Writes::of_process(writer, ctx.now_us))
        });
        ctx.record_fetch(host.index, asker, operation);
        ctx.send_message(host.index, asker, SimMessage::StateReply { operation, pass, content });
    }

    /// Stages the copy that one pass has brought.
    pub(crate) fn receive_copy(
        &mut self,
        host: &mut SimHost,
        ctx: &mut SimContext,
        (operation, pass): (OperationId, u32),
        content: Option<Writes>,
    ) {
        let ours = self.transfers.iter_mut().find(|one| one.operation == operation && one.pass == pass);
        let Some(transfer) = ours.filter(|transfer| transfer.outcome.is_none()) else { return };
        let Some(content) = content else {
            transfer.outcome = Some(TransferOutcome::Failed("the source does not have the data".to_owned()));
            return;
        };
        if host.disk.is_full(ctx.now_us) {
            ctx.count_event(CoverageEvent::WritesRefused);
            transfer.outcome = Some(TransferOutcome::Failed("no space left".to_owned()));
            return;
        }
        transfer.bytes_done = 100;
        transfer.outcome = Some(TransferOutcome::Complete { digest: format!("{:x}", content.last) });
        if !ctx.has_bug(BugKind::KeepOldCopy) || pass == 1 {
            host.disk.staged_copies.insert(operation, content);
        }
        self.next_heartbeat = BootMs(0);
    }
}

/// Puts the right data in place and marks them, or says why that is not possible.
fn prepare_folder(
    host: &mut SimHost,
    ctx: &mut SimContext,
    order: &PrepareData,
    backup: Option<Writes>,
) -> Result<(), &'static str> {
    let PrepareData { slot, generation, source, .. } = order;
    if host.disk.is_full(ctx.now_us) {
        ctx.count_event(CoverageEvent::WritesRefused);
        return Err("no space left");
    }
    let folders = &mut host.disk.folders;
    let source = match *source {
        // As on a real node, what was fetched replaces the folder of an interrupted attempt.
        _ if backup.is_some() => DataSource::Empty,
        DataSource::Generation(wanted) if ctx.has_bug(BugKind::PrepareAnyFolder) => {
            DataSource::Local { newest: Some(wanted) }
        }
        source => source,
    };
    if folders.standbys.get(slot).is_some_and(|held| source == DataSource::Generation(held.record.generation))
    {
        ctx.count_event(CoverageEvent::StandbysTaken);
        folders.put_standby_aside(slot, true, ctx.now_us);
    }
    let (step, mark) = choose_preparation(&folders.describe_slot(slot), *generation, source)
        .ok_or("no folder here holds them")?;
    let writes = match step {
        Preparation::KeepInPlace => folders.writes_in_place(slot),
        Preparation::TakeBack(index) => {
            ctx.count_event(CoverageEvent::FoldersTakenBack);
            let aside = folders.list_of_slot(slot)[index].1.ok_or("that folder is not aside")?;
            folders.aside.remove(aside).folder.writes
        }
        Preparation::InstallCopy(operation) => {
            let content = host.disk.staged_copies.remove(&operation).ok_or("the copy is gone")?;
            let id = InstanceId { slot: slot.clone(), token: *generation };
            ctx.record_installed_state(host.index, &id, operation, content.last);
            content
        }
        Preparation::CreateEmpty => backup.unwrap_or_default(),
    };
    let overwrites = backup.is_some() && ctx.has_bug(BugKind::RestoreOverwrites);
    if overwrites && let Some(folder) = folders.in_place.remove(slot) {
        ctx.true_events.push(TrueEvent::FolderErased { host: host.index, slot: slot.clone(), folder });
    }
    if step != Preparation::KeepInPlace {
        // Without a mark it could not be told from other unmarked folders.
        if let Some(folder) = folders.in_place.get_mut(slot).filter(|folder| folder.mark == DataMark::NONE) {
            folder.mark = DataMark { generation: generation.preceding(), base: Some(UNMARKED) };
        }
        folders.put_aside(slot, ctx.now_us);
    }
    folders.in_place.insert(slot.clone(), SimFolder { mark, writes });
    ctx.write_transcript(format_args!("{} prepares {slot}@{generation} by {step:?}: {writes}", host.name));
    Ok(())
}
