//! All that the cockpit remembers: the newest view, the current screen, tables, popups, the log. Changed by `update`
//! and what it calls; read by `draw`.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::access::Role;
use quorate_core::ids::{NodeId, ServiceName};
use quorate_core::spec::SpecDefaults;
use quorate_core::view::{
    ClusterKind, ClusterView, InstanceView, NodeState, NodeView, OperationView, Outlook, PastView,
    ServiceView, Severity,
};
use serde::{Deserialize, Serialize};

use crate::board::Board;
use crate::keymap::{Chord, Keymap};
use crate::log_pane::LogPane;
use crate::memory::CockpitMemory;
use crate::msg::ClusterConnection;
use crate::past::PastPosition;
use crate::popups::Popup;
use crate::preferences::Preferences;
use crate::queries::QueryState;
use crate::rows::{self, CellContext, RowSubject};
use crate::table_model::{TableId, TableModel, TableScope};
use crate::theme::{TerminalEnv, Theme, ThemeError};

/// What the cockpit is started with.
#[derive(Debug, Clone, Default)]
pub struct CockpitSettings {
    /// What the terminal can do.
    pub terminal_env: TerminalEnv,
    /// What the operator's file says.
    pub preferences: Preferences,
    /// Where that file is, for the help.
    pub preferences_path: String,
    /// What the last cockpit left.
    pub memory: CockpitMemory,
    /// Is nothing to be changed from here, whatever the cluster would allow?
    pub is_read_only: bool,
    /// The node that views will come from, as the first screen names it.
    pub attached_to: String,
    /// Does leaving stop the node and all it started, as in a demo?
    pub leaving_ends_all: bool,
    /// The defaults for a spec that is typed.
    pub spec_defaults: SpecDefaults,
    /// A recorded view to begin with.
    pub past: Option<PastView>,
    /// Is there only a bundle, and no cluster?
    pub is_replay: bool,
}

/// Where the operator is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ScreenId {
    Overview,
    Nodes,
    Node(NodeId),
    Services,
    Service(ServiceName),
    Operations,
    Events,
    Logs,
    Links,
    Fencing,
    Raft,
    Jobs,
    Job(ServiceName),
}

/// A part of a screen that can have the focus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pane {
    Table(TableId),
    Facts,
    Fences,
    Spec,
    Versions,
    Log,
}

/// A screen with what was focused and scrolled there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Location {
    pub screen: ScreenId,
    pub focus: usize,
    pub scroll: usize,
}

impl Location {
    pub fn new(screen: ScreenId) -> Location {
        Location { screen, focus: 0, scroll: 0 }
    }
}

/// A message for the operator, in a row of its own above the keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Notice {
    pub level: Severity,
    pub text: String,
    pub since_ms: u64,
}

/// Everything the cockpit remembers.
#[derive(Debug)]
pub struct App {
    pub(crate) view: Option<Arc<ClusterView>>,
    /// A view that arrived while the picture was paused.
    pub(crate) held_view: Option<Arc<ClusterView>>,
    pub(crate) frozen: bool,
    /// Set while a recorded view is shown or asked for.
    pub(crate) past: Option<PastPosition>,
    /// When the last view of the present came.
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
    pub(crate) keymap: Keymap,
    pub(crate) theme: Theme,
    /// A line above every screen, set by whoever started the cockpit.
    pub(crate) banner: String,
    pub(crate) notice: Option<Notice>,
    pub(crate) logs: LogPane,
    pub(crate) settings: CockpitSettings,
    /// Requests without an answer, by number.
    pub(crate) open_requests: BTreeMap<u64, OpenRequest>,
    /// A spec that was submitted and not accepted yet.
    pub(crate) draft_spec: Option<String>,
    next_id: u64,
    pub(crate) board: Board,
    /// The node that the first view came from: the one that is stopped from here.
    pub(crate) first_node: Option<NodeId>,
    /// Just deployed: the cursor goes to it when it appears, unless a key comes first.
    pub(crate) awaited_service: Option<ServiceName>,
    pub(crate) outlook: Arc<Outlook>,
    pub(crate) queries: QueryState,
    /// Known once the cluster has said it.
    pub(crate) role: Option<Role>,
    /// What the command that is being begun is about, if that was typed or picked.
    pub(crate) named_subject: Option<RowSubject>,
    /// The command line of the last act.
    pub(crate) last_shell_line: String,
    /// Nodes and services that are not as they should be.
    pub(crate) alerts: Vec<RowSubject>,
    /// Does the first screen show an incident instead of the board?
    pub(crate) is_incident: bool,
    /// Until then the rows for a bad verdict and its remedies stay, so that the screen does not jump.
    pub(crate) unsettled_until_ms: u64,
    /// Until then rows keep their order, since somebody is moving among them.
    pub(crate) order_held_until_ms: u64,
    /// Are lists shown as bare tables, without cards and details?
    pub(crate) is_wide: bool,
    pub(crate) is_mouse_toggled: bool,
}

