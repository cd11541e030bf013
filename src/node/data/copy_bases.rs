//! Gives a first copy an older folder of its slot to begin with, so that only the differences cross the network.
//!
//! Where there is room, the base is a local copy. Otherwise it is the older folder itself, if the node would have to erase
//! that anyway, or it [borrows](quorate_host::lent_files) the files of one that is protected. Nothing in a base is
//! trusted: its files are hashed, and the source compares every block.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;

use anyhow::{Context, ensure};
use quorate_backups::BackupNode;
use quorate_copies::bookings::RoomBooking;
use quorate_copies::room::NoRoom;
use quorate_host::beneath::OpenFolder;
use quorate_host::data_folder::FoundFolder;
use quorate_host::file_modes::OWNER_ONLY;
use quorate_host::layout::{LeftData, slot_dir_name};
use quorate_host::lent_files::{has_lent_files, is_linked_file, lend_files, measure_shortage};
use quorate_host::local_copy::copy_contents;
use quorate_host::lock::lock;
use quorate_host::mounts::share_mount;
use quorate_host::partial_copy::require_whole_copy;
use quorate_host::slot_folders::{put_left_folder_aside, take_folder_aside};
use quorate_model::data::UNMARKED;
use quorate_model::ids::{SlotId, Token};
use quorate_state::Act;

use super::copy_checks::{IncomingCopies, find_release, survey_folders};
use super::deleted_data::{erase_oldest_folder, scan_folders};
use super::state_transfer::{open_staging, state_account};
use crate::context::NodeContext;

/// The folders that were copied locally, each with the generation that was to be fetched. A base that has little in common
/// with the data can take the room that they need, so the next attempt does without it.
static COPIED: Mutex<BTreeSet<(String, Token)>> = Mutex::new(BTreeSet::new());
/// A move and a standby copy of one slot would build their bases under the same name.
static TURN: Mutex<()> = Mutex::new(());

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BasePurpose {
    Standby,
    /// An instance is about to start on the copy, so borrowed files would save no room.
    Move,
}

/// Returns a folder on the state disk, by its holder and name, which the caller may rename away and change by passes.
/// The caller must not hold the slot's complete standby copy.
pub(super) fn find_base(
    context: &NodeContext,
    slot: &SlotId,
    purpose: BasePurpose,
) -> anyhow::Result<Option<(OpenFolder, String)>> {
    let name = format!("base.{}", slot_dir_name(slot));
    // A base that a crash has left would take the room of the copy for good.
    let is_left_over = context.local_work.layout.staging_root().join(&name).exists();
    if !is_left_over && list_older_folders(context, slot).is_empty() {
        return Ok(None);
    }
    let _turn = lock(&TURN);
    let staging = open_staging(&context.local_work.layout)?;
    staging.remove_all(&name)?;
    if let Err(error) = build_base(context, slot, purpose, &staging, &name) {
        tracing::info!(%slot, "the copy does not build on the older folder: {error:#}");
        staging.remove_all(&name)?;
        return Ok(None);
    }
    Ok(Some((staging, name)))
}

/// Makes room after a copy has failed for lack of it, in case a folder that has lent it files is no longer protected.
/// Otherwise the error gets the command that ends the protection.
pub(super) fn release_lender(context: &NodeContext, slot: &SlotId, error: anyhow::Error) -> anyhow::Error {
    let is_full = matches!(error.downcast_ref::<NoRoom>(), Some(NoRoom::OutOfBytes | NoRoom::OutOfInodes));
    if !is_full || !has_lent_files(&context.local_work.layout, slot) || erase_oldest_folder(context) {
        return error;
    }
    match find_release(&context.applied_state(), slot) {
        Some(command) => error.context(format!(
            "the node also keeps earlier data of {slot} (if you no longer need them, `{command}` lets it erase them)"
        )),
        None => error,
    }
}

/// Fails if a start on this folder would take files away from another one.
pub(super) fn check_room_to_part(context: &NodeContext, starting: &FoundFolder) -> anyhow::Result<()> {
    let slot = &starting.report.slot;
    let missing = measure_shortage(&context.local_work.layout, slot, &starting.holder.join(&starting.dir))?;
    let is_chosen = context.applied_state().data.get(slot).is_some_and(|data| data.choice.is_some());
    let keep = Act::KeepData(slot.clone());
    let advice = if is_chosen {
        format!("withdraw the choice with `{keep}`; a second run of that command gives up the earlier data")
    } else {
        format!("give up the earlier data with `{keep}`")
    };
    ensure!(
        missing == 0,
        "no room: the standby copy of {slot} shares files with earlier data, and a start needs {} MiB more to keep both. \
         Free that much on {}, or {advice}",
        missing.div_ceil(1 << 20),
        context.node_id()
    );
    Ok(())
}

