//! Follows services after a change until it is known what came of it: every wanted instance of the newest version is
//! healthy or has finished its work, or that version cannot live. Looks at the same rows as everybody else.

use std::collections::{BTreeMap, BTreeSet};

use super::model::{ClusterView, InstanceState, InstanceView, OperationKindView, ServiceView};
use super::services::is_healthy;
use crate::ids::{Revision, ServiceName, SlotId, Token};
use crate::observation::{ExitKind, ExitReason};
use crate::spec::RestartWhen;
use crate::view::messages::format_count;

/// A version whose instance failed so often in a row is taken for one that cannot live.
const MAX_FAILURES: u32 = 3;

/// What came of a change so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceProgress {
    /// It is under way; how far.
    Doing(String),
    /// All is as it was asked for.
    Done(String),
    /// It will not be as it was asked for.
    Failed {
        /// The reason.
        because: String,
        /// What to do.
        remedy: String,
    },
}

/// A run that ended by itself, or could not start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowedRun {
    /// Its slot.
    pub slot: String,
    /// How it ended, on which node, and what follows.
    pub sentence: String,
    /// The last lines that it wrote, where they are known.
    pub output: Vec<String>,
    /// Is it the first one of its service?
    pub is_first: bool,
}

/// Follows some services from one view to the next.
#[derive(Debug)]
pub struct ServiceFollower {
    services: Vec<String>,
    /// The revision of the change: claims of a later one are all its own.
    since: Revision,
    /// By instance: how many of its runs have been counted.
    counted: BTreeMap<String, u32>,
    /// By slot: failures since it was last healthy.
    failures: BTreeMap<String, u32>,
    /// Services of which a run has failed.
    failed: BTreeSet<String>,
}

impl ServiceFollower {
    /// Follows these services after a change at this revision.
    pub fn new(services: Vec<String>, since: Revision) -> Self {
        Self { services, since, counted: BTreeMap::new(), failures: BTreeMap::new(), failed: BTreeSet::new() }
    }

    /// Takes in a newer view: the runs that have ended since the last one, and how far things are.
    pub fn follow(&mut self, view: &ClusterView) -> (Vec<FollowedRun>, ServiceProgress) {
        let (mut runs, mut hopeless) = (Vec::new(), None);
        let mut states = Vec::new();
        for name in self.services.clone() {
            // A job has nothing to start until its time comes.
            if name.parse().is_ok_and(|name: ServiceName| view.jobs.contains_key(&name)) {
                continue;
            }
            let Some((_, service)) = view.services.iter().find(|(service, _)| service.as_str() == name)
            else {
                hopeless.get_or_insert(failure(
                    format!("service {name} was deleted meanwhile"),
                    "deploy it again if it is to run",
                ));
                continue;
            };
            if let Some(why) = explain_not_wanted(service).or_else(|| explain_rollback(service, self.since)) {
                hopeless.get_or_insert(why);
                continue;
            }
            let copies: Vec<&InstanceView> = view
                .instances
                .values()
                .map(|copy| &**copy)
                .filter(|copy| copy.service == service.name)
                .collect();
            for copy in copies.iter().filter(|copy| copy.version == service.version) {
                let why = self.count_failures(service, copy, &mut runs);
                hopeless = hopeless.or(why);
            }
            let state = service_state(service, &copies);
            if state.left.is_some() {
                hopeless = hopeless.or_else(|| explain_failed_rollout(view, service, &copies));
            }
            states.push(state);
        }
        (runs, hopeless.unwrap_or_else(|| summarize(&states)))
    }

