//! Lists the topics of one view: its problems, and the services that do not serve, even if that is planned.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{ServiceName, Version};
use quorate_model::observation::ExitReason;
use quorate_model::probes::FAILURE_PATIENCE;
use quorate_model::units::{Millis, WallMs};
use quorate_state::State;
use quorate_state::event::Severity;
use quorate_state::incident_ledger::{AlertAspect, AlertTopic};

use crate::model::cluster::{ClusterView, InstanceState, InstanceView, ServiceView};
use crate::network::failed_requests::{ALL_REQUESTS_FAIL, SHORTEST_FAILURE, are_requests_failing};
use crate::services::failures::advise_on_failure;
use crate::trouble::incidents::serving::{
    find_client_obstacle, is_down, list_instances, measure_failed_checks,
};
use crate::trouble::problem::{ProblemKind, ProblemSubject};
use crate::trouble::problems::{QUORUM_ALERT, find_problems};
use crate::wording::words::VerdictWord;

#[derive(Debug, Clone)]
pub(crate) struct TopicFinding {
    pub subject: ProblemSubject,
    pub level: Severity,
    pub cause: String,
    pub remedy: Option<String>,
    /// True if a service only lacks some of its instances.
    pub is_degraded: bool,
    /// For an outage: the version of the service.
    pub version: Option<Version>,
    pub crash: Option<CrashFinding>,
    /// For how long it has probably been so when a view first shows it.
    pub detection_time: Millis,
    /// True for the planned stop of a service that has no clients.
    pub can_wait: bool,
    /// True if the service may only be out of sight.
    pub is_doubtful: bool,
    /// True if the fronts confirm the outage.
    pub has_failed_visitors: bool,
    pub failed_runs: u64,
}

#[derive(Debug, Clone)]
pub(crate) struct CrashFinding {
    /// How an instance of the service has failed, with its last line of output.
    pub cause: String,
    pub remedy: String,
}

impl TopicFinding {
    pub fn new(subject: ProblemSubject, level: Severity, cause: String) -> Self {
        Self {
            subject,
            level,
            cause,
            remedy: None,
            is_degraded: false,
            version: None,
            crash: None,
            detection_time: Millis(0),
            can_wait: false,
            is_doubtful: false,
            has_failed_visitors: false,
            failed_runs: 0,
        }
    }
}

pub(crate) fn quorum_topic() -> AlertTopic {
    AlertTopic { aspect: AlertAspect::Quorum, key: QUORUM_ALERT.to_owned() }
}

pub(crate) fn outage_topic(name: &ServiceName) -> AlertTopic {
    AlertTopic { aspect: AlertAspect::Outage(name.clone()), key: format!("service/{name}") }
}

pub(crate) fn should_serve(service: &ServiceView) -> bool {
    service.replicas.wanted > 0 && !service.stopped && !service.deleting && !service.is_helper()
}

fn choose_aspect(kind: &ProblemKind) -> AlertAspect {
    use ProblemKind as K;
    match kind {
        K::NoQuorum => AlertAspect::Quorum,
        K::NodeUnheard | K::NodeSuspect | K::NodeLost => AlertAspect::Absence,
        K::Displaced | K::Exposed | K::UnfitStandby | K::UnsafeUnit => AlertAspect::Protection,
        K::FailedDeploy | K::HeldRelease => AlertAspect::Deploy,
        K::RepeatedExits | K::Recurring | K::SuspectChange => AlertAspect::Repeats,
        _ if kind.is_double_run() => AlertAspect::DoubleRun,
        _ => AlertAspect::Condition,
    }
}

/// `started` has the services that have served since an operator last started them. The first start is no outage.
pub(crate) fn list_findings(
    view: &ClusterView,
    started: &BTreeSet<ServiceName>,
) -> BTreeMap<AlertTopic, TopicFinding> {
    let mut findings = BTreeMap::new();
    for problem in find_problems(view).into_iter().filter(|problem| !problem.quiet) {
        let mut finding = TopicFinding::new(problem.subject, problem.level, problem.cause);
        finding.remedy = problem.remedy;
        finding.is_degraded = problem.kind == ProblemKind::Degraded;
        match &finding.subject {
            ProblemSubject::Job(name) => {
                finding.failed_runs = view.jobs.get(name).map_or(0, |job| job.failed);
            }
            ProblemSubject::Service(name) => {
                finding.crash = list_instances(view, name).find_map(describe_crash);
            }
            _ => {}
        }
        findings
            .entry(AlertTopic { aspect: choose_aspect(&problem.kind), key: problem.key })
            .or_insert(finding);
    }
    for service in view.services.values().filter(|service| should_serve(service)) {
        if (started.contains(&service.name) || service.verdict.level == Severity::Critical)
            && let Some(outage) = find_outage(view, service)
        {
            findings.insert(outage_topic(&service.name), outage);
        }
    }
    findings
}

