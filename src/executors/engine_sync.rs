//! Manages instances that an engine runs. Each run is admitted by the guard, prepared and started. From then on, the
//! guard's runs are regularly synced with the engine's. An engine that hangs delays only its own instances.
//!
//! An engine knows nothing of leases or tokens, so these rules keep it from running an exclusive instance that the
//! guard does not control:
//!
//! - The node may lose its lease or crash during a start. The guard admits the run, and holds its deadline, before the
//!   engine is asked to do anything.
//! - A start that failed or timed out may still take effect. Once a launch was attempted, the run is reported as not
//!   started only after the engine has confirmed its removal.
//! - A run may be ordered to stop while it starts. A run that starts paused is released only once the guard reports it
//!   as running.
//! - The engine may have a run that the guard has closed or never admitted. Each sync removes such runs.
//! - The engine may stop responding. The sync is then skipped, so its silence never counts as the end of a run. A start
//!   waits for the engine's return, or until the guard cancels it.
//!
//! The control group that the guard admits is the parent of whatever the engine creates. So the guard can freeze and
//! kill a run without asking the engine, and a start that comes too late arrives frozen. If an engine cannot use such a
//! group, as with rootless engines and units of the host, the whole node stops being armed before the start. That is
//! coarse, but safe.
//!
//! A run is over when its group is empty, and the engine only says how it ended. While an engine does not answer, its
//! instances stay `running` if their processes can be seen, and new instances are placed elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_host::layout::instance_variables;
use quorate_host::ports::{
    EngineRun, EngineRunEnd, EngineRunExit, EngineRunStage, ExecutorError, RunEnvironment, RunId,
};
use quorate_host::system::boot_now;
use quorate_host::ticks::aligned_interval;
use quorate_model::effect::{StartInstance, StopInstance};
use quorate_model::observation::{InstancePhase, InstanceReport};
use quorate_model::spec::Workload;
use quorate_model::units::Millis;
use tokio::time::{Instant, timeout};

use crate::dead_containers::remove_if_dead;
use crate::engine::TrackedEngine;
use crate::engine_watch::{EngineWork, REPLY_TIMEOUT, mark_unavailable, outlast_outages, survey_engine};
use crate::instances::InstancesShared;
use crate::inventory::InstanceInventory;
use crate::log_collector::LogCollector;

/// The interval between syncs while nothing changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long an engine that answers may take to start a run.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(60);
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between syncs with an engine that runs none of this node's instances.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How long an engine may take to report an image's stop signal.
const STOP_SIGNAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the last output of a run.
const LAST_LOGS_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts a run in an engine, after the guard has admitted the run and holds its deadline.
pub(super) async fn start_run(
    shared: &Arc<InstancesShared>,
    engine: &TrackedEngine,
    start: StartInstance,
) -> Result<(), ExecutorError> {
    let run = RunId::of_start(&start);
    let fact = engine.check_usable().map_err(|why| {
        let kind = engine.kind();
        ExecutorError::Failed(format!("{}: {kind} is unavailable: {}; {}", start.id, why.why, why.remedy))
    })?;
    let mut placement = engine.executor.cgroup_placement(&fact, &start);
    if !shared.lock_inventory().can_make_cgroups() && placement.no_cgroup_reason.is_none() {
        placement.no_cgroup_reason = Some("no control groups can be made on this host".to_owned());
    }
    let _starting = StartInProgress::register(shared, engine, &run);
    let Some(admitted) = shared.guard.admit_run(start.clone(), placement).await? else {
        return Ok(());
    };
    shared.refresh_inventory().await;
    let environment = RunEnvironment {
        owner: shared.owner.clone(),
        variables: instance_variables(&shared.layout, &shared.node, &start),
        instance_folder: shared.layout.instance_dir(&start.id.slot),
        state_folder: shared.layout.state_dir(&start.id.slot, start.spec.state.dir.as_deref()),
        log_folder: shared.layout.logs_dir(&start.id.slot),
        cgroup: admitted.cgroup,
        migration: start.state_from,
    };
    let prepared = tokio::select! {
        prepared = prepare_start(shared, engine, &start, &environment) => prepared,
        why = wait_for_cancellation(shared, &run) => Err(why),
    };
    if let Err(why) = prepared {
        // Nothing was launched, so there is no need to ask the engine, which may be down, to remove anything.
        shared.lock_inventory().failed_starts.insert(run.clone(), why.clone());
        report_not_started(shared, &run, why.clone()).await;
        return Err(ExecutorError::Failed(format!("{}: {why}", start.id)));
    }
    let outcome = tokio::select! {
        outcome = launch_run(shared, engine, &start, &environment) => outcome,
        why = wait_for_cancellation(shared, &run) => Err(why),
    };
    let outcome = match outcome {
        Ok(Some(pid)) => match shared.guard.report_engine_started(run.clone(), pid).await {
            // If the guard is being replaced, the next sync reports the start to the new guard.
            Ok(()) | Err(ExecutorError::GuardUnavailable(_)) => Ok(()),
            Err(error) => Err(error.to_string()),
        },
        // The run exited immediately. The next sync finds out how.
        Ok(None) => Ok(()),
        Err(why) => Err(why),
    };
    match outcome {
        Ok(()) => {
            start_log_collector(shared, engine, &run);
            shared.refresh_inventory().await;
            let report =
                shared.lock_inventory().slots.get(&run.instance.slot).and_then(|slot| slot.instance.clone());
            if report
                .is_some_and(|report| is_report_of(&report, &run) && report.phase == InstancePhase::Running)
            {
                release_run(shared, engine, &run).await;
            }
            Ok(())
        }
        Err(why) => {
            abandon_start(shared, engine, &run, why.clone()).await;
            Err(ExecutorError::Failed(format!("{}: {why}", start.id)))
        }
    }
}

