//! Asks the cluster for the recorded week: the charts of one subject, and the last day of the board's rows. A new
//! selection is asked for at once, and an idle screen once a minute.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::{NodeId, Revision, ServiceName};
use quorate_model::units::WallMs;
use quorate_trends::{DETAIL_POINTS, DETAIL_STEP, ServicePoint, TrendQuery, TrendSpan, TrendSubject, Trends};
use quorate_view::incidents::IncidentReport;
use quorate_view::{ClusterKind, ClusterView};

use crate::app::App;
use crate::graphs::chart_set::{ChartSet, ChartWindow, GraphSubject, find_first_record};
use crate::graphs::state::AskedTrends;
use crate::location::ScreenId;
use crate::msg::CockpitRequest;
use crate::rows::{RowSubject, TableRow};

const IDLE_INTERVAL_MS: u64 = 60_000;
/// The interval while there is nothing to show, after an event such as a release, and in a demo, whose life is short.
const EAGER_INTERVAL_MS: u64 = 5_000;
/// How long a new question waits for the answer to the last one, so that a held key does not pile up questions.
const OVERTAKE_MS: u64 = 1_000;
const ROWS_GAP_MS: u64 = 250;
const ROW_POINTS: u32 = 24;
/// A row's graph needs a point for each of its columns.
const MIN_ROW_POINTS: usize = 12;
/// More rows would exceed the points that the API gives in one answer.
const MAX_DETAILED_ROWS: usize = 32;
const MAX_ROWS: usize = 256;
const MAX_SERVICES: usize = 1_024;
const MAX_HOSTS: usize = 64;

impl App {
    /// Returns the last 24 hours of a row near the board's cursor, or the few minutes that a young record has.
    pub(crate) fn day_of_row(&self, row: &TableRow) -> Option<&[Option<ServicePoint>]> {
        let (until, trends) = self.graphs.rows.as_ref()?;
        let is_current = self.past.is_none() || *until == self.held_moment();
        let points = trends.subjects.get(&row.id()).filter(|_| is_current)?;
        if !self.are_rows_detailed() {
            return Some(points.as_slice());
        }
        let first =
            trends.subjects.values().filter_map(|series| series.iter().position(Option::is_some)).min()?;
        points.get(first.min(points.len().saturating_sub(MIN_ROW_POINTS))..)
    }

    pub(crate) fn are_rows_detailed(&self) -> bool {
        self.graphs.rows.as_ref().is_some_and(|(_, trends)| trends.step_ms == DETAIL_STEP.0)
    }

    /// Returns the charts of the current subject. Those of another span stay until the next answer arrives.
    pub(crate) fn shown_charts(&self) -> Option<&ChartSet> {
        let set = self.graphs.charts.as_ref()?;
        let wanted = self.wanted_window()?;
        let is_current = self.past.is_none() || set.window.until == wanted.until;
        (set.window.subject == wanted.subject && is_current).then_some(set)
    }

    pub(crate) fn list_charted_incidents(&self, set: &ChartSet) -> Vec<&IncidentReport> {
        self.queries.incidents.items.iter().filter(|report| set.is_affected_by(report)).collect()
    }

    pub(crate) fn find_graph_subject(&self, subject: &RowSubject) -> Option<GraphSubject> {
        match (subject, self.service_under(subject)) {
            (RowSubject::Node(node), _) => Some(GraphSubject::Node(node.clone())),
            (_, Some(service)) if service.is_helper() => Some(GraphSubject::containing(service)),
            (_, Some(service)) => Some(GraphSubject::Service(service.name.clone())),
            (_, None) => self.selected_group()?.parse().ok().map(GraphSubject::Project),
        }
    }

    pub(crate) fn wanted_window(&self) -> Option<ChartWindow> {
        let (subject, until) = if self.location.screen == ScreenId::Graphs {
            (self.graphs.page.clone(), self.graphs.until.into_iter().chain(self.held_moment()).min())
        } else if self.is_home() {
            (self.find_graph_subject(&self.subject_under_cursor())?, self.held_moment())
        } else {
            return None;
        };
        let is_fitted = self.graphs.chosen_span.is_none();
        Some(ChartWindow { subject, span: self.graphs.span(), until, is_fitted })
    }

    /// The time of a frozen or recorded view.
    fn held_moment(&self) -> Option<WallMs> {
        self.view.as_ref().filter(|_| self.frozen).map(|view| view.at)
    }

    pub(crate) fn ask_for_trends(&mut self) -> Vec<CockpitRequest> {
        [self.ask_for_charts(), self.ask_for_row_trends()].into_iter().flatten().collect()
    }

    fn last_event_revision(&self) -> Revision {
        self.view.as_ref().and_then(|view| view.events.last()).map(|event| event.revision).unwrap_or_default()
    }

    fn are_trends_due(&self, asked: &AskedTrends, is_changed: bool, is_blank: bool) -> bool {
        let since = self.now_ms - asked.at_ms;
        if is_changed {
            return asked.is_answered || since >= OVERTAKE_MS;
        }
        let is_demo = self.view.as_ref().is_some_and(|view| view.cluster.kind == ClusterKind::Demo);
        let is_eager =
            asked.is_answered && (is_blank || is_demo || asked.revision != self.last_event_revision());
        !self.frozen && since >= if is_eager { EAGER_INTERVAL_MS } else { IDLE_INTERVAL_MS }
    }

    fn request_trends(&mut self, query: TrendQuery) -> (AskedTrends, CockpitRequest) {
        let id = self.next_request_id();
        let request = CockpitRequest::Trends { id, query: query.clone() };
        let revision = self.last_event_revision();
        (AskedTrends { id, query, at_ms: self.now_ms, revision, is_answered: false }, request)
    }

