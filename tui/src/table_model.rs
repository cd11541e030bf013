//! The state of a table: filter, order, selection, marks and sorted rows. The rows are rebuilt when the view or the
//! filter changes, never during drawing.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use quorate_formats::events::mentions;
use quorate_model::ids::{GroupName, NodeId, ServiceName};
use quorate_status::{Trouble, TroubleCause};
use quorate_view::delta::changed_rows;
use quorate_view::{ClusterView, EventView, ServiceView, Severity};
use serde::{Deserialize, Serialize};

use crate::board_facts::is_site;
use crate::filter::Filter;
use crate::folds::{FoldReason, MAX_UNFOLDED, MIN_FOLDED_TROUBLE, ServiceFold, fold_by_cause, group_id};
use crate::groups::{gather_groups, is_background};
use crate::one_host::{is_application, is_one_host};
use crate::places::from_view::find_builder;
use crate::places::{Place, PlaceRow};
use crate::rows::{self, CellContext, RowKind, SortKey, TableRow};

/// With more services than this, groups close during trouble, so that healthy services push none of it off the screen.
const MAX_OPEN_IN_TROUBLE: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum TableId {
    Board,
    Changes,
    Countdowns,
    TopServices,
    Running,
    Timeline,
    /// Saved places of earlier releases also have a table of nodes for incidents.
    #[serde(alias = "TopNodes")]
    Nodes,
    NodeInstances,
    NodeEvents,
    Services,
    ServiceInstances,
    ServiceEvents,
    Operations,
    Events,
    Links,
    Fencing,
    Jobs,
    OpenRuns,
    JobRuns,
    Instances,
    Agents,
    Place(Place),
}

impl TableId {
    /// True if the table is sorted by time. A cursor on its top row stays at the top when new rows arrive.
    pub fn is_newest_first(self) -> bool {
        matches!(self.row_kind(), RowKind::Events | RowKind::Countdowns | RowKind::Changes)
    }

    pub fn row_kind(self) -> RowKind {
        match self {
            TableId::Countdowns => RowKind::Countdowns,
            TableId::Nodes | TableId::Agents => RowKind::Nodes,
            TableId::Place(place) => RowKind::Place(place),
            TableId::Board | TableId::TopServices | TableId::Services => RowKind::Services,
            TableId::Changes => RowKind::Changes,
            TableId::NodeInstances | TableId::ServiceInstances | TableId::Instances => RowKind::Instances,
            TableId::Running | TableId::Operations => RowKind::Operations,
            TableId::Timeline | TableId::Events | TableId::NodeEvents | TableId::ServiceEvents => {
                RowKind::Events
            }
            TableId::Links => RowKind::Links,
            TableId::Fencing => RowKind::Fencing,
            TableId::Jobs => RowKind::Jobs,
            TableId::OpenRuns | TableId::JobRuns => RowKind::Runs,
        }
    }
}

/// A board with sites opens its projects only if it has at most so many services.
const MAX_OPEN_WITH_SITES: usize = 6;

/// Which object a detail screen is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TableScope {
    All,
    Node(NodeId),
    Service(ServiceName),
}

