//! What tables are made of: rows that share the view's records, and for each kind its columns. Knows
//! what a cell says and how rows order, not where they are drawn.

pub(crate) mod changes;
pub(crate) mod countdowns;
pub(crate) mod events;
pub(crate) mod fencing;
pub(crate) mod instances;
pub(crate) mod jobs;
pub(crate) mod links;
pub(crate) mod nodes;
pub(crate) mod operations;
pub(crate) mod services;

use std::sync::Arc;

use quorate_core::ids::{NodeId, OperationId, ServiceName};
use quorate_core::view::{
    ChangeView, ClusterView, Countdown, EventView, InstanceView, JobView, LinkRow, NodeView, OperationView,
    RunView, ServiceView, Severity,
};

use crate::theme::{Glyphs, TextRole};

/// What cells need beside their record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CellContext<'a> {
    pub view: &'a ClusterView,
    /// How old the view is.
    pub age_ms: u64,
    /// With quorum, with recent data, over a working connection: only then is it known what other nodes do.
    pub certain: bool,
    pub glyphs: Glyphs,
}

/// What a cell says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cell {
    pub text: String,
    pub role: TextRole,
}

impl Cell {
    pub fn new(text: impl Into<String>, role: TextRole) -> Cell {
        Cell { text: text.into(), role }
    }

    pub fn plain(text: impl Into<String>) -> Cell {
        Cell::new(text, TextRole::Base)
    }
}

/// By what a column sorts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SortKey {
    Number(u64),
    Descending(std::cmp::Reverse<u64>),
    Text(String),
}

/// A column of a table over records of one type.
pub(crate) struct Column<T> {
    /// Upper case; its lower case is the name in filters.
    pub title: &'static str,
    /// Columns on screen; 0 for the one that takes what is left.
    pub width: u16,
    /// Columns with the highest rank are left out first where room is short; 0 always stays.
    pub drop_rank: u8,
    pub align_right: bool,
    pub cell: fn(&T, &CellContext<'_>) -> Cell,
    pub sort_key: fn(&T) -> SortKey,
}

/// A column whose texts start at its left.
pub(crate) const fn text_column<T>(
    title: &'static str,
    width: u16,
    rank: u8,
    cell: fn(&T, &CellContext<'_>) -> Cell,
    key: fn(&T) -> SortKey,
) -> Column<T> {
    Column { title, width, drop_rank: rank, align_right: false, cell, sort_key: key }
}

/// A column whose texts, numbers mostly, end at its right.
pub(crate) const fn number_column<T>(
    title: &'static str,
    width: u16,
    rank: u8,
    cell: fn(&T, &CellContext<'_>) -> Cell,
    key: fn(&T) -> SortKey,
) -> Column<T> {
    Column { title, width, drop_rank: rank, align_right: true, cell, sort_key: key }
}

/// A column without its type.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ColumnHeader {
    pub title: &'static str,
    pub width: u16,
    pub drop_rank: u8,
    pub align_right: bool,
}

/// Which kind of rows a table has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RowKind {
    Changes,
    Countdowns,
    Nodes,
    Services,
    Instances,
    Operations,
    Events,
    Links,
    Fencing,
    Jobs,
    Runs,
}

/// One row; sharing, never copying, what the view holds.
#[derive(Debug, Clone)]
pub(crate) enum TableRow {
    Change(Arc<ChangeView>),
    Countdown(Arc<Countdown>),
    Node(Arc<NodeView>),
    Service(Arc<ServiceView>),
    Instance(Arc<InstanceView>),
    Operation(Arc<OperationView>),
    Event(Arc<EventView>),
    Link(Arc<LinkRow>),
    /// A node by how it can be fenced.
    Fencing(Arc<NodeView>),
    Job(Arc<JobView>),
    Run(Arc<RunView>),
}

/// What a row, or the object of a detail screen, is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RowSubject {
    Node(NodeId),
    Service(ServiceName),
    /// A slot by its key in the view.
    Instance(String),
    Operation(OperationId),
    Nothing,
    /// With one of its runs.
    Job(ServiceName, Option<u64>),
}

fn column_headers<T>(columns: &[Column<T>]) -> Vec<ColumnHeader> {
    columns
        .iter()
        .map(|c| ColumnHeader {
            title: c.title,
            width: c.width,
            drop_rank: c.drop_rank,
            align_right: c.align_right,
        })
        .collect()
}

