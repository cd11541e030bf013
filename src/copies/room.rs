//! Keeps copies from filling a disk: measures the room for them, and checks it again and again while one is written.
//!
//! The guard asks the file system instead of counting what it has written. So it also sees what other copies and the
//! node's services write meanwhile.

use std::io;
use std::path::Path;

use quorate_host::beneath::OpenFolder;
use quorate_host::layout::DataLayout;
use quorate_host::state_disk::check_state_disk;
use quorate_model::disk::DiskSpace;
use quorate_model::ids::SlotId;
use quorate_model::room::{CopyRoom, DiskAmount, RoomShortage};
use rustix::fs::{StatVfs, StatVfsMountFlags, fstatvfs, stat, statvfs};
use rustix::io::Errno;

use crate::protocol::StatePiece;
use crate::steps::TreeStep;
use crate::survey::BLOCK_BYTES;

/// This much may be written after each measurement. It is small beside any reserve, even for many copies at once.
const UNMEASURED: DiskAmount = DiskAmount { bytes: 128 << 10, inodes: 8 };
const NEW_ENTRY: DiskAmount = DiskAmount { bytes: BLOCK_BYTES, inodes: 1 };

/// The error of a copy that does not fit on this node.
#[derive(Debug)]
pub enum NoRoom {
    /// Nothing was written.
    AtStart(RoomShortage),
    /// Nothing was written. The node has put data aside that it must keep, and the largest are so many bytes of this slot.
    /// The text is the command that releases them, if one does.
    BesideKeptData(RoomShortage, SlotId, u64, Option<String>),
    /// The rest of the copy would have taken the space that has to stay free.
    OutOfBytes,
    /// The same for inodes.
    OutOfInodes,
}

impl std::fmt::Display for NoRoom {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AtStart(shortage) => write!(f, "no room: {shortage}"),
            Self::BesideKeptData(shortage, slot, bytes, release) => {
                let size = bytes >> 20;
                write!(f, "no room: {shortage}. The node keeps {size} MiB of earlier data of {slot}; ")?;
                match release {
                    Some(command) => write!(f, "if you no longer need them, `{command}` lets it erase them"),
                    None => f.write_str("they may still be needed, and `quorate deleted` lists them"),
                }
            }
            Self::OutOfBytes => f.write_str("no room: the copy was stopped before it filled the disk"),
            Self::OutOfInodes => {
                f.write_str("no room: the copy was stopped before it used up the disk's inodes")
            }
        }
    }
}

impl std::error::Error for NoRoom {}

/// True if a copy failed because of the receiver's own disk, so that another node may do better. The errors of the
/// source arrive as text, and never have these types.
pub fn is_fault_of_own_disk(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| cause.is::<NoRoom>() || cause.is::<io::Error>() || cause.is::<Errno>())
}

pub fn read_disk_space(folder: &Path) -> io::Result<DiskSpace> {
    Ok(to_disk_space(&statvfs(folder)?))
}

fn to_disk_space(disk: &StatVfs) -> DiskSpace {
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    DiskSpace {
        total: bytes(disk.f_blocks),
        usable: bytes(disk.f_bavail),
        available: bytes(disk.f_bavail),
        total_inodes: disk.f_files,
        free_inodes: disk.f_ffree,
    }
}

/// The device and the space of the file system that has `folder`, or why nothing can be written there.
pub(crate) fn measure_disk(folder: &Path) -> Result<(u64, DiskSpace), String> {
    // The folder is created by the first copy. A link to a disk that is absent exists, and fails below.
    let is_missing = folder.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    let existing = if is_missing { folder.parent().unwrap_or(folder) } else { folder };
    let (disk, device) = match statvfs(existing).and_then(|disk| Ok((disk, stat(existing)?.st_dev))) {
        Ok(found) => found,
        Err(error) => return Err(format!("{} cannot be used: {error}", existing.display())),
    };
    if disk.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Err(format!("the file system of {} is read-only", existing.display()));
    }
    Ok((device, to_disk_space(&disk)))
}

/// Measures the room for copies in `folder`. The node may erase `erasable` of the data that it has put aside to make more.
pub fn measure_room(layout: &DataLayout, folder: &Path, erasable: DiskAmount) -> CopyRoom {
    if let Err(missing) = check_state_disk(layout) {
        return CopyRoom::Unusable(missing.to_string());
    }
    let (device, space) = match measure_disk(folder) {
        Ok(found) => found,
        Err(why) => return CopyRoom::Unusable(why),
    };
    let reserve = space.reserve_against_copies();
    let is_same_disk = stat(layout.deleted_root())
        .or_else(|_| stat(layout.state_root()))
        .is_ok_and(|old| old.st_dev == device);
    let freed = if is_same_disk { erasable } else { DiskAmount::default() };
    let emptied = DiskSpace {
        available: space.available.saturating_add(freed.bytes),
        free_inodes: space.free_inodes.saturating_add(freed.inodes),
        ..space
    };
    CopyRoom::Measured { free: space.room_above(reserve), after_erasing: emptied.room_above(reserve) }
}

