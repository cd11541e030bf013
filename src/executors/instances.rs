//! All instances on this node. Native processes run under the guard; other instances run under their engine while the
//! guard holds the deadline. This module lists what runs, probes its health, and delegates starts and stops.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_host::layout::{CgroupNames, DataLayout, guard_name};
use quorate_host::lock::lock;
use quorate_host::ports::{
    Executor, ExecutorError, Guard, ImageStore, InstanceLogChunk, InstanceLogQuery, RunId,
};
use quorate_host::system::{ProcessStat, boot_now};
use quorate_host::ticks::aligned_interval;
use quorate_model::effect::{StartInstance, StopInstance};
use quorate_model::file_trials::FilesReport;
use quorate_model::front::FrontProblem;
use quorate_model::ids::{InstanceId, NodeId, SlotId};
use quorate_model::observation::{
    ExecutorFact, InstancePhase, InstanceReport, SlotReport, Unavailable, UnitFinding,
};
use quorate_model::primary::MemberOrder;
use quorate_model::spec::{
    ContainerEngine, ExecutorKind, HealthCheck, RestartWhen, ServiceSpec, UnitSource, UnitWorkload, Workload,
};
use quorate_model::units::{BootMs, Millis};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::engine::TrackedEngine;
use crate::certificate_watch::watch_certificates;
use crate::engine_watch::EngineWork;
use crate::first_answer::FirstRequest;
use crate::health_probe::{ProbeTarget, probe_health};
use crate::health_tracker::HealthTracker;
use crate::inventory::{
    AwaitedAnswer, HealthCheckTask, InstanceInventory, ObservedRun, strip_volatile_fields,
};
use crate::last_output::{read_last_lines, read_log_end};
use crate::port_listeners::{InstanceProcesses, ListenerSearch};
use crate::shared_query::SharedQuery;
use crate::{addresses, engine_sync, state_watch};

/// How often the guard is polled for resource usage while nothing changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new node process waits for the first probes. Its lease runs out meanwhile, so slow probes are not awaited.
const FIRST_PROBE_WAIT: Duration = Duration::from_millis(400);
/// Stands for "no timeout": longer than any wait in this module.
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
    /// Distinguishes this node's instances from all others in the same engine.
    pub(super) owner: String,
    /// How long an instance must run before it counts as healthy, unless its service sets its own value.
    min_uptime: Millis,
    created_at: BootMs,
    pub(super) engines: Vec<TrackedEngine>,
    pub(super) secret_reader: tokio::sync::SetOnce<addresses::SecretReader>,
    inventory: Mutex<InstanceInventory>,
    changes: watch::Sender<u64>,
    refreshes: SharedQuery,
}

