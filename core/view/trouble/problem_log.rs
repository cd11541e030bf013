//! The one record of episodes: when each problem and each outage began and ended, as one node sees them. `episodes`
//! and `outages` write it. Alerts show these times, `notifying` decides when they are worth a message, and `incidents` stores
//! them and adds them up.
//!
//! The record is not replicated, because the problems that matter most occur while no log can be written. Views carry
//! it, so the node's history keeps it across restarts.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::ids::ServiceName;
use quorate_model::units::WallMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::problem::{Problem, ProblemKind};
use super::spans::TimeSpan;

/// The problems that a node has seen, each as it was when it began.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ProblemLog {
    pub open: Vec<Arc<Problem>>,
    /// Oldest first, bounded.
    pub ended: Vec<Arc<EndedProblem>>,
    /// These change with every view, and only the node itself reads them. So clients do not get them.
    #[serde(skip)]
    pub(super) outages: OutageLog,
    #[serde(skip)]
    pub(super) last_look: WallMs,
    /// The problems that were open when the node's previous process ended.
    #[serde(skip)]
    pub(super) resumed: Vec<Arc<Problem>>,
}

/// Compares what a client gets.
impl PartialEq for ProblemLog {
    fn eq(&self, other: &Self) -> bool {
        self.open == other.open && self.ended == other.ended
    }
}

impl Eq for ProblemLog {}

/// A problem that is over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndedProblem {
    pub problem: Arc<Problem>,
    pub ended_at: WallMs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutageKind {
    /// No instance serves.
    Stopped,
    /// The primary of a database runs, but stops its clients.
    Blocked,
    /// Instances run, but their clients get errors or no answer.
    Unanswered,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Outage {
    pub kind: OutageKind,
    pub cause: String,
    /// While it is open, this ends with the last evidence for it.
    pub span: TimeSpan,
    pub noticed_at: WallMs,
    /// The ids of the instances that were merely out of sight at the start.
    pub unseen: Vec<String>,
    /// The problem of a host name, if the verdict on that name is the evidence.
    pub site: Option<(ProblemKind, String)>,
}

/// The open outage of each service, and the last one that has ended.
#[derive(Debug, Clone, Default)]
pub(super) struct OutageLog {
    pub open: Arc<BTreeMap<ServiceName, Outage>>,
    pub ended: Arc<BTreeMap<ServiceName, Outage>>,
}

pub(super) fn identify(problem: &Problem) -> (&str, &str, Option<&str>) {
    (&problem.key, problem.kind.as_str(), problem.item.as_deref())
}

impl ProblemLog {
    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.ended.is_empty()
    }

    /// The time of the newest view in the record.
    pub fn last_look(&self) -> WallMs {
        self.last_look
    }

    /// Continues the record of the node's previous process. Its open problems last until a view shows otherwise.
    pub fn resume(&mut self, earlier: &Self) {
        self.open.retain(|problem| earlier.open.iter().all(|known| identify(known) != identify(problem)));
        self.open.splice(..0, earlier.open.iter().cloned());
        self.ended.splice(..0, earlier.ended.iter().cloned());
        self.resumed.clone_from(&earlier.open);
    }

    pub(crate) fn add_starts(&self, problems: &mut [Problem]) {
        let starts: BTreeMap<_, _> = self.open.iter().map(|known| (identify(known), known.since)).collect();
        for problem in problems {
            problem.since = problem.since.or_else(|| *starts.get(&identify(problem))?);
        }
    }

    pub(crate) fn find_open(&self, key: &str, kind: &ProblemKind, item: Option<&str>) -> Option<&Problem> {
        self.open.iter().map(AsRef::as_ref).find(|known| identify(known) == (key, kind.as_str(), item))
    }

    /// Returns when the last of the chosen problems ended.
    pub(crate) fn find_end(&self, is_meant: impl Fn(&Problem) -> bool) -> Option<WallMs> {
        self.ended.iter().rev().find(|ended| is_meant(&ended.problem)).map(|ended| ended.ended_at)
    }

    pub(crate) fn list_outages(&self) -> impl Iterator<Item = (&ServiceName, &Outage)> {
        self.outages.open.iter()
    }

    pub(crate) fn find_outage(&self, service: &ServiceName) -> Option<&Outage> {
        self.outages.open.get(service)
    }

    pub(crate) fn find_ended_outage(&self, service: &ServiceName) -> Option<&Outage> {
        self.outages.ended.get(service)
    }
}