impl RowKind {
    pub fn column_headers(self) -> Vec<ColumnHeader> {
        match self {
            RowKind::Changes => column_headers(changes::COLUMNS),
            RowKind::Countdowns => column_headers(countdowns::COLUMNS),
            RowKind::Nodes => column_headers(nodes::COLUMNS),
            RowKind::Services => column_headers(services::COLUMNS),
            RowKind::Instances => column_headers(instances::COLUMNS),
            RowKind::Operations => column_headers(operations::COLUMNS),
            RowKind::Events => column_headers(events::COLUMNS),
            RowKind::Jobs => column_headers(jobs::COLUMNS),
            RowKind::Runs => column_headers(jobs::RUN_COLUMNS),
            RowKind::Links => column_headers(links::COLUMNS),
            RowKind::Fencing => column_headers(fencing::COLUMNS),
        }
    }
}

impl TableRow {
    /// What stays the same while the object does.
    pub fn id(&self) -> String {
        match self {
            TableRow::Change(c) => format!("{} {}", c.revision, c.subject),
            TableRow::Countdown(c) => format!("{} {}", c.subject, c.action),
            TableRow::Node(n) | TableRow::Fencing(n) => n.name.to_string(),
            TableRow::Service(s) => s.name.to_string(),
            TableRow::Instance(i) => i.id.clone().unwrap_or_else(|| i.slot.clone()),
            TableRow::Operation(o) => o.id.to_string(),
            TableRow::Event(e) => format!("{} {} {}", e.revision, e.subject, e.text),
            TableRow::Job(j) => j.name.to_string(),
            TableRow::Run(r) => format!("{}#{}", r.job, r.run),
            TableRow::Link(l) => format!("{} {} {}", l.from, l.to, l.segment),
        }
    }

    /// Is it the object with this id? Costs nothing for the long lists.
    pub fn has_id(&self, id: &str) -> bool {
        match self {
            TableRow::Node(n) | TableRow::Fencing(n) => n.name.as_str() == id,
            TableRow::Service(s) => s.name.as_str() == id,
            TableRow::Instance(i) => i.id.as_deref().unwrap_or(&i.slot) == id,
            TableRow::Change(_)
            | TableRow::Countdown(_)
            | TableRow::Operation(_)
            | TableRow::Event(_)
            | TableRow::Run(_)
            | TableRow::Link(_) => self.id() == id,
            TableRow::Job(j) => j.name.as_str() == id,
        }
    }

    pub fn is_same_object(&self, other: &TableRow) -> bool {
        match (self, other) {
            (TableRow::Service(one), TableRow::Service(other)) => {
                Arc::ptr_eq(one, other) || one.name == other.name
            }
            _ => self.has_id(&other.id()),
        }
    }

    pub fn cell(&self, column: usize, ctx: &CellContext<'_>) -> Cell {
        match self {
            TableRow::Change(c) => (changes::COLUMNS[column].cell)(c, ctx),
            TableRow::Countdown(c) => (countdowns::COLUMNS[column].cell)(c, ctx),
            TableRow::Node(n) => (nodes::COLUMNS[column].cell)(n, ctx),
            TableRow::Service(s) => (services::COLUMNS[column].cell)(s, ctx),
            TableRow::Instance(i) => (instances::COLUMNS[column].cell)(i, ctx),
            TableRow::Operation(o) => (operations::COLUMNS[column].cell)(o, ctx),
            TableRow::Event(e) => (events::COLUMNS[column].cell)(e, ctx),
            TableRow::Job(j) => (jobs::COLUMNS[column].cell)(j, ctx),
            TableRow::Run(r) => (jobs::RUN_COLUMNS[column].cell)(r, ctx),
            TableRow::Link(l) => (links::COLUMNS[column].cell)(l, ctx),
            TableRow::Fencing(n) => (fencing::COLUMNS[column].cell)(n, ctx),
        }
    }

    pub fn sort_key(&self, column: usize) -> SortKey {
        match self {
            TableRow::Change(c) => (changes::COLUMNS[column].sort_key)(c),
            TableRow::Countdown(c) => (countdowns::COLUMNS[column].sort_key)(c),
            TableRow::Node(n) => (nodes::COLUMNS[column].sort_key)(n),
            TableRow::Service(s) => (services::COLUMNS[column].sort_key)(s),
            TableRow::Instance(i) => (instances::COLUMNS[column].sort_key)(i),
            TableRow::Operation(o) => (operations::COLUMNS[column].sort_key)(o),
            TableRow::Event(e) => (events::COLUMNS[column].sort_key)(e),
            TableRow::Job(j) => (jobs::COLUMNS[column].sort_key)(j),
            TableRow::Run(r) => (jobs::RUN_COLUMNS[column].sort_key)(r),
            TableRow::Link(l) => (links::COLUMNS[column].sort_key)(l),
            TableRow::Fencing(n) => (fencing::COLUMNS[column].sort_key)(n),
        }
    }

