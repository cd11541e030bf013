//! When exactly visitors were answered and turned away around trouble. It overrules what the nodes have concluded from their views. Every
//! node records the streaks of all hosts, so that they outlive a host.

use std::collections::BTreeMap;

use quorate_model::front::RequestStreak;
use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::units::{Millis, WallMs};
use serde::{Deserialize, Serialize};

use super::episode::{CauseDetail, Episode};
use crate::model::cluster::ClusterView;
use crate::model::traffic::TrafficView;
use crate::trouble::problem::ProblemKind;
use crate::trouble::spans::{TimeSpan, subtract_spans, unite_spans};

const MAX_RECORDED_STREAKS: usize = 8_000;
/// Fewer failures in a row are an outage only if the nodes saw one too.
const FEWEST_FAILURES: u64 = 3;
/// Without steady traffic it takes this many, because a few may come from impatient visitors.
const FEWEST_QUIET_FAILURES: u64 = 10;
/// Failures continue steady traffic if they are on average at most this far apart.
const STEADY_FAILURE_GAP: Millis = Millis(10_000);
/// Failures that are this close, with no answer between them, are one outage.
const FAILURES_WITHIN: Millis = Millis(90_000);
/// A node or service that goes down this close to a failure explains it.
const EXPLAINED_WITHIN: Millis = Millis(5_000);
/// A service that answers without a break for this long has steady traffic.
const STEADY_TRAFFIC: Millis = Millis(10_000);
/// With steady traffic, a silence of up to this length next to an outage is a part of it: no request reached a front.
const LONGEST_SILENCE: Millis = Millis(30_000);
/// More than `LONGEST_SILENCE` and half of `FAILURES_WITHIN`, so that no unrecorded answer is taken for silence.
const RECORDED_WITHIN: Millis = Millis(50_000);
/// A front holds no request for longer than this.
const LONGEST_BRIDGE: Millis = Millis(60_000);
pub(super) const SHORTEST_OUTAGE: Millis = Millis(2_000);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VisitRecord {
    streaks: BTreeMap<ServiceName, Vec<(NodeId, RequestStreak)>>,
    /// Up to when the failures of a service were dropped for lack of room.
    pub forgotten: BTreeMap<ServiceName, WallMs>,
}

/// What the visitors of one service had.
#[derive(Default)]
pub(super) struct VisitVerdict {
    pub outages: Vec<TimeSpan>,
    /// When it answered, and no front failed.
    pub served: Vec<TimeSpan>,
}

fn span_of(streak: &RequestStreak) -> TimeSpan {
    TimeSpan { from: streak.from, until: streak.until }
}

/// Lists the times in which the nodes took the service for unavailable.
fn list_suspected(episodes: &[Episode], service: &ServiceName) -> Vec<TimeSpan> {
    let own = episodes.iter().filter(|it| it.is_outage() && it.service() == Some(service));
    own.map(|episode| episode.span).collect()
}

fn is_explained(failure: TimeSpan, episodes: &[Episode]) -> bool {
    let mut starts = episodes.iter().filter(|episode| episode.is_downtime()).map(|episode| episode.span.from);
    starts.any(|from| failure.is_near(TimeSpan { from, until: from }, EXPLAINED_WITHIN))
}

impl VisitRecord {
    /// Adds the streaks around trouble. Returns true if the record has changed.
    pub fn add_view(&mut self, view: &ClusterView, episodes: &[Episode], blackouts: &[TimeSpan]) -> bool {
        let mut has_changed = false;
        for service in view.services.values().filter(|service| !service.spec.is_of_clone()) {
            let Some(traffic) = &service.traffic else { continue };
            let mut troubles = list_suspected(episodes, &service.name);
            troubles.extend_from_slice(blackouts);
            troubles.extend(self.list_failures(&service.name));
            let reported = traffic.hosts.values().flat_map(|host| &host.streaks);
            let failures: Vec<&RequestStreak> = reported.filter(|streak| streak.failed > 0).collect();
            let count: u64 = failures.iter().map(|streak| u64::from(streak.failed)).sum();
            let spans = failures.into_iter().map(span_of);
            troubles.extend(spans.filter(|span| count >= FEWEST_FAILURES || is_explained(*span, episodes)));
            for (host, of_host) in &traffic.hosts {
                for streak in &of_host.streaks {
                    has_changed |= self.add_streak(&service.name, host, *streak, &troubles);
                }
            }
        }
        self.drop_oldest();
        has_changed
    }

