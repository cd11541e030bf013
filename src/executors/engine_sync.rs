//! Instances that an engine runs: admitted by the guard, prepared, started, and from then on compared again and again
//! with what the engine has. Runs that the guard does not have are removed; runs that neither knows to have begun are
//! reported as ended. An engine that hangs holds up only its own instances.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::effect::{StartInstance, StopInstance};
use quorate_core::observation::{InstancePhase, InstanceReport, Unavailable};
use quorate_core::units::Millis;
use tokio::time::{Instant, sleep, timeout};

use crate::executors::engine::TrackedEngine;
use crate::executors::instances::InstancesShared;
use crate::executors::inventory::InstanceInventory;
use crate::executors::log_collector::LogCollector;
use crate::layout::instance_variables;
use crate::ports::{
    EngineFact, EngineRun, EngineRunEnd, EngineRunExit, EngineRunStage, ExecutorError, RunEnvironment, RunId,
};
use crate::ticks::aligned_interval;

/// Between two comparisons while nothing happens.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long an engine may take for an answer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(4);
/// An engine that could not be used for so long, on top of the time it takes to notice, does not do what it was asked
/// to.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an engine may take to start a run.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(60);
/// Between two surveys of an engine.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// How long the first survey may take: on a busy host Podman needs some seconds for it.
const FIRST_SURVEY_TIMEOUT: Duration = Duration::from_secs(30);
/// Between two comparisons with an engine that runs nothing of this node's.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How long an engine may take to say by which signal an image is stopped.
const STOP_SIGNAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the last output of a run may take to come.
const LAST_LOGS_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts an engine's run under a deadline that the guard holds already.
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
    let mut placing = engine.executor.cgroup_placement(&fact, &start);
    if !shared.lock_inventory().can_make_cgroups() && placing.no_cgroup_reason.is_none() {
        placing.no_cgroup_reason = Some("no control groups can be made on this host".to_owned());
    }
    let _starting = StartInProgress::register(shared, &run);
    let Some(admitted) = shared.guard.admit_run(start.clone(), placing).await? else {
        return Ok(());
    };
    shared.refresh_inventory().await;
    let place = RunEnvironment {
        owner: shared.owner.clone(),
        variables: instance_variables(&shared.layout, &shared.node, &start),
        instance_folder: shared.layout.instance_dir(&start.id.slot),
        state_folder: shared.layout.state_dir(&start.id.slot, start.spec.state_dir.as_deref()),
        log_folder: shared.layout.logs_dir(&start.id.slot),
        cgroup: admitted.cgroup,
        migration: start.state_from,
    };
    let prepared = tokio::select! {
        prepared = prepare_start(shared, engine, &start) => prepared,
        why = wait_for_cancellation(shared, &run) => Err(why),
    };
    if let Err(why) = prepared {
        // Nothing has begun that the engine, which may not answer, would have to remove.
        shared.lock_inventory().failed_starts.insert(run.clone(), why.clone());
        report_not_started(shared, &run, why.clone()).await;
        return Err(ExecutorError::Failed(format!("{}: {why}", start.id)));
    }
    let outcome = tokio::select! {
        outcome = launch_run(engine, &start, &place) => outcome,
        why = wait_for_cancellation(shared, &run) => Err(why),
    };
    let outcome = match outcome {
        Ok(Some(pid)) => match shared.guard.report_engine_started(run.clone(), pid).await {
            // If the guard is replaced, the next comparison tells the new one.
            Ok(()) | Err(ExecutorError::GuardUnavailable(_)) => Ok(()),
            Err(error) => Err(error.to_string()),
        },
        // It was over at once: the next comparison finds out how.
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

/// The stop with the signal that the instance's image names, where its service leaves that open.
pub(super) async fn choose_stop_signal(shared: &InstancesShared, stop: StopInstance) -> StopInstance {
    let running = {
        let seen = shared.lock_inventory();
        let instance = seen.slots.get(&stop.slot).and_then(|slot| slot.instance.as_ref());
        let start = instance.and_then(|instance| seen.starts.get(&instance.id));
        start.filter(|start| start.spec.takes_stop_signal_of_image() && stop.grace > Millis(0)).and_then(
            |start| {
                let run = RunId { instance: start.id.clone(), restart: instance?.restarts };
                Some((run, start.spec.workload.executor_kind()))
            },
        )
    };
    let Some((run, kind)) = running else { return stop };
    let Some(engine) = shared.engines.iter().find(|engine| engine.kind() == kind) else { return stop };
    // An engine that does not answer holds up no stop.
    let asked = timeout(STOP_SIGNAL_TIMEOUT, engine.executor.image_stop_signal(&shared.owner, &run)).await;
    let signal = asked.ok().flatten().unwrap_or(stop.signal);
    StopInstance { signal, ..stop }
}

/// May take as long as the image does, but not longer than the engine answers.
async fn prepare_start(
    shared: &Arc<InstancesShared>,
    engine: &TrackedEngine,
    start: &StartInstance,
) -> Result<(), String> {
    let run = RunId::of_start(start);
    let tell = |words: String| {
        shared.lock_inventory().starts_in_progress.insert(run.clone(), words);
        shared.notify_change();
    };
    tokio::select! {
        prepared = engine.executor.prepare_start(start, &tell) => prepared,
        why = wait_for_outage(engine) => Err(format!("{} could not prepare it: {}; {}", engine.kind(), why.why, why.remedy)),
    }
}

/// Waits until an engine could not be used for long.
async fn wait_for_outage(engine: &TrackedEngine) -> Unavailable {
    let mut since = None;
    loop {
        sleep(POLL_INTERVAL).await;
        match engine.check_usable() {
            Ok(_) => since = None,
            Err(why) if since.get_or_insert_with(Instant::now).elapsed() >= UNAVAILABLE_TIMEOUT => {
                return why;
            }
            Err(_) => {}
        }
    }
}

async fn launch_run(
    engine: &TrackedEngine,
    start: &StartInstance,
    place: &RunEnvironment,
) -> Result<Option<u32>, String> {
    match timeout(LAUNCH_TIMEOUT, engine.executor.launch_run(start, place)).await {
        Ok(launched) => launched,
        Err(_) => Err(format!("{} did not start it within {} s", engine.kind(), LAUNCH_TIMEOUT.as_secs())),
    }
}

/// Releases a run that the guard has: one that is to end already never gets here. If that fails, the next comparison
/// does it.
async fn release_run(shared: &Arc<InstancesShared>, engine: &TrackedEngine, run: &RunId) {
    if let Ok(Err(error)) = timeout(REPLY_TIMEOUT, engine.executor.release_run(&shared.owner, run)).await {
        tracing::warn!(%run, %error, "it is held back still");
    }
}

/// Waits until the guard no longer expects a run: it was told to stop, or its deadline has passed.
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

/// Removes what a failed start may have left, and tells the guard. If that fails, the next comparison does it.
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

/// Marks a start as under way here, for as long as this lives.
struct StartInProgress<'a> {
    shared: &'a Arc<InstancesShared>,
    run: RunId,
}

