//! Saves what a standby copy has of a volume or state folder that has lost all its files, or says why it cannot.
//! [`quorate_model::emptied`] decides which of these copies stay.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, ensure};
use quorate_backups::BackupNode;
use quorate_copies::bookings::RoomBooking;
use quorate_copies::room::NoRoom;
use quorate_copies::standby_store::StandbyStore;
use quorate_copies::standby_update::StandbyUpdate;
use quorate_host::beneath::{OpenFolder, unless_gone};
use quorate_host::emptied_copy::{EmptiedCopies, EmptiedNote, measure_volumes, withdraw_mixed_copies};
use quorate_host::partial_copy::require_whole_copy;
use quorate_host::stack_folder::list_volume_folders;
use quorate_model::data::DataMark;
use quorate_model::emptied::{
    EmptiedRank, EmptiedSizes, is_emptied_copy, name_emptied_copy, rank_emptied_copy,
};
use quorate_model::ids::SlotId;
use quorate_model::level::FeatureLevel;
use quorate_model::stack_volumes::find_volume_of_folder;
use quorate_model::text::clean_line;
use quorate_state::command::DataChange;
use quorate_state::{ReducedCopy, State};

use crate::context::NodeContext;

const MAX_REASON_CHARS: usize = 400;

/// Comes after an update was received, and before it is committed.
pub(super) fn keep_emptied(
    context: &NodeContext,
    slot: &SlotId,
    store: &StandbyStore,
    update: &StandbyUpdate<'_>,
) -> anyhow::Result<()> {
    let held = store.read_copy()?.map(|copy| (copy.record.clone(), copy.to_found_folder().holder));
    let Some(((source, standby), old)) = held.zip(update.open_copy()?) else { return Ok(()) };
    let state = context.applied_state();
    if state.is_purged(slot, source.generation) {
        return Ok(());
    }
    let copies = EmptiedCopies { layout: &context.local_work.layout, slot, standby };
    copies.discard_unused(&source)?;
    copies.discard_draft()?;
    withdraw_mixed_copies(copies.layout, slot)?;
    record_earlier_copies(context, &state, &copies)?;
    let Some(volumes) = find_emptied(&state, slot, &old, update)? else { return Ok(()) };

    let has_volumes = state.has_volume_folders(&slot.service);
    let find_volume = |path: &Path| {
        let top = path.iter().next().and_then(|name| name.to_str()).filter(|_| has_volumes);
        let volume = top.and_then(find_volume_of_folder).unwrap_or_default();
        (volumes.is_empty() || volumes.contains(volume)).then(|| volume.to_owned())
    };
    let sizes = match copy_volumes(&copies, &old, find_volume) {
        Ok(sizes) => sizes,
        // A standby that stopped copying would lose all later writes as well.
        Err(error) => {
            copies.discard_draft()?;
            store.find_copy().context("the copy was taken")?;
            return report_unsaved(context, slot, volumes, &error);
        }
    };
    let earlier = copies.list();
    let all = Vec::from_iter(earlier.iter().map(|(_, note)| &note.sizes).chain([&sizes]));
    let is_routine = rank_emptied_copy(&all, earlier.len()) != EmptiedRank::Largest;
    let generation = name_emptied_copy(state.revision, earlier.last().map(|(_, note)| note.generation));
    // The cluster hears of the copy first, so that it never lists a partial one as whole.
    if state.level >= FeatureLevel::V0_13 {
        let copy = ReducedCopy { node: context.node_id().clone(), generation, volumes: volumes.clone() };
        let others = earlier.iter().map(|(_, note)| note.generation).collect();
        let change = DataChange::KeepEmptied { copy, others, is_routine };
        ensure!(context.record_change(slot, change), "the cluster did not record the copy of emptied data");
    }
    // An instance that has started on the standby copy meanwhile may have changed the files while they were read.
    let untaken = store.read_copy()?.context("the copy was taken")?;
    let note = EmptiedNote { generation, source, sizes: sizes.clone(), is_routine, is_checked: true };
    copies.publish(&note, &volumes)?;
    drop(untaken);
    tracing::info!(%slot, ?volumes, %generation, "the last copy of emptied data is put aside");

    for (index, (holder, note)) in earlier.iter().enumerate() {
        let mark = DataMark { generation: note.generation, base: None };
        if rank_emptied_copy(&all, index) == EmptiedRank::Surplus
            && !context.applied_state().must_keep_data(context.node_id(), slot, mark)
        {
            let _else_it_expires_like_any_other = copies.discard(holder);
        }
    }
    Ok(())
}

