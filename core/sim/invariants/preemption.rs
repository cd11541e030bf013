//! Checks that preemption stops only instances of lower priority, and only if that lets a more important one run.
//!
//! Whenever a plan names a wanted instance as a victim, or stops it without another reason, a slot of higher priority must fit afterwards.

use std::collections::BTreeMap;

use quorate_model::ids::{NodeId, OperationId, SlotId, Token};
use quorate_model::observation::{InstancePhase, NodeReport, Observed, SlotReport};
use quorate_model::spec::Resources;
use quorate_state::command::{Command, RunVerdict};
use quorate_state::plan_report::{Plan, RelationWait, WaitCause, WaitReason, Waiting};
use quorate_state::{Claim, DataReadiness, ServiceRecord, State};

use crate::CoverageEvent;
use crate::ground_truth::CheckResult;
use crate::host::context::SimContext;

pub(super) fn check_preemptions(
    state: &State,
    observed: &Observed,
    plan: &Plan,
    ctx: &mut SimContext,
) -> CheckResult {
    let stops = plan.commands.iter().filter_map(|command| match command {
        Command::StopClaim { slot, token, operation, .. } => Some(((slot, *token), *operation)),
        _ => None,
    });
    let stops: BTreeMap<(&SlotId, Token), Option<OperationId>> = stops.collect();
    // An instance that has finished, or keeps failing on its node, is stopped for that reason and not preempted.
    let leaves = |slot: &SlotId| {
        plan.commands.iter().any(|command| {
            matches!(command, Command::RecordRunEnd { slot: ended, verdict, .. }
            if ended == slot && *verdict != RunVerdict::Restarts)
        })
    };
    for ((slot, token), _) in
        stops.iter().filter(|((slot, _), operation)| operation.is_none() && !leaves(slot))
    {
        let Some((service, claim)) = preempted_claim(state, slot, *token) else { continue };
        if !is_named_as_victim(plan, slot) && has_other_reason(state, observed, plan, (slot, claim), service)
        {
            continue;
        }
        ctx.count_event(CoverageEvent::Preemptions);
        let stays = |(other, claim): &(&SlotId, &Claim)| {
            claim.stop.is_none() && !stops.contains_key(&(*other, claim.token))
        };
        let remaining: Vec<Resources> = state
            .claims_on_node(&claim.node)
            .filter(stays)
            .filter_map(|(slot, claim)| {
                Some(state.services.get(&slot.service)?.spec_of(claim.version).resources)
            })
            .collect();
        if !has_beneficiary(state, service, &claim.node, &remaining) {
            let priority = service.spec.priority;
            let commands = &plan.commands;
            return Err(format!("{slot} ({priority}) stops on {} for nobody, by {commands:?}", claim.node));
        }
    }
    Ok(())
}

fn is_named_as_victim(plan: &Plan, slot: &SlotId) -> bool {
    plan.waiting.values().flatten().any(|line| {
        matches!(&line.cause, WaitCause::Other(WaitReason::MakingRoom(_, victims)) if victims.contains(slot))
    })
}

