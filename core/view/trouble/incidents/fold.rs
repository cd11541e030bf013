//! Folds the records of several nodes into incidents. What visitors got counts most, then what any node saw. A time
//! that no record accounts for is unknown.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_formats::events::describe_subject;
use quorate_model::event_kinds::EventSubject;
use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::units::Millis;
use quorate_state::event::Severity;

use super::availability::{list_first_runs, measure_availability};
use super::blackouts::{awaits_view, list_blackouts};
use super::blind_times::SHORTEST_QUORUM_LOSS;
use super::causes::{MergedEpisode, group_by_cause};
use super::consequences::{LostWrites, RecordedChange};
use super::cut_off::{NOTICED_WITHIN, SHORTEST_CUT};
use super::episode::{CauseDetail, Episode};
use super::failed_requests::charge_failures;
use super::record::{LEAD_TIME, TroubleRecord};
use super::report::{AffectedSubject, IncidentList, IncidentReport};
use super::visits::{SHORTEST_OUTAGE, VisitVerdict, judge_visits};
use crate::model::cluster::{ClusterView, NodeState};
use crate::trouble::episodes::SHORTEST_BREAK;
use crate::trouble::problem::{ProblemKind, ProblemSubject};
use crate::trouble::spans::{TimeSpan, subtract_spans, unite_spans};

const MAX_ASKED_NODES: usize = 9;
/// A loss of writes belongs to a problem of its service that is this close.
const LOSS_WITHIN: Millis = Millis(5_000);
const SHORTEST_TROUBLE: Millis = Millis(10_000);
/// A shorter pause for a restart or a move is downtime, but no incident.
const SHORTEST_LISTED_PAUSE: Millis = Millis(5_000);
/// A node that returns has caught up with the others within this time.
const CATCH_UP_TIME: Millis = Millis(5_000);
/// The fronts' requests reach the records within this time.
const VISITS_LAG: Millis = Millis(15_000);
/// A shorter time without any view may be a mere restart of the only node.
const SHORTEST_BLACKOUT: Millis = Millis(60_000);

/// The times of which the records know something.
struct RecordCoverage {
    /// When a node with a quorum saw the cluster.
    observed: Vec<TimeSpan>,
    /// That, and the blackouts.
    accounted: Vec<TimeSpan>,
    /// When the visitors of each service got answers.
    served: BTreeMap<ServiceName, Vec<TimeSpan>>,
}

/// Chooses the nodes whose records are worth asking for: the viewer, and then live voters first.
pub fn list_recording_nodes(view: &ClusterView) -> Vec<NodeId> {
    let mut others: Vec<_> = view.nodes.values().filter(|node| !node.agent && node.name != view.me).collect();
    others.sort_by_key(|node| (node.state != NodeState::Alive, !node.voter));
    let others = others.into_iter().map(|node| node.name.clone());
    std::iter::once(view.me.clone()).chain(others).take(MAX_ASKED_NODES).collect()
}

