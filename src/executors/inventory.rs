//! The latest reports on this node's instances. Combines the reports of the guard, the engines and the probes into one
//! report per slot. Does no IO.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::OnceLock;

use quorate_formats::report::{read_note, write_note};
use quorate_formats::sentences::describe_uptime_wait;
use quorate_formats::spec::RunDigest;
use quorate_host::ports::{EngineRun, RunId};
use quorate_model::address::{HostNetworks, NeighbourReport};
use quorate_model::certificates::CertificatesReport;
use quorate_model::effect::StartInstance;
use quorate_model::file_trials::FilesReport;
use quorate_model::front::FrontProblem;
use quorate_model::ids::{InstanceId, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{
    ExecutorFact, Health, InstanceDetail, InstanceNote, InstancePhase, InstanceReport, InstanceUsage,
    SlotReport,
};
use quorate_model::spec::ExecutorKind;
use quorate_model::units::{BootMs, Millis, WallMs};
use tokio_util::task::AbortOnDropHandle;

use crate::engine_outages::EngineOutages;
use crate::health_tracker::HealthTracker;
use crate::last_output::LastOutputs;

/// After this long without a report from the guard, the phase of an instance that may be running becomes unknown.
const STALE_AFTER: Millis = Millis(4_000);
/// A slow container may pass its check before the next request has found its port open.
const GRACE_AFTER_CHECK: Millis = Millis(60_000);

/// The last reports.
#[derive(Default)]
pub(super) struct InstanceInventory {
    /// The slots as the guard reported them.
    pub(super) slots: BTreeMap<SlotId, SlotReport>,
    /// When the guard reported them.
    pub(super) updated_at: Option<BootMs>,
    /// The beginning and the end of each slot's latest freeze.
    pub(super) freezes: BTreeMap<SlotId, (BootMs, BootMs)>,
    /// What the guard can do on this host.
    pub(super) process_fact: Option<ExecutorFact>,
    pub(super) networks: Option<HostNetworks>,
    pub(super) neighbours: NeighbourReport,
    /// Why the last query to the guard failed, if it did.
    pub(super) guard_error: Option<String>,
    /// The request that started each instance, where known.
    pub(super) starts: HashMap<InstanceId, StartInstance>,
    /// The health of the current runs.
    pub(super) runs: HashMap<RunId, ObservedRun>,
    /// The reports as of the last change notification.
    pub(super) announced: BTreeMap<SlotId, SlotReport>,
    /// Engine starts that are in progress, each with its progress message.
    pub(super) starts_in_progress: BTreeMap<RunId, String>,
    /// Failed starts that may have left something in their engine, each with its error.
    pub(super) failed_starts: BTreeMap<RunId, String>,
    pub(super) engine_runs: BTreeMap<RunId, EngineRun>,
    /// Dead containers that their engine does not remove, each with the cause and the remedy.
    pub(super) stuck_runs: BTreeMap<RunId, String>,
    pub(super) last_outputs: LastOutputs,
    pub(super) engine_outages: BTreeMap<ExecutorKind, EngineOutages>,
    /// The names that a front on this node should have certificates for.
    pub(super) host_names: BTreeSet<String>,
    /// Problems with the state folders of running instances.
    pub(super) state_troubles: BTreeMap<InstanceId, FolderTrouble>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FolderTrouble {
    pub(super) what: String,
    /// True if the folder is missing, or has been.
    pub(super) was_gone: bool,
}

pub(super) struct ObservedRun {
    /// When the main process started. Time spent pulling an image does not count as uptime.
    pub(super) begun: BootMs,
    pub(super) files: Option<FilesReport>,
    /// Which configuration file is not up to date, and why.
    pub(super) old_config: Option<String>,
    pub(super) front_problems: Vec<FrontProblem>,
    /// How long the run must last before it counts as healthy.
    pub(super) min_uptime: Millis,
    pub(super) check: Option<HealthCheckTask>,
    /// Present until the run has answered its first request.
    pub(super) first_request: Option<AwaitedAnswer>,
    pub(super) certificates: Option<Box<CertificatesReport>>,
    pub(super) certificate_task: Option<AbortOnDropHandle<()>>,
    /// For each address with an `attach` program: why its last call failed.
    pub(super) attach_notes: BTreeMap<std::net::IpAddr, Option<InstanceNote>>,
    pub(super) _attach_tasks: Vec<AbortOnDropHandle<()>>,
}

pub(super) struct AwaitedAnswer {
    /// Until when the run counts as starting.
    pub(super) deadline: BootMs,
    /// True if the run is unhealthy after the deadline.
    pub(super) needs_answer: bool,
    /// When the run was first healthy by its other checks.
    pub(super) checked_at: OnceLock<BootMs>,
    /// The port inside the container.
    pub(super) port: u16,
    pub(super) _task: AbortOnDropHandle<()>,
}

impl AwaitedAnswer {
    fn apply(&self, instance: &mut InstanceReport, now: BootMs) {
        let note = InstanceNote::ClosedPort(self.port);
        let checked_at = *self.checked_at.get_or_init(|| now);
        let is_overdue = now >= self.deadline && (self.needs_answer || now >= checked_at + GRACE_AFTER_CHECK);
        if is_overdue && !self.needs_answer {
            instance.notes.push(note);
            return;
        }
        // The leader waits for the node's verdict on a container without a check.
        instance.health = if is_overdue { Health::Unhealthy } else { Health::Starting };
        if is_overdue || instance.last_output().next().is_none() {
            instance.detail = InstanceDetail::Message(write_note(&note).into_owned());
        }
    }
}

pub(super) struct HealthCheckTask {
    pub(super) tracker: HealthTracker,
    pub(super) _task: AbortOnDropHandle<()>,
}

impl InstanceInventory {
    /// True if the guard can create control groups on this host.
    pub(super) fn can_make_cgroups(&self) -> bool {
        let lacks_cgroups =
            |fact: &ExecutorFact| fact.capabilities.iter().any(|capability| capability == "track:processes");
        !self.process_fact.as_ref().is_some_and(lacks_cgroups)
    }

    /// Returns the guard's latest reports, with ages advanced to `now` and merged with engine and probe results.
    pub(super) fn slot_reports(&self, now: BootMs) -> BTreeMap<SlotId, SlotReport> {
        let mut slots = self.slots.clone();
        for instance in slots.values_mut().filter_map(|slot| slot.instance.as_mut()) {
            self.complete_report(instance, now);
        }
        slots
    }

    /// Adds what the node knows to a report of the guard.
    pub(super) fn complete_report(&self, instance: &mut InstanceReport, now: BootMs) {
        let age = self.updated_at.map_or(Millis(0), |at| now.duration_since(at));
        instance.phase_age = instance.phase_age + age;
        self.correct_digest(instance);
        self.apply_engine_state(instance);
        self.last_outputs.apply(instance);
        self.apply_probe_health(instance, now);
        self.deduct_silence(instance, now);
        let trouble = self.state_troubles.get(&instance.id);
        instance.notes.extend(trouble.map(|trouble| InstanceNote::StateFolder(trouble.what.clone())));
        if age > STALE_AFTER && instance.phase.may_run() {
            let why =
                self.guard_error.clone().unwrap_or_else(|| "the guard was not asked in time".to_owned());
            instance.phase = InstancePhase::Unknown(why);
        }
    }

    /// Recomputes the spec digest. A guard from an earlier release does not know the newer spec keys, and omits them
    /// from its digest.
    fn correct_digest(&self, instance: &mut InstanceReport) {
        let start = self.starts.get(&instance.id).filter(|_| instance.spec != 0);
        if let Some(start) =
            start.filter(|start| quorate_formats::spec::required_level(&start.spec) > FeatureLevel::FIRST)
        {
            instance.spec = start.spec.run_digest();
        }
    }

    fn apply_engine_state(&self, instance: &mut InstanceReport) {
        let run = RunId { instance: instance.id.clone(), restart: instance.restarts };
        if let Some(progress) =
            self.starts_in_progress.get(&run).filter(|_| instance.phase == InstancePhase::Starting)
        {
            instance.detail = InstanceDetail::Message(progress.clone());
        }
        if let Some(found) = self.engine_runs.get(&run) {
            instance.notes.extend(found.unenforced.iter().cloned().map(read_note));
            if let Some(usage) = found.usage {
                instance.usage = usage;
            }
            if let Some((health, detail)) = &found.health {
                (instance.health, instance.detail) = (*health, InstanceDetail::Message(detail.clone()));
            }
        }
        if let Some(why) = self.stuck_runs.get(&run).filter(|_| instance.phase.may_run()) {
            instance.phase = InstancePhase::Unknown(why.clone());
        }
        let kind = self.starts.get(&instance.id).map(|start| start.spec.workload.executor_kind());
        let Some(why) = kind.and_then(|kind| self.engine_outages.get(&kind)?.present_cause()) else { return };
        // The guard observes a known process directly. Without a pid only the engine knows the phase, so the phase is
        // unknown while the engine does not respond.
        if instance.phase.may_run() && instance.pid.is_none() && !self.starts_in_progress.contains_key(&run) {
            instance.phase = InstancePhase::Unknown(why.clone());
        }
        instance.detail = InstanceDetail::Message(why.clone());
    }

    /// How much of the time from `from` to `now` this engine did not answer.
    pub(super) fn measure_silence(&self, kind: ExecutorKind, from: BootMs, now: BootMs) -> Millis {
        self.engine_outages.get(&kind).map_or(Millis(0), |outages| outages.measure_silence(from, now))
    }

    /// The leader judges a start by its age. Without its engine, an instance can neither start nor pass a check.
    fn deduct_silence(&self, instance: &mut InstanceReport, now: BootMs) {
        let is_starting = instance.phase == InstancePhase::Starting
            || (instance.phase == InstancePhase::Running && instance.health == Health::Starting);
        if let Some(start) = self.starts.get(&instance.id).filter(|_| is_starting) {
            let from = BootMs(now.0.saturating_sub(instance.phase_age.0));
            instance.phase_age =
                instance.phase_age - self.measure_silence(start.spec.workload.executor_kind(), from, now);
        }
    }

    /// True if the engine has paused this run.
    pub(super) fn is_paused(&self, run: &RunId) -> bool {
        let notes = self.engine_runs.get(run).into_iter().flat_map(|found| &found.unenforced);
        notes.cloned().map(read_note).any(|note| matches!(note, InstanceNote::Paused(_)))
    }

    fn apply_probe_health(&self, instance: &mut InstanceReport, now: BootMs) {
        let run = RunId { instance: instance.id.clone(), restart: instance.restarts };
        let Some(observed) = self.runs.get(&run) else {
            // The run has only just started, or it ended before the guard could be asked for its start request. It has
            // passed neither a check nor its minimum uptime, so a rollout must not go on because of it.
            if matches!(instance.phase, InstancePhase::Starting | InstancePhase::Running) {
                instance.health = Health::Starting;
            }
            return;
        };
        instance.notes.extend(observed.attach_notes.values().flatten().cloned());
        instance.notes.extend(observed.old_config.clone().map(InstanceNote::OldConfig));
        instance.notes.extend(observed.front_problems.iter().cloned().map(InstanceNote::Front));
        instance.files = observed.files;
        // The guard counts from its admission of the run. A pull since then must not use up the time to become healthy.
        if instance.phase == InstancePhase::Running {
            instance.phase_age = instance.phase_age.min(now.duration_since(observed.begun));
        }
        instance.certificates.clone_from(&observed.certificates);
        if let Some(task) = observed.check.as_ref().filter(|_| !instance.is_paused()) {
            instance.health = task.tracker.health();
            if !task.tracker.last_detail().is_empty() {
                instance.detail = InstanceDetail::Message(task.tracker.last_detail().to_owned());
            }
        }
        if instance.health.is_good()
            && let Some(awaited) = &observed.first_request
        {
            awaited.apply(instance, now);
        }
        if instance.health.is_good() && now.duration_since(observed.begun) < observed.min_uptime {
            instance.health = Health::Starting;
            // Prefer the previous run's last output, which is more informative.
            if instance.last_output().next().is_none() {
                instance.detail = InstanceDetail::Message(describe_uptime_wait(observed.min_uptime));
            }
        }
    }

    /// Returns the time until the next run reaches its minimum uptime.
    pub(super) fn next_uptime(&self, now: BootMs) -> Option<Millis> {
        let left = |run: &ObservedRun| now.duration_until(run.begun + run.min_uptime);
        self.runs.values().map(left).filter(|left| *left > Millis(0)).min()
    }
}

/// Returns the reports without usage and other volatile fields, whose changes do not justify a notification.
pub(super) fn strip_volatile_fields(mut slots: BTreeMap<SlotId, SlotReport>) -> BTreeMap<SlotId, SlotReport> {
    for instance in slots.values_mut().filter_map(|slot| slot.instance.as_mut()) {
        instance.usage = InstanceUsage::default();
        instance.phase_age = Millis(0);
        instance.started_at = WallMs(0);
        if instance.phase != InstancePhase::Starting {
            instance.detail = InstanceDetail::NONE;
        }
    }
    slots
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_whose_start_request_is_unknown_is_not_healthy() {
        let mut instance = InstanceReport {
            spec: 1,
            pid: Some(7),
            phase_age: Millis(3),
            armed: true,
            ..InstanceReport::new(
                InstanceId { slot: "web/0".parse().unwrap(), token: "1.5".parse().unwrap() },
                InstancePhase::Running,
            )
        };
        assert!(instance.is_healthy(), "the guard knows nothing of checks");
        InstanceInventory::default().apply_probe_health(&mut instance, BootMs(10));
        assert!(!instance.is_healthy());
    }

    #[tokio::test]
    async fn a_port_that_stays_closed_makes_a_run_unhealthy_only_if_it_has_to_answer() {
        let at = |minute: u64| BootMs(minute * 60_000);
        for (needs_answer, checked, now, health, notes) in [
            (false, 0, 9, Health::Starting, vec![]),
            (false, 0, 10, Health::Unchecked, vec![InstanceNote::ClosedPort(80)]),
            (false, 12, 12, Health::Starting, vec![]),
            (false, 12, 13, Health::Unchecked, vec![InstanceNote::ClosedPort(80)]),
            (true, 0, 9, Health::Starting, vec![]),
            (true, 10, 10, Health::Unhealthy, vec![]),
        ] {
            let _task = AbortOnDropHandle::new(tokio::spawn(async {}));
            let checked_at = OnceLock::from(at(checked));
            let awaited = AwaitedAnswer { deadline: at(10), needs_answer, checked_at, port: 80, _task };
            let mut instance = InstanceReport::new("web/0@1.5".parse().unwrap(), InstancePhase::Running);
            awaited.apply(&mut instance, at(now));
            assert_eq!((instance.health, instance.notes), (health, notes));
        }
    }
}
