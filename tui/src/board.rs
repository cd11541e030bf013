//! The model of the home screen's board: services are rows and nodes are columns, grouped if there are too many. Tracks
//! the instances in each cell and the cursor. Only the rows near the cursor are computed.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, ServiceName};
use quorate_paint::labels::ClusterNames;
use quorate_state::plan_report::Question;
use quorate_status::departures::Departures;
use quorate_view::delta::changed_rows;
use quorate_view::{
    ClusterView, NodeState, NodeView, ReplicaCounts, ServiceView, Severity, ShutdownView, VerdictWord,
};

use crate::app::App;
use crate::board_facts::{BoardFact, FactColumns, KnownFacts};
use crate::folds::MAX_UNFOLDED;
use crate::groups::{is_background, is_unlisted};
use crate::location::BoardCursor;
use crate::one_host::is_one_host;
use crate::rows::instances::service_instances;
use crate::rows::{RowSubject, TableRow, instances};
use crate::table_model::TableId;

const MIN_COLUMN_WIDTH: u16 = 11;
/// What the nodes and the names keep if the figures would not fit otherwise.
const SQUEEZED_COLUMN_WIDTH: u16 = 10;
const SQUEEZED_NAME_WIDTH: u16 = 9;
/// `◇ copy 12 s` and the gap.
const WORDED_COLUMN_WIDTH: u16 = 13;
const MAX_COLUMN_WIDTH: u16 = 48;
/// The columns that long names of services leave to groups of nodes.
const GROUP_COLUMNS: u16 = 4;
/// The cursor, the sign of the state, the priority, and the gaps between the parts left of the nodes.
const TITLE_PADDING: u16 = 11;
/// A priority and its gap, which a single host does not show.
pub(crate) const PRIORITY_WIDTH: u16 = 5;
/// The columns between two cells. The second one belongs to the cursor or the tint of the right cell.
pub(crate) const CELL_GAP: u16 = 2;
/// `rolling out` and a space.
const NOTE_WIDTH: u16 = 12;
pub(crate) const HOUR_WIDTH: u16 = 20;
/// The last hour and the notes are shown only if they leave each node this many columns.
const ROOMY_COLUMN_WIDTH: u16 = 14;
/// The screen size from which the selection has a pane of its own, right of the board.
const SIDE_PANE_SIZE: (u16, u16) = (160, 24);
/// The most instances in a cell that the cursor visits individually.
const MAX_VISITED: usize = 4;
/// The most instances whose services a decision or a shutdown moves to the top.
const MAX_URGENT: usize = 16;

/// One node, or a group of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BoardColumn {
    pub title: String,
    /// Never empty.
    pub nodes: Vec<NodeId>,
    /// Set if the column is a whole zone of several nodes.
    pub zone: Option<String>,
}

/// The instances of one service in one column.
#[derive(Debug, Clone, Default)]
pub(crate) struct BoardCell {
    /// The view's keys of the instances; empty if the cell shows only a count.
    pub keys: Vec<String>,
    pub count: usize,
    pub worst: Option<Severity>,
}

#[derive(Debug, Default)]
pub(crate) struct Board {
    pub cursor: BoardCursor,
    pub columns: Vec<BoardColumn>,
    pub name_width: u16,
    pub count_width: u16,
    /// The room for the figures, or else for notes; 0 if there is none.
    pub note_width: u16,
    pub facts: FactColumns,
    pub known: KnownFacts,
    /// True during an outage or a decision, when the nodes and the choices need the room.
    pub is_troubled: bool,
    pub is_one_host: bool,
    pub column_width: u16,
    pub has_hour: bool,
    /// The groups that were opened, the innermost last.
    pub opened: Vec<BoardColumn>,
    pub departures: Departures,
    pub lost_non_voters: BTreeSet<NodeId>,
    /// The services that are switching their primary over.
    pub switching: BTreeSet<ServiceName>,
    /// The services that have no row, each with its instances.
    pub unlisted: BTreeMap<ServiceName, ReplicaCounts>,
    /// The width for which the columns were computed; `None` after the nodes or the open group changed.
    made_for: Option<u16>,
    /// These three only grow, so that the columns stay in place when a service goes or shrinks.
    longest_name: usize,
    longest_label: usize,
    longest_count: u16,
    column_of: BTreeMap<NodeId, usize>,
    cells: BTreeMap<ServiceName, Vec<BoardCell>>,
    keys_by_node: BTreeMap<NodeId, BTreeSet<String>>,
}

