//! Begins, ends and cancels operations. Their steps are in `operation_steps`.

use quorate_formats::events::{describe_result, describe_work};
use quorate_model::event_kinds::{OperationOutcome, OperationWork};
use quorate_model::fencing::FenceAction;
use quorate_model::ids::{NodeId, OperationId, SlotId};
use quorate_model::level::FeatureLevel;

use super::{CommandResult, EntryApplier, limits, not_found, refused, truncate_text};
use crate::event::Event;
use crate::{
    Act, DrainRecord, FencePhase, FenceRecord, MigrationPhase, MigrationRecord, NodeProof, Operation,
    OperationEnd, OperationKind, OperationResult, Rejection, Reply, RollbackValues, advise,
};

impl EntryApplier<'_> {
    pub(super) fn begin_operation(
        &mut self,
        kind: OperationKind,
        reason: String,
    ) -> Result<OperationId, Rejection> {
        let running = self.state.operations.values().filter(|operation| operation.ended.is_none()).count();
        if running >= limits::OPERATIONS {
            return Err(Rejection::Limit {
                what: "operations under way".to_owned(),
                limit: limits::OPERATIONS as u64,
                remedy: "wait for some to end, or cancel them".into(),
            });
        }
        let id = OperationId(self.state.cluster.next_operation.max(1));
        self.state.cluster.next_operation = id.0 + 1;
        let operation = Operation {
            kind,
            step: 0,
            by: self.requester_name(),
            reason: truncate_text(&reason, limits::TEXT_BYTES),
            begun_at: self.at,
            cancelling: false,
            ended: None,
            history: Vec::new(),
            changed: self.state.revision,
        };
        let what = operation.kind.describe();
        self.state.operations.insert(id, operation);
        self.emit_event(Event::OperationBegan { operation: id, what });
        Ok(id)
    }

    /// Ends an operation. When the last migration of a cancelled drain ends, the drain ends too.
    pub(super) fn end_operation(&mut self, id: OperationId, result: OperationResult) {
        let at = self.at;
        let well = matches!(result, OperationResult::Done);
        if let Some(OperationKind::Rollout(rollout)) =
            self.state.operations.get(&id).map(|it| it.kind.clone())
        {
            self.note_rollout_end(&rollout.service, well);
            if let OperationResult::Failed(because) = &result {
                self.fail_release(&rollout.service, because);
                self.confine_failed_version(&rollout.service, rollout.version);
            }
            if well {
                self.release_group_jobs(&rollout.service);
            }
        }
        self.abandon_data_move(id);
        let what = self.change_operation(id, |operation| {
            let what = format!("{}: {}", operation.kind.describe(), result.describe());
            operation.ended = Some(OperationEnd { at, result });
            (what, operation.kind.parent_drain())
        });
        let Some((what, parent)) = what else { return };
        self.emit_event(Event::OperationEnded { operation: id, what, well });
        self.forget_old_operations();
        if let Some(parent) = parent {
            self.end_cancelled_drain(parent);
        }
    }

    fn end_cancelled_drain(&mut self, id: OperationId) {
        let cancelling = |operation: &Operation| operation.cancelling && operation.ended.is_none();
        if self.state.operations.get(&id).is_some_and(cancelling)
            && self.running_drain_migrations(id).is_empty()
        {
            self.end_operation(id, OperationResult::Cancelled);
        }
    }

    /// Drops the oldest ended operations beyond the limit.
    fn forget_old_operations(&mut self) {
        let ended: Vec<OperationId> = self
            .state
            .operations
            .iter()
            .filter(|(_, operation)| operation.ended.is_some())
            .map(|(id, _)| *id)
            .collect();
        let surplus = ended.len().saturating_sub(limits::ENDED_OPERATIONS);
        for id in ended.into_iter().take(surplus) {
            self.state.operations.remove(&id);
        }
    }

    /// The running operations that match `wanted`.
    pub(super) fn running_operations(&self, wanted: impl Fn(&OperationKind) -> bool) -> Vec<OperationId> {
        let operations = self.state.operations.iter();
        operations
            .filter(|(_, operation)| operation.ended.is_none() && wanted(&operation.kind))
            .map(|(id, _)| *id)
            .collect()
    }

    fn running_drain_migrations(&self, drain: OperationId) -> Vec<OperationId> {
        self.running_operations(|kind| kind.parent_drain() == Some(drain))
    }

    pub(super) fn change_operation<R>(
        &mut self,
        id: OperationId,
        change: impl FnOnce(&mut Operation) -> R,
    ) -> Option<R> {
        let revision = self.state.revision;
        self.state.operations.update(&id, |operation| {
            operation.changed = revision;
            change(operation)
        })
    }

    /// Returns the operation, or a refusal if it has ended.
    pub(super) fn require_running_operation(&self, id: OperationId) -> Result<&Operation, Rejection> {
        let operation = self.state.operations.get(&id).ok_or_else(|| not_found("operation", id))?;
        match &operation.ended {
            None => Ok(operation),
            Some(end) => {
                Err(refused(format!("operation {id} has ended: {}", end.result.describe()), "begin another"))
            }
        }
    }

    pub(super) fn running_drain(&self, node: &NodeId) -> Option<OperationId> {
        let of_node = |kind: &OperationKind| match kind {
            OperationKind::Drain(drain) => &drain.node == node,
            OperationKind::Migration(_) | OperationKind::Rollout(_) | OperationKind::Fence(_) => false,
        };
        self.running_operations(of_node).first().copied()
    }

    pub(super) fn drain_node(&mut self, node: &NodeId, max_in_flight: u32) -> CommandResult {
        let record = self.require_node(node)?;
        if let Some(running) = self.running_drain(node) {
            return Ok(Reply::Began(running));
        }
        if record.is_lost() {
            return Err(refused(
                format!("{node} is lost: nothing can be moved from it"),
                advise!(
                    "fence {node}, or attest that it is dead, and its services start elsewhere",
                    fence = Act::Fence(node.clone()),
                    attest = Act::Attest(node.clone())
                ),
            ));
        }
        if max_in_flight == 0 || max_in_flight > limits::DRAIN_IN_FLIGHT {
            let because = format!("{max_in_flight} moves at a time are not possible");
            return Err(refused(because, format!("use 1 to {}", limits::DRAIN_IN_FLIGHT)));
        }
        let is_unclaimed = |slot: &&SlotId| {
            self.state.slots.get(slot).is_none_or(|it| it.claims.iter().all(|claim| claim.node != *node))
        };
        let idle_data = self.state.list_movable_data(node).into_iter().filter(is_unclaimed).count();
        let drain = DrainRecord {
            node: node.clone(),
            max_in_flight,
            total: (self
                .state
                .claims_on_node(node)
                .filter(|(slot, _)| self.state.moves_by_itself(slot))
                .count()
                + idle_data) as u32,
            was_cordoned: record.cordoned,
        };
        let id = self.begin_operation(OperationKind::Drain(drain), String::new())?;
        self.set_cordon(node, true);
        Ok(Reply::Began(id))
    }

    pub(super) fn uncordon_node(&mut self, node: &NodeId) -> CommandResult {
        let is_leaving_alive = self.state.nodes.get(node).is_some_and(|it| it.leaving && !it.is_lost());
        let may_stay = self.state.find_failed_leave(node).is_some()
            || (is_leaving_alive && self.state.level >= FeatureLevel::V0_14);
        // A node with claims is still a member of Raft, so nothing else has to be undone.
        if may_stay && self.state.claims_on_node(node).next().is_some() {
            self.change_node(node, |record| record.leaving = false);
        }
        let record = self.require_node(node)?;
        if record.leaving {
            return Err(refused(format!("{node} is leaving"), "let it go, and admit it again"));
        }
        let drain = self.running_drain(node);
        if !record.cordoned && drain.is_none() {
            return Ok(Reply::Unchanged);
        }
        if let Some(drain) = drain {
            self.cancel_drain(drain);
        }
        self.set_cordon(node, false);
        Ok(Reply::Accepted)
    }

    /// Cancels a drain and those of its migrations that have made no grant yet. The other migrations run to completion.
    pub(super) fn cancel_drain(&mut self, id: OperationId) {
        self.change_operation(id, |operation| operation.cancelling = true);
        for child in self.running_drain_migrations(id) {
            let has_granted =
                self.state.operations.get(&child).is_some_and(|operation| match &operation.kind {
                    OperationKind::Migration(migration) => migration.granted.is_some(),
                    OperationKind::Drain(_) | OperationKind::Rollout(_) | OperationKind::Fence(_) => false,
                });
            if !has_granted {
                self.cancel_migration(child);
            }
        }
        self.end_cancelled_drain(id);
    }

    /// Before the switchover, a migration ends at once; afterwards it rolls back step by step. A live migration never
    /// ends at once, because only the target can report whether the machine has already left the source.
    fn cancel_migration(&mut self, id: OperationId) {
        let Some(operation) = self.state.operations.get(&id) else { return };
        let OperationKind::Migration(migration) = &operation.kind else { return };
        if migration.phase < MigrationPhase::Switchover && migration.live.is_none() {
            self.end_operation(id, OperationResult::Cancelled);
        } else {
            self.change_operation(id, |operation| operation.cancelling = true);
        }
    }

    pub(super) fn fence_node(&mut self, node: &NodeId, reason: &str) -> CommandResult {
        let record = self.require_node(node)?;
        if record.facts.fencing.is_empty() {
            return Err(refused(
                format!("{node} has no fence method"),
                advise!(
                    "configure fencing.methods on {node}, or switch it off by hand and attest that it is dead",
                    attest = Act::Attest(node.clone())
                ),
            ));
        }
        let of_node = |kind: &OperationKind| match kind {
            OperationKind::Fence(fence) => &fence.node == node,
            OperationKind::Drain(_) | OperationKind::Migration(_) | OperationKind::Rollout(_) => false,
        };
        if let Some(running) = self.running_operations(of_node).first() {
            return Err(refused(
                format!("operation {running} fences {node} already"),
                advise!("wait for it, or cancel operation {running}", cancel = Act::Cancel(*running)),
            ));
        }
        if let Some(proof) = record.proof() {
            let because = proof.describe(node);
            return Err(refused(format!("{node} cannot act already: {because}"), "nothing is left to do"));
        }
        // Only an operator may fence a node that is not lost. The planner's reason ended when the node rejoined.
        if !record.is_lost() && self.operator.is_none() {
            return Err(refused(format!("{node} is not lost any more"), "look again"));
        }
        let alive = |(other, record): (&NodeId, &crate::NodeRecord)| other != node && !record.is_lost();
        if !record.is_lost() && !self.state.log_keepers().any(alive) {
            return Err(refused(format!("{node} is the last node alive"), "let another node join first"));
        }
        let fence = FenceRecord {
            node: node.clone(),
            lease_epoch: record.lease_epoch,
            forced: self.operator.is_some(),
            phase: FencePhase::Requested,
            by_node: None,
            attempt: 0,
            level: 0,
            method: 0,
            output: String::new(),
        };
        self.begin_operation(OperationKind::Fence(fence), reason.to_owned()).map(Reply::Began)
    }

    /// The fence operation that an operator forced; it continues even if its target is heard.
    pub(super) fn forced_fence(&self, node: &NodeId) -> Option<OperationId> {
        let of_node = |kind: &OperationKind| match kind {
            OperationKind::Fence(fence) => {
                fence.forced && &fence.node == node && fence.phase != FencePhase::Proven
            }
            OperationKind::Drain(_) | OperationKind::Migration(_) | OperationKind::Rollout(_) => false,
        };
        self.running_operations(of_node).first().copied()
    }

    /// Ends the fencing operations against a node, for example because the node is back.
    pub(super) fn release_fences(&mut self, node: &NodeId, why: &str) {
        let of_node = |kind: &OperationKind| match kind {
            OperationKind::Fence(fence) => &fence.node == node,
            OperationKind::Drain(_) | OperationKind::Migration(_) | OperationKind::Rollout(_) => false,
        };
        let proven = |operation: &Operation| matches!(&operation.kind, OperationKind::Fence(fence) if fence.phase == FencePhase::Proven);
        for id in self.running_operations(of_node) {
            // A proven fencing only had to power the node on again, so it counts as done.
            if self.state.operations.get(&id).is_some_and(proven) {
                self.end_operation(id, OperationResult::Done);
            } else {
                self.set_fence_phase(id, FencePhase::Released);
                self.end_operation(id, OperationResult::Released(why.to_owned()));
            }
        }
    }

    pub(super) fn set_fence_phase(&mut self, id: OperationId, phase: FencePhase) {
        self.change_operation(id, |operation| {
            if let OperationKind::Fence(fence) = &mut operation.kind {
                fence.phase = phase;
            }
        });
    }

    /// Records the proof that a fenced node is off. The operation continues only if the level has to power the node on.
    pub(super) fn commit_fence_proof(&mut self, id: OperationId, fence: &FenceRecord) {
        let proof = NodeProof::Fenced { operation: id, revision: self.state.revision };
        self.set_proof(&fence.node, proof);
        self.set_fence_phase(id, FencePhase::Proven);
        let levels = self.state.nodes.get(&fence.node).map(|record| &record.facts.fencing);
        let level = levels.and_then(|levels| levels.get(fence.level as usize));
        if level.is_some_and(|level| level.iter().any(|method| method.action == FenceAction::Reboot)) {
            self.change_operation(id, |operation| {
                if let OperationKind::Fence(fence) = &mut operation.kind {
                    fence.method = 0;
                }
            });
        } else {
            self.end_operation(id, OperationResult::Done);
        }
    }

    /// Completes the drain of a node that is being removed.
    pub(super) fn finish_drain_of_removed(&mut self, node: &NodeId) {
        if let Some(drain) = self.running_drain(node) {
            self.end_operation(drain, OperationResult::Done);
        }
    }

    pub(super) fn cancel_operation(&mut self, id: OperationId) -> CommandResult {
        let operation = self.require_running_operation(id)?.clone();
        if operation.cancelling {
            return Ok(Reply::Unchanged);
        }
        match &operation.kind {
            OperationKind::Drain(drain) => {
                self.cancel_drain(id);
                let leaving = self.state.nodes.get(&drain.node).is_some_and(|node| node.leaving);
                if !drain.was_cordoned && !leaving {
                    self.set_cordon(&drain.node, false);
                }
                Ok(Reply::Accepted)
            }
            OperationKind::Migration(migration) if migration.phase == MigrationPhase::RollingBack => {
                Err(refused(format!("operation {id} is rolling back already"), "wait for its end"))
            }
            OperationKind::Migration(migration) if migration.has_left_source() => Err(refused(
                format!("{} has left {} already, and goes on where it is", migration.slot, migration.source),
                format!("wait for the end of operation {id}, then migrate it back"),
            )),
            OperationKind::Migration(_) => {
                self.cancel_migration(id);
                Ok(Reply::Accepted)
            }
            OperationKind::Rollout(rollout) if self.state.rollouts.contains_key(&rollout.service) => {
                match self.state.find_undone_project(&rollout.service).cloned() {
                    Some(project) => self.roll_back_project(&project, None, RollbackValues::Today),
                    None => self.undo_rollout(&rollout.service, "cancelled"),
                }
            }
            OperationKind::Rollout(rollout) => self.roll_back_service(&rollout.service, rollout.version),
            // The node is already off, so cancelling only skips powering it on again.
            OperationKind::Fence(fence) if fence.phase == FencePhase::Proven => {
                self.end_operation(id, OperationResult::Done);
                Ok(Reply::Accepted)
            }
            OperationKind::Fence(fence) if fence.by_node.is_none() => {
                self.set_fence_phase(id, FencePhase::Released);
                self.end_operation(id, OperationResult::Cancelled);
                Ok(Reply::Accepted)
            }
            // An attempt in progress cannot be recalled, so its outcome ends the operation.
            OperationKind::Fence(_) => {
                self.change_operation(id, |operation| operation.cancelling = true);
                Ok(Reply::Accepted)
            }
        }
    }

    /// Deploys the version that the rollout was replacing. Instances that were not replaced yet stay untouched.
    fn roll_back_service(
        &mut self,
        service: &quorate_model::ids::ServiceName,
        version: quorate_model::ids::Version,
    ) -> CommandResult {
        let record = self.require_service(service)?;
        let Some(older) = record.versions.iter().find(|known| known.version < version).cloned() else {
            return Err(refused(
                format!("no older version of {service} is remembered"),
                "deploy the spec that is wanted",
            ));
        };
        if older.spec == record.spec {
            return Err(refused(
                format!("{service} is being restarted with the same spec; there is nothing to go back to"),
                "wait for its end",
            ));
        }
        self.deploy_service(&older.spec)
    }
}

