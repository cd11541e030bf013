//! How much of a core processes take while they are watched.

use std::time::Instant;

use anyhow::Context;

use crate::host::ProcessStat;

/// The processor time of one process since a moment.
pub(super) struct CpuMeter {
    pid: u32,
    began: Instant,
    ticks: u64,
}

fn read_ticks(pid: u32) -> anyhow::Result<u64> {
    Ok(ProcessStat::read(pid).with_context(|| format!("process {pid} has ended"))?.cpu_ticks)
}

impl CpuMeter {
    pub(super) fn start(pid: u32) -> anyhow::Result<Self> {
        Ok(Self { pid, began: Instant::now(), ticks: read_ticks(pid)? })
    }

    /// In percent of one core: a second has a hundred ticks.
    pub(super) fn read_percent(&self) -> anyhow::Result<f64> {
        Ok(read_ticks(self.pid)?.saturating_sub(self.ticks) as f64 / self.began.elapsed().as_secs_f64())
    }
}