impl Instances {
    /// Creates the instance manager for this guard and these engines. An instance counts as healthy only after running
    /// for `min_uptime`, unless its service sets its own value. Must be called on a runtime; the background tasks run
    /// there until this value is dropped.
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
            created_at: boot_now(),
            engines: engines.into_iter().map(TrackedEngine::new).collect(),
            secret_reader: tokio::sync::SetOnce::new(),
            inventory: Mutex::default(),
            changes: watch::Sender::new(0),
            refreshes: SharedQuery::default(),
        });
        let mut tasks = vec![AbortOnDropHandle::new(tokio::spawn(shared.clone().poll_guard()))];
        tasks.push(AbortOnDropHandle::new(tokio::spawn(state_watch::watch_state_folders(shared.clone()))));
        // Before the first report, which would otherwise say that the addresses here have to leave.
        shared.lock_inventory().networks = addresses::read_networks();
        tasks.push(AbortOnDropHandle::new(tokio::spawn(addresses::watch_networks(shared.clone()))));
        for index in 0..shared.engines.len() {
            tasks.push(AbortOnDropHandle::new(tokio::spawn(engine_sync::sync_engine(shared.clone(), index))));
        }
        Self { shared, _tasks: tasks }
    }

    /// Waits until the guard and each engine have been queried once, for at most `max_wait`. Returns false if the guard
    /// has not responded by then; an empty inventory means nothing in that case. A slower engine counts as unavailable
    /// and does not affect the result.
    pub async fn wait_for_first_survey(&self, max_wait: Duration) -> bool {
        let mut changes = self.shared.changes.subscribe();
        let has_guard_report = || self.shared.lock_inventory().updated_at.is_some();
        let is_complete =
            || has_guard_report() && self.shared.engines.iter().all(TrackedEngine::was_surveyed);
        let survey = async { while !is_complete() && changes.changed().await.is_ok() {} };
        let has_answered = timeout(max_wait, survey).await.is_ok() || has_guard_report();
        // Until its first probe, an adopted instance is reported as starting, and the catalogue leaves it out.
        let are_probed = || {
            let inventory = self.shared.lock_inventory();
            inventory
                .runs
                .values()
                .filter_map(|run| run.check.as_ref())
                .all(|check| check.tracker.was_probed())
        };
        let probes = async { while !are_probed() && changes.changed().await.is_ok() {} };
        let _late_probes_follow = timeout(FIRST_PROBE_WAIT, probes).await;
        has_answered
    }

    /// Starts an instance, or restarts it if the request's restart count is higher than the last one. This can take as
    /// long as an image pull. The result appears in the inventory.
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

    /// Stops a slot's instance and raises the slot's highest token.
    pub fn stop_instance(&self, stop: StopInstance) -> BoxFuture<'_, Result<(), ExecutorError>> {
        async move {
            let stop = engine_sync::choose_stop_signal(&self.shared, stop).await;
            let outcome = self.shared.guard.stop_instance(stop).await;
            self.shared.refresh_inventory().await;
            outcome
        }
        .boxed()
    }

    /// Stops an instance that the leader has not ordered to stop. The slot's highest token stays as it is.
    pub async fn halt_instance(&self, stop: StopInstance) -> Result<(), ExecutorError> {
        let stop = engine_sync::choose_stop_signal(&self.shared, stop).await;
        let outcome = self.shared.guard.halt_instance(stop).await;
        self.shared.refresh_inventory().await;
        outcome
    }

    /// Gives a member of a service with a primary its next duty. The answer appears in the inventory.
    pub async fn order_member(&self, order: MemberOrder) -> Result<(), ExecutorError> {
        let outcome = self.shared.guard.order_member(order).await;
        self.shared.refresh_inventory().await;
        outcome
    }

    pub async fn refresh(&self) {
        self.shared.refresh_inventory().await;
    }

    /// Forgets a permanently removed slot. Its stored data is set aside.
    pub fn remove_slot_folders(&self, slot: SlotId) -> BoxFuture<'_, Result<(), ExecutorError>> {
        async move {
            let outcome = self.shared.guard.remove_slot_folders(slot).await;
            self.shared.refresh_inventory().await;
            outcome
        }
        .boxed()
    }

    /// Returns the latest report of every known slot.
    pub fn list_slots(&self) -> BTreeMap<SlotId, SlotReport> {
        self.shared.lock_inventory().slot_reports(boot_now())
    }

    /// One row of `list_slots`.
    pub fn find_slot(&self, slot: &SlotId) -> Option<SlotReport> {
        let inventory = self.shared.lock_inventory();
        let mut report = inventory.slots.get(slot)?.clone();
        if let Some(instance) = &mut report.instance {
            inventory.complete_report(instance, boot_now());
        }
        Some(report)
    }

    /// Notes that these slots are frozen, so that their health checks do not fail for that.
    pub fn note_freeze(&self, slots: &BTreeSet<SlotId>, from: BootMs, until: BootMs) {
        self.shared.lock_inventory().freezes.extend(slots.iter().map(|slot| (slot.clone(), (from, until))));
    }

    /// Returns the request that started an instance.
    pub fn find_start(&self, id: &InstanceId) -> Option<StartInstance> {
        self.shared.lock_inventory().starts.get(id).cloned()
    }

    /// Reports how far a run is with its configuration files, and why one of them is not up to date.
    pub fn report_files(&self, run: &RunId, files: FilesReport, old_config: Option<String>) {
        let mut inventory = self.shared.lock_inventory();
        let Some(observed) = inventory.runs.get_mut(run) else { return };
        if observed.files != Some(files) || observed.old_config != old_config {
            (observed.files, observed.old_config) = (Some(files), old_config);
            self.shared.notify_change();
        }
    }

    /// Adds the problems of a front to its report. Returns false once the run has ended.
    pub fn report_front(&self, run: &RunId, problems: Vec<FrontProblem>) -> bool {
        let mut inventory = self.shared.lock_inventory();
        if let Some(observed) = inventory.runs.get_mut(run)
            && observed.front_problems != problems
        {
            observed.front_problems = problems;
            self.shared.notify_change();
        }
        let instance = inventory.slots.get(&run.instance.slot).and_then(|slot| slot.instance.as_ref());
        instance
            .is_some_and(|now| now.id == run.instance && now.restarts == run.restart && now.phase.may_run())
    }

    /// Returns the executors of this host, each with the reason if it is unavailable.
    pub fn executor_facts(&self) -> Vec<ExecutorFact> {
        let inventory = self.shared.lock_inventory();
        let mut process =
            inventory.process_fact.clone().unwrap_or_else(|| ExecutorFact::new(ExecutorKind::Process, ""));
        process.unavailable = inventory.guard_error.clone().map(|why| Unavailable {
            why,
            remedy: "wait: the node starts the guard again by itself; its log says why it ended".to_owned(),
        });
        drop(inventory);
        let engines = self.shared.engines.iter().map(TrackedEngine::executor_fact);
        std::iter::once(process).chain(engines).collect()
    }

    /// Keeps the networks of these containers ready, and returns the failures. An unusable engine is left alone.
    pub async fn reserve_networks(
        &self,
        engine: ContainerEngine,
        users: &[(SlotId, &ServiceSpec)],
    ) -> BTreeMap<SlotId, String> {
        let Some((store, true)) = self.find_image_store(engine) else { return BTreeMap::new() };
        store.reserve_networks(&self.shared.owner, users).await
    }

    /// Asks even if the executor is unavailable, because a node that may start no units can still see them.
    pub async fn inspect_host_unit(&self, name: &str) -> Option<UnitFinding> {
        let systemd = self.shared.engines.iter().find(|engine| engine.kind() == ExecutorKind::Systemd)?;
        systemd.executor.inspect_host_unit(name).await
    }

    /// Sets the names of services that new containers get.
    pub fn set_host_names(&self, names: &quorate_model::names::HostNames) {
        for store in self.shared.engines.iter().filter_map(|tracked| tracked.executor.image_store()) {
            store.set_host_names(names);
        }
    }

    /// Returns how a run is connected, if it is a container and its engine says so.
    pub async fn inspect_network(&self, run: &RunId) -> Option<quorate_host::ports::ContainerNetwork> {
        let start = self.find_start(&run.instance)?;
        let Workload::Container(container) = &start.spec.workload else { return None };
        let (store, _) = self.find_image_store(container.engine)?;
        store.inspect_network(&self.shared.owner, run).await.ok()?
    }

    /// Returns the images of a container engine, and whether that engine is usable now.
    pub fn find_image_store(&self, engine: ContainerEngine) -> Option<(&dyn ImageStore, bool)> {
        let tracked = self.find_container_engine(engine)?;
        Some((tracked.executor.image_store()?, tracked.check_usable().is_ok()))
    }

    /// Subscribes to a counter that increases whenever the inventory or the executor facts change. Changes in resource
    /// usage alone do not count.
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
        // Health check tasks hold the shared state that owns them. Break that cycle, or both would leak.
        self.shared.lock_inventory().runs.clear();
        self.shared.engines.iter().for_each(TrackedEngine::stop_log_collectors);
    }
}