impl BoardColumn {
    pub fn single_node(&self) -> Option<&NodeId> {
        self.nodes.first().filter(|_| self.nodes.len() == 1)
    }
}

impl Board {
    /// Invalidates the cached columns and cells that a new view changes.
    pub fn follow_view(&mut self, old: Option<&ClusterView>, new: &ClusterView) {
        let changed_nodes = changed_rows(old.map(|old| &old.nodes), &new.nodes);
        for &(name, node) in &changed_nodes {
            if node.is_some_and(|node| !node.voter && node.state >= NodeState::Lost) {
                self.lost_non_voters.insert(name.clone());
            } else {
                self.lost_non_voters.remove(name);
            }
            if old.and_then(|old| old.nodes.get(name)).map(|node| zone_of(node)) != node.map(zone_of) {
                self.made_for = None;
            }
        }
        self.departures.follow_view(&changed_nodes, new);
        let known_before = self.known;
        for (name, service) in changed_rows(old.map(|old| &old.services), &new.services) {
            if service.is_some_and(is_switching) {
                self.switching.insert(name.clone());
            } else {
                self.switching.remove(name);
            }
            match service.filter(|service| is_unlisted(service) && !service.spec.is_of_clone()) {
                Some(service) => self.unlisted.insert(name.clone(), service.count_for_totals()),
                None => self.unlisted.remove(name),
            };
            let Some(service) = service else { continue };
            self.known.add_service(service);
            // A folded group counts the instances of many services.
            let least = if new.services.len() > 2 * MAX_UNFOLDED {
                100
            } else if service.group.is_some() {
                10
            } else {
                1
            };
            let name_width = measure_name(service);
            let count_width = 2 * (service.replicas.wanted.max(least).ilog10() as u16 + 1) + 1;
            let label_width = measure_label(service);
            if name_width > self.longest_name
                || label_width > self.longest_label
                || count_width > self.longest_count
            {
                self.longest_label = self.longest_label.max(label_width);
                self.longest_name = self.longest_name.max(name_width);
                self.longest_count = self.longest_count.max(count_width);
                self.made_for = None;
            }
        }
        if self.known != known_before || self.is_one_host != is_one_host(new) {
            self.is_one_host = is_one_host(new);
            self.made_for = None;
        }
        for (key, now) in changed_rows(old.map(|old| &old.instances), &new.instances) {
            let before = old.and_then(|old| old.instances.get(key)).map(AsRef::as_ref);
            let [was, is] =
                [before, now].map(|row| row.map(|row| (row.node.as_ref(), instances::alert_level(row))));
            let Some(instance) = now.or(before).filter(|_| was != is) else { continue };
            self.cells.remove(&instance.service);
            if let Some(keys) = was.and_then(|(node, _)| self.keys_by_node.get_mut(node?)) {
                keys.remove(key);
            }
            if let Some((Some(node), _)) = is {
                self.keys_by_node.entry(node.clone()).or_default().insert(key.clone());
            }
        }
    }

