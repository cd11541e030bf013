//! What this node checks about copies of state folders: whether its own folders can be copied, and whether it has the
//! room for those of other nodes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use quorate_copies::bookings::{RoomBooking, find_booked};
use quorate_copies::measurements::FolderInterest;
use quorate_copies::room::{NoRoom, measure_room};
use quorate_copies::survey::SurveyRules;
use quorate_host::lock::lock;
use quorate_host::system::Account;
use quorate_model::data::{UNMARKED, find_generation};
use quorate_model::ids::{NodeId, OperationId, ServiceName, SlotId};
use quorate_model::room::{DiskAmount, RoomShortage};
use quorate_model::spec::{ServiceSpec, Volume, Workload};
use quorate_state::{Act, MigrationPhase, OperationKind, OperationResult, State};

use super::clone_room::end_clone_for_room;
use super::deleted_data::{
    erase_oldest_folder, is_same_disk, list_erasable, put_superseded_aside, scan_folders,
};
use super::state_transfer::state_account;
use crate::context::NodeContext;

/// The rules for a slot's state folder, which belongs to this account.
pub(super) fn survey_rules(
    context: &NodeContext,
    slot: &SlotId,
    account: Account,
) -> anyhow::Result<SurveyRules> {
    let state = context.applied_state();
    let service = state.services.get(&slot.service).with_context(|| format!("{slot} is not known"))?;
    let mut claims = state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
    let claim = claims.find(|claim| claim.node == *context.node_id());
    let spec = claim.map_or(&service.spec, |claim| service.spec_of(claim.version));
    let merged = merge_members(&state, &slot.service);
    let spec = merged.as_ref().unwrap_or(spec);
    Ok(SurveyRules::new(&context.local_work.layout, slot, spec, &service.spec.state.shared_paths, account))
}

/// The containers of a stack as one that has all their volumes and mounts, so that a link is judged as they see it.
fn merge_members(state: &State, owner: &ServiceName) -> Option<ServiceSpec> {
    let members = state.list_stack_members(owner);
    let mut merged = ServiceSpec::new(owner.clone(), members.first()?.spec.workload.clone());
    for member in members {
        if let (Workload::Container(all), Workload::Container(own)) =
            (&mut merged.workload, &member.spec.workload)
        {
            all.mounts.extend(own.mounts.iter().cloned());
        }
        let volumes =
            member.spec.container_options().volumes.iter().map(|it| Volume { from: None, ..it.clone() });
        Arc::make_mut(merged.container.get_or_insert_default()).volumes.extend(volumes);
    }
    Some(merged)
}

/// Walks the state folders that are due. Blocks on the disk.
pub(super) fn survey_folders(context: &NodeContext) {
    let inventory = &context.local_work.deleted.inventory;
    let state = context.applied_state();
    let me = context.node_id();
    let migrations = list_stalled_migrations(&state, me);
    let is_cordoned = state.nodes.get(me).is_some_and(|record| record.cordoned);
    let found = inventory.list_found();
    inventory.measurements.keep_only(&found);
    for folders in found.chunk_by(|one, next| one.report.slot == next.report.slot) {
        let slot = &folders[0].report.slot;
        let reports: Vec<_> = folders.iter().map(|folder| folder.report.clone()).collect();
        let generation = state.data_home(slot).map_or(UNMARKED, |home| home.marked_generation());
        let is_home = state.find_data_node(slot) == Some(me) && state.services.contains_key(&slot.service);
        let newest = if is_home { find_generation(&reports, generation) } else { None };
        // The data of a companion follow those of another slot, so any migration from here may be waiting for them.
        let is_companion = state.find_carrier(&slot.service).is_some();
        let migration = if is_companion { migrations.values().max() } else { migrations.get(slot) }.copied();
        let find_rules = || {
            let (account, owner) = state_account(context, slot)?;
            Ok((survey_rules(context, slot, account)?, owner))
        };
        for (index, folder) in folders.iter().enumerate() {
            let interest = if newest == Some(index) {
                FolderInterest { is_newest: true, is_drained: is_cordoned, migration }
            } else {
                FolderInterest::default()
            };
            inventory.measurements.refresh(folder, interest, find_rules);
        }
    }
}

/// For each slot, the newest migration from this node that has no target yet or has failed.
fn list_stalled_migrations<'a>(state: &'a State, me: &NodeId) -> BTreeMap<&'a SlotId, OperationId> {
    let stalled = state.operations.iter().filter_map(|(id, operation)| {
        let OperationKind::Migration(migration) = &operation.kind else { return None };
        let has_failed = operation.ended.as_ref().is_some_and(|end| end.result != OperationResult::Done);
        let is_stalled = migration.phase == MigrationPhase::Planned || has_failed;
        (migration.source == *me && is_stalled).then_some((&migration.slot, *id))
    });
    stalled.collect()
}

/// Folders with the data of one slot that are about to be written on this node.
pub(super) struct IncomingCopies {
    /// Where they are written.
    folder: PathBuf,
    count: usize,
    /// What an old folder that they build on takes already.
    present: DiskAmount,
    /// The size of one, as the source last reported it. An agent has no such report, and release 0.8 sends none.
    reported: Option<DiskAmount>,
}

