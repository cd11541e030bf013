//! What the cockpit asks by itself, for what is on screen: history and forecasts, the plan for an open dialog, the last
//! lines of the instance under the cursor. None of it changes the cluster.

use std::sync::Arc;

use quorate_core::ids::Revision;
use quorate_core::view::{InstanceView, Outlook, OutlookQuery};

use crate::app::{App, ScreenId};
use crate::log_pane::LogPane;
use crate::memory::CockpitMemory;
use crate::msg::{CockpitRequest, LogLine, LogRequest};
use crate::popups::Popup;
use crate::rows::{RowSubject, TableRow};
use crate::table_model::TableId;
use crate::target::service_instances;

/// Between two questions while the cursor moves or the cluster changes.
const MIN_GAP_MS: u64 = 200;
const OUTLOOK_INTERVAL_MS: u64 = 2_000;
/// Not more often, so that a talkative service does not keep a slow line busy.
const LAST_LINES_INTERVAL_MS: u64 = 15_000;
const ANSWER_TIMEOUT_MS: u64 = 20_000;
const LAST_LINES: u32 = 4;
const SAVE_INTERVAL_MS: u64 = 1_000;
/// Of each kind; the API takes no more.
const MAX_ASKED: usize = 256;
/// The load of a service is the sum of so many instances at most.
pub(crate) const MAX_SUMMED: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct QueryState {
    /// Is a question waiting for its turn?
    pub is_postponed: bool,
    /// Why the last question for an outlook got no answer.
    pub outlook_error: Option<String>,
    asked_outlook: Option<(OutlookQuery, Revision, u64)>,
    awaits_outlook: bool,
    pub last_lines: LogPane,
    /// They replace the shown ones once they are complete.
    coming_lines: LogPane,
    lines_asked_ms: u64,
    /// The slot and the process that they were asked of.
    lines_asked_of: (String, Option<u32>),
    saved: Option<(CockpitMemory, u64)>,
}

impl QueryState {
    pub fn receive_last_lines(&mut self, stream: u64, lines: Vec<LogLine>, ended: Option<String>) {
        if self.coming_lines.stream == Some(stream) {
            self.coming_lines.append_lines(lines, ended);
            if self.coming_lines.end_reason.is_some() {
                self.last_lines = std::mem::take(&mut self.coming_lines);
            }
        }
    }

    fn is_due(&mut self, is_changed: bool, since_ms: u64, interval_ms: u64) -> bool {
        self.is_postponed |= is_changed && since_ms < MIN_GAP_MS;
        since_ms >= if is_changed { MIN_GAP_MS } else { interval_ms }
    }
}

impl App {
    /// The questions that are due. To be called after each round of messages.
    pub fn take_queries(&mut self) -> Vec<CockpitRequest> {
        self.queries.is_postponed = false;
        let mut due: Vec<CockpitRequest> =
            [self.ask_for_plan(), self.ask_to_remember()].into_iter().flatten().collect();
        if !self.frozen {
            due.extend(self.ask_for_outlook());
            due.extend(self.ask_for_last_lines());
        }
        due
    }

    pub(crate) fn receive_outlook(&mut self, outcome: Result<Arc<Outlook>, String>) {
        self.queries.awaits_outlook = false;
        if !self.frozen {
            self.queries.outlook_error = outcome.as_ref().err().cloned();
            self.outlook = outcome.unwrap_or_default();
        }
    }

    /// The instance, or the first ones of the service.
    pub(crate) fn instances_under(&self, subject: &RowSubject) -> Vec<&InstanceView> {
        match (subject, &self.view) {
            (RowSubject::Instance(key), _) => self.find_instance(key).into_iter().collect(),
            (RowSubject::Service(name), Some(view)) => {
                service_instances(view, name.as_str()).take(MAX_SUMMED).collect()
            }
            _ => Vec::new(),
        }
    }