impl<'a> StartInProgress<'a> {
    fn register(shared: &'a Arc<InstancesShared>, run: &RunId) -> Self {
        shared.lock_inventory().starts_in_progress.insert(run.clone(), "waits for the guard".to_owned());
        Self { shared, run: run.clone() }
    }
}

impl Drop for StartInProgress<'_> {
    fn drop(&mut self) {
        self.shared.lock_inventory().starts_in_progress.remove(&self.run);
    }
}

fn is_report_of(report: &InstanceReport, run: &RunId) -> bool {
    report.id == run.instance && report.restarts == run.restart
}

/// Compares the guard's runs with an engine's, whenever either of them changed.
pub(super) async fn sync_engine(shared: Arc<InstancesShared>, at: usize) {
    let engine = &shared.engines[at];
    let (mut guard, mut own) = (shared.guard.subscribe_changes(), engine.executor.subscribe_changes());
    let mut round = aligned_interval(POLL_INTERVAL);
    loop {
        tokio::select! {
            changed = guard.changed() => if changed.is_err() { return },
            changed = own.changed() => if changed.is_err() { return },
            _ = round.tick() => {}
        }
        survey_if_due(&shared, engine).await;
        if engine.check_usable().is_err() || !should_sync(&shared, engine) {
            continue;
        }
        let before = expected_runs(&shared, engine);
        let found = match timeout(REPLY_TIMEOUT, engine.executor.list_runs(&shared.owner)).await {
            Ok(Ok(found)) => found,
            Ok(Err(why)) => {
                mark_unavailable(&shared, engine, why);
                continue;
            }
            Err(_) => {
                mark_unavailable(&shared, engine, format!("no answer within {} s", REPLY_TIMEOUT.as_secs()));
                continue;
            }
        };
        engine.lock_status().last_listed = Some(Instant::now());
        // The guard is asked after the engine: a run that it does not know then has no owner.
        if shared.refresh_inventory().await {
            sync_runs(&shared, engine, found, &before).await;
        }
    }
}