#[derive(Debug, Clone)]
pub(crate) struct TableModel {
    pub id: TableId,
    pub filter: String,
    pub filter_error: Option<String>,
    parsed_filter: Filter,
    /// The sort column and whether the order is reversed; `None` for the default order.
    pub sort: Option<(usize, bool)>,
    pub selected_id: Option<String>,
    pub cursor: usize,
    pub marked: BTreeSet<String>,
    pub rows: Vec<TableRow>,
    /// The number of rows before filtering.
    pub total_rows: usize,
    /// The first visible row at the last click, pinned so that rows do not scroll away under the mouse.
    pub pinned_top: Option<usize>,
    /// Columns that were scrolled out to the left.
    pub hidden_columns: usize,
    /// For a place that is not in the view: its last fetched rows, or why there are none.
    pub fetched: Option<Result<Vec<Arc<PlaceRow>>, String>>,
    /// True if the cluster has more rows than were fetched.
    pub is_cut: bool,
    /// True if the operator wants a row for each service, however many there are.
    pub is_unfolded: bool,
    /// True if countdowns are listed only if they have a time, and the table of choices does not show them.
    pub is_timed_only: bool,
    /// The services that come first in the default order.
    pub urgent: Vec<ServiceName>,
    /// The troubles whose services share a row.
    troubles: Vec<Trouble>,
    opened_troubles: BTreeSet<TroubleCause>,
    /// Whether each group that the operator has opened or closed is open.
    toggled_groups: BTreeMap<GroupName, bool>,
    /// The positions of the rows of groups.
    pub group_rows: Vec<usize>,
    /// The services of the last view, if `rows` lists exactly these in the default order.
    listed_services: Option<OrdMap<ServiceName, Arc<ServiceView>>>,
}

impl TableModel {
    pub fn new(id: TableId) -> TableModel {
        TableModel {
            id,
            filter: String::new(),
            filter_error: None,
            parsed_filter: Filter::default(),
            sort: None,
            selected_id: None,
            cursor: 0,
            marked: BTreeSet::new(),
            rows: Vec::new(),
            total_rows: 0,
            pinned_top: None,
            hidden_columns: 0,
            fetched: None,
            is_cut: false,
            is_unfolded: false,
            is_timed_only: false,
            urgent: Vec::new(),
            troubles: Vec::new(),
            opened_troubles: BTreeSet::new(),
            toggled_groups: BTreeMap::new(),
            group_rows: Vec::new(),
            listed_services: None,
        }
    }

    pub fn set_filter(&mut self, text: &str) {
        // A new filter starts at its first match, unless the selected row still matches.
        if text != self.filter {
            self.cursor = 0;
        }
        self.filter = text.to_owned();
        (self.parsed_filter, self.filter_error) = Filter::parse(text, self.id.row_kind());
    }

    /// Chooses the troubles of a new view that are folded.
    pub fn set_troubles(&mut self, troubles: &[Trouble]) {
        // The board is shown during an election, which must not make all its rows vanish for a moment.
        let is_folded = |trouble: &&Trouble| {
            trouble.services.len() >= MIN_FOLDED_TROUBLE
                && (self.id != TableId::Board || trouble.cause != TroubleCause::NoQuorum)
        };
        self.troubles = troubles.iter().filter(is_folded).cloned().collect();
        self.opened_troubles.retain(|cause| troubles.iter().any(|trouble| trouble.cause == *cause));
        if !self.troubles.is_empty() {
            self.listed_services = None;
        }
    }

    /// Sets the services that come first, and returns those that did so far.
    pub fn replace_urgent(&mut self, urgent: Vec<ServiceName>) -> Vec<ServiceName> {
        if !urgent.is_empty() {
            self.listed_services = None;
        }
        std::mem::replace(&mut self.urgent, urgent)
    }

    /// Lists the services of a fold, or folds them again.
    pub fn toggle_fold(&mut self, fold: &ServiceFold) {
        match &fold.reason {
            FoldReason::Group(group) => {
                self.toggled_groups.insert(group.name.clone(), !group.is_open);
            }
            FoldReason::Trouble { trouble, .. } => {
                if !self.opened_troubles.remove(&trouble.cause) {
                    self.opened_troubles.insert(trouble.cause.clone());
                }
            }
        }
    }