/// `missing_nodes` are those whose records could not be read.
pub fn fold_incidents(records: &[TroubleRecord], missing_nodes: Vec<NodeId>) -> IncidentList {
    let observed = unite_spans(records.iter().flat_map(|record| &record.observed).copied());
    let mut episodes = list_blackouts(records, &observed);
    let accounted = unite_spans(episodes.iter().map(|episode| episode.span).chain(observed.iter().copied()));
    episodes.extend(list_episodes(records, &observed));
    let served = add_visits(records, &mut episodes);
    let merged = merge_episodes(episodes, &observed);
    let coverage = RecordCoverage { observed, accounted, served };
    let changes = records.iter().flat_map(|record| &record.changes);
    let changes: BTreeMap<_, _> =
        changes.map(|change| ((change.at, describe_subject(&change.subject)), change)).collect();
    let losses = records.iter().flat_map(|record| &record.losses);
    let mut losses: BTreeMap<_, _> = losses.map(|loss| ((loss.at, &loss.instance), loss)).collect();
    let mut items = Vec::new();
    let mut unlisted = Vec::new();
    for group in group_by_cause(&merged) {
        let Some(mut report) = build_report(&group, &merged, records, &coverage) else { continue };
        report.changes = changes
            .values()
            .copied()
            .filter(|change| is_relevant(change, report.span, &group))
            .cloned()
            .collect();
        add_suspect_change(&mut report, &group[0].whole);
        losses.retain(|_, loss| {
            let at = TimeSpan { from: loss.at, until: loss.at };
            let is_own = group.iter().any(|MergedEpisode { whole, .. }| {
                whole.span.is_near(at, LOSS_WITHIN) && whole.list_services().any(|name| *name == loss.service)
            });
            if is_own {
                report.lost_writes.push((**loss).clone());
            }
            !is_own
        });
        if is_worth_listing(&report, &group) {
            items.push(report);
        } else {
            unlisted.push(report);
        }
    }
    // An operator can also give up writes while nothing is wrong.
    items.extend(losses.into_values().map(report_lone_loss));
    items.sort_by_key(|report| Reverse(report.span));
    charge_failures(&mut items, records.iter().flat_map(|record| &record.failed_requests).cloned().collect());
    let reports = Vec::from_iter(items.iter().chain(&unlisted));
    let mut availability = BTreeMap::new();
    let mut downtime = BTreeMap::new();
    for (name, first_seen) in list_first_runs(records) {
        let served = coverage.served.get(name).into_iter().flatten();
        let watched = unite_spans(served.chain(&coverage.observed).copied());
        let (totals, spans) = measure_availability(name, first_seen, records, &reports, &watched);
        availability.insert(name.clone(), totals);
        downtime.insert(name.clone(), spans);
    }
    let recorded_since = coverage.observed.first().map(|span| span.from);
    IncidentList { items, availability, downtime, recorded_since, missing_nodes }
}

/// Adds the outages that visitors had, and returns when they were served.
fn add_visits(
    records: &[TroubleRecord],
    episodes: &mut Vec<Episode>,
) -> BTreeMap<ServiceName, Vec<TimeSpan>> {
    let now = records.iter().map(|record| record.until).max().unwrap_or_default();
    let visits = Vec::from_iter(records.iter().map(|record| &record.visits));
    let mut served_times = BTreeMap::new();
    for (name, first_seen) in list_first_runs(records) {
        let VisitVerdict { outages, served } = judge_visits(&visits, name, first_seen, episodes);
        let related = records.iter().find_map(|record| record.routed.get(name));
        for span in outages {
            let subject = ProblemSubject::Service(name.clone());
            episodes.push(Episode {
                // No problem has this level, so the episode is merged with none of the probes'.
                level: Severity::Notice,
                detail: CauseDetail::Symptom,
                related: related.cloned().unwrap_or_default(),
                is_open: now.duration_since(span.until) < VISITS_LAG
                    && served.last().is_none_or(|last| last.until <= span.until),
                ..Episode::new(
                    subject,
                    ProblemKind::NoAnswer,
                    format!("The requests for {name} failed"),
                    span,
                )
            });
        }
        served_times.insert(name.clone(), served);
    }
    served_times
}

/// The status suspects no change of a service that has failed before it too, but a failure right after one is worth noting.
fn add_suspect_change(report: &mut IncidentReport, cause: &Episode) {
    let is_suspect = |change: &&RecordedChange| {
        change.by.is_some()
            && Some(change.at) == cause.deployed_at
            && change.at.0.abs_diff(cause.span.from.0) < SHORTEST_TROUBLE.0
    };
    if matches!(cause.kind, ProblemKind::Down | ProblemKind::Degraded | ProblemKind::RepeatedExits)
        && let Some(change) = report.changes.iter().find(is_suspect)
    {
        report.cause = format!("{} (just after {})", report.cause, change.describe());
    }
}

fn report_lone_loss(loss: &LostWrites) -> IncidentReport {
    let what = if loss.uncertain {
        "may have continued without data that a recovery found"
    } else {
        "continued without its newest data"
    };
    IncidentReport {
        cause: format!("{} {what}", loss.instance),
        kind: ProblemKind::Displaced,
        span: TimeSpan { from: loss.at, until: loss.at },
        ongoing: false,
        affected: Vec::new(),
        unknown: Vec::new(),
        lost_writes: vec![loss.clone()],
        changes: Vec::new(),
    }
}

