//! Judges a release by what its sites answer, compared with what they answered before it. The evidence is the home page,
//! which the nodes ask for, and during `update.healthy_for` also the verdict on what visitors get.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::front::{
    FailureExtent, RequestTrouble, SLICE_LENGTH, SiteVisits, add_up_visits, judge_requests, name_page,
};
use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::observation::{InstancePhase, Observed};
use quorate_model::routes::list_routes;
use quorate_model::trials::{PageAnswer, PageFinding, TrialStage, WARM_UP_PATIENCE};
use quorate_model::units::{Millis, WallMs};
use quorate_state::{CandidateRelease, Claim, OperationKind, ReleaseTurn, SiteBaseline};

use crate::context::PlanContext;

/// Long enough for failures that began at the end of `healthy_for` to become trouble, and for the fronts to report it.
const VISITOR_OVERTIME: Millis = Millis(30_000);

/// A question that a node is going to answer, or has answered.
struct AskedPage<'a> {
    site: &'a ServiceName,
    claim: &'a Claim,
    stage: TrialStage,
    is_healthy: bool,
    /// True if its node reports on the page even while the instance is not healthy.
    is_judged_unhealthy: bool,
    finding: Option<&'a PageFinding>,
}

fn list_asked_pages<'a>(ctx: &PlanContext<'a>, project: &GroupName) -> Vec<AskedPage<'a>> {
    let questions = ctx.state.list_page_questions(project).into_iter();
    let asked = questions.filter_map(|(slot, claim, question)| {
        let received = ctx.last_contact(&claim.node).filter(|_| ctx.is_alive(&claim.node))?;
        let finding = received.report.trials.as_ref()?.pages.iter().find(|it| it.question == question);
        let is_healthy = ctx.is_healthy(slot, claim);
        let is_judged_unhealthy = !ctx.state.is_on_trial(slot, claim)
            && ctx
                .reported_instance(slot, claim)
                .is_some_and(|it| !matches!(it.phase, InstancePhase::Unknown(_)));
        let stage = question.stage;
        Some(AskedPage { site: &slot.service, claim, stage, is_healthy, is_judged_unhealthy, finding })
    });
    asked.collect()
}

/// What the visitors of each of the service's host names have got.
fn list_visits(ctx: &PlanContext<'_>, site: &ServiceName) -> Vec<(String, SiteVisits)> {
    let routes = ctx.service_record(site).into_iter().flat_map(|service| list_routes(&service.spec.labels));
    let reports = || ctx.observed.nodes.values().filter_map(|it| it.report.traffic.as_ref()?.get(site));
    let hosts = BTreeSet::from_iter(routes.map(|route| route.host)).into_iter();
    hosts.map(|host| (host.clone(), add_up_visits(reports(), &host))).collect()
}

/// The planner has no wall clock, so the visits are judged as of the last request.
fn find_last_request(visits: &SiteVisits) -> WallMs {
    let failures = visits.slices.iter().filter_map(|slice| Some(slice.failures.as_ref()?.until));
    failures.chain(visits.last_answer).max().unwrap_or_default()
}

/// How the project's sites serve before the release touches them. `None` until all have been asked.
pub(crate) fn measure_baselines(
    ctx: &PlanContext<'_>,
    project: &GroupName,
) -> Option<BTreeMap<ServiceName, SiteBaseline>> {
    let mut sites = BTreeMap::new();
    for page in list_asked_pages(ctx, project).into_iter().filter(|page| page.is_healthy) {
        let answer = page.finding?.answer;
        let service = ctx.service_record(page.site)?;
        let candidate = ctx.state.candidates.get(project)?;
        // A failed release has left this instance, and the record of the last good one still stands.
        let earlier = candidate.earlier.get(page.site).map(|member| &member.spec);
        if candidate.changes.get(page.site).is_some_and(|change| change.has_started)
            && earlier.is_some_and(|spec| spec.workload != service.spec_of(page.claim.version).workload)
        {
            continue;
        }
        let baseline = sites.entry(page.site.clone()).or_insert_with(|| measure_visitors(ctx, &page));
        baseline.serves_home_page &= answer == PageAnswer::Served;
        if matches!(answer, PageAnswer::Error(_)) {
            baseline.trouble = baseline.trouble.max(Some(FailureExtent::OnePage));
            let roots = list_routes(&service.spec.labels).into_iter().map(|route| route.root_path());
            baseline.failing_pages.extend(roots.map(|root| name_page("GET", &root)));
        }
    }
    Some(sites)
}