/// What the entries below a folder take on its disk. A file counts once for each of its names there.
pub fn measure_tree(folder: &OpenFolder) -> anyhow::Result<DiskAmount> {
    let mut size = DiskAmount::default();
    folder.visit_tree(|_, _, entry| {
        size =
            size.plus(DiskAmount { bytes: entry.st_blocks.cast_unsigned().saturating_mul(512), inodes: 1 });
        Ok(())
    })?;
    Ok(size)
}

/// The most that the pass which begins with this piece can take, if the piece tells. A sparse file takes less.
pub fn find_announced_size(piece: &StatePiece) -> Option<DiskAmount> {
    let StatePiece::Total { entries, bytes } = piece else { return None };
    let inodes = entries.saturating_add(1);
    Some(DiskAmount { bytes: bytes.saturating_add(inodes.saturating_mul(BLOCK_BYTES)), inodes })
}

/// Stops a pass before it takes the reserve of the disk that it is written to.
pub(crate) struct RoomGuard {
    folder: OpenFolder,
    is_update: bool,
    /// What may still be written before the next measurement.
    allowance: DiskAmount,
}

impl RoomGuard {
    /// An update of an earlier copy may use half of the reserve. It mostly overwrites, and a first pass that only just
    /// fitted must not make the second one fail while the instance is stopped.
    pub(crate) fn new(folder: &OpenFolder, is_update: bool) -> io::Result<Self> {
        Ok(Self { folder: folder.open_below(Path::new(""))?, is_update, allowance: DiskAmount::default() })
    }

    /// Call this before the step is taken.
    pub(crate) fn admit_step(&mut self, step: &TreeStep) -> anyhow::Result<()> {
        match step {
            TreeStep::Bytes(bytes) => self.admit_bytes(bytes.len()),
            TreeStep::Create(_) | TreeStep::CreateFolder(_) => self.admit(NEW_ENTRY),
            // These need no inode, but a name or an attribute may need a block.
            TreeStep::HardLink { .. } | TreeStep::Change(_) => {
                self.admit(DiskAmount { inodes: 0, ..NEW_ENTRY })
            }
            TreeStep::Enter { .. }
            | TreeStep::Leave
            | TreeStep::Remove(_)
            | TreeStep::Hole(_)
            | TreeStep::Kept(_)
            | TreeStep::Unchanged(_) => Ok(()),
        }
    }

    /// Call this before the piece is written. Steps are admitted one by one, because a piece has many.
    pub(crate) fn admit_piece(&mut self, piece: &StatePiece) -> anyhow::Result<()> {
        match piece {
            StatePiece::Bytes(bytes) | StatePiece::Manifest(bytes) | StatePiece::ManifestPatch(bytes) => {
                self.admit_bytes(bytes.len())
            }
            StatePiece::Entry(_)
            | StatePiece::Folder { .. }
            | StatePiece::File { .. }
            | StatePiece::Link { .. } => self.admit(NEW_ENTRY),
            StatePiece::Steps(_)
            | StatePiece::Total { .. }
            | StatePiece::End { .. }
            | StatePiece::Hole(_)
            | StatePiece::Changes
            | StatePiece::ChangedFile(_)
            | StatePiece::Kept(_)
            | StatePiece::Unchanged(_)
            | StatePiece::Removed(_) => Ok(()),
        }
    }

    /// Call this before so many bytes are written.
    pub(crate) fn admit_bytes(&mut self, count: usize) -> anyhow::Result<()> {
        self.admit(DiskAmount { bytes: count as u64, inodes: 0 })
    }

    pub(crate) fn admit(&mut self, amount: DiskAmount) -> anyhow::Result<()> {
        if amount.check_fits(self.allowance).is_ok() {
            self.allowance = self.allowance.minus(amount);
            return Ok(());
        }
        let space = to_disk_space(&fstatvfs(&self.folder)?);
        let whole = space.reserve_against_copies();
        let half = DiskAmount { bytes: whole.bytes / 2, inodes: whole.inodes / 2 };
        let room = space.room_above(if self.is_update { half } else { whole });
        if amount.bytes > room.bytes {
            return Err(NoRoom::OutOfBytes.into());
        }
        if amount.inodes > room.inodes {
            return Err(NoRoom::OutOfInodes.into());
        }
        self.allowance = room.minus(amount).least(UNMEASURED);
        Ok(())
    }
}
