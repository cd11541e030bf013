//! Keeps the rows of a view, and makes only those anew that changed or are not steady. A new builder makes them all; the
//! simulator compares the two.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use crate::changes::{ChangeTracker, Changes, SlotInterest};
use crate::event::EventRecord;
use crate::ids::{NodeId, OperationId, RaftId, ServiceName, SlotId};
use crate::observation::{DeletedData, Observed, ReceivedReport, SlotReport};
use crate::plan_report::Subject;
use crate::session::{SessionId, SessionRecord};
use crate::settings::ClusterSettings;
use crate::state::{Operation, OperationKind, RecordTable, RolloutProgress, State, slot_range};
use crate::view::change_log::{ChangeView, list_changes};
use crate::view::context::{ViewContext, ViewInput};
use crate::view::data::DataRowTracker;
use crate::view::jobs::JobRowTracker;
use crate::view::model::{ClusterView, InstanceView, NodeView, OperationView, QuorumStatus, ServiceView};
use crate::view::sessions::session_group_view;
use crate::view::totals::{GrantedByNode, ServiceTotals};
use crate::view::{data_advice, instances, nodes, operations, quorum_status, services};

/// Rows of steady nodes whose ages each view brings up to date, in turn. In a larger cluster the others show theirs as of
/// their last heartbeat at the earliest.
const AGED_NODE_ROWS: usize = 16;

/// Makes the views of [`view`](super::view), at the cost of what changed since its last one.
#[derive(Debug, Clone)]
pub struct ViewBuilder {
    tracker: ChangeTracker,
    granted: GrantedByNode,
    rows: ViewRows,
    aged_node_rows: usize,
}

/// The rows, and what they were made from beside what the tracker knows.
#[derive(Debug, Clone, Default)]
pub(super) struct ViewRows {
    pub nodes: OrdMap<NodeId, Arc<NodeView>>,
    pub services: OrdMap<ServiceName, Arc<ServiceView>>,
    pub instances: OrdMap<String, Arc<InstanceView>>,
    pub operations: OrdMap<OperationId, Arc<OperationView>>,
    pub jobs: OrdMap<ServiceName, Arc<super::JobView>>,
    pub sessions: OrdMap<ServiceName, Arc<super::SessionGroupView>>,
    pub data: OrdMap<String, Arc<super::DataView>>,
    data_tracker: DataRowTracker,
    pub totals: ServiceTotals,
    pub job_tracker: JobRowTracker,
    seen_sessions: RecordTable<SessionId, SessionRecord>,
    seen_assets: [u64; 2],
    pub changes: Vec<Arc<ChangeView>>,
    /// The newest event and the hashes of the tables that they were folded from. A recovery gives revisions again.
    folded_from: (Option<Arc<EventRecord>>, [u64; 3]),
    by_slot: BTreeMap<SlotId, Vec<Arc<InstanceView>>>,
    seen_operations: RecordTable<OperationId, Operation>,
    seen_rollouts: RecordTable<ServiceName, RolloutProgress>,
    seen_reports: OrdMap<NodeId, ReceivedReport>,
    /// Was there a quorum, and what was advised without one? Every row tells of that.
    seen_quorum: (bool, Option<String>),
    seen_by_nodes: Option<NodeRowInputs>,
    /// The hashes of the tables that say what is left on a cordoned node.
    seen_by_cordoned: [u64; 5],
    /// The nodes whose row told of something that passes.
    eventful_nodes: BTreeSet<NodeId>,
    last_aged_node: Option<NodeId>,
}

/// What the row of every node tells of.
#[derive(Debug, Clone, PartialEq)]
struct NodeRowInputs {
    settings: ClusterSettings,
    voters: Vec<RaftId>,
    /// They can fence nobody.
    unseen: Vec<NodeId>,
    deleted_data: BTreeMap<NodeId, Arc<DeletedData>>,
    quorum: bool,
}

impl Default for ViewBuilder {
    fn default() -> Self {
        Self::with_aged_node_rows(AGED_NODE_ROWS)
    }
}