impl IncomingCopies {
    pub(super) fn new(
        context: &NodeContext,
        slot: &SlotId,
        source: &NodeId,
        folder: PathBuf,
        count: usize,
    ) -> Self {
        let reports = lock(&context.node_reports);
        let report = reports
            .deleted_data_of(source)
            .and_then(|stored| stored.state_folders.as_ref()?.copying.as_ref());
        let reported = report.and_then(|report| report.find_survey(slot)).map(|survey| survey.size);
        Self { folder, count, present: DiskAmount::default(), reported }
    }

    /// The room for a duplicate of an older folder, for what the data have grown since, and for their changes.
    pub(super) fn estimate_with_base(&self, base: DiskAmount) -> DiskAmount {
        let growth = self.reported.unwrap_or_default().minus(base);
        base.plus(growth).plus(base.scale_down_to(base.bytes / 4))
    }

    pub(super) fn building_on(self, present: DiskAmount) -> Self {
        Self { present, ..self }
    }

    /// Fails if the folders cannot fit. `announced` is the size that the pass names, once it has begun.
    ///
    /// Both sizes may be too large: the announced one counts the holes of sparse files, and the reported one may be from
    /// before an operator has deleted files. So the smaller one decides, and the announced one alone refuses nothing.
    pub(super) fn make_room(
        &self,
        context: &Arc<NodeContext>,
        announced: Option<DiskAmount>,
    ) -> Result<RoomBooking, NoRoom> {
        let make_room_for = |size: DiskAmount| {
            let needed = std::iter::repeat_n(size, self.count).fold(DiskAmount::default(), DiskAmount::plus);
            make_room(context, &self.folder, needed.minus(self.present))
        };
        match (self.reported, announced) {
            (Some(reported), _) => make_room_for(reported.least(announced.unwrap_or(reported))),
            (None, Some(announced)) => {
                make_room_for(announced).or_else(|_| make_room_for(DiskAmount::default()))
            }
            (None, None) => make_room_for(DiskAmount::default()),
        }
    }
}

/// Books so much in `folder`, beside all else that is being written. Erases old copies for it, but only if that makes it fit.
pub(super) fn make_room(
    context: &NodeContext,
    folder: &Path,
    needed: DiskAmount,
) -> Result<RoomBooking, NoRoom> {
    let work = &context.local_work;
    let check = |erasable| measure_room(&work.layout, folder, erasable).check(needed, find_booked(folder));
    let book = || check(DiskAmount::default()).and_then(|()| RoomBooking::take(folder, needed));
    if let Ok(booking) = book() {
        return Ok(booking);
    }
    let explain = |shortage| explain_shortage(context, folder, shortage);
    loop {
        // A folder that was put aside a moment ago has no size yet.
        survey_folders(context);
        scan_folders(context, || {});
        let erasable = work.deleted.inventory.erasable();
        if let Err(shortage) = check(erasable) {
            end_clone_for_room(context, folder, |of_clones| check(erasable.plus(of_clones)).is_ok());
            return Err(explain(shortage));
        }
        let booked = book();
        if booked.is_ok() || !(erase_oldest_folder(context) || put_superseded_aside(context)) {
            return booked.map_err(explain);
        }
    }
}

/// Fails where [`make_room`] would, but books and erases nothing.
pub(super) fn check_room_for(context: &NodeContext, folder: &Path, needed: DiskAmount) -> Result<(), NoRoom> {
    let work = &context.local_work;
    let room = measure_room(&work.layout, folder, work.deleted.inventory.erasable());
    room.check(needed, find_booked(folder)).map_err(|shortage| explain_shortage(context, folder, shortage))
}

fn explain_shortage(context: &NodeContext, folder: &Path, shortage: RoomShortage) -> NoRoom {
    let deleted = &context.local_work.deleted;
    let erasable = list_erasable(&lock(&deleted.records), &context.local_work.layout);
    let mut kept = deleted.inventory.list_found();
    kept.retain(|old| {
        old.report.is_aside && !erasable.contains(&old.holder) && is_same_disk(&old.holder, folder)
    });
    let sizes = kept.iter().map(|old| (deleted.inventory.measurements.size_of(old).bytes, &old.report.slot));
    let Some((bytes, slot)) = sizes.max().filter(|(bytes, _)| bytes >> 20 > 0) else {
        return NoRoom::AtStart(shortage);
    };
    NoRoom::BesideKeptData(shortage, slot.clone(), bytes, find_release(&context.applied_state(), slot))
}

/// The command that ends the protection of the slot's displaced data.
pub(super) fn find_release(state: &State, slot: &SlotId) -> Option<String> {
    // In the other cases, the same command would withdraw a choice or accept a loss.
    let is_undecided = state.find_reverted_home(slot).is_none()
        && state.find_open_restore(slot).is_none()
        && state.data.get(slot).is_some_and(|data| {
            !data.displaced.is_empty() && data.choice.is_none() && data.pending.is_none()
        });
    is_undecided.then(|| Act::KeepData(slot.clone()).to_string())
}