    /// The keys of the instances on a node.
    pub fn keys_on(&self, node: &NodeId) -> impl Iterator<Item = &String> + use<'_> {
        self.keys_by_node.get(node).into_iter().flatten()
    }

    pub fn cell_at(&self, service: &ServiceName, column: usize) -> Option<&BoardCell> {
        self.cells.get(service)?.get(column)
    }

    pub fn cursor_column(&self) -> Option<usize> {
        self.column_of.get(self.cursor.node.as_ref()?).copied()
    }

    pub fn column_with(&self, node: &NodeId) -> Option<usize> {
        self.column_of.get(node).copied()
    }

    fn title_padding(&self) -> u16 {
        TITLE_PADDING - if self.is_one_host { PRIORITY_WIDTH } else { 0 }
    }

    /// Returns the distance of a column from the left edge. The index after the last column is that of the last hour.
    pub fn column_start(&self, at: usize) -> u16 {
        self.title_padding()
            + self.name_width
            + self.count_width
            + self.note_width
            + self.column_width * at as u16
    }

    /// Returns the distance of the figures or the notes from the left edge.
    pub fn facts_start(&self) -> u16 {
        self.column_start(0) - self.note_width - u16::from(self.facts.gap < CELL_GAP)
    }

    pub fn is_lost_column(&self, at: usize) -> bool {
        self.columns
            .get(at)
            .and_then(BoardColumn::single_node)
            .is_some_and(|node| self.departures.is_lost(node))
    }

    pub fn is_on_group(&self) -> bool {
        self.cursor_column().is_some_and(|at| self.columns[at].nodes.len() > 1)
    }

    /// True if every node of the cluster has its own column.
    pub fn has_all_nodes(&self) -> bool {
        self.opened.is_empty() && self.columns.len() == self.column_of.len()
    }

    pub fn open_group(&mut self) {
        self.opened.extend(self.cursor_column().map(|at| self.columns[at].clone()));
        self.made_for = None;
    }

    /// Closes the innermost open group. Returns false if none was open.
    pub fn close_group(&mut self) -> bool {
        self.made_for = None;
        self.opened.pop().is_some()
    }

    fn make_columns(&mut self, view: &ClusterView, names: &ClusterNames, width: u16) {
        let mut nodes: Vec<&NodeView> = match self.opened.last() {
            Some(group) => {
                group.nodes.iter().filter_map(|node| view.nodes.get(node)).map(AsRef::as_ref).collect()
            }
            None => view.nodes.values().map(AsRef::as_ref).collect(),
        };
        nodes.sort_by_key(|node| natural_order(node.name.as_str()));
        // The nodes get their room first. Then come the names in full, the figures, the last hour, and the notes.
        let planned =
            if nodes.len() > usize::from(width / MIN_COLUMN_WIDTH) { 5 } else { nodes.len().max(1) as u16 };
        self.count_width = self.longest_count.clamp(3, (width / 16).max(3));
        let mut room = width.saturating_sub(self.title_padding() + self.count_width);
        let longest_name = self.longest_name.min(usize::from(width / 5)) as u16;
        self.name_width =
            longest_name.min(room.saturating_sub(MIN_COLUMN_WIDTH * planned)).max(longest_name.clamp(6, 7));
        if names.has_long_services() {
            // Nodes that are grouped anyway need few columns, and leave the rest to the names.
            let is_grouped =
                nodes.len() > usize::from(room.saturating_sub(self.name_width) / MIN_COLUMN_WIDTH);
            let spare =
                room.saturating_sub(MIN_COLUMN_WIDTH * if is_grouped { GROUP_COLUMNS } else { planned });
            let wanted = self.longest_name.min(usize::from(width / 4)) as u16;
            self.name_width = self.name_width.max(wanted.min(spare));
        }
        room = room.saturating_sub(self.name_width);
        let widest = group_nodes(&nodes, usize::from(room / MIN_COLUMN_WIDTH).max(2));
        // No figure costs a node or a zone its column. Ranges of names may as well be fewer.
        let has_ranges = widest.len() < nodes.len() && widest.iter().all(|column| column.zone.is_none());
        let kept = (widest.len() as u16).clamp(1, if has_ranges { GROUP_COLUMNS } else { u16::MAX });
        room = self.fit_facts(view, room, kept);
        self.has_hour = width >= 100 && room > HOUR_WIDTH + ROOMY_COLUMN_WIDTH * planned;
        room -= if self.has_hour { HOUR_WIDTH + 1 } else { 0 };
        self.note_width = self.facts.width();
        if self.note_width == 0 && room >= NOTE_WIDTH + ROOMY_COLUMN_WIDTH * planned {
            self.note_width = NOTE_WIDTH;
            room -= NOTE_WIDTH;
        }
        self.columns = group_nodes(&nodes, usize::from((room / MIN_COLUMN_WIDTH).max(kept)).max(2));
        self.column_width = (room / self.columns.len().max(1) as u16).min(MAX_COLUMN_WIDTH);
        let numbered = self.columns.iter().enumerate();
        self.column_of = numbered
            .flat_map(|(at, column)| column.nodes.iter().map(move |node| (node.clone(), at)))
            .collect();
        self.cells.clear();
        self.made_for = Some(width);
    }

    /// Chooses the figures that fit beside a number of columns, and returns the room that they leave.
    fn fit_facts(&mut self, view: &ClusterView, room: u16, columns: u16) -> u16 {
        let spare = |column_width: u16| room.saturating_sub(column_width.saturating_mul(columns));
        let wide = self.known.fit_wide(spare(WORDED_COLUMN_WIDTH), self.is_one_host);
        self.facts = wide.unwrap_or_else(|| self.known.fit_narrow(spare(MIN_COLUMN_WIDTH)));
        if self.is_troubled {
            // The columns stay in place if they are wide enough.
            let lacks_errors = self.known.has_sites && !self.facts.has(BoardFact::Errors);
            if lacks_errors || self.facts.width() > spare(ROOMY_COLUMN_WIDTH) {
                self.facts = self.known.keep_errors();
            }
        } else if let Some(left) =
            self.known.list_narrow().find_map(|more| self.squeeze_in_facts(more, view, room, columns))
        {
            return left;
        }
        room.saturating_sub(self.facts.width())
    }

    /// Narrows names, counts and nodes if more figures then fit, and returns the room for the nodes.
    fn squeeze_in_facts(
        &mut self,
        more: FactColumns,
        view: &ClusterView,
        room: u16,
        columns: u16,
    ) -> Option<u16> {
        if !self.known.has_sites || self.facts.shown.len() >= more.shown.len() {
            return None;
        }
        let count_width = self.count_width.min(measure_counts(view));
        // The last column needs no gap after it.
        let shared =
            (room + self.name_width + self.count_width + CELL_GAP).checked_sub(count_width + more.width())?;
        let wanted = self.longest_label.max(6).min(usize::from(self.name_width)) as u16;
        let name_width = wanted.min(shared.checked_sub(SQUEEZED_COLUMN_WIDTH * columns)?);
        if name_width < wanted.min(SQUEEZED_NAME_WIDTH) {
            return None;
        }
        self.facts = more;
        self.name_width = name_width;
        self.count_width = count_width;
        Some(shared - name_width)
    }

    fn fill_row(&mut self, view: &ClusterView, service: &ServiceName) {
        self.cells.entry(service.clone()).or_insert_with(|| {
            let mut cells = vec![BoardCell::default(); self.columns.len()];
            for instance in service_instances(view, service.as_str()) {
                let Some(at) = instance.node.as_ref().and_then(|node| self.column_of.get(node)) else {
                    continue;
                };
                let cell = &mut cells[*at];
                (cell.count, cell.worst) =
                    (cell.count + 1, cell.worst.max(Some(instances::alert_level(instance))));
                if cell.keys.len() < MAX_VISITED && self.columns[*at].nodes.len() == 1 {
                    cell.keys.push(instance.id.as_ref().unwrap_or(&instance.slot).clone());
                }
            }
            // A cell that shows only a count selects the service rather than an instance.
            let room = usize::from(self.column_width.saturating_sub(CELL_GAP));
            let shortest = |key: &String| {
                key.split('@').next().unwrap_or(key).len().saturating_sub(service.as_str().len()) + 1
            };
            for cell in cells.iter_mut().filter(|cell| cell.count > 1) {
                if cell.count > cell.keys.len()
                    || cell.keys.iter().map(|key| shortest(key) + 1).sum::<usize>() > room
                {
                    cell.keys.clear();
                }
            }
            cells
        });
    }
}

