//! The context of one planner pass: its inputs, cached totals, and the plan so far. The context answers queries, such
//! as whether a node is alive or an instance may be stopped, and makes no decisions.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::evidence::NodeProof;
use quorate_model::ids::{NodeId, OperationId, ServiceName, SlotId, Token};
use quorate_model::observation::{
    Health, InstancePhase, InstanceReport, NodeVerdict, Observed, ReceivedReport, Verdicts,
};
use quorate_model::spec::ServiceSpec;
use quorate_model::units::Millis;
use quorate_state::changes::ChangeTracker;
use quorate_state::command::{Command, OperationStep};
use quorate_state::plan_report::{NodeDoubt, Plan, Refusal, Subject, Throttle, WaitCause, Waiting};
use quorate_state::{
    Claim, FencePhase, FenceRecord, MigrationPhase, MigrationRecord, NodeRecord, Operation, OperationKind,
    ServiceRecord, SlotRecord, State, slot_range,
};

use crate::data::room::RoomLedger;
use crate::placement::capacity::{ClaimedCapacity, ReservedCapacity};
use crate::placement::ranking::NodeRankings;
use crate::primaries::is_behind;
use crate::relations::node_filter::{has_never_fitted, list_companions};

/// The slots and nodes that a pass examines.
#[derive(Clone, Copy)]
pub(super) enum PlanScope<'a> {
    /// Every slot (listed here) and every node, without shortcuts.
    Full(&'a BTreeSet<SlotId>),
    /// Only the slots and nodes that are not steady.
    Unsteady(&'a ChangeTracker),
}

/// One pass of the planner.
pub(super) struct PlanContext<'a> {
    pub state: &'a State,
    pub observed: &'a Observed,
    pub verdicts: &'a Verdicts,
    scope: PlanScope<'a>,
    /// Node rankings, computed on demand by placement.
    pub rankings: RefCell<NodeRankings<'a>>,
    /// Several steps visit the records of the open slots, which are looked up once.
    open_records: OnceCell<Vec<(&'a SlotId, &'a SlotRecord)>>,
    /// The service that was looked up last. Slots are visited in order, so it is usually needed again.
    last_service: Cell<Option<&'a ServiceRecord>>,
    /// The capacity reserved on each node, including the grants of this pass.
    pub reserved: ReservedCapacity<'a>,
    /// The room on each node's disk, less what the copies of this pass will take.
    pub room: RoomLedger<'a>,
    /// Slots that a running migration is moving.
    pub migrations: BTreeMap<SlotId, OperationId>,
    /// Slots for which this pass begins a migration.
    pub planned_moves: BTreeSet<SlotId>,
    /// Running fencings by target.
    pub fences: BTreeMap<NodeId, OperationId>,
    /// Slots whose instance this pass stops. They count as unavailable for the rest of the pass.
    pub interrupted: BTreeSet<SlotId>,
    /// Claims that this pass ends. They need no further commands.
    pub ending: BTreeSet<(SlotId, Token)>,
    /// Claims that this pass orders to stop. Keyed by token, because the slot may have another instance that stays.
    stopping: BTreeSet<(SlotId, Token)>,
    /// Claims that this pass wants to stop and that others may depend on, each with what the stop still waits for.
    pub leaving: BTreeMap<(SlotId, Token), Option<WaitCause>>,
    /// Slots whose work this pass found to be finished.
    pub finished: BTreeSet<SlotId>,
    /// Slots for which this pass found newer data than State records.
    pub discovered: BTreeSet<SlotId>,
    /// Nodes that rejoin in this pass.
    pub rejoining: BTreeSet<NodeId>,
    /// Slots that have used their token in this pass. A slot gets at most one grant or stop per pass.
    reserved_tokens: BTreeSet<SlotId>,
    /// The node to which this pass grants each slot.
    pub grants: BTreeMap<SlotId, NodeId>,
    /// For each slot that could not be placed, every node's reason.
    pub refusals: BTreeMap<SlotId, Arc<[(NodeId, Refusal)]>>,
    /// Rollbacks of rollouts, proposed after all other commands.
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
        let mut migrations = BTreeMap::new();
        let mut fences = BTreeMap::new();
        for (id, operation) in state.operations.iter().filter(|(_, operation)| operation.ended.is_none()) {
            match &operation.kind {
                OperationKind::Migration(migration) => {
                    migrations.insert(migration.slot.clone(), *id);
                }
                OperationKind::Fence(fence) => {
                    fences.insert(fence.node.clone(), *id);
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
            open_records: OnceCell::new(),
            last_service: Cell::default(),
            reserved: ReservedCapacity::new(state, claimed),
            room: RoomLedger::new(state, observed),
            migrations,
            planned_moves: BTreeSet::new(),
            fences,
            interrupted: BTreeSet::new(),
            ending: BTreeSet::new(),
            stopping: BTreeSet::new(),
            leaving: BTreeMap::new(),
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

    /// The slots that may need a decision or an explanation.
    pub fn open_slots(&self) -> &'a BTreeSet<SlotId> {
        match self.scope {
            PlanScope::Full(all) => all,
            PlanScope::Unsteady(tracker) => tracker.unsteady_slots(),
        }
    }

    /// The open slots that have a record, with that record.
    pub fn open_records(&self) -> impl Iterator<Item = (&'a SlotId, &'a SlotRecord)> + use<'a> {
        let state = self.state;
        let find_records =
            || self.open_slots().iter().filter_map(|slot| Some((slot, state.slots.get(slot)?))).collect();
        self.open_records.get_or_init(find_records).clone().into_iter()
    }

    /// True if the node is known to be alive, to report from its recorded boot, and to hold its lease.
    pub fn is_known_steady(&self, node: &NodeId) -> bool {
        matches!(self.scope, PlanScope::Unsteady(tracker) if !tracker.unsteady_nodes().contains(node))
    }

    /// The nodes whose report may mention the slot, sorted by id.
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

    /// Reserves the capacity and the disk space for a slot that moves to this node.
    pub fn reserve_target(&mut self, slot: &SlotId, node: &NodeId, spec: &Arc<ServiceSpec>) {
        self.reserved.reserve_instance(slot, node, spec);
        self.room.book_move(slot, node);
    }

    /// Names the entries that keep the slot's data, or those of its companions, from being copied.
    pub fn explain_immovable_data(&self, slot: &SlotId) -> Option<String> {
        self.room.find_cargo(slot).explain_obstacles()
    }

    /// True if this pass ends the claim.
    pub fn is_ending(&self, slot: &SlotId, claim: &Claim) -> bool {
        self.ending.contains(&(slot.clone(), claim.token))
    }

    /// True if State or this pass has ordered the claim to stop.
    pub fn is_stopping(&self, slot: &SlotId, claim: &Claim) -> bool {
        claim.stop.is_some() || self.stopping.contains(&(slot.clone(), claim.token))
    }

    /// Reserves the one token that a slot may get in a pass. Returns false if the token is already taken, in which case
    /// the decision waits for the next pass.
    pub fn reserve_token(&mut self, slot: &SlotId) -> bool {
        self.reserved_tokens.insert(slot.clone())
    }

    /// True if this pass has already reserved the slot's token.
    pub fn has_used_token(&self, slot: &SlotId) -> bool {
        self.reserved_tokens.contains(slot)
    }

    /// True if the claim's instance may be stopped to make room for another. An instance that is already stopping or
    /// migrating, or that this pass has acted on, may not; nor may one that is held, or that others would stop with.
    pub fn can_be_preempted(&self, slot: &SlotId, claim: &Claim) -> bool {
        claim.stop.is_none()
            && !self.is_moving(slot)
            && self.state.find_data_holder(&slot.service).is_none()
            && !self.state.carries_others(&slot.service)
            && !self.reserved_tokens.contains(slot)
            && !self.interrupted.contains(slot)
            && !self.is_ending(slot, claim)
    }

    pub fn advance_operation(&mut self, operation: OperationId, record: &Operation, step: OperationStep) {
        self.push_command(Command::Advance { operation, from_step: record.step, step });
    }

    /// Adds a line to the waiting report, unless the line is already there.
    pub fn report_waiting(&mut self, subject: Subject, cause: WaitCause, left: Option<Millis>) {
        let list = self.plan.waiting.entry(subject).or_default();
        let line = Waiting { cause, left };
        if !list.contains(&line) {
            list.push(line);
        }
    }

    /// Reports the same waiting cause for an operation and for its slot.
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

    /// True if State records the node as lost, or does not know the node.
    pub fn is_lost(&self, node: &NodeId) -> bool {
        self.node_record(node).is_none_or(NodeRecord::is_lost)
    }

    /// True if the node is lost, does not rejoin in this pass, and is not still awaited after a recovery.
    pub fn is_gone(&self, node: &NodeId) -> bool {
        self.is_lost(node) && !self.rejoining.contains(node) && !self.is_still_awaited(node)
    }

    /// True if the node is unsettled after a recovery and has been silent for less than a lease. A recovery marks all
    /// nodes lost, so the planner gives each of them that long to report.
    fn is_still_awaited(&self, node: &NodeId) -> bool {
        let unsettled = self.node_record(node).is_some_and(|record| !record.is_settled());
        unsettled && self.silent_for(node) < self.state.cluster.settings.terms.lease
    }

    /// True if the node is neither lost nor suspect.
    pub fn is_alive(&self, node: &NodeId) -> bool {
        !self.is_lost(node) && matches!(self.verdicts.nodes.get(node), Some(NodeVerdict::Alive))
    }

    /// The newest report of a node.
    pub fn last_contact(&self, node: &NodeId) -> Option<&'a ReceivedReport> {
        self.observed.nodes.get(node)
    }

    pub fn silent_for(&self, node: &NodeId) -> Millis {
        measure_silence(self.observed, node)
    }

    /// True if the node has reported since this leader was elected. Reports forwarded by an earlier leader may be
    /// stale.
    fn was_heard_by_this_leader(&self, node: &NodeId) -> bool {
        let since = self.observed.raft.leading_since.unwrap_or_default();
        self.last_contact(node).is_some_and(|received| received.received_at >= since)
    }

    /// True if the node counts as alive but has not reported to this leader yet. Decisions against the node wait for
    /// its first report.
    pub fn is_yet_to_be_heard(&self, node: &NodeId) -> bool {
        !self.was_heard_by_this_leader(node) && self.is_alive(node)
    }

    pub fn heard_recently(&self, node: &NodeId) -> bool {
        was_heard_recently(self.state, self.observed, node)
    }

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

    /// Returns the node's record and report if the node can take work, or else the reason why it cannot.
    pub fn check_usable(&self, node: &NodeId) -> Result<(&'a NodeRecord, &'a ReceivedReport), Refusal> {
        let refuse = |why: NodeDoubt| Err(Refusal::NotAlive(why));
        let Some(record) = self.node_record(node) else { return refuse(NodeDoubt::NotAdmitted) };
        if !record.is_settled() {
            return refuse(NodeDoubt::Unsettled);
        }
        if record.is_lost() {
            return refuse(match record.proof() {
                Some(NodeProof::Fenced { .. }) => NodeDoubt::Fenced,
                Some(NodeProof::Attested { .. }) => NodeDoubt::Attested,
                None if self.state.has_shut_down(node) => NodeDoubt::ShutDown,
                None => NodeDoubt::Lost,
            });
        }
        match self.verdicts.nodes.get(node) {
            Some(NodeVerdict::Alive) => {}
            Some(NodeVerdict::Suspect { because, .. } | NodeVerdict::Lost { because }) => {
                return refuse(NodeDoubt::Suspect(because.first().cloned()));
            }
            None => return refuse(NodeDoubt::NotJudged),
        }
        let Some(received) = self.last_contact(node) else {
            return refuse(NodeDoubt::NotHeard);
        };
        if received.report.boot != record.boot {
            return refuse(NodeDoubt::Rebooted);
        }
        if received.report.wants_rejoin {
            return refuse(NodeDoubt::LeaseExpired);
        }
        if let Some(operation) = self.forced_fence(node) {
            return refuse(NodeDoubt::ToBeFenced(operation));
        }
        Ok((record, received))
    }

    pub fn service_record(&self, name: &ServiceName) -> Option<&'a ServiceRecord> {
        let last = self.last_service.get().filter(|service| service.spec.name == *name);
        let service = last.or_else(|| self.state.services.get(name));
        self.last_service.set(service);
        service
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

    /// True if the slot should have a running instance. False once its work has finished.
    pub fn is_wanted(&self, slot: &SlotId) -> bool {
        self.service_record(&slot.service).is_some_and(|service| self.state.is_wanted_by(service, slot))
            && !self.finished.contains(slot)
    }

    /// True if the slot's work has finished in the newest version of its service.
    pub fn is_finished(&self, slot: &SlotId) -> bool {
        self.finished.contains(slot) || self.state.finished_run(slot).is_some()
    }

    /// True if the slot has recently failed repeatedly on this node.
    pub fn is_avoided(&self, slot: &SlotId, node: &NodeId) -> bool {
        let now = self.state.events.last().map(|event| event.at).unwrap_or_default();
        self.state.current_runs(slot).is_some_and(|runs| runs.is_avoided(node, now))
    }

    /// The nodes on which this slot, or a service that runs with it, has recently failed repeatedly.
    pub fn list_failed_nodes(&self, slot: &SlotId) -> BTreeSet<&'a NodeId> {
        let companions = list_companions(self.state, &slot.service);
        let others =
            companions.iter().flat_map(|other| self.slots_of(&other.spec.name)).map(|(other, _)| other);
        let failed = others.chain([slot]).flat_map(|slot| {
            let nodes = self.state.runs.get(slot).into_iter().flat_map(|runs| &runs.failing_nodes);
            nodes.map(|(node, _)| node).filter(|node| self.is_avoided(slot, node))
        });
        failed.collect()
    }

    /// True if the claim runs an older version and no rollout is replacing it, because the rollout failed or did not
    /// finish.
    pub fn is_held_back(&self, slot: &SlotId, claim: &Claim) -> bool {
        let rolls_out = |operation: &Operation| matches!(&operation.kind, OperationKind::Rollout(rollout) if rollout.service == slot.service);
        self.service_record(&slot.service).is_some_and(|service| claim.version < service.version)
            && self.state.kept_version(slot).is_none()
            && !self.running_operations().any(|(_, operation)| rolls_out(operation))
    }

    /// The instance that the claim's node reports with the claim's boot and token.
    pub fn reported_instance(&self, slot: &SlotId, claim: &Claim) -> Option<&'a InstanceReport> {
        let report =
            &self.last_contact(&claim.node).filter(|received| received.report.boot == claim.boot)?.report;
        report.slots.get(slot)?.instance.as_ref().filter(|instance| instance.id.token == claim.token)
    }

    /// True if the claim is not stopping, its node is alive and holds its lease, and the instance is reported healthy.
    pub fn is_healthy(&self, slot: &SlotId, claim: &Claim) -> bool {
        claim.stop.is_none()
            && self.is_alive(&claim.node)
            && self.last_contact(&claim.node).is_some_and(|received| !received.report.wants_rejoin)
            && self
                .reported_instance(slot, claim)
                .is_some_and(|it| it.is_healthy() && !is_behind(self.state, claim, it))
    }

    /// True if the node's newest report reflects what runs there now. A report is not current if it predates the node's
    /// admission or this leader's election, or if the node's guard was not answering.
    pub fn has_current_report(&self, node: &NodeId) -> bool {
        let since = self.observed.known_since.get(node).copied().unwrap_or_default();
        let received = self.last_contact(node);
        self.is_alive(node)
            && self.was_heard_by_this_leader(node)
            && received
                .is_some_and(|received| received.report.guard.answering && received.received_at >= since)
    }

    /// True if the slot has a healthy instance that this pass does not stop. An instance without a current report
    /// counts as running, but not as available.
    pub fn is_available(&self, slot: &SlotId) -> bool {
        let confirmed = |claim: &&Claim| self.has_current_report(&claim.node);
        !self.interrupted.contains(slot)
            && self.slot_claims(slot).iter().filter(confirmed).any(|claim| self.is_healthy(slot, claim))
    }

    /// True unless current reports show that the slot has no healthy instance. The optimistic default matters for a new
    /// leader, which has no current report of most instances.
    pub fn may_be_available(&self, slot: &SlotId) -> bool {
        let could_be_healthy = |claim: &Claim| {
            let reported = self.reported_instance(slot, claim);
            let is_reported_healthy = reported.is_some_and(|instance| match instance.phase {
                InstancePhase::Running => instance.health.is_good(),
                InstancePhase::Unknown(_) => true,
                _ => false,
            });
            is_reported_healthy || !self.has_current_report(&claim.node)
        };
        let mut active_claims =
            self.slot_claims(slot).iter().filter(|claim| claim.stop.is_none() && !self.is_lost(&claim.node));
        !self.interrupted.contains(slot) && active_claims.any(could_be_healthy)
    }

    /// Checks that an operation may stop the slot's instance, or returns the reason why not. Operations take down at
    /// most one instance of a service at a time. A service with a single instance is interrupted.
    pub fn check_may_interrupt(&self, slot: &SlotId) -> Result<(), Throttle> {
        self.check_healthy_minimum(slot, 1)
    }

    /// Like `check_may_interrupt`, but up to `may_miss` instances may be down, as set by a rollout's `parallel`.
    pub fn check_healthy_minimum(&self, slot: &SlotId, may_miss: u32) -> Result<(), Throttle> {
        let Some(service) = self.service_record(&slot.service) else { return Ok(()) };
        let wanted = self.state.count_replicas(service);
        // A spare stands in for a missing instance, so it may stop only while none is missing.
        let may_miss = if self.state.is_wanted_spare(slot) { 0 } else { may_miss };
        if wanted <= may_miss || !self.may_be_available(slot) {
            return Ok(());
        }
        let others = || {
            self.slots_of(&slot.service).filter(|(id, _)| *id != slot && self.state.is_replica(service, id))
        };
        let is_available_or_finished =
            |id: &SlotId| self.is_available(id) || self.is_finished(id) || has_never_fitted(self, id);
        let healthy_count = others().filter(|(id, _)| is_available_or_finished(id)).count();
        let minimum = (wanted - may_miss) as usize;
        if healthy_count >= minimum {
            return Ok(());
        }
        let missing =
            others().filter(|(id, _)| !is_available_or_finished(id)).map(|(id, _)| id.clone()).collect();
        Err(Throttle::HealthyMinimum { service: slot.service.clone(), minimum, missing })
    }

    /// Another wanted slot of the same service that has no claim.
    pub fn other_unplaced_slot(&self, slot: &SlotId) -> Option<SlotId> {
        let all = self.state.replica_slots(self.service_record(&slot.service)?);
        let unplaced = |other: &SlotId| {
            self.is_wanted(other)
                && self.slot_claims(other).iter().all(|claim| self.state.is_stray_copy(other, claim))
        };
        all.into_iter().find(|other| other != slot && unplaced(other))
    }

    /// True if the node is the source or target of a running migration, and so may still receive an instance.
    pub fn has_running_migration(&self, node: &NodeId) -> bool {
        self.running_operations().any(|(_, operation)| match &operation.kind {
            OperationKind::Migration(migration) => {
                migration.source == *node || migration.target.as_ref() == Some(node)
            }
            OperationKind::Drain(_) | OperationKind::Rollout(_) | OperationKind::Fence(_) => false,
        })
    }

    /// True if a migration is moving this slot, or begins in this pass.
    pub fn is_moving(&self, slot: &SlotId) -> bool {
        self.migrations.contains_key(slot) || self.planned_moves.contains(slot)
    }

    /// A slot of the service that is moving.
    pub fn moving_slot_of(&self, service: &ServiceName) -> Option<&SlotId> {
        self.migrations.keys().chain(&self.planned_moves).find(|slot| slot.service == *service)
    }

    pub fn migration_of(&self, slot: &SlotId) -> Option<(OperationId, &'a MigrationRecord)> {
        let id = self.migrations.get(slot)?;
        match &self.state.operations.get(id)?.kind {
            OperationKind::Migration(migration) => Some((*id, migration)),
            OperationKind::Drain(_) | OperationKind::Rollout(_) | OperationKind::Fence(_) => None,
        }
    }

    /// The slot's migration, if it has reached the switchover. From then on, only the migration may place the slot.
    pub fn migration_since_switchover(&self, slot: &SlotId) -> Option<OperationId> {
        let (id, migration) = self.migration_of(slot)?;
        (migration.phase >= MigrationPhase::Switchover).then_some(id)
    }
}

