//! What a node reports of the room on its host: how full its disks are, what fills them, and whether memory runs out.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::ServiceName;
use crate::spec::ContainerEngine;
use crate::units::{BootMs, MemoryMib, Millis};

/// With this variable set to 1, a node reports its disks but gives no early warning of them or of memory. It is for demos
/// and tests, whose machine is filled by other work.
pub const NO_ROOM_WARNINGS_VARIABLE: &str = "QUORATE_NO_ROOM_WARNINGS";

/// Memory has to be scarce for this long before a warning begins, and ample for this long before it ends.
const MEMORY_PATIENCE: Millis = Millis(300_000);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostRoom {
    /// The disk of the data directory comes first.
    pub disks: Vec<DiskFill>,
    /// The largest users of the disks that are low, largest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<DiskUser>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemoryShortage>,
    /// Why the writes to the disk with the state folders are not traced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub untraced: Option<String>,
}

impl HostRoom {
    /// True if the reports differ at most in figures that change all the time.
    pub fn is_same_status(&self, other: &Self) -> bool {
        let warning = |disk: &DiskFill| disk.is_low().then_some((disk.used_percent, disk.inodes_percent));
        (&self.users, &self.memory, &self.untraced) == (&other.users, &other.memory, &other.untraced)
            && self.disks.iter().map(warning).eq(other.disks.iter().map(warning))
    }
}

/// How full a file system is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DiskFill {
    /// The data directory, the state disk, or the folder of a container engine.
    pub path: String,
    /// The used share of its space, as `df` shows it.
    pub used_percent: u8,
    /// The used share of its inodes.
    pub inodes_percent: u8,
    pub free_mib: MemoryMib,
    /// The time until space or inodes run out, if their use has a trend.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full_in_ms: Option<u64>,
    /// True while the node warns of its space.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub low_space: bool,
    /// True while the node warns of its inodes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub low_inodes: bool,
}

impl DiskFill {
    pub fn is_low(&self) -> bool {
        self.low_space || self.low_inodes
    }

    /// True if the number of files matters on this disk, and not their size.
    pub fn counts_files(&self) -> bool {
        self.low_inodes && !self.low_space
    }

    /// The used share of space or of inodes, whichever is higher.
    pub fn highest_percent(&self) -> u8 {
        self.used_percent.max(self.inodes_percent)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskUser {
    /// The [`DiskFill::path`] of its disk.
    pub disk: String,
    pub content: DiskContent,
    /// True if the amount is a number of files, and not of bytes.
    pub counts_files: bool,
    pub amount: u64,
}

/// What takes room on a disk. A node that meets an unknown variant drops all extras of the report, so a new one needs a level.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskContent {
    Data(ServiceName),
    StandbyCopies,
    PutAside,
    ServiceLogs,
    SystemLogs,
    Images(ContainerEngine),
    BuildCache,
    /// What containers have written outside state folders: their own layers, and the engine's volumes.
    Containers(ContainerEngine),
    Other,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryShortage {
    /// True if little memory has been available for minutes.
    pub is_lasting: bool,
    /// The last program that the kernel has killed within an hour because the whole host had no memory.
    pub killed: Option<String>,
    /// The processes with the most resident memory, largest first.
    pub largest: Vec<(String, MemoryMib)>,
}

/// Decides whether a host has been short of memory for long enough to warn.
#[derive(Debug, Default)]
pub struct MemoryGauge {
    is_low: bool,
    /// Since when all measurements have contradicted `is_low`.
    turning_since: Option<BootMs>,
}

impl MemoryGauge {
    /// Takes a measurement into account, and returns true while the warning stands.
    pub fn observe(&mut self, available: MemoryMib, total: MemoryMib, now: BootMs) -> bool {
        let scarce = (total.0 / 20).min(1_024);
        let limit = if self.is_low { 2 * scarce } else { scarce };
        let is_low = available.0 < limit;
        if is_low == self.is_low
            || now.duration_since(*self.turning_since.get_or_insert(now)) >= MEMORY_PATIENCE
        {
            *self = Self { is_low, turning_since: None };
        }
        self.is_low
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_change_of_memory_begins_or_ends_a_warning() {
        let mut gauge = MemoryGauge::default();
        for (minute, available, is_low) in [
            (0, 100, false),
            (4, 900, false),
            (5, 100, false),
            (9, 100, false),
            (10, 100, true),
            (11, 300, true),
            (20, 300, true),
            (21, 900, true),
            (26, 900, false),
        ] {
            let seen = gauge.observe(MemoryMib(available), MemoryMib(4_000), BootMs(minute * 60_000));
            assert_eq!(seen, is_low, "minute {minute}");
        }
    }
}