    /// Rebuilds the rows from a view. The selection stays on its object while that object exists.
    pub fn refresh_rows(&mut self, about: &TableScope, ctx: &CellContext<'_>, keeps_order: bool) {
        if self.replace_changed_services(ctx.view).is_none() {
            self.rebuild_rows(about, ctx, keeps_order);
        }
        let newest = self.cursor == 0 && self.id.is_newest_first();
        let id = self.selected_id.as_ref().filter(|_| !newest);
        let found = id.and_then(|id| self.rows.iter().position(|row| row.has_id(id)));
        // The cursor begins on the worst service, and not on the row of its group.
        let needs_attention = |owner: &Arc<ServiceView>| {
            owner.verdict.level > Severity::Ok || self.urgent.contains(&owner.name)
        };
        let skips_group = id.is_none()
            && self
                .find_group_above(1)
                .is_some_and(|(_, fold)| !fold.stack_owner().is_some_and(needs_attention));
        self.select_row(found.unwrap_or(self.cursor.max(usize::from(skips_group))));
        if !self.marked.is_empty() {
            let there: BTreeSet<String> = self.rows.iter().map(TableRow::id).collect();
            self.marked.retain(|id| there.contains(id));
        }
    }

    /// Most views change a few of many services, and none of their positions. Replaces those rows in place, or returns
    /// `None` if the table must be rebuilt.
    fn replace_changed_services(&mut self, view: &ClusterView) -> Option<()> {
        let listed = self.listed_services.take().filter(|_| self.filter.is_empty() && self.sort.is_none())?;
        for (name, _) in changed_rows(Some(&listed), &view.services) {
            let service = view.services.get(name).filter(|service| !self.may_fold(service))?;
            let position = Some((rows::services::default_order(service), name));
            let found = self.rows.binary_search_by_key(&position, |row| match row {
                TableRow::Service(it) => Some((rows::services::default_order(it), &it.name)),
                _ => None,
            });
            self.rows[found.ok()?] = TableRow::Service(service.clone());
        }
        self.listed_services = Some(view.services.clone());
        Some(())
    }

    fn may_fold(&self, service: &ServiceView) -> bool {
        (self.has_groups() && service.group.is_some()) || service.is_helper() || is_background(service)
    }

    fn has_groups(&self) -> bool {
        matches!(self.id, TableId::Board | TableId::Services)
    }

    /// Returns the group below which a row is listed, and the position of the group's own row.
    pub fn find_group_above(&self, at: usize) -> Option<(usize, &ServiceFold)> {
        let above = *self.group_rows[..self.group_rows.partition_point(|row| *row < at)].last()?;
        let TableRow::Fold(fold) = self.rows.get(above)? else { return None };
        (at <= above + fold.group()?.listed).then_some((above, &**fold))
    }

    /// Returns the row to draw at a visible position. The row of a group stays on top while its services scroll, since
    /// it has a part of their names.
    pub fn find_drawn_row(&self, at: usize, top: usize) -> usize {
        let group = self.find_group_above(at).filter(|_| at == top && at != self.cursor);
        group.map_or(at, |(above, _)| above)
    }

    fn arrange_groups(&self, rows: Vec<TableRow>, view: &ClusterView) -> Vec<TableRow> {
        let has_trouble = !self.urgent.is_empty()
            || (view.standing.quorum
                && view
                    .services
                    .values()
                    .any(|it| it.verdict.level >= Severity::Warning && !it.spec.is_of_clone()));
        let most_open = match self.id {
            // The row of a project has its figures, and all projects should fit one screen.
            TableId::Board if view.services.values().map(Arc::as_ref).any(is_site) => MAX_OPEN_WITH_SITES,
            _ if has_trouble => MAX_OPEN_IN_TROUBLE,
            TableId::Board => MAX_UNFOLDED,
            _ => usize::MAX,
        };
        // One host has no rows of forecasts, which leaves room for more services.
        let most_open = if is_one_host(view) { most_open.max(MAX_OPEN_IN_TROUBLE) } else { most_open };
        let is_few = view.services.values().filter(|it| !it.is_helper()).count() <= most_open;
        let is_pinned = |service: &ServiceView| {
            self.urgent.contains(&service.name)
                || self.marked.contains(service.name.as_str())
                || self.selected_id.as_deref() == Some(service.name.as_str())
        };
        gather_groups(rows, view, |name| self.toggled_groups.get(name).copied().unwrap_or(is_few), is_pinned)
    }

