//! How far this node is with each supply, as its heartbeats report it.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Mutex;

use quorate_host::lock::lock;
use quorate_model::ids::Revision;
use quorate_model::observation::{SupplyKey, SupplyReport, SupplyStage};

#[derive(Default)]
pub(crate) struct SupplyBoard {
    reports: Mutex<BTreeMap<SupplyKey, SupplyReport>>,
    /// The artifacts that starts are unpacking themselves, as after a failover, with the words for that.
    of_starts: Mutex<BTreeMap<SupplyKey, String>>,
}

impl SupplyBoard {
    pub(crate) fn list_reports(&self) -> Vec<SupplyReport> {
        let mut reports = lock(&self.reports).clone();
        for (key, words) in lock(&self.of_starts).iter() {
            let stage = SupplyStage::Fetching(words.clone());
            reports.insert(*key, SupplyReport { key: *key, tried_at: Revision(0), stage });
        }
        reports.into_values().collect()
    }

    /// Reports a start's own work on a supply, until the returned value is dropped.
    pub(crate) fn show_start(&self, key: SupplyKey, words: String) -> ShownStart<'_> {
        lock(&self.of_starts).insert(key, words);
        ShownStart(self, key)
    }

    /// Returns true if more than the words of the progress have changed.
    pub(crate) fn post(&self, report: SupplyReport) -> bool {
        let standing = |report: &SupplyReport| (report.tried_at, discriminant(&report.stage));
        let new = standing(&report);
        lock(&self.reports).insert(report.key, report).as_ref().map(standing) != Some(new)
    }

    pub(crate) fn is_absent(&self, key: &SupplyKey) -> bool {
        lock(&self.reports).get(key).is_some_and(|report| report.stage == SupplyStage::Absent)
    }

    pub(crate) fn is_fetching(&self, key: &SupplyKey) -> bool {
        lock(&self.reports).get(key).is_some_and(|report| matches!(report.stage, SupplyStage::Fetching(_)))
    }

    pub(crate) fn retain(&self, is_kept: impl Fn(&SupplyKey) -> bool) {
        lock(&self.reports).retain(|key, _| is_kept(key));
    }
}

pub(crate) struct ShownStart<'a>(&'a SupplyBoard, SupplyKey);

impl Drop for ShownStart<'_> {
    fn drop(&mut self) {
        lock(&self.0.of_starts).remove(&self.1);
    }
}
