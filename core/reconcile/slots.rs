//! Decides, slot by slot, which instances on this node stop, start or restart. An instance is stopped unless its token
//! belongs to a claim for this node, Raft id and boot.
//!
//! # Safety
//!
//! This node's State can lag behind the leader's, so a claim in it may already have ended, and the slot may be running
//! elsewhere. A claim alone therefore never starts an instance:
//!
//! - The node is cut off. Its lease expires before the leader can use the silence as evidence, and a start needs a live
//!   lease.
//! - The node is replaying its log. A start needs a State at least as new as the revision in the lease.
//! - The node was declared lost and has rejoined. Rejoining raises the lease epoch, and the claim, the lease and the
//!   node's record must all have the same epoch.
//! - The host rebooted, or its disk was wiped. Claims for another boot or Raft id start nothing.
//! - The guard has already seen a later start or stop. A claim below the slot's highest token starts nothing.
//!
//! The one exception is a crashed instance that may run without a lease. It restarts in place under the same token
//! without a live lease or a matching epoch, but only if this process has held a lease and State is as new as that
//! lease.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_model::effect::{Effect, Isolation, StartInstance, StopInstance};
use quorate_model::ids::{InstanceId, OperationId, SlotId, Token};
use quorate_model::job::ShardStatus;
use quorate_model::lease::Lease;
use quorate_model::observation::{
    ExitKind, ExitReason, Health, InstancePhase, InstanceReport, NodeReport, SlotReport,
};
use quorate_model::primary::MemberOrder;
use quorate_model::spec::{MaxLoss, ServiceSpec, StopPolicy};
use quorate_model::units::{BootMs, Millis};
use quorate_state::{
    Claim, DataReadiness, InventoryStatus, MigrationPhase, OperationKind, PASS_STOPPED, ServiceRecord, State,
};

/// How an instance is stopped whose service is no longer in State: by SIGTERM.
pub(super) const ORPHAN_STOP: StopPolicy = StopPolicy::DEFAULT;

/// The stops and starts that this node's slots need.
#[derive(Default)]
pub(super) struct SlotEffects {
    pub(super) stops: Vec<Effect>,
    pub(super) starts: Vec<Effect>,
}

/// Stops and starts for every slot that is claimed by, or known on, this node.
pub(super) fn stops_and_starts(
    state: &State,
    own: &NodeReport,
    lease: Option<&Lease>,
    now: BootMs,
) -> SlotEffects {
    let mut effects = SlotEffects::default();
    let mut slots: BTreeSet<&SlotId> = own.slots.keys().filter(|slot| state.covers_slot(slot)).collect();
    slots.extend(state.claims_on_node(&own.node).map(|(slot, _)| slot));
    for slot in slots {
        let local_slot = LocalSlot { state, own, lease, now, slot };
        if let Some(stop) = local_slot.needed_stop() {
            effects.stops.push(Effect::Stop(stop));
        } else if let Some(start) = local_slot.needed_start() {
            effects.starts.push(Effect::Start(start));
        } else if let Some(order) = local_slot.needed_order() {
            effects.starts.push(Effect::OrderMember(order));
        }
    }
    effects
}

/// Deletes the folders of slots whose service was deleted and in which nothing can still be running.
pub(super) fn folders_to_delete(state: &State, own: &NodeReport) -> Vec<Effect> {
    let is_deletable = |slot: &SlotId, report: &SlotReport| {
        !needs_inventory(state, own)
            && state.covers_slot(slot)
            && report.highest_token <= state.current_token()
            && !state.services.contains_key(&slot.service)
            && state.slots.get(slot).is_none_or(|record| record.claims.is_empty())
            && report.instance.as_ref().is_none_or(|instance| !instance.phase.may_run())
    };
    let slots = own.slots.iter().filter(|(slot, report)| is_deletable(slot, report));
    slots.map(|(slot, _)| Effect::DeleteFolder { slot: slot.clone() }).collect()
}

/// The job slots that have nothing to report until their next run, with their tokens. Omitting them keeps reports from
/// growing with every job that ever ran here. The slot with the highest token is never listed, because a recovery needs
/// that token.
pub fn list_idle_slots(state: &State, own: &NodeReport) -> Vec<(SlotId, Token)> {
    let highest = own
        .slots
        .values()
        .map(|report| report.highest_token)
        .max()
        .unwrap_or_default()
        .min(state.current_token());
    let idle = own.slots.iter().filter(|(slot, report)| {
        state.jobs.contains_key(&slot.service)
            && report.highest_token < highest
            && report.instance.as_ref().is_none_or(|instance| !instance.phase.may_run())
            && state
                .slots
                .get(slot)
                .is_none_or(|record| record.claims.iter().all(|claim| claim.node != own.node))
    });
    idle.map(|(slot, report)| (slot.clone(), report.highest_token)).collect()
}

