//! Decides, before anything is downloaded or stopped, whether a backup fits beside the data that it is to replace.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, bail};
use quorate_copies::bookings::find_booked;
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
use crate::downloading::NoRoomForBoth;
use crate::early_download::downloads_root;
use crate::gathering::open_generation;

/// A folder on the disk that gets the download of an own folder, the room that this needs, and the room that erasing the
/// own folder frees.
pub(crate) type FolderNeed = (OpenFolder, DiskAmount, DiskAmount);

/// Has `reserve` book or check the room for the download of a state folder, or of these volumes.
pub(crate) fn reserve_download<T>(
    node: &dyn BackupNode,
    state: &State,
    slot: &SlotId,
    (volumes, size): (&BTreeSet<String>, DiskAmount),
    reserve: impl Fn(&Path, DiskAmount) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let root = downloads_root(node.layout());
    let place = match open_current_data(node, state, slot) {
        Ok(place) => place,
        // Data that are gone are the best reason for a restore.
        Err(_) if volumes.is_empty() => return reserve(&root, size),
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
    let for_both = if is_beside {
        size
    } else {
        let growth = reserve(&path, size.minus(current));
        drop(growth.with_context(|| format!("the backup does not fit into {}", path.display()))?);
        size.plus(current)
    };
    reserve(&root, for_both).map_err(|shortage| {
        let (wanted, current) = (format_bytes(size.bytes), format_bytes(current.bytes));
        let what = format!("the backup ({wanted}) does not fit beside the current data ({current})");
        NoRoomForBoth { what, shortage }.into()
    })
}

/// Returns `None` if `room` is missing, but erasing the current data makes it and the operator allows that. Otherwise, a
/// lack of room is refused with the way out.
pub(crate) fn settle_shortage<T>(
    node: &dyn BackupNode,
    state: &State,
    slot: &SlotId,
    download: (&BTreeSet<String>, DiskAmount),
    room: anyhow::Result<T>,
    list_needs: impl FnOnce() -> anyhow::Result<Vec<FolderNeed>>,
) -> anyhow::Result<Option<T>> {
    let NoRoomForBoth { what, shortage } = match room {
        Ok(booking) => return Ok(Some(booking)),
        Err(error) => error.downcast::<NoRoomForBoth>()?,
    };
    let progress = state.find_restore_progress(slot);
    let can_erase = progress.is_some()
        && state.backup_policy(slot).is_some_and(|policy| !policy.read_only)
        && list_needs()
            .and_then(|needs| does_erasing_help(node, state, slot, download, needs))
            .unwrap_or(false);
    if can_erase && progress.is_some_and(|restore| restore.may_erase) {
        return Ok(None);
    }
    let way = if can_erase {
        "Free space there, or add --erase-first to have the current data backed up and erased before the download"
    } else {
        "Free space there, or move the data to a larger disk"
    };
    bail!("{what} on {}. {way}. The disk has {shortage:#}", node.name())
}

/// Volumes and folders that share a disk have to fit together.
fn does_erasing_help(
    node: &dyn BackupNode,
    state: &State,
    slot: &SlotId,
    (volumes, size): (&BTreeSet<String>, DiskAmount),
    needs: Vec<FolderNeed>,
) -> anyhow::Result<bool> {
    let root = OpenFolder::open(&downloads_root(node.layout()))?;
    let place = open_current_data(node, state, slot)?;
    let freed =
        if share_mount(&place, &root)? { measure_volumes(&place, volumes)? } else { DiskAmount::default() };
    let mut disks = BTreeMap::from([(root.stat()?.st_dev, (root, size, freed))]);
    for (holder, size, freed) in needs {
        let nothing = DiskAmount::default();
        let (_, all_needed, all_freed) =
            disks.entry(holder.stat()?.st_dev).or_insert((holder, nothing, nothing));
        (*all_needed, *all_freed) = (all_needed.plus(size), all_freed.plus(freed));
    }
    Ok(disks
        .values()
        .all(|(folder, size, freed)| fits_after_erasing(&folder.descriptor_path(), *size, *freed)))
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
