//! Records when problems begin and end, as one node sees them. The record is not replicated, because the problems that
//! matter most occur while no log can be written. Views carry it, so the node's history keeps it across restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::units::{Millis, WallMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::trouble::problem::Problem;

/// The starts of at most this many problems are recorded, the most severe first.
const MAX_OPEN: usize = 200;
const MAX_ENDED: usize = 100;
/// A problem that returns within this time has not ended. A node builds views on several threads, so one may lag.
const SHORTEST_BREAK: Millis = Millis(2_000);

/// The problems that a node has seen, each as it was when it began.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProblemLog {
    pub open: Vec<Arc<Problem>>,
    /// Oldest first, bounded.
    pub ended: Vec<Arc<EndedProblem>>,
}

/// A problem that is over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndedProblem {
    pub problem: Arc<Problem>,
    pub ended_at: WallMs,
}

fn identify(problem: &Problem) -> (&str, &str) {
    (&problem.key, problem.kind.as_str())
}

impl ProblemLog {
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.ended.is_empty()
    }

    /// Records the problems of a view. If the list is not complete, such as without a quorum, no problem ends.
    pub(crate) fn record(&mut self, problems: &[Problem], is_complete: bool, now: WallMs) {
        let present: BTreeSet<_> = problems.iter().map(identify).collect();
        let (lasting, over): (Vec<_>, Vec<_>) =
            self.open.drain(..).partition(|known| !is_complete || present.contains(&identify(known)));
        self.ended.extend(over.into_iter().map(|problem| Arc::new(EndedProblem { problem, ended_at: now })));
        self.open.clone_from(&lasting);
        let mut known: BTreeSet<_> = lasting.iter().map(|known| identify(known)).collect();
        let room = MAX_OPEN.saturating_sub(self.open.len());
        for problem in problems.iter().filter(|problem| known.insert(identify(problem))).take(room) {
            let interrupted = self.ended.iter().rposition(|ended| {
                identify(&ended.problem) == identify(problem)
                    && now.duration_since(ended.ended_at) < SHORTEST_BREAK
            });
            self.open.push(match interrupted {
                Some(position) => self.ended.remove(position).problem.clone(),
                None => Arc::new(problem.clone().with_start(problem.since.unwrap_or(now))),
            });
        }
        self.ended.drain(..self.ended.len().saturating_sub(MAX_ENDED));
    }

    /// Continues the record of the node's previous process. Its open problems last until a view shows otherwise.
    pub fn resume(&mut self, earlier: &Self) {
        self.open.retain(|problem| earlier.open.iter().all(|known| identify(known) != identify(problem)));
        self.open.splice(..0, earlier.open.iter().cloned());
        self.ended.splice(..0, earlier.ended.iter().cloned());
    }

    pub(crate) fn add_starts(&self, problems: &mut [Problem]) {
        let starts: BTreeMap<_, _> = self.open.iter().map(|known| (identify(known), known.since)).collect();
        for problem in problems {
            problem.since = problem.since.or_else(|| *starts.get(&identify(problem))?);
        }
    }
}