/// Returns `stop` with the stop signal of the instance's image, if the service does not specify a signal.
pub(super) async fn choose_stop_signal(shared: &InstancesShared, stop: StopInstance) -> StopInstance {
    let running = {
        let inventory = shared.lock_inventory();
        let instance = inventory.slots.get(&stop.slot).and_then(|slot| slot.instance.as_ref());
        let start = instance.and_then(|instance| inventory.starts.get(&instance.id));
        start.filter(|start| start.spec.takes_stop_signal_of_image() && stop.grace > Millis(0)).and_then(
            |start| {
                let run = RunId { instance: start.id.clone(), restart: instance?.restarts };
                Some((run, start.spec.workload.executor_kind()))
            },
        )
    };
    let Some((run, kind)) = running else { return stop };
    let Some(engine) = shared.engines.iter().find(|engine| engine.kind() == kind) else { return stop };
    // An unresponsive engine must not hold up the stop.
    let image_signal =
        timeout(STOP_SIGNAL_TIMEOUT, engine.executor.image_stop_signal(&shared.owner, &run)).await;
    let signal = image_signal.ok().flatten().unwrap_or(stop.signal);
    StopInstance { signal, ..stop }
}

/// Prepares a start. There is no timeout, because pulling an image can take long.
async fn prepare_start(
    shared: &Arc<InstancesShared>,
    engine: &TrackedEngine,
    start: &StartInstance,
    environment: &RunEnvironment,
) -> Result<(), String> {
    let run = RunId::of_start(start);
    let report_progress = |progress: String| {
        shared.lock_inventory().starts_in_progress.insert(run.clone(), progress);
        shared.notify_change();
    };
    let prepare = || async {
        engine.executor.prepare_start(start, &report_progress).await?;
        engine.executor.prepare_storage(start, environment, &report_progress).await
    };
    outlast_outages(shared, engine, prepare).await
}

async fn launch_run(
    shared: &InstancesShared,
    engine: &TrackedEngine,
    start: &StartInstance,
    environment: &RunEnvironment,
) -> Result<Option<u32>, String> {
    let attempt = || engine.executor.launch_run(start, environment);
    let launch = async {
        match start.spec.workload {
            // A container is named after its run, so a second attempt finds what the first one has started.
            Workload::Container(_) => outlast_outages(shared, engine, attempt).await,
            Workload::Process(_) | Workload::Unit(_) | Workload::Machine(_) => attempt().await,
        }
    };
    let work = EngineWork::begin(shared, engine);
    tokio::select! {
        launched = launch => launched,
        () = work.wait_for_timeout(LAUNCH_TIMEOUT) => {
            Err(format!("{} did not start it within {} s", engine.kind(), LAUNCH_TIMEOUT.as_secs()))
        }
    }
}

