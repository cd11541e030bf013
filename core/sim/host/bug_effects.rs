//! The effects of switched-off rules and planted bugs. Each function does the normal thing unless a test breaks it.

use std::borrow::Cow;
use std::sync::Arc;

use quorate_model::data::UNMARKED;
use quorate_model::ids::{LeaseEpoch, NodeId, OperationId, Revision, SlotId, Token};
use quorate_model::lease::{Lease, LeaseHolder, LeaseStanding};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{Health, NodeReport, Observed};
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_state::command::{Command, OperationStep, Proposal};
use quorate_state::plan_report::Plan;
use quorate_state::{
    AppliedEntry, Evidence, InventoryStatus, NodeRecord, NodeStanding, Operation, OperationKind, RecordTable,
    Rejection, SlotRecord, State,
};

use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::messages::GuardCall;
use crate::host::node_memory::SimNode;
use crate::planted_bugs::{BugKind, SafetyRule};
use crate::raft_log::SimRaftMessage;
use crate::releases;

/// Applies an entry as a release with this feature level would.
pub(crate) fn apply_entry(
    ctx: &SimContext,
    level: FeatureLevel,
    state: &mut State,
    revision: Revision,
    proposals: &[Proposal],
) -> AppliedEntry {
    let before = state.level;
    let asks_for_level = proposals.iter().map(|proposal| proposal.command.required_level()).max();
    if ctx.is_rule_off(SafetyRule::NewCommandsWait) && level > FeatureLevel::FIRST {
        state.level = before.max(asks_for_level.unwrap_or_default());
    }
    if ctx.is_rule_off(SafetyRule::OlderReleasesStayOut) && asks_for_level == Some(FeatureLevel::FIRST) {
        state.level = FeatureLevel::FIRST;
    }
    let hidden_holds = crate::sites::bugs::take_member_holds(ctx, state);
    let applied = releases::apply_as_release(level, state, revision, proposals);
    for (name, hold) in hidden_holds {
        state.holds.insert(name, hold);
    }
    if ctx.is_rule_off(SafetyRule::OlderReleasesStayOut) {
        state.level = state.level.max(before);
    }
    applied
}

/// Removes the entries from a message if the node's release cannot read them.
pub(crate) fn drop_unreadable_entries(
    ctx: &SimContext,
    level: FeatureLevel,
    message: SimRaftMessage,
) -> SimRaftMessage {
    if ctx.is_rule_off(SafetyRule::UnreadableIsNotLogged) {
        message
    } else {
        releases::drop_unreadable_entries(level, message)
    }
}

/// Checks that a node may forward or propose a command.
pub(crate) fn check_level(
    ctx: &SimContext,
    node: &SimNode,
    command: &Command,
    hops: u32,
) -> Result<(), Rejection> {
    let can_read = node.level >= command.required_level();
    let forwards_unreadable = !can_read && hops > 0 && ctx.is_rule_off(SafetyRule::UnreadableIsNotLogged);
    let skips_wait = can_read && ctx.is_rule_off(SafetyRule::NewCommandsWait);
    if forwards_unreadable || skips_wait { Ok(()) } else { node.check_level(command) }
}

