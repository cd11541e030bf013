//! Folds the records of several nodes into incidents. What any node saw has happened, and a time that none observed is
//! unknown.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_formats::events::describe_subject;
use quorate_model::event_kinds::EventSubject;
use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::units::{Millis, WallMs};
use quorate_state::event::Severity;

use super::causes::{MergedEpisode, group_by_cause};
use super::consequences::{LostWrites, RecordedChange};
use super::cut_off::{NOTICED_WITHIN, SHORTEST_CUT};
use super::episode::Episode;
use super::failed_requests::charge_failures;
use super::record::{LEAD_TIME, TroubleRecord};
use super::report::{AffectedSubject, IncidentList, IncidentReport, ServiceAvailability};
use super::spans::{TimeSpan, subtract_spans, unite_spans};
use crate::model::{ClusterView, NodeState};
use crate::problem::{ProblemKind, ProblemSubject};

const MAX_ASKED_NODES: usize = 9;
const AVAILABILITY_WINDOW: Millis = Millis(30 * 86_400_000);
/// A problem has ended once the cluster was observed without it for this long.
const SHORTEST_BREAK: Millis = Millis(2_000);
/// A loss of writes belongs to a problem of its service that is this close.
const LOSS_WITHIN: Millis = Millis(5_000);
const SHORTEST_TROUBLE: Millis = Millis(10_000);
const SHORTEST_OUTAGE: Millis = Millis(2_000);
/// A shorter time without a quorum is an election.
const SHORTEST_QUORUM_LOSS: Millis = Millis(15_000);
/// A shorter time without any view may be a mere restart of the only node.
const SHORTEST_BLACKOUT: Millis = Millis(60_000);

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
    let merged = merge_episodes(list_episodes(records, &observed), &observed);
    let changes = records.iter().flat_map(|record| &record.changes);
    let changes: BTreeMap<_, _> =
        changes.map(|change| ((change.at, describe_subject(&change.subject)), change)).collect();
    let losses = records.iter().flat_map(|record| &record.losses);
    let mut losses: BTreeMap<_, _> = losses.map(|loss| ((loss.at, &loss.instance), loss)).collect();
    let mut items = Vec::new();
    let mut unlisted = Vec::new();
    for group in group_by_cause(&merged) {
        let Some(mut report) = build_report(&group, records, &observed) else { continue };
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
    let availability =
        measure_availability(records, &Vec::from_iter(items.iter().chain(&unlisted)), &observed);
    IncidentList {
        availability,
        items,
        recorded_since: observed.first().map(|span| span.from),
        missing_nodes,
    }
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
            // The cluster had a quorum for as long as any node had one.
            ProblemKind::NoQuorum => {
                let gaps = episode.span.list_gaps(observed).into_iter();
                // The other nodes may not have taken their next view yet.
                let is_certain = |gap: &TimeSpan| {
                    !records.iter().any(|record| record.is_observing && record.until <= gap.from)
                };
                episodes.extend(
                    gaps.filter(|gap| gap.length() >= SHORTEST_QUORUM_LOSS && is_certain(gap)).map(|span| {
                        Episode {
                            span,
                            is_open: episode.is_open && span.until == episode.span.until,
                            ..episode.clone()
                        }
                    }),
                );
            }
            _ => episodes.push(episode.clone()),
        }
    }
    let gaps = observed.windows(2).map(|pair| TimeSpan { from: pair[0].until, until: pair[1].from });
    episodes.extend(gaps.filter(|gap| gap.length() >= SHORTEST_BLACKOUT).map(|span| Episode {
        subject: ProblemSubject::Cluster,
        kind: ProblemKind::Unspecified,
        level: Severity::Warning,
        cause: "No node observed the cluster".to_owned(),
        count: None,
        hosts: Vec::new(),
        related: Vec::new(),
        deployed_at: None,
        has_member_failed: false,
        span,
        is_open: false,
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

fn build_report(
    group: &[&MergedEpisode],
    records: &[TroubleRecord],
    observed: &[TimeSpan],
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
        let missed = unite(Episode::is_downtime);
        let down = subtract_spans(&missed, &unite_spans(runs.map(|(_, span)| *span)));
        let unanswered = subtract_spans(&unite(Episode::fails_requests), &missed);
        AffectedSubject {
            subject: subject.clone(),
            down_ms: span.measure_cover(&down),
            cut_off: subtract_spans(&missed, &down),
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
        unknown: span.list_gaps(observed),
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

fn measure_availability(
    records: &[TroubleRecord],
    reports: &[&IncidentReport],
    observed: &[TimeSpan],
) -> BTreeMap<ServiceName, ServiceAvailability> {
    let until = records.iter().map(|record| record.until).max().unwrap_or_default();
    let mut first_seen: BTreeMap<&ServiceName, WallMs> = BTreeMap::new();
    for (name, at) in records.iter().flat_map(|record| &record.services) {
        let first = first_seen.entry(name).or_insert(*at);
        *first = (*first).min(*at);
    }
    let measure = |(name, first): (&ServiceName, WallMs)| {
        let window = TimeSpan { from: first.max(until - AVAILABILITY_WINDOW), until };
        let rows =
            reports.iter().flat_map(|report| &report.affected).filter(|row| row.service() == Some(name));
        let rows: Vec<&AffectedSubject> = rows.collect();
        let down = unite_spans(rows.iter().flat_map(|row| row.down.iter().chain(&row.unanswered)).copied());
        let seen = subtract_spans(observed, &unite_spans(rows.iter().flat_map(|row| &row.cut_off).copied()));
        let known_ms = window.measure_cover(&unite_spans(seen.iter().chain(&down).copied()));
        let down_ms = window.measure_cover(&down);
        (name.clone(), ServiceAvailability { known_ms, down_ms, unknown_ms: window.length() - known_ms })
    };
    first_seen.into_iter().map(measure).collect()
}
