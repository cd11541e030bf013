//! The state of the graphs: what the operator has chosen, what was asked of the cluster, and its last answers.

use std::sync::Arc;

use quorate_model::ids::Revision;
use quorate_model::units::WallMs;
use quorate_trends::{TrendQuery, TrendSpan, Trends};

use crate::graphs::chart_set::{ChartSet, ChartWindow, GraphSubject};

#[derive(Debug, Default)]
pub(crate) struct GraphState {
    /// The subject of the graphs screen. Home charts its selection instead.
    pub page: GraphSubject,
    /// The page from which the operator went to the comparison of the hosts.
    pub page_before_hosts: Option<GraphSubject>,
    pub cursor: Option<WallMs>,
    /// The end of the graphs screen's axis, if that is not the present.
    pub until: Option<WallMs>,
    pub chosen_span: Option<TrendSpan>,
    /// True if the last hour holds the whole record.
    pub is_young: bool,
    /// True if the last answer changed `is_young`. The next one then may not, so two spans cannot take turns forever.
    pub has_changed_span: bool,
    /// True while the record of the whole cluster is so young that it has a point every few seconds.
    pub has_detail: bool,
    pub asked_charts: Option<(ChartWindow, AskedTrends)>,
    pub charts: Option<ChartSet>,
    pub error: Option<String>,
    pub asked_rows: Option<AskedTrends>,
    /// When the board's rows are next compared with those that were asked for.
    pub rows_due_ms: u64,
    /// The day of the board's rows, with the end that was asked for.
    pub rows: Option<(Option<WallMs>, Arc<Trends>)>,
}

#[derive(Debug)]
pub(crate) struct AskedTrends {
    pub id: u64,
    pub query: TrendQuery,
    pub at_ms: u64,
    /// The revision of the last event at that time.
    pub revision: Revision,
    pub is_answered: bool,
}

impl GraphState {
    pub fn span(&self) -> TrendSpan {
        self.chosen_span.unwrap_or(if self.is_young { TrendSpan::Hour } else { TrendSpan::Day })
    }
}