impl SlotInterest for ViewBuilder {
    fn is_same_report(one: &SlotReport, other: &SlotReport) -> bool {
        let mut both = one.instance.iter().zip(&other.instance);
        // How long it has run matters only to the advice after a restart.
        one.is_same_status(other)
            && both.all(|(one, other)| {
                (one.usage, &one.health_detail) == (other.usage, &other.health_detail)
                    && (one.restarts == 0 || one.phase_age == other.phase_age)
            })
    }

    /// These rows say how long ago something was.
    fn needs_attention(state: &State, _: &Observed, slot: &SlotId) -> bool {
        let has_ended_runs = state
            .runs
            .get(slot)
            .is_some_and(|runs| !runs.failing_nodes.is_empty() || state.finished_run(slot).is_some());
        has_ended_runs
            || state.data.get(slot).is_some_and(|data| !data.displaced.is_empty() || data.choice.is_some())
    }
}

impl ViewBuilder {
    /// With none, a small cluster is shown the way most of a large one is.
    pub(crate) fn with_aged_node_rows(aged_node_rows: usize) -> Self {
        Self {
            tracker: ChangeTracker::default(),
            granted: GrantedByNode::default(),
            rows: ViewRows::default(),
            aged_node_rows,
        }
    }

    /// See [`view`](super::view).
    pub fn next_view(&mut self, input: &ViewInput<'_>) -> ClusterView {
        let Self { tracker, granted, rows, aged_node_rows } = self;
        let state = input.state;
        let mut changes = tracker.find_changes::<Self>(state, input.observed, input.verdicts);
        changes.claiming_nodes.iter().for_each(|node| granted.recount_node(state, node));
        let mut sight = ViewContext::new(input, granted, tracker);
        let standing = quorum_status::quorum_status(&sight);
        sight.quorum_advice = quorum_status::advise_regaining_quorum(&sight, &standing);

        let quorum = (standing.quorum, sight.quorum_advice.clone());
        if rows.seen_quorum != quorum {
            rows.seen_quorum = quorum;
            changes.slots.extend(rows.by_slot.keys().cloned());
            changes.services.extend(rows.services.keys().cloned());
        }
        rows.update_changes(state);
        rows.update_registry(state);
        let assets = [state.configs.hash(), state.artifacts.hash()];
        if std::mem::replace(&mut rows.seen_assets, assets) != assets {
            changes.services.extend(state.assets_in_use().map(|(name, _)| name.clone()));
        }
        rows.data_tracker.add_outdated(&sight, &mut changes);
        rows.job_tracker.add_outdated(state, input.at, &mut changes.services);
        rows.update_operations(&sight, &mut changes);
        for slot in changes.slots.union(tracker.unsteady_slots()) {
            rows.update_slot(&sight, slot);
            changes.services.insert(slot.service.clone());
        }
        changes.services.iter().for_each(|name| rows.update_service(&sight, name, &standing));
        let mut outdated = rows.take_outdated_nodes(&sight, changes, &standing);
        outdated.extend(rows.take_nodes_to_age(state, *aged_node_rows));
        for node in outdated {
            let row = state.nodes.get(&node).map(|record| nodes::node_view(&sight, &node, record, &standing));
            set_row(&mut rows.nodes, input.previous.map(|view| &view.nodes), node, row);
        }
        super::complete_view(&sight, standing, rows)
    }
}

impl ViewRows {
    fn update_changes(&mut self, state: &State) {
        let tables = [state.operations.hash(), state.services.hash(), state.slots.hash()];
        let source = (state.events.last().cloned(), tables);
        if self.folded_from != source {
            self.folded_from = source;
            self.changes = list_changes(state);
        }
    }

    fn update_registry(&mut self, state: &State) {
        let before = std::mem::replace(&mut self.seen_sessions, state.sessions.clone());
        for group in state.sessions.changed_keys(&before).map(|id| &id.group).collect::<BTreeSet<_>>() {
            set_row(&mut self.sessions, None, group.clone(), session_group_view(state, group));
        }
    }

