//! The reports that the leader forwards to one node. Every node gets each status change with its next heartbeat.
//! Resource usage and working links change constantly, so they go mainly to watched nodes, which also get status
//! changes immediately.

use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_model::ids::NodeId;
use quorate_model::level::FeatureLevel;
use quorate_model::reach::SentRows;

use crate::context::NodeContext;
use crate::context::node_reports::{ReportDetail, StreamCursor};
use crate::peers::protocol::{FromLeader, LeaderReport};

/// The leader's record of what it has sent on one heartbeat stream.
pub(super) struct ReportFeed {
    node: NodeId,
    level: FeatureLevel,
    cursor: StreamCursor,
    sent_rows: SentRows,
    sent_deleted: u64,
    /// `None` for a release that never sends `Watched`. Such a node gets everything, with its heartbeats.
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

    /// True if the node is sent changes between its heartbeats.
    pub(super) fn wants_changes(&self) -> bool {
        self.is_watched == Some(true)
    }

    /// Returns the messages that accompany the answer to a heartbeat.
    pub(super) fn answer_heartbeat(&mut self, context: &NodeContext) -> Vec<FromLeader> {
        let is_watched = self.is_watched.unwrap_or(true);
        let detail = if is_watched { ReportDetail::Everything } else { ReportDetail::Unwatched };
        let rows = lock(&context.peers.reach).rows_to_pass_on(
            &mut self.sent_rows,
            &self.node,
            is_watched,
            boot_now(),
        );
        let deleted_data = lock(&context.node_reports).deleted_data_since(self.sent_deleted);
        let deleted_data =
            deleted_data.filter(|_| self.level > FeatureLevel::FIRST).map(|(version, deleted_data)| {
                self.sent_deleted = version;
                match self.level {
                    level if level < FeatureLevel::V0_6 => FromLeader::DeletedData(deleted_data),
                    level if level < FeatureLevel::V0_8 => FromLeader::StoredData(deleted_data),
                    level if level < FeatureLevel::V0_9 => FromLeader::StoredCopies(deleted_data),
                    level if level < FeatureLevel::V0_14 => FromLeader::StoredSurveys(deleted_data),
                    _ => FromLeader::StoredNumbers(deleted_data),
                }
            });
        let report = LeaderReport { rows, ..self.build_report(context, detail) };
        deleted_data.into_iter().chain([FromLeader::of_report(report, self.level)]).collect()
    }

    /// Returns the changes to send to a watched node between two heartbeats, if there are any.
    pub(super) fn take_changes(&mut self, context: &NodeContext) -> Option<FromLeader> {
        let report = self.build_report(context, ReportDetail::Changes);
        (!report.reports.is_empty() || report.waiting.is_some())
            .then(|| FromLeader::of_report(report, self.level))
    }

    fn build_report(&mut self, context: &NodeContext, detail: ReportDetail) -> LeaderReport {
        let now = boot_now();
        let revision = context.applied_state().revision;
        let quorum_ack_age = context.replica.status.borrow().established_quorum_age(now);
        let mut report =
            lock(&context.node_reports).build_leader_report(&mut self.cursor, &self.node, detail, now);
        for line in report.waiting.iter_mut().flat_map(|waiting| waiting.values_mut()).flatten() {
            if self.level >= FeatureLevel::V0_12 {
                line.cause.add_tag();
            } else {
                line.cause.remove_tag();
            }
        }
        LeaderReport { revision, quorum_ack_age, ..report }
    }
}
