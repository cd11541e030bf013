//! Decides, before anything is downloaded or stopped, whether a backup fits beside the data that it is to replace.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, bail};
use quorate_copies::bookings::{RoomBooking, find_booked};
use quorate_copies::room::read_disk_space;
use quorate_host::beneath::{OpenFolder, file_type};
use quorate_host::local_copy::resolve_path;
use quorate_host::mounts::{find_mount_below, share_mount};
use quorate_host::stack_folder::list_volume_folders;
use quorate_host::volume_swap::check_swappable;
use quorate_model::ids::SlotId;
use quorate_model::room::DiskAmount;
use quorate_state::State;
use quorate_state::plan_report::format_bytes;

use crate::BackupNode;
use crate::early_download::downloads_root;
use crate::gathering::open_generation;

/// Books the room for a download. Returns `None` if the current data have to be erased first, and the operator allows that.
pub(crate) fn book_download(
    node: &dyn BackupNode,
    state: &State,
    slot: &SlotId,
    volumes: &BTreeSet<String>,
    size: DiskAmount,
) -> anyhow::Result<Option<RoomBooking>> {
    let root = downloads_root(node.layout());
    let place = match open_current_data(node, state, slot) {
        Ok(place) => place,
        // Data that are gone are the best reason for a restore.
        Err(_) if volumes.is_empty() => return node.book_room(&root, size).map(Some),
        Err(error) => return Err(error),
    };
    check_swappable(&place, volumes)?;
    let path = resolve_path(&place)?;
    let is_beside = share_mount(&place, &OpenFolder::open(&root)?)?;
    if is_beside
        && volumes.is_empty()
        && let Some(point) = find_mount_below(&path)?
    {
        bail!("a disk is mounted at {}, so the state folder cannot be replaced", point.display());
    }
    // Data that cannot be read must not hold up their own restore.
    let current = measure_volumes(&place, volumes).unwrap_or_default();
    // A state folder on a disk of its own is copied aside, and the download is copied into it.
    let (for_both, freed) = if is_beside {
        (size, current)
    } else {
        let growth = node.book_room(&path, size.minus(current));
        drop(growth.with_context(|| format!("the backup does not fit into {}", path.display()))?);
        (size.plus(current), DiskAmount::default())
    };
    let shortage = match node.book_room(&root, for_both) {
        Ok(booking) => return Ok(Some(booking)),
        Err(shortage) => shortage,
    };
    let progress = state.find_restore_progress(slot);
    let can_erase = progress.is_some()
        && state.backup_policy(slot).is_some_and(|policy| !policy.read_only)
        && fits_after_erasing(&root, size, freed);
    if can_erase && progress.is_some_and(|restore| restore.may_erase) {
        return Ok(None);
    }
    let way = if can_erase {
        "Free space there, or add --erase-first to have the current data backed up and erased before the download"
    } else {
        "Free space there, or move the instance to a larger disk"
    };
    bail!(
        "the backup ({}) does not fit beside the current data ({}) on {}. {way}. The disk has {shortage:#}",
        format_bytes(size.bytes),
        format_bytes(current.bytes),
        node.name()
    )
}

/// On a disk that is nearly full, some of what is freed only refills the reserve.
fn fits_after_erasing(folder: &Path, size: DiskAmount, freed: DiskAmount) -> bool {
    read_disk_space(folder).is_ok_and(|mut space| {
        space.available = space.available.saturating_add(freed.bytes);
        space.free_inodes = space.free_inodes.saturating_add(freed.inodes);
        size.plus(find_booked(folder)).check_fits(space.room_above(space.reserve_against_copies())).is_ok()
    })
}

fn open_current_data(node: &dyn BackupNode, state: &State, slot: &SlotId) -> anyhow::Result<OpenFolder> {
    let dir = state.services.get(&slot.service).and_then(|service| service.spec.state.dir.as_deref());
    let (dir, home) = dir.zip(state.data_home(slot)).context("it has no data")?;
    open_generation(node, (slot, node.find_owner(slot)), dir, home)
}

/// The room that these volumes take, or the whole folder if none is named.
fn measure_volumes(place: &OpenFolder, volumes: &BTreeSet<String>) -> anyhow::Result<DiskAmount> {
    let mut size = DiskAmount::default();
    let mut linked = BTreeSet::new();
    let mut add_folder = |folder: &OpenFolder| {
        folder.visit_tree(|_, _, stat| {
            if stat.st_nlink == 1 || file_type(stat).is_dir() || linked.insert(stat.st_ino) {
                size = size.plus(DiskAmount { bytes: stat.st_blocks.unsigned_abs() * 512, inodes: 1 });
            }
            Ok(())
        })
    };
    if volumes.is_empty() {
        add_folder(place)?;
    }
    for (name, _) in list_volume_folders(place)?.iter().filter(|(_, volume)| volumes.contains(volume)) {
        add_folder(&place.open_folder(name)?)?;
    }
    Ok(size)
}