    /// Also adds the subjects of the operations that changed to `changes`: their rows name them.
    fn update_operations(&mut self, sight: &ViewContext<'_>, changes: &mut Changes) {
        let all = &sight.state.operations;
        let before = std::mem::replace(&mut self.seen_operations, all.clone());
        let mut outdated: BTreeSet<OperationId> = all.changed_keys(&before).copied().collect();
        // A rollout also changes with the others of its group, and with their windows.
        let rollouts =
            all.values().filter(|it| it.ended.is_none() && matches!(it.kind, OperationKind::Rollout(_)));
        changes.services.extend(sight.state.rollouts.changed_keys(&self.seen_rollouts).cloned());
        self.seen_rollouts = sight.state.rollouts.clone();
        for operation in
            outdated.iter().flat_map(|id| [before.get(id), all.get(id)]).flatten().chain(rollouts)
        {
            match &operation.kind {
                OperationKind::Migration(migration) => changes.slots.insert(migration.slot.clone()),
                OperationKind::Rollout(rollout) => changes.services.insert(rollout.service.clone()),
                OperationKind::Drain(drain) => changes.nodes.insert(drain.node.clone()),
                OperationKind::Fence(fence) => changes.nodes.insert(fence.node.clone()),
            };
        }
        let has_changed = !outdated.is_empty();
        let is_outdated = |operation: &Operation| match &operation.kind {
            _ if operation.ended.is_none() => true,
            OperationKind::Migration(migration) => migration.active_copy().is_some(),
            OperationKind::Rollout(rollout) => {
                changes.slots.range(slot_range(&rollout.service)).next().is_some()
            }
            // An ended drain counts its moves.
            OperationKind::Drain(_) => has_changed,
            OperationKind::Fence(fence) => changes.nodes.contains(&fence.node),
        };
        outdated.extend(all.iter().filter(|(_, operation)| is_outdated(operation)).map(|(id, _)| *id));
        for id in outdated {
            let row = all.get(&id).map(|operation| operations::operation_view(sight, id, operation));
            set_row(&mut self.operations, sight.input.previous.map(|view| &view.operations), id, row);
        }
    }

    fn update_data(&mut self, sight: &ViewContext<'_>, slot: &SlotId) -> Option<Arc<super::DataView>> {
        let row = self.data_tracker.build_row(sight, slot);
        if row.is_none() && self.data.is_empty() {
            return None;
        }
        let row = set_row(&mut self.data, sight.input.previous.map(|view| &view.data), slot.to_string(), row);
        self.data_tracker.keep_row(slot, row.clone());
        row
    }

    fn update_slot(&mut self, sight: &ViewContext<'_>, slot: &SlotId) {
        fn key_of(row: &InstanceView) -> &String {
            row.id.as_ref().unwrap_or(&row.slot)
        }
        let mut claimed =
            sight.state.slots.get(slot).map(|record| instances::slot_views(sight, slot, record));
        if let Some(data) = self.update_data(sight, slot) {
            for row in claimed.iter_mut().flatten() {
                row.displaced = !data.displaced.is_empty();
                data_advice::add_to_instance(sight, Arc::make_mut(&mut row.why), &data);
            }
        }
        let previous = sight.input.previous.map(|view| &view.instances);
        let rows = claimed.into_iter().flatten().chain(instances::unclaimed_views(sight, slot));
        let rows: Vec<Arc<InstanceView>> = rows
            .filter_map(|row| set_row(&mut self.instances, previous, key_of(&row).clone(), Some(row)))
            .collect();
        for old in self.by_slot.remove(slot).iter().flatten() {
            if !rows.iter().any(|row| key_of(row) == key_of(old)) {
                self.instances.remove(key_of(old));
            }
        }
        if !rows.is_empty() {
            self.by_slot.insert(slot.clone(), rows);
        }
    }

    fn update_service(&mut self, sight: &ViewContext<'_>, name: &ServiceName, standing: &QuorumStatus) {
        let instances: Vec<_> =
            self.by_slot.range(slot_range(name)).flat_map(|(_, rows)| rows).cloned().collect();
        let data = self.data_tracker.rows_of(name);
        let job = self.job_tracker.build_row(sight, name, &instances, &data);
        set_row(&mut self.jobs, sight.input.previous.map(|view| &view.jobs), name.clone(), job);
        let row = sight
            .state
            .services
            .get(name)
            .filter(|record| !record.is_job())
            .map(|record| services::service_view(sight, name, record, &instances, &data, standing));
        self.totals.replace_service(self.services.get(name).map(AsRef::as_ref), row.as_ref());
        set_row(&mut self.services, sight.input.previous.map(|view| &view.services), name.clone(), row);
    }