    /// True for a helper about which there is nothing to tell. The owner of a stack stands for that stack.
    fn is_hidden(&self, row: &TableRow, view: &ClusterView) -> bool {
        match row {
            TableRow::Service(service) if self.id == TableId::Board && is_background(service) => {
                (service.verdict.level < Severity::Warning || !view.standing.quorum)
                    && !self.urgent.contains(&service.name)
            }
            TableRow::Service(service) => {
                rows::services::is_quiet_helper(service)
                    && !(service.spec.stack.is_some() && self.has_groups())
                    && !self.urgent.contains(&service.name)
            }
            TableRow::Instance(instance) => {
                self.id != TableId::ServiceInstances && rows::instances::is_quiet_helper(instance, view)
            }
            _ => false,
        }
    }

    fn rebuild_rows(&mut self, about: &TableScope, ctx: &CellContext<'_>, keeps_order: bool) {
        let mut is_plain_list = matches!(self.id.row_kind(), RowKind::Services)
            && self.filter.is_empty()
            && self.sort.is_none()
            && self.troubles.is_empty()
            && self.urgent.is_empty()
            && !ctx.view.services.values().any(|service| self.may_fold(service));
        let mut rows = build_rows(self.id, about, ctx.view);
        rows.retain(|row| !self.is_hidden(row, ctx.view));
        rows.extend(self.fetched.iter().flatten().flatten().cloned().map(TableRow::Place));
        if self.is_timed_only {
            rows.retain(
                |row| matches!(row, TableRow::Countdown(it) if rows::countdowns::is_news(it, ctx.view)),
            );
        }
        if self.id == TableId::Board && is_one_host(ctx.view) {
            // No priority is shown on one host, so the sites come first among the services that are equally well.
            is_plain_list = false;
            rows.sort_by_key(|row| {
                row.board_service()
                    .map(|it| (Reverse(it.verdict.level.max(Severity::Notice)), !is_application(it)))
            });
        }
        if !self.urgent.is_empty() {
            rows.sort_by_cached_key(|row| {
                self.urgent.iter().position(|name| row.has_id(name.as_str())).unwrap_or(usize::MAX)
            });
        }
        self.total_rows = rows.len();
        if !self.parsed_filter.is_empty() {
            let columns = self.id.row_kind().column_headers().len();
            rows.retain(|row| self.parsed_filter.is_match(row, columns, ctx));
        }
        if let Some((column, reversed)) = self.sort {
            rows.sort_by_cached_key(|row| row.sort_key(column));
            if reversed {
                rows.reverse();
            }
        }
        let is_folded = !self.is_unfolded && self.filter.is_empty() && self.sort.is_none();
        if is_folded && !self.troubles.is_empty() {
            rows = fold_by_cause(rows, &self.troubles, &self.opened_troubles);
        }
        if keeps_order
            && !self.id.is_newest_first()
            && !rows.iter().zip(&self.rows).all(|(new, old)| new.is_same_object(old))
        {
            is_plain_list = false;
            let places: BTreeMap<String, usize> = self.rows.iter().map(TableRow::id).zip(0..).collect();
            rows.sort_by_cached_key(|row| {
                let group = if let TableRow::Service(service) = row { service.group.as_ref() } else { None };
                places.get(&row.id()).or_else(|| places.get(&group_id(group?))).copied().unwrap_or(usize::MAX)
            });
        }
        self.group_rows.clear();
        if is_folded && self.has_groups() && !is_plain_list {
            rows = self.arrange_groups(rows, ctx.view);
            let is_group = |at: &usize| matches!(&rows[*at], TableRow::Fold(fold) if fold.group().is_some());
            self.group_rows.extend((0..rows.len()).filter(is_group));
        }
        self.rows = rows;
        self.listed_services = is_plain_list.then(|| ctx.view.services.clone());
    }