/// True if State is still waiting for this node's inventory, after a recovery or a join. A State that lacks this node
/// predates its admission, and also counts as waiting.
fn needs_inventory(state: &State, own: &NodeReport) -> bool {
    state.nodes.get(&own.node).is_none_or(|record| record.inventory == InventoryStatus::Unheard)
}

/// This node's claims of one slot, made for its current Raft id (new after a wipe) and boot; oldest first.
fn claims_here<'a>(state: &'a State, own: &NodeReport, slot: &SlotId) -> Vec<&'a Claim> {
    let Some(raft_id) = state.nodes.get(&own.node).map(|record| record.raft_id) else { return Vec::new() };
    let mut claims: Vec<&Claim> =
        claims_of_any_disk(state, own, slot).filter(|claim| claim.raft_id == raft_id).collect();
    claims.sort_by_key(|claim| claim.token);
    claims
}

/// Finds a claim for this host and boot that has a stop order. The Raft id is ignored, because after a disk wipe only
/// this node can report that the instance no longer runs here.
fn find_stop_order<'a>(
    state: &'a State,
    own: &NodeReport,
    slot: &SlotId,
) -> Option<(&'a Claim, &'a quorate_state::StopOrder)> {
    claims_of_any_disk(state, own, slot).find_map(|claim| Some((claim, claim.stop.as_ref()?)))
}

/// The claims for this host and boot, including those made for its previous disks.
fn claims_of_any_disk<'a>(
    state: &'a State,
    own: &NodeReport,
    slot: &SlotId,
) -> impl Iterator<Item = &'a Claim> {
    let claims = state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
    claims.filter(|claim| claim.node == own.node && claim.boot == own.boot)
}

/// The grace period of a planned stop. A delegated service gets no extra time, because the parent cluster counts on
/// its `stop.grace`.
pub(super) fn choose_planned_grace(state: &State, spec: &ServiceSpec) -> Millis {
    let planned = spec.planned_grace().min(state.cluster.settings.max_grace);
    let is_delegated =
        || state.delegated.iter().any(|(_, record)| record.service.as_ref() == Some(&spec.name));
    if planned > spec.stop.grace && !is_delegated() { planned } else { spec.stop.grace }
}

/// One slot as this node sees it.
struct LocalSlot<'a> {
    state: &'a State,
    own: &'a NodeReport,
    lease: Option<&'a Lease>,
    now: BootMs,
    slot: &'a SlotId,
}

