//! All instances of this node: native processes run under the guard, the others under their engine while the guard
//! holds the deadline. Lists what runs and probes its health. Starts nothing itself.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_core::effect::{StartInstance, StopInstance};
use quorate_core::ids::{InstanceId, NodeId, SlotId};
use quorate_core::observation::{ExecutorFact, InstancePhase, InstanceReport, SlotReport, Unavailable};
use quorate_core::spec::{ExecutorKind, HealthCheck, RestartWhen, UnitSource, UnitWorkload, Workload};
use quorate_core::units::{BootMs, Millis};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::engine::TrackedEngine;
use crate::executors::health_probe::{ProbeTarget, probe_health};
use crate::executors::health_tracker::HealthTracker;
use crate::executors::inventory::{HealthCheckTask, InstanceInventory, ObservedRun, strip_volatile_fields};
use crate::executors::last_output::{read_last_lines, read_log_end};
use crate::executors::port_listeners::{InstanceProcesses, ListenerSearch};
use crate::executors::{engine_sync, state_watch};
use crate::host::{ProcessStat, boot_now};
use crate::layout::{CgroupNames, DataLayout, guard_name};
use crate::ports::{Executor, ExecutorError, Guard, InstanceLogChunk, InstanceLogQuery, RunId};
use crate::ticks::aligned_interval;

/// How often the guard is asked for usage while nothing else happens.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than anything is waited for here.
const DAY: Millis = Millis(86_400_000);

/// Everything that runs on this node.
pub struct Instances {
    pub(super) shared: Arc<InstancesShared>,
    _tasks: Vec<AbortOnDropHandle<()>>,
}

pub(super) struct InstancesShared {
    pub(super) guard: Arc<dyn Guard>,
    pub(super) layout: DataLayout,
    pub(super) node: NodeId,
    /// Tells this node's instances from those of all others that an engine knows.
    pub(super) owner: String,
    /// How long an instance has to run before it counts as healthy, where its service does not say.
    min_uptime: Millis,
    pub(super) engines: Vec<TrackedEngine>,
    inventory: Mutex<InstanceInventory>,
    changes: watch::Sender<u64>,
    /// One refresh at a time, so that an older one never replaces a newer one.
    refresh_lock: tokio::sync::Mutex<()>,
}

impl Instances {
    /// The instances of this node, under this guard and these engines. One that runs for `min_uptime` counts as healthy,
    /// unless its service says otherwise. Needs a runtime, which it keeps tasks on while
    /// it lives.
    pub fn new(
        guard: Arc<dyn Guard>,
        engines: Vec<Arc<dyn Executor>>,
        layout: DataLayout,
        node: NodeId,
        min_uptime: Millis,
    ) -> Self {
        let shared = Arc::new(InstancesShared {
            guard,
            owner: guard_name(layout.root()),
            layout,
            node,
            min_uptime,
            engines: engines.into_iter().map(TrackedEngine::new).collect(),
            inventory: Mutex::default(),
            changes: watch::Sender::new(0),
            refresh_lock: tokio::sync::Mutex::default(),
        });
        let mut keeping = vec![AbortOnDropHandle::new(tokio::spawn(shared.clone().poll_guard()))];
        keeping.push(AbortOnDropHandle::new(tokio::spawn(state_watch::watch_state_folders(shared.clone()))));
        for at in 0..shared.engines.len() {
            keeping.push(AbortOnDropHandle::new(tokio::spawn(engine_sync::sync_engine(shared.clone(), at))));
        }
        Self { shared, _tasks: keeping }
    }

    /// Waits until the guard, and each engine, was asked once. False if the guard has not answered by then: without it
    /// an empty inventory means nothing. An engine that takes longer counts as unavailable, and holds up nothing.
    pub async fn wait_for_first_survey(&self, patience: Duration) -> bool {
        let mut changes = self.shared.changes.subscribe();
        let told = || self.shared.lock_inventory().updated_at.is_some();
        let all = || told() && self.shared.engines.iter().all(TrackedEngine::was_surveyed);
        let asked = async { while !all() && changes.changed().await.is_ok() {} };
        timeout(patience, asked).await.is_ok() || told()
    }

