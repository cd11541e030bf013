//! Finds what changed in State and the reports since the last call, and tracks the few slots and nodes that are not
//! steady. `plan` and `view` process only those.
//!
//! A node is steady while it is alive, reports, holds its lease, and its guard answers. A slot is steady while its only
//! instance is healthy on a steady node, or while it is unwanted and has no claim or instance. The passage of time
//! alone changes nothing about a steady slot.
//!
//! Changes are found by comparing two States, which share everything that is unchanged. So `apply` does not announce
//! changes, and cannot forget to announce one.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::job::{JobRun, RunKey};
use quorate_model::observation::{NodeVerdict, Observed, ReceivedReport, SlotReport, SlotReports, Verdicts};
use quorate_model::sorted::{SortedLookup, join_sorted};

use crate::{NodeRecord, RecordTable, ServiceRecord, SlotData, SlotRecord, SlotRuns, State, slot_range};

/// A snapshot from the last call. Changes are found by comparison instead of notification, so none can be missed, and
/// any State may follow any other.
#[derive(Debug, Clone, Default)]
pub struct ChangeTracker {
    nodes: RecordTable<NodeId, NodeRecord>,
    services: RecordTable<ServiceName, ServiceRecord>,
    slots: RecordTable<SlotId, SlotRecord>,
    rollouts: RecordTable<ServiceName, crate::RolloutProgress>,
    runs: RecordTable<SlotId, SlotRuns>,
    data: RecordTable<SlotId, SlotData>,
    copy_trust: RecordTable<SlotId, crate::CopyTrust>,
    copy_histories: RecordTable<SlotId, crate::CopyHistory>,
    database_versions: RecordTable<ServiceName, crate::DatabaseVersions>,
    patience: RecordTable<SlotId, crate::SlotPatience>,
    open_runs: RecordTable<RunKey, JobRun>,
    node_slots: RecordTable<ServiceName, crate::NodeSlots>,
    reports: BTreeMap<NodeId, SlotReports>,
    /// The nodes whose report mentions each slot, sorted by id.
    reporters: BTreeMap<SlotId, Vec<NodeId>>,
    unsteady_nodes: BTreeSet<NodeId>,
    unsteady_slots: BTreeSet<SlotId>,
}

/// The differences from the last call.
#[derive(Debug, Default)]
pub struct Changes {
    /// Slots whose record, service, run, report or node changed.
    pub slots: BTreeSet<SlotId>,
    /// Services whose record changed.
    pub services: BTreeSet<ServiceName>,
    /// Nodes whose record changed, or that became steady or ceased to be.
    pub nodes: BTreeSet<NodeId>,
    /// Nodes with a claim that was added, removed or changed, or whose service changed.
    pub claiming_nodes: BTreeSet<NodeId>,
}

/// Defines which changes matter to a user of the tracker.
pub trait SlotInterest {
    /// True if the caller treats two reports of a slot as equal. Must be false if their status differs.
    fn is_same_report(one: &SlotReport, other: &SlotReport) -> bool;

    /// True if the caller must process this slot in every pass, even if it is steady. Called only when the slot
    /// changes.
    fn needs_attention(state: &State, observed: &Observed, slot: &SlotId) -> bool;
}

impl ChangeTracker {
    /// Compares with the last call, updates the sets of unsteady slots and nodes, and returns the changes.
    pub fn find_changes<I: SlotInterest>(
        &mut self,
        state: &State,
        observed: &Observed,
        verdicts: &Verdicts,
    ) -> Changes {
        let mut changes = Changes::default();
        self.compare_state(state, &mut changes);
        self.compare_open_runs(state, &mut changes);
        self.compare_nodes(state, observed, verdicts, &mut changes);
        add_related_slots(state, &mut changes);
        self.compare_reports::<I>(observed, &mut changes);
        for slot in &changes.slots {
            if self.is_slot_steady(state, observed, slot) && !I::needs_attention(state, observed, slot) {
                self.unsteady_slots.remove(slot);
            } else {
                self.unsteady_slots.insert(slot.clone());
            }
        }
        changes
    }

    /// The slots that are not steady, or need attention.
    pub fn unsteady_slots(&self) -> &BTreeSet<SlotId> {
        &self.unsteady_slots
    }

