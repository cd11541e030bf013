//! Splits a view into items, so that a watcher receives only the changed ones, and reassembles a view from items.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use quorate_model::ids::{NodeId, OperationId, Revision, ServiceName};
use quorate_model::level::FeatureLevel;
use quorate_model::sorted::join_sorted;
use quorate_model::units::WallMs;
use quorate_state::plan_report::Decision;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::model::cluster::{
    ChangeView, ClusterSummary, ClusterView, Countdown, EventView, Headline, InstanceView, NodeView,
    OperationView, QuorumStatus, ServiceView,
};
use crate::model::links::LinksView;
use crate::other_releases::{KnownDecisions, encode_for_client, read_answer};
use crate::trouble::problem::Problem;
use crate::trouble::problem_log::ProblemLog;

pub type ItemKey = (String, String);

/// Items of a view, encoded, by kind and key.
pub type ViewItems = BTreeMap<ItemKey, Vec<u8>>;

/// The part of a view that remains without its tables.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct ViewHead {
    me: NodeId,
    revision: Revision,
    at: WallMs,
    cluster: ClusterSummary,
    standing: QuorumStatus,
    verdict: Headline,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    cluster_problems: Vec<Problem>,
    countdowns: Vec<Countdown>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ItemError {
    /// The head is missing: the stream began in the middle.
    #[error("the view has no head; watch again from the start")]
    NoHead,
    /// An item cannot be read by this release.
    #[error("item {kind}/{key} cannot be read: {because}; use the same release on both ends")]
    Unreadable { kind: String, key: String, because: String },
}

/// Returns the items that turn `old` (or nothing) into `new`. An empty value means that the item was removed. Rows that
/// both views share are skipped without being compared.
pub fn diff_views(old: Option<&ClusterView>, new: &ClusterView, hides_secrets: bool) -> ViewItems {
    diff_views_for_client(old, new, hides_secrets, FeatureLevel::NEWEST)
}

/// Like [`diff_views`], but with items that a client of this level can read.
pub fn diff_views_for_client(
    old: Option<&ClusterView>,
    new: &ClusterView,
    hides_secrets: bool,
    level: FeatureLevel,
) -> ViewItems {
    let mut items = ViewItems::new();
    let mut put = |kind: &str, key: String, json: Vec<u8>| drop(items.insert((kind.to_owned(), key), json));
    let head = head_of(new);
    if old.is_none_or(|old| head_of(old) != head) {
        put("head", String::new(), encode_for_client(&head, level));
    }
    // The head changes with every view, so decisions are an item of their own.
    if old.map_or(&[][..], |old| &old.decisions[..]) != new.decisions {
        put("decisions", String::new(), encode_for_client(&new.decisions, level));
    }
    if old.map_or(!new.problem_log.is_empty(), |old| old.problem_log != new.problem_log) {
        put("problem_log", String::new(), encode_for_client(&new.problem_log, level));
    }
    if old.is_none_or(|old| old.links != new.links) {
        put("links", String::new(), encode_for_client(&new.links, level));
    }
    if old.is_none_or(|old| old.changes != new.changes) {
        put("changes", String::new(), encode_for_client(&new.changes, level));
    }
    if old.is_none_or(|old| old.sightings != new.sightings) {
        put("sightings", String::new(), encode_for_client(&new.sightings, level));
    }
    for (name, node) in changed_rows(old.map(|old| &old.nodes), &new.nodes) {
        put("node", name.to_string(), encode_row(node, level));
    }
    for (name, service) in changed_rows(old.map(|old| &old.services), &new.services) {
        let masked = service.filter(|_| hides_secrets).map(ServiceView::without_secrets);
        put("service", name.to_string(), encode_row(masked.as_ref().or(service), level));
    }
    for (name, row) in changed_rows(old.map(|old| &old.jobs), &new.jobs) {
        let masked = row.filter(|_| hides_secrets).map(super::JobView::without_secrets);
        put("job", name.to_string(), encode_row(masked.as_ref().or(row), level));
    }
    for (name, row) in changed_rows(old.map(|old| &old.sessions), &new.sessions) {
        put("sessions", name.to_string(), encode_row(row, level));
    }
    for (key, row) in changed_rows(old.map(|old| &old.data), &new.data) {
        put("data", key.clone(), encode_row(row, level));
    }
    for (key, instance) in changed_rows(old.map(|old| &old.instances), &new.instances) {
        put("instance", key.clone(), encode_row(instance, level));
    }
    for (id, operation) in changed_rows(old.map(|old| &old.operations), &new.operations) {
        put("operation", format!("{:020}", id.0), encode_row(operation, level));
    }
    if old.is_none_or(|old| old.events != new.events) {
        let before = old.map(number_events).unwrap_or_default();
        let now = number_events(new);
        for ((revision, number), _, event) in join_sorted(&before, &now).filter(|(_, old, new)| old != new) {
            put("event", format!("{:020}.{number:06}", revision.0), encode_row(event.copied(), level));
        }
    }
    items
}

fn head_of(view: &ClusterView) -> ViewHead {
    ViewHead {
        me: view.me.clone(),
        revision: view.revision,
        at: view.at,
        cluster: view.cluster.clone(),
        standing: view.standing.clone(),
        verdict: view.verdict.clone(),
        cluster_problems: view.cluster_problems.clone(),
        countdowns: view.countdowns.clone(),
    }
}

