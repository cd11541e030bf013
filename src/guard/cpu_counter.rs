//! A control group's counter of processor time. Opening the file costs far more than reading it again.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;

use rustix::process::{Resource, getrlimit};

/// The guard needs descriptors to kill instances, so open counters may take only the lowest sixteenth of them.
static SPARE_DESCRIPTORS: LazyLock<u64> =
    LazyLock::new(|| getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / 16);

#[derive(Debug)]
pub enum CpuCounter {
    /// `cpuacct.usage`, in nanoseconds.
    V1(File),
    /// `cpu.stat`.
    V2(File),
}

impl CpuCounter {
    pub fn may_stay_open(&self) -> bool {
        let (Self::V1(file) | Self::V2(file)) = self;
        u64::from(file.as_raw_fd().unsigned_abs()) < *SPARE_DESCRIPTORS
    }

    /// Reads the time that the group has used, in microseconds. Fails once the group has been removed.
    pub fn read_us(&self) -> Option<u64> {
        let (Self::V1(file) | Self::V2(file)) = self;
        let mut bytes = [0; 1024];
        let length = file.read_at(&mut bytes, 0).ok()?;
        let text = str::from_utf8(&bytes[..length]).ok()?;
        match self {
            Self::V1(_) => text.trim().parse::<u64>().ok().map(|nanoseconds| nanoseconds / 1_000),
            Self::V2(_) => text.lines().find_map(|line| line.strip_prefix("usage_usec "))?.parse().ok(),
        }
    }
}