impl InstancesShared {
    pub(super) fn lock_inventory(&self) -> MutexGuard<'_, InstanceInventory> {
        lock(&self.inventory)
    }

    pub(super) fn notify_change(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    /// Refreshes the inventory when the guard reports a change, when a run reaches its minimum uptime, and at a regular
    /// interval for resource usage.
    async fn poll_guard(self: Arc<Self>) {
        let mut changes = self.guard.subscribe_changes();
        let mut ticks = aligned_interval(POLL_INTERVAL);
        loop {
            let next_uptime = self.lock_inventory().next_uptime(boot_now()).unwrap_or(DAY);
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                () = sleep(Duration::from_millis(next_uptime.0)) => {}
                _ = ticks.tick() => {}
            }
            self.refresh_inventory().await;
        }
    }

    /// Queries the guard for its slots, runs and facts. Returns false if the slots or the runs could not be fetched.
    pub(super) async fn refresh_inventory(self: &Arc<Self>) -> bool {
        self.refreshes.run(self.query_guard()).await
    }

    async fn query_guard(self: &Arc<Self>) -> bool {
        let had_report = self.lock_inventory().updated_at.is_some();
        let listing = self.guard.list_slots().await;
        let mut answered = listing.is_ok();
        match listing {
            Ok(slots) => {
                let at = boot_now();
                if self.lock_inventory().process_fact.is_none() {
                    let facts = self.guard.executor_fact().await.ok();
                    self.lock_inventory().process_fact = facts;
                }
                answered = self.load_starts(&slots).await;
                self.read_last_outputs(&slots).await;
                let mut inventory = self.lock_inventory();
                inventory.slots = slots;
                inventory.updated_at = Some(at);
                inventory.guard_error = None;
                self.update_runs(&mut inventory, at);
            }
            Err(error) => self.lock_inventory().guard_error = Some(error.to_string()),
        }
        let has_report = self.lock_inventory().updated_at.is_some();
        self.announce_reports(had_report != has_report);
        answered
    }

    /// Notifies the subscribers of the first reports, and of any that differ from the previous ones.
    pub(super) fn announce_reports(&self, is_first: bool) {
        let mut inventory = self.lock_inventory();
        let reports = strip_volatile_fields(inventory.slot_reports(boot_now()));
        let is_new = is_first || reports != inventory.announced;
        inventory.announced = reports;
        drop(inventory);
        if is_new {
            self.notify_change();
        }
    }

    /// Reads the last output of runs that have ended since the previous refresh.
    async fn read_last_outputs(&self, slots: &BTreeMap<SlotId, SlotReport>) {
        let unread = self.lock_inventory().last_outputs.list_unread(slots);
        for run in unread {
            let lines = read_last_lines(self.guard.as_ref(), &run).await;
            self.lock_inventory().last_outputs.store(run, lines);
        }
    }

    /// Fetches missing start requests from the guard, which is the only source for them after the node restarts.
    /// Returns false if the guard had to be asked and did not respond.
    async fn load_starts(&self, slots: &BTreeMap<SlotId, SlotReport>) -> bool {
        let ids: BTreeSet<&InstanceId> =
            slots.values().filter_map(|slot| Some(&slot.instance.as_ref()?.id)).collect();
        let unknown = {
            let mut inventory = self.lock_inventory();
            let InstanceInventory { starts, starts_in_progress: starting, .. } = &mut *inventory;
            starts.retain(|id, _| ids.contains(id) || starting.keys().any(|run| run.instance == *id));
            ids.iter().any(|id| !starts.contains_key(id))
        };
        if !unknown {
            return true;
        }
        let runs = self.guard.running_starts().await;
        let is_loaded = runs.is_ok();
        let runs = runs.unwrap_or_default();
        self.lock_inventory().starts.extend(runs.into_iter().map(|start| (start.id.clone(), start)));
        is_loaded
    }

    /// Starts tracking the health of new runs, and forgets runs that have ended.
    fn update_runs(self: &Arc<Self>, inventory: &mut InstanceInventory, at: BootMs) {
        let is_running = |instance: &&InstanceReport| instance.phase == InstancePhase::Running;
        let mut runs = std::mem::take(&mut inventory.runs);
        runs.retain(|run, _| {
            let report = inventory.slots.get(&run.instance.slot).and_then(|slot| slot.instance.as_ref());
            report.filter(is_running).is_some_and(|it| it.id == run.instance && it.restarts == run.restart)
        });
        for instance in inventory.slots.values().filter_map(|slot| slot.instance.as_ref()).filter(is_running)
        {
            let run = RunId { instance: instance.id.clone(), restart: instance.restarts };
            if let Some(start) = inventory.starts.get(&instance.id).filter(|_| !runs.contains_key(&run)) {
                runs.insert(run.clone(), self.observe_run(run, instance, start, at));
            }
        }
        inventory.runs = runs;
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
        let min_uptime = start.spec.health.min_uptime.unwrap_or(self.min_uptime);
        let attached = start.spec.held_addresses().iter().filter(|address| !address.attach.is_empty());
        let attach_tasks = attached
            .map(|address| tokio::spawn(addresses::keep_attached(self.clone(), run.clone(), address.clone())))
            .map(AbortOnDropHandle::new)
            .collect();
        let certificate_task = start.spec.health.certificate_port.as_ref().and_then(|name| {
            let port = *start.spec.ports_by_name(&[]).get(name)?;
            let target = self.probe_target(run.clone(), instance, start, false);
            let watch = watch_certificates(self.clone(), target, start.spec.health.check.clone()?, port);
            Some(AbortOnDropHandle::new(tokio::spawn(watch)))
        });
        let first_request = FirstRequest::for_instance(&start.spec, begun < self.created_at).map(|request| {
            let FirstRequest { needs_answer, container_port: port, patience, .. } = request;
            let task = tokio::spawn(self.clone().await_first_answer(run.clone(), request));
            let _task = AbortOnDropHandle::new(task);
            AwaitedAnswer { deadline: at + patience, needs_answer, checked_at: OnceLock::new(), port, _task }
        });
        let check = start.spec.health.check.clone().map(|check| {
            // A run that is already this old was healthy under the previous node process, or it would have been
            // stopped.
            let was_healthy = at.duration_since(begun) > check.max_start_time();
            let target = self.probe_target(run.clone(), instance, start, was_healthy);
            let task = tokio::spawn(self.clone().run_health_check(run, target, check, begun));
            HealthCheckTask { tracker: HealthTracker::new(was_healthy), _task: AbortOnDropHandle::new(task) }
        });
        ObservedRun {
            begun,
            min_uptime,
            check,
            first_request,
            certificates: None,
            certificate_task,
            files: None,
            old_config: None,
            front_problems: Vec::new(),
            attach_notes: BTreeMap::new(),
            _attach_tasks: attach_tasks,
        }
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
        // Release 0.1 probed whichever program held the port. Tolerate that, so that an upgrade stops nothing.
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

    async fn await_first_answer(self: Arc<Self>, run: RunId, request: FirstRequest) {
        request.repeat_until_answered().await;
        if let Some(observed) = self.lock_inventory().runs.get_mut(&run) {
            observed.first_request = None;
        }
        self.notify_change();
    }

    /// Probes one run repeatedly, until its entry is removed from the inventory.
    async fn run_health_check(
        self: Arc<Self>,
        run: RunId,
        target: ProbeTarget,
        check: HealthCheck,
        begun: BootMs,
    ) {
        let kind = target.start.spec.workload.executor_kind();
        let engine = self.engines.iter().find(|it| it.kind() == kind && target.is_probed_by_engine(&check));
        loop {
            let at = Instant::now();
            let probed_at = boot_now();
            let work = engine.map(|engine| EngineWork::begin(&self, engine));
            let outcome = probe_health(&target, &check).await;
            let was_interrupted = work.is_some_and(|work| work.was_interrupted());
            let outcome = outcome.filter(|outcome| outcome.is_ok() || !was_interrupted);
            let freeze = self.lock_inventory().freezes.get(&run.instance.slot).copied();
            let frozen_for = freeze
                .map_or(0, |(from, until)| until.min(boot_now()).0.saturating_sub(from.max(probed_at).0));
            // A short freeze is no excuse, or frequent copies would hide an instance that hangs.
            let outcome = outcome.filter(|outcome| outcome.is_ok() || frozen_for <= check.timeout.0 / 2);
            // Failures during a pause would get the machine killed as soon as it continues.
            let outcome = outcome.filter(|_| !self.lock_inventory().is_paused(&run));
            let (changed, interval) = {
                let mut inventory = self.lock_inventory();
                let now = boot_now();
                let age = now.duration_since(begun) - inventory.measure_silence(kind, begun, now);
                let Some(task) = inventory.runs.get_mut(&run).and_then(|run| run.check.as_mut()) else {
                    return;
                };
                let standing = |tracker: &HealthTracker| (tracker.health(), tracker.was_probed());
                let before = standing(&task.tracker);
                if let Some(outcome) = outcome {
                    task.tracker.record_probe(&check, outcome, age);
                }
                (before != standing(&task.tracker), task.tracker.next_interval(&check, age))
            };
            if changed {
                self.notify_change();
            }
            let pause = Duration::from_millis(interval.0).saturating_sub(at.elapsed());
            sleep(pause.max(Duration::from_millis(10))).await;
        }
    }
}
