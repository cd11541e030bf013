//! What the leader passes on to one node. Every node gets each change of status with its next heartbeat. Loads and
//! working links change all the time, so they go only to nodes on which somebody watches, and those get changes at once.

use quorate_core::ids::NodeId;
use quorate_core::level::FeatureLevel;
use quorate_core::reach::SentRows;

use crate::node::context::node_reports::{ReportDetail, StreamCursor};
use crate::node::context::{NodeContext, lock};
use crate::node::peers::protocol::{FromLeader, LeaderReport};

/// The leader's memory of one heartbeat stream.
pub(super) struct ReportFeed {
    node: NodeId,
    level: FeatureLevel,
    cursor: StreamCursor,
    sent_rows: SentRows,
    sent_deleted: u64,
    /// A release that never says so gets everything, with its heartbeats.
    is_watched: Option<bool>,
}

impl ReportFeed {
    pub(super) fn new(node: NodeId, level: FeatureLevel) -> Self {
        Self {
            node,
            level,
            cursor: StreamCursor::default(),
            sent_rows: SentRows::default(),
            sent_deleted: 0,
            is_watched: None,
        }
    }

    pub(super) fn set_watched(&mut self, is_watched: bool) {
        (self.is_watched, self.sent_rows) = (Some(is_watched), SentRows::default());
    }

    /// Is it told of changes between its heartbeats?
    pub(super) fn wants_changes(&self) -> bool {
        self.is_watched == Some(true)
    }

    /// What goes with the answer to a heartbeat.
    pub(super) fn answer_heartbeat(&mut self, context: &NodeContext) -> Vec<FromLeader> {
        let is_watched = self.is_watched.unwrap_or(true);
        let detail = if is_watched { ReportDetail::Everything } else { ReportDetail::Unwatched };
        let rows =
            lock(&context.reach).rows_to_pass_on(&mut self.sent_rows, &self.node, is_watched, context.now());
        let kept = lock(&context.node_reports).deleted_data_since(self.sent_deleted);
        let kept = kept.filter(|_| self.level > FeatureLevel::FIRST).map(|(version, kept)| {
            self.sent_deleted = version;
            if self.level < FeatureLevel::DATA {
                return FromLeader::DeletedData(kept);
            }
            FromLeader::StoredData(kept.into_iter().map(|(node, data)| (node, data.into())).collect())
        });
        let report = LeaderReport { rows, ..self.build_report(context, detail) };
        kept.into_iter().chain([FromLeader::Report(Box::new(report))]).collect()
    }

    /// What a watched node is told between two heartbeats, if anything is new to it.
    pub(super) fn take_changes(&mut self, context: &NodeContext) -> Option<FromLeader> {
        let report = self.build_report(context, ReportDetail::Changes);
        (!report.reports.is_empty() || report.waiting.is_some()).then(|| FromLeader::Report(Box::new(report)))
    }

    fn build_report(&mut self, context: &NodeContext, detail: ReportDetail) -> LeaderReport {
        let (now, revision) = (context.now(), context.applied_state().revision);
        let quorum_ack_age = context.raft_status.borrow().quorum_ack_age(now);
        let report =
            lock(&context.node_reports).build_leader_report(&mut self.cursor, &self.node, detail, now);
        LeaderReport { revision, quorum_ack_age, ..report }
    }
}