    fn build_query(&self) -> Option<OutlookQuery> {
        let (subject, mut query) = (self.current_subject(), OutlookQuery::default());
        if let RowSubject::Node(node) = &subject {
            query.nodes.push(node.clone());
        }
        match &self.location.screen {
            ScreenId::Overview if self.is_home() => {
                query
                    .nodes
                    .extend(self.board.columns.iter().filter_map(|column| column.single_node().cloned()));
                query.services =
                    self.services_near_cursor().take(MAX_ASKED).map(|service| service.name.clone()).collect();
            }
            ScreenId::Nodes => {
                let table = self.tables.get(&TableId::Nodes)?;
                let rows = table.rows[table.visible_rows(usize::from(self.size.1 / 4))].iter();
                query.nodes.extend(rows.filter_map(|row| {
                    if let TableRow::Node(node) = row { Some(node.name.clone()) } else { None }
                }));
            }
            ScreenId::Node(_) | ScreenId::Service(_) | ScreenId::Raft => {}
            _ if query.nodes.is_empty() || self.popups.is_empty() => return None,
            _ => {}
        }
        let instances = self.instances_under(&subject);
        query.slots = instances.iter().filter_map(|instance| instance.slot.parse().ok()).collect();
        query.nodes.extend(instances.iter().take(8).filter_map(|instance| instance.node.clone()));
        query.nodes.truncate(MAX_ASKED);
        Some(query)
    }

    fn ask_for_outlook(&mut self) -> Option<CockpitRequest> {
        // Writes to the key-value store raise the revision, but make no event.
        let revision = self.view.as_ref()?.events.last().map(|event| event.revision).unwrap_or_default();
        let query = self.build_query()?;
        if let Some((asked, at, when_ms)) = &self.queries.asked_outlook {
            let (is_changed, since) = (*asked != query || *at != revision, self.now_ms - when_ms);
            let interval = OUTLOOK_INTERVAL_MS / if self.outlook.outdated_losses.is_empty() { 1 } else { 4 };
            if (self.queries.awaits_outlook && since < ANSWER_TIMEOUT_MS)
                || !self.queries.is_due(is_changed, since, interval)
            {
                return None;
            }
        }
        (self.queries.asked_outlook, self.queries.awaits_outlook) =
            (Some((query.clone(), revision, self.now_ms)), true);
        Some(CockpitRequest::Outlook(query))
    }

    fn ask_for_last_lines(&mut self) -> Option<CockpitRequest> {
        let has_details =
            self.is_home() || matches!(self.location.screen, ScreenId::Node(_) | ScreenId::Service(_));
        let instances = self.instances_under(&self.subject_under_cursor());
        let run = instances.first().filter(|_| has_details).map(|first| (first.slot.clone(), first.pid))?;
        let (is_changed, since, target) =
            (self.queries.lines_asked_of != run, self.now_ms - self.queries.lines_asked_ms, run.0.clone());
        self.queries.is_due(is_changed, since, LAST_LINES_INTERVAL_MS).then(|| {
            let stream = self.next_request_id();
            (self.queries.lines_asked_of, self.queries.lines_asked_ms) = (run, self.now_ms);
            self.queries.coming_lines.open_stream(stream, &target);
            CockpitRequest::Logs(LogRequest::Open { stream, target, tail: LAST_LINES, follow: false })
        })
    }

    fn ask_for_plan(&mut self) -> Option<CockpitRequest> {
        let id = self.next_request_id();
        let Some(Popup::Dialog(dialog)) = self.popups.last_mut() else { return None };
        let request = dialog.plan_request(id).filter(|_| dialog.plan_id.is_none())?;
        dialog.plan_id = Some(id);
        Some(request)
    }

    fn ask_to_remember(&mut self) -> Option<CockpitRequest> {
        if self.queries.saved.as_ref().is_some_and(|(_, when_ms)| self.now_ms < when_ms + SAVE_INTERVAL_MS) {
            return None;
        }
        let memory = self.current_memory();
        let (before, _) = self.queries.saved.replace((memory.clone(), self.now_ms))?;
        (before != memory).then_some(CockpitRequest::Remember(memory))
    }
}
