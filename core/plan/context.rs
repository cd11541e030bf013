//! The context of one pass of the planner: its inputs, sums that are needed often, and the plan so far. It answers
//! questions such as whether a node is heard or an instance may be stopped, and decides nothing.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::changes::ChangeTracker;
use crate::command::{Command, OperationStep};
use crate::ids::{NodeId, OperationId, ServiceName, SlotId, Token};
use crate::observation::{InstancePhase, InstanceReport, NodeVerdict, Observed, ReceivedReport, Verdicts};
use crate::plan::capacity::{ClaimedCapacity, ReservedCapacity};
use crate::plan::ranking::NodeRankings;
use crate::plan_report::{Plan, Refusal, Subject, WaitCause, Waiting};
use crate::state::{
    Claim, FencePhase, FenceRecord, MigrationPhase, MigrationRecord, NodeRecord, Operation, OperationKind,
    ServiceRecord, SlotRecord, State, slot_range,
};
use crate::units::Millis;

/// What a pass looks at.
#[derive(Clone, Copy)]
pub(super) enum PlanScope<'a> {
    /// These slots, which are all there are, and every node: it takes no shortcut.
    Full(&'a BTreeSet<SlotId>),
    /// What is not steady.
    Unsteady(&'a ChangeTracker),
}

/// One pass of the planner.
pub(super) struct PlanContext<'a> {
    pub state: &'a State,
    pub observed: &'a Observed,
    pub verdicts: &'a Verdicts,
    scope: PlanScope<'a>,
    /// Filled as placement asks for them.
    pub rankings: RefCell<NodeRankings<'a>>,
    /// What is free on each node, with this pass's own grants counted.
    pub reserved: ReservedCapacity<'a>,
    /// Slots that a running migration is moving.
    pub migrations: BTreeMap<SlotId, OperationId>,
    /// Slots for which this pass begins a migration.
    pub planned_moves: BTreeSet<SlotId>,
    /// Running fencings by target.
    pub fences: BTreeMap<NodeId, OperationId>,
    /// Slots whose instance this pass stops: they count as unavailable from here on.
    pub interrupted: BTreeSet<SlotId>,
    /// Claims that this pass ends: nothing more is asked of them.
    pub ending: BTreeSet<(SlotId, Token)>,
    /// Claims that this pass tells to stop. By token: another instance of the slot may be elsewhere, and stay.
    stopping: BTreeSet<(SlotId, Token)>,
    /// Slots of which this pass finds that their work has ended.
    pub finished: BTreeSet<SlotId>,
    /// Slots of which this pass finds newer data than State knows.
    pub discovered: BTreeSet<SlotId>,
    /// Nodes that this pass lets back in.
    pub rejoining: BTreeSet<NodeId>,
    /// Slots that got a token in this pass: there is one grant or stop for each slot and pass.
    reserved_tokens: BTreeSet<SlotId>,
    /// Where this pass grants a slot.
    pub grants: BTreeMap<SlotId, NodeId>,
    /// Why no node takes a slot.
    pub refusals: BTreeMap<SlotId, Arc<[(NodeId, Refusal)]>>,
    /// Proposed after all else.
    pub rollbacks: Vec<Command>,
    pub plan: Plan,
}

impl<'a> PlanContext<'a> {
    pub fn new(
        state: &'a State,
        observed: &'a Observed,
        verdicts: &'a Verdicts,
        scope: PlanScope<'a>,
        claimed: &'a ClaimedCapacity,
    ) -> Self {
        let mut moving = BTreeMap::new();
        let mut fencing = BTreeMap::new();
        for (id, operation) in state.operations.iter().filter(|(_, operation)| operation.ended.is_none()) {
            match &operation.kind {
                OperationKind::Migration(migration) => {
                    moving.insert(migration.slot.clone(), *id);
                }
                OperationKind::Fence(fence) => {
                    fencing.insert(fence.node.clone(), *id);
                }
                OperationKind::Drain(_) | OperationKind::Rollout(_) => {}
            }
        }
        Self {
            state,
            observed,
            verdicts,
            scope,
            rankings: RefCell::default(),
            reserved: ReservedCapacity::new(state, claimed),
            migrations: moving,
            planned_moves: BTreeSet::new(),
            fences: fencing,
            interrupted: BTreeSet::new(),
            ending: BTreeSet::new(),
            stopping: BTreeSet::new(),
            finished: BTreeSet::new(),
            discovered: BTreeSet::new(),
            rejoining: BTreeSet::new(),
            reserved_tokens: BTreeSet::new(),
            grants: BTreeMap::new(),
            refusals: BTreeMap::new(),
            rollbacks: Vec::new(),
            plan: Plan { revision: state.revision, ..Plan::default() },
        }
    }