    fn add_streak(
        &mut self,
        service: &ServiceName,
        host: &NodeId,
        streak: RequestStreak,
        troubles: &[TimeSpan],
    ) -> bool {
        let near = troubles.iter().filter(|trouble| trouble.is_near(span_of(&streak), RECORDED_WITHIN));
        let Some(wanted_until) = near.map(|trouble| trouble.until + RECORDED_WITHIN).max() else {
            return false;
        };
        if self.forgotten.get(service).is_some_and(|until| streak.until <= *until) {
            return false;
        }
        let streaks = self.streaks.entry(service.clone()).or_default();
        match streaks.iter_mut().rfind(|(node, known)| node == host && is_same_streak(known, &streak)) {
            // A streak of answers may grow for months, which must not keep the file being written.
            Some((_, known)) if known.until >= streak.until.min(wanted_until) => return false,
            Some((_, known)) => *known = streak,
            None => streaks.push((host.clone(), streak)),
        }
        true
    }

    /// The service with the most streaks pays, so that it does not displace the others' outages.
    fn drop_oldest(&mut self) {
        let count: usize = self.streaks.values().map(Vec::len).sum();
        for _ in MAX_RECORDED_STREAKS..count {
            let Some((name, streaks)) = self.streaks.iter_mut().max_by_key(|(_, all)| all.len()) else {
                break;
            };
            let (_, oldest) = streaks.remove(0);
            if oldest.failed > 0 {
                let until = self.forgotten.entry(name.clone()).or_default();
                *until = oldest.until.max(*until);
            }
        }
        self.streaks.retain(|_, streaks| !streaks.is_empty());
        self.forgotten.retain(|name, _| self.streaks.contains_key(name));
    }

    pub fn list_failures(&self, service: &ServiceName) -> Vec<TimeSpan> {
        let streaks = self.streaks.get(service).into_iter().flatten().map(|(_, streak)| streak);
        streaks.filter(|streak| streak.failed > 0).map(span_of).collect()
    }
}

fn is_same_streak(one: &RequestStreak, other: &RequestStreak) -> bool {
    one.from == other.from && (one.failed == 0) == (other.failed == 0)
}

/// Judges the requests for a service since it first ran.
pub(super) fn judge_visits(
    records: &[&VisitRecord],
    service: &ServiceName,
    first_seen: WallMs,
    episodes: &[Episode],
) -> VisitVerdict {
    let mut all: Vec<&(NodeId, RequestStreak)> =
        records.iter().filter_map(|record| record.streaks.get(service)).flatten().collect();
    if all.is_empty() {
        return VisitVerdict::default();
    }
    // Of the nodes' copies of a streak, the longest stays.
    all.sort_unstable();
    all.reverse();
    all.dedup_by(|next, kept| next.0 == kept.0 && is_same_streak(&next.1, &kept.1));
    let (answers, mut failures): (Vec<RequestStreak>, Vec<RequestStreak>) =
        all.into_iter().map(|(_, streak)| *streak).partition(|streak| streak.failed == 0);
    let answered = unite_spans(answers.iter().map(span_of));
    let gaps = answered.windows(2).map(|pair| TimeSpan { from: pair[0].until, until: pair[1].from });
    let bridged = gaps.filter(|gap| is_bridged(*gap, service, &failures, episodes));
    let answered = unite_spans(bridged.chain(answered.iter().copied()));
    failures.retain(|streak| streak.until > first_seen + SHORTEST_OUTAGE);
    join_failures(&mut failures, &answered);

    let suspected = list_suspected(episodes, service);
    failures.retain(|streak| {
        proves_outage(streak, &answered)
            || suspected.iter().any(|span| span.overlaps(span_of(streak)))
            || is_explained(span_of(streak), episodes)
    });
    let failing = failures.iter().map(|it| TimeSpan { from: it.from.max(first_seen), until: it.until });
    let evidence = unite_spans(failing.clone().chain(suspected));
    // While another front answers, only a part of the requests fails, which the verdict on the name measures.
    let mut outages =
        subtract_spans(&unite_spans(failing.chain(list_interruptions(&answered, &evidence))), &answered);
    outages.retain(|span| span.length() >= SHORTEST_OUTAGE);
    VisitVerdict { served: subtract_spans(&answered, &outages), outages }
}