/// Every rollout and reboot shows a problem for a moment, and those would bury the real incidents.
fn is_worth_listing(report: &IncidentReport, group: &[&MergedEpisode]) -> bool {
    use ProblemKind as K;
    // However quick its failover is, the crash of a primary ends every session.
    let has_primary_crashed = group.iter().any(|it| it.whole.kind == K::Down && it.whole.has_member_failed);
    let is_pause = group[0].whole.detail == CauseDetail::Pause
        && group.iter().all(|it| it.whole.detail <= CauseDetail::Pause);
    if is_pause && !has_primary_crashed && report.lost_writes.is_empty() {
        return report.list_outages().any(|row| row.down_ms + row.unanswered_ms >= SHORTEST_LISTED_PAUSE);
    }
    report.ongoing
        || has_primary_crashed
        || report.span.length() >= SHORTEST_TROUBLE
        || !report.lost_writes.is_empty()
        || report.list_outages().any(|row| row.down_ms + row.unanswered_ms >= SHORTEST_OUTAGE)
        || matches!(
            report.kind,
            K::NodeLost | K::FailedDeploy | K::SuspectChange | K::RepeatedExits | K::Alarm
        )
}

/// True if a node saw this just as it returned, with outdated reports, while another one was watching all the time.
fn is_known_better(seen: TimeSpan, own: &TroubleRecord, records: &[TroubleRecord]) -> bool {
    let mut returns = own.observed.iter().map(|span| span.from);
    let mut watches = records.iter().flat_map(|record| &record.observed);
    returns.any(|at| at <= seen.until && seen.from < at + CATCH_UP_TIME)
        && watches.any(|span| span.from + CATCH_UP_TIME < seen.from && seen.until <= span.until)
}

fn list_episodes(records: &[TroubleRecord], observed: &[TimeSpan]) -> Vec<Episode> {
    let mut episodes = Vec::new();
    for (own, episode) in records.iter().flat_map(|record| record.episodes.iter().map(move |it| (record, it)))
    {
        let ends_at = |cut: &TimeSpan| cut.from.0.abs_diff(episode.span.until.0) < SHORTEST_BREAK.0;
        let is_overruled = |cut: &TimeSpan| {
            ends_at(cut)
                && episode.span.length() < NOTICED_WITHIN
                && cut.measure_cover(observed) >= SHORTEST_BREAK
        };
        match episode.kind {
            // Either node may be at fault. If the silence lasts, a verdict follows.
            ProblemKind::NodeUnheard => {}
            // A node blames the others just before it notices that it is cut off itself.
            ProblemKind::NodeSuspect if own.cut_off.cuts.iter().any(ends_at) => {}
            // It also takes their services for down. The nodes that kept the quorum know whether they were.
            ProblemKind::Down if own.cut_off.cuts.iter().any(is_overruled) => {}
            ProblemKind::Down | ProblemKind::NoAnswer if is_known_better(episode.span, own, records) => {}
            // The cluster had a quorum for as long as any node had one.
            ProblemKind::NoQuorum => {
                let gaps = episode.span.list_gaps(observed).into_iter();
                episodes.extend(
                    gaps.filter(|gap| {
                        gap.length() >= SHORTEST_QUORUM_LOSS && !awaits_view(records, gap.from)
                    })
                    .map(|span| Episode {
                        span,
                        is_open: episode.is_open && span.until == episode.span.until,
                        ..episode.clone()
                    }),
                );
            }
            _ => episodes.push(episode.clone()),
        }
    }
    let gaps = observed.windows(2).map(|pair| TimeSpan { from: pair[0].until, until: pair[1].from });
    episodes.extend(gaps.filter(|gap| gap.length() >= SHORTEST_BLACKOUT).map(|span| Episode {
        level: Severity::Warning,
        ..Episode::new(
            ProblemSubject::Cluster,
            ProblemKind::Unspecified,
            "No node observed the cluster".to_owned(),
            span,
        )
    }));
    episodes
}

fn merge_episodes(mut episodes: Vec<Episode>, observed: &[TimeSpan]) -> Vec<MergedEpisode> {
    episodes.sort_by(|one, other| (one.identify(), one.span).cmp(&(other.identify(), other.span)));
    let mut merged: Vec<MergedEpisode> = Vec::new();
    for episode in episodes {
        let continued = merged.last_mut().filter(|last| {
            let pause = TimeSpan { from: last.whole.span.until, until: episode.span.from };
            last.whole.identify() == episode.identify() && pause.measure_cover(observed) < SHORTEST_BREAK
        });
        match continued {
            Some(last) => {
                last.seen.push(episode.span);
                // Several nodes record the same time, so only the part after the known end is new.
                let mut longer = last.whole.clone();
                longer.span.until = longer.span.until.max(episode.span.from);
                longer.continue_until(&episode);
                last.whole.failed_ms = longer.failed_ms;
                last.whole.improve_cause(&episode);
                last.whole.has_member_failed |= episode.has_member_failed;
                // The node that saw it last knows best whether it lasts.
                if episode.span.until >= last.whole.span.until {
                    last.whole.span.until = episode.span.until;
                    last.whole.is_open = episode.is_open;
                }
            }
            None => merged.push(MergedEpisode { seen: vec![episode.span], whole: episode }),
        }
    }
    merged
}

