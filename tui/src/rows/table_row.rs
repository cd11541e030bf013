//! A row of any table: its identity, its cells and its subject.

use std::sync::Arc;

use quorate_formats::events::read_subject;
use quorate_model::event_kinds::EventSubject;
use quorate_model::ids::{NodeId, OperationId, ServiceName};
use quorate_view::{
    ChangeView, ClusterView, Countdown, EventView, InstanceView, JobView, LinkRow, NodeView, OperationView,
    RunView, ServiceView,
};

use crate::folds::ServiceFold;
use crate::places::{Place, PlaceRow};
use crate::rows::cells::{Cell, CellContext, Column, ColumnHeader, SortKey};
use crate::rows::{
    changes, countdowns, events, fencing, instances, jobs, links, nodes, operations, services,
};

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
    Place(Place),
}

/// One row of a table. Records are shared through `Arc`.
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
    Fencing(Arc<NodeView>),
    Job(Arc<JobView>),
    Run(Arc<RunView>),
    Place(Arc<PlaceRow>),
    /// Several services. A table is folded only while it is neither filtered nor sorted.
    Fold(Arc<ServiceFold>),
}

/// What a row, or the object of a detail screen, is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RowSubject {
    Node(NodeId),
    Service(ServiceName),
    /// An instance or a waiting slot, by its key in the view.
    Instance(String),
    Operation(OperationId),
    Nothing,
    /// A job, optionally with the number of one of its runs.
    Job(ServiceName, Option<u64>),
}

fn column_headers<T>(columns: &[Column<T>]) -> Vec<ColumnHeader> {
    columns.iter().map(|column| column.header).collect()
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
            RowKind::Place(place) => place.column_headers(),
            RowKind::Links => column_headers(links::COLUMNS),
            RowKind::Fencing => column_headers(fencing::COLUMNS),
        }
    }
}

impl TableRow {
    /// Returns an id that is stable across views for the same object.
    pub fn id(&self) -> String {
        match self {
            TableRow::Change(c) => format!("{} {}", c.revision, c.subject),
            TableRow::Countdown(c) => format!("{} {}", c.subject, c.action),
            TableRow::Node(n) | TableRow::Fencing(n) => n.name.to_string(),
            TableRow::Service(s) => s.name.to_string(),
            TableRow::Instance(i) => i.id.clone().unwrap_or_else(|| i.slot.clone()),
            TableRow::Operation(o) => o.id.to_string(),
            TableRow::Event(e) => format!("{} {} {}", e.revision, e.describe_subject(), e.text),
            TableRow::Job(j) => j.name.to_string(),
            TableRow::Run(r) => format!("{}#{}", r.job, r.run),
            TableRow::Place(row) => row.id(),
            TableRow::Fold(fold) => fold.id(),
            TableRow::Link(l) => format!("{} {} {}", l.from, l.to, l.segment),
        }
    }

    /// True if the row has this id. Avoids allocation for the kinds that have long lists.
    pub fn has_id(&self, id: &str) -> bool {
        match self {
            TableRow::Node(n) | TableRow::Fencing(n) => n.name.as_str() == id,
            TableRow::Service(s) => s.name.as_str() == id,
            TableRow::Instance(i) => i.id.as_deref().unwrap_or(&i.slot) == id,
            TableRow::Job(j) => j.name.as_str() == id,
            TableRow::Fold(fold) if fold.stack_owner().is_some_and(|it| it.name.as_str() == id) => true,
            _ => self.id() == id,
        }
    }

    /// The service whose instances the board shows in this row.
    pub fn board_service(&self) -> Option<&ServiceView> {
        match self {
            TableRow::Service(service) => Some(service),
            TableRow::Fold(fold) => fold.stack_owner().map(AsRef::as_ref),
            _ => None,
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
            TableRow::Place(row) => row.cell(column, ctx),
            TableRow::Fold(fold) => services::fold_cell(fold, column, ctx),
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
            TableRow::Place(row) => row.sort_key(column),
            TableRow::Fold(fold) => SortKey::Text(fold.id()),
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
            TableRow::Event(e) => find_subject(&e.subject, view),
            TableRow::Job(j) => RowSubject::Job(j.name.clone(), None),
            TableRow::Run(r) => RowSubject::Job(r.job.clone(), Some(r.run)),
            TableRow::Fold(fold) => fold
                .stack_owner()
                .map_or(RowSubject::Nothing, |owner| RowSubject::Service(owner.name.clone())),
            TableRow::Place(_) => RowSubject::Nothing,
            TableRow::Link(l) => RowSubject::Node(l.to.clone()),
        }
    }
}

/// Finds what a text such as `node n2`, `web/0`, `web` or `operation 7` is about.
pub(crate) fn parse_subject(text: &str, view: &ClusterView) -> RowSubject {
    find_subject(&read_subject(text), view)
}

fn find_subject(subject: &EventSubject, view: &ClusterView) -> RowSubject {
    if let EventSubject::Operation(id) = subject
        && view.operations.contains_key(id)
    {
        return RowSubject::Operation(*id);
    }
    let name = subject.name();
    if !matches!(subject, EventSubject::Service(_))
        && let Ok(node) = name.parse::<NodeId>()
        && view.nodes.contains_key(&node)
    {
        return RowSubject::Node(node);
    }
    if let Some(key) = find_instance_key(&name, view) {
        return RowSubject::Instance(key);
    }
    let service = name.split(['/', '@', '#']).next().unwrap_or(&name);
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