/// Changes State without `apply`.
pub(crate) fn corrupt_state(ctx: &SimContext, host: usize, state: &mut State) {
    crate::jobs::corrupt_jobs(ctx, state);
    crate::sick_hosts::forget_failed_nodes(ctx, state);
    crate::addresses::shorten_graces(ctx, state);
    crate::primaries::corrupt_rules(ctx, state);
    crate::host::cell::forget_stop_times(ctx, state);
    crate::relations::forget_relations(ctx, state);
    crate::sites::bugs::forget_who_left(ctx, state);
    crate::sites::bugs::forget_step_histories(ctx, state);
    crate::sites::release_bugs::corrupt_releases(ctx, state);
    if ctx.is_rule_off(SafetyRule::PatienceDoubtedAfterRecovery) && state.cluster.recovery.is_some() {
        for slot in std::mem::take(&mut state.patience).keys() {
            state
                .slots
                .update(slot, |record| record.claims.iter_mut().for_each(|claim| claim.critical = false));
        }
    }
    if ctx.has_bug(BugKind::ForgetExistingData) {
        for slot in state.data.clone().keys() {
            state.data.update(slot, |data| {
                data.home.take_if(|home| home.generation == UNMARKED);
                data.choice = None;
            });
        }
    }
    if ctx.has_bug(BugKind::ForgetChosenBackup) {
        for slot in state.data_backups.clone().keys() {
            state.data_backups.update(slot, |record| record.chosen = None);
        }
    }
    if ctx.has_bug(BugKind::UnequalApply) && host == 1 && state.revision.0 > 60 {
        state.cluster.kv_bytes += 1;
    }
    if ctx.has_bug(BugKind::ForgetClaimsOfLost) {
        forget_lost_claims(state);
    }
    crate::proxied::corrupt_ports(ctx, state);
    if ctx.has_bug(BugKind::ForgetFinishedWork) {
        state.runs = RecordTable::new();
    }
    if ctx.has_bug(BugKind::SecondFence) {
        duplicate_fence(state);
    }
    if ctx.is_rule_off(SafetyRule::InventoriesFirst)
        && let Some(recovery) = state.cluster.recovery.as_mut()
    {
        recovery.open = false;
        update_nodes(state, |record| record.inventory = InventoryStatus::Settled);
    }
    if ctx.is_rule_off(SafetyRule::FormerMembersStayOut) {
        let epoch = state.recovery_epoch();
        update_nodes(state, |record| record.recovery_epoch = epoch);
    }
    if ctx.is_rule_off(SafetyRule::StricterTerms) {
        let terms = state.cluster.settings.terms;
        update_nodes(state, |record| record.held = terms);
    }
}

fn update_nodes(state: &mut State, change: impl Fn(&mut NodeRecord)) {
    let nodes: Vec<NodeId> = state.nodes.keys().cloned().collect();
    for node in nodes {
        state.nodes.update(&node, &change);
    }
}

fn forget_lost_claims(state: &mut State) {
    let lost = |record: &NodeRecord| matches!(record.standing, NodeStanding::Lost { .. });
    let gone: Vec<NodeId> =
        state.nodes.iter().filter(|(_, record)| lost(record)).map(|(node, _)| node.clone()).collect();
    let hit = |record: &SlotRecord| record.claims.iter().any(|claim| gone.contains(&claim.node));
    let slots: Vec<SlotId> =
        state.slots.iter().filter(|(_, record)| hit(record)).map(|(slot, _)| slot.clone()).collect();
    for slot in slots {
        state.slots.update(&slot, |record| record.claims.retain(|claim| !gone.contains(&claim.node)));
    }
}

fn duplicate_fence(state: &mut State) {
    let running = state.operations.iter().find_map(|(id, operation)| match &operation.kind {
        OperationKind::Fence(_) if operation.ended.is_none() && id.0 < 1_000_000 => {
            Some((*id, operation.clone()))
        }
        _ => None,
    });
    if let Some((id, operation)) = running {
        state.operations.insert(OperationId(id.0 + 1_000_000), operation);
    }
}