    /// The nodes of State that are not steady.
    pub fn unsteady_nodes(&self) -> &BTreeSet<NodeId> {
        &self.unsteady_nodes
    }

    /// The nodes whose report mentions the slot, sorted by id.
    pub fn reporters_of(&self, slot: &SlotId) -> &[NodeId] {
        self.reporters.get(slot).map_or(&[], Vec::as_slice)
    }

    fn compare_state(&mut self, state: &State, changes: &mut Changes) {
        changes.slots = state.slots.changed_keys(&self.slots).cloned().collect();
        changes.services = state.services.changed_keys(&self.services).cloned().collect();
        changes.services.extend(state.node_slots.changed_keys(&self.node_slots).cloned());
        self.node_slots = state.node_slots.clone();
        for name in &changes.services {
            let recorded = state.slots.range(slot_range(name)).map(|(slot, _)| slot);
            changes.slots.extend(recorded.chain(self.unsteady_slots.range(slot_range(name))).cloned());
        }
        for slot in &changes.slots {
            let records = [self.slots.get(slot), state.slots.get(slot)].into_iter().flatten();
            changes
                .claiming_nodes
                .extend(records.flat_map(|record| &record.claims).map(|claim| claim.node.clone()));
        }
        let rolling = state.rollouts.changed_keys(&self.rollouts);
        changes.slots.extend(rolling.filter_map(|name| state.spare_slot(state.services.get(name)?)));
        self.rollouts = state.rollouts.clone();
        changes.slots.extend(state.runs.changed_keys(&self.runs).cloned());
        changes.slots.extend(state.data.changed_keys(&self.data).cloned());
        self.data = state.data.clone();
        changes.slots.extend(state.copy_trust.changed_keys(&self.copy_trust).cloned());
        self.copy_trust = state.copy_trust.clone();
        changes.slots.extend(state.copy_histories.changed_keys(&self.copy_histories).cloned());
        self.copy_histories = state.copy_histories.clone();
        let exchanged = state.database_versions.changed_keys(&self.database_versions);
        changes.slots.extend(exchanged.map(ServiceName::first_slot));
        self.database_versions = state.database_versions.clone();
        changes.slots.extend(state.patience.changed_keys(&self.patience).cloned());
        self.patience = state.patience.clone();
        self.services = state.services.clone();
        self.slots = RecordTable::clone(&state.slots);
        self.runs = state.runs.clone();
    }

    /// A run decides whether a job's slot is wanted. Comparing slot records is not enough: after a recovery reuses a
    /// revision, a record may look the same with and without the run.
    fn compare_open_runs(&mut self, state: &State, changes: &mut Changes) {
        let before = std::mem::replace(&mut self.open_runs, state.open_runs.clone());
        for key in state.open_runs.changed_keys(&before) {
            let [old, new] = [before.get(key), state.open_runs.get(key)]
                .map(|run| run.into_iter().flat_map(|run| run.slot_ordinals().zip(&run.shards)))
                .map(BTreeMap::from_iter);
            let changed = join_sorted(&old, &new).filter(|(_, old, new)| old != new);
            changes
                .slots
                .extend(changed.map(|(ordinal, ..)| SlotId { service: key.job.clone(), ordinal: *ordinal }));
        }
    }

    fn compare_nodes(
        &mut self,
        state: &State,
        observed: &Observed,
        verdicts: &Verdicts,
        changes: &mut Changes,
    ) {
        let mut reports = SortedLookup::new(&observed.nodes);
        let mut verdicts = SortedLookup::new(&verdicts.nodes);
        let is_node_steady = |record: &NodeRecord, received: &ReceivedReport| {
            !record.is_lost()
                && observed.now.duration_since(received.received_at) <= state.cluster.settings.terms.lease
                && received.report.boot == record.boot
                && !received.report.wants_rejoin
                && received.report.guard.answering
        };
        let unsteady = state.nodes.iter().filter(|(node, record)| {
            !matches!(verdicts.advance_to(node), Some(NodeVerdict::Alive))
                || !reports.advance_to(node).is_some_and(|received| is_node_steady(record, received))
        });
        let unsteady: BTreeSet<NodeId> = unsteady.map(|(node, _)| node.clone()).collect();
        let steadiness_changed = unsteady.symmetric_difference(&self.unsteady_nodes);
        changes.nodes = state.nodes.changed_keys(&self.nodes).chain(steadiness_changed).cloned().collect();
        changes.slots.extend(changes.nodes.iter().flat_map(|node| state.slots.claimed_by(node)).cloned());
        (self.nodes, self.unsteady_nodes) = (state.nodes.clone(), unsteady);
    }

