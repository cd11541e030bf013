//! The cockpit's state: the newest view, the current screen, tables, popups and the log. Changed by `update` and the
//! functions that it calls; read by `draw`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::access::Role;
use quorate_model::ids::{NodeId, ServiceName, Version};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::SpecDefaults;
use quorate_paint::chord::Chord;
use quorate_paint::clock::LocalClock;
use quorate_paint::labels::ClusterNames;
use quorate_paint::theme::{Theme, ThemeError};
use quorate_status::Situation;
use quorate_view::{ClusterKind, ClusterView, NodeState, NodeView, Outlook, ServiceView, Severity};

use crate::board::Board;
use crate::config_edit::ConfigEdits;
use crate::demo_tour::DemoTour;
use crate::deploy_state::DeployDesk;
use crate::graphs::state::GraphState;
use crate::keymap::Keymap;
use crate::location::{Location, Pane, ScreenId};
use crate::log_pane::LogPane;
use crate::msg::ClusterConnection;
use crate::one_host::{find_application_row, is_one_host};
use crate::past::PastPosition;
use crate::popup_state::Popup;
use crate::popup_state::editor::Editor;
use crate::popup_state::picker::Picker;
use crate::queries::QueryState;
use crate::rows::RowSubject;
use crate::settings::CockpitSettings;
use crate::side_fates::{FateCounts, count_fates};
use crate::split::{Side, is_split, list_sides};
use crate::table_model::{TableId, TableModel, TableScope};
use crate::typing::Typing;

/// A message for the operator, on the message line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Notice {
    pub level: Severity,
    pub text: String,
    pub since_ms: u64,
}

#[derive(Debug)]
pub struct App {
    pub(crate) view: Option<Arc<ClusterView>>,
    /// The newest live view that is held back while the display is frozen or shows the past.
    pub(crate) held_view: Option<Arc<ClusterView>>,
    pub(crate) frozen: bool,
    /// Set while a recorded view is shown or requested.
    pub(crate) past: Option<PastPosition>,
    /// When the last live view arrived.
    pub(crate) last_live_ms: u64,
    pub(crate) received_ms: u64,
    pub(crate) now_ms: u64,
    pub(crate) connection: ClusterConnection,
    pub(crate) size: (u16, u16),
    pub(crate) location: Location,
    pub(crate) history: Vec<Location>,
    pub(crate) tables: BTreeMap<TableId, TableModel>,
    pub(crate) popups: Vec<Popup>,
    pub(crate) pending_keys: Vec<Chord>,
    pub(crate) typing: Typing,
    pub(crate) keymap: Keymap,
    pub(crate) theme: Theme,
    pub(crate) clock: LocalClock,
    /// The text of the message line, set by the program that started the cockpit.
    pub(crate) banner: String,
    pub(crate) notice: Option<Notice>,
    pub(crate) logs: LogPane,
    pub(crate) tour: DemoTour,
    pub(crate) settings: CockpitSettings,
    /// Requests without an answer, by number.
    pub(crate) open_requests: BTreeMap<u64, OpenRequest>,
    /// A spec that was submitted and not accepted yet.
    pub(crate) draft_spec: Option<Box<Editor>>,
    pub(crate) deploys: DeployDesk,
    next_id: u64,
    pub(crate) board: Board,
    pub(crate) names: ClusterNames,
    /// The node that sent the first view, which is the node that the quit command stops.
    pub(crate) first_node: Option<NodeId>,
    /// A service that was just deployed. The cursor moves to it when it appears, unless a key is pressed first.
    pub(crate) awaited_service: Option<ServiceName>,
    pub(crate) outlook: Arc<Outlook>,
    pub(crate) queries: QueryState,
    pub(crate) graphs: GraphState,
    /// The operator's role, once the cluster has reported it.
    pub(crate) role: Option<Role>,
    /// The subject of the command being started, if that subject was typed or picked from a list.
    pub(crate) named_subject: Option<RowSubject>,
    /// The shell command equivalent to the last action.
    pub(crate) last_shell_line: String,
    /// The commands that were run from the palette, the newest first.
    pub(crate) typed_commands: Vec<String>,
    pub(crate) config_edits: ConfigEdits,
    /// The nodes, services and jobs that need attention.
    pub(crate) alerts: Vec<RowSubject>,
    /// The number of alerts when they are folded by cause.
    pub(crate) alert_count: usize,
    /// What matters in the current view.
    pub(crate) situation: Situation,
    /// True if the operator has moved the cursor since the advice of the status lines last changed.
    pub(crate) has_moved_cursor: bool,
    /// True if the home screen shows the sides of a split instead of the board.
    pub(crate) is_incident: bool,
    /// True during a split, without a quorum, and while a lost node still has instances.
    pub(crate) has_outage: bool,
    /// The instances of each side that the home screen shows; `None` for a side with too many to count.
    pub(crate) side_fates: Vec<Option<FateCounts>>,
    /// True from the start of the cockpit or of an incident until the next input. Meanwhile the cursor stays on the worst
    /// service, so that its remedies are offered.
    follows_worst: bool,
    /// Rows keep their order until this time, because the operator is moving the cursor.
    pub(crate) order_held_until_ms: u64,
    /// True if lists are shown as bare tables, without cards and details.
    pub(crate) is_wide: bool,
    pub(crate) is_mouse_toggled: bool,
    /// The node that the operator asked to attach to, until its first view arrives.
    pub(crate) wanted_node: Option<NodeId>,
    /// True once the operator has switched to another cluster.
    pub(crate) has_switched: bool,
    /// The services whose newest deploy failed, except those that the operator has dismissed.
    pub(crate) failed_deploys: Vec<Arc<ServiceView>>,
    pub(crate) dismissed_deploys: BTreeSet<(ServiceName, Version)>,
    /// The services that are unhealthy or were rolled back. Only these can have an alert.
    pub(crate) troubled_services: BTreeSet<ServiceName>,
}