/// Erases nothing for the room, because the files of an inbox must not displace older data.
fn copy_volumes(
    copies: &EmptiedCopies<'_>,
    old: &OpenFolder,
    find_volume: impl Fn(&Path) -> Option<String>,
) -> anyhow::Result<EmptiedSizes> {
    let (sizes, needed) = measure_volumes(old, &find_volume)?;
    let _booking = RoomBooking::take(&copies.standby, needed).map_err(NoRoom::AtStart)?;
    copies.write_draft(old, |path| find_volume(path).is_some())?;
    Ok(sizes)
}

fn report_unsaved(
    context: &NodeContext,
    slot: &SlotId,
    volumes: BTreeSet<String>,
    error: &anyhow::Error,
) -> anyhow::Result<()> {
    let why: String = clean_line(&format!("{error:#}")).chars().take(MAX_REASON_CHARS).collect();
    tracing::warn!(%slot, ?volumes, "the last copy of emptied data is not saved: {why}");
    if context.applied_state().level >= FeatureLevel::V0_14 {
        let change = DataChange::DropEmptied { node: context.node_id().clone(), volumes, why };
        ensure!(context.record_change(slot, change), "the cluster did not record the loss of emptied data");
    }
    Ok(())
}

/// Tells the cluster of the partial copies that were put aside before its upgrade was finished.
fn record_earlier_copies(
    context: &NodeContext,
    state: &State,
    copies: &EmptiedCopies<'_>,
) -> anyhow::Result<()> {
    if state.level < FeatureLevel::V0_13 {
        return Ok(());
    }
    let node = context.node_id();
    let recorded = state.restores.get(copies.slot).into_iter().flat_map(|restore| &restore.reduced);
    let own = recorded.filter(|copy| copy.node == *node && is_emptied_copy(copy.generation));
    let latest = own.map(|copy| copy.generation).max();
    let mut others = Vec::new();
    for (holder, EmptiedNote { generation, sizes, is_routine, .. }) in copies.list() {
        if Some(generation) > latest && require_whole_copy(&holder).is_err() {
            let copy = ReducedCopy { node: node.clone(), generation, volumes: sizes.into_keys().collect() };
            let change = DataChange::KeepEmptied { copy, others: others.clone(), is_routine };
            ensure!(
                context.record_change(copies.slot, change),
                "the cluster did not record the copy of emptied data"
            );
        }
        others.push(generation);
    }
    Ok(())
}

/// The volumes to put aside, if anything was emptied. An empty set stands for the whole state folder.
fn find_emptied(
    state: &State,
    slot: &SlotId,
    old: &OpenFolder,
    update: &StandbyUpdate<'_>,
) -> anyhow::Result<Option<BTreeSet<String>>> {
    let root = Path::new("");
    let Some(whole) = update.describe_changes(root) else { return Ok(None) };
    let is_snapshot = state.standby_policy(slot).is_some_and(|policy| policy.snapshot.is_some());
    let folders =
        if state.has_volume_folders(&slot.service) { list_volume_folders(old)? } else { Vec::new() };
    // Among volumes, the few files that stay may be all that another volume has.
    if !state.has_volume_folders(&slot.service) && whole.is_nearly_emptied(old, root)? {
        return Ok(Some(BTreeSet::new()));
    }
    let mut emptied = BTreeSet::new();
    for (name, volume) in folders {
        let top = Path::new(&name);
        if unless_gone(old.open_folder(&name))?.is_some()
            && let Some(changes) = update.describe_changes(top)
            && (changes.is_emptied(old, top, is_snapshot)? || changes.is_nearly_emptied(old, top)?)
        {
            emptied.insert(volume);
        }
    }
    let is_guarded = |volume: &String| state.is_volume_guarded(&slot.service, volume);
    if emptied.iter().all(is_guarded) && whole.is_emptied(old, root, is_snapshot)? {
        return Ok(Some(BTreeSet::new()));
    }
    emptied.retain(is_guarded);
    Ok((!emptied.is_empty()).then_some(emptied))
}