/// Returns the width that a service's name needs in a plain list, and indented below the row of its group.
fn measure_name(service: &ServiceView) -> usize {
    let name = service.name.as_str();
    match service.group.as_ref().map(|group| group.as_str()) {
        Some(group) if !name.starts_with(group) => group.len().max(name.len()) + 2,
        Some(_) | None => name.len(),
    }
}

/// Returns the width that a service needs on a calm board, where it does not repeat the name of its group.
fn measure_label(service: &ServiceView) -> usize {
    let name = service.name.as_str();
    match service.group.as_ref().map(|group| group.as_str()) {
        _ if service.is_helper() || is_background(service) => 0,
        Some(group) if name.starts_with(group) => (group.len() + 2).max(name.len() - group.len() + 1),
        Some(_) | None => measure_name(service),
    }
}

/// Returns the width of the largest count of a service or a group, such as `12/12`.
fn measure_counts(view: &ClusterView) -> u16 {
    let mut sums: BTreeMap<&str, u32> = BTreeMap::new();
    for service in view.services.values().filter(|service| !service.is_helper()) {
        let row = service.group.as_ref().map_or(service.name.as_str(), |group| group.as_str());
        *sums.entry(row).or_default() += service.replicas.wanted;
    }
    2 * (sums.into_values().fold(1, u32::max).ilog10() as u16 + 1) + 1
}