    fn compare_reports<I: SlotInterest>(&mut self, observed: &Observed, changes: &mut Changes) {
        let changed_reports =
            join_sorted(&self.reports, &observed.nodes).filter_map(|(node, old, received)| {
                let new = received.map(|received| &received.report.slots);
                (!old.zip(new).is_some_and(|(old, new)| old.is_shared_with(new)))
                    .then(|| (node.clone(), new.cloned()))
            });
        let changed_reports: Vec<_> = changed_reports.collect();
        for (node, new) in changed_reports {
            let old = match &new {
                Some(new) => self.reports.insert(node.clone(), new.clone()),
                None => self.reports.remove(&node),
            };
            for (slot, old, new) in join_sorted(old.iter().flatten(), new.iter().flatten()) {
                match old.zip(new) {
                    Some((old, new)) if I::is_same_report(old, new) => continue,
                    Some(_) => {}
                    None => self.set_reporter(slot, &node, new.is_some()),
                }
                changes.slots.insert(slot.clone());
            }
        }
    }

    fn set_reporter(&mut self, slot: &SlotId, node: &NodeId, is_reporting: bool) {
        let nodes = self.reporters.entry(slot.clone()).or_default();
        nodes.retain(|other| other != node);
        if is_reporting {
            nodes.insert(nodes.partition_point(|other| other < node), node.clone());
        } else if nodes.is_empty() {
            self.reporters.remove(slot);
        }
    }

    fn is_slot_steady(&self, state: &State, observed: &Observed, slot: &SlotId) -> bool {
        let mut running = self.reporters_of(slot).iter().filter_map(|node| {
            let instance = observed.nodes.get(node)?.report.slots.get(slot)?.instance.as_ref()?;
            instance.phase.may_run().then_some((node, instance))
        });
        let claims = state.slots.get(slot).map_or(&[][..], |record| &record.claims);
        match (claims, running.next(), running.next()) {
            ([], None, _) => !state.is_slot_wanted(slot),
            ([claim], Some((node, instance)), None) => {
                let is_its_node =
                    |record: &NodeRecord| record.boot == claim.boot && record.raft_id == claim.raft_id;
                (node, instance.id.token) == (&claim.node, claim.token)
                    && instance.is_healthy()
                    && claim.stop.is_none()
                    && !self.unsteady_nodes.contains(node)
                    && state.nodes.get(node).is_some_and(is_its_node)
                    && state.is_slot_wanted(slot)
            }
            _ => false,
        }
    }
}

/// Adds the slots that a change affects through a relation: those that are bound to a changed node, and those of the
/// services that name a changed service.
fn add_related_slots(state: &State, changes: &mut Changes) {
    if !changes.nodes.is_empty() || !changes.claiming_nodes.is_empty() {
        for (name, bound) in state.node_slots.iter() {
            let is_affected = |node: &NodeId| {
                changes.nodes.contains(node)
                    || (changes.claiming_nodes.contains(node)
                        && state.nodes.get(node).is_some_and(|it| it.cordoned))
            };
            let affected = bound.iter().filter(|(_, node)| is_affected(node));
            changes
                .slots
                .extend(affected.map(|(ordinal, _)| SlotId { service: name.clone(), ordinal: *ordinal }));
        }
    }
    if !state.referrers.is_empty() {
        let mut changed: Vec<&ServiceName> = changes.slots.iter().map(|slot| &slot.service).collect();
        changed.dedup();
        let referrers: BTreeSet<&ServiceName> =
            changed.into_iter().filter_map(|name| state.referrers.get(name)).flatten().collect();
        changes.slots.extend(
            referrers.into_iter().flat_map(|name| state.claims_of(name)).map(|(slot, _)| slot.clone()),
        );
    }
}