fn measure_visitors(ctx: &PlanContext<'_>, page: &AskedPage<'_>) -> SiteBaseline {
    let mut baseline = SiteBaseline { serves_home_page: true, ..SiteBaseline::default() };
    // Until the end of the project's last rollout, visitors may have met the version before this one.
    let rollout_ends = ctx.state.operations.values().filter_map(|operation| match &operation.kind {
        OperationKind::Rollout(it)
            if ctx.state.project_of(&it.service) == ctx.state.project_of(page.site) =>
        {
            operation.ended.as_ref().map(|end| end.at)
        }
        _ => None,
    });
    let start = rollout_ends.fold(page.claim.granted_at, Ord::max);
    for (_, visits) in list_visits(ctx, page.site) {
        let trouble = judge_requests(&visits, None, start, find_last_request(&visits));
        // A scanner must not lower the bar for a release either.
        if let Some(trouble) = trouble.filter(|trouble| !trouble.may_be_scan) {
            baseline.trouble = baseline.trouble.max(Some(trouble.extent));
            baseline.failing_pages.extend(trouble.pages);
        }
    }
    baseline
}

/// True if the release would be complete with these services, but a site that they may have broken has yet to answer.
/// A site whose own service is replaced has answered before its new instance became healthy.
pub(crate) fn awaits_last_answers(
    ctx: &PlanContext<'_>,
    project: &GroupName,
    candidate: &CandidateRelease,
    through: &[ServiceName],
) -> bool {
    let mut services = candidate.changes.iter().filter(|(name, _)| !ctx.state.jobs.contains_key(*name));
    let has_backend = candidate
        .changes
        .iter()
        .any(|(name, change)| change.keeps_serving && !ctx.state.must_serve_home_page(project, name));
    has_backend
        && services.all(|(name, change)| change.turn == ReleaseTurn::Through || through.contains(name))
        && list_asked_pages(ctx, project)
            .iter()
            .filter(|page| page.is_healthy || page.is_judged_unhealthy)
            .any(|page| page.finding.is_none_or(|it| it.answer != PageAnswer::Served))
}

/// Explains why the release of this service has failed, if a site of its project shows that.
pub(crate) fn explain_failed_answers(ctx: &PlanContext<'_>, name: &ServiceName) -> Option<String> {
    let (project, candidate, change) = ctx.state.find_member_change(name)?;
    let (current, _) = ctx.state.current_release(project).filter(|_| change.has_started)?;
    // A site that has its turn answers for its own page.
    let is_suspect = |site: &ServiceName| {
        site == name
            || (change.keeps_serving
                && candidate.changes.get(site).is_none_or(|its| its.turn != ReleaseTurn::Begun))
    };
    let pages = list_asked_pages(ctx, project).into_iter().filter(|page| page.stage != TrialStage::Before);
    let broken = pages.filter(|page| is_suspect(page.site)).find_map(|page| {
        let PageFinding { question, answer, .. } = page.finding.filter(|finding| finding.is_overdue)?;
        let (slot, node) = (&question.instance.slot, &page.claim.node);
        Some(format!("{slot} on {node} {answer}, although release {current} has served that page"))
    });
    broken.or_else(|| {
        list_monitored_visits(ctx, name).into_iter().find_map(|monitored| {
            let what = monitored.find_new_trouble()?.describe(&monitored.host);
            Some(format!("{what}, which was not so with release {current}"))
        })
    })
}

