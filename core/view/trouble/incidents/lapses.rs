//! The downtime for which no view has a problem: a service pauses for a release or a move, or its front is away.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::front::FrontRole;
use quorate_model::ids::ServiceName;
use quorate_model::routes::list_routes;
use quorate_model::units::{Millis, WallMs};
use quorate_state::event::Severity;

use super::episode::{CauseDetail, Episode, begin_service_episode, list_related};
use super::serving::{find_service, is_serving, is_wanted, list_instances, measure_failed_checks};
use super::spans::TimeSpan;
use crate::model::cluster::{ClusterView, InstanceState, InstanceView, ServiceView};
use crate::trouble::problem::{Problem, ProblemKind};

const SHORTEST_PAUSE: Millis = Millis(1_000);
/// A new leader has the reports of all live nodes within this time.
const REPORTED_WITHIN: Millis = Millis(5_000);
/// A program that has once finished, but now runs for this long, is a server after all.
const LONGEST_STEP: Millis = Millis(3_600_000);

/// A service does not serve, whether or not that is planned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Lapse {
    pub since: WallMs,
    pub noticed_at: WallMs,
    /// The ids of the instances that were merely out of sight at the start.
    pub unseen: Vec<String>,
}

impl Lapse {
    fn find_certain_start(&self, now: WallMs) -> Option<WallMs> {
        let doubt = if self.unseen.is_empty() { SHORTEST_PAUSE } else { REPORTED_WITHIN };
        (now.duration_since(self.noticed_at) >= doubt).then_some(self.since)
    }
}

fn is_front(service: &ServiceView) -> bool {
    service.spec.front.as_ref().is_some_and(|front| front.role != FrontRole::Issuer)
}

fn has_routes(service: &ServiceView) -> bool {
    !list_routes(&service.spec.labels).is_empty()
}

/// Lists the services that visitors reach through a front, each with those that it depends on.
pub(super) fn list_routed(view: &ClusterView) -> BTreeMap<ServiceName, Vec<ServiceName>> {
    let has_front = view.services.values().any(|service| is_front(service));
    let routed = view.services.values().filter(|service| has_front && has_routes(service));
    routed.map(|service| (service.name.clone(), list_related(view, service))).collect()
}

/// Lists the services that do their work and end, such as migrations. They have no clients, and so no downtime.
pub(super) fn list_steps(view: &ClusterView, known: &BTreeSet<ServiceName>) -> BTreeSet<ServiceName> {
    let is_step = |service: &ServiceView| {
        let has_finished = |it: &InstanceView| it.finished.as_ref().is_some_and(|end| end.well);
        let is_server = |it: &InstanceView| {
            is_serving(service, it)
                && it.started_at.is_some_and(|at| view.at.duration_since(at) > LONGEST_STEP)
        };
        (known.contains(&service.name) || list_instances(view, &service.name).any(has_finished))
            && !list_instances(view, &service.name).any(is_server)
    };
    let steps = view.services.values().filter(|it| it.spec.is_step() && !has_routes(it) && is_step(it));
    steps.map(|service| service.name.clone()).collect()
}

fn describe_pause(service: &ServiceView) -> String {
    format!("{} was being restarted or moved", service.name)
}

/// A view may call a service down while its instance stops on request. That is the beginning of a pause.
pub(super) fn mark_planned_stop(view: &ClusterView, service: &ServiceView, episode: &mut Episode) {
    let instances = || list_instances(view, &service.name);
    if matches!(episode.kind, ProblemKind::Down | ProblemKind::Degraded)
        && service.primary.is_none()
        && !episode.has_own_error
        && instances().any(|it| it.observed && it.state == InstanceState::Stopping)
        && instances().all(|it| it.state != InstanceState::Failed)
        && measure_failed_checks(view, service).is_none()
    {
        episode.cause = describe_pause(service);
        episode.detail = CauseDetail::Pause;
    }
}

/// `services` are those that have run before.
pub(super) fn list_pauses(
    view: &ClusterView,
    services: &[&ServiceView],
    lapses: &BTreeMap<ServiceName, Lapse>,
) -> Vec<Episode> {
    let find_start = |service: &ServiceView| lapses.get(&service.name)?.find_certain_start(view.at);
    let begin = |service: &ServiceView, kind: ProblemKind, cause: String, from: WallMs| {
        let problem = Problem::of_service(&service.name, kind, cause.clone()).with_level(Severity::Critical);
        Episode {
            cause,
            detail: CauseDetail::Pause,
            span: TimeSpan { from, until: view.at },
            ..begin_service_episode(view, &problem, service)
        }
    };
    let fronts: Vec<&ServiceView> = services.iter().copied().filter(|service| is_front(service)).collect();
    let absences: Option<Vec<WallMs>> = fronts
        .iter()
        .copied()
        .map(|front| if front.stopped { Some(view.at) } else { find_start(front) })
        .collect();
    let closed_since = absences.and_then(|starts| starts.into_iter().max());
    let mut pauses = Vec::new();
    for service in services.iter().copied().filter(|service| is_wanted(service)) {
        if let Some(from) = find_start(service) {
            let cause = describe_pause(service);
            pauses.push(begin(service, ProblemKind::Down, cause, from));
        }
        if let Some(from) = closed_since.filter(|_| has_routes(service)) {
            pauses.push(Episode {
                related: vec![fronts[0].name.clone()],
                detail: CauseDetail::Symptom,
                ..begin(service, ProblemKind::NoAnswer, "No front was running".to_owned(), from)
            });
        }
    }
    pauses
}

/// After an outage, a front goes on failing requests until an instance has reached its minimum uptime.
pub(super) fn continue_unrouted(view: &ClusterView, known: &Episode) -> Option<Episode> {
    if !known.is_open || !matches!(known.kind, ProblemKind::Down | ProblemKind::NoAnswer) {
        return None;
    }
    let service = find_service(view, &known.subject)?;
    let is_unrouted = service.replicas.healthy == 0
        && list_instances(view, &service.name).any(|instance| is_serving(service, instance))
        && has_routes(service);
    let span = TimeSpan { from: view.at, until: view.at };
    is_unrouted.then(|| Episode { kind: ProblemKind::NoAnswer, span, ..known.clone() })
}
