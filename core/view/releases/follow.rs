//! Follows services after a change until the outcome is known: every wanted instance of the newest version is healthy
//! or has finished its work, or that version cannot run. Reads the same view as every other client.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::event_kinds::{DeployCause, OperationOutcome};
use quorate_model::ids::{Revision, ServiceName, SlotId, Token};
use quorate_model::observation::{ExitKind, ExitReason};
use quorate_model::primary::MemberProblemKind;
use quorate_model::spec::RestartWhen;

use crate::model::cluster::{ClusterView, InstanceState, InstanceView, OperationKindView, ServiceView};
use crate::releases::follow_stage::{FollowedStage, describe_stage};
use crate::services::instances::is_healthy;
use crate::wording::phrases::format_count;

/// A version counts as unable to run once an instance has failed this many times in a row.
const MAX_FAILURES: u32 = 3;
/// More services than this are counted instead of named.
const MAX_NAMED: usize = 6;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceProgress {
    /// The change is in progress; the text says how far it has come.
    Doing(String),
    /// The services are in the requested state.
    Done(String),
    /// The services will not reach the requested state.
    Failed { because: String, remedy: String },
}

/// A run that ended without being stopped, or could not start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowedRun {
    pub slot: String,
    /// How it ended, on which node, and what follows.
    pub sentence: String,
    /// The run's last lines of output, if known.
    pub output: Vec<String>,
    /// True if this is the service's first failed run since following began.
    pub is_first: bool,
}

/// Follows some services from one view to the next.
#[derive(Debug)]
pub struct ServiceFollower {
    services: Vec<String>,
    /// The revision of the change. Claims granted after this revision result from the change.
    since: Revision,
    /// The number of ended runs already counted, by instance.
    counted: BTreeMap<String, u32>,
    /// The number of failures since the slot was last healthy, by slot.
    failures: BTreeMap<String, u32>,
    /// The services that have had a failed run.
    failed: BTreeSet<String>,
    /// The slots whose instance had yet to take new files when it last ran.
    updating: BTreeSet<String>,
    stage: Option<FollowedStage>,
}

impl ServiceFollower {
    /// Follows these services after a change at this revision.
    pub fn new(services: Vec<String>, since: Revision) -> Self {
        Self {
            services,
            since,
            counted: BTreeMap::new(),
            failures: BTreeMap::new(),
            failed: BTreeSet::new(),
            updating: BTreeSet::new(),
            stage: None,
        }
    }

    /// The stage in the latest view; `None` if no service was pending in it.
    pub fn stage(&self) -> Option<&FollowedStage> {
        self.stage.as_ref()
    }

    /// Processes a newer view. Returns the runs that failed since the previous view, and the overall progress.
    pub fn follow(&mut self, view: &ClusterView) -> (Vec<FollowedRun>, ServiceProgress) {
        let mut runs = Vec::new();
        let mut first_failure = None;
        let mut states = Vec::new();
        let mut stages = Vec::new();
        for name in self.services.clone() {
            // A job starts nothing until a run is due, so there is nothing to wait for.
            if name.parse().is_ok_and(|name: ServiceName| view.jobs.contains_key(&name)) {
                continue;
            }
            let Some((_, service)) = view.services.iter().find(|(service, _)| service.as_str() == name)
            else {
                first_failure.get_or_insert(failure(
                    format!("service {name} was deleted meanwhile"),
                    "deploy it again if it is to run",
                ));
                continue;
            };
            let obstacle = explain_not_wanted(service).or_else(|| explain_rollback(service, self.since));
            if let Some(why) = obstacle.or_else(|| explain_rejected_settings(service)) {
                first_failure.get_or_insert(why);
                continue;
            }
            let instances: Vec<&InstanceView> = view
                .instances
                .values()
                .map(|instance| &**instance)
                .filter(|instance| instance.service == service.name)
                .collect();
            for instance in instances.iter().filter(|instance| instance.version == service.version) {
                let why = self.count_failures(service, instance, &mut runs);
                first_failure = first_failure.or(why);
            }
            first_failure = first_failure.or_else(|| explain_refused_files(service, &instances));
            let state = service_state(service, &instances);
            if let Some(left) = &state.left {
                stages.push((describe_stage(view, service, &instances, left), left.clone()));
                first_failure = first_failure.or_else(|| explain_failed_rollout(view, service, &instances));
            }
            states.push(state);
        }
        let ready = match states.len() {
            0 | 1 => String::new(),
            all => format!("{} of {all} services ready; ", all - stages.len()),
        };
        let lead = stages.into_iter().min_by_key(|((rank, _), _)| *rank);
        self.stage = lead.map(|((_, line), reason)| FollowedStage { line: format!("{ready}{line}"), reason });
        (runs, first_failure.unwrap_or_else(|| summarize(&states)))
    }

