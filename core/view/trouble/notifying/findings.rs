//! Lists the topics of one view: its problems, and the outages in its record of episodes, even the planned ones.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{ServiceName, Version};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::ExitReason;
use quorate_model::units::WallMs;
use quorate_state::State;
use quorate_state::event::Severity;
use quorate_state::incident_ledger::{AlertAspect, AlertTopic};

use crate::model::cluster::{ClusterView, InstanceState, InstanceView, ServiceView};
use crate::services::failures::advise_on_failure;
use crate::trouble::outages::have_visitors_failed;
use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};
use crate::trouble::problem_log::Outage;
use crate::trouble::problems::{QUORUM_ALERT, find_problems};
use crate::trouble::serving::list_instances;

#[derive(Debug, Clone)]
pub(crate) struct TopicFinding {
    pub subject: ProblemSubject,
    pub level: Severity,
    pub cause: String,
    pub remedy: Option<String>,
    /// True if a service only lacks some of its instances.
    pub is_degraded: bool,
    /// The version of the service, if it is about one.
    pub version: Option<Version>,
    pub crash: Option<CrashFinding>,
    /// Its beginning in the record of episodes.
    pub since: Option<WallMs>,
    /// True if it has certainly lasted since then, so that this time counts towards the wait for a message.
    pub has_lasted_unseen: bool,
    /// The problem of a host name that it consists of.
    pub site: Option<(ProblemKind, String)>,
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
            since: None,
            has_lasted_unseen: false,
            site: None,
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
    service.replicas.wanted > 0 && !service.stopped && !service.deleting && !service.is_uncounted()
}

pub(super) fn choose_aspect(kind: &ProblemKind) -> AlertAspect {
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

/// Problems that have nothing to do with each other get a topic each, even if they share an alert.
fn choose_topic(view: &ClusterView, problem: &Problem) -> AlertTopic {
    use ProblemKind as K;
    let is_apart =
        problem.item.is_some() || matches!(problem.kind, K::Route | K::UnfitStandby | K::UnsafeUnit);
    // A notification must not raise the feature level.
    let aspect = if is_apart && view.cluster.level >= FeatureLevel::V0_14 {
        AlertAspect::Item { kind: problem.kind.to_string(), name: problem.item.clone().unwrap_or_default() }
    } else {
        choose_aspect(&problem.kind)
    };
    AlertTopic { aspect, key: problem.key.clone() }
}

/// Returns the end that the record of episodes has for a topic.
pub(super) fn find_end(view: &ClusterView, topic: &AlertTopic) -> Option<WallMs> {
    match topic.down_service() {
        Some(name) => view.problem_log.find_ended_outage(name).map(|outage| outage.span.until),
        None => view
            .problem_log
            .find_end(|it| it.key == topic.key && !it.quiet && choose_topic(view, it) == *topic),
    }
}

/// `started` has the services that have served since an operator last started them. The first start is no outage.
pub(crate) fn list_findings(
    view: &ClusterView,
    started: &BTreeSet<ServiceName>,
) -> BTreeMap<AlertTopic, TopicFinding> {
    let mut findings = BTreeMap::new();
    for problem in find_problems(view).into_iter().filter(|problem| !problem.quiet) {
        let topic = choose_topic(view, &problem);
        let mut finding = TopicFinding::new(problem.subject, problem.level, problem.cause);
        finding.since = problem.since;
        finding.has_lasted_unseen = problem.kind == ProblemKind::FailedRequests;
        finding.site =
            problem.item.filter(|_| problem.kind.is_of_site()).map(|name| (problem.kind.clone(), name));
        finding.remedy = problem.remedy;
        finding.is_degraded = problem.kind == ProblemKind::Degraded;
        match &finding.subject {
            ProblemSubject::Job(name) => {
                finding.failed_runs = view.jobs.get(name).map_or(0, |job| job.failed);
            }
            ProblemSubject::Service(name) => {
                finding.version = view.services.get(name).map(|service| service.version);
                let is_own = matches!(topic.aspect, AlertAspect::Item { .. });
                finding.crash = list_instances(view, name).find_map(describe_crash).filter(|_| !is_own);
            }
            _ => {}
        }
        findings.entry(topic).or_insert(finding);
    }
    for (name, outage) in view.problem_log.list_outages() {
        if let Some(service) = view.services.get(name).filter(|service| should_serve(service))
            && (started.contains(name) || service.verdict.level == Severity::Critical)
        {
            findings.insert(outage_topic(name), describe_outage(view, service, outage));
        }
    }
    findings
}

fn describe_outage(view: &ClusterView, service: &ServiceView, outage: &Outage) -> TopicFinding {
    let instances = || list_instances(view, &service.name);
    let has_clients =
        service.spec.find_offered_port().is_some() || service.primary.is_some() || service.traffic.is_some();
    TopicFinding {
        remedy: service
            .problems
            .iter()
            .filter(|problem| choose_aspect(&problem.kind) != AlertAspect::Protection)
            .find_map(|problem| problem.remedy.clone()),
        version: Some(service.version),
        crash: instances().find_map(describe_crash),
        since: Some(outage.span.from),
        has_lasted_unseen: true,
        site: outage.site.clone(),
        has_failed_visitors: have_visitors_failed(service)
            || matches!(outage.site, Some((ProblemKind::FailedRequests, _))),
        can_wait: !has_clients && service.verdict.level < Severity::Warning,
        is_doubtful: service.primary.is_none()
            && instances().any(|instance| {
                !instance.observed
                    || matches!(instance.state, InstanceState::RunningUnconfirmed | InstanceState::Unknown)
            }),
        ..TopicFinding::new(
            ProblemSubject::Service(service.name.clone()),
            Severity::Critical,
            outage.cause.clone(),
        )
    }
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