/// A request that waits for its answer.
#[derive(Debug)]
pub(crate) struct OpenRequest {
    pub kind: RequestKind,
    /// How messages name it.
    pub what: String,
    pub shell_line: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// Deploys the draft: once it is accepted, the draft is deleted.
    Deploy,
    Other,
}

/// Older answers than this many are not waited for any more.
const MAX_OPEN_REQUESTS: usize = 256;
const UNSETTLED_MS: u64 = 10_000;
const NOTICE_MS: u64 = 8_000;
/// The next key ends a message that could be read for this long.
const READ_NOTICE_MS: u64 = 1_000;
/// From this height on an incident leaves room for the services and nodes.
pub(crate) const ROOMY_HEIGHT: u16 = 34;
/// Older data than this is not trusted to be how things are.
const STALE_DATA_MS: u64 = 5_000;

impl App {
    /// A cockpit that has seen nothing yet.
    pub fn new(mut settings: CockpitSettings) -> Result<App, ThemeError> {
        settings.memory.theme.take_if(|_| !settings.terminal_env.theme.is_empty());
        let (theme, keymap) = (Theme::for_terminal("", &settings.terminal_env)?, Keymap::default());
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
            keymap,
            theme,
            banner: String::new(),
            notice: None,
            logs: LogPane::default(),
            settings,
            open_requests: BTreeMap::new(),
            draft_spec: None,
            next_id: 1,
            board: Board::default(),
            first_node: None,
            awaited_service: None,
            outlook: Arc::default(),
            queries: QueryState::default(),
            role: None,
            named_subject: None,
            last_shell_line: String::new(),
            alerts: Vec::new(),
            is_incident: false,
            unsettled_until_ms: 0,
            order_held_until_ms: 0,
            is_wide: false,
            is_mouse_toggled: false,
        };
        app.apply_theme()?;
        app.apply_keys();
        app.settings.past.take().into_iter().for_each(|past| app.show_past(past));
        Ok(app)
    }

    /// Shows a view from now on.
    pub(crate) fn show_view(&mut self, view: Arc<ClusterView>) {
        let (before, was_incident) = (self.view.replace(view.clone()), self.is_incident);
        self.received_ms = self.now_ms;
        let is_in_doubt = |node: &Arc<NodeView>| node.state == NodeState::Lost && node.instances > 0;
        self.is_incident =
            self.is_partitioned() || !view.standing.quorum || view.nodes.values().any(is_in_doubt);
        if self.is_incident || view.verdict.level == Severity::Critical {
            self.unsettled_until_ms = self.now_ms + UNSETTLED_MS;
        }
        if was_incident != self.is_incident && self.location.screen == ScreenId::Overview {
            self.location.focus = 0;
        }
        let nodes = view.nodes.values().filter(|node| rows::nodes::alert_level(node) >= Severity::Warning);
        let services = view.services.values().filter(|service| service.verdict.level >= Severity::Warning);
        self.alerts = nodes
            .map(|node| RowSubject::Node(node.name.clone()))
            .chain(services.map(|service| RowSubject::Service(service.name.clone())))
            .chain(
                view.jobs
                    .values()
                    .filter(|job| job.verdict.level >= Severity::Warning)
                    .map(|job| RowSubject::Job(job.name.clone(), None)),
            )
            .collect();
        match &before {
            None => self.restore_place(&view),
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
        if let Some(name) = self.awaited_service.take_if(|name| view.services.contains_key(name)) {
            self.board.cursor.is_on_node = false;
            [TableId::Board, TableId::Services]
                .into_iter()
                .for_each(|id| self.table_mut(id).selected_id = Some(name.to_string()));
        }
        self.board.follow_view(before.as_deref(), &view);
        self.rebuild_tables(self.now_ms < self.order_held_until_ms);
    }

    /// Is the board on screen?
    pub(crate) fn is_home(&self) -> bool {
        self.location.screen == ScreenId::Overview && !self.is_incident
    }

    /// Does the cursor stand on the board?
    pub(crate) fn is_on_board(&self) -> bool {
        self.focused_pane() == Pane::Table(TableId::Board)
    }

    pub(crate) fn table_mut(&mut self, id: TableId) -> &mut TableModel {
        self.tables.entry(id).or_insert_with(|| TableModel::new(id))
    }

    /// The rows of a table before its filter.
    pub(crate) fn count_rows(&self, id: TableId) -> u16 {
        self.tables.get(&id).map_or(0, |table| table.total_rows.min(10_000) as u16)
    }

    /// Tells the time: milliseconds on a clock that only goes forward.
    pub fn set_now(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        self.expire_notice(NOTICE_MS);
    }

    /// A key was pressed: whatever was said before has been read.
    pub(crate) fn note_input(&mut self) {
        self.awaited_service = None;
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

    /// A number that no other request has.
    pub(crate) fn next_request_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    /// Notes a request that waits for an answer; returns its number.
    pub(crate) fn register_request(&mut self, kind: RequestKind, what: String, shell_line: String) -> u64 {
        let id = self.next_request_id();
        self.last_shell_line.clone_from(&shell_line);
        self.open_requests.insert(id, OpenRequest { kind, what, shell_line });
        while self.open_requests.len() > MAX_OPEN_REQUESTS {
            self.open_requests.pop_first();
        }
        id
    }

    /// How old the view is. In the past, time stands still.
    pub(crate) fn view_age_ms(&self) -> u64 {
        if self.past.is_some() { 0 } else { self.now_ms.saturating_sub(self.received_ms) }
    }

    pub(crate) fn cell_context<'a>(&self, view: &'a ClusterView) -> CellContext<'a> {
        CellContext {
            view,
            age_ms: self.view_age_ms(),
            certain: self.is_certain(view),
            glyphs: self.theme.glyphs,
        }
    }

    /// How old the newest report of the leader is.
    pub(crate) fn data_age_ms(&self, view: &ClusterView) -> u64 {
        view.standing.data_age_ms.saturating_add(self.view_age_ms())
    }

    /// Is what is shown certain enough to be called good?
    pub(crate) fn is_certain(&self, view: &ClusterView) -> bool {
        let line = matches!(
            self.connection,
            ClusterConnection::Attached { .. } | ClusterConnection::Connecting { .. }
        );
        view.standing.quorum && (line || self.past.is_some()) && self.data_age_ms(view) < STALE_DATA_MS
    }

    /// The panes of the screen, in the order of the tab key.
    pub(crate) fn screen_panes(&self) -> Vec<Pane> {
        let tables: &[TableId] = match self.location.screen {
            // A pane that may not be drawn gets no focus.
            ScreenId::Overview if !self.is_incident && (self.is_wide || self.size.1 < 24) => {
                &[TableId::Board]
            }
            ScreenId::Overview if !self.is_incident => &[TableId::Board, TableId::Running, TableId::Changes],
            ScreenId::Jobs => return vec![Pane::Table(TableId::Jobs), Pane::Table(TableId::OpenRuns)],
            ScreenId::Job(_) => return vec![Pane::Table(TableId::JobRuns)],
            ScreenId::Raft => return vec![Pane::Facts],
            // What a small screen leaves out of an incident has no focus either.
            ScreenId::Overview if self.is_partitioned() && self.size.1 < ROOMY_HEIGHT => {
                &[TableId::Countdowns, TableId::Timeline, TableId::Running]
            }
            ScreenId::Overview => &[
                TableId::TopServices,
                TableId::Running,
                TableId::Timeline,
                TableId::Countdowns,
                TableId::TopNodes,
            ],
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
            ScreenId::Operations => &[TableId::Operations],
            ScreenId::Events => &[TableId::Events],
            ScreenId::Links => &[TableId::Links],
            ScreenId::Fencing => return vec![Pane::Table(TableId::Fencing), Pane::Fences],
            ScreenId::Logs => return vec![Pane::Log],
        };
        tables.iter().copied().map(Pane::Table).collect()
    }

    /// The pane in focus; one that has nothing to show hands it on.
    pub(crate) fn focused_pane(&self) -> Pane {
        let panes = self.screen_panes();
        let from = self.location.focus.min(panes.len().saturating_sub(1));
        let mut shown = panes.iter().cycle().skip(from).take(panes.len());
        shown
            .find(|pane| crate::draw::can_focus(self, **pane))
            .or(panes.get(from))
            .copied()
            .unwrap_or(Pane::Log)
    }

    /// Is the cluster split, so that the first screen shows only that?
    pub(crate) fn is_partitioned(&self) -> bool {
        let Some(view) = &self.view else { return false };
        let is_split = !view.standing.quorum
            || view.links.verdicts.iter().any(|verdict| verdict.kind == "clean_partition");
        // A node that is proven off is no other side, nor is a single one that is lost and holds nothing.
        let is_off = |node: &NodeId| {
            self.find_node(node).is_some_and(|node| {
                node.state == NodeState::Fenced
                    || (node.state == NodeState::Lost && node.instances == 0 && !is_split)
            })
        };
        view.links.sides.len() > 1
            && view.links.sides.iter().any(|side| !side.mine && !side.nodes.iter().all(is_off))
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

    pub(crate) fn find_job(&self, name: &ServiceName) -> Option<&quorate_core::view::JobView> {
        self.view.as_ref()?.jobs.get(name).map(AsRef::as_ref)
    }

    fn rebuild_tables(&mut self, keeps_order: bool) {
        let Some(view) = self.view.clone() else { return };
        let about = self.table_scope();
        let mut panes = self.screen_panes();
        if self.location.screen == ScreenId::Overview && self.is_incident {
            // The first screen counts rows of tables that may have no focus.
            panes.extend([Pane::Table(TableId::TopNodes), Pane::Table(TableId::TopServices)]);
        }
        if self.is_home() && panes.len() == 1 {
            panes.extend([Pane::Table(TableId::Running), Pane::Table(TableId::Changes)]);
        }
        for pane in panes {
            if let Pane::Table(id) = pane {
                let ctx = self.cell_context(&view);
                self.table_mut(id).refresh_rows(&about, &ctx, keeps_order);
            }
        }
        self.refresh_board();
    }

    /// What holds where a spec says nothing: a service that is there keeps its number of instances.
    pub(crate) fn spec_defaults(&self) -> SpecDefaults {
        let services = self.view.iter().flat_map(|view| &view.services);
        let replicas = services.map(|(name, service)| (name.clone(), service.spec.replicas)).collect();
        SpecDefaults { replicas, ..self.settings.spec_defaults.clone() }
    }

    pub(crate) fn find_node(&self, name: &NodeId) -> Option<&NodeView> {
        self.view.as_ref()?.nodes.get(name).map(|n| &**n)
    }

    pub(crate) fn find_service(&self, name: &ServiceName) -> Option<&ServiceView> {
        self.view.as_ref()?.services.get(name).map(|s| &**s)
    }

    pub(crate) fn find_instance(&self, key: &str) -> Option<&InstanceView> {
        self.view.as_ref()?.instances.get(key).map(|i| &**i)
    }

    pub(crate) fn find_operation(&self, id: quorate_core::ids::OperationId) -> Option<&OperationView> {
        self.view.as_ref()?.operations.get(&id).map(|o| &**o)
    }
}