impl LocalSlot<'_> {
    fn highest_seen_token(&self) -> Token {
        self.own.slots.get(self.slot).map_or_else(Token::default, |report| report.highest_token)
    }

    fn instance(&self) -> Option<&InstanceReport> {
        self.own.slots.get(self.slot)?.instance.as_ref()
    }

    fn service(&self) -> Option<&ServiceRecord> {
        self.state.services.get(&self.slot.service)
    }

    /// The stop that is due, if the instance has no claim or its claim has a stop order.
    fn needed_stop(&self) -> Option<StopInstance> {
        let claims = claims_here(self.state, self.own, self.slot);
        let running = self.instance().filter(|instance| instance.phase.may_run()).map(|i| i.id.token);
        if let Some(token) = running
            && !claims.iter().any(|claim| claim.token == token)
        {
            // After a recovery, the claim is first rebuilt from the inventory. After a disk wipe, the claim remains
            // under the old Raft id until the cluster orders a stop; if the cluster cannot, a critical instance keeps
            // running.
            if needs_inventory(self.state, self.own) || self.is_claimed_by_old_disk(token) {
                return None;
            }
            // A token above our State comes from a grant that this replica has yet to apply again.
            let granted_again = claims.iter().any(|claim| claim.token > token);
            return (token <= self.state.current_token()).then(|| self.stop_unclaimed(token, granted_again));
        }
        let (claim, order) = find_stop_order(self.state, self.own, self.slot)?;
        let newer_runs = running.is_some_and(|token| token > order.token);
        let acknowledged = self.highest_seen_token() >= order.token && running.is_none();
        if newer_runs || acknowledged {
            return None;
        }
        let spec = self.service().map(|service| service.spec_of(claim.version));
        let mut stop = self.build_stop(order.token, spec.map(AsRef::as_ref), order.because.clone());
        if let Some(spec) = spec
            && !self.is_stop_urgent()
        {
            stop.grace = choose_planned_grace(self.state, spec);
        }
        Some(stop)
    }

    /// True if a longer stop would prolong trouble: this node waits to rejoin, the instance may be running twice, or it
    /// does not work. The guard keeps the earliest kill time of all repeated stops.
    fn is_stop_urgent(&self) -> bool {
        let node = self.state.nodes.get(&self.own.node);
        let must_rejoin =
            self.own.wants_rejoin || node.is_none_or(|record| record.is_lost() || !record.is_settled());
        let may_run_twice = self.service().is_some_and(|service| service.exclusive)
            && self.state.slots.get(self.slot).is_some_and(|record| record.claims.len() > 1);
        let is_broken = self.instance().is_some_and(|instance| {
            instance.is_paused()
                || (instance.phase == InstancePhase::Running && instance.health == Health::Unhealthy)
        });
        must_rejoin || may_run_twice || is_broken
    }

    /// True if a claim without a stop order has this token. Called only when no claim of the current disk has it, so a
    /// match belongs to a previous disk.
    fn is_claimed_by_old_disk(&self, token: Token) -> bool {
        claims_of_any_disk(self.state, self.own, self.slot)
            .any(|claim| claim.token == token && claim.stop.is_none())
    }

    fn stop_unclaimed(&self, running: Token, granted_again: bool) -> StopInstance {
        let epoch = self.state.cluster.epoch;
        let changed = self.state.slots.get(self.slot).map(|record| Token { epoch, revision: record.changed });
        // Use the revision that ended the claim, so that this stop never invalidates a later grant. If State already
        // has such a grant, the slot's last change may be the grant itself, so use the highest token seen instead.
        let token = if granted_again {
            self.highest_seen_token()
        } else {
            changed.filter(|token| *token > running).unwrap_or_else(|| self.state.current_token())
        };
        let spec = self.service().map(|service| service.spec.as_ref());
        self.build_stop(token, spec, "its claim is not current any more".to_owned())
    }

    fn build_stop(&self, token: Token, spec: Option<&ServiceSpec>, because: String) -> StopInstance {
        StopInstance {
            slot: self.slot.clone(),
            token,
            signal: spec.map_or(ORPHAN_STOP.signal, |spec| spec.stop.signal),
            grace: spec.map_or(ORPHAN_STOP.grace, |spec| spec.stop.grace),
            because,
        }
    }

    /// The start that is due, if the slot is granted and has no instance, or its instance needs a restart.
    fn needed_start(&self) -> Option<StartInstance> {
        let claims = claims_here(self.state, self.own, self.slot);
        // A claim waits until the slot's older claims have ended, because the leader must see their stops acknowledged
        // first.
        let [claim] = claims.as_slice() else { return None };
        if claim.stop.is_some() || claim.token < self.highest_seen_token() {
            return None;
        }
        let service = self.service()?;
        let spec = service.spec_of(claim.version);
        let attempt_spec = if service.is_job() { Some(self.spec_of_attempt(claim, spec)?) } else { None };
        let data_generation = match self.state.data_readiness(self.slot, claim) {
            DataReadiness::Unchecked => None,
            DataReadiness::Confirmed => Some(claim.token),
            DataReadiness::Pending | DataReadiness::Superseded => return None,
        };
        let restart = match self.instance() {
            Some(instance) if instance.id.token == claim.token => {
                if (service.exclusive || spec.holds_addresses())
                    && self.state.may_run_elsewhere_after(&instance.phase)
                {
                    return None;
                }
                // The role belongs to one run. The leader ends the claim, and the member returns as a replica.
                if self.state.is_held(&self.slot.service) || self.state.role_of(self.slot, claim).is_some() {
                    return None;
                }
                let may_be_repaired = claim.version == service.version && service.has_changed_since(instance);
                let crashed = find_due_restart(instance, spec, may_be_repaired)?;
                let is_kept =
                    spec.may_run_without_lease() || self.state.find_keep_reason(self.slot, claim).is_some();
                let in_place = crashed && is_kept && self.knows_its_claims();
                if !in_place && !self.may_start_claim(claim) || self.is_moving_away(claim, instance) {
                    return None;
                }
                instance.restarts.saturating_add(1)
            }
            Some(instance) if instance.phase.may_run() => return None,
            Some(_) | None if !self.may_start_claim(claim) => return None,
            Some(_) | None if self.state.find_awaited_step(self.slot, claim).is_some() => return None,
            Some(_) | None => 0,
        };
        let mut spec_to_run = attempt_spec.map_or_else(|| spec.clone(), Arc::new);
        if let Some(record) = self.state.primaries.get(&self.slot.service) {
            spec_to_run = Arc::new(spec_to_run.with_variables(record.list_variables(self.slot)));
        }
        if spec.has_ports_to_resolve() {
            spec_to_run = Arc::new(spec_to_run.with_ports(self.state.ports_of(self.slot, claim.token)));
        }
        // Only a service that may lose no data is tied to its generation; any other may lose its folder while it runs.
        if data_generation.is_some() && self.state.max_loss_of(&self.slot.service) == MaxLoss::Nothing {
            Arc::make_mut(&mut spec_to_run).run.data_generation = data_generation;
        }
        // No running container of the keeper vouches for the volumes of such a step, so State has to.
        if let Some(keeper) = service.spec.find_unawaited_keeper() {
            let data = self.state.find_keeper_data(keeper, &self.own.node)?;
            Arc::make_mut(&mut spec_to_run).run.keeper_data = Some(data);
        }
        if let Some(owner) = spec.stack_owner() {
            let run = &mut Arc::make_mut(&mut spec_to_run).run;
            run.keeper_data = Some(self.state.find_keeper_data(owner, &self.own.node)?);
            run.volume_ledger = Some(Box::new(self.state.stacks.get(owner)?.ledger.clone()));
        }
        // If the folder is confirmed, the copy has already been moved into it. A machine's memory is not in that copy.
        let takes_copy =
            (data_generation.is_none() || spec.is_machine()) && (restart == 0 || self.all_starts_failed());
        Some(StartInstance {
            id: InstanceId { slot: self.slot.clone(), token: claim.token },
            spec: spec_to_run,
            version: claim.version,
            restart,
            isolation: choose_isolation(spec),
            host: self.advertised_host(),
            state_from: self.staged_state(claim, spec).filter(|_| takes_copy),
            keeps_disk: self.should_keep_disk(claim),
        })
    }

    /// The order that is due, if the slot is a member of a service with a primary.
    fn needed_order(&self) -> Option<MemberOrder> {
        let instance = self.instance().filter(|_| self.state.primaries.contains_key(&self.slot.service))?;
        let claims = claims_here(self.state, self.own, self.slot);
        let claim = claims
            .into_iter()
            .find(|claim| claim.token == instance.id.token && self.may_start_claim(claim))?;
        crate::members::find_order(self.state, claim, instance)
    }

    /// The spec to start under a job's claim, if any. Each claim starts once, however the run ends: another attempt
    /// needs a new grant in the log.
    fn spec_of_attempt(&self, claim: &Claim, spec: &ServiceSpec) -> Option<ServiceSpec> {
        let (key, run, shard) = self.state.run_in_slot(self.slot)?;
        let is_untried = claim.token > self.highest_seen_token()
            && self.instance().is_none_or(|instance| instance.id.token != claim.token);
        let is_wanted = self
            .state
            .attempt_of_claim(self.slot, claim.token)
            .is_some_and(|(_, status)| *status == ShardStatus::Running);
        (is_untried && is_wanted).then(|| spec.with_variables(run.attempt_variables(key, shard)))
    }

    /// True if the claim's virtual machine may have left in a live migration. It may already be on the target, so it
    /// restarts here only if the migration fails.
    fn is_moving_away(&self, claim: &Claim, instance: &InstanceReport) -> bool {
        let may_have_left = match &instance.phase {
            InstancePhase::Exited(end) => matches!(end.kind, ExitKind::Moved | ExitKind::Lost),
            _ => false,
        };
        may_have_left
            && self.state.operations.values().filter(|operation| operation.ended.is_none()).any(|operation| {
                let OperationKind::Migration(migration) = &operation.kind else { return false };
                migration.live.is_some()
                    && migration.source_token == claim.token
                    && migration.slot == *self.slot
            })
    }

    /// The address that this node advertises to others.
    fn advertised_host(&self) -> String {
        let record = self.state.nodes.get(&self.own.node);
        record.and_then(|record| record.facts.endpoints.first()).map(|at| at.host.clone()).unwrap_or_default()
    }

    /// True if this process has held a lease and State is at least as new as that lease. Otherwise the node may just
    /// have been fenced, and the claims in its State may have ended.
    fn knows_its_claims(&self) -> bool {
        self.lease.is_some_and(|lease| self.state.revision >= lease.revision)
    }

    /// True if the claim's instance may start now. All of these must hold:
    /// - the lease is live, and State is at least as new as the answer that granted the lease;
    /// - the claim, the lease and State's record of this node have the same lease epoch;
    /// - the record is for this boot, and the node is settled and not lost;
    /// - the guard is armed, if the record says so.
    fn may_start_claim(&self, claim: &Claim) -> bool {
        let Some(lease) = self.lease else { return false };
        let Some(record) = self.state.nodes.get(&self.own.node) else { return false };
        lease.is_live(self.now)
            && self.state.revision >= lease.revision
            && claim.lease_epoch == lease.epoch
            && record.lease_epoch == lease.epoch
            && record.boot == self.own.boot
            && record.is_settled()
            && !record.is_lost()
            // The leader relies on the recorded armed flag, so nothing starts while that flag is wrongly set.
            && (self.own.guard.armed || !record.facts.armed)
    }

    /// True if the slot has an instance that never ran because every start failed.
    fn all_starts_failed(&self) -> bool {
        let never_started = |instance: &InstanceReport| {
            matches!(instance.phase, InstancePhase::StartFailed(_)) && !instance.has_run()
        };
        self.instance().is_some_and(never_started)
    }

    /// True if the slot is returning to this node because its virtual machine was lost after a live migration.
    fn should_keep_disk(&self, claim: &Claim) -> bool {
        let operation = claim.operation.and_then(|id| self.state.operations.get(&id));
        let Some(OperationKind::Migration(migration)) = operation.map(|one| &one.kind) else { return false };
        migration.live.is_some() && migration.source == claim.node
    }

    /// The operation whose staging folder holds the state this claim starts from.
    fn staged_state(&self, claim: &Claim, spec: &ServiceSpec) -> Option<OperationId> {
        let id = claim.operation?;
        let OperationKind::Migration(migration) = &self.state.operations.get(&id)?.kind else { return None };
        if let Some(version) = migration.live {
            let moved_here = migration.target.as_ref() == Some(&claim.node) && version == claim.version;
            return moved_here.then_some(id);
        }
        spec.state.dir.as_ref()?;
        // The disk of a machine that was stopped for its move is always installed before the start.
        if spec.is_machine() {
            return None;
        }
        let is_rollback = match migration.phase {
            MigrationPhase::RollingBack | MigrationPhase::RolledBack => true,
            MigrationPhase::Planned
            | MigrationPhase::Preparing
            | MigrationPhase::Copying
            | MigrationPhase::Switchover
            | MigrationPhase::Verifying
            | MigrationPhase::Done => false,
        };
        // After a rollback the source uses its own state, unless the target ran and its state was copied back.
        let passes_before = if is_rollback { PASS_STOPPED } else { 0 };
        let is_staged = migration.passes > passes_before;
        is_staged.then_some(id)
    }
}

