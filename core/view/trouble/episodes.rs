//! Adds each view to the record of episodes, and decides when its problems began and ended.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::probes::FAILURE_PATIENCE;
use quorate_model::units::{Millis, WallMs};

use super::problem::{Problem, ProblemKind, ProblemSubject};
use super::problem_log::{EndedProblem, OutageLog, ProblemLog, identify};
use super::serving::find_service;
use crate::model::cluster::{ClusterView, NodeState};

/// The starts of at most this many problems are recorded, the most severe first.
const MAX_OPEN: usize = 200;
const MAX_ENDED: usize = 100;
/// A problem that returns within this time has not ended. A node builds views on several threads, so one may lag.
pub(crate) const SHORTEST_BREAK: Millis = Millis(2_000);
/// A node that has restarted finds a hung program again within this time.
const FOUND_AGAIN_WITHIN: Millis = Millis(45_000);
/// The death of a node shows within this time.
const MAX_BACKDATING: Millis = Millis(30_000);

/// Adds a view to its own record. `doubtful` has at least the services that may have an outage.
pub(crate) fn record_episodes(
    view: &mut ClusterView,
    problems: &[Problem],
    doubtful: &BTreeSet<ServiceName>,
) {
    let mut log = std::mem::take(&mut view.problem_log);
    log.last_look = view.at;
    let begun = log.record_problems(view, problems);
    let mut outages = std::mem::take(&mut log.outages);
    outages.record(view, &log, doubtful);
    log.outages = outages;
    // A service that is down has had its problem since the outage began.
    for position in begun {
        let problem = &log.open[position];
        let outage = find_service(view, &problem.subject).and_then(|service| log.find_outage(&service.name));
        if let Some(outage) =
            outage.filter(|_| matches!(problem.kind, ProblemKind::Down | ProblemKind::NoWrites))
        {
            log.open[position] = Arc::new(Problem::clone(problem).with_start(outage.span.from));
        }
    }
    view.problem_log = log;
}

impl ProblemLog {
    /// Returns the positions of the problems that have begun. No problem ends unless the node sees the whole cluster.
    fn record_problems(&mut self, view: &ClusterView, problems: &[Problem]) -> Vec<usize> {
        // Without a lease, the viewer may still be catching up with the log.
        let is_complete = view.standing.quorum && view.standing.lease_left_ms > 0;
        let present: BTreeSet<_> = problems.iter().map(identify).collect();
        let (lasting, over): (Vec<_>, Vec<_>) =
            self.open.drain(..).partition(|known| !is_complete || present.contains(&identify(known)));
        let end = |problem: Arc<Problem>| {
            Arc::new(EndedProblem { ended_at: date_end(view, &self.outages, &problem), problem })
        };
        self.ended.extend(over.into_iter().map(end));
        self.open.clone_from(&lasting);
        let mut known: BTreeSet<_> = lasting.iter().map(|known| identify(known)).collect();
        let room = MAX_OPEN.saturating_sub(self.open.len());
        let mut begun = Vec::new();
        for problem in problems.iter().filter(|problem| known.insert(identify(problem))).take(room) {
            let opened = match self.ended.iter().rposition(|ended| self.is_continued(ended, problem, view.at))
            {
                Some(position) => self.ended.remove(position).problem.clone(),
                None => {
                    begun.push(self.open.len());
                    Arc::new(problem.clone().with_start(self.date_start(view, problem)))
                }
            };
            self.resumed.retain(|resumed| identify(resumed) != identify(problem));
            self.open.push(opened);
        }
        self.ended.drain(..self.ended.len().saturating_sub(MAX_ENDED));
        begun
    }

    fn is_continued(&self, ended: &EndedProblem, problem: &Problem, now: WallMs) -> bool {
        if identify(&ended.problem) != identify(problem) {
            return false;
        }
        let was_resumed = problem.kind == ProblemKind::NoAnswer && self.resumed.contains(&ended.problem);
        // The same failures may make a verdict again, after a few answers by chance.
        let is_same_run = problem.kind == ProblemKind::FailedRequests && problem.since < Some(ended.ended_at);
        is_same_run
            || now.duration_since(ended.ended_at)
                < if was_resumed { FOUND_AGAIN_WITHIN } else { SHORTEST_BREAK }
    }

    /// Returns when a problem that has just been found probably began.
    fn date_start(&self, view: &ClusterView, problem: &Problem) -> WallMs {
        let estimate = || match &problem.subject {
            _ if problem.kind == ProblemKind::NoAnswer => Some(view.at - FAILURE_PATIENCE),
            ProblemSubject::Node(node) if problem.kind.is_absence() => self.find_silence(view, node),
            subject => find_service(view, subject)?
                .nodes
                .iter()
                .filter_map(|node| self.find_silence(view, node))
                .max(),
        };
        problem.since.or_else(estimate).unwrap_or(view.at)
    }

    /// Returns when a node fell silent, if it has just done so. Its instances have probably been gone since then.
    pub(crate) fn find_silence(&self, view: &ClusterView, name: &NodeId) -> Option<WallMs> {
        let node = view.nodes.get(name).filter(|node| node.state != NodeState::Alive || !node.observed)?;
        // A new leader has never heard its predecessor, but this node may have noted when it lost contact.
        let noted = || {
            let subject = ProblemSubject::Node(name.clone());
            let all = self.open.iter().chain(self.ended.iter().map(|ended| &ended.problem));
            all.filter(|known| known.kind.is_absence() && known.subject == subject)
                .filter_map(|known| known.since)
                .max()
        };
        let heard = node.heard_ms.map(|age| view.at - Millis(age));
        heard
            .or_else(noted)
            .filter(|since| *since <= view.at && view.at.duration_since(*since) <= MAX_BACKDATING)
    }
}

/// A verdict on requests outlasts their last failure, by hours on a quiet site.
fn date_end(view: &ClusterView, outages: &OutageLog, problem: &Problem) -> WallMs {
    if problem.kind != ProblemKind::FailedRequests {
        return view.at;
    }
    let Some(service) = find_service(view, &problem.subject) else { return view.at };
    let site = service.sites.iter().find(|site| problem.item.as_ref() == Some(&site.name));
    let Some(last_failure) = site.and_then(|site| site.last_failure) else { return view.at };
    let outage_end = outages.open.get(&service.name).map(|outage| outage.span.until);
    last_failure.max(outage_end.max(problem.since).unwrap_or_default()).min(view.at)
}
