//! Decides which instances of this node stop, start or start again, slot by slot. An instance
//! stops unless a claim made for this node, Raft id and boot has its token.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::effect::{Effect, Isolation, StartInstance, StopInstance};
use crate::ids::{InstanceId, OperationId, SlotId, Token};
use crate::job::ShardStatus;
use crate::lease::Lease;
use crate::observation::{
    ExitKind, ExitReason, Health, InstancePhase, InstanceReport, NodeReport, SlotReport,
};
use crate::spec::{MaxLoss, ServiceSpec};
use crate::state::{
    Claim, DataReadiness, InventoryStatus, MigrationPhase, OperationKind, PASS_STOPPED, ServiceRecord, State,
};
use crate::units::{BootMs, Millis};

/// SIGTERM, where no spec says otherwise.
const SIGTERM: i32 = 15;
/// The grace of an instance whose service is not known any more.
const ORPHAN_GRACE: Millis = Millis(10_000);

/// What the slots of this node need.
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
    let mut todo = SlotEffects::default();
    let mut slots: BTreeSet<&SlotId> = own.slots.keys().filter(|slot| state.covers_slot(slot)).collect();
    slots.extend(state.claims_on_node(&own.node).map(|(slot, _)| slot));
    for slot in slots {
        let here = LocalSlot { state, own, lease, now, slot };
        if let Some(stop) = here.needed_stop() {
            todo.stops.push(Effect::Stop(stop));
        } else if let Some(start) = here.needed_start() {
            todo.starts.push(Effect::Start(start));
        }
    }
    todo
}

/// Folders of slots whose service is deleted and in which nothing can run.
pub(super) fn folders_to_delete(state: &State, own: &NodeReport) -> Vec<Effect> {
    let gone = |slot: &SlotId, report: &SlotReport| {
        !needs_inventory(state, own)
            && state.covers_slot(slot)
            && report.highest_token <= state.current_token()
            && !state.services.contains_key(&slot.service)
            && state.slots.get(slot).is_none_or(|record| record.claims.is_empty())
            && report.instance.as_ref().is_none_or(|instance| !instance.phase.may_run())
    };
    let slots = own.slots.iter().filter(|(slot, report)| gone(slot, report));
    slots.map(|(slot, _)| Effect::DeleteFolder { slot: slot.clone() }).collect()
}

/// The slots of jobs that have nothing to tell until their next run, with their tokens. Reports would otherwise grow with
/// every job that ever ran here. The one with the highest token stays, since a recovery asks for that.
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

/// Does State still need this node's inventory, since a recovery or since it joined? A State without this node is older
/// than its admission.
fn needs_inventory(state: &State, own: &NodeReport) -> bool {
    state.nodes.get(&own.node).is_none_or(|record| record.inventory == InventoryStatus::Unheard)
}

/// This node's claims of one slot, made for its current Raft id (new after a wipe) and boot; oldest first.
fn claims_here<'a>(state: &'a State, own: &NodeReport, slot: &SlotId) -> Vec<&'a Claim> {
    let Some(raft_id) = state.nodes.get(&own.node).map(|record| record.raft_id) else { return Vec::new() };
    let mut mine: Vec<&Claim> =
        claims_of_any_disk(state, own, slot).filter(|claim| claim.raft_id == raft_id).collect();
    mine.sort_by_key(|claim| claim.token);
    mine
}

/// A claim of this host and boot that was told to stop, whatever its Raft id: after a wipe no other node can report
/// that nothing of it runs here.
fn find_stop_order<'a>(
    state: &'a State,
    own: &NodeReport,
    slot: &SlotId,
) -> Option<(&'a Claim, &'a crate::state::StopOrder)> {
    claims_of_any_disk(state, own, slot).find_map(|claim| Some((claim, claim.stop.as_ref()?)))
}