fn is_switching(service: &ServiceView) -> bool {
    let primary = service.primary.as_ref();
    primary.is_some_and(|primary| primary.switching || service.verdict.word == VerdictWord::Switching)
}

fn zone_of(node: &NodeView) -> Option<&str> {
    node.labels.get("zone").map(String::as_str)
}

/// Returns a sort key that puts `n2` before `n10`.
fn natural_order(name: &str) -> (&str, usize, &str) {
    (name.trim_end_matches(|c: char| c.is_ascii_digit()), name.len(), name)
}

/// Groups nodes into at most `most` columns: one for each node, or else each zone, or else each range of names.
fn group_nodes(nodes: &[&NodeView], most: usize) -> Vec<BoardColumn> {
    let mut zones: BTreeMap<Option<&str>, Vec<&NodeView>> = BTreeMap::new();
    nodes.iter().for_each(|node| zones.entry(zone_of(node)).or_default().push(node));
    let column = |title: String, nodes: &[&NodeView]| BoardColumn {
        title: if let [one] = nodes { one.name.to_string() } else { quorate_paint::format::clean(&title) },
        nodes: nodes.iter().map(|node| node.name.clone()).collect(),
        zone: None,
    };
    if nodes.len() > most && (2..=most).contains(&zones.len()) {
        let title =
            |zone: Option<&str>| zone.map_or_else(|| "no zone".to_owned(), |zone| format!("zone {zone}"));
        return zones
            .iter()
            .map(|(zone, nodes)| BoardColumn {
                zone: zone.filter(|_| nodes.len() > 1).map(str::to_owned),
                ..column(title(*zone), nodes)
            })
            .collect();
    }
    nodes
        .chunks(nodes.len().div_ceil(most).max(1))
        .map(|nodes| column(format!("{}..", nodes[0].name), nodes))
        .collect()
}

impl App {
    /// Lists the services that the leading decision is about, or else those that a node's shutdown waits for.
    pub(crate) fn list_urgent_services(&self, view: &ClusterView) -> Vec<ServiceName> {
        let mut slots: Vec<&str> = Vec::new();
        if let Some(decision) = view.decisions.first() {
            slots.extend(match &decision.question {
                Question::MissingData { slot, .. } | Question::DisplacedData { slot, .. } => {
                    Some(slot.as_str())
                }
                Question::FailedRollout { service } | Question::Election { service } => {
                    Some(service.as_str())
                }
                Question::LostNode { .. } | Question::StuckDrain { .. } => None,
            });
            let outcomes = decision.choices.iter().take(1).flat_map(|choice| &choice.outcomes);
            slots.extend(outcomes.take(MAX_URGENT).map(|outcome| outcome.slot.as_str()));
        } else if self.situation.troubles().iter().all(|trouble| trouble.level < Severity::Critical) {
            let leaving = view.nodes.values().filter(|node| node.shutdown == Some(ShutdownView::InProgress));
            let keys = leaving.flat_map(|node| self.board.keys_on(&node.name));
            slots.extend(keys.take(MAX_URGENT).map(String::as_str));
        }
        let names = slots.into_iter().filter_map(|slot| slot.split('/').next()?.parse::<ServiceName>().ok());
        names.filter(|name| view.services.contains_key(name)).collect()
    }

    /// The rows of the board that may be on screen.
    pub(crate) fn rows_near_cursor(&self) -> impl Iterator<Item = &TableRow> {
        self.tables.get(&TableId::Board).into_iter().flat_map(|table| {
            let height = usize::from(self.size.1);
            table.rows[table.cursor.saturating_sub(height)..].iter().take(2 * height)
        })
    }