#[derive(Debug)]
pub(crate) struct OpenRequest {
    pub kind: RequestKind,
    /// The description of the request in notices.
    pub what: String,
    pub shell_line: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// A command of the command line, whose answer is its output.
    Program,
    Other,
}

/// The most requests that can await an answer; the oldest are forgotten.
const MAX_OPEN_REQUESTS: usize = 256;
const NOTICE_MS: u64 = 8_000;
/// A key press dismisses a notice that has been visible for at least this long.
const READ_NOTICE_MS: u64 = 1_000;
/// The screen height from which the picture of a split has the services below it.
pub(crate) const ROOMY_HEIGHT: u16 = 34;

impl App {
    /// Creates a cockpit that has not received a live view yet.
    pub fn new(mut settings: CockpitSettings) -> Result<App, ThemeError> {
        settings.memory.theme.take_if(|_| !settings.terminal_env.theme.is_empty());
        let theme = Theme::for_terminal("", &settings.terminal_env)?;
        let keymap = Keymap::default();
        let mut app = App {
            view: None,
            held_view: None,
            frozen: false,
            past: None,
            last_live_ms: 0,
            received_ms: 0,
            now_ms: 0,
            connection: ClusterConnection::Connecting { to: settings.attached_to.clone() },
            size: (80, 24),
            location: Location::new(ScreenId::Overview),
            history: Vec::new(),
            tables: BTreeMap::new(),
            popups: Vec::new(),
            pending_keys: Vec::new(),
            typing: Typing::default(),
            keymap,
            theme,
            clock: settings.preferences.clock.clone(),
            banner: String::new(),
            notice: None,
            logs: LogPane::default(),
            tour: DemoTour::default(),
            settings,
            open_requests: BTreeMap::new(),
            draft_spec: None,
            deploys: DeployDesk::default(),
            next_id: 1,
            board: Board::default(),
            names: ClusterNames::default(),
            first_node: None,
            awaited_service: None,
            outlook: Arc::default(),
            queries: QueryState::default(),
            graphs: GraphState::default(),
            role: None,
            named_subject: None,
            last_shell_line: String::new(),
            typed_commands: Vec::new(),
            config_edits: ConfigEdits::default(),
            alerts: Vec::new(),
            alert_count: 0,
            situation: Situation::default(),
            has_moved_cursor: false,
            is_incident: false,
            has_outage: false,
            side_fates: Vec::new(),
            follows_worst: true,
            order_held_until_ms: 0,
            is_wide: false,
            is_mouse_toggled: false,
            wanted_node: None,
            has_switched: false,
            failed_deploys: Vec::new(),
            troubled_services: BTreeSet::new(),
            dismissed_deploys: BTreeSet::new(),
        };
        app.apply_theme()?;
        app.apply_keys();
        app.settings.past.take().into_iter().for_each(|past| app.show_past(past));
        Ok(app)
    }

