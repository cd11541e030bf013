//! Tells restic's calls apart by their requests, and fails one kind of request in one of them.

use std::collections::BTreeSet;
use std::time::Instant;

use quorate_rig::s3::relay::{Fault, RequestKind};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CallRequest {
    /// Counts the calls of restic, each of which begins by asking for the bucket's location. A fault in one call alone is
    /// the dangerous kind, since the next call then acts on its result.
    pub(super) call: u32,
    pub(super) verb: String,
    pub(super) folder: &'static str,
}

#[derive(Default)]
pub(super) struct Traffic {
    pub(super) rule: Option<(CallRequest, Fault)>,
    pub(super) seen: BTreeSet<CallRequest>,
    pub(super) first_fault_at: Option<Instant>,
    calls: u32,
}

impl Traffic {
    /// When the fault first struck, if the call that it struck is still the latest.
    pub(super) fn find_stall(&self) -> Option<Instant> {
        self.first_fault_at.filter(|_| self.rule.as_ref().is_some_and(|(kind, _)| kind.call == self.calls))
    }

    pub(super) fn note_request(&mut self, RequestKind { verb, folder }: RequestKind) -> Option<Fault> {
        let is_retry = self.first_fault_at.is_some()
            && self.rule.as_ref().is_some_and(|(kind, _)| kind.folder == folder);
        self.calls += u32::from(folder == "location" && !is_retry);
        let kind = CallRequest { call: self.calls, verb, folder };
        self.seen.insert(kind.clone());
        let (_, fault) = self.rule.as_ref().filter(|(wanted, _)| *wanted == kind)?;
        self.first_fault_at.get_or_insert_with(Instant::now);
        Some(*fault)
    }
}