/// Releases a run that the guard reports as running; a run that is already stopping never gets here. If the release
/// fails, the next sync retries it.
async fn release_run(shared: &Arc<InstancesShared>, engine: &TrackedEngine, run: &RunId) {
    if let Ok(Err(error)) = timeout(REPLY_TIMEOUT, engine.executor.release_run(&shared.owner, run)).await {
        tracing::warn!(%run, %error, "it is held back still");
    }
}

/// Waits until the guard cancels a run, because of a stop request or an expired deadline. Returns the reason.
async fn wait_for_cancellation(shared: &Arc<InstancesShared>, run: &RunId) -> String {
    let mut changes = shared.guard.subscribe_changes();
    loop {
        let report =
            shared.lock_inventory().slots.get(&run.instance.slot).and_then(|slot| slot.instance.clone());
        if report.is_some_and(|report| is_report_of(&report, run) && report.phase == InstancePhase::Stopping)
        {
            return "called off before it ran".to_owned();
        }
        if changes.changed().await.is_err() {
            return "the node is ending".to_owned();
        }
        shared.refresh_inventory().await;
    }
}

/// Removes anything that a failed start left in the engine, then notifies the guard. If either step fails, the next
/// sync retries.
async fn abandon_start(shared: &Arc<InstancesShared>, engine: &TrackedEngine, run: &RunId, why: String) {
    shared.lock_inventory().failed_starts.insert(run.clone(), why.clone());
    if let Ok(Ok(())) = timeout(REPLY_TIMEOUT, engine.executor.remove_run(&shared.owner, run)).await {
        report_not_started(shared, run, why).await;
    }
}

async fn report_not_started(shared: &Arc<InstancesShared>, run: &RunId, why: String) {
    if shared.guard.report_engine_ended(run.clone(), EngineRunEnd::NotStarted(why)).await.is_ok() {
        shared.lock_inventory().failed_starts.remove(run);
    }
}

/// Marks a start as in progress until this value is dropped.
struct StartInProgress<'a> {
    shared: &'a Arc<InstancesShared>,
    engine: &'a TrackedEngine,
    run: RunId,
}

impl<'a> StartInProgress<'a> {
    fn register(shared: &'a Arc<InstancesShared>, engine: &'a TrackedEngine, run: &RunId) -> Self {
        shared.lock_inventory().starts_in_progress.insert(run.clone(), String::new());
        Self { shared, engine, run: run.clone() }
    }
}

impl Drop for StartInProgress<'_> {
    fn drop(&mut self) {
        self.shared.lock_inventory().starts_in_progress.remove(&self.run);
        self.engine.start_ended.notify_one();
    }
}

fn is_report_of(report: &InstanceReport, run: &RunId) -> bool {
    report.id == run.instance && report.restarts == run.restart
}

/// Syncs the guard's runs with an engine's runs, whenever either changes and at a regular interval.
pub(super) async fn sync_engine(shared: Arc<InstancesShared>, index: usize) {
    let engine = &shared.engines[index];
    let mut guard = shared.guard.subscribe_changes();
    let mut engine_changes = engine.executor.subscribe_changes();
    let mut ticks = aligned_interval(POLL_INTERVAL);
    loop {
        tokio::select! {
            changed = guard.changed() => if changed.is_err() { return },
            changed = engine_changes.changed() => if changed.is_err() { return },
            () = engine.start_ended.notified() => {}
            _ = ticks.tick() => {}
        }
        survey_if_due(&shared, engine).await;
        if engine.check_usable().is_err() || !should_sync(&shared, engine) {
            continue;
        }
        let before = expected_runs(&shared, engine);
        let asked_at = boot_now();
        let found = match timeout(REPLY_TIMEOUT, engine.executor.list_runs(&shared.owner)).await {
            Ok(Ok(found)) => found,
            Ok(Err(why)) => {
                mark_unavailable(&shared, engine, &why, asked_at);
                continue;
            }
            Err(_) => {
                let why = format!("no answer within {} s", REPLY_TIMEOUT.as_secs());
                mark_unavailable(&shared, engine, &why, asked_at);
                continue;
            }
        };
        engine.lock_status().last_listed = Some(Instant::now());
        // Query the guard after the engine. A run is admitted before it is launched, so a listed run that the guard
        // does not know afterwards is an orphan.
        if shared.refresh_inventory().await {
            sync_runs(&shared, engine, found, &before).await;
            // The engine may have a new verdict on the health of a run.
            shared.announce_reports(false);
        }
    }
}