    /// Makes a view the current one, and updates everything derived from it.
    pub(crate) fn show_view(&mut self, view: Arc<ClusterView>) {
        let before = self.view.replace(view.clone());
        let was_incident = self.is_incident;
        let had_outage = self.has_outage;
        self.received_ms = self.now_ms;
        let is_in_doubt = |node: &Arc<NodeView>| node.state == NodeState::Lost && node.instances > 0;
        self.is_incident = is_split(&view);
        self.has_outage = self.is_incident || !view.standing.quorum || view.nodes.values().any(is_in_doubt);
        let has_turned = (was_incident, had_outage) != (self.is_incident, self.has_outage);
        if has_turned && self.location.screen == ScreenId::Overview {
            self.location.focus = 0;
            self.follows_worst |= self.has_outage;
        }
        if self.follows_worst {
            let services = self.table_mut(TableId::TopServices);
            (services.cursor, services.selected_id) = (0, None);
        }
        let situation = self.situation.find_next(&view);
        self.has_moved_cursor &= situation.remedies() == self.situation.remedies();
        for id in [TableId::Board, TableId::TopServices] {
            self.table_mut(id).set_troubles(situation.troubles());
        }
        self.situation = situation;
        self.refresh_alerts(before.as_deref(), &view);
        self.names.follow_view(before.as_deref(), &view);
        self.board.follow_view(before.as_deref(), &view);
        let urgent = self.list_urgent_services(&view);
        let has_urgent = !urgent.is_empty();
        let had_urgent = !self.table_mut(TableId::Board).replace_urgent(urgent).is_empty();
        if has_urgent && !had_urgent && self.popups.is_empty() {
            (self.follows_worst, self.order_held_until_ms, self.board.cursor.is_on_node) = (true, 0, false);
        }
        match &before {
            None => {
                if is_one_host(&view) {
                    self.table_mut(TableId::Board).selected_id = find_application_row(&view);
                }
                self.restore_place(&view);
            }
            Some(_) if self.past.is_none() && self.wanted_node.as_ref() == Some(&view.me) => {
                self.wanted_node = None;
                self.show_notice(Severity::Ok, format!("attached to {}; this is its view now", view.me));
            }
            Some(old)
                if old.me != view.me && self.past.is_none() && view.cluster.kind != ClusterKind::Sim =>
            {
                self.show_notice(
                    Severity::Warning,
                    format!("{} does not answer; this is {}'s view now", old.me, view.me),
                );
            }
            Some(_) => {}
        }
        if self.follows_worst
            && (has_urgent || self.alerts.iter().any(|it| matches!(it, RowSubject::Service(_))))
        {
            let board = self.table_mut(TableId::Board);
            (board.cursor, board.selected_id) = (0, None);
        }
        if let Some(name) = self.awaited_service.take_if(|name| view.services.contains_key(name)) {
            self.board.cursor.is_on_node = false;
            [TableId::Board, TableId::Services]
                .into_iter()
                .for_each(|id| self.table_mut(id).selected_id = Some(name.to_string()));
        }
        self.table_mut(TableId::Countdowns).is_timed_only = !self.is_incident;
        self.rebuild_tables(self.now_ms < self.order_held_until_ms);
    }

    /// Forgets everything about the current cluster, so that no dialog or selection carries over to another.
    pub(crate) fn forget_cluster(&mut self, other: &str) {
        let settings = CockpitSettings {
            memory: self.current_memory(),
            attached_to: other.to_owned(),
            context: Some(other.to_owned()),
            ..self.settings.clone()
        };
        // This cannot fail: the theme names were validated when they were read.
        if let Ok(new) = App::new(settings) {
            *self = App {
                now_ms: self.now_ms,
                size: self.size,
                next_id: self.next_id,
                is_mouse_toggled: self.is_mouse_toggled,
                has_switched: true,
                ..new
            };
        }
    }

    /// Returns the newest live view, even while a recorded one is shown. A bundle has only recorded ones.
    pub(crate) fn present_view(&self) -> Option<&ClusterView> {
        self.held_view.as_deref().or(self.view.as_deref())
    }

    /// True if the board is on screen.
    pub(crate) fn is_home(&self) -> bool {
        self.location.screen == ScreenId::Overview && !self.is_incident
    }

    /// True if the board has the focus.
    pub(crate) fn is_on_board(&self) -> bool {
        self.focused_pane() == Pane::Table(TableId::Board)
    }

