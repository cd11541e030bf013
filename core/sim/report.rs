//! Sums up many seeds in one report, which `quorate sim` prints and CI checks.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde::Serialize;

use crate::{CommandCount, CoverageEvent, OperatorCommand, SimOutcome, Violation};

/// The sum of many outcomes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct SeedsReport {
    pub seeds: u64,
    pub steps: u64,
    /// The total true time, in milliseconds.
    pub virtual_ms: u64,
    pub violations: Vec<Violation>,
    /// How often each rare event happened in total.
    pub counts: BTreeMap<CoverageEvent, u64>,
    pub commands: BTreeMap<OperatorCommand, CommandCount>,
}

impl SeedsReport {
    pub fn add_outcome(&mut self, outcome: SimOutcome) {
        self.seeds += 1;
        self.steps += outcome.steps;
        self.virtual_ms += outcome.virtual_ms;
        self.violations.extend(outcome.violations);
        for (what, count) in outcome.counts {
            *self.counts.entry(what).or_insert(0) += count;
        }
        for (kind, count) in outcome.commands {
            let total = self.commands.entry(kind).or_default();
            total.sent += count.sent;
            total.accepted += count.accepted;
        }
    }

    /// One line for each rare event, and one for each kind of command.
    pub fn format_counts(&self) -> String {
        let mut text = String::new();
        for (event, count) in &self.counts {
            let _ = writeln!(text, "  {event:<28}{count:>10}");
        }
        let total: u64 = self.commands.values().map(|count| count.sent).sum();
        let _ = writeln!(text, "{:<30}{:>10}{:>10}", format!("{total} commands"), "sent", "accepted");
        for (kind, CommandCount { sent, accepted }) in &self.commands {
            let _ = writeln!(text, "  {kind:<28}{sent:>10}{accepted:>10}");
        }
        text.replace('_', " ")
    }
}