/// True if the engine should be queried now. An engine with no instances and no leftovers is queried rarely.
fn should_sync(shared: &InstancesShared, engine: &TrackedEngine) -> bool {
    let busy = has_instances(shared, engine);
    let status = engine.lock_status();
    busy || status.has_runs || status.last_listed.is_none_or(|at| at.elapsed() >= IDLE_POLL_INTERVAL)
}

/// True if the engine has an instance of this node.
fn has_instances(shared: &InstancesShared, engine: &TrackedEngine) -> bool {
    let inventory = shared.lock_inventory();
    let is_of_engine = |id| {
        inventory.starts.get(id).is_some_and(|start| start.spec.workload.executor_kind() == engine.kind())
    };
    inventory
        .slots
        .values()
        .filter_map(|slot| slot.instance.as_ref())
        .any(|instance| is_of_engine(&instance.id))
}

/// Surveys the engine, unless the last survey is recent.
async fn survey_if_due(shared: &Arc<InstancesShared>, engine: &TrackedEngine) {
    // Survey more often if the engine is unavailable and has instances of this node.
    let interval = if engine.check_usable().is_err() && has_instances(shared, engine) {
        POLL_INTERVAL
    } else {
        SURVEY_INTERVAL
    };
    let recent = |(_, at): &(_, Instant)| at.elapsed() < interval;
    if !engine.lock_status().fact.as_ref().is_some_and(recent) {
        survey_engine(shared, engine).await;
    }
}

/// Reports the state of the engine's runs to the guard, and removes the runs that the guard does not have.
///
/// `before` holds the runs that the engine should have known when it was queried. A run that started later may be
/// missing from `found` although it exists.
async fn sync_runs(
    shared: &Arc<InstancesShared>,
    engine: &TrackedEngine,
    found: Vec<EngineRun>,
    before: &BTreeSet<RunId>,
) {
    let mut found: BTreeMap<RunId, EngineRun> =
        found.into_iter().map(|item| (item.run.clone(), item)).collect();
    let held = held_runs(shared, engine);
    for (run, item) in &held {
        let has_started = |stage: &EngineRunStage| *stage != EngineRunStage::Created;
        let known = found.get(run).is_some_and(|found| has_started(&found.stage)) || before.contains(run);
        if shared.lock_inventory().starts_in_progress.contains_key(run) || !known {
            continue;
        }
        sync_run(shared, engine, run, item, found.get(run)).await;
        if let Some(found) = found.get(run) {
            remove_if_dead(shared, engine, found).await;
        }
    }
    let is_wanted =
        |run: &RunId| held.contains_key(run) || shared.lock_inventory().starts_in_progress.contains_key(run);
    let strays: Vec<RunId> = found.keys().filter(|run| !is_wanted(run)).cloned().collect();
    for run in &strays {
        // The guard has closed this run or never admitted it. Either way, the run must not exist.
        if let Ok(Ok(())) = timeout(REPLY_TIMEOUT, engine.executor.remove_run(&shared.owner, run)).await {
            found.remove(run);
        }
    }
    {
        let mut known = engine.lock_status();
        known.has_runs = !found.is_empty();
        known.log_collectors.retain(|run, _| held.contains_key(run));
        known.dead_since.retain(|run, _| held.contains_key(run));
        known.asked_to_stop.retain(|run, _| held.contains_key(run));
    }
    let kind = engine.kind();
    let mut inventory = shared.lock_inventory();
    let InstanceInventory { engine_runs: all, starts, failed_starts: failed, stuck_runs, .. } =
        &mut *inventory;
    failed.retain(|run, _| held.contains_key(run));
    let of_kind =
        |run: &RunId| starts.get(&run.instance).is_none_or(|item| item.spec.workload.executor_kind() == kind);
    stuck_runs.retain(|run, _| !of_kind(run) || held.contains_key(run));
    all.retain(|run, _| !of_kind(run));
    all.extend(found);
}

/// One run as the guard holds it.
struct HeldRun {
    phase: InstancePhase,
    /// The run's main process; `None` until the run is known to have started.
    pid: Option<u32>,
}

