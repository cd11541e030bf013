//! The invariants of State. After each entry they are checked for the slots that got a token, and in full in the
//! simulator and on request. Violations are reported, never repaired.

use std::collections::BTreeSet;

use quorate_model::ids::SlotId;

use super::{Claim, OperationKind, State};

impl State {
    /// Describes every violated invariant; empty if all hold.
    pub fn check_invariants(&self) -> Vec<String> {
        let mut violations: Vec<String> = self.slots.keys().flat_map(|slot| self.check_slot(slot)).collect();
        if !self.slots.is_consistent() {
            violations.push("the slots by node differ from the claims".to_owned());
        }
        violations.extend(self.check_nodes());
        violations.extend(self.check_operations());
        let unknown = self.runs.keys().filter(|slot| !self.services.contains_key(&slot.service));
        violations.extend(unknown.map(|slot| format!("runs are remembered of {slot}, which has no service")));
        let bytes: u64 = self.kv.iter().map(|(key, record)| (key.len() + record.value.len()) as u64).sum();
        if bytes != self.cluster.kv_bytes {
            violations.push(format!("keys and values take {bytes} bytes, counted {}", self.cluster.kv_bytes));
        }
        violations
    }

    /// Describes the invariants that one slot violates.
    pub fn check_slot(&self, id: &SlotId) -> Vec<String> {
        let Some(slot) = self.slots.get(id) else { return Vec::new() };
        let mut violations = Vec::new();
        let service = self.services.get(&id.service);
        if service.is_none() {
            violations.push(format!("slot {id} has no service"));
        }
        for claim in &slot.claims {
            if claim.token > self.current_token() {
                violations.push(format!("claim {id}@{} is of a later revision", claim.token));
            }
            if claim.stop.as_ref().is_some_and(|stop| stop.token <= claim.token) {
                violations.push(format!("the stop of {id}@{} is not above it", claim.token));
            }
            if !self.nodes.contains_key(&claim.node) {
                violations.push(format!("claim {id}@{} is of unknown node {}", claim.token, claim.node));
            }
        }
        if !slot.claims.is_sorted_by(|one, two| one.token < two.token) {
            violations.push(format!("claims of {id} are not in the order of their tokens"));
        }
        // An exclusive slot may still have several claims if they predate the service becoming exclusive, or were found
        // after a recovery.
        let epoch = self.cluster.recovery.as_ref().map_or(self.cluster.epoch, |recovery| recovery.epoch);
        let since = service.filter(|service| service.exclusive).map(|service| service.exclusive_since);
        let doubled = since.is_some_and(|since| {
            let granted_now = |claim: &Claim| {
                claim.token.epoch >= epoch && claim.token.revision == claim.since && claim.since > since
            };
            slot.claims.len() > 1 && slot.claims.iter().any(granted_now)
        });
        if doubled {
            let claims: Vec<String> =
                slot.claims.iter().map(|claim| format!("{} on {}", claim.token, claim.node)).collect();
            violations.push(format!(
                "exclusive slot {id} has {} claims: {}",
                claims.len(),
                claims.join(", ")
            ));
        }
        violations
    }

    fn check_nodes(&self) -> Vec<String> {
        let mut violations = Vec::new();
        let mut numbers = BTreeSet::new();
        let mut disks = BTreeSet::new();
        for (id, node) in self.nodes.iter() {
            if !numbers.insert(node.raft_id) {
                violations.push(format!("node {id} shares the number {} with another", node.raft_id));
            }
            if !disks.insert(&node.disk) {
                violations.push(format!("node {id} shares its disk with another"));
            }
            if node.raft_id.0 >= self.cluster.next_raft_id {
                violations.push(format!("node {id} has the number {} that is still to come", node.raft_id));
            }
        }
        violations
    }

    fn check_operations(&self) -> Vec<String> {
        let mut violations = Vec::new();
        let mut slots = BTreeSet::new();
        let mut fenced = BTreeSet::new();
        for (id, operation) in self.operations.iter().filter(|(_, operation)| operation.ended.is_none()) {
            let first = match &operation.kind {
                OperationKind::Migration(migration) => slots.insert(&migration.slot),
                OperationKind::Fence(fence) => fenced.insert(&fence.node),
                OperationKind::Drain(_) | OperationKind::Rollout(_) => true,
            };
            if !first {
                violations.push(format!(
                    "operation {id} ({}) runs beside another of the same",
                    operation.kind.describe()
                ));
            }
        }
        violations
    }
}
