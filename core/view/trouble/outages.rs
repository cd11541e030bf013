//! Decides whether a service fails its clients, since when, and until when. These are the episodes that messages
//! announce as outages and that availability counts. A planned pause is one too, although it is no problem.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::front::RequestStreak;
use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::units::{Millis, WallMs};
use quorate_state::event::Severity;

use super::problem::ProblemKind;
use super::problem_log::{Outage, OutageKind, OutageLog, ProblemLog};
use super::serving::{
    find_client_obstacle, has_routes, is_down, is_only_process_gone, is_serving, is_wanted, list_instances,
    measure_failed_checks,
};
use super::spans::TimeSpan;
use crate::model::cluster::{ClusterView, InstanceState, ServiceView};
use crate::model::sites::{SiteCause, SiteState};
use crate::wording::words::VerdictWord;

/// An outage is taken to have outlasted its last view by at most this, so that a node that looks seldom adds no downtime.
const MAX_OVERHANG: Millis = Millis(1_000);
/// A failed request this close to an outage is a part of it.
const FAILURE_WITHIN: Millis = Millis(2_000);
/// The fronts' requests reach a view within this time.
const VISITS_LAG: Millis = Millis(20_000);
/// Longer than any reader of the record pauses.
const ENDED_KEPT: Millis = Millis(600_000);

impl OutageLog {
    /// `log` has the problems of this view already.
    pub fn record(&mut self, view: &ClusterView, log: &ProblemLog, doubtful: &BTreeSet<ServiceName>) {
        let mut open = BTreeMap::new();
        // Without a lease, a node that has a quorum may still be catching up with the log.
        let is_stale = view.standing.quorum && view.standing.lease_left_ms == 0;
        for service in doubtful
            .iter()
            .filter(|_| !is_stale)
            .filter_map(|name| view.services.get(name))
            .filter(|it| is_wanted(it))
        {
            let earlier = self.open.get(&service.name);
            let Some(mut outage) = find_outage(view, log, service, earlier) else { continue };
            if let Some(earlier) = earlier.filter(|earlier| earlier.kind == outage.kind) {
                outage.span.from = earlier.span.from;
                outage.span.until = outage.span.until.max(earlier.span.until);
                outage.noticed_at = earlier.noticed_at;
                outage.unseen.clone_from(&earlier.unseen);
            }
            outage.span.from = outage.span.from.min(date_by_visitors(service, &outage).from);
            open.insert(service.name.clone(), outage);
        }
        let earlier = std::mem::replace(&mut self.open, Arc::new(open));
        // A node that cannot see the cluster does not know that an outage has ended.
        if view.standing.quorum && !is_stale {
            self.add_ended(view, &earlier);
        }
    }

    fn add_ended(&mut self, view: &ClusterView, earlier: &BTreeMap<ServiceName, Outage>) {
        let is_over = |(name, outage): &(&ServiceName, &Outage)| {
            self.open.get(*name).is_none_or(|open| open.kind != outage.kind)
        };
        let over = Vec::from_iter(earlier.iter().filter(is_over));
        if over.is_empty() && self.ended.is_empty() {
            return;
        }
        let ended = Arc::make_mut(&mut self.ended);
        ended.retain(|_, outage| view.at.duration_since(outage.noticed_at) <= ENDED_KEPT);
        for (name, outage) in over {
            let until = view.at.min(outage.span.until + MAX_OVERHANG);
            ended.insert(
                name.clone(),
                Outage { span: TimeSpan { until, ..outage.span }, noticed_at: view.at, ..outage.clone() },
            );
        }
        for (name, outage) in
            ended.iter_mut().filter(|(_, it)| view.at.duration_since(it.noticed_at) <= VISITS_LAG)
        {
            if let Some(service) = view.services.get(name) {
                outage.span = date_by_visitors(service, outage);
            }
        }
    }
}

/// The nodes notice an outage late, and its end too. The fronts know when requests began to fail and were answered again.
fn date_by_visitors(service: &ServiceView, outage: &Outage) -> TimeSpan {
    let span_of = |streak: &RequestStreak| TimeSpan { from: streak.from, until: streak.until };
    let streaks =
        || service.traffic.iter().flat_map(|traffic| traffic.hosts.values()).flat_map(|host| &host.streaks);
    let failures =
        || streaks().filter(|it| it.failed > 0 && span_of(it).is_near(outage.span, FAILURE_WITHIN));
    let (Some(first), Some(last)) = (failures().map(|it| it.from).min(), failures().map(|it| it.until).max())
    else {
        return outage.span;
    };
    let answered_at = streaks().filter(|it| it.failed == 0 && it.from >= last).map(|it| it.from).min();
    let until = answered_at.unwrap_or(outage.span.until).min(outage.span.until).max(last);
    TimeSpan { from: outage.span.from.min(first), until }
}