    pub fn select_row(&mut self, at: usize) {
        self.cursor = at.min(self.rows.len().saturating_sub(1));
        // Keep the selection if no row is left, because a partly typed filter may match nothing.
        self.selected_id = self.rows.get(self.cursor).map(TableRow::id).or(self.selected_id.take());
    }

    pub fn move_cursor(&mut self, by: isize) {
        self.select_row(self.cursor.saturating_add_signed(by));
    }

    pub fn current_row(&self) -> Option<&TableRow> {
        self.rows.get(self.cursor)
    }

    pub fn toggle_mark(&mut self) {
        if let Some(id) = self.current_row().map(TableRow::id)
            && !self.marked.remove(&id)
        {
            self.marked.insert(id);
        }
        self.move_cursor(1);
    }

    /// Returns the rows that are visible in `height` rows. The cursor is centred where possible.
    pub fn visible_rows(&self, height: usize) -> std::ops::Range<usize> {
        let pinned = self.pinned_top.filter(|top| (*top..top + height).contains(&self.cursor));
        let top = pinned
            .unwrap_or(self.cursor.saturating_sub(height / 2))
            .min(self.rows.len().saturating_sub(height));
        top..self.rows.len().min(top + height)
    }

    /// Sorts by a column. Choosing the same column again reverses the order.
    pub fn sort_by_column(&mut self, column: Option<usize>) {
        self.sort = column.map(|column| (column, self.sort == Some((column, false))));
    }

    /// True if the sort column's values decrease from top to bottom.
    pub fn is_descending(&self) -> bool {
        self.sort.zip(self.rows.first()).is_some_and(|((column, reversed), row)| {
            matches!(row.sort_key(column), SortKey::Descending(_)) != reversed
        })
    }

    pub fn reverse_sort(&mut self) {
        self.sort = match self.sort {
            None => Some((0, true)),
            Some((at, reversed)) => Some((at, !reversed)),
        };
    }

    /// The marked rows, or the one under the cursor.
    pub fn selected_rows(&self) -> Vec<&TableRow> {
        if self.marked.is_empty() {
            self.current_row().into_iter().collect()
        } else {
            self.rows.iter().filter(|row| self.marked.contains(&row.id())).collect()
        }
    }
}

fn build_rows(id: TableId, about: &TableScope, view: &ClusterView) -> Vec<TableRow> {
    match id {
        TableId::Countdowns => {
            let mut list = view.countdowns.clone();
            list.sort_by_cached_key(rows::countdowns::default_order);
            list.into_iter().map(|c| TableRow::Countdown(Arc::new(c))).collect()
        }
        TableId::Place(place) => {
            let rows = find_builder(place).map(|build| build(view)).unwrap_or_default();
            rows.into_iter().map(|row| TableRow::Place(Arc::new(row))).collect()
        }
        TableId::Nodes | TableId::Agents => {
            let mut list: Vec<_> =
                view.nodes.values().filter(|n| id != TableId::Agents || n.agent).cloned().collect();
            list.sort_by_cached_key(|n| rows::nodes::default_order(n));
            list.into_iter().map(TableRow::Node).collect()
        }
        TableId::Jobs => {
            let mut list: Vec<_> = view.jobs.values().cloned().collect();
            list.sort_by_key(|job| job.verdict.level < Severity::Warning);
            list.into_iter().map(TableRow::Job).collect()
        }
        TableId::OpenRuns | TableId::JobRuns => {
            let runs: Vec<_> = match about {
                TableScope::Service(name) => {
                    view.jobs.get(name).into_iter().flat_map(|job| &job.runs).collect()
                }
                _ => view
                    .jobs
                    .values()
                    .flat_map(|job| job.runs.iter().rev())
                    .filter(|run| run.outcome.is_none())
                    .collect(),
            };
            runs.into_iter().map(|run| TableRow::Run(run.clone().into())).collect()
        }
        TableId::Changes => view.changes.iter().cloned().map(TableRow::Change).collect(),
        TableId::Board | TableId::TopServices | TableId::Services => {
            let mut list: Vec<_> = view.services.values().cloned().collect();
            list.sort_by_cached_key(|s| rows::services::default_order(s));
            list.into_iter().map(TableRow::Service).collect()
        }
        TableId::NodeInstances | TableId::ServiceInstances | TableId::Instances => {
            let mut list = instance_rows(about, view);
            list.sort_by_cached_key(|row| match row {
                TableRow::Instance(i) => Some(rows::instances::default_order(i, view)),
                _ => None,
            });
            list
        }
        TableId::Fencing => {
            let mut list: Vec<_> = view.nodes.values().cloned().collect();
            list.sort_by_cached_key(|n| rows::fencing::default_order(n, view));
            list.into_iter().map(TableRow::Fencing).collect()
        }
        TableId::Running | TableId::Operations => operation_rows(id == TableId::Running, view),
        TableId::Timeline | TableId::Events => event_rows(view, |_| true),
        TableId::Links => {
            let mut list: Vec<_> = view.links.rows.iter().collect();
            list.sort_by_key(|l| rows::links::default_order(l));
            list.into_iter().map(|l| TableRow::Link(Arc::new(l.clone()))).collect()
        }
        TableId::NodeEvents | TableId::ServiceEvents => event_rows(view, |event| is_in_scope(event, about)),
    }
}