    /// Counts the runs of an instance that have failed since the last look; says if it cannot live.
    fn count_failures(
        &mut self,
        service: &ServiceView,
        copy: &InstanceView,
        runs: &mut Vec<FollowedRun>,
    ) -> Option<ServiceProgress> {
        if is_healthy(copy) {
            self.failures.remove(&copy.slot);
        }
        let failures = self.count_new_ends(copy);
        let run = FailedRun::find(service, copy).filter(|_| failures > 0)?;
        let in_a_row = self.failures.entry(copy.slot.clone()).or_default();
        *in_a_row += failures;
        let how = run.how;
        let why = if !run.is_retried {
            Some(format!("{how}, and its restart policy leaves it so"))
        } else if run.was_killed_by_check {
            Some(how.clone())
        } else if *in_a_row >= MAX_FAILURES {
            Some(format!("{how}, {in_a_row} times in a row"))
        } else {
            None
        };
        runs.push(FollowedRun {
            slot: copy.slot.clone(),
            sentence: if run.is_retried { format!("{how}; it is tried again") } else { how },
            output: copy.output.clone(),
            is_first: self.failed.insert(service.name.to_string()),
        });
        let remedy = format!("`quorate logs {}` and `quorate why {}` tell more", copy.slot, service.name);
        why.map(|why| failure(format!("{} does not run: {why}", service.name), remedy))
    }

    /// How many runs of this instance have ended since the last look.
    fn count_new_ends(&mut self, copy: &InstanceView) -> u32 {
        let has_ended = copy.state == InstanceState::Failed || copy.finished.is_some();
        let ended = copy.restarts + u32::from(has_ended);
        // Of an older claim nothing is known but that it fails now.
        let before = match (self.is_new(copy), has_ended) {
            (true, _) => 0,
            (false, true) => ended.saturating_sub(2),
            (false, false) => ended,
        };
        let id = copy.id.clone().unwrap_or_else(|| copy.slot.clone());
        ended.saturating_sub(self.counted.insert(id, ended).unwrap_or(before))
    }

    /// Was it granted after the change?
    fn is_new(&self, copy: &InstanceView) -> bool {
        let token = copy.token.as_ref().and_then(|token| token.parse::<Token>().ok());
        token.is_some_and(|token| token.revision > self.since)
    }
}

fn failure(because: impl Into<String>, remedy: impl Into<String>) -> ServiceProgress {
    ServiceProgress::Failed { because: because.into(), remedy: remedy.into() }
}

/// The newest run of an instance that failed.
struct FailedRun {
    /// Such as `web/0 on n2 ended with code 3`.
    how: String,
    /// Does its restart policy start it again?
    is_retried: bool,
    was_killed_by_check: bool,
}

impl FailedRun {
    /// `None` if the last run ended well, or its host ended it.
    fn find(service: &ServiceView, copy: &InstanceView) -> Option<Self> {
        let slot = &copy.slot;
        if let Some(end) = &copy.finished {
            let how = format!("{slot} on {} {}", end.node, end.how);
            return (!end.well).then_some(Self { how, is_retried: false, was_killed_by_check: false });
        }
        let node = copy.node.as_ref()?;
        let exit = copy
            .exit
            .as_ref()
            .and_then(|exit| serde_json::to_value(exit).and_then(serde_json::from_value::<ExitReason>).ok());
        if has_finished_well(service, copy) || exit.as_ref().is_some_and(ExitReason::was_ended_by_host) {
            return None;
        }
        let when = service.spec.restart.when;
        Some(Self {
            how: match &exit {
                // The row tells of the run that has just ended.
                _ if copy.state == InstanceState::Failed => copy.why.verdict.clone(),
                Some(exit) => format!("{slot} on {node} {exit}"),
                None => format!("{slot} could not be started on {node}"),
            },
            is_retried: exit.as_ref().map_or(when != RestartWhen::Never, |exit| exit.should_restart(when)),
            was_killed_by_check: exit.is_some_and(|exit| exit.kind == ExitKind::Unhealthy),
        })
    }
}

/// Why nothing of the service is going to run, whatever was asked for.
fn explain_not_wanted(service: &ServiceView) -> Option<ServiceProgress> {
    let name = &service.name;
    if service.deleting {
        return Some(failure(format!("{name} is being deleted"), "deploy it again once it is gone"));
    }
    let way = format!("start it: quorate start {name}");
    service.stopped.then(|| failure(format!("{name} is stopped, so nothing of it runs"), way))
}

/// What runs after a rollback may be healthy, and is not what was asked for.
fn explain_rollback(service: &ServiceView, since: Revision) -> Option<ServiceProgress> {
    let (name, rollback) =
        (&service.name, service.rollout.as_ref()?.rollback.as_ref().filter(|it| it.revision > since)?);
    Some(failure(
        format!("{name}: {}", rollback.sentence),
        format!("`quorate logs {name}` and `quorate versions {name}` tell more"),
    ))
}