    fn take_outdated_nodes(
        &mut self,
        sight: &ViewContext<'_>,
        changes: Changes,
        standing: &QuorumStatus,
    ) -> BTreeSet<NodeId> {
        let (state, observed) = (sight.state, sight.input.observed);
        let inputs = Some(NodeRowInputs {
            settings: state.cluster.settings.clone(),
            voters: observed.raft.voters.clone(),
            unseen: sight
                .tracker
                .unsteady_nodes()
                .iter()
                .filter(|node| !sight.is_seen(node))
                .cloned()
                .collect(),
            deleted_data: observed.deleted_data.clone(),
            quorum: standing.quorum,
        });
        // Each row says which other nodes could fence its own.
        let mut is_all = !standing.quorum || !changes.nodes.is_empty() || inputs != self.seen_by_nodes;
        self.seen_by_nodes = inputs;
        let mut outdated = changes.claiming_nodes;
        for change in std::mem::replace(&mut self.seen_reports, observed.nodes.clone()).diff(&observed.nodes)
        {
            match change {
                DiffItem::Update { old: (_, old), new: (node, new) }
                    if old.report.fencing == new.report.fencing =>
                {
                    outdated.insert(node.clone());
                }
                DiffItem::Update { .. } | DiffItem::Add(..) | DiffItem::Remove(..) => is_all = true,
            }
        }
        outdated.extend(std::mem::replace(&mut self.eventful_nodes, find_eventful_nodes(sight, standing)));
        outdated.extend(self.eventful_nodes.iter().cloned().chain(changes.nodes));
        let tables = [
            state.operations.hash(),
            state.data.hash(),
            state.services.hash(),
            state.slots.hash(),
            state.runs.hash(),
        ];
        if std::mem::replace(&mut self.seen_by_cordoned, tables) != tables {
            outdated.extend(state.nodes.iter().filter(|(_, it)| it.cordoned).map(|(node, _)| node.clone()));
        }
        if is_all {
            outdated.extend(state.nodes.keys().cloned());
        }
        outdated
    }

    fn take_nodes_to_age(&mut self, state: &State, count: usize) -> Vec<NodeId> {
        let after = self.last_aged_node.take().map_or(Bound::Unbounded, Bound::Excluded);
        let in_turn =
            state.nodes.range((after, Bound::Unbounded)).map(|(node, _)| node).chain(state.nodes.keys());
        let nodes: Vec<NodeId> = in_turn.take(count).cloned().collect();
        self.last_aged_node = nodes.last().cloned();
        nodes
    }
}

/// The nodes whose row may change by time alone, or with the leader's report.
fn find_eventful_nodes(sight: &ViewContext<'_>, standing: &QuorumStatus) -> BTreeSet<NodeId> {
    let waiting = sight.input.waiting.keys().filter_map(|subject| match subject {
        Subject::Node(node) => Some(node),
        Subject::Slot(_) | Subject::Operation(_) => None,
    });
    let drained = sight.state.operations.values().filter_map(|operation| match &operation.kind {
        OperationKind::Drain(drain) if operation.ended.is_none() => Some(&drain.node),
        _ => None,
    });
    let troubled =
        sight.tracker.unsteady_nodes().iter().chain(waiting).chain(sight.blocking_nodes()).chain(drained);
    troubled.chain([sight.me()]).chain(&standing.leader).cloned().collect()
}

/// Sets or removes a row. One that is still the same stays, or is taken from the previous view: those who compare find
/// that out at once.
fn set_row<K: Ord + Clone, T: PartialEq>(
    rows: &mut OrdMap<K, Arc<T>>,
    previous: Option<&OrdMap<K, Arc<T>>>,
    key: K,
    row: Option<T>,
) -> Option<Arc<T>> {
    let Some(row) = row else {
        rows.remove(&key);
        return None;
    };
    let find_same = |rows: &OrdMap<K, Arc<T>>| rows.get(&key).filter(|old| ***old == row).cloned();
    if let Some(same) = find_same(rows) {
        return Some(same);
    }
    let row = previous.and_then(find_same).unwrap_or_else(|| Arc::new(row));
    rows.insert(key, row.clone());
    Some(row)
}