pub(crate) fn find_outage(view: &ClusterView, service: &ServiceView) -> Option<TopicFinding> {
    let instances = || list_instances(view, &service.name);
    // Of several instances that crash at once, one is nearly always in the first moment of a run.
    let all_crash = service.replicas.healthy == 0
        && service.verdict.level == Severity::Critical
        && instances().any(|instance| instance.state == InstanceState::Failed);
    let (cause, detection_time) = if !view.standing.quorum {
        (explain_outage_without_quorum(view, service)?, Millis(0))
    } else if all_crash || is_down(view, service) {
        let hosts = service.nodes.iter().filter_map(|node| view.nodes.get(node));
        let silent = hosts.filter(|node| !node.observed && !node.is_planned_away());
        let silence = silent.filter_map(|node| node.heard_ms).min().map(Millis);
        (
            service.verdict.sentence.clone(),
            measure_failed_checks(view, service).or(silence).unwrap_or_default(),
        )
    } else {
        find_client_obstacle(service)
            .or_else(|| find_failed_probe(view, service))
            .or_else(|| find_failed_requests(service))?
    };
    let has_clients =
        service.spec.find_offered_port().is_some() || service.primary.is_some() || service.traffic.is_some();
    Some(TopicFinding {
        remedy: service
            .problems
            .iter()
            .filter(|problem| choose_aspect(&problem.kind) != AlertAspect::Protection)
            .find_map(|problem| problem.remedy.clone()),
        version: Some(service.version),
        crash: instances().find_map(describe_crash),
        detection_time,
        has_failed_visitors: are_requests_failing(service, WallMs(0), view.at),
        can_wait: !has_clients && service.verdict.level < Severity::Warning,
        is_doubtful: service.primary.is_none()
            && instances().any(|instance| {
                !instance.observed
                    || matches!(instance.state, InstanceState::RunningUnconfirmed | InstanceState::Unknown)
            }),
        ..TopicFinding::new(ProblemSubject::Service(service.name.clone()), Severity::Critical, cause)
    })
}

/// While another side may have a quorum, it may also run the service, and it announces the outage itself.
fn explain_outage_without_quorum(view: &ClusterView, service: &ServiceView) -> Option<String> {
    if service.verdict.word == VerdictWord::Down {
        return Some(service.verdict.sentence.clone());
    }
    let is_certain = !view.standing.others_may_decide && view.standing.lease_left_ms == 0;
    (is_certain && are_requests_failing(service, WallMs(0), view.at)).then(|| ALL_REQUESTS_FAIL.to_owned())
}

/// Lists the services whose instances all stop at a deadline if no quorum renews the leases.
pub(super) fn list_quorum_dependants<'a>(view: &'a ClusterView, state: &State) -> Vec<&'a ServiceName> {
    let stops = |name: &ServiceName| {
        state.claims_of(name).next().is_some()
            && state.claims_of(name).all(|(slot, claim)| {
                !claim.critical
                    && !state.are_deadlines_lifted(&claim.node)
                    && state.patience_of(slot, claim).span().is_some()
            })
    };
    view.services.values().filter(|row| should_serve(row) && stops(&row.name)).map(|row| &row.name).collect()
}

fn find_failed_requests(service: &ServiceView) -> Option<(String, Millis)> {
    let has_failed = service.problems.iter().any(|problem| problem.kind == ProblemKind::FailedRequests);
    has_failed.then(|| (ALL_REQUESTS_FAIL.to_owned(), SHORTEST_FAILURE))
}

/// A failed probe is no outage if visitors have been answered since it began. Neither is one replica of several that
/// does not answer, unless requests have failed since then.
fn find_failed_probe(view: &ClusterView, service: &ServiceView) -> Option<(String, Millis)> {
    let problem = service.problems.iter().find(|problem| problem.kind == ProblemKind::NoAnswer)?;
    let logged =
        view.problem_log.open.iter().find(|open| open.key == problem.key && open.kind == problem.kind);
    let start = logged.and_then(|open| open.since).unwrap_or(view.at - FAILURE_PATIENCE);
    let hosts = service.traffic.iter().flat_map(|traffic| traffic.hosts.values());
    let streaks = Vec::from_iter(hosts.flat_map(|host| &host.streaks).filter(|streak| streak.until > start));
    let is_outage = if streaks.is_empty() {
        service.replicas.healthy <= 1
    } else {
        streaks.iter().all(|streak| streak.failed > 0)
    };
    is_outage.then(|| (problem.cause.clone(), FAILURE_PATIENCE))
}

pub(crate) fn describe_crash(instance: &InstanceView) -> Option<CrashFinding> {
    let exit =
        instance.exit.as_ref().filter(|_| instance.observed && instance.state == InstanceState::Failed)?;
    let reason = ExitReason { kind: exit.kind, code: exit.code, signal: exit.signal };
    let output = instance.output.last().map(|line| format!("; it wrote: {line}")).unwrap_or_default();
    (!reason.was_ended_by_host()).then(|| CrashFinding {
        cause: format!("{} {reason}{output}", instance.slot),
        remedy: advise_on_failure(&instance.slot, Some(exit.kind)),
    })
}