/// Why the newest version was not rolled out, if its rollout has failed and was not made up for since.
fn explain_failed_rollout(
    view: &ClusterView,
    service: &ServiceView,
    copies: &[&InstanceView],
) -> Option<ServiceProgress> {
    // A rollout begins with the deployment that makes the version. A later one of the same version starts what was
    // stopped, and leaves older instances alone.
    let made = service.versions.iter().filter(|one| one.version == service.version && one.cause != "scale");
    let made: Vec<_> = made.map(|one| one.at).collect();
    let (newest, first) = (made.first()?, made.last()?);
    let rollout = view.operations.values().rev().find(|operation| {
        operation.kind == OperationKindView::Rollout
            && operation.target == service.name.as_str()
            && operation.begun_at == *first
    })?;
    let result = rollout.result.as_deref()?;
    let has_failed = result.starts_with("failed") || result.starts_with("cancelled");
    let holds = newest == first || copies.iter().any(|copy| copy.version < service.version);
    let remedy =
        format!("`quorate why {}` and `quorate why operation/{}` tell more", service.name, rollout.id);
    (has_failed && holds).then(|| {
        failure(format!("the rollout of {}, operation {}: {result}", service.name, rollout.id), remedy)
    })
}

/// Has its work ended as it should, for good?
fn has_finished_well(service: &ServiceView, copy: &InstanceView) -> bool {
    if let Some(end) = &copy.finished {
        return end.well;
    }
    let completed = copy.exit.as_ref().is_some_and(|exit| exit.kind == "completed");
    copy.state == InstanceState::Failed && completed && service.spec.restart.when != RestartWhen::Always
}

/// How far one service is.
struct ServiceState {
    name: String,
    /// Runs, works, ended; what is left to do.
    finished: bool,
    wanted: u32,
    left: Option<String>,
}

fn service_state(service: &ServiceView, copies: &[&InstanceView]) -> ServiceState {
    let (name, wanted) = (service.name.to_string(), service.replicas.wanted);
    let is_wanted = |copy: &InstanceView| {
        copy.version == service.version && copy.slot.parse::<SlotId>().is_ok_and(|slot| slot.ordinal < wanted)
    };
    let slots = |good: &dyn Fn(&InstanceView) -> bool| {
        let found = copies.iter().filter(|copy| is_wanted(copy) && good(copy));
        found.map(|copy| copy.slot.as_str()).collect::<BTreeSet<_>>().len()
    };
    let finished = slots(&|copy| has_finished_well(service, copy));
    let good = slots(&|copy| is_healthy(copy) || has_finished_well(service, copy));
    let ending = copies.iter().filter(|copy| match copy.state {
        InstanceState::Stopping => true,
        InstanceState::Starting | InstanceState::Running | InstanceState::Unknown => !is_wanted(copy),
        // Where another one is to take its place, that one is waited for.
        InstanceState::RunningUnconfirmed => {
            copy.slot.parse::<SlotId>().is_ok_and(|slot| slot.ordinal >= wanted)
        }
        InstanceState::Waiting | InstanceState::Stopped | InstanceState::Failed => false,
    });
    let left = match ending.count() {
        _ if good < wanted as usize => Some(format!("{name}: {}", service.verdict.sentence)),
        0 if service.spec.update.is_some()
            && service.rollout.as_ref().is_some_and(|it| it.operation.is_some()) =>
        {
            Some(format!("{name}: {}", service.verdict.sentence))
        }
        0 => None,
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
        names.join(", ")
    };
    let parts = [
        (names(&|state| state.wanted > 0 && !state.finished), "healthy"),
        (names(&|state| state.wanted > 0 && state.finished), "finished"),
        (names(&|state| state.wanted == 0), "scaled to 0, nothing runs"),
    ];
    let parts = parts.iter().filter(|(names, _)| !names.is_empty());
    ServiceProgress::Done(parts.map(|(names, how)| format!("{names} {how}")).collect::<Vec<_>>().join("; "))
}