/// How much longer than `healthy_for` this service is watched, because failures have begun and are not judged yet.
pub(crate) fn find_overtime(ctx: &PlanContext<'_>, name: &ServiceName) -> Millis {
    let Some((project, ..)) = ctx.state.find_member_change(name).filter(|_| ctx.state.is_monitored(name))
    else {
        return Millis(0);
    };
    let mut findings = list_asked_pages(ctx, project).into_iter().filter_map(|page| page.finding);
    if findings.any(|finding| finding.answer != PageAnswer::Served) {
        WARM_UP_PATIENCE + SLICE_LENGTH
    } else if list_monitored_visits(ctx, name).iter().any(MonitoredVisits::is_in_doubt) {
        VISITOR_OVERTIME
    } else {
        Millis(0)
    }
}

/// A forecast assumes that every site answers, and cannot know what a new version writes.
pub(crate) fn forget_trials(observed: &mut Observed) {
    let reporting = observed.nodes.iter().filter(|(_, received)| received.report.trials.is_some());
    for node in Vec::from_iter(reporting.map(|(node, _)| node.clone())) {
        if let Some(received) = observed.nodes.get_mut(&node) {
            received.report.trials = None;
        }
    }
}

/// The visits of one host name since the newest instance of the release became healthy.
struct MonitoredVisits<'a> {
    host: String,
    visits: SiteVisits,
    since: WallMs,
    baseline: &'a SiteBaseline,
}

fn list_monitored_visits<'a>(ctx: &PlanContext<'a>, name: &ServiceName) -> Vec<MonitoredVisits<'a>> {
    let state = ctx.state;
    let Some((project, candidate, _)) = state.find_member_change(name).filter(|_| state.is_monitored(name))
    else {
        return Vec::new();
    };
    let Some(trial) = state.release_trials.get(project) else { return Vec::new() };
    let since = trial.watched_since;
    let is_judged = |site: &ServiceName| {
        let is_replaced = candidate.changes.get(site).is_none_or(|it| it.turn == ReleaseTurn::Through);
        (is_replaced || site == name) && !state.is_site_excused(project, site)
    };
    let mut monitored = Vec::new();
    for (site, baseline) in trial.sites.iter().filter(|(site, _)| is_judged(site)) {
        for (host, mut visits) in list_visits(ctx, site) {
            for slice in &mut visits.slices {
                slice.failures.take_if(|failures| failures.until < since);
                slice.failures.iter_mut().for_each(|failures| failures.from = failures.from.max(since));
            }
            for page in &mut visits.failing_pages {
                page.broken_since = page.broken_since.max(since);
            }
            monitored.push(MonitoredVisits { host, visits, since, baseline });
        }
    }
    monitored
}

impl MonitoredVisits<'_> {
    /// Only failures that no client can have provoked count, or a scanner could take any release back.
    fn find_new_trouble(&self) -> Option<RequestTrouble> {
        let trouble = judge_requests(&self.visits, None, self.since, find_last_request(&self.visits))?;
        let is_confirmed = match trouble.extent {
            FailureExtent::OnePage => self.visits.last_confirmed >= Some(self.since),
            FailureExtent::Part | FailureExtent::All => trouble.is_confirmed,
        };
        let is_worse = match self.baseline.trouble {
            None => true,
            Some(FailureExtent::OnePage) => {
                trouble.pages.iter().any(|page| !self.baseline.failing_pages.contains(page))
            }
            Some(FailureExtent::Part) => trouble.extent == FailureExtent::All,
            Some(FailureExtent::All) => false,
        };
        (is_confirmed && is_worse).then_some(trouble)
    }

    fn is_in_doubt(&self) -> bool {
        let recent = self.since.max(find_last_request(&self.visits) - SLICE_LENGTH);
        self.baseline.trouble.is_none() && self.visits.last_confirmed >= Some(recent)
    }
}