fn instance_rows(about: &TableScope, view: &ClusterView) -> Vec<TableRow> {
    match about {
        TableScope::All => view.instances.values().cloned().map(TableRow::Instance).collect(),
        TableScope::Node(node) => view
            .instances
            .values()
            .filter(|i| i.node.as_ref() == Some(node))
            .cloned()
            .map(TableRow::Instance)
            .collect(),
        TableScope::Service(service) => {
            // Keys begin with the slot, so a service's instances form one range.
            let prefix = format!("{service}/");
            view.instances
                .range(prefix.clone()..)
                .take_while(|(key, _)| key.starts_with(&prefix))
                .map(|(_, i)| TableRow::Instance(i.clone()))
                .collect()
        }
    }
}

fn operation_rows(running_only: bool, view: &ClusterView) -> Vec<TableRow> {
    let parent_runs = |parent: Option<quorate_model::ids::OperationId>| {
        parent
            .and_then(|id| view.operations.get(&id))
            .is_some_and(|parent| rows::operations::is_running(parent))
    };
    let mut keyed: BTreeMap<_, TableRow> = BTreeMap::new();
    for o in view.operations.values() {
        if !running_only || rows::operations::is_running(o) {
            keyed.insert(
                rows::operations::default_order(o, parent_runs(o.parent)),
                TableRow::Operation(o.clone()),
            );
        }
    }
    keyed.into_values().collect()
}

/// Returns the events newest first, with the local events merged in by time.
fn event_rows(view: &ClusterView, keep: impl Fn(&EventView) -> bool) -> Vec<TableRow> {
    let mut seen = view.sightings.iter().rev().filter(|event| keep(event)).peekable();
    let mut rows = Vec::new();
    for event in view.events.iter().rev().filter(|event| keep(event)) {
        while let Some(newer) = seen.next_if(|one| one.at >= event.at) {
            rows.push(TableRow::Event(newer.clone()));
        }
        rows.push(TableRow::Event(event.clone()));
    }
    rows.extend(seen.cloned().map(TableRow::Event));
    rows
}

fn is_in_scope(event: &EventView, about: &TableScope) -> bool {
    match about {
        TableScope::All => true,
        TableScope::Node(node) => {
            mentions(&event.subject.name(), node.as_str()) || mentions(&event.text, node.as_str())
        }
        TableScope::Service(service) => mentions(&event.subject.name(), service.as_str()),
    }
}