    pub fn subject(&self, view: &ClusterView) -> RowSubject {
        match self {
            TableRow::Change(c) => parse_subject(&c.subject, view),
            TableRow::Countdown(c) => parse_subject(&c.subject, view),
            TableRow::Node(n) | TableRow::Fencing(n) => RowSubject::Node(n.name.clone()),
            TableRow::Service(s) => RowSubject::Service(s.name.clone()),
            TableRow::Instance(i) if view.jobs.contains_key(&i.service) => {
                RowSubject::Job(i.service.clone(), None)
            }
            TableRow::Instance(_) => RowSubject::Instance(self.id()),
            TableRow::Operation(o) => RowSubject::Operation(o.id),
            TableRow::Event(e) => parse_subject(&e.subject, view),
            TableRow::Job(j) => RowSubject::Job(j.name.clone(), None),
            TableRow::Run(r) => RowSubject::Job(r.job.clone(), Some(r.run)),
            TableRow::Link(l) => RowSubject::Node(l.to.clone()),
        }
    }
}

/// Finds what a text such as `node n2`, `web/0`, `web` or `operation 7` is about.
pub(crate) fn parse_subject(text: &str, view: &ClusterView) -> RowSubject {
    let last = text.rsplit(' ').next().unwrap_or(text);
    if text.starts_with("operation")
        && let Ok(id) = last.parse::<OperationId>()
        && view.operations.contains_key(&id)
    {
        return RowSubject::Operation(id);
    }
    if !text.starts_with("service ")
        && let Ok(node) = last.parse::<NodeId>()
        && view.nodes.contains_key(&node)
    {
        return RowSubject::Node(node);
    }
    if let Some(key) = find_instance_key(last, view) {
        return RowSubject::Instance(key);
    }
    let service = last.split(['/', '@', '#']).next().unwrap_or(last);
    match service.parse::<ServiceName>() {
        Ok(name) if view.services.contains_key(&name) => RowSubject::Service(name),
        Ok(name) if view.jobs.contains_key(&name) => RowSubject::Job(name, None),
        _ => RowSubject::Nothing,
    }
}

/// The key of a slot's instance, given `SLOT` or `SLOT@TOKEN`.
pub(crate) fn find_instance_key(text: &str, view: &ClusterView) -> Option<String> {
    if view.instances.contains_key(text) {
        return Some(text.to_owned());
    }
    let prefix = format!("{text}@");
    let (key, _) = view.instances.range(prefix.clone()..).next()?;
    (text.contains('/') && key.starts_with(&prefix)).then(|| key.clone())
}

pub(crate) fn level_role(level: Severity) -> TextRole {
    match level {
        Severity::Ok => TextRole::Ok,
        Severity::Notice => TextRole::Notice,
        Severity::Warning => TextRole::Warning,
        Severity::Critical => TextRole::Critical,
    }
}

pub(crate) fn level_glyph(level: Severity, glyphs: Glyphs) -> &'static str {
    match level {
        Severity::Ok => glyphs.ok,
        Severity::Notice => glyphs.notice,
        Severity::Warning => glyphs.warning,
        Severity::Critical => glyphs.critical,
    }
}

/// A word with the glyph of its level; with a question mark where it was not seen from here.
pub(crate) fn level_cell(word: &str, level: Severity, observed: bool, ctx: &CellContext<'_>) -> Cell {
    let doubt = if observed { "" } else { "?" };
    let role = if observed || level > Severity::Notice { level_role(level) } else { TextRole::Inferred };
    // A tick is a promise; what was not seen from here gets none.
    let shown = if observed { level } else { level.max(Severity::Notice) };
    Cell::new(format!("{} {word}{doubt}", level_glyph(shown, ctx.glyphs)), role)
}

/// Highest first where a number sorts rows.
pub(crate) fn descending_key(n: u64) -> SortKey {
    SortKey::Descending(std::cmp::Reverse(n))
}

pub(crate) fn ascending_key(n: u64) -> SortKey {
    SortKey::Number(n)
}

pub(crate) fn text_key(t: impl ToString) -> SortKey {
    SortKey::Text(t.to_string())
}
