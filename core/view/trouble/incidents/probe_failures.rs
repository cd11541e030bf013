//! Remembers since when the probes of each service have failed. A hang that was first taken for a slow start, or that
//! outlasts a restart of the node, then counts from its beginning.

use std::collections::BTreeMap;

use quorate_model::ids::ServiceName;
use quorate_model::units::{Millis, WallMs};
use serde::{Deserialize, Serialize};

use super::spans::TimeSpan;
use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};

/// A node restarts and finds a hung program again within this time.
const FOUND_AGAIN_WITHIN: Millis = Millis(45_000);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProbeFailureRecord {
    failing_since: BTreeMap<ServiceName, WallMs>,
    /// The failures that lasted until the node stopped watching.
    interrupted: BTreeMap<ServiceName, TimeSpan>,
}

impl ProbeFailureRecord {
    /// Adds the problems of a complete view. Returns true if the record should be stored.
    pub fn add_problems(&mut self, problems: &[Problem], now: WallMs) -> bool {
        self.interrupted.retain(|_, span| (span.until..=span.until + FOUND_AGAIN_WITHIN).contains(&now));
        let earlier = std::mem::take(&mut self.failing_since);
        for problem in problems.iter().filter(|problem| problem.kind == ProblemKind::NoAnswer) {
            let ProblemSubject::Service(name) = &problem.subject else { continue };
            let resumed = self.interrupted.remove(name).map(|span| span.from);
            let since = earlier.get(name).copied().or(resumed).unwrap_or(now);
            self.failing_since.entry(name.clone()).or_insert(since);
        }
        self.failing_since != earlier
    }

    pub fn interrupt(&mut self, until: WallMs) {
        let failing = std::mem::take(&mut self.failing_since);
        self.interrupted.extend(failing.into_iter().map(|(name, from)| (name, TimeSpan { from, until })));
    }

    pub fn find_start(&self, service: &ServiceName) -> Option<WallMs> {
        self.failing_since.get(service).copied()
    }
}