    pub(crate) fn table_mut(&mut self, id: TableId) -> &mut TableModel {
        self.tables.entry(id).or_insert_with(|| TableModel::new(id))
    }

    /// Returns the number of rows in a table before filtering.
    pub(crate) fn count_rows(&self, id: TableId) -> u16 {
        self.tables.get(&id).map_or(0, |table| table.total_rows.min(10_000) as u16)
    }

    /// Sets the current time, in milliseconds on a monotonic clock.
    pub fn set_now(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        self.expire_notice(NOTICE_MS);
    }

    /// Handles the side effects of any input: dismisses a notice that was read, and stops awaiting a service.
    pub(crate) fn note_input(&mut self) {
        self.awaited_service = None;
        self.follows_worst = false;
        self.expire_notice(READ_NOTICE_MS);
    }

    fn expire_notice(&mut self, after_ms: u64) {
        if self.notice.as_ref().is_some_and(|notice| notice.since_ms + after_ms <= self.now_ms) {
            self.notice = None;
        }
    }

    pub(crate) fn show_notice(&mut self, level: Severity, text: impl Into<String>) {
        self.notice = Some(Notice { level, text: text.into(), since_ms: self.now_ms });
    }

    /// Opens a picker, or shows a notice if it has no choices.
    pub(crate) fn open_picker(&mut self, picker: Picker, if_empty: &str) {
        if picker.choices.is_empty() {
            return self.show_notice(Severity::Notice, if_empty);
        }
        self.popups.push(Popup::Picker(picker));
    }

    pub(crate) fn next_request_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    /// Registers a request that awaits an answer, and returns its id.
    pub(crate) fn register_request(&mut self, kind: RequestKind, what: String, shell_line: String) -> u64 {
        let id = self.next_request_id();
        self.last_shell_line.clone_from(&shell_line);
        self.open_requests.insert(id, OpenRequest { kind, what, shell_line });
        while self.open_requests.len() > MAX_OPEN_REQUESTS {
            self.open_requests.pop_first();
        }
        id
    }

    /// The panes of the screen, in the order of the tab key.
    pub(crate) fn screen_panes(&self) -> Vec<Pane> {
        let tables: &[TableId] = match self.location.screen {
            // A pane that may be hidden must not get the focus.
            ScreenId::Overview if !self.is_incident && (self.is_wide || self.size.1 < 24) => {
                &[TableId::Board]
            }
            ScreenId::Overview if !self.is_incident => {
                let tables = [
                    (TableId::Board, true),
                    (TableId::Countdowns, self.has_outage),
                    (TableId::Running, true),
                    (TableId::Changes, true),
                    (TableId::Timeline, self.size.1 >= ROOMY_HEIGHT),
                ];
                return tables
                    .into_iter()
                    .filter(|(_, is_shown)| *is_shown)
                    .map(|(id, _)| Pane::Table(id))
                    .collect();
            }
            ScreenId::Jobs => return vec![Pane::Table(TableId::Jobs), Pane::Table(TableId::OpenRuns)],
            ScreenId::Job(_) => return vec![Pane::Table(TableId::JobRuns)],
            ScreenId::Raft | ScreenId::Graphs => return vec![Pane::Facts],
            // Likewise for the panes that the incident layout omits on a small screen.
            ScreenId::Overview if self.is_in_minority() && self.is_compact_split() => &[TableId::TopServices],
            ScreenId::Overview if self.is_in_minority() => &[TableId::Countdowns],
            ScreenId::Overview if self.is_compact_split() => &[TableId::TopServices, TableId::Timeline],
            ScreenId::Overview if self.size.1 < ROOMY_HEIGHT => &[TableId::Countdowns, TableId::Timeline],
            ScreenId::Overview => {
                &[TableId::TopServices, TableId::Running, TableId::Timeline, TableId::Countdowns]
            }
            ScreenId::Nodes => &[TableId::Nodes],
            ScreenId::Node(_) => {
                return vec![
                    Pane::Table(TableId::NodeInstances),
                    Pane::Facts,
                    Pane::Table(TableId::NodeEvents),
                ];
            }
            ScreenId::Services => &[TableId::Services],
            ScreenId::Service(_) => {
                return vec![
                    Pane::Table(TableId::ServiceInstances),
                    Pane::Spec,
                    Pane::Versions,
                    Pane::Table(TableId::ServiceEvents),
                ];
            }
            ScreenId::Releases(_) => return vec![Pane::Releases, Pane::Facts],
            ScreenId::Operations => &[TableId::Operations],
            ScreenId::Events => &[TableId::Events],
            ScreenId::Links => &[TableId::Links],
            ScreenId::Instances => &[TableId::Instances],
            ScreenId::Agents => &[TableId::Agents],
            ScreenId::Place(place) => return vec![Pane::Table(TableId::Place(place))],
            ScreenId::Fencing => return vec![Pane::Table(TableId::Fencing), Pane::Fences],
            ScreenId::Logs => return vec![Pane::Log],
        };
        tables.iter().copied().map(Pane::Table).collect()
    }