/// The claims of this host and boot, also those of disks that it had before.
fn claims_of_any_disk<'a>(
    state: &'a State,
    own: &NodeReport,
    slot: &SlotId,
) -> impl Iterator<Item = &'a Claim> {
    let claims = state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
    claims.filter(|claim| claim.node == own.node && claim.boot == own.boot)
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

    /// The stop that is due: of an instance that no claim covers, or whose claim was told to stop.
    fn needed_stop(&self) -> Option<StopInstance> {
        let claims = claims_here(self.state, self.own, self.slot);
        let running = self.instance().filter(|instance| instance.phase.may_run()).map(|i| i.id.token);
        if let Some(token) = running
            && !claims.iter().any(|claim| claim.token == token)
        {
            // After a recovery its claim is made again first. After a wipe it stands under the old disk's number until
            // the cluster orders the stop: if it cannot, what is critical runs on.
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
        Some(self.build_stop(order.token, spec.map(AsRef::as_ref), order.because.clone()))
    }

    /// Of an instance that no claim of the present disk covers.
    fn is_claimed_by_old_disk(&self, token: Token) -> bool {
        claims_of_any_disk(self.state, self.own, self.slot)
            .any(|claim| claim.token == token && claim.stop.is_none())
    }

    fn stop_unclaimed(&self, running: Token, granted_again: bool) -> StopInstance {
        let epoch = self.state.cluster.epoch;
        let changed = self.state.slots.get(self.slot).map(|record| Token { epoch, revision: record.changed });
        // The revision that ended the claim, so that this stop never makes a later grant void. Where that grant is known
        // already, the slot may have changed with it.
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
            signal: spec.map_or(SIGTERM, |spec| spec.stop.signal),
            grace: spec.map_or(ORPHAN_GRACE, |spec| spec.stop.grace),
            because,
        }
    }

    /// The start that is due: of a granted slot without an instance, or one whose run ended.
    fn needed_start(&self) -> Option<StartInstance> {
        let claims = claims_here(self.state, self.own, self.slot);
        // A claim waits until the older ones of its slot ended, because their acknowledgement must be seen first.
        let [claim] = claims.as_slice() else { return None };
        if claim.stop.is_some() || claim.token < self.highest_seen_token() {
            return None;
        }
        let service = self.service()?;
        let spec = service.spec_of(claim.version);
        let of_attempt = if service.is_job() { Some(self.spec_of_attempt(claim, spec)?) } else { None };
        let data_generation = match self.state.data_readiness(self.slot, claim) {
            DataReadiness::Unchecked => None,
            DataReadiness::Confirmed => Some(claim.token),
            DataReadiness::Pending | DataReadiness::Superseded => return None,
        };
        let restart = match self.instance() {
            Some(instance) if instance.id.token == claim.token => {
                if service.exclusive && self.state.may_run_elsewhere_after(&instance.phase) {
                    return None;
                }
                let crashed = find_due_restart(instance, spec)?;
                let in_place = crashed && spec.may_run_without_lease() && self.knows_its_claims();
                if !in_place && !self.may_start_claim(claim) || self.is_moving_away(claim, instance) {
                    return None;
                }
                instance.restarts.saturating_add(1)
            }
            Some(instance) if instance.phase.may_run() => return None,
            Some(_) | None if !self.may_start_claim(claim) => return None,
            Some(_) | None => 0,
        };
        let mut spec_to_run = of_attempt.map_or_else(|| spec.clone(), Arc::new);
        // A service that may lose everything may also lose its folder while it runs.
        if data_generation.is_some() && self.state.max_loss_of(&self.slot.service) == MaxLoss::Nothing {
            Arc::make_mut(&mut spec_to_run).data_generation = data_generation;
        }
        // A confirmed folder has had the copy moved into it already.
        let takes_copy = data_generation.is_none() && (restart == 0 || self.all_starts_failed());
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

    /// What starts under the claim of a job, if anything: once, however it ends. Only the log makes another attempt.
    fn spec_of_attempt(&self, claim: &Claim, spec: &ServiceSpec) -> Option<ServiceSpec> {
        let (key, run, shard) = self.state.run_in_slot(self.slot)?;
        let is_untried = claim.token > self.highest_seen_token()
            && self.instance().is_none_or(|it| it.id.token != claim.token);
        let is_wanted = self
            .state
            .attempt_of_claim(self.slot, claim.token)
            .is_some_and(|(_, status)| *status == ShardStatus::Running);
        (is_untried && is_wanted).then(|| spec.with_variables(run.attempt_variables(key, shard)))
    }

    /// Is the claim's machine moving to another node while it runs? It may be there already, so it starts again here
    /// only if the migration fails.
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

    /// Has this process had a lease, and is State as new as its answer? If not, the node may just have been fenced, and
    /// the claims that it knows may be over.
    fn knows_its_claims(&self) -> bool {
        self.lease.is_some_and(|lease| self.state.revision >= lease.revision)
    }

    /// May the claim's instance start now? All of this has to hold:
    /// - the lease is live, and State is at least as new as the answer that gave it;
    /// - the claim, the lease and State's record of this node have the same lease epoch;
    /// - the record is of this boot, settled and not lost;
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
            // If State says that the guard is armed, it has to be: otherwise nothing starts until State is corrected.
            && (self.own.guard.armed || !record.facts.armed)
    }

    /// Is there an instance that never ran, because all its starts failed?
    fn all_starts_failed(&self) -> bool {
        let failed =
            |own: &InstanceReport| matches!(own.phase, InstancePhase::StartFailed(_)) && !own.has_run();
        self.instance().is_some_and(failed)
    }

    /// Does the slot return here because its machine had left and was lost?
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
        spec.state_dir.as_ref()?;
        let given_back = match migration.phase {
            MigrationPhase::RollingBack | MigrationPhase::RolledBack => true,
            MigrationPhase::Planned
            | MigrationPhase::Preparing
            | MigrationPhase::Copying
            | MigrationPhase::Switchover
            | MigrationPhase::Verifying
            | MigrationPhase::Done => false,
        };
        // A source that gets its slot back has its own state, unless the target ran and its state was copied back.
        let passes_before = if given_back { PASS_STOPPED } else { 0 };
        let staged = migration.passes > passes_before;
        staged.then_some(id)
    }
}

/// May this ended or unhealthy instance be started again now? If so: did it crash?
fn find_due_restart(instance: &InstanceReport, spec: &ServiceSpec) -> Option<bool> {
    let policy = &spec.restart;
    let unhealthy = ExitReason { kind: ExitKind::Unhealthy, code: None, signal: None };
    let failed = ExitReason { kind: ExitKind::Failed, code: None, signal: None };
    let (end, ran, crashed) = match &instance.phase {
        InstancePhase::Exited(end) => (end, instance.last_run_length, !end.was_ended_by_host()),
        // It did not run this time, so the back-off does not start again. The first start is no restart.
        InstancePhase::StartFailed(_) => {
            (&failed, Millis(0), instance.restarts > 0 && instance.last_exit.is_some())
        }
        InstancePhase::Running if instance.health == Health::Unhealthy => {
            (&unhealthy, instance.phase_age, true)
        }
        InstancePhase::Starting
        | InstancePhase::Running
        | InstancePhase::Stopping
        | InstancePhase::Unknown(_) => return None,
    };
    let due = instance.phase_age >= end.restart_backoff(policy, instance.restarts, ran);
    (end.should_restart(policy.when) && due).then_some(crashed)
}

/// What the guard does with an instance of this spec when the lease runs out.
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