/// Returns the observations that the leader uses, distorted by any planted bug.
pub(crate) fn distort_observed(
    ctx: &SimContext,
    state: &State,
    mut observed: Observed,
    wall: WallMs,
) -> Observed {
    if ctx.has_bug(BugKind::ImpatientSilence) {
        // Pretend that every silent node has been silent for a minute longer.
        let long = Millis(60_000);
        observed.now = observed.now + long;
        let heard: Vec<(NodeId, BootMs)> = observed
            .nodes
            .iter()
            .filter(|(_, heard)| observed.now.duration_since(heard.received_at).0 < 61_000)
            .map(|(node, heard)| (node.clone(), heard.received_at + long))
            .collect();
        for (node, received) in heard {
            if let Some(heard) = observed.nodes.get_mut(&node) {
                heard.received_at = received;
                heard.answer_advanced_at = heard.answer_advanced_at + long;
            }
        }
        let since = observed.raft.leading_since;
        observed.raft.leading_since = since
            .map(|since| if observed.now.duration_since(since).0 < 61_000 { since + long } else { since });
        observed.known_since = observed.known_since.iter().map(|(n, at)| (n.clone(), *at + long)).collect();
    }
    if ctx.has_bug(BugKind::BlindRollout) {
        for node in observed.nodes.keys().cloned().collect::<Vec<NodeId>>() {
            let slots = observed.nodes.get_mut(&node).map(|heard| &mut heard.report.slots);
            let known = slots.into_iter().flat_map(|slots| slots.values_mut());
            known.filter_map(|known| known.instance.as_mut()).for_each(|own| own.health = Health::Unhealthy);
        }
    }
    if ctx.is_rule_off(SafetyRule::CountFromOwnElection) {
        // The `lost` entry holds the wall-clock time of the node that proposed it.
        let ages = state.nodes.values().filter_map(|record| match &record.standing {
            NodeStanding::Lost { at, .. } => Some(Millis(wall.0.saturating_sub(at.0))),
            NodeStanding::Alive => None,
        });
        let since = ages.max().map(|age| BootMs(observed.now.0.saturating_sub(age.0)));
        observed.raft.leading_since =
            observed.raft.leading_since.map(|own| since.map_or(own, |at| own.min(at)));
    }
    observed
}

/// Returns State as the planner sees it. With the planted bug, every volume seems to be mounted for reading only.
pub(crate) fn forget_writers<'a>(ctx: &SimContext, mut state: Cow<'a, State>) -> Cow<'a, State> {
    if !ctx.has_bug(BugKind::ForgetWriters) {
        return state;
    }
    for name in state.services.clone().keys() {
        state.to_mut().services.update(name, |service| {
            for known in &mut service.versions {
                if let Some(options) = &mut Arc::make_mut(&mut known.spec).container {
                    Arc::make_mut(options).volumes.iter_mut().for_each(|volume| volume.read_only = true);
                }
            }
        });
    }
    state
}

/// Applies planted bugs to the leader's plan.
pub(crate) fn distort_plan(ctx: &SimContext, state: &State, plan: &mut Plan) {
    if ctx.has_bug(BugKind::HastyRollout) {
        stop_all_replicas(state, plan);
    }
    crate::proxied::distort_plan(ctx, state, plan);
    crate::sick_hosts::drop_moves(ctx, plan);
    crate::sites::release_bugs::stop_running_steps(ctx, state, plan);
    if ctx.has_bug(BugKind::NothingIsGranted) {
        plan.commands.retain(|command| !matches!(command, Command::Grant { .. }));
    }
    if ctx.has_bug(BugKind::IdlePreemption) {
        let claims = state.slots.iter().filter_map(|(slot, record)| Some((slot, record.claims.first()?)));
        let running = claims.into_iter().find(|(_, claim)| claim.stop.is_none());
        plan.commands.extend(running.map(|(slot, claim)| Command::StopClaim {
            slot: slot.clone(),
            token: claim.token,
            because: "planted".to_owned(),
            operation: None,
        }));
    }
    if ctx.has_bug(BugKind::RepeatedFence) {
        plan.commands
            .extend(state.operations.iter().filter_map(|(id, operation)| repeat_fence(*id, operation)));
    }
    if ctx.has_bug(BugKind::RestlessPlan) {
        let claims = state.slots.iter().filter_map(|(slot, record)| Some((slot, record.claims.first()?)));
        plan.commands.extend(claims.into_iter().next().map(|(slot, claim)| Command::EndClaim {
            slot: slot.clone(),
            token: claim.token,
            evidence: Evidence::Silence { lease_epoch: LeaseEpoch(0), waited: Millis(state.revision.0) },
        }));
    }
    crate::relations::keep_rebalancing(ctx, state, plan);
    if ctx.has_bug(BugKind::SilentPlan) {
        plan.waiting.clear();
    }
    if ctx.has_bug(BugKind::GrantInWrongEpoch) {
        for command in &mut plan.commands {
            if let Command::Grant { lease_epoch, .. } = command {
                lease_epoch.0 += 1;
            }
        }
    }
}