fn list_older_folders(context: &NodeContext, slot: &SlotId) -> Vec<FoundFolder> {
    let mut found = context.local_work.deleted.inventory.list_found();
    found.retain(|folder| folder.report.slot == *slot && require_whole_copy(&folder.holder).is_ok());
    found
}

/// Follows no link, so a state folder that is one gives no base.
fn open_older_folder(folder: &FoundFolder) -> anyhow::Result<OpenFolder> {
    Ok(OpenFolder::open(&folder.holder)?.open_below(Path::new(&folder.dir))?)
}

fn build_base(
    context: &NodeContext,
    slot: &SlotId,
    purpose: BasePurpose,
    staging: &OpenFolder,
    name: &str,
) -> anyhow::Result<()> {
    let work = &context.local_work;
    scan_folders(context, || {});
    survey_folders(context);
    let newest =
        list_older_folders(context, slot).into_iter().max_by_key(|folder| folder.report.mark.generation);
    let older = newest.context("it is gone")?;
    let size = work.deleted.inventory.measurements.size_of(&older);
    let needed = context.applied_state().data_home(slot).map_or(size, |home| {
        IncomingCopies::new(context, slot, &home.node, work.layout.staging_root(), 1).estimate_with_base(size)
    });
    if let Ok(_booking) = RoomBooking::take(&work.layout.staging_root(), needed) {
        let wanted = context.applied_state().data_home(slot).map_or(UNMARKED, |home| home.generation);
        ensure!(
            lock(&COPIED).insert((older.report.path.clone(), wanted)),
            "an earlier attempt has tried that"
        );
        return copy_contents(&open_older_folder(&older)?, &staging.create_folder(name, OWNER_ONLY)?);
    }
    let mut outcome = Ok(());
    scan_folders(context, || outcome = reuse_folder(context, older, purpose, staging, name));
    outcome
}

/// Takes or borrows the files of the older folder. Runs under the lock that a preparation takes too.
fn reuse_folder(
    context: &NodeContext,
    mut older: FoundFolder,
    purpose: BasePurpose,
    staging: &OpenFolder,
    name: &str,
) -> anyhow::Result<()> {
    let layout = &context.local_work.layout;
    let slot = &older.report.slot.clone();
    let mark = older.report.mark;
    let state = context.applied_state();
    let me = context.node_id();
    let is_listed = |folder: &FoundFolder| folder.holder == older.holder && folder.report.mark == mark;
    let is_left = list_older_folders(context, slot).iter().any(is_listed)
        && BackupNode::is_current(context, &state)
        && state.covers_slot(slot)
        && mark.generation != UNMARKED
        && state.data_home(slot).is_some_and(|home| home.node != *me && home.generation > mark.generation)
        && !state.claims_on_node(me).any(|(claimed, _)| claimed == slot);
    ensure!(is_left, "an instance may still use it");
    ensure!(!context.local_work.tracker.must_keep_source(slot), "its move has not been verified");
    ensure!(share_mount(&open_older_folder(&older)?, staging)?, "it is on another disk");
    if !older.report.is_aside {
        older.holder = put_left_folder_aside(layout, &older, state_account(context, slot)?.1)?;
    }
    // The guard may take the folder of a deleted service back at any time.
    let left = older.holder.file_name().and_then(|name| LeftData::parse_folder_name(name.to_str()?));
    ensure!(
        left.is_some_and(|left| left.superseded) && !older.holder.is_symlink(),
        "it belongs to a deleted service"
    );
    if state.must_keep_data(me, slot, mark) {
        ensure!(purpose == BasePurpose::Standby && state.may_lend_files(slot), "it is protected");
        return lend_files(
            layout,
            slot,
            &open_older_folder(&older)?,
            &staging.create_folder(name, OWNER_ONLY)?,
        );
    }
    take_folder_aside(&older, staging, name)?;
    tracing::info!(%slot, "the disk cannot hold both, so the older folder becomes the new copy");
    // A pass must not write through a name that the service has linked to a file elsewhere.
    staging.open_folder(name)?.visit_tree(|folder, path, stat| {
        if is_linked_file(stat) {
            folder.remove_all(path.file_name().unwrap_or_default())?;
        }
        Ok(())
    })
}
