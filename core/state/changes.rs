//! Finds what changed since the last look at State and the reports, and keeps the few slots and nodes that are not
//! steady. `plan` and `view` work through those, and leave all others alone.
//!
//! A node is steady while it is alive and heard, holds its lease, and its guard answers. A slot is steady while its one
//! instance is healthy on a steady node, or while nothing of it is wanted and nothing is there. Time alone changes
//! nothing about a steady slot.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{NodeId, ServiceName, SlotId};
use crate::job::{JobRun, RunKey};
use crate::observation::{NodeVerdict, Observed, ReceivedReport, SlotReport, SlotReports, Verdicts};
use crate::sorted::{SortedLookup, join_sorted};
use crate::state::{
    NodeRecord, RecordTable, ServiceRecord, SlotData, SlotRecord, SlotRuns, State, slot_range,
};

/// What was seen at the last look. It compares and is never told of a change, so none can be forgotten: any State may
/// follow any other.
#[derive(Debug, Clone, Default)]
pub struct ChangeTracker {
    nodes: RecordTable<NodeId, NodeRecord>,
    services: RecordTable<ServiceName, ServiceRecord>,
    slots: RecordTable<SlotId, SlotRecord>,
    runs: RecordTable<SlotId, SlotRuns>,
    data: RecordTable<SlotId, SlotData>,
    open_runs: RecordTable<RunKey, JobRun>,
    reports: BTreeMap<NodeId, SlotReports>,
    /// The nodes whose report names a slot, in order.
    reporters: BTreeMap<SlotId, Vec<NodeId>>,
    unsteady_nodes: BTreeSet<NodeId>,
    unsteady_slots: BTreeSet<SlotId>,
}

/// What differs from the last look.
#[derive(Debug, Default)]
pub struct Changes {
    /// Slots whose record, service, run, report or node changed.
    pub slots: BTreeSet<SlotId>,
    /// Services whose record changed.
    pub services: BTreeSet<ServiceName>,
    /// Nodes whose record changed, or that became steady or ceased to be.
    pub nodes: BTreeSet<NodeId>,
    /// Nodes with a claim that came, went or changed, or whose service did.
    pub claiming_nodes: BTreeSet<NodeId>,
}

/// What matters to the one who asks for changes.
pub trait SlotInterest {
    /// Are two reports of a slot alike to it? Never where they differ in status.
    fn is_same_report(one: &SlotReport, other: &SlotReport) -> bool;

    /// Must the caller look at this slot in every pass, even if it is steady? Asked only when the slot changes.
    fn needs_attention(state: &State, observed: &Observed, slot: &SlotId) -> bool;
}

impl ChangeTracker {
    /// Takes a new look.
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

    /// The nodes whose report names a slot, in order.
    pub fn reporters_of(&self, slot: &SlotId) -> &[NodeId] {
        self.reporters.get(slot).map_or(&[], Vec::as_slice)
    }

    fn compare_state(&mut self, state: &State, changes: &mut Changes) {
        changes.slots = state.slots.changed_keys(&self.slots).cloned().collect();
        changes.services = state.services.changed_keys(&self.services).cloned().collect();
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
        changes.slots.extend(state.runs.changed_keys(&self.runs).cloned());
        changes.slots.extend(state.data.changed_keys(&self.data).cloned());
        self.data = state.data.clone();
        self.services = state.services.clone();
        self.slots = RecordTable::clone(&state.slots);
        self.runs = state.runs.clone();
    }

    /// A job's slot is wanted by a run. Its own record may look the same with and without one, where a recovery gave a
    /// revision again.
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
        let (mut reports, mut verdicts) =
            (SortedLookup::new(&observed.nodes), SortedLookup::new(&verdicts.nodes));
        let is_node_steady = |record: &NodeRecord, heard: &ReceivedReport| {
            !record.is_lost()
                && observed.now.duration_since(heard.received_at) <= state.cluster.settings.terms.lease
                && heard.report.boot == record.boot
                && !heard.report.wants_rejoin
                && heard.report.guard.answering
        };
        let unsteady = state.nodes.iter().filter(|(node, record)| {
            !matches!(verdicts.advance_to(node), Some(NodeVerdict::Alive))
                || !reports.advance_to(node).is_some_and(|heard| is_node_steady(record, heard))
        });
        let unsteady: BTreeSet<NodeId> = unsteady.map(|(node, _)| node.clone()).collect();
        let turned = unsteady.symmetric_difference(&self.unsteady_nodes);
        changes.nodes = state.nodes.changed_keys(&self.nodes).chain(turned).cloned().collect();
        changes.slots.extend(changes.nodes.iter().flat_map(|node| state.slots.claimed_by(node)).cloned());
        (self.nodes, self.unsteady_nodes) = (state.nodes.clone(), unsteady);
    }

    fn compare_reports<I: SlotInterest>(&mut self, observed: &Observed, changes: &mut Changes) {
        let changed_reports = join_sorted(&self.reports, &observed.nodes).filter_map(|(node, old, heard)| {
            let new = heard.map(|heard| &heard.report.slots);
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