/// Only a node's own record tells a cut from its death.
fn describe_cause(cause: &Episode, records: &[TroubleRecord]) -> String {
    let ProblemSubject::Node(node) = &cause.subject else { return cause.cause.clone() };
    let mut cuts = records.iter().filter(|it| it.node.as_ref() == Some(node)).flat_map(|it| &it.cut_off.cuts);
    let is_same = |cut: &TimeSpan| {
        cut.from <= cause.span.from + NOTICED_WITHIN && cause.span.measure_cover(&[*cut]) >= SHORTEST_CUT
    };
    if cause.is_absence() && cuts.any(is_same) {
        format!("{node} was cut off from the other nodes")
    } else {
        cause.cause.clone()
    }
}

/// Trouble of a name counts with the share of the requests that failed. What other evidence has not dated yet is placed
/// at its beginning, so that the spans of the downtime still add up to it.
fn add_failed_share(unanswered: &mut Vec<TimeSpan>, dated: &[TimeSpan], episode: &MergedEpisode) {
    let counted = unite_spans(unanswered.iter().chain(dated).copied());
    let mut missing = episode.whole.failed_ms - episode.whole.span.measure_cover(&counted);
    for gap in subtract_spans(&unite_spans(episode.seen.iter().copied()), &counted) {
        let length = gap.length().min(missing);
        missing = missing - length;
        unanswered.extend((length > Millis(0)).then_some(TimeSpan { until: gap.from + length, ..gap }));
    }
    *unanswered = unite_spans(unanswered.iter().copied());
}

/// The outages that other incidents have during this trouble of a name. Their failed requests are a part of its share.
fn list_other_outages(trouble: &Episode, group: &[&MergedEpisode], all: &[MergedEpisode]) -> Vec<TimeSpan> {
    let others = all.iter().filter(|other| {
        other.whole.subject == trouble.subject
            && other.whole.is_outage()
            && other.whole.span.overlaps(trouble.span)
            && !group.iter().any(|own| std::ptr::eq(*own, *other))
    });
    unite_spans(others.flat_map(|other| &other.seen).copied())
}