    fn ask_for_charts(&mut self) -> Option<CockpitRequest> {
        let window = self.wanted_window()?;
        let is_blank = self.graphs.charts.as_ref().is_none_or(|set| set.charts.is_empty());
        if let Some((last, asked)) = &self.graphs.asked_charts
            && !self.are_trends_due(asked, *last != window, is_blank)
        {
            return None;
        }
        let query = build_chart_query(self.view.as_deref()?, &window);
        let (asked, request) = self.request_trends(query);
        self.graphs.asked_charts = Some((window, asked));
        Some(request)
    }

    fn ask_for_row_trends(&mut self) -> Option<CockpitRequest> {
        if !self.is_home() || self.view.is_none() || self.now_ms < self.graphs.rows_due_ms {
            return None;
        }
        self.graphs.rows_due_ms = self.now_ms + ROWS_GAP_MS;
        let subjects = self.list_row_subjects();
        let is_detailed = self.graphs.has_detail && subjects.len() <= MAX_DETAILED_ROWS;
        let query = TrendQuery {
            span: if is_detailed { TrendSpan::Hour } else { TrendSpan::Day },
            until: self.held_moment(),
            points: if is_detailed { DETAIL_POINTS } else { ROW_POINTS },
            subjects,
            nodes: Vec::new(),
        };
        let is_due = |asked: &AskedTrends| {
            self.are_trends_due(asked, asked.query != query, self.graphs.rows.is_none())
        };
        if query.subjects.is_empty() || !self.graphs.asked_rows.as_ref().is_none_or(is_due) {
            return None;
        }
        let (asked, request) = self.request_trends(query);
        self.graphs.asked_rows = Some(asked);
        Some(request)
    }

    fn list_row_subjects(&self) -> Vec<TrendSubject> {
        let mut room = MAX_SERVICES;
        let mut subjects = Vec::new();
        for row in self.rows_near_cursor().take(MAX_ROWS) {
            let members = match row {
                TableRow::Service(service) => std::slice::from_ref(service),
                TableRow::Fold(fold) => fold.services.as_slice(),
                _ => continue,
            };
            let Some(left) = room.checked_sub(members.len()) else { continue };
            room = left;
            let services = members.iter().map(|service| service.name.clone()).collect();
            subjects.push(TrendSubject { name: row.id(), services });
        }
        // Rows that only change places need no new answer.
        subjects.sort_by(|one, other| one.name.cmp(&other.name));
        subjects
    }

    pub(crate) fn receive_trends(&mut self, id: u64, outcome: Result<Arc<Trends>, String>) {
        let state = &mut self.graphs;
        if let Some(asked) = state.asked_rows.as_mut().filter(|asked| asked.id == id) {
            asked.is_answered = true;
            if asked.query.points == DETAIL_POINTS
                && outcome.as_ref().is_ok_and(|trends| trends.step_ms != DETAIL_STEP.0)
            {
                // An hour must not pass for the day, which is asked for next.
                state.has_detail = false;
                return;
            }
            state.rows = outcome.ok().map(|trends| (asked.query.until, trends));
            return;
        }
        let Some((window, asked)) = state.asked_charts.as_mut().filter(|(_, asked)| asked.id == id) else {
            return;
        };
        asked.is_answered = true;
        state.error = outcome.as_ref().err().cloned();
        let old = state.charts.take();
        let Ok(trends) = outcome else { return };
        state.has_detail |= trends.step_ms == DETAIL_STEP.0;
        let mut set = ChartSet::new(window.clone(), &asked.query, &trends);
        if let Some(old) = old {
            set.keep_earlier_marks(old);
        }
        // An answer without any record says nothing about the record's age.
        let is_young = find_first_record(&trends).map_or(state.is_young, |first| {
            first > 0 && set.axis.end().0 - set.axis.from.0 < TrendSpan::Hour.length().0
        });
        state.has_changed_span = window.is_fitted && !state.has_changed_span && is_young != state.is_young;
        if state.has_changed_span {
            state.is_young = is_young;
        }
        // A young record would flash up as a few coarse blocks, until the answer for the hour arrives.
        state.charts = (!(state.has_changed_span && is_young)).then_some(set);
    }
}

fn build_chart_query(view: &ClusterView, window: &ChartWindow) -> TrendQuery {
    let mut query = TrendQuery { span: window.span, until: window.until, ..TrendQuery::default() };
    if window.is_fitted && window.span == TrendSpan::Hour {
        query.points = DETAIL_POINTS;
    }
    let members: Vec<_> = match &window.subject {
        GraphSubject::Hosts => {
            return TrendQuery { nodes: view.nodes.keys().take(MAX_HOSTS).cloned().collect(), ..query };
        }
        GraphSubject::Node(node) => return TrendQuery { nodes: vec![node.clone()], ..query },
        GraphSubject::Service(name) => view.services.get(name).into_iter().collect(),
        GraphSubject::Project(_) => {
            view.services.values().filter(|service| window.subject.includes(service)).collect()
        }
    };
    let nodes: BTreeSet<&NodeId> = members.iter().flat_map(|service| &service.nodes).collect();
    let services: Vec<ServiceName> = members.iter().map(|service| service.name.clone()).collect();
    query.nodes = nodes.into_iter().take(MAX_HOSTS).cloned().collect();
    query.subjects = vec![TrendSubject { name: window.subject.name().to_owned(), services }];
    query
}
