//! Measures the CPU usage of a process over an interval.

use std::time::Instant;

use anyhow::Context;
use quorate_host::system::ProcessStat;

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

    /// The CPU usage in percent of one core. A second has 100 clock ticks, so ticks per second equal percent.
    pub(super) fn read_percent(&self) -> anyhow::Result<f64> {
        Ok(read_ticks(self.pid)?.saturating_sub(self.ticks) as f64 / self.began.elapsed().as_secs_f64())
    }
}