impl OperationKind {
    pub fn parent_drain(&self) -> Option<OperationId> {
        match self {
            OperationKind::Migration(migration) => migration.parent,
            OperationKind::Drain(_) | OperationKind::Rollout(_) | OperationKind::Fence(_) => None,
        }
    }

    /// Describes the operation for operators.
    pub fn describe(&self) -> String {
        match self {
            OperationKind::Drain(drain) => describe_work(OperationWork::Drain, &drain.node),
            OperationKind::Migration(migration) => {
                let MigrationRecord { slot, source, .. } = migration;
                let work =
                    if migration.moves_only_data() { OperationWork::DataMove } else { OperationWork::Move };
                let moving = describe_work(work, slot);
                match migration.target.as_ref().or(migration.wanted_target.as_ref()) {
                    Some(target) => format!("{moving} from {source} to {target}"),
                    None => format!("{moving} from {source}"),
                }
            }
            OperationKind::Rollout(rollout) => {
                let work = describe_work(OperationWork::Rollout, &rollout.service);
                format!("{work} to version {}", rollout.version)
            }
            OperationKind::Fence(fence) => describe_work(OperationWork::Fencing, &fence.node),
        }
    }
}

impl OperationResult {
    /// The outcome, and the reason if there is one.
    pub fn outcome(&self) -> (OperationOutcome, Option<&str>) {
        match self {
            OperationResult::Done => (OperationOutcome::Done, None),
            OperationResult::RolledBack(why) => (OperationOutcome::RolledBack, Some(why.as_str())),
            OperationResult::Failed(why) => (OperationOutcome::Failed, Some(why.as_str())),
            OperationResult::Cancelled => (OperationOutcome::Cancelled, None),
            OperationResult::Released(why) => (OperationOutcome::Released, Some(why.as_str())),
        }
    }

    /// Describes the result, for operators and in JSON.
    pub fn describe(&self) -> String {
        let (outcome, why) = self.outcome();
        describe_result(outcome, why)
    }
}
