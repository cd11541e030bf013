//! What runs use that are in no group of the guard: the sum of every process in their process namespace.

use std::collections::{BTreeMap, HashMap, HashSet};

use quorate_core::observation::InstanceUsage;
use quorate_core::units::{BootMs, CpuMillis, MemoryMib};

use crate::host::{ProcessStat, boot_now, process_ids, resident_kib};
use crate::ports::{EngineRun, EngineRunStage, RunId};

/// The kernel counts processor time in ticks of 10 ms. Two surveys may be closer than that, and one tick between them
/// would read as several cores.
const MIN_INTERVAL_MS: u64 = 500;

/// The processor time of a run at a moment, and its mean use up to then.
#[derive(Clone, Copy)]
pub(super) struct CpuReading {
    at: BootMs,
    ticks: u64,
    mean: CpuMillis,
}

impl CpuReading {
    /// The reading that follows `last`, which stands until enough time has passed to measure anew.
    fn follow(last: Option<Self>, now: BootMs, ticks: u64) -> Self {
        let Some(last) = last else { return Self { at: now, ticks, mean: CpuMillis(0) } };
        let passed_ms = now.duration_since(last.at).0;
        if passed_ms < MIN_INTERVAL_MS {
            return last;
        }
        // Microseconds of use in a millisecond are thousandths of one core.
        let mean = ticks.saturating_sub(last.ticks) * 10_000 / passed_ms;
        Self { at: now, ticks, mean: CpuMillis(u32::try_from(mean).unwrap_or(u32::MAX)) }
    }
}

#[derive(Clone, Copy, Default)]
struct NamespaceTotals {
    ticks: u64,
    resident_kib: u64,
    tasks: u32,
}

/// Fills in the usage of every run that runs, and keeps the readings of those alone.
pub(super) fn fill_usage(runs: &mut [EngineRun], readings: &mut BTreeMap<RunId, CpuReading>) {
    let namespace_of = |pid: u32| std::fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
    let namespaces: Vec<_> = runs
        .iter()
        .map(|run| match run.stage {
            EngineRunStage::Running(pid) => namespace_of(pid),
            EngineRunStage::Created | EngineRunStage::AwaitingRelease(_) | EngineRunStage::Exited(_) => None,
        })
        .collect();
    let wanted: HashSet<_> = namespaces.iter().flatten().collect();
    let mut totals: HashMap<_, NamespaceTotals> = HashMap::new();
    if !wanted.is_empty() {
        for pid in process_ids() {
            let Some(namespace) = namespace_of(pid).filter(|it| wanted.contains(it)) else { continue };
            let Some(stat) = ProcessStat::read(pid) else { continue };
            let total = totals.entry(namespace).or_default();
            total.ticks += stat.cpu_ticks;
            total.resident_kib += resident_kib(pid).unwrap_or(0);
            total.tasks += stat.threads;
        }
    }
    let now = boot_now();
    let earlier = std::mem::take(readings);
    for (run, namespace) in runs.iter_mut().zip(&namespaces) {
        let Some(total) = namespace.as_ref().and_then(|it| totals.get(it)) else { continue };
        let reading = CpuReading::follow(earlier.get(&run.run).copied(), now, total.ticks);
        run.usage = Some(InstanceUsage {
            cpu: reading.mean,
            memory: MemoryMib(total.resident_kib.div_ceil(1 << 10)),
            tasks: total.tasks,
            ..InstanceUsage::default()
        });
        readings.insert(run.run.clone(), reading);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn means(surveys: &[(u64, u64)]) -> Vec<u32> {
        let mut last = None;
        let mut survey = |(at, ticks): &(u64, u64)| {
            let reading = CpuReading::follow(last, BootMs(*at), *ticks);
            last = Some(reading);
            reading.mean.0
        };
        surveys.iter().map(&mut survey).collect()
    }

    #[test]
    fn a_tick_between_two_close_surveys_is_not_read_as_several_cores() {
        assert_eq!(means(&[(0, 0), (6, 1), (1_000, 100), (1_006, 101)]), [0, 0, 1_000, 1_000]);
    }

    #[test]
    fn close_surveys_add_up_to_an_interval_that_is_measured() {
        assert_eq!(means(&[(0, 0), (200, 10), (400, 20), (600, 30), (1_200, 30)]), [0, 0, 0, 500, 0]);
    }
}
