//! The queries that the cockpit makes automatically for what is on screen: history and forecasts, the plan for an open
//! dialog, and the last output of the selected instance. None of them changes the cluster.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::access::Act;
use quorate_model::ids::{NodeId, Revision, ServiceName};
use quorate_view::incidents::IncidentList;
use quorate_view::{ClusterView, InstanceView, NodeState, Outlook, OutlookQuery, ServiceView, Severity};

use crate::app::App;
use crate::folds::FoldReason;
use crate::groups::is_background;
use crate::location::ScreenId;
use crate::log_lines::LogLine;
use crate::log_pane::LogPane;
use crate::loss_text::find_risky_nodes;
use crate::memory::CockpitMemory;
use crate::msg::{CockpitRequest, LogRequest, Program};
use crate::one_host::{is_application, is_one_host, list_members};
use crate::places::from_view::find_builder;
use crate::places::{Place, PlaceRow};
use crate::popup_state::Popup;
use crate::releases::state::ReleaseBrowser;
use crate::rows::instances::{is_failing, service_instances};
use crate::rows::{RowSubject, TableRow};
use crate::table_model::TableId;

/// The minimum interval between two queries while the cursor moves or the cluster changes.
const MIN_GAP_MS: u64 = 200;
const OUTLOOK_INTERVAL_MS: u64 = 2_000;
/// The refresh interval of the last output lines. It is long, so that a verbose service cannot saturate a slow link.
const LAST_LINES_INTERVAL_MS: u64 = 15_000;
const ANSWER_TIMEOUT_MS: u64 = 20_000;
const PLACE_INTERVAL_MS: u64 = 3_000;
/// Longer, because several nodes send their whole records.
const INCIDENTS_INTERVAL_MS: u64 = 10_000;
const LAST_LINES: u32 = 4;
/// The number of past lines for the pane beside the board, and for the taller pane of a single host.
const SIDE_PANE_LINES: u32 = 60;
/// How long the cursor must rest on an instance before its output is followed.
const REST_MS: u64 = 300;
/// An instance that writes more than `MAX_LIVE_LINES` in this time is not followed, but asked for its last lines.
const LIVE_WINDOW_MS: u64 = 5_000;
const MAX_LIVE_LINES: usize = 150;
const SAVE_INTERVAL_MS: u64 = 1_000;
/// The API's limit on the subjects of each kind in one query.
const MAX_ASKED: usize = 256;
/// The most instances that are summed for a service's load.
pub(crate) const MAX_SUMMED: usize = 32;
/// The most instances of the selection whose nodes are asked for a full forecast.
pub(crate) const MAX_FORECASTS: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct QueryState {
    /// True if a query is waiting for `MIN_GAP_MS` to pass.
    pub is_postponed: bool,
    pub outlook_error: Option<String>,
    asked_outlook: Option<(OutlookQuery, Revision, u64)>,
    awaits_outlook: bool,
    /// The result of [`find_risky_nodes`] for the last outlook.
    pub risky_nodes: BTreeSet<NodeId>,
    pub last_lines: LogPane,
    /// The lines being received, which replace `last_lines` once complete.
    coming_lines: LogPane,
    lines_asked_ms: u64,
    /// The slot and process id for which the lines were requested.
    lines_asked_of: (String, Option<u32>),
    live_log: Option<LiveLog>,
    /// The slot whose output should be followed, and since when.
    rested_on: Option<(String, u64)>,
    /// The last slot that wrote too much to be followed.
    verbose_slot: Option<String>,
    saved: Option<(CockpitMemory, u64)>,
    /// The place that was last fetched, and when it is due again.
    pub asked_place: Option<(Place, u64)>,
    pub releases: ReleaseBrowser,
    content: Option<RowContent>,
    pub incidents: Arc<IncidentList>,
    pub incidents_due_ms: u64,
}

/// The content of the configuration that was selected last.
#[derive(Debug)]
struct RowContent {
    /// The row also has the version, so a new version is fetched again.
    row: PlaceRow,
    request: u64,
    answer: Option<Result<String, String>>,
}

/// The stream that follows the selected instance into `last_lines`.
#[derive(Debug)]
struct LiveLog {
    stream: u64,
    slot: String,
    /// The number of lines that have arrived since `counted_from_ms`.
    line_count: usize,
    counted_from_ms: u64,
}

impl QueryState {
    /// True if `last_lines` gets each new line at once.
    pub fn is_log_live(&self) -> bool {
        self.live_log.is_some() && self.last_lines.end_reason.is_none()
    }