/// How long the node has been silent. Counts from this leader's election at the earliest, because an earlier leader may
/// have renewed the node's lease until then.
pub(super) fn measure_silence(observed: &Observed, node: &NodeId) -> Millis {
    let floor = observed.raft.leading_since.unwrap_or_default();
    let received = observed.nodes.get(node).map_or(floor, |heard| heard.received_at.max(floor));
    observed.now.duration_since(received)
}

/// True if the node has reported within the last two and a half heartbeat intervals.
pub(super) fn was_heard_recently(state: &State, observed: &Observed, node: &NodeId) -> bool {
    let max_age = state.cluster.settings.terms.heartbeat.0 * 5 / 2;
    let last_report = observed.nodes.get(node);
    last_report.is_some_and(|received| observed.now.duration_since(received.received_at).0 < max_age)
}

/// True if the instance has failed, and has not become healthy since.
pub(super) fn is_failing(instance: &InstanceReport) -> bool {
    match &instance.phase {
        InstancePhase::StartFailed(_) => true,
        InstancePhase::Exited(end) => !end.was_ended_by_host(),
        // A restarted instance has already failed once.
        InstancePhase::Running => match instance.health {
            Health::Unhealthy => true,
            Health::Starting => instance.restarts > 0,
            Health::Unchecked | Health::Healthy => false,
        },
        InstancePhase::Starting | InstancePhase::Stopping | InstancePhase::Unknown(_) => false,
    }
}
