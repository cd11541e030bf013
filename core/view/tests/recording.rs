//! Carries the record of episodes through views that a test has built or changed by hand.

use std::ops::{Deref, DerefMut};

use crate::incidents::{IncidentList, TroubleRecord};
use crate::trouble::episodes::record_episodes;
use crate::{ClusterView, ProblemLog, find_problems};

/// Returns the view as a node with this record would have built it.
pub(super) fn continue_log(log: &mut ProblemLog, view: &ClusterView) -> ClusterView {
    let mut view = ClusterView { problem_log: std::mem::take(log), ..view.clone() };
    let (problems, services) = (find_problems(&view), view.services.keys().cloned().collect());
    record_episodes(&mut view, &problems, &services);
    log.clone_from(&view.problem_log);
    view
}

#[derive(Clone, Default)]
pub(super) struct RecordingNode {
    log: ProblemLog,
    record: TroubleRecord,
}

impl RecordingNode {
    pub fn add_view(&mut self, view: &ClusterView) -> bool {
        self.record.add_view(&continue_log(&mut self.log, view))
    }

    /// Keeps only what a node stores.
    pub fn restart(&mut self) {
        self.record = serde_json::from_str(&serde_json::to_string(&self.record).unwrap()).unwrap();
        let stored = serde_json::to_string(&std::mem::take(&mut self.log)).unwrap();
        self.log.resume(&serde_json::from_str(&stored).unwrap());
    }
}

impl Deref for RecordingNode {
    type Target = TroubleRecord;

    fn deref(&self) -> &TroubleRecord {
        &self.record
    }
}

impl DerefMut for RecordingNode {
    fn deref_mut(&mut self) -> &mut TroubleRecord {
        &mut self.record
    }
}

pub(super) fn fold_records(nodes: &[RecordingNode]) -> IncidentList {
    crate::incidents::fold_incidents(
        &Vec::from_iter(nodes.iter().map(|node| node.record.clone())),
        Vec::new(),
    )
}