    /// Counts an instance's failed runs since the previous view. Returns a failure if the instance cannot run.
    fn count_failures(
        &mut self,
        service: &ServiceView,
        instance: &InstanceView,
        runs: &mut Vec<FollowedRun>,
    ) -> Option<ServiceProgress> {
        if is_healthy(instance) {
            self.failures.remove(&instance.slot);
            self.updating.remove(&instance.slot);
        }
        // A run that was granted before the change got its files by a reload, and not at its start.
        if instance.file_update.is_some() && is_healthy(instance) && !self.is_new(instance) {
            self.updating.insert(instance.slot.clone());
        }
        let failures = self.count_new_ends(instance);
        let run = FailedRun::find(service, instance).filter(|_| failures > 0)?;
        let in_a_row = self.failures.entry(instance.slot.clone()).or_default();
        *in_a_row += failures;
        let how = run.how;
        let why = if !run.is_retried {
            Some(format!("{how}, and its restart policy does not restart it"))
        } else if run.was_killed_by_check {
            Some(how.clone())
        } else if *in_a_row >= MAX_FAILURES {
            Some(format!("{how}, {in_a_row} times in a row"))
        } else {
            None
        };
        runs.push(FollowedRun {
            slot: instance.slot.clone(),
            sentence: if run.is_retried { format!("{how}; it is tried again") } else { how },
            output: instance.output.clone(),
            is_first: self.failed.insert(service.name.to_string()),
        });
        let remedy =
            format!("`quorate logs {}` and `quorate why {}` show details", instance.slot, service.name);
        // A proxy may stop listening while it tries to load a file, and is then ended by its health check.
        if self.updating.contains(&instance.slot) {
            return why
                .map(|why| failure(format!("{} did not load its new files: {why}", service.name), remedy));
        }
        let part = if service.replicas.healthy > 0 { "an instance of " } else { "" };
        why.map(|why| failure(format!("{part}{} does not run: {why}", service.name), remedy))
    }

    /// Returns how many runs of an instance have ended since the previous view.
    fn count_new_ends(&mut self, instance: &InstanceView) -> u32 {
        let has_ended = instance.state == InstanceState::Failed || instance.finished.is_some();
        let ended = instance.restarts + u32::from(has_ended);
        // Earlier restarts of a claim older than the change are ignored; at most two count if it is failing now.
        let before = match (self.is_new(instance), has_ended) {
            (true, _) => 0,
            (false, true) => ended.saturating_sub(2),
            (false, false) => ended,
        };
        let id = instance.id.clone().unwrap_or_else(|| instance.slot.clone());
        ended.saturating_sub(self.counted.insert(id, ended).unwrap_or(before))
    }

    /// True if the instance was granted after the change.
    fn is_new(&self, instance: &InstanceView) -> bool {
        let token = instance.token.as_ref().and_then(|token| token.parse::<Token>().ok());
        token.is_some_and(|token| token.revision > self.since)
    }
}

fn failure(because: impl Into<String>, remedy: impl Into<String>) -> ServiceProgress {
    ServiceProgress::Failed { because: because.into(), remedy: remedy.into() }
}

struct FailedRun {
    /// Such as `web/0 on n2 ended with code 3`.
    how: String,
    /// True if the restart policy starts the instance again.
    is_retried: bool,
    was_killed_by_check: bool,
}

impl FailedRun {
    /// Returns `None` if the last run succeeded, or was ended by its host.
    fn find(service: &ServiceView, instance: &InstanceView) -> Option<Self> {
        let slot = &instance.slot;
        if let Some(end) = &instance.finished {
            let how = format!("{slot} on {} {}", end.node, end.how);
            return (!end.well).then_some(Self { how, is_retried: false, was_killed_by_check: false });
        }
        let node = instance.node.as_ref()?;
        let exit = instance
            .exit
            .as_ref()
            .and_then(|exit| serde_json::to_value(exit).and_then(serde_json::from_value::<ExitReason>).ok());
        if has_finished_well(service, instance) || exit.as_ref().is_some_and(ExitReason::was_ended_by_host) {
            return None;
        }
        let when = service.spec.restart.when;
        Some(Self {
            how: match &exit {
                // The row's verdict already describes the run that has just ended.
                _ if instance.state == InstanceState::Failed => instance.why.verdict.clone(),
                Some(exit) => format!("{slot} on {node} {exit}"),
                None => format!("{slot} could not be started on {node}"),
            },
            is_retried: exit.as_ref().map_or(when != RestartWhen::Never, |exit| exit.should_restart(when)),
            was_killed_by_check: exit.is_some_and(|exit| exit.kind == ExitKind::Unhealthy),
        })
    }
}

