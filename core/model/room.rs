//! The room for copies of state folders: how much a folder takes on a disk, and how much a node can still receive.
//!
//! A copy shares its disk with the node's log or with the data of other services. So it may use only the space above a
//! reserve, which is as large as the free space below which the disk counts as nearly full.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::disk::DiskSpace;

const MIB: u64 = 1 << 20;
/// Even half of this is more than the free space below which a small disk counts as full.
const MIN_RESERVE: DiskAmount = DiskAmount { bytes: 4 * MIB, inodes: 32 };

/// An amount of both things that a file system can run out of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DiskAmount {
    /// Allocated bytes, so the holes of a sparse file do not count.
    pub bytes: u64,
    /// Files, folders and links. A file with several names counts once.
    pub inodes: u64,
}

impl DiskAmount {
    /// The room on a file system that reports no limits.
    pub const UNLIMITED: Self = Self { bytes: u64::MAX, inodes: u64::MAX };

    /// The sum, or the largest amount if that overflows.
    pub fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            inodes: self.inodes.saturating_add(other.inodes),
        }
    }

    /// The difference, or zero where `other` is larger.
    pub fn minus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(other.bytes),
            inodes: self.inodes.saturating_sub(other.inodes),
        }
    }

    /// The smaller number of bytes, and the smaller number of inodes.
    pub fn least(self, other: Self) -> Self {
        Self { bytes: self.bytes.min(other.bytes), inodes: self.inodes.min(other.inodes) }
    }

    /// What a standby needs for a folder of this size: one complete copy, and a twentieth for the journal of an update.
    pub fn for_standby(self) -> Self {
        self.plus(Self { bytes: self.bytes / 20, inodes: 0 })
    }

    /// The part of this amount that has at most so many bytes, with its share of the inodes.
    pub fn scale_down_to(self, bytes: u64) -> Self {
        let bytes = bytes.min(self.bytes);
        let inodes = u128::from(self.inodes) * u128::from(bytes) / u128::from(self.bytes.max(1));
        Self { bytes, inodes: u64::try_from(inodes).unwrap_or(self.inodes) }
    }

    /// Checks that this amount fits into `room`.
    pub fn check_fits(self, room: Self) -> Result<(), RoomShortage> {
        if self.bytes > room.bytes {
            return Err(RoomShortage::Bytes { needed: self.bytes, left: room.bytes });
        }
        if self.inodes > room.inodes {
            return Err(RoomShortage::Inodes { needed: self.inodes, left: room.inodes });
        }
        Ok(())
    }

    fn is_close_to(self, other: Self) -> bool {
        let is_close = |one: u64, two: u64| one.abs_diff(two) <= one.min(two) / 50;
        is_close(self.bytes, other.bytes) && is_close(self.inodes, other.inodes)
    }
}

impl DiskSpace {
    /// What a new copy has to leave free.
    pub fn reserve_against_copies(&self) -> DiskAmount {
        let low = self.nearly_full_below();
        DiskAmount { bytes: low.bytes.max(MIN_RESERVE.bytes), inodes: low.inodes.max(MIN_RESERVE.inodes) }
    }

    /// The room above a reserve. The blocks that are set aside for root do not count, because services cannot use them.
    pub fn room_above(&self, reserve: DiskAmount) -> DiskAmount {
        let room = DiskAmount { bytes: self.available, inodes: self.free_inodes }.minus(reserve);
        // Btrfs, for example, creates inodes on demand and reports a total of zero.
        DiskAmount {
            bytes: if self.total == 0 { u64::MAX } else { room.bytes },
            inodes: if self.total_inodes == 0 { u64::MAX } else { room.inodes },
        }
    }

    /// With less free than this, the disk is nearly full.
    pub(crate) fn nearly_full_below(&self) -> DiskAmount {
        DiskAmount { bytes: (self.total / 10).min(1_024 * MIB), inodes: (self.total_inodes / 10).min(10_000) }
    }
}

/// A node's report of the file system into which it writes copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyRoom {
    /// The file system can be written to.
    Measured {
        /// The free space above the reserve.
        free: DiskAmount,
        /// The same after the node has erased the old copies that it keeps only for as long as there is space.
        after_erasing: DiskAmount,
    },
    /// The file system is absent or read-only. The text says which, for display.
    Unusable(String),
}

impl CopyRoom {
    /// Checks that a copy of this size fits, beside the copies for which `booked` is already promised.
    pub fn check(&self, needed: DiskAmount, booked: DiskAmount) -> Result<(), RoomShortage> {
        match self {
            Self::Measured { after_erasing, .. } => needed.check_fits(after_erasing.minus(booked)),
            Self::Unusable(why) => Err(RoomShortage::Unusable(why.clone())),
        }
    }

    /// True if the two differ by at most a fiftieth, which is not worth a new report to all nodes.
    pub fn is_close_to(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Measured { free, .. }, Self::Measured { free: other_free, .. }) => {
                free.is_close_to(*other_free) && self.most().is_close_to(other.most())
            }
            _ => self == other,
        }
    }

    /// The largest copy that fits.
    pub fn most(&self) -> DiskAmount {
        match self {
            Self::Measured { after_erasing, .. } => *after_erasing,
            Self::Unusable(_) => DiskAmount::default(),
        }
    }

    /// True if this amount fits although no old copy is erased.
    pub fn fits_without_erasing(&self, needed: DiskAmount) -> bool {
        matches!(self, Self::Measured { free, .. } if needed.check_fits(*free).is_ok())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RoomShortage {
    Bytes {
        /// What the copy takes.
        needed: u64,
        /// What is left for it.
        left: u64,
    },
    Inodes {
        /// What the copy takes.
        needed: u64,
        /// What is left for it.
        left: u64,
    },
    /// See [`CopyRoom::Unusable`].
    Unusable(String),
}

impl fmt::Display for RoomShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // Rounded apart, so that the two numbers are never equal.
            Self::Bytes { needed, left } => write!(
                f,
                "the copy needs {} MiB, and the disk has {} MiB left for copies",
                needed.div_ceil(MIB),
                left / MIB
            ),
            Self::Inodes { needed, left } => {
                write!(f, "the copy needs {needed} inodes, and the disk has {left} left for copies")
            }
            Self::Unusable(why) => f.write_str(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room_of(space: DiskSpace) -> DiskAmount {
        space.room_above(space.reserve_against_copies())
    }

    #[test]
    fn a_copy_that_takes_all_the_room_leaves_the_disk_without_a_warning() {
        for total in [100 * MIB, 5_000 * MIB, 900_000 * MIB] {
            let half = total / 2;
            let space =
                DiskSpace { total, usable: half, available: half, total_inodes: 9_000, free_inodes: 5_000 };
            let room = room_of(space);
            let left = half - room.bytes;
            let after =
                DiskSpace { usable: left, available: left, free_inodes: 5_000 - room.inodes, ..space };
            assert_eq!(after.find_shortage("/data", 0), None, "{total}");
            assert!(DiskSpace { available: left - 1, ..after }.find_shortage("/data", 0).is_some());
        }
    }

    #[test]
    fn a_limit_that_a_file_system_does_not_report_refuses_nothing() {
        assert_eq!(room_of(DiskSpace::default()), DiskAmount::UNLIMITED);
        let btrfs = DiskSpace { total: 100 * MIB, available: 50 * MIB, ..DiskSpace::default() };
        assert_eq!(room_of(btrfs), DiskAmount { bytes: 40 * MIB, inodes: u64::MAX });
    }
}