/// Returns `Some` if this exited or unhealthy instance is due for a restart. The value is true if the instance crashed.
fn find_due_restart(instance: &InstanceReport, spec: &ServiceSpec, may_be_repaired: bool) -> Option<bool> {
    let policy = &spec.restart;
    let unhealthy = ExitReason { kind: ExitKind::Unhealthy, code: None, signal: None };
    let failed = ExitReason { kind: ExitKind::Failed, code: None, signal: None };
    let (end, run_length, crashed) = match &instance.phase {
        InstancePhase::Exited(end) => (end, instance.last_run_length, !end.was_ended_by_host()),
        // The instance did not run this time, so the backoff is not reset. A failed first start is not a crash.
        InstancePhase::StartFailed(_) => {
            (&failed, Millis(0), instance.restarts > 0 && instance.last_exit.is_some())
        }
        InstancePhase::Running if instance.is_paused() => return None,
        InstancePhase::Running if instance.health == Health::Unhealthy && !spec.health.withdraws => {
            (&unhealthy, instance.phase_age, true)
        }
        InstancePhase::Starting
        | InstancePhase::Running
        | InstancePhase::Stopping
        | InstancePhase::Unknown(_) => return None,
    };
    let due =
        may_be_repaired || instance.phase_age >= end.restart_backoff(policy, instance.restarts, run_length);
    (end.should_restart(policy.when) && due).then_some(crashed)
}

/// What the guard does with an instance of this spec when the lease expires.
fn choose_isolation(spec: &ServiceSpec) -> Isolation {
    let grace = spec.isolation_grace();
    if spec.may_run_without_lease() {
        Isolation::Keep
    } else if grace == Millis(0) {
        Isolation::Kill
    } else {
        Isolation::Stop { grace }
    }
}
