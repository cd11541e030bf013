//! Measures the resource usage of runs outside the guard's control groups, as the sum over all processes in a run's PID
//! namespace.

use std::collections::{BTreeMap, HashMap, HashSet};

use quorate_host::ports::{EngineRun, EngineRunStage, RunId};
use quorate_host::system::{
    MIN_CPU_INTERVAL, ProcessStat, boot_now, mean_cpu_use, process_ids, resident_kib,
};
use quorate_model::observation::InstanceUsage;
use quorate_model::units::{BootMs, CpuMillis, MemoryMib};

/// A run's CPU time at one moment, and its mean CPU usage since the previous reading.
#[derive(Clone, Copy)]
pub(super) struct CpuReading {
    at: BootMs,
    used_us: u64,
    mean: CpuMillis,
}

impl CpuReading {
    /// Returns the reading after `last`, or `last` itself until enough time has passed to measure again.
    fn follow(last: Option<Self>, now: BootMs, used_us: u64) -> Self {
        let Some(last) = last else { return Self { at: now, used_us, mean: CpuMillis(0) } };
        let passed = now.duration_since(last.at);
        if passed < MIN_CPU_INTERVAL {
            return last;
        }
        Self { at: now, used_us, mean: mean_cpu_use(used_us.saturating_sub(last.used_us), passed) }
    }
}

#[derive(Clone, Copy, Default)]
struct NamespaceTotals {
    used_us: u64,
    resident_kib: u64,
    tasks: u32,
}

/// Fills in the usage of every running run, and drops the readings of all other runs.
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
            total.used_us += stat.cpu_time_us();
            total.resident_kib += resident_kib(pid).unwrap_or(0);
            total.tasks += stat.threads;
        }
    }
    let now = boot_now();
    let earlier = std::mem::take(readings);
    for (run, namespace) in runs.iter_mut().zip(&namespaces) {
        let Some(total) = namespace.as_ref().and_then(|it| totals.get(it)) else { continue };
        let reading = CpuReading::follow(earlier.get(&run.run).copied(), now, total.used_us);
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
            let reading = CpuReading::follow(last, BootMs(*at), ticks * 10_000);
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