    /// Starts an instance, or starts it again if its restart is higher than its last. May take as long as pulling an
    /// image does; the result is in the inventory.
    pub fn start_instance(&self, start: StartInstance) -> BoxFuture<'_, Result<(), ExecutorError>> {
        async move {
            let kind = start.spec.workload.executor_kind();
            let log_end = read_log_end(self.shared.guard.as_ref(), &start.id.slot).await;
            {
                let mut inventory = self.shared.lock_inventory();
                inventory.last_outputs.note_start(start.id.clone(), log_end);
                inventory.starts.insert(start.id.clone(), start.clone());
            }
            let outcome = if kind == ExecutorKind::Process {
                self.shared.guard.start_process(start).await
            } else {
                match self.shared.engines.iter().find(|engine| engine.kind() == kind) {
                    Some(engine) => engine_sync::start_run(&self.shared, engine, start).await,
                    None => {
                        Err(ExecutorError::Failed(format!("{}: no executor {kind} on this node", start.id)))
                    }
                }
            };
            self.shared.refresh_inventory().await;
            outcome
        }
        .boxed()
    }

    /// Ends a slot's instance and raises the slot's highest token.
    pub fn stop_instance(&self, stop: StopInstance) -> BoxFuture<'_, Result<(), ExecutorError>> {
        async move {
            let stop = engine_sync::choose_stop_signal(&self.shared, stop).await;
            let outcome = self.shared.guard.stop_instance(stop).await;
            self.shared.refresh_inventory().await;
            outcome
        }
        .boxed()
    }

    /// Asks the guard anew for what runs.
    pub async fn refresh(&self) {
        self.shared.refresh_inventory().await;
    }

    /// Forgets a slot that is gone for good; what it stored is put aside.
    pub fn remove_slot_folders(&self, slot: SlotId) -> BoxFuture<'_, Result<(), ExecutorError>> {
        async move {
            let outcome = self.shared.guard.remove_slot_folders(slot).await;
            self.shared.refresh_inventory().await;
            outcome
        }
        .boxed()
    }

    /// Every slot known, as last seen.
    pub fn list_slots(&self) -> BTreeMap<SlotId, SlotReport> {
        self.shared.lock_inventory().slot_reports(boot_now())
    }

    /// What this host can run, and why not the rest.
    pub fn executor_facts(&self) -> Vec<ExecutorFact> {
        let seen = self.shared.lock_inventory();
        let mut process = seen.process_fact.clone().unwrap_or_else(|| ExecutorFact {
            kind: ExecutorKind::Process,
            version: String::new(),
            capabilities: Vec::new(),
            unavailable: None,
        });
        process.unavailable = seen.guard_error.clone().map(|why| Unavailable {
            why,
            remedy: "wait: the node starts the guard again by itself; its log says why it ended".to_owned(),
        });
        drop(seen);
        let engines = self.shared.engines.iter().map(TrackedEngine::executor_fact);
        std::iter::once(process).chain(engines).collect()
    }

    /// Moves whenever the inventory, or what the host can run, changed in more than usage.
    pub fn subscribe_changes(&self) -> watch::Receiver<u64> {
        self.shared.changes.subscribe()
    }

    /// Reads a slot's output.
    pub fn read_logs(
        &self,
        slot: SlotId,
        query: InstanceLogQuery,
    ) -> BoxFuture<'_, Result<InstanceLogChunk, ExecutorError>> {
        self.shared.guard.read_logs(slot, query)
    }
}

impl Drop for Instances {
    fn drop(&mut self) {
        // The tasks of health checks hold what is shared; without this both would stay for good.
        self.shared.lock_inventory().runs.clear();
        self.shared.engines.iter().for_each(TrackedEngine::stop_log_collectors);
    }
}