/// Can anything have changed with this engine? If not, it is seldom asked.
fn should_sync(shared: &InstancesShared, engine: &TrackedEngine) -> bool {
    let busy = has_instances(shared, engine);
    let known = engine.lock_status();
    busy || known.has_leftovers || known.last_listed.is_none_or(|at| at.elapsed() >= IDLE_POLL_INTERVAL)
}

/// Does the engine have an instance of this node's?
fn has_instances(shared: &InstancesShared, engine: &TrackedEngine) -> bool {
    let seen = shared.lock_inventory();
    let own =
        |id| seen.starts.get(id).is_some_and(|start| start.spec.workload.executor_kind() == engine.kind());
    seen.slots.values().filter_map(|slot| slot.instance.as_ref()).any(|one| own(&one.id))
}

/// Surveys the engine, unless that was done lately.
async fn survey_if_due(shared: &Arc<InstancesShared>, engine: &TrackedEngine) {
    // An engine that has instances of this node's and does not answer is asked more often.
    let pause = if engine.check_usable().is_err() && has_instances(shared, engine) {
        POLL_INTERVAL
    } else {
        SURVEY_INTERVAL
    };
    let recent = |(_, at): &(_, Instant)| at.elapsed() < pause;
    if engine.lock_status().fact.as_ref().is_some_and(recent) {
        return;
    }
    let patience = if engine.check_usable().is_ok() { REPLY_TIMEOUT } else { FIRST_SURVEY_TIMEOUT };
    let fact = match timeout(patience, engine.executor.survey_engine()).await {
        Ok(fact) => fact,
        Err(_) => Err(explain_silence(engine, &format!("no answer within {} s", patience.as_secs()))),
    };
    update_fact(shared, engine, fact);
}

/// Notes that an engine that was usable does not answer now.
fn mark_unavailable(shared: &Arc<InstancesShared>, engine: &TrackedEngine, why: String) {
    update_fact(shared, engine, Err(explain_silence(engine, &why)));
}

fn explain_silence(engine: &TrackedEngine, why: &str) -> Unavailable {
    let kind = engine.kind();
    Unavailable {
        why: format!("it does not answer: {why}"),
        remedy: format!("look after {kind} on this node; what it runs is held by the guard meanwhile"),
    }
}

fn update_fact(shared: &Arc<InstancesShared>, engine: &TrackedEngine, fact: Result<EngineFact, Unavailable>) {
    let kind = engine.kind();
    let changed = {
        let mut known = engine.lock_status();
        let changed = known.fact.as_ref().is_none_or(|(old, _)| *old != fact);
        known.fact = Some((fact.clone(), Instant::now()));
        changed
    };
    match fact {
        Ok(_) => drop(shared.lock_inventory().unavailable_engines.remove(&kind)),
        Err(why) => drop(
            shared
                .lock_inventory()
                .unavailable_engines
                .insert(kind, format!("{kind} cannot be asked: {}", why.why)),
        ),
    }
    if changed {
        shared.notify_change();
    }
}