/// Returns a failure if the service is stopped or being deleted, because no instance will run.
fn explain_not_wanted(service: &ServiceView) -> Option<ServiceProgress> {
    let name = &service.name;
    if service.deleting {
        return Some(failure(format!("{name} is being deleted"), "deploy it again once it is gone"));
    }
    let way = format!("start it: quorate start {name}");
    service.stopped.then(|| failure(format!("{name} is stopped, so nothing of it runs"), way))
}

/// Returns a failure if a member of a database has rejected the newest settings.
fn explain_rejected_settings(service: &ServiceView) -> Option<ServiceProgress> {
    let primary = service.primary.as_ref().filter(|primary| !primary.reloading)?;
    if service.rollout.as_ref().is_some_and(|rollout| rollout.operation.is_some()) {
        return None;
    }
    primary.members.iter().find_map(|member| {
        let problem = member.problems.iter().find(|it| it.kind == MemberProblemKind::Settings)?;
        Some(failure(
            format!("{} {}", member.instance, problem.text),
            "correct that setting where it was made: in the file, in a secret, or on the server",
        ))
    })
}

/// Returns a failure if an instance has not taken the newest version of its files.
fn explain_refused_files(service: &ServiceView, instances: &[&InstanceView]) -> Option<ServiceProgress> {
    let name = &service.name;
    instances.iter().filter(|instance| instance.version == service.version).find_map(|instance| {
        let error = instance.file_update.as_ref()?.error.as_ref()?;
        Some(failure(
            format!("{} {error}", instance.slot),
            format!("deploy a corrected file; if the cause was on the host, try this one again: quorate restart {name}"),
        ))
    })
}

/// Returns a failure after a rollback: the restored version may be healthy, but is not the requested one.
fn explain_rollback(service: &ServiceView, since: Revision) -> Option<ServiceProgress> {
    let name = &service.name;
    let rollback = service.rollout.as_ref()?.rollback.as_ref().filter(|it| it.revision > since)?;
    Some(failure(
        format!("{name}: {}", rollback.sentence),
        format!("`quorate logs {name}` and `quorate versions {name}` show details"),
    ))
}

/// Returns a failure if the newest version's rollout failed or was cancelled, and no later deploy made up for that.
fn explain_failed_rollout(
    view: &ClusterView,
    service: &ServiceView,
    instances: &[&InstanceView],
) -> Option<ServiceProgress> {
    // The rollout begins with the deployment that creates the version. A later deployment of the same version starts
    // stopped instances, but does not replace older ones.
    let made = service
        .versions
        .iter()
        .filter(|one| one.version == service.version && one.cause != DeployCause::Scale);
    let made: Vec<_> = made.map(|one| one.at).collect();
    let newest = made.first()?;
    let first = made.last()?;
    let rollout = view.operations.values().rev().find(|operation| {
        operation.kind == OperationKindView::Rollout
            && operation.target == service.name.as_str()
            && operation.begun_at == *first
    })?;
    let result = rollout.result.as_deref()?;
    let has_failed = matches!(rollout.outcome()?, OperationOutcome::Failed | OperationOutcome::Cancelled);
    let holds = newest == first || instances.iter().any(|instance| instance.version < service.version);
    let remedy =
        format!("`quorate why {}` and `quorate why operation/{}` show details", service.name, rollout.id);
    (has_failed && holds).then(|| {
        failure(format!("the rollout of {}, operation {}: {result}", service.name, rollout.id), remedy)
    })
}

/// True if the instance has completed its work and will not be restarted.
fn has_finished_well(service: &ServiceView, instance: &InstanceView) -> bool {
    if let Some(end) = &instance.finished {
        return end.well;
    }
    let completed = instance.exit.as_ref().is_some_and(|exit| exit.kind == ExitKind::Completed);
    instance.state == InstanceState::Failed && completed && service.spec.restart.when != RestartWhen::Always
}