/// Returns the rows that are new or changed, and the keys of removed rows.
pub fn changed_rows<'a, K: Ord, T: Eq>(
    old: Option<&'a OrdMap<K, Arc<T>>>,
    new: &'a OrdMap<K, Arc<T>>,
) -> Vec<(&'a K, Option<&'a T>)> {
    let Some(old) = old else { return new.iter().map(|(key, row)| (key, Some(&**row))).collect() };
    let changes = old.diff(new).map(|change| match change {
        DiffItem::Add(key, row) | DiffItem::Update { new: (key, row), .. } => (key, Some(&**row)),
        DiffItem::Remove(key, _) => (key, None),
    });
    changes.collect()
}

/// Keys events by revision and by position within the revision, because several events may share a revision.
fn number_events(view: &ClusterView) -> BTreeMap<(Revision, usize), &Arc<EventView>> {
    let revisions = view.events.chunk_by(|one, next| one.revision == next.revision);
    revisions
        .flat_map(|events| events.iter().enumerate())
        .map(|(at, event)| ((event.revision, at), event))
        .collect()
}

/// Reassembles views from items, decoding each item only once.
#[derive(Debug, Default)]
pub struct ViewAssembler {
    head: Option<ViewHead>,
    decisions: Vec<Arc<Decision>>,
    problem_log: ProblemLog,
    links: LinksView,
    changes: Vec<Arc<ChangeView>>,
    sightings: Vec<Arc<EventView>>,
    nodes: OrdMap<NodeId, Arc<NodeView>>,
    services: OrdMap<ServiceName, Arc<ServiceView>>,
    instances: OrdMap<String, Arc<InstanceView>>,
    operations: OrdMap<OperationId, Arc<OperationView>>,
    events: OrdMap<String, Arc<EventView>>,
    jobs: OrdMap<ServiceName, Arc<super::JobView>>,
    sessions: OrdMap<ServiceName, Arc<super::SessionGroupView>>,
    data: OrdMap<String, Arc<super::DataView>>,
}

impl ViewAssembler {
    /// Applies one item from [`diff_views`].
    pub fn apply_item(&mut self, key: &ItemKey, json: &[u8]) -> Result<(), ItemError> {
        match key.0.as_str() {
            "head" => self.head = Some(decode_item(key, json)?),
            "decisions" => self.decisions = decode_item::<KnownDecisions>(key, json)?.0,
            "changes" => self.changes = decode_item(key, json)?,
            "problem_log" => self.problem_log = decode_item(key, json)?,
            "links" => self.links = decode_item(key, json)?,
            "sightings" => self.sightings = decode_item(key, json)?,
            "node" => apply_row(&mut self.nodes, key.1.parse().ok(), key, json)?,
            "service" => apply_row(&mut self.services, key.1.parse().ok(), key, json)?,
            "instance" => apply_row(&mut self.instances, Some(key.1.clone()), key, json)?,
            "operation" => apply_row(&mut self.operations, key.1.parse().ok().map(OperationId), key, json)?,
            "job" => apply_row(&mut self.jobs, key.1.parse().ok(), key, json)?,
            "sessions" => apply_row(&mut self.sessions, key.1.parse().ok(), key, json)?,
            "data" => apply_row(&mut self.data, Some(key.1.clone()), key, json)?,
            "event" => apply_row(&mut self.events, Some(key.1.clone()), key, json)?,
            // Ignore kinds that a later release added.
            _ => {}
        }
        Ok(())
    }

    pub fn to_view(&self) -> Result<ClusterView, ItemError> {
        let head = self.head.clone().ok_or(ItemError::NoHead)?;
        Ok(ClusterView {
            me: head.me,
            revision: head.revision,
            at: head.at,
            cluster: head.cluster,
            standing: head.standing,
            verdict: head.verdict,
            cluster_problems: head.cluster_problems,
            problem_log: self.problem_log.clone(),
            countdowns: head.countdowns,
            decisions: self.decisions.clone(),
            nodes: self.nodes.clone(),
            services: self.services.clone(),
            sessions: self.sessions.clone(),
            jobs: self.jobs.clone(),
            data: self.data.clone(),
            instances: self.instances.clone(),
            operations: self.operations.clone(),
            events: self.events.values().cloned().collect(),
            sightings: self.sightings.clone(),
            links: self.links.clone(),
            changes: self.changes.clone(),
        })
    }
}

fn apply_row<K: Ord + Clone, T: DeserializeOwned>(
    rows: &mut OrdMap<K, Arc<T>>,
    id: Option<K>,
    key: &ItemKey,
    json: &[u8],
) -> Result<(), ItemError> {
    let id = id.ok_or_else(|| unreadable_item(key, "its key is no name"))?;
    if json.is_empty() {
        rows.remove(&id);
    } else {
        rows.insert(id, decode_item(key, json)?);
    }
    Ok(())
}

fn encode_row<T: Serialize + DeserializeOwned>(row: Option<&T>, level: FeatureLevel) -> Vec<u8> {
    row.map(|row| encode_for_client(row, level)).unwrap_or_default()
}

fn decode_item<T: DeserializeOwned>(key: &ItemKey, json: &[u8]) -> Result<T, ItemError> {
    let (item, _unknown) = read_answer(json).map_err(|error| unreadable_item(key, &error.to_string()))?;
    Ok(item)
}

fn unreadable_item(key: &ItemKey, because: &str) -> ItemError {
    ItemError::Unreadable { kind: key.0.clone(), key: key.1.clone(), because: because.to_owned() }
}