    pub(crate) fn services_near_cursor(&self) -> impl Iterator<Item = &ServiceView> {
        self.rows_near_cursor().filter_map(TableRow::board_service)
    }

    /// Returns the width of the pane right of the board, or 0 if there is none.
    pub(crate) fn side_pane_width(&self) -> u16 {
        let has_room = self.size.0 >= SIDE_PANE_SIZE.0 && self.size.1 >= SIDE_PANE_SIZE.1;
        if has_room && self.is_home() && !self.is_wide { self.size.0 / 3 } else { 0 }
    }

    pub(crate) fn refresh_board(&mut self) {
        let Some(view) = self.view.clone().filter(|_| self.is_home()) else { return };
        let mut board = std::mem::take(&mut self.board);
        let width = self.size.0 - self.side_pane_width();
        // An election is over too soon to move the columns for it.
        let is_troubled = if view.standing.is_electing() {
            board.is_troubled
        } else {
            self.has_outage || self.has_decision()
        };
        if board.made_for != Some(width) || board.is_troubled != is_troubled {
            board.is_troubled = is_troubled;
            board.make_columns(&view, &self.names, width);
        }
        self.services_near_cursor().for_each(|service| board.fill_row(&view, &service.name));
        if board.cursor_column().is_none() {
            // If the selected node is gone, do not silently select another node.
            board.cursor.is_on_node &= board.cursor.node.is_none();
            board.cursor.node = board
                .columns
                .first()
                .filter(|_| board.cursor.is_on_node)
                .map(|column| column.nodes[0].clone());
        }
        self.board = board;
    }

    fn board_service(&self) -> Option<&ServiceView> {
        self.tables
            .get(&TableId::Board)?
            .current_row()?
            .board_service()
            .filter(|_| !self.board.cursor.is_on_node)
    }

    /// Returns the subject under the cursor: a node, an instance, or the service if the cell lists no instance.
    pub(crate) fn board_subject(&self) -> RowSubject {
        let board = &self.board;
        let column = self.board.cursor_column();
        let Some(service) = self.board_service() else {
            let node =
                column.and_then(|at| board.columns[at].single_node()).filter(|_| board.cursor.is_on_node);
            return node.cloned().map_or(RowSubject::Nothing, RowSubject::Node);
        };
        let cell = column.and_then(|at| board.cell_at(&service.name, at));
        let key = cell.and_then(|cell| cell.keys.get(board.cursor.nth).or(cell.keys.last()));
        key.cloned().map_or_else(|| RowSubject::Service(service.name.clone()), RowSubject::Instance)
    }

    /// Moves the cursor vertically. The nodes form the row above the first service.
    pub(crate) fn move_down_board(&mut self, by: isize) {
        let was_on_node = self.board.cursor.is_on_node;
        let table = self.table_mut(TableId::Board);
        let is_on_node = by == -1 && (was_on_node || table.cursor == 0);
        table.move_cursor(if was_on_node { (by - 1).max(0) } else { by });
        (self.board.cursor.is_on_node, self.board.cursor.nth) = (is_on_node, 0);
        self.refresh_board();
    }

    pub(crate) fn move_along_board(&mut self, by: isize) {
        let board = &self.board;
        let service = self.board_service();
        let mut stops: Vec<(Option<usize>, usize)> = service.map(|_| (None, 0)).into_iter().collect();
        for at in 0..board.columns.len() {
            let count = service
                .and_then(|service| board.cell_at(&service.name, at))
                .map_or(0, |cell| cell.keys.len());
            stops.extend((0..count.max(1)).map(|nth| (Some(at), nth)));
        }
        let from = stops.iter().rposition(|stop| *stop <= (board.cursor_column(), board.cursor.nth));
        if let Some((column, nth)) = stops.get(from.map_or(0, |from| from.saturating_add_signed(by))) {
            let node = column.map(|at| board.columns[at].nodes[0].clone());
            self.board.cursor = BoardCursor { node, nth: *nth, is_on_node: service.is_none() };
        }
    }
}