impl InstancesShared {
    pub(super) fn lock_inventory(&self) -> MutexGuard<'_, InstanceInventory> {
        self.inventory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes those who watch for changes.
    pub(super) fn notify_change(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    /// Refreshes the inventory whenever the guard reports a change or a run has lasted long enough to count as healthy,
    /// and at each interval for the usage.
    async fn poll_guard(self: Arc<Self>) {
        let mut changes = self.guard.subscribe_changes();
        let mut round = aligned_interval(POLL_INTERVAL);
        loop {
            let next_uptime = self.lock_inventory().next_uptime(boot_now()).unwrap_or(DAY);
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                () = sleep(Duration::from_millis(next_uptime.0)) => {}
                _ = round.tick() => {}
            }
            self.refresh_inventory().await;
        }
    }

    /// Asks the guard for its slots, runs and facts. False if any of them is missing.
    pub(super) async fn refresh_inventory(self: &Arc<Self>) -> bool {
        let _one = self.refresh_lock.lock().await;
        let known = self.lock_inventory().updated_at.is_some();
        let asked = self.guard.list_slots().await;
        let mut answered = asked.is_ok();
        match asked {
            Ok(slots) => {
                let at = boot_now();
                if self.lock_inventory().process_fact.is_none() {
                    let facts = self.guard.executor_fact().await.ok();
                    self.lock_inventory().process_fact = facts;
                }
                answered = self.load_starts(&slots).await;
                self.read_last_outputs(&slots).await;
                let mut seen = self.lock_inventory();
                seen.slots = slots;
                seen.updated_at = Some(at);
                seen.guard_error = None;
                self.update_runs(&mut seen, at);
            }
            Err(error) => self.lock_inventory().guard_error = Some(error.to_string()),
        }
        let mut seen = self.lock_inventory();
        let reports = strip_volatile_fields(&seen.slot_reports(boot_now()));
        let is_new = known != seen.updated_at.is_some() || reports != seen.announced;
        seen.announced = reports;
        drop(seen);
        if is_new {
            self.notify_change();
        }
        answered
    }

    /// Reads what runs wrote that have ended since.
    async fn read_last_outputs(&self, slots: &BTreeMap<SlotId, SlotReport>) {
        let unread = self.lock_inventory().last_outputs.list_unread(slots);
        for run in unread {
            let lines = read_last_lines(self.guard.as_ref(), &run).await;
            self.lock_inventory().last_outputs.store(run, lines);
        }
    }

    /// After a restart of the node the guard is the one that knows how instances were started.
    /// False while it has not told of every one.
    async fn load_starts(&self, slots: &BTreeMap<SlotId, SlotReport>) -> bool {
        let ids: Vec<InstanceId> =
            slots.values().filter_map(|slot| Some(slot.instance.as_ref()?.id.clone())).collect();
        let unknown = {
            let mut seen = self.lock_inventory();
            let InstanceInventory { starts, starts_in_progress: starting, .. } = &mut *seen;
            starts.retain(|id, _| ids.contains(id) || starting.keys().any(|run| run.instance == *id));
            ids.iter().any(|id| !starts.contains_key(id))
        };
        if !unknown {
            return true;
        }
        let runs = self.guard.running_starts().await;
        let told = runs.is_ok();
        let runs = runs.unwrap_or_default();
        self.lock_inventory().starts.extend(runs.into_iter().map(|start| (start.id.clone(), start)));
        told
    }

