//! The requests that failed during trouble. Every node records those of all hosts, so that the figure outlives a host.

use quorate_model::front::{FAILURES_KEPT, FailureBurst, TRAFFIC_STEP};
use quorate_model::ids::{NodeId, ServiceName};
use serde::{Deserialize, Serialize};

use super::episode::Episode;
use super::report::IncidentReport;
use super::visits::VisitRecord;
use crate::model::cluster::ClusterView;
use crate::trouble::problem::{ProblemKind, ProblemSubject};
use crate::trouble::spans::TimeSpan;

const MAX_BURSTS: usize = 1_000;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct RecordedBurst {
    service: ServiceName,
    host: NodeId,
    burst: FailureBurst,
}

fn is_near(burst: FailureBurst, span: TimeSpan) -> bool {
    TimeSpan { from: burst.from, until: burst.until }.is_near(span, TRAFFIC_STEP)
}

/// Adds the failures around a problem of their service. Returns true if the record has changed.
pub(super) fn record_bursts(
    known: &mut Vec<RecordedBurst>,
    view: &ClusterView,
    episodes: &[Episode],
    visits: &VisitRecord,
) -> bool {
    let recent: Vec<&Episode> = episodes
        .iter()
        .filter(|episode| view.at.duration_since(episode.span.until) <= FAILURES_KEPT)
        .collect();
    let mut bursts = Vec::new();
    for service in view.services.values().filter(|service| !service.spec.is_of_clone()) {
        let Some(traffic) = &service.traffic else { continue };
        let subject = ProblemSubject::Service(service.name.clone());
        // A node without a quorum records no problems of services, but only it knows what its own front answers.
        let own = recent
            .iter()
            .filter(|episode| episode.subject == subject || episode.kind == ProblemKind::NoQuorum);
        let spans: Vec<TimeSpan> =
            own.map(|episode| episode.span).chain(visits.list_failures(&service.name)).collect();
        for (host, of_host) in &traffic.hosts {
            for &burst in &of_host.recent_failures {
                if spans.iter().any(|span| is_near(burst, *span)) {
                    bursts.push(RecordedBurst { service: service.name.clone(), host: host.clone(), burst });
                }
            }
        }
    }
    if bursts.is_empty() {
        return false;
    }
    bursts.extend_from_slice(known);
    join_bursts(&mut bursts);
    bursts.sort_by_key(|recorded| recorded.burst.until);
    bursts.drain(..bursts.len().saturating_sub(MAX_BURSTS));
    let has_changed = *known != bursts;
    *known = bursts;
    has_changed
}

/// Joins the bursts that overlap or continue one another, so that each failure is in one.
fn join_bursts(bursts: &mut Vec<RecordedBurst>) {
    bursts.sort();
    bursts.dedup_by(|next, kept| {
        let continues = (&next.service, &next.host) == (&kept.service, &kept.host)
            && (kept.burst.before..=kept.burst.after).contains(&next.burst.before)
            && next.burst.from.duration_since(kept.burst.until) <= TRAFFIC_STEP;
        if continues {
            kept.burst.until = kept.burst.until.max(next.burst.until);
            kept.burst.after = kept.burst.after.max(next.burst.after);
        }
        continues
    });
}

/// Charges each failure to at most one incident, preferably to one in which its service had an outage then.
pub(super) fn charge_failures(reports: &mut [IncidentReport], mut bursts: Vec<RecordedBurst>) {
    join_bursts(&mut bursts);
    for RecordedBurst { service, burst, .. } in bursts {
        let touches = |spans: &[TimeSpan]| spans.iter().any(|span| is_near(burst, *span));
        let meanwhile = reports.iter_mut().filter(|report| is_near(burst, report.span));
        let rows =
            meanwhile.flat_map(|report| &mut report.affected).filter(|row| row.service() == Some(&service));
        if let Some(row) = rows.max_by_key(|row| touches(&row.down) || touches(&row.unanswered)) {
            row.failed_requests = row.failed_requests.saturating_add(burst.count());
        }
    }
}
