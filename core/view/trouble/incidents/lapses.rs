//! The downtime for which no view has a problem: a service pauses for a release or a move, or its front is away.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::front::FrontRole;
use quorate_model::ids::ServiceName;
use quorate_model::spec::ServiceRole;
use quorate_model::units::{Millis, WallMs};
use quorate_state::event::Severity;

use super::episode::{CauseDetail, Episode, begin_service_episode, list_related};
use crate::model::cluster::{ClusterView, InstanceState, InstanceView, ServiceView};
use crate::trouble::problem::{Problem, ProblemKind};
use crate::trouble::problem_log::{Outage, OutageKind};
use crate::trouble::serving::{has_routes, is_serving, is_wanted, list_instances, measure_failed_checks};
use crate::trouble::spans::TimeSpan;

const SHORTEST_PAUSE: Millis = Millis(1_000);
/// A new leader has the reports of all live nodes within this time.
const REPORTED_WITHIN: Millis = Millis(5_000);
/// A program that has once finished, but now runs for this long, is a server after all.
const LONGEST_STEP: Millis = Millis(3_600_000);

fn find_certain_start(lapse: &Outage, now: WallMs) -> Option<WallMs> {
    let doubt = if lapse.unseen.is_empty() { SHORTEST_PAUSE } else { REPORTED_WITHIN };
    (now.duration_since(lapse.noticed_at) >= doubt).then_some(lapse.span.from)
}

fn is_front(service: &ServiceView) -> bool {
    service.spec.front.as_ref().is_some_and(|front| front.role != FrontRole::Issuer)
}

/// Lists the services that visitors reach through a front, each with those that it depends on.
pub(super) fn list_routed(view: &ClusterView) -> BTreeMap<ServiceName, Vec<ServiceName>> {
    let has_front = view.services.values().any(|service| is_front(service));
    let routed = view.services.values().filter(|it| has_front && has_routes(it) && !it.spec.is_of_clone());
    routed.map(|service| (service.name.clone(), list_related(view, service))).collect()
}

/// Lists the services that do their work and end, such as migrations. They have no clients, and so no downtime.
pub(super) fn list_steps(view: &ClusterView, known: &BTreeSet<ServiceName>) -> BTreeSet<ServiceName> {
    let has_shown_it = |service: &ServiceView| {
        let has_finished = |it: &InstanceView| it.finished.as_ref().is_some_and(|end| end.well);
        let is_server = |it: &InstanceView| {
            is_serving(service, it)
                && it.started_at.is_some_and(|at| view.at.duration_since(at) > LONGEST_STEP)
        };
        (known.contains(&service.name) || list_instances(view, &service.name).any(has_finished))
            && !list_instances(view, &service.name).any(is_server)
    };
    let steps = view.services.values().filter(|it| match it.spec.recorded_role {
        Some(role) => role == ServiceRole::Step,
        // A service file may give a server the keys of a step.
        None => it.spec.allows_either_role() && !has_routes(it) && has_shown_it(it),
    });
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
    lapses: &BTreeMap<ServiceName, Outage>,
) -> Vec<Episode> {
    let find_start = |service: &ServiceView| find_certain_start(lapses.get(&service.name)?, view.at);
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

/// Returns the outage of a service whose instances run. That of a host name is recorded with the name's problem.
pub(super) fn find_unanswered(view: &ClusterView, service: &ServiceView) -> Option<Episode> {
    let outage = view.problem_log.find_outage(&service.name).filter(|outage| outage.site.is_none())?;
    let kind = match outage.kind {
        OutageKind::Stopped => return None,
        OutageKind::Blocked => ProblemKind::NoWrites,
        OutageKind::Unanswered => ProblemKind::NoAnswer,
    };
    let problem = Problem::of_service(&service.name, kind, outage.cause.clone());
    Some(Episode { span: outage.span, ..begin_service_episode(view, &problem, service) })
}