/// The command that orders another fencing attempt while the current one is in progress.
fn repeat_fence(id: OperationId, operation: &Operation) -> Option<Command> {
    let OperationKind::Fence(fence) = &operation.kind else { return None };
    let by = fence.by_node.clone().filter(|_| operation.ended.is_none())?;
    let attempt = fence.attempt + 1;
    let step = OperationStep::FenceAttempt { by, attempt, level: fence.level, method: fence.method };
    Some(Command::Advance { operation: id, from_step: operation.step, step })
}

/// If the plan stops one instance for an operation, also stops all other instances of its service.
fn stop_all_replicas(state: &State, plan: &mut Plan) {
    let mut more = Vec::new();
    for command in &plan.commands {
        let Command::StopClaim { slot, because, operation: Some(operation), .. } = command else { continue };
        let others = state.slots.iter().filter(|(other, _)| other.service == slot.service && *other != slot);
        for (other, claim) in others.filter_map(|(other, record)| Some((other, record.claims.first()?))) {
            let slot = other.clone();
            let token = claim.token;
            let because = because.clone();
            let operation = Some(*operation);
            more.push(Command::StopClaim { slot, token, because, operation });
        }
    }
    plan.commands.extend(more);
}

/// What State says about a node's lease, both for the node and for the leader that renews it.
pub(crate) fn lease_standing<'a>(ctx: &SimContext, record: &'a NodeRecord) -> LeaseStanding<'a> {
    let standing = record.lease_standing();
    if ctx.is_rule_off(SafetyRule::RejoinAfterExpiry) {
        LeaseStanding { alive: true, ..standing }
    } else {
        standing
    }
}

/// Returns the report to send with a heartbeat. The inventory is withheld while the guard holds a lease under terms
/// that were lost in a recovery.
pub(crate) fn mark_old_lease(
    ctx: &SimContext,
    node: &SimNode,
    mut report: NodeReport,
    now: BootMs,
) -> NodeReport {
    if !ctx.is_rule_off(SafetyRule::OldLeaseEndsFirst) {
        let left = node.lease_holder.longest_time_left(now);
        report.guard.answering &= !node.state.is_lease_of_lost_terms(&report.node, left);
    }
    report
}

/// The lease that a node believes it has.
pub(crate) fn believed_lease(ctx: &SimContext, node: &SimNode, host: &SimHost, now: BootMs) -> Option<Lease> {
    let terms = node.state.cluster.settings.terms;
    if ctx.is_rule_off(SafetyRule::CurrentToken) {
        // As if the guard's answer were enough to continue after a restart.
        let epoch = host.disk.lease_epoch?;
        let valid_until = host.guard_state.valid_until?;
        return Some(Lease { epoch, valid_until, revision: Revision(0), terms, expired: false });
    }
    if ctx.has_bug(BugKind::StartWithoutLease) {
        let record = node.state.nodes.get(&host.name)?;
        let epoch = record.lease_epoch;
        let valid_until = now + terms.lease;
        return Some(Lease { epoch, valid_until, revision: Revision(0), terms, expired: false });
    }
    let mut lease = node.lease_holder.lease().copied();
    if lease.is_none() && ctx.is_rule_off(SafetyRule::RestartAfterOwnLease) {
        let epoch = LeaseEpoch::default();
        return Some(Lease { epoch, valid_until: BootMs(0), revision: Revision(0), terms, expired: true });
    }
    if let Some(lease) = lease.as_mut().filter(|_| ctx.is_rule_off(SafetyRule::AppliedRevision)) {
        lease.revision = Revision(0);
    }
    match (lease, node.stretched_lease) {
        (Some(lease), Some((_, until))) if until > lease.valid_until => {
            Some(Lease { valid_until: until, expired: false, ..lease })
        }
        _ => lease,
    }
}