    pub fn is_full_pass(&self) -> bool {
        matches!(self.scope, PlanScope::Full(_))
    }

    /// The slots about which there may be something to decide or to explain.
    pub fn open_slots(&self) -> &'a BTreeSet<SlotId> {
        match self.scope {
            PlanScope::Full(all) => all,
            PlanScope::Unsteady(tracker) => tracker.unsteady_slots(),
        }
    }

    /// The same, with their records.
    pub fn open_records(&self) -> impl Iterator<Item = (&'a SlotId, &'a SlotRecord)> + use<'a> {
        let state = self.state;
        self.open_slots().iter().filter_map(|slot| Some((slot, state.slots.get(slot)?)))
    }

    /// Is the node known to be alive, heard in its boot and in possession of its lease?
    pub fn is_known_steady(&self, node: &NodeId) -> bool {
        matches!(self.scope, PlanScope::Unsteady(tracker) if !tracker.unsteady_nodes().contains(node))
    }

    /// The nodes whose report may name a slot, in order.
    pub fn possible_reporters(&self, slot: &SlotId) -> Vec<&'a NodeId> {
        match self.scope {
            PlanScope::Full(_) => self.observed.nodes.keys().collect(),
            PlanScope::Unsteady(tracker) => tracker.reporters_of(slot).iter().collect(),
        }
    }

    pub fn push_command(&mut self, command: Command) {
        if let Command::StopClaim { slot, token, .. } = &command {
            self.stopping.insert((slot.clone(), *token));
        }
        self.plan.commands.push(command);
    }

    /// Is this claim ended by this pass?
    pub fn is_ending(&self, slot: &SlotId, claim: &Claim) -> bool {
        self.ending.contains(&(slot.clone(), claim.token))
    }

    /// Is this claim told to stop, by State or by this pass?
    pub fn is_stopping(&self, slot: &SlotId, claim: &Claim) -> bool {
        claim.stop.is_some() || self.stopping.contains(&(slot.clone(), claim.token))
    }

    /// Reserves the one token that a slot may get in a pass. False if it is used up: then the next pass decides.
    pub fn reserve_token(&mut self, slot: &SlotId) -> bool {
        self.reserved_tokens.insert(slot.clone())
    }

    /// Has this pass decided on the slot already?
    pub fn has_used_token(&self, slot: &SlotId) -> bool {
        self.reserved_tokens.contains(slot)
    }

    /// May this claim's instance be stopped to make room for another? Not if it is stopping already or an operation is
    /// working on it.
    pub fn can_be_preempted(&self, slot: &SlotId, claim: &Claim) -> bool {
        claim.stop.is_none()
            && !self.is_moving(slot)
            && !self.reserved_tokens.contains(slot)
            && !self.interrupted.contains(slot)
            && !self.is_ending(slot, claim)
    }

    /// Takes an operation one step on.
    pub fn advance_operation(&mut self, operation: OperationId, record: &Operation, step: OperationStep) {
        self.push_command(Command::Advance { operation, from_step: record.step, step });
    }

    /// Notes what something waits for.
    pub fn report_waiting(&mut self, subject: Subject, cause: WaitCause, left: Option<Millis>) {
        let list = self.plan.waiting.entry(subject).or_default();
        let line = Waiting { cause, left };
        if !list.contains(&line) {
            list.push(line);
        }
    }

    /// Notes what an operation and the slot it is about wait for.
    pub fn report_operation_waiting(
        &mut self,
        operation: OperationId,
        slot: &SlotId,
        cause: WaitCause,
        left: Option<Millis>,
    ) {
        self.report_waiting(Subject::Operation(operation), cause.clone(), left);
        self.report_waiting(Subject::Slot(slot.clone()), cause, left);
    }

    pub fn running_operations(&self) -> impl Iterator<Item = (OperationId, &'a Operation)> + use<'a> {
        let state = self.state;
        state.operations.iter().filter(|(_, operation)| operation.ended.is_none()).map(|(id, o)| (*id, o))
    }

    pub fn node_record(&self, node: &NodeId) -> Option<&'a NodeRecord> {
        self.state.nodes.get(node)
    }

    /// Is the node committed lost, or not known at all?
    pub fn is_lost(&self, node: &NodeId) -> bool {
        self.node_record(node).is_none_or(NodeRecord::is_lost)
    }

    /// Is it lost, and not let back in by this pass?
    pub fn is_gone(&self, node: &NodeId) -> bool {
        self.is_lost(node) && !self.rejoining.contains(node) && !self.is_still_awaited(node)
    }

    /// After a recovery all nodes are lost at first: does the planner still wait for this one, as if it were alive?
    fn is_still_awaited(&self, node: &NodeId) -> bool {
        let unsettled = self.node_record(node).is_some_and(|record| !record.is_settled());
        unsettled && self.silent_for(node) < self.state.cluster.settings.terms.lease
    }

    /// Is the node alive, without any doubt?
    pub fn is_alive(&self, node: &NodeId) -> bool {
        !self.is_lost(node) && matches!(self.verdicts.nodes.get(node), Some(NodeVerdict::Alive))
    }

    /// The newest report of a node.
    pub fn last_contact(&self, node: &NodeId) -> Option<&'a ReceivedReport> {
        self.observed.nodes.get(node)
    }

    /// How old the newest report is; counted from when this leader could have heard one at the earliest.
    pub fn silent_for(&self, node: &NodeId) -> Millis {
        let floor = self.observed.raft.leading_since.unwrap_or_default();
        let received = self.last_contact(node).map_or(floor, |heard| heard.received_at.max(floor));
        self.observed.now.duration_since(received)
    }

    /// Was the node heard since this node began to lead? What an earlier leader passed on may be over.
    fn was_heard_by_this_leader(&self, node: &NodeId) -> bool {
        let since = self.observed.raft.leading_since.unwrap_or_default();
        self.last_contact(node).is_some_and(|heard| heard.received_at >= since)
    }

    /// Has this leader not had the time yet to hear the node? Nothing is decided against it before.
    pub fn is_yet_to_be_heard(&self, node: &NodeId) -> bool {
        !self.was_heard_by_this_leader(node) && self.is_alive(node)
    }

    /// Was the node heard within its last two heartbeats?
    pub fn heard_recently(&self, node: &NodeId) -> bool {
        let patience = self.state.cluster.settings.terms.heartbeat.0 * 5 / 2;
        self.last_contact(node)
            .is_some_and(|heard| self.observed.now.duration_since(heard.received_at).0 < patience)
    }

    /// The running fence operation against a node.
    pub fn running_fence(&self, node: &NodeId) -> Option<(OperationId, &'a FenceRecord)> {
        let id = self.fences.get(node)?;
        match &self.state.operations.get(id)?.kind {
            OperationKind::Fence(fence) => Some((*id, fence)),
            OperationKind::Drain(_) | OperationKind::Migration(_) | OperationKind::Rollout(_) => None,
        }
    }

    /// The fence operation that an operator forced against a node, if one is running.
    pub fn forced_fence(&self, node: &NodeId) -> Option<OperationId> {
        let (id, fence) = self.running_fence(node)?;
        let open = matches!(fence.phase, FencePhase::Requested | FencePhase::Running);
        (fence.forced && open).then_some(id)
    }

    /// Can the node be given work? Its record and report, or why not.
    pub fn check_usable(&self, node: &NodeId) -> Result<(&'a NodeRecord, &'a ReceivedReport), Refusal> {
        let no = |why: String| Err(Refusal::NotAlive(why));
        let Some(record) = self.node_record(node) else { return no("not admitted".to_owned()) };
        if !record.is_settled() {
            return no("what runs there is not known since the cluster was recovered".to_owned());
        }
        if record.is_lost() {
            return no(if record.proof().is_some() { "lost and proven dead" } else { "lost" }.to_owned());
        }
        match self.verdicts.nodes.get(node) {
            Some(NodeVerdict::Alive) => {}
            Some(NodeVerdict::Suspect { because, .. } | NodeVerdict::Lost { because }) => {
                let why = because.first().map_or("silent", String::as_str);
                return no(format!("suspect: {why}"));
            }
            None => return no("not judged yet".to_owned()),
        }
        let Some(heard) = self.last_contact(node) else {
            return no("not heard by this leader yet".to_owned());
        };
        if heard.report.boot != record.boot {
            return no("rebooted and not let back in yet".to_owned());
        }
        if heard.report.wants_rejoin {
            return no("its lease ran out and it is not let back in yet".to_owned());
        }
        if let Some(operation) = self.forced_fence(node) {
            return no(format!("to be fenced by operation {operation}"));
        }
        Ok((record, heard))
    }

    pub fn service_record(&self, name: &ServiceName) -> Option<&'a ServiceRecord> {
        self.state.services.get(name)
    }

    /// All slots of a service that have a record.
    pub fn slots_of(
        &self,
        service: &ServiceName,
    ) -> impl Iterator<Item = (&'a SlotId, &'a SlotRecord)> + use<'a> {
        self.state.slots.range(slot_range(service))
    }

    pub fn slot_claims(&self, slot: &SlotId) -> &'a [Claim] {
        self.state.slots.get(slot).map_or(&[], |record| record.claims.as_slice())
    }

    /// Is an instance of this slot to run? Not once its work has ended.
    pub fn is_wanted(&self, slot: &SlotId) -> bool {
        self.state.is_slot_wanted(slot) && !self.finished.contains(slot)
    }

    /// Has the work of this slot ended, in the newest version of its service?
    pub fn is_finished(&self, slot: &SlotId) -> bool {
        self.finished.contains(slot) || self.state.finished_run(slot).is_some()
    }

    /// Has the slot failed on this node again and again, and not long ago?
    pub fn is_avoided(&self, slot: &SlotId, node: &NodeId) -> bool {
        let now = self.state.events.last().map(|event| event.at).unwrap_or_default();
        self.state.current_runs(slot).is_some_and(|runs| runs.is_avoided(node, now))
    }

    /// Does this claim run an older version that nothing replaces, because the newer one does not live?
    pub fn is_held_back(&self, slot: &SlotId, claim: &Claim) -> bool {
        let rolls_out = |operation: &Operation| matches!(&operation.kind, OperationKind::Rollout(rollout) if rollout.service == slot.service);
        self.service_record(&slot.service).is_some_and(|service| claim.version < service.version)
            && self.state.kept_version(slot).is_none()
            && !self.running_operations().any(|(_, operation)| rolls_out(operation))
    }

    /// The instance that the claim's node reports under this very claim.
    pub fn reported_instance(&self, slot: &SlotId, claim: &Claim) -> Option<&'a InstanceReport> {
        let report = &self.last_contact(&claim.node).filter(|heard| heard.report.boot == claim.boot)?.report;
        report.slots.get(slot)?.instance.as_ref().filter(|instance| instance.id.token == claim.token)
    }

    /// Is the claim's instance healthy, without any doubt?
    pub fn is_healthy(&self, slot: &SlotId, claim: &Claim) -> bool {
        claim.stop.is_none()
            && self.is_alive(&claim.node)
            && self.last_contact(&claim.node).is_some_and(|heard| !heard.report.wants_rejoin)
            && self.reported_instance(slot, claim).is_some_and(InstanceReport::is_healthy)
    }

    /// Does the node's newest report say what runs there now? Not if it came before the node was let in or this node led,
    /// nor if it was made while its guard does not answer.
    fn has_current_report(&self, node: &NodeId) -> bool {
        let since = self.observed.known_since.get(node).copied().unwrap_or_default();
        let heard = self.last_contact(node);
        self.is_alive(node)
            && self.was_heard_by_this_leader(node)
            && heard.is_some_and(|heard| heard.report.guard.answering && heard.received_at >= since)
    }

    /// Is one instance of the slot healthy, and left alone by this pass? One of which no current report tells counts as
    /// running, but not as available.
    pub fn is_available(&self, slot: &SlotId) -> bool {
        let confirmed = |claim: &&Claim| self.has_current_report(&claim.node);
        !self.interrupted.contains(slot)
            && self.slot_claims(slot).iter().filter(confirmed).any(|claim| self.is_healthy(slot, claim))
    }

    /// Could an instance of the slot be healthy? Until a current report says that it is not, it could: a new leader has yet
    /// to hear of most instances.
    fn may_be_available(&self, slot: &SlotId) -> bool {
        let could_be_healthy = |claim: &Claim| {
            let reported = self.reported_instance(slot, claim);
            let is_told_so = reported.is_some_and(|instance| match instance.phase {
                InstancePhase::Running => instance.health.is_good(),
                InstancePhase::Unknown(_) => true,
                _ => false,
            });
            is_told_so || !self.has_current_report(&claim.node)
        };
        let mut standing =
            self.slot_claims(slot).iter().filter(|claim| claim.stop.is_none() && !self.is_lost(&claim.node));
        !self.interrupted.contains(slot) && standing.any(could_be_healthy)
    }

    /// May an operation stop the slot's instance? Operations never take more than one instance of a service away at a
    /// time; a service with a single instance is interrupted. If not, says why.
    pub fn check_may_interrupt(&self, slot: &SlotId) -> Result<(), String> {
        self.check_healthy_minimum(slot, 1)
    }

    /// The same where so many instances may be missing, as a rollout's `parallel` says.
    pub fn check_healthy_minimum(&self, slot: &SlotId, may_miss: u32) -> Result<(), String> {
        let Some(service) = self.service_record(&slot.service) else { return Ok(()) };
        let wanted = service.wanted_count();
        if wanted <= may_miss || !self.may_be_available(slot) {
            return Ok(());
        }
        let others = || self.slots_of(&slot.service).filter(|(id, _)| *id != slot && id.ordinal < wanted);
        let is_in_order = |id: &SlotId| self.is_available(id) || self.is_finished(id);
        let well = others().filter(|(id, _)| is_in_order(id)).count();
        let minimum = (wanted - may_miss) as usize;
        if well >= minimum {
            return Ok(());
        }
        let missing: Vec<String> =
            others().filter(|(id, _)| !is_in_order(id)).map(|(id, _)| id.to_string()).collect();
        let noun = if minimum == 1 { "instance" } else { "instances" };
        let verb = if missing.len() == 1 { "is" } else { "are" };
        Err(format!(
            "{minimum} healthy {noun} of {} must stay, and {} {verb} not healthy now",
            slot.service,
            missing.join(", ")
        ))
    }

    /// Another wanted slot of the same service that no node has.
    pub fn other_unplaced_slot(&self, slot: &SlotId) -> Option<SlotId> {
        let wanted = self.service_record(&slot.service)?.wanted_count();
        let all = (0..wanted).map(|ordinal| SlotId { service: slot.service.clone(), ordinal });
        let unplaced = |other: &SlotId| self.is_wanted(other) && self.slot_claims(other).is_empty();
        all.into_iter().find(|other| other != slot && unplaced(other))
    }

    /// Could a running migration still bring an instance to this node?
    pub fn has_running_migration(&self, node: &NodeId) -> bool {
        self.running_operations().any(|(_, operation)| match &operation.kind {
            OperationKind::Migration(move_) => move_.source == *node || move_.target.as_ref() == Some(node),
            OperationKind::Drain(_) | OperationKind::Rollout(_) | OperationKind::Fence(_) => false,
        })
    }

    /// Is a migration moving this slot, or about to begin?
    pub fn is_moving(&self, slot: &SlotId) -> bool {
        self.migrations.contains_key(slot) || self.planned_moves.contains(slot)
    }

    /// A slot of the service that is moving.
    pub fn moving_slot_of(&self, service: &ServiceName) -> Option<&SlotId> {
        self.migrations.keys().chain(&self.planned_moves).find(|slot| slot.service == *service)
    }

    /// The migration that is moving this slot.
    pub fn migration_of(&self, slot: &SlotId) -> Option<(OperationId, &'a MigrationRecord)> {
        let id = self.migrations.get(slot)?;
        match &self.state.operations.get(id)?.kind {
            OperationKind::Migration(migration) => Some((*id, migration)),
            OperationKind::Drain(_) | OperationKind::Rollout(_) | OperationKind::Fence(_) => None,
        }
    }

    /// The migration that alone decides where this slot goes next, since its switchover.
    pub fn migration_since_switchover(&self, slot: &SlotId) -> Option<OperationId> {
        let (id, migration) = self.migration_of(slot)?;
        (migration.phase >= MigrationPhase::Switchover).then_some(id)
    }
}