fn find_outage(
    view: &ClusterView,
    log: &ProblemLog,
    service: &ServiceView,
    earlier: Option<&Outage>,
) -> Option<Outage> {
    let begin = |kind, cause, from: WallMs| Outage {
        kind,
        cause,
        span: TimeSpan { from: from.min(view.at), until: view.at },
        noticed_at: view.at,
        unseen: Vec::new(),
        site: None,
    };
    let instances = || list_instances(view, &service.name);
    // Of several instances that crash at once, one is nearly always in the first moment of a run.
    let all_crash = service.replicas.healthy == 0
        && service.verdict.level == Severity::Critical
        && instances().any(|instance| instance.state == InstanceState::Failed);
    let is_stopped = if view.standing.quorum {
        all_crash || is_down(view, service)
    } else {
        service.verdict.word == VerdictWord::Down
    };
    if is_stopped {
        let unseen = instances().filter(|it| !it.observed || it.state == InstanceState::Unknown);
        return Some(Outage {
            unseen: unseen.filter_map(|it| it.id.clone()).collect(),
            ..begin(OutageKind::Stopped, service.verdict.sentence.clone(), date_stop(view, log, service))
        });
    }
    // While another side may have a quorum, it may also run the service, and it announces the outage itself.
    if !view.standing.quorum && (view.standing.others_may_decide || view.standing.lease_left_ms > 0) {
        return None;
    }
    if let Some((cause, delay)) = find_client_obstacle(service).filter(|_| view.standing.quorum) {
        return Some(begin(OutageKind::Blocked, cause, view.at - delay));
    }
    if let Some(site) = service.find_down_site() {
        let mut outage = begin(OutageKind::Unanswered, site.sentence.clone(), site.since.unwrap_or(view.at));
        if site.cause != Some(SiteCause::Certificate) {
            // Trouble that began in part has been an outage since the last answer at most.
            outage.span.from = outage.span.from.max(site.last_answer.unwrap_or_default()).min(view.at);
        }
        if site.cause == Some(SiteCause::Requests) {
            outage.span.until = site.last_failure.unwrap_or(view.at).clamp(outage.span.from, view.at);
            outage.site = Some((ProblemKind::FailedRequests, site.name.clone()));
        } else if site.cause == Some(SiteCause::Certificate) {
            outage.site = Some((ProblemKind::Certificate, site.name.clone()));
        }
        return Some(outage);
    }
    // After an outage, a front goes on failing requests until an instance has reached its minimum uptime.
    let is_unrouted =
        service.replicas.healthy == 0 && has_routes(service) && instances().any(|it| is_serving(service, it));
    if let Some(earlier) = earlier.filter(|_| is_unrouted && view.standing.quorum) {
        return Some(begin(OutageKind::Unanswered, earlier.cause.clone(), view.at));
    }
    let probe = service.problems.iter().find(|problem| problem.kind == ProblemKind::NoAnswer)?;
    let since = log.find_open(&probe.key, &probe.kind, None).and_then(|known| known.since);
    // One replica of several that does not answer is no outage.
    (!service.has_judged_sites() && service.replicas.healthy <= 1)
        .then(|| begin(OutageKind::Unanswered, probe.cause.clone(), since.unwrap_or(view.at)))
}

/// Returns when a service that has no instance probably lost its last one.
fn date_stop(view: &ClusterView, log: &ProblemLog, service: &ServiceView) -> WallMs {
    // The silence of a replica's node stops nothing, unless writes wait for that replica.
    let primary = service.primary.as_ref().filter(|_| service.verdict.word != VerdictWord::NoWrites);
    let hosts = primary.and_then(|it| it.node.as_ref()).map_or(&service.nodes[..], std::slice::from_ref);
    // Instances outlive their node's process until its lease ends, which is also when they drop out of sight.
    let find_end = |node: &NodeId| {
        let silence = log.find_silence(view, node)?;
        Some(if is_only_process_gone(view, node) { view.at } else { silence })
    };
    let failing_since = measure_failed_checks(view, service).map(|time| view.at - time);
    failing_since.or_else(|| hosts.iter().filter_map(find_end).max()).unwrap_or(view.at)
}

/// True if the fronts confirm that the service's visitors get nothing.
pub(crate) fn have_visitors_failed(service: &ServiceView) -> bool {
    service.sites.iter().any(|site| site.state == SiteState::Down && site.failed_percent == Some(100))
}