/// State and report as the node passes them to `reconcile`.
pub(crate) fn reconcile_input(
    ctx: &SimContext,
    node: &SimNode,
    host: &SimHost,
    report: &mut NodeReport,
) -> State {
    let mut state = node.state.clone();
    crate::sites::release_bugs::keep_first_versions(ctx, &mut state);
    if ctx.is_rule_off(SafetyRule::CurrentToken) {
        report.slots.values_mut().for_each(|slot| slot.highest_token = Token::default());
    }
    if ctx.has_bug(BugKind::RestartHeld) {
        state.holds = RecordTable::new();
    }
    if ctx.has_bug(BugKind::StartForeignClaims)
        && let Some(own) = state.nodes.get(&host.name).cloned()
    {
        let foreign = |record: &SlotRecord| record.claims.iter().any(|claim| claim.node != host.name);
        let slots: Vec<SlotId> =
            state.slots.iter().filter(|(_, record)| foreign(record)).map(|(slot, _)| slot.clone()).collect();
        for slot in slots {
            state.slots.update(&slot, |record| {
                for claim in &mut record.claims {
                    (claim.node, claim.raft_id) = (host.name.clone(), own.raft_id);
                    (claim.boot, claim.lease_epoch) = (own.boot.clone(), own.lease_epoch);
                }
            });
        }
    }
    if ctx.is_rule_off(SafetyRule::ClaimNamesBoot)
        && let Some(epoch) = state.nodes.get(&host.name).map(|record| record.lease_epoch)
    {
        let slots: Vec<SlotId> = state.claims_on_node(&host.name).map(|(slot, _)| slot.clone()).collect();
        for slot in slots {
            state.slots.update(&slot, |record| {
                for claim in record.claims.iter_mut().filter(|claim| claim.node == host.name) {
                    claim.boot = host.boot_id();
                    claim.lease_epoch = epoch;
                }
            });
        }
    }
    state
}

/// Makes a node mishandle its lease at the end of each tick, if a test switched a lease rule off.
pub(crate) fn misuse_lease(ctx: &mut SimContext, node: &mut SimNode, host: &mut SimHost, now: BootMs) {
    if ctx.is_rule_off(SafetyRule::RejoinAfterExpiry)
        && node.lease_holder.lease().is_some_and(|lease| lease.expired)
    {
        // The lease holder forgets everything. It needs a new session, because its sequence numbers restart.
        node.session = ctx.next_serial();
        node.lease_holder = LeaseHolder::new(host.boot_id(), None, None, now);
    }
    if ctx.is_rule_off(SafetyRule::TermsByRenewal) {
        let terms = node.state.cluster.settings.terms;
        let taken = node.stretched_lease.map_or(0, |(number, _)| number);
        if let Some(lease) = node.lease_holder.lease().copied()
            && terms.number > taken.max(lease.terms.number)
        {
            let sent = BootMs(lease.valid_until.0.saturating_sub(lease.terms.lease.0));
            let valid_until = sent + terms.lease;
            let session = node.session;
            let number = host.guard_state.newest_renewal.1 + 1;
            let terms = terms.number;
            ctx.call_guard(host, GuardCall::Renew { session, number, valid_until, terms, lifted: false });
            node.stretched_lease = Some((terms, valid_until));
            node.needs_reconcile = true;
        }
    }
}

/// The leader assumes that every guard holds the newest patience.
pub(crate) fn assume_patience_held(ctx: &SimContext, state: &State, mut observed: Observed) -> Observed {
    if ctx.is_rule_off(SafetyRule::PatienceHeldByGuard) {
        for node in state.nodes.keys() {
            if let Some(received) = observed.nodes.get_mut(node) {
                received.report.patience = Some(state.patience_version());
            }
        }
    }
    observed
}
