//! What this node has found out for the releases that are in progress.

use std::collections::BTreeMap;

use quorate_detect::HomePageLog;
use quorate_host::written_data::DataWatch;
use quorate_model::ids::InstanceId;
use quorate_model::trials::{DataFinding, TrialReport};

#[derive(Default)]
pub(crate) struct TrialBoard {
    pub(crate) pages: HomePageLog,
    /// These are kept in memory only, so nothing is known of an instance that an earlier process has started.
    pub(crate) watches: BTreeMap<InstanceId, DataWatch>,
    pub(crate) data: Vec<DataFinding>,
}

impl TrialBoard {
    pub(crate) fn build_report(&self) -> TrialReport {
        TrialReport { pages: self.pages.list_findings(), data: self.data.clone() }
    }
}
