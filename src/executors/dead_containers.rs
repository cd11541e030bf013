//! Ends containers that their engine calls running although their process is gone.
//!
//! Podman learns of an exit only from the container's monitor, and never if that was killed. The guard has no control
//! group of a rootless container, so it would wait for that report for ever. A forced removal proves the end instead.

use std::time::Duration;

use quorate_host::layout::run_name;
use quorate_host::ports::{EngineRun, EngineRunStage};
use quorate_host::system::ProcessStat;
use quorate_model::spec::ExecutorKind;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use tokio::time::{Instant, timeout};

use crate::engine::TrackedEngine;
use crate::instances::InstancesShared;

/// The time that an engine gets to report the exit by itself, with its code.
const REPORT_PATIENCE: Duration = Duration::from_secs(5);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The next sync no longer finds a removed container, and reports its end.
pub(super) async fn remove_if_dead(shared: &InstancesShared, engine: &TrackedEngine, found: &EngineRun) {
    let kind = engine.kind();
    let run = &found.run;
    let EngineRunStage::Running(pid) = found.stage else { return };
    if !matches!(kind, ExecutorKind::Docker | ExecutorKind::Podman) || !is_gone(pid) {
        return;
    }
    let since = *engine.lock_status().dead_since.entry(run.clone()).or_insert_with(Instant::now);
    if since.elapsed() < REPORT_PATIENCE {
        return;
    }
    tracing::warn!(%run, pid, "{kind} has not noticed the end of this container, so it is removed by force");
    let name = run_name(&shared.owner, run);
    let why = format!(
        "its process is gone, but {kind} has yet to remove the container; if that lasts, run as the engine's account: {kind} rm -f {name}"
    );
    shared.lock_inventory().stuck_runs.insert(run.clone(), why);
    shared.notify_change();
    if let Ok(Err(error)) = timeout(REMOVAL_TIMEOUT, engine.executor.remove_run(&shared.owner, run)).await {
        tracing::warn!(%run, error, "the dead container cannot be removed");
    }
}

fn is_gone(pid: u32) -> bool {
    match ProcessStat::read(pid) {
        Some(stat) => stat.is_dead(),
        // The file is also unreadable if /proc hides other accounts, or if this process has no descriptor left.
        None => i32::try_from(pid)
            .ok()
            .and_then(Pid::from_raw)
            .is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH)),
    }
}
