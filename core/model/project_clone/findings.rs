//! What the node of a clone finds out about it: what the seal has refused, and what the steps of its release have cost.
//! The findings travel in each heartbeat, so every list has a limit.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::{GroupName, ServiceName};
use crate::units::Millis;

const MAX_REFUSALS: usize = 24;
const NAMED_REFUSALS: usize = 5;

pub type FindingsByClone = BTreeMap<GroupName, CloneFindings>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CloneFindings {
    /// What the seal has refused since the node started, most frequent first.
    pub refused: Vec<SealRefusal>,
    /// The number of the clone's release to which `steps` belong.
    pub release: u64,
    /// In the order of their starts.
    pub steps: Vec<StepCost>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SealRefusal {
    /// The name that a container has looked up, or the address to which it has sent something.
    pub target: String,
    /// `None` for the lookup of a name, and for a protocol without ports.
    pub port: Option<u16>,
    pub count: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StepCost {
    pub step: ServiceName,
    pub took: Millis,
    pub has_ended: bool,
    /// False if the node has found no PostgreSQL that it could ask for locks.
    pub has_watched_locks: bool,
    pub longest_lock: Option<TableLock>,
}

/// A lock that would keep other sessions from writing to a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TableLock {
    pub table: String,
    pub held: Millis,
    pub blocks_reads: bool,
}

impl CloneFindings {
    /// A new destination replaces the rarest one, so that a scan cannot hide what the application keeps trying.
    pub fn count_refusal(&mut self, target: String, port: Option<u16>) {
        match self.refused.iter_mut().find(|known| known.target == target && known.port == port) {
            Some(known) => known.count = known.count.saturating_add(1),
            None => {
                self.refused.truncate(MAX_REFUSALS - 1);
                self.refused.push(SealRefusal { target, port, count: 1 });
            }
        }
        self.refused.sort_by_key(|refusal| std::cmp::Reverse(refusal.count));
    }

    /// Such as `smtp.example (12 times), 10.0.0.2:5432`. `None` if the seal has refused nothing.
    pub fn describe_refusals(&self) -> Option<String> {
        let named = Vec::from_iter(self.refused.iter().take(NAMED_REFUSALS).map(ToString::to_string));
        let rest = match self.refused.len() - named.len() {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        (!named.is_empty()).then(|| named.join(", ") + &rest)
    }

    /// True if the findings differ at most in figures that change all the time.
    pub fn is_same_status(&self, other: &Self) -> bool {
        let roughly = |it: &SealRefusal| (it.target.clone(), it.port, it.count.checked_ilog2());
        let ended = |it: &StepCost| (it.step.clone(), it.has_ended.then(|| it.clone()));
        self.release == other.release
            && self.refused.iter().map(roughly).eq(other.refused.iter().map(roughly))
            && self.steps.iter().map(ended).eq(other.steps.iter().map(ended))
    }
}

impl fmt::Display for SealRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) if self.target.contains(':') => write!(f, "[{}]:{port}", self.target)?,
            Some(port) => write!(f, "{}:{port}", self.target)?,
            None => f.write_str(&self.target)?,
        }
        if self.count > 1 { write!(f, " ({} times)", self.count) } else { Ok(()) }
    }
}

/// Works out from samples of `pg_locks` how long each table has been locked without a break.
#[derive(Debug, Default)]
pub struct LockMeter {
    /// When each lock of the latest sample was first seen. The flag says that it blocks reads too.
    since: BTreeMap<(String, bool), Millis>,
}

impl LockMeter {
    /// Takes the locks at the time `at`, and returns the one that has been held longest.
    pub fn add_sample(&mut self, at: Millis, locks: Vec<(String, bool)>) -> Option<TableLock> {
        let begin = |lock: (String, bool)| (self.since.get(&lock).copied().unwrap_or(at), lock);
        self.since = locks.into_iter().map(begin).map(|(since, lock)| (lock, since)).collect();
        let ((table, blocks_reads), since) =
            self.since.iter().min_by_key(|((_, blocks_reads), since)| (**since, !blocks_reads))?;
        Some(TableLock {
            table: table.clone(),
            held: Millis(at.0.saturating_sub(since.0)),
            blocks_reads: *blocks_reads,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_does_not_push_out_what_is_refused_most() {
        let mut findings = CloneFindings::default();
        (0..3).for_each(|_| findings.count_refusal("smtp.example".to_owned(), None));
        (1..500).for_each(|port| findings.count_refusal("10.0.0.2".to_owned(), Some(port)));
        assert_eq!(findings.refused.len(), MAX_REFUSALS);
        assert_eq!(
            findings.refused[0],
            SealRefusal { target: "smtp.example".to_owned(), port: None, count: 3 }
        );
    }

    #[test]
    fn a_lock_counts_only_while_it_is_held_without_a_break() {
        let mut meter = LockMeter::default();
        let mut sample = |at, locks: &[(&str, bool)]| {
            let locks = locks.iter().map(|(table, blocks_reads)| ((*table).to_owned(), *blocks_reads));
            meter
                .add_sample(Millis(at), locks.collect())
                .map(|lock| (lock.table, lock.held.0, lock.blocks_reads))
        };
        assert_eq!(sample(100, &[("orders", false), ("orders", true)]), Some(("orders".to_owned(), 0, true)));
        assert_eq!(
            sample(600, &[("carts", true), ("orders", false)]),
            Some(("orders".to_owned(), 500, false))
        );
        assert_eq!(sample(700, &[]), None);
        assert_eq!(sample(800, &[("orders", false)]), Some(("orders".to_owned(), 0, false)));
    }
}