    pub fn receive_last_lines(&mut self, stream: u64, lines: Vec<LogLine>, ended: Option<String>) {
        if let Some(live) = self.live_log.as_mut().filter(|live| live.stream == stream) {
            live.line_count += lines.len();
            self.last_lines.append_lines(lines, ended);
        } else if self.coming_lines.stream == Some(stream) {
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
    /// Returns the queries that are due. Must be called after each batch of messages.
    pub fn take_queries(&mut self) -> Vec<CockpitRequest> {
        self.queries.is_postponed = false;
        let mut due: Vec<CockpitRequest> =
            [self.ask_for_plan(), self.ask_to_remember()].into_iter().flatten().collect();
        if !self.frozen {
            due.extend(self.ask_for_outlook());
            due.extend(self.ask_for_place());
            due.extend(self.ask_for_content());
            due.extend(self.ask_for_incidents());
        }
        due.extend(self.ask_for_trends());
        // A filter that is still being typed would have the nodes read again for each letter.
        if self.popups.is_empty() {
            let id = self.next_request_id();
            due.extend(self.logs.take_request(id).map(CockpitRequest::Logs));
        }
        due.extend(self.ask_for_releases());
        due.extend(self.ask_for_folder());
        self.judge_live_log();
        let live_slot = self.find_live_slot();
        due.extend(self.close_live_log(live_slot.as_deref()));
        match live_slot {
            Some(slot) => due.extend(self.open_live_log(slot)),
            None if self.frozen => {}
            None => due.extend(self.ask_for_last_lines()),
        }
        due
    }

    pub(crate) fn receive_outlook(&mut self, outcome: Result<Arc<Outlook>, String>) {
        self.queries.awaits_outlook = false;
        if !self.frozen {
            self.queries.outlook_error = outcome.as_ref().err().cloned();
            self.outlook = outcome.unwrap_or_default();
            self.queries.risky_nodes = find_risky_nodes(&self.outlook);
        }
    }

    /// Returns the outlook if this screen keeps it up to date. A forecast is a promise, which old data cannot give.
    pub(crate) fn current_outlook(&self, view: &ClusterView) -> Option<&Outlook> {
        let is_asked_for = self.is_home()
            || matches!(
                self.location.screen,
                ScreenId::Nodes | ScreenId::Node(_) | ScreenId::Service(_) | ScreenId::Raft
            );
        (is_asked_for && self.is_certain(view)).then_some(&*self.outlook)
    }

    /// Returns the subject's instance or, for a service, its first `MAX_SUMMED` instances.
    pub(crate) fn instances_under(&self, subject: &RowSubject) -> Vec<&InstanceView> {
        match (subject, &self.view) {
            (RowSubject::Instance(key), _) => self.find_instance(key).into_iter().collect(),
            (RowSubject::Service(name), Some(view)) => {
                service_instances(view, name.as_str()).take(MAX_SUMMED).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the instance whose output is shown for a subject: one that fails, the primary, or else the first.
    pub(crate) fn find_logged_instance(&self, subject: &RowSubject) -> Option<&InstanceView> {
        let mut instances = self.instances_under(subject);
        let mut service = self.find_service(&instances.first()?.service);
        if let Some(owner) = service.filter(|it| it.spec.stack.is_some() && self.has_one_host()) {
            // The owner of a stack writes nothing, so a project shows its worst service, or else its site.
            let view = self.view.as_deref()?;
            let rank =
                |it: &&ServiceView| (Reverse(it.verdict.level), !is_application(it), is_background(it));
            let member = list_members(view, owner).min_by_key(rank)?;
            instances = service_instances(view, member.name.as_str()).take(MAX_SUMMED).collect();
            service = Some(member);
        }
        // Caddy reports routine events as errors, such as a scanner's request for a certificate challenge.
        let is_sound_front =
            |it: &ServiceView| it.spec.front.is_some() && it.verdict.level < Severity::Warning;
        if self.is_home() && service.is_some_and(is_sound_front) {
            return None;
        }
        let primary = service.and_then(|service| service.primary.as_ref()?.instance.as_ref());
        let is_running = |instance: &InstanceView| instance.observed && instance.pid.is_some();
        // An instance in a crash loop stays chosen while it briefly runs, because it has the output of its last run.
        instances.into_iter().min_by_key(|it| {
            (!is_failing(it), !is_running(it), Some(&it.slot) != primary, it.output.is_empty())
        })
    }

    /// Lists the services whose last hour, release and backup the board shows. A group needs all of its services.
    fn list_charted_services(&self) -> Vec<ServiceName> {
        let mut names: Vec<ServiceName> =
            self.services_near_cursor().take(MAX_ASKED).map(|service| service.name.clone()).collect();
        for row in self.rows_near_cursor() {
            if let TableRow::Fold(fold) = row
                && matches!(fold.reason, FoldReason::Group(_))
                && names.len() + fold.services.len() <= MAX_ASKED
            {
                names.extend(fold.services.iter().map(|service| service.name.clone()));
            }
        }
        names
    }

    fn build_query(&self) -> Option<OutlookQuery> {
        let subject = self.current_subject();
        let mut query = OutlookQuery::default();
        if let RowSubject::Node(node) = &subject {
            query.nodes.push(node.clone());
        }
        match &self.location.screen {
            ScreenId::Overview if self.is_home() => {
                query
                    .nodes
                    .extend(self.board.columns.iter().filter_map(|column| column.single_node().cloned()));
                query.services = self.list_charted_services();
                query.zones.extend(self.board.columns.iter().filter_map(|column| column.zone.clone()));
            }
            ScreenId::Nodes => {
                let table = self.tables.get(&TableId::Nodes)?;
                let rows = table.rows[table.visible_rows(usize::from(self.size.1 / 4))].iter();
                query.nodes.extend(rows.filter_map(|row| {
                    if let TableRow::Node(node) = row { Some(node.name.clone()) } else { None }
                }));
            }
            ScreenId::Node(_) | ScreenId::Service(_) | ScreenId::Raft => {}
            ScreenId::Graphs => query.services.push(self.shown_charts()?.services.first()?.clone()),
            _ if self.has_one_host() => {}
            _ if query.nodes.is_empty() || self.popups.is_empty() => return None,
            _ => {}
        }
        if let Some(view) = self.view.as_deref().filter(|view| is_one_host(view)) {
            // The status lines of every screen tell the age of the backups.
            let with_data = view.services.values().filter(|service| !service.declared_data.is_empty());
            query.services.splice(0..0, with_data.map(|service| service.name.clone()));
            let mut seen = BTreeSet::new();
            query.services.retain(|name| seen.insert(name.clone()));
            query.services.truncate(MAX_ASKED);
        }
        let instances = self.instances_under(&subject);
        query.slots = instances.iter().filter_map(|instance| instance.slot.parse().ok()).collect();
        query.nodes.extend(instances.iter().take(MAX_FORECASTS).filter_map(|instance| instance.node.clone()));
        query.nodes.truncate(MAX_ASKED);
        Some(query)
    }

    fn ask_for_outlook(&mut self) -> Option<CockpitRequest> {
        // Use the last event's revision: key-value writes raise State's revision without affecting the outlook.
        let revision = self.view.as_ref()?.events.last().map(|event| event.revision).unwrap_or_default();
        let query = self.build_query()?;
        if let Some((asked, at, when_ms)) = &self.queries.asked_outlook {
            let is_changed = *asked != query || *at != revision;
            let since = self.now_ms - when_ms;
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

    /// Marks the followed instance as verbose if it writes too much.
    fn judge_live_log(&mut self) {
        let Some(live) = &mut self.queries.live_log else { return };
        if live.line_count > MAX_LIVE_LINES {
            self.queries.verbose_slot = Some(live.slot.clone());
        } else if self.now_ms >= live.counted_from_ms + LIVE_WINDOW_MS {
            live.line_count = 0;
            live.counted_from_ms = self.now_ms;
        }
    }

    /// Returns the slot that the pane beside the board should follow. A stream is silent while its instance is.
    fn find_live_slot(&self) -> Option<String> {
        if self.frozen || self.side_pane_width() == 0 || self.explain_detached().is_some() {
            return None;
        }
        let instance = self.find_logged_instance(&self.subject_under_cursor())?;
        // A stream to a silent node would retry twice a second.
        let is_reachable = self.find_node(instance.node.as_ref()?)?.state == NodeState::Alive;
        let is_verbose = self.queries.verbose_slot.as_ref() == Some(&instance.slot);
        (is_reachable && !is_verbose).then(|| instance.slot.clone())
    }

    /// Closes the live log unless it follows the wanted slot.
    fn close_live_log(&mut self, wanted: Option<&str>) -> Option<CockpitRequest> {
        self.queries.rested_on.take_if(|(slot, _)| Some(slot.as_str()) != wanted);
        let live = self.queries.live_log.take_if(|live| Some(live.slot.as_str()) != wanted)?;
        Some(CockpitRequest::Logs(LogRequest::Close { stream: live.stream }))
    }

    fn open_live_log(&mut self, slot: String) -> Option<CockpitRequest> {
        if self.queries.live_log.is_some() {
            return None;
        }
        let since_ms = self.queries.rested_on.get_or_insert((slot.clone(), self.now_ms)).1;
        if self.now_ms < since_ms + REST_MS {
            self.queries.is_postponed = true;
            return None;
        }
        let stream = self.next_request_id();
        self.queries.last_lines.open_stream(stream, &slot);
        self.queries.coming_lines = LogPane::default();
        self.queries.lines_asked_of = Default::default();
        self.queries.live_log =
            Some(LiveLog { stream, slot: slot.clone(), line_count: 0, counted_from_ms: self.now_ms });
        Some(CockpitRequest::Logs(LogRequest::Open {
            stream,
            requests_of: Vec::new(),
            targets: vec![slot],
            tail: SIDE_PANE_LINES,
            follow: true,
        }))
    }

    fn ask_for_last_lines(&mut self) -> Option<CockpitRequest> {
        let has_details =
            self.is_home() || matches!(self.location.screen, ScreenId::Node(_) | ScreenId::Service(_));
        let instance = self.find_logged_instance(&self.subject_under_cursor()).filter(|_| has_details)?;
        let run = (instance.slot.clone(), instance.pid);
        let tail =
            if self.side_pane_width() > 0 || self.has_one_host() { SIDE_PANE_LINES } else { LAST_LINES };
        let is_changed = self.queries.lines_asked_of != run;
        let since = self.now_ms - self.queries.lines_asked_ms;
        let target = run.0.clone();
        self.queries.is_due(is_changed, since, LAST_LINES_INTERVAL_MS).then(|| {
            let stream = self.next_request_id();
            (self.queries.lines_asked_of, self.queries.lines_asked_ms) = (run, self.now_ms);
            self.queries.coming_lines.open_stream(stream, &target);
            CockpitRequest::Logs(LogRequest::Open {
                stream,
                requests_of: Vec::new(),
                targets: vec![target],
                tail,
                follow: false,
            })
        })
    }

    fn ask_for_place(&mut self) -> Option<CockpitRequest> {
        let ScreenId::Place(place) = self.location.screen else { return None };
        let is_fresh =
            self.queries.asked_place.is_some_and(|(asked, due_ms)| asked == place && self.now_ms < due_ms);
        if is_fresh || find_builder(place).is_some() || self.explain_detached().is_some() {
            return None;
        }
        self.queries.asked_place = Some((place, self.now_ms + ANSWER_TIMEOUT_MS));
        Some(CockpitRequest::List(place))
    }

    pub(crate) fn receive_place(&mut self, place: Place, rows: Result<Vec<PlaceRow>, String>, is_cut: bool) {
        if let Some((_, due_ms)) = self.queries.asked_place.as_mut().filter(|(asked, _)| *asked == place) {
            // A refusal may be written to the audit trail, so it is seldom asked for again.
            let interval = if place == Place::Incidents { INCIDENTS_INTERVAL_MS } else { PLACE_INTERVAL_MS };
            *due_ms = self.now_ms + interval * if rows.is_ok() { 1 } else { 10 };
        }
        if !self.frozen {
            let table = self.table_mut(TableId::Place(place));
            (table.fetched, table.is_cut) =
                (Some(rows.map(|rows| rows.into_iter().map(Arc::new).collect())), is_cut);
            self.refresh_tables();
        }
    }

    /// Asks for the content of the selected row. Only one request is open at a time, however fast the cursor moves.
    fn ask_for_content(&mut self) -> Option<CockpitRequest> {
        let Some(TableRow::Place(row)) = self.current_row() else { return None };
        let is_asked = self
            .queries
            .content
            .as_ref()
            .is_some_and(|content| content.answer.is_none() || content.row == **row);
        // A refusal would be written to the audit trail.
        let may_read = self.role.is_none_or(|role| role.includes(Act::ChangeServices.required_role()));
        if !row.has_content() || is_asked || !may_read {
            return None;
        }
        let row = PlaceRow::clone(row);
        let words = vec!["config".to_owned(), "get".to_owned(), row.text_at(0)];
        let id = self.next_request_id();
        self.queries.content = Some(RowContent { row, request: id, answer: None });
        Some(CockpitRequest::Run { id, program: Program::Quorate(words) })
    }

    /// Returns the place for the answer to a request, if that request was for content.
    pub(crate) fn awaited_content(&mut self, id: u64) -> Option<&mut Option<Result<String, String>>> {
        self.queries
            .content
            .as_mut()
            .filter(|content| content.request == id)
            .map(|content| &mut content.answer)
    }

    /// Returns a row's content, or why it cannot be read, once the answer has arrived.
    pub(crate) fn content_of(&self, row: &PlaceRow) -> Option<&Result<String, String>> {
        self.queries.content.as_ref().filter(|content| content.row == *row)?.answer.as_ref()
    }

    pub(crate) fn ask_for_plan(&mut self) -> Option<CockpitRequest> {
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