struct ServiceState {
    name: String,
    /// True if all instances that count as good have finished their work, and at least one has.
    finished: bool,
    wanted: u32,
    left: Option<String>,
}

fn service_state(service: &ServiceView, instances: &[&InstanceView]) -> ServiceState {
    let name = service.name.to_string();
    let wanted = service.replicas.wanted;
    // The ordinals of a service that runs on every node have gaps.
    let limit = if service.spec.is_on_every_node() { u32::MAX } else { wanted };
    // The only instance of a service that overlaps, or did so when that instance started, may be in slot 1.
    let mut specs = service.versions.iter().filter_map(|known| known.spec.as_ref()).chain([&service.spec]);
    let limit = limit + u32::from(limit == 1 && specs.any(|spec| spec.overlaps));
    let is_wanted = |instance: &InstanceView| {
        instance.version == service.version
            && instance.slot.parse::<SlotId>().is_ok_and(|slot| slot.ordinal < limit)
    };
    let slots = |good: &dyn Fn(&InstanceView) -> bool| {
        let found = instances.iter().filter(|instance| is_wanted(instance) && good(instance));
        found.map(|instance| instance.slot.as_str()).collect::<BTreeSet<_>>().len()
    };
    let finished = slots(&|instance| has_finished_well(service, instance));
    let good = slots(&|instance| is_healthy(instance) || has_finished_well(service, instance));
    let ending = instances.iter().filter(|instance| match instance.state {
        InstanceState::Stopping => true,
        InstanceState::Starting | InstanceState::Running | InstanceState::Unknown => !is_wanted(instance),
        // An instance that is still wanted is covered by the wait for its replacement.
        InstanceState::RunningUnconfirmed => {
            instance.slot.parse::<SlotId>().is_ok_and(|slot| slot.ordinal >= limit)
        }
        // Without a quorum, a stop on a silent node is only inferred.
        InstanceState::Stopped => !instance.observed && !is_wanted(instance),
        InstanceState::Waiting | InstanceState::Failed => false,
    });
    let left = match ending.count() {
        _ if good < wanted as usize || (wanted == 0 && limit > 0) => {
            Some(format!("{name}: {}", service.verdict.sentence))
        }
        0 if service.spec.update.is_some()
            && service.rollout.as_ref().is_some_and(|it| it.operation.is_some()) =>
        {
            Some(format!("{name}: {}", service.verdict.sentence))
        }
        0 if finished == 0 && service.addresses.iter().any(|it| it.observed != (wanted > 0)) => {
            Some(format!("{name}: {}", service.verdict.sentence))
        }
        0 if service
            .primary
            .as_ref()
            .is_some_and(|it| !it.is_settled() || it.members.iter().any(|member| !member.ready)) =>
        {
            Some(format!("{name}: {}", service.verdict.sentence))
        }
        0 => match instances.iter().filter(|instance| instance.file_update.is_some()).count() {
            0 => None,
            count => Some(format!(
                "{name}: {} yet to take the new files",
                format_count(count, "instance has", "instances have")
            )),
        },
        left => Some(format!("{name}: {} still to end", format_count(left, "instance", "instances"))),
    };
    ServiceState { name, finished: finished > 0 && finished == good, wanted, left }
}

fn summarize(states: &[ServiceState]) -> ServiceProgress {
    let left: Vec<&str> = states.iter().filter_map(|state| state.left.as_deref()).collect();
    if !left.is_empty() {
        return ServiceProgress::Doing(left.join("; "));
    }
    let names = |of: &dyn Fn(&ServiceState) -> bool| {
        let names: Vec<&str> =
            states.iter().filter(|state| of(state)).map(|state| state.name.as_str()).collect();
        if names.len() > MAX_NAMED { format!("{} services", names.len()) } else { names.join(", ") }
    };
    let parts = [
        (names(&|state| state.wanted > 0 && !state.finished), "healthy"),
        (names(&|state| state.wanted > 0 && state.finished), "finished"),
        (names(&|state| state.wanted == 0), "scaled to 0, nothing runs"),
    ];
    let parts = parts.iter().filter(|(names, _)| !names.is_empty());
    ServiceProgress::Done(parts.map(|(names, how)| format!("{names} {how}")).collect::<Vec<_>>().join("; "))
}