/// True if what the leader knows justifies the stop without a preemption.
fn has_other_reason(
    state: &State,
    observed: &Observed,
    plan: &Plan,
    (slot, claim): (&SlotId, &Claim),
    service: &ServiceRecord,
) -> bool {
    let token = &claim.token;
    // After a recovery nothing can start under this claim, so it is stopped to be granted again.
    let heard = observed.nodes.get(&claim.node).and_then(|heard| heard.report.slots.get(slot));
    let is_late = |known: &SlotReport| {
        known.instance.as_ref().is_some_and(|instance| state.may_run_elsewhere_after(&instance.phase))
    };
    if heard.is_some_and(|known| known.highest_token > *token || is_late(known)) {
        return true;
    }
    // A node that was proven dead returns, and runs nothing under a claim from before a recovery.
    let is_old = state.cluster.recovery.as_ref().is_some_and(|recovery| claim.since < recovery.begun);
    let instance = heard.and_then(|known| known.instance.as_ref()).filter(|it| it.id.token == *token);
    let is_idle = instance.is_none_or(|it| !it.phase.may_run() || it.phase == InstancePhase::Starting);
    if is_old && is_idle && state.nodes.get(&claim.node).is_some_and(|node| node.proof().is_some()) {
        return true;
    }
    // After a recovery, every member restarts as a replica.
    if service.spec.has_primary() && state.predates_recovery(claim) {
        return true;
    }
    // An operator chose other data, or withdrew the choice that the claim was granted for.
    let choice = state.data.get(slot).and_then(|data| data.choice.as_ref());
    if choice.is_some_and(|choice| *token <= choice.token)
        || state.data_readiness(slot, claim) == DataReadiness::Superseded
    {
        return true;
    }
    // The node could not prepare the folder, so nothing has run under this claim.
    let folders = observed.deleted_data.get(&claim.node).and_then(|it| it.state_folders.as_ref());
    if folders.is_some_and(|report| report.find_failure(slot, *token).is_some()) {
        return true;
    }
    // A recovery has adopted the claim, and its instance cannot start again because the node has no folder for it.
    let has_failed = instance.is_some_and(|it| matches!(it.phase, InstancePhase::StartFailed(_)));
    let has_no_folder =
        folders.is_some_and(|report| report.folders_of(slot).iter().all(|it| !it.mark.holds(*token)));
    if token.epoch < state.cluster.epoch && service.spec.state.dir.is_some() && has_failed && has_no_folder {
        return true;
    }
    // A failed release stops its new version, to see whether that has changed its data.
    if state.is_halted_for_inspection(&slot.service) {
        return true;
    }
    // The spare of a replaced release makes way for that of the next one.
    if state.is_wanted_spare(slot) && claim.version < service.version {
        return true;
    }
    // A release starts afresh what it has inherited in a bad state from the release before it.
    let change = state.find_member_change(&slot.service);
    let is_inherited = change.is_some_and(|(_, candidate, _)| claim.since < candidate.since);
    if is_inherited && instance.is_some_and(|it| !it.is_healthy()) {
        return true;
    }
    // An address holder reserves nothing, and follows the instances of its service.
    if service.spec.origin.address_of.is_some() {
        return true;
    }
    // An outdated instance has the data that another service waits for.
    let holds_awaited_data = plan.waiting.values().flatten().any(|line| {
        let WaitCause::Relation { detail, .. } = &line.cause else { return false };
        matches!(&**detail, RelationWait::EarlierWriter { writer, .. } if writer == slot)
    });
    if holds_awaited_data && claim.version < service.version {
        return true;
    }
    // The node has reported that the instance's engine or link does not work.
    if observed.nodes.get(&claim.node).is_some_and(|heard| is_sick(&heard.report)) {
        return true;
    }
    // The instance breaks a relation, or makes way for the stop of a service that it depends on.
    let is_awaited = |line: &Waiting| {
        matches!(
            line.cause,
            WaitCause::Relation { .. }
                | WaitCause::Operator(_)
                | WaitCause::Other(WaitReason::StepRunning(_))
        )
    };
    let depends = service.spec.relations().with.is_some() || !service.spec.relations().needs.is_empty();
    state.find_broken_relation(slot, claim).is_some()
        || (depends && plan.waiting.values().flatten().any(is_awaited))
}

fn is_sick(report: &NodeReport) -> bool {
    let networks = report.list_networks();
    report.executors.iter().any(|fact| fact.unavailable.is_some()) || networks.iter().any(|it| !it.is_up)
}

/// The service and claim, if preemption is the only possible reason to stop the claim.
fn preempted_claim<'a>(
    state: &'a State,
    slot: &SlotId,
    token: Token,
) -> Option<(&'a ServiceRecord, &'a Claim)> {
    let service = state.services.get(&slot.service)?;
    let [claim] = state.slots.get(slot)?.claims.as_slice() else { return None };
    let node = state.nodes.get(&claim.node)?;
    let wanted = state.is_slot_wanted(slot) && claim.token == token && node.raft_id == claim.raft_id;
    (wanted && node.shutdown_phase().is_none()).then_some((service, claim))
}

/// True if a slot of higher priority needs a claim and fits on the node next to the remaining instances.
fn has_beneficiary(state: &State, victim: &ServiceRecord, node: &NodeId, remaining: &[Resources]) -> bool {
    let Some(record) = state.nodes.get(node) else { return false };
    let cpu: u32 = remaining.iter().map(|resources| resources.cpu.0).sum();
    let memory: u64 = remaining.iter().map(|resources| resources.memory.0).sum();
    let capacity = record.facts.capacity;
    let lost = |claim: &Claim| state.nodes.get(&claim.node).is_none_or(|record| record.is_lost());
    state.services.iter().filter(|(_, service)| service.spec.priority > victim.spec.priority).any(
        |(name, s)| {
            let mut wanted = state.slots.range(quorate_state::slot_range(name)).map(|(slot, _)| slot.clone());
            let fits = |service: &ServiceRecord| {
                cpu + service.spec.resources.cpu.0 <= capacity.cpu.0
                    && memory + service.spec.resources.memory.0 <= capacity.memory.0
            };
            wanted.any(|slot| {
                // Until a new version is promoted, a slot may start with the previous version.
                let has_room =
                    fits(s) || state.service_to_start(&slot).is_some_and(|previous| fits(&previous));
                if !has_room || !state.is_slot_wanted(&slot) {
                    return false;
                }
                let claims = state.slots.get(&slot).map_or(&[][..], |record| record.claims.as_slice());
                if s.exclusive { claims.is_empty() } else { claims.iter().all(lost) }
            })
        },
    )
}