fn build_report(
    group: &[&MergedEpisode],
    all: &[MergedEpisode],
    records: &[TroubleRecord],
    coverage: &RecordCoverage,
) -> Option<IncidentReport> {
    let cause = &group.first()?.whole;
    let span = TimeSpan {
        from: group.iter().map(|episode| episode.whole.span.from).min()?,
        until: group.iter().map(|episode| episode.whole.span.until).max()?,
    };
    let describe = |subject: &ProblemSubject| {
        let unite = |is_wanted: fn(&Episode) -> bool| {
            let own =
                group.iter().filter(|episode| episode.whole.subject == *subject && is_wanted(&episode.whole));
            unite_spans(own.flat_map(|episode| &episode.seen).copied())
        };
        let runs = records.iter().flat_map(|record| record.cut_off.list_runs());
        let runs = runs.filter(|(name, _)| matches!(subject, ProblemSubject::Service(own) if own == *name));
        let service = if let ProblemSubject::Service(name) = subject { Some(name) } else { None };
        let served = service.and_then(|name| coverage.served.get(name)).map_or(&[][..], Vec::as_slice);
        let missed = subtract_spans(&unite(Episode::is_downtime), served);
        let down = subtract_spans(&missed, &unite_spans(runs.map(|(_, span)| *span)));
        let cut_off = subtract_spans(&missed, &down);
        let mut failing = subtract_spans(&unite(Episode::fails_requests), served);
        if service.is_some_and(|name| records.iter().any(|record| record.routed.contains_key(name))) {
            // The fronts on the side of the quorum could not reach it.
            let cuts = || records.iter().flat_map(|record| &record.cut_off.cuts);
            let unreached = cut_off.iter().filter(|run| cuts().any(|cut| cut.overlaps(**run)));
            failing.extend(unreached.flat_map(|run| run.list_overlaps(&coverage.observed)));
        }
        let mut unanswered = subtract_spans(&unite_spans(failing.into_iter()), &down);
        for episode in
            group.iter().filter(|it| it.whole.subject == *subject && it.whole.failed_ms > Millis(0))
        {
            let elsewhere = subtract_spans(&list_other_outages(&episode.whole, group, all), served);
            add_failed_share(&mut unanswered, &[down.clone(), elsewhere].concat(), episode);
        }
        AffectedSubject {
            subject: subject.clone(),
            down_ms: span.measure_cover(&down),
            cut_off: subtract_spans(&cut_off, &unanswered),
            down,
            unanswered_ms: span.measure_cover(&unanswered),
            unanswered,
            failed_requests: 0,
            degraded: unite(|episode| !episode.is_downtime()),
        }
    };
    let subjects: BTreeSet<&ProblemSubject> = group.iter().map(|episode| &episode.whole.subject).collect();
    let mut affected: Vec<AffectedSubject> = subjects.into_iter().map(describe).collect();
    affected.sort_by_key(|row| (row.service().is_some(), Reverse(row.down_ms + row.unanswered_ms)));
    Some(IncidentReport {
        cause: describe_cause(cause, records),
        kind: cause.kind.clone(),
        span,
        ongoing: group.iter().any(|episode| episode.whole.is_open && !episode.whole.is_reminder()),
        affected,
        unknown: span.list_gaps(&coverage.accounted),
        lost_writes: Vec::new(),
        changes: Vec::new(),
    })
}

/// True for whatever operators did meanwhile, what they did to the affected just before, and what the cluster did to those.
fn is_relevant(
    change: &RecordedChange,
    TimeSpan { from, until }: TimeSpan,
    group: &[&MergedEpisode],
) -> bool {
    let is_by_operator = change.by.is_some();
    let lead = if is_by_operator { LEAD_TIME } else { SHORTEST_BREAK };
    if !(from - lead..=until + SHORTEST_BREAK).contains(&change.at) {
        return false;
    }
    let concerns = |episode: &Episode| match (&change.subject, &episode.subject) {
        (EventSubject::Node(changed), ProblemSubject::Node(node)) => changed == node,
        (EventSubject::Operation(changed), ProblemSubject::Operation(id)) => changed == id,
        (EventSubject::Service(changed), ProblemSubject::Job(job)) => changed == job,
        (EventSubject::Service(changed), _) => episode.list_services().any(|name| name == changed),
        (EventSubject::Cluster, ProblemSubject::Cluster) => true,
        _ => false,
    };
    (is_by_operator && change.at >= from) || group.iter().any(|episode| concerns(&episode.whole))
}

#[cfg(test)]
mod tests {
    use quorate_model::units::WallMs;

    use super::*;

    #[test]
    fn the_failed_requests_of_a_name_do_not_count_the_outage_of_another_incident_again() {
        let span =
            |from: u64, until: u64| TimeSpan { from: WallMs(from * 1_000), until: WallMs(until * 1_000) };
        let (web, host): (ServiceName, NodeId) = ("web".parse().unwrap(), "n2".parse().unwrap());
        let of_web =
            |kind, span| Episode::new(ProblemSubject::Service(web.clone()), kind, String::new(), span);
        let mut record = TroubleRecord::default();
        record.until = span(0, 300).until;
        record.observed = vec![span(0, 300)];
        record.services.insert(web.clone(), WallMs(0));
        // A pause failed a few requests, and the host died soon afterwards.
        record.episodes = vec![
            Episode { failed_ms: Millis(65_000), ..of_web(ProblemKind::FailedRequests, span(100, 200)) },
            Episode { hosts: vec![host.clone()], ..of_web(ProblemKind::Down, span(140, 200)) },
            Episode::new(ProblemSubject::Node(host), ProblemKind::NodeLost, String::new(), span(140, 200)),
        ];
        let list = fold_incidents(&[record], Vec::new());
        assert_eq!(list.items.len(), 2);
        assert_eq!(list.downtime[&web], [span(100, 105), span(140, 200)]);
    }
}