    /// Returns the focused pane. An empty pane passes the focus to the next one.
    pub(crate) fn focused_pane(&self) -> Pane {
        let panes = self.screen_panes();
        let from = self.location.focus.min(panes.len().saturating_sub(1));
        let mut shown = panes.iter().cycle().skip(from).take(panes.len());
        shown.find(|pane| can_focus(self, **pane)).or(panes.get(from)).copied().unwrap_or(Pane::Log)
    }

    /// True if a split has room only for its picture and its choices. The picture then shows the selected service.
    pub(crate) fn is_compact_split(&self) -> bool {
        self.is_incident && self.size.1 < ROOMY_HEIGHT && self.has_decision()
    }

    pub(crate) fn has_decision(&self) -> bool {
        self.view.as_ref().is_some_and(|view| !view.decisions.is_empty())
    }

    pub(crate) fn table_scope(&self) -> TableScope {
        match &self.location.screen {
            ScreenId::Node(node) => TableScope::Node(node.clone()),
            ScreenId::Service(service) | ScreenId::Job(service) => TableScope::Service(service.clone()),
            _ => TableScope::All,
        }
    }

    pub(crate) fn focused_table(&self) -> Option<&TableModel> {
        match self.focused_pane() {
            Pane::Table(id) => self.tables.get(&id),
            _ => None,
        }
    }

    pub(crate) fn focused_table_mut(&mut self) -> Option<&mut TableModel> {
        match self.focused_pane() {
            Pane::Table(id) => Some(self.table_mut(id)),
            _ => None,
        }
    }

    /// Rebuilds the tables of this screen from the view.
    pub(crate) fn refresh_tables(&mut self) {
        self.rebuild_tables(false);
    }

    fn rebuild_tables(&mut self, keeps_order: bool) {
        let Some(view) = self.view.clone() else { return };
        let about = self.table_scope();
        let mut panes = self.screen_panes();
        if self.location.screen == ScreenId::Overview && self.is_incident {
            // The picture of the split reads this table even when it cannot get the focus.
            panes.push(Pane::Table(TableId::TopServices));
            let count_side = |side: &Side<'_>| {
                count_fates(&view, side, side.nodes.iter().flat_map(|node| self.board.keys_on(&node.name)))
            };
            self.side_fates = list_sides(&view, self.size.0).iter().map(count_side).collect();
        }
        if self.is_home() && panes.len() == 1 {
            panes.extend([TableId::Countdowns, TableId::Running, TableId::Changes].map(Pane::Table));
        }
        for pane in panes {
            if let Pane::Table(id) = pane {
                let ctx = self.cell_context(&view);
                self.table_mut(id).refresh_rows(&about, &ctx, keeps_order);
            }
        }
        self.refresh_board();
    }

    /// Returns the defaults for a spec. An existing service keeps its number of instances.
    pub(crate) fn spec_defaults(&self) -> SpecDefaults {
        let services = self.view.iter().flat_map(|view| &view.services);
        let replicas = services.map(|(name, service)| (name.clone(), service.spec.replicas)).collect();
        let knows_auto_sync =
            self.view.as_ref().is_some_and(|view| view.cluster.level >= FeatureLevel::V0_13);
        SpecDefaults { replicas, knows_auto_sync, ..self.settings.spec_defaults.clone() }
    }
}

/// True if a pane can get the focus. Some tables are hidden while they are empty.
pub(crate) fn can_focus(app: &App, pane: Pane) -> bool {
    let filled = |id: TableId| app.tables.get(&id).is_some_and(|table| table.total_rows > 0);
    match pane {
        Pane::Table(id @ (TableId::Changes | TableId::Countdowns | TableId::Running)) => filled(id),
        _ => true,
    }
}