/// Tells the guard what the engine's runs do, and removes the runs that the guard does not have.
///
/// `before` are the runs that the engine had to know when it was asked: one that began since is missing in its answer
/// without being gone.
async fn sync_runs(
    shared: &Arc<InstancesShared>,
    engine: &TrackedEngine,
    found: Vec<EngineRun>,
    before: &BTreeSet<RunId>,
) {
    let mut found: BTreeMap<RunId, EngineRun> = found.into_iter().map(|one| (one.run.clone(), one)).collect();
    let held = held_runs(shared, engine);
    for (run, one) in &held {
        let told = |stage: &EngineRunStage| *stage != EngineRunStage::Created;
        let known = found.get(run).is_some_and(|found| told(&found.stage)) || before.contains(run);
        if shared.lock_inventory().starts_in_progress.contains_key(run) || !known {
            continue;
        }
        sync_run(shared, engine, run, one, found.get(run)).await;
    }
    let stays =
        |run: &RunId| held.contains_key(run) || shared.lock_inventory().starts_in_progress.contains_key(run);
    let strays: Vec<RunId> = found.keys().filter(|run| !stays(run)).cloned().collect();
    for run in &strays {
        // The guard has closed the run, or never had it: either way it may not exist.
        if let Ok(Ok(())) = timeout(REPLY_TIMEOUT, engine.executor.remove_run(&shared.owner, run)).await {
            found.remove(run);
        }
    }
    {
        let mut known = engine.lock_status();
        known.has_leftovers = found.keys().any(|run| !held.contains_key(run));
        known.log_collectors.retain(|run, _| held.contains_key(run));
        known.asked_to_stop.retain(|run| held.contains_key(run));
    }
    let kind = engine.kind();
    let mut seen = shared.lock_inventory();
    let InstanceInventory { engine_runs: all, starts, failed_starts: failed, .. } = &mut *seen;
    failed.retain(|run, _| held.contains_key(run));
    let of_kind =
        |run: &RunId| starts.get(&run.instance).is_none_or(|one| one.spec.workload.executor_kind() == kind);
    all.retain(|run, _| !of_kind(run));
    all.extend(found);
}

/// One run as the guard holds it.
struct HeldRun {
    phase: InstancePhase,
    /// Its main process; none before it is known to have begun.
    pid: Option<u32>,
}

/// The runs that the guard holds for this engine.
fn held_runs(shared: &InstancesShared, engine: &TrackedEngine) -> BTreeMap<RunId, HeldRun> {
    let seen = shared.lock_inventory();
    let instances = seen.slots.values().filter_map(|slot| slot.instance.as_ref());
    let own = instances.filter(|one| {
        let of_kind = |start: &StartInstance| start.spec.workload.executor_kind() == engine.kind();
        one.phase.may_run() && seen.starts.get(&one.id).is_some_and(of_kind)
    });
    let held = |one: &InstanceReport| HeldRun { phase: one.phase.clone(), pid: one.pid };
    own.map(|one| (RunId { instance: one.id.clone(), restart: one.restarts }, held(one))).collect()
}

/// The same without those whose start is under way.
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
            if one.phase == InstancePhase::Stopping && !engine.lock_status().asked_to_stop.contains(run) {
                engine.lock_status().asked_to_stop.push(run.clone());
                let asked = timeout(REPLY_TIMEOUT, engine.executor.ask_to_stop(&shared.owner, run)).await;
                if !matches!(asked, Ok(Ok(()))) {
                    engine.lock_status().asked_to_stop.retain(|one| one != run);
                }
            }
        }
        Some(EngineRunStage::AwaitingRelease(pid)) => match one.phase {
            // The next comparison releases it, once the guard says that it runs.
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
        // A start that was given up and has ended only now: its machine or container never ran for the guard.
        Some(EngineRunStage::Exited(_)) if shared.lock_inventory().failed_starts.contains_key(run) => {
            abandon_start(shared, engine, run, start_failure_reason(shared, run, "it was given up")).await;
        }
        Some(EngineRunStage::Exited(exit)) => {
            start_log_collector(shared, engine, run);
            let drained = engine
                .lock_status()
                .log_collectors
                .get(run)
                .map(|pump| pump.wait_for_completion(LAST_LOGS_TIMEOUT));
            if let Some(drained) = drained {
                drained.await;
            }
            let _ = shared.guard.report_engine_ended(run.clone(), EngineRunEnd::Exited(*exit)).await;
        }
        // What never began may still begin, until it is removed.
        Some(EngineRunStage::Created) | None if !begun => {
            let why = start_failure_reason(shared, run, "its start was interrupted");
            abandon_start(shared, engine, run, why).await;
        }
        // The engine is still ending it.
        Some(EngineRunStage::Created) => {}
        // Somebody removed it. The guard believes that once its process is gone.
        None => {
            let _ = shared
                .guard
                .report_engine_ended(run.clone(), EngineRunEnd::Exited(EngineRunExit::default()))
                .await;
        }
    }
}

/// Why a start failed, if that is known.
fn start_failure_reason(shared: &InstancesShared, run: &RunId, otherwise: &str) -> String {
    shared.lock_inventory().failed_starts.get(run).cloned().unwrap_or_else(|| otherwise.to_owned())
}

/// Collects a run's output, if nobody does so already.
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
