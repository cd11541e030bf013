//! Checks that preemption only stops instances of lower priority, and only where that lets a more important one run:
//! whatever is stopped although it is wanted makes room for a slot that then fits.

use std::collections::BTreeMap;

use super::CheckResult;
use crate::command::{Command, RunVerdict};
use crate::ids::{NodeId, OperationId, SlotId, Token};
use crate::observation::{Observed, SlotReport};
use crate::plan_report::Plan;
use crate::sim::CoverageEvent;
use crate::sim::host::context::SimContext;
use crate::spec::Resources;
use crate::state::{Claim, DataReadiness, ServiceRecord, State};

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
    // What has finished, or fails on its node again and again, stops for a reason of its own.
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
        // Nothing starts under this claim any more, by orders of before a recovery or while one is open: it is made anew.
        let heard = observed.nodes.get(&claim.node).and_then(|heard| heard.report.slots.get(slot));
        let is_late = |known: &SlotReport| {
            known.instance.as_ref().is_some_and(|instance| state.may_run_elsewhere_after(&instance.phase))
        };
        if heard.is_some_and(|known| known.highest_token > *token || is_late(known)) {
            continue;
        }
        // It stops for other data: an operator chose some, or withdrew the choice that it was granted for.
        let choice = state.data.get(slot).and_then(|data| data.choice.as_ref());
        if choice.is_some_and(|choice| *token <= choice.token)
            || state.data_readiness(slot, claim) == DataReadiness::Superseded
        {
            continue;
        }
        ctx.count_event(CoverageEvent::Preemptions);
        let stays = |(other, claim): &(&SlotId, &Claim)| {
            claim.stop.is_none() && !stops.contains_key(&(*other, claim.token))
        };
        let kept: Vec<Resources> = state
            .claims_on_node(&claim.node)
            .filter(stays)
            .filter_map(|(slot, claim)| {
                Some(state.services.get(&slot.service)?.spec_of(claim.version).resources)
            })
            .collect();
        if !has_beneficiary(state, service, &claim.node, &kept) {
            let (priority, commands) = (service.spec.priority, &plan.commands);
            return Err(format!("{slot} ({priority}) stops on {} for nobody, by {commands:?}", claim.node));
        }
    }
    Ok(())
}

/// A claim that only another slot's need of room can have ended.
fn preempted_claim<'a>(
    state: &'a State,
    slot: &SlotId,
    token: Token,
) -> Option<(&'a ServiceRecord, &'a Claim)> {
    let service = state.services.get(&slot.service)?;
    let [claim] = state.slots.get(slot)?.claims.as_slice() else { return None };
    let node = state.nodes.get(&claim.node)?;
    let wanted = state.is_slot_wanted(slot) && claim.token == token && node.raft_id == claim.raft_id;
    wanted.then_some((service, claim))
}

/// Is there a more important slot without a claim that fits beside what stays?
fn has_beneficiary(state: &State, victim: &ServiceRecord, node: &NodeId, kept: &[Resources]) -> bool {
    let Some(record) = state.nodes.get(node) else { return false };
    let cpu: u32 = kept.iter().map(|resources| resources.cpu.0).sum();
    let memory: u64 = kept.iter().map(|resources| resources.memory.0).sum();
    let capacity = record.facts.capacity;
    let lost = |claim: &Claim| state.nodes.get(&claim.node).is_none_or(|record| record.is_lost());
    state.services.iter().filter(|(_, service)| service.spec.priority > victim.spec.priority).any(
        |(name, s)| {
            let mut wanted = state.slots.range(crate::state::slot_range(name)).map(|(slot, _)| slot.clone());
            let fits = |service: &ServiceRecord| {
                cpu + service.spec.resources.cpu.0 <= capacity.cpu.0
                    && memory + service.spec.resources.memory.0 <= capacity.memory.0
            };
            wanted.any(|slot| {
                // Until a new version is promoted, a slot may start in the one before it.
                let has_room = fits(s) || state.service_to_start(&slot).is_some_and(|kept| fits(&kept));
                if !has_room || !state.is_slot_wanted(&slot) {
                    return false;
                }
                let claims = state.slots.get(&slot).map_or(&[][..], |record| record.claims.as_slice());
                if s.exclusive { claims.is_empty() } else { claims.iter().all(lost) }
            })
        },
    )
}