fn held_runs(shared: &InstancesShared, engine: &TrackedEngine) -> BTreeMap<RunId, HeldRun> {
    let inventory = shared.lock_inventory();
    let instances = inventory.slots.values().filter_map(|slot| slot.instance.as_ref());
    let own = instances.filter(|instance| {
        let of_kind = |start: &StartInstance| start.spec.workload.executor_kind() == engine.kind();
        instance.phase.may_run() && inventory.starts.get(&instance.id).is_some_and(of_kind)
    });
    let held = |instance: &InstanceReport| HeldRun { phase: instance.phase.clone(), pid: instance.pid };
    own.map(|instance| (RunId { instance: instance.id.clone(), restart: instance.restarts }, held(instance)))
        .collect()
}

/// Like `held_runs`, but without the runs whose start is in progress.
fn expected_runs(shared: &InstancesShared, engine: &TrackedEngine) -> BTreeSet<RunId> {
    let held = held_runs(shared, engine);
    let starting = &shared.lock_inventory().starts_in_progress;
    held.into_keys().filter(|run| !starting.contains_key(run)).collect()
}

async fn sync_run(
    shared: &Arc<InstancesShared>,
    engine: &TrackedEngine,
    run: &RunId,
    one: &HeldRun,
    found: Option<&EngineRun>,
) {
    let begun = one.pid.is_some();
    match found.map(|found| &found.stage) {
        Some(EngineRunStage::Running(pid)) => {
            if one.pid != Some(*pid)
                && let Err(ExecutorError::Failed(why)) =
                    shared.guard.report_engine_started(run.clone(), *pid).await
            {
                return abandon_start(shared, engine, run, why).await;
            }
            start_log_collector(shared, engine, run);
            if one.phase == InstancePhase::Stopping && engine.should_ask_to_stop(run) {
                engine.lock_status().asked_to_stop.insert(run.clone(), Instant::now());
                let result = timeout(REPLY_TIMEOUT, engine.executor.ask_to_stop(&shared.owner, run)).await;
                if !matches!(result, Ok(Ok(()))) {
                    engine.lock_status().asked_to_stop.remove(run);
                }
            }
        }
        Some(EngineRunStage::AwaitingRelease(pid)) => match one.phase {
            // The next sync releases the run, once the guard reports it as running.
            InstancePhase::Starting => {
                if let Err(ExecutorError::Failed(why)) =
                    shared.guard.report_engine_started(run.clone(), *pid).await
                {
                    abandon_start(shared, engine, run, why).await;
                }
            }
            InstancePhase::Running => release_run(shared, engine, run).await,
            _ => abandon_start(shared, engine, run, "called off before it ran".to_owned()).await,
        },
        // An abandoned start that has only now exited. For the guard, this machine or container never ran.
        Some(EngineRunStage::Exited(_)) if shared.lock_inventory().failed_starts.contains_key(run) => {
            abandon_start(shared, engine, run, start_failure_reason(shared, run, "it was given up")).await;
        }
        Some(EngineRunStage::Exited(exit)) => {
            start_log_collector(shared, engine, run);
            let drained = engine
                .lock_status()
                .log_collectors
                .get(run)
                .map(|collector| collector.wait_for_completion(LAST_LOGS_TIMEOUT));
            if let Some(drained) = drained {
                drained.await;
            }
            let _ = shared.guard.report_engine_ended(run.clone(), EngineRunEnd::Exited(*exit)).await;
        }
        // A run that has not started may still start until it is removed.
        Some(EngineRunStage::Created) | None if !begun => {
            let why = start_failure_reason(shared, run, "its start was interrupted");
            abandon_start(shared, engine, run, why).await;
        }
        // The engine is still stopping the run.
        Some(EngineRunStage::Created) => {}
        // The run was removed from the engine. The guard accepts this report once the run's process is gone.
        None => {
            let _ = shared
                .guard
                .report_engine_ended(run.clone(), EngineRunEnd::Exited(EngineRunExit::default()))
                .await;
        }
    }
}

fn start_failure_reason(shared: &InstancesShared, run: &RunId, otherwise: &str) -> String {
    shared.lock_inventory().failed_starts.get(run).cloned().unwrap_or_else(|| otherwise.to_owned())
}

/// Starts collecting a run's output, unless a collector already exists.
fn start_log_collector(shared: &InstancesShared, engine: &TrackedEngine, run: &RunId) {
    let begin = || {
        LogCollector::start(
            engine.executor.clone(),
            &shared.owner,
            run,
            shared.layout.logs_dir(&run.instance.slot),
        )
    };
    engine.lock_status().log_collectors.entry(run.clone()).or_insert_with(begin);
}