    /// Follows the health of runs that have begun, and forgets those that ended.
    fn update_runs(self: &Arc<Self>, seen: &mut InstanceInventory, at: BootMs) {
        let running: Vec<&InstanceReport> = seen
            .slots
            .values()
            .filter_map(|slot| slot.instance.as_ref())
            .filter(|instance| instance.phase == InstancePhase::Running)
            .collect();
        let mut runs = std::mem::take(&mut seen.runs);
        runs.retain(|run, _| running.iter().any(|one| one.id == run.instance && one.restarts == run.restart));
        for instance in running {
            let run = RunId { instance: instance.id.clone(), restart: instance.restarts };
            if let Some(start) = seen.starts.get(&instance.id).filter(|_| !runs.contains_key(&run)) {
                runs.insert(run.clone(), self.observe_run(run, instance, start, at));
            }
        }
        seen.runs = runs;
    }

    fn observe_run(
        self: &Arc<Self>,
        run: RunId,
        instance: &InstanceReport,
        start: &StartInstance,
        at: BootMs,
    ) -> ObservedRun {
        let admitted = BootMs(at.0.saturating_sub(instance.phase_age.0));
        let process = instance.pid.and_then(ProcessStat::read).map(|stat| stat.started_at());
        let begun = process.map_or(admitted, |process| process.max(admitted).min(at));
        let min_uptime = start.spec.min_uptime.unwrap_or(self.min_uptime);
        let check = start.spec.health.clone().map(|check| {
            // Found here at this age, it was healthy for the node's process before this one, or had been ended.
            let was_healthy = at.duration_since(begun) > check.max_start_time();
            let target = self.probe_target(run.clone(), instance, start, was_healthy);
            let task = tokio::spawn(self.clone().run_health_check(run, target, check, begun));
            HealthCheckTask { tracker: HealthTracker::new(was_healthy), _task: AbortOnDropHandle::new(task) }
        });
        ObservedRun { begun, min_uptime, check }
    }

    fn probe_target(
        &self,
        run: RunId,
        instance: &InstanceReport,
        start: &StartInstance,
        was_healthy: bool,
    ) -> ProbeTarget {
        let kind = start.spec.workload.executor_kind();
        let engine = self.engines.iter().find(|engine| engine.kind() == kind);
        let names = CgroupNames::new(&self.owner);
        let mut cgroups = [false, true].map(|slice| names.cgroup_path(&start.id.slot, slice)).to_vec();
        if let Workload::Unit(UnitWorkload { source: UnitSource::Existing(unit), .. }) = &start.spec.workload
        {
            cgroups.push(unit.clone());
        }
        let variable = format!("QUORATE_INSTANCE={}", start.id);
        let processes = InstanceProcesses { main: instance.pid, cgroups, variable };
        // Release 0.1 asked whoever answered at the port. An upgrade ends nothing that runs.
        let tolerates_others = was_healthy && start.spec.restart.when != RestartWhen::Never;
        ProbeTarget {
            layout: self.layout.clone(),
            node: self.node.clone(),
            start: start.clone(),
            run,
            owner: self.owner.clone(),
            engine: engine.map(|engine| engine.executor.clone()),
            listeners: Arc::new(ListenerSearch::new(processes, tolerates_others)),
        }
    }

    /// Probes one run again and again. Ends with its entry in the inventory.
    async fn run_health_check(
        self: Arc<Self>,
        run: RunId,
        asked: ProbeTarget,
        check: HealthCheck,
        begun: BootMs,
    ) {
        loop {
            let at = Instant::now();
            let outcome = probe_health(&asked, &check).await;
            let changed = {
                let mut seen = self.lock_inventory();
                let Some(checked) = seen.runs.get_mut(&run).and_then(|run| run.check.as_mut()) else {
                    return;
                };
                let before = checked.tracker.health();
                if let Some(outcome) = outcome {
                    checked.tracker.record_probe(&check, outcome, boot_now().duration_since(begun));
                }
                before != checked.tracker.health()
            };
            if changed {
                self.notify_change();
            }
            let pause = Duration::from_millis(check.interval.0).saturating_sub(at.elapsed());
            sleep(pause.max(Duration::from_millis(10))).await;
        }
    }
}