/// Lists the outages that the fronts' current reports prove by themselves, and after which a visitor has been answered.
pub(crate) fn list_ended_outages(service: &ServiceName, traffic: &TrafficView) -> Vec<TimeSpan> {
    let reported =
        traffic.hosts.iter().flat_map(|(host, its)| its.streaks.iter().map(|it| (host.clone(), *it)));
    let streaks = Vec::from_iter(reported);
    let last_answer = streaks.iter().filter(|(_, it)| it.failed == 0).map(|(_, it)| it.until).max();
    let record = VisitRecord { streaks: [(service.clone(), streaks)].into(), ..VisitRecord::default() };
    let mut outages = judge_visits(&[&record], service, WallMs(0), &[]).outages;
    outages.retain(|outage| Some(outage.until) <= last_answer);
    outages
}

/// True if a planned pause lies between two answers, and no request failed or was abandoned in it.
fn is_bridged(
    gap: TimeSpan,
    service: &ServiceName,
    failures: &[RequestStreak],
    episodes: &[Episode],
) -> bool {
    let meanwhile = || episodes.iter().filter(move |it| it.span.overlaps(gap));
    let own = || meanwhile().filter(move |it| it.service() == Some(service));
    // A front that is away or cut off counts no failures.
    let hides_failures =
        |it: &Episode| it.is_absence() || matches!(it.kind, ProblemKind::NoQuorum | ProblemKind::Split);
    let is_unplanned = |it: &Episode| {
        it.detail == CauseDetail::Symptom || (it.is_downtime() && it.detail != CauseDetail::Pause)
    };
    gap.length() <= LONGEST_BRIDGE
        && own().any(|it| it.detail == CauseDetail::Pause)
        && !own().any(is_unplanned)
        && !meanwhile().any(hides_failures)
        && !failures.iter().any(|streak| span_of(streak).is_near(gap, SHORTEST_OUTAGE))
}

/// True if these failures are an outage although the nodes saw nothing wrong.
fn proves_outage(failures: &RequestStreak, answered: &[TimeSpan]) -> bool {
    let (count, span) = (u64::from(failures.failed), span_of(failures));
    let is_steady = span.length().0 <= count * STEADY_FAILURE_GAP.0
        && answered.iter().any(|it| it.length() >= STEADY_TRAFFIC && it.is_near(span, LONGEST_SILENCE));
    count >= if is_steady { FEWEST_FAILURES } else { FEWEST_QUIET_FAILURES }
}

fn join_failures(failures: &mut Vec<RequestStreak>, answered: &[TimeSpan]) {
    failures.sort_unstable();
    failures.dedup_by(|next, kept| {
        let between = TimeSpan { from: kept.until, until: next.from };
        let continues = next.from <= kept.until
            || (between.length() <= FAILURES_WITHIN && !answered.iter().any(|span| span.overlaps(between)));
        if continues {
            kept.until = kept.until.max(next.until);
            kept.failed = kept.failed.saturating_add(next.failed);
        }
        continues
    });
}

/// Lists the breaks in steady traffic for which there is evidence of an outage, from one answer to the next.
fn list_interruptions(answered: &[TimeSpan], evidence: &[TimeSpan]) -> Vec<TimeSpan> {
    let mut interruptions = Vec::new();
    for pair in answered.windows(2) {
        let gap = TimeSpan { from: pair[0].until, until: pair[1].from };
        let is_steady = pair.iter().any(|span| span.length() >= STEADY_TRAFFIC);
        if is_steady && evidence.iter().any(|span| span.overlaps(gap)) {
            let mut idle = gap.list_gaps(evidence);
            idle.retain(|span| span.length() > LONGEST_SILENCE);
            interruptions.extend(gap.list_gaps(&idle));
        }
    }
    interruptions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_failures_are_an_outage_only_in_steady_traffic() {
        let web: ServiceName = "web".parse().unwrap();
        let host: NodeId = "n1".parse().unwrap();
        let streak = |from: u64, until: u64, failed: u32| {
            (host.clone(), RequestStreak { from: WallMs(from * 1_000), until: WallMs(until * 1_000), failed })
        };
        for (answered_for, count, gap, outages) in
            [(0, 3, 2, 0), (60, 3, 80, 0), (60, 3, 2, 1), (0, 10, 60, 1)]
        {
            let mut streaks = vec![streak(99 - answered_for, 99, 0)];
            streaks.extend((0..count).map(|index| streak(100 + index * gap, 100 + index * gap, 1)));
            let record =
                VisitRecord { streaks: BTreeMap::from([(web.clone(), streaks)]), ..VisitRecord::default() };
            let verdict = judge_visits(&[&record], &web, WallMs(0), &[]);
            assert_eq!(verdict.outages.len(), outages, "{count} failures, {gap} s apart");
        }
    }
}
