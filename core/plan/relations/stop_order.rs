//! Stops dependants before the service that they need, and stops the instances that break a relation.

use std::collections::BTreeSet;

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_state::plan_report::{RelationWait, Subject, WaitCause, WaitReason};
use quorate_state::{BrokenRelation, Claim, ServiceRecord, State};

use super::start_order::explain_unmet;
use super::wait_for;
use crate::context::PlanContext;
use crate::holds::explain_hold;
use crate::placement::node_choice::{PlacementRequest, choose_node};
use crate::placement::surplus_claims::stop_claim;

impl PlanContext<'_> {
    /// True if this pass wants to stop the claim's instance once its dependants have stopped.
    pub(crate) fn is_leaving(&self, slot: &SlotId, claim: &Claim) -> bool {
        self.leaving.contains_key(&(slot.clone(), claim.token))
    }

    /// True if the claim is active, and nothing is known that will end it.
    pub(crate) fn is_staying(&self, slot: &SlotId, claim: &Claim) -> bool {
        self.state.is_claim_active(claim)
            && self.is_wanted(slot)
            && !self.is_stopping(slot, claim)
            && !self.is_ending(slot, claim)
            && !self.is_leaving(slot, claim)
    }
}

/// Prepares the planned stop of an instance: stops the instances that cannot run without it. Returns what the stop has to
/// wait for, or `None` once it may be ordered.
pub(crate) fn stop_dependants(ctx: &mut PlanContext<'_>, slot: &SlotId, claim: &Claim) -> Option<WaitCause> {
    let state = ctx.state;
    let name = &slot.service;
    if let Some(step) = find_endangered_step(ctx, slot, claim) {
        return Some(WaitCause::Other(WaitReason::StepRunning(step.clone())));
    }
    if !state.referrers.contains_key(name) || !state.is_claim_active(claim) {
        return None;
    }
    let key = (slot.clone(), claim.token);
    if let Some(known) = ctx.leaving.get(&key) {
        return known.clone();
    }
    ctx.leaving.insert(key.clone(), None);
    let remains = |ctx: &PlanContext<'_>, is_local: bool| {
        state
            .claims_of(name)
            .any(|(other, its)| (!is_local || its.node == claim.node) && ctx.is_staying(other, its))
    };
    // A hold may last for days, so no other dependant is stopped, or kept from starting, before it has ended.
    let affected =
        list_needing(state, name).filter(|other| !remains(ctx, other.spec.relations().is_with(name)));
    let affected = affected.map(|other| (other, other.spec.relations().is_with(name))).collect();
    if let Some(hold) = find_hold(ctx, affected, &claim.node) {
        ctx.leaving.remove(&key);
        return Some(hold);
    }
    let is_stopped = ctx.service_record(name).is_some_and(|service| service.wanted_count() == 0);
    let mut cause = None;
    for dependant in state.referrers_of(name) {
        let other = &dependant.spec.name;
        let relations = dependant.spec.relations();
        let is_local = relations.is_with(name);
        // `after` stops nothing, but of two services that are both stopped, the later one stops first.
        let is_stopped_too = is_stopped
            && relations.after.contains(name)
            && dependant.wanted_count() == 0
            && state.may_hold_up(&dependant.spec, name);
        if !(relations.needs.contains(name) || is_stopped_too) || remains(ctx, is_local) {
            continue;
        }
        let stops_first = |first: &SlotId| {
            let relation = relations.describe(name);
            wait_for(other, RelationWait::StopsBefore { first: first.clone(), slot: slot.clone(), relation })
        };
        if let Some(moving) =
            ctx.moving_slot_of(other).filter(|it| ctx.migration_since_switchover(it).is_some())
        {
            cause = Some(stops_first(moving));
            continue;
        }
        for (first, its) in state.claims_of(other).filter(|(_, its)| !is_local || its.node == claim.node) {
            if ctx.is_lost(&its.node) {
                continue;
            }
            let is_running = ctx.is_wanted(first) && !ctx.is_stopping(first, its);
            let obstacle = is_running
                .then(|| explain_hold(state, other).or_else(|| stop_dependants(ctx, first, its)))
                .flatten();
            if is_running && obstacle.is_none() {
                stop_claim(ctx, first, its, format!("it needs {name}, which is about to stop"));
            }
            cause = obstacle.or(cause).or_else(|| Some(stops_first(first)));
        }
    }
    ctx.leaving.insert(key, cause.clone());
    cause
}

/// The running step of a release that the stop of this instance would cut short, or deprive of its database. An operator
/// who stops the instance has asked for that, and a host that shuts down cannot wait.
fn find_endangered_step<'a>(ctx: &PlanContext<'a>, slot: &SlotId, claim: &Claim) -> Option<&'a SlotId> {
    let state = ctx.state;
    let name = &slot.service;
    if state.releases.is_empty() || !ctx.is_wanted(slot) || state.shutdown_phase(&claim.node).is_some() {
        return None;
    }
    let users =
        state.referrers_of(name).filter(|it| it.spec.relations().required().any(|other| other == name));
    // A step may be waiting for the repair of this very instance.
    let users = users.filter(|_| ctx.may_be_available(slot)).map(|user| &user.spec.name);
    let mut claims = users.chain([name]).flat_map(|user| state.claims_of(user));
    claims.find(|(step, its)| state.is_running_step(step, its)).map(|(step, _)| step)
}

pub(crate) fn list_needing<'a>(
    state: &'a State,
    name: &ServiceName,
) -> impl Iterator<Item = &'a ServiceRecord> {
    state.referrers_of(name).filter(move |other| other.spec.relations().needs.contains(name))
}

/// Finds a hold among these services and all that need them. The flag says that only the instances on `node` would stop.
fn find_hold<'a>(
    ctx: &PlanContext<'a>,
    mut next: Vec<(&'a ServiceRecord, bool)>,
    node: &NodeId,
) -> Option<WaitCause> {
    let mut seen = BTreeSet::new();
    while let Some((service, is_local)) = next.pop() {
        let name = &service.spec.name;
        let would_stop = ctx
            .state
            .claims_of(name)
            .any(|(slot, claim)| (!is_local || claim.node == *node) && ctx.is_staying(slot, claim));
        if !would_stop || !seen.insert((name, is_local)) {
            continue;
        }
        if let Some(hold) = explain_hold(ctx.state, name) {
            return Some(hold);
        }
        next.extend(
            list_needing(ctx.state, name)
                .map(|other| (other, is_local && other.spec.relations().is_with(name))),
        );
    }
    None
}

/// Stops an instance once its dependants have stopped, and reports the wait until then.
pub(crate) fn stop_in_order(ctx: &mut PlanContext<'_>, slot: &SlotId, claim: &Claim, because: String) {
    match stop_dependants(ctx, slot, claim) {
        Some(cause) => ctx.report_waiting(Subject::Slot(slot.clone()), cause, None),
        None => stop_claim(ctx, slot, claim, because),
    }
}

pub(crate) fn has_broken_relation(state: &State, slot: &SlotId) -> bool {
    let mut claims = state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
    claims.any(|claim| state.find_broken_relation(slot, claim).is_some())
}

/// Stops the instances that break a relation. `grants` then places them where their relations hold.
pub(crate) fn enforce_relations(ctx: &mut PlanContext<'_>) {
    // Until a recovery is over, a service that seems to be missing may run on a node that has not reported yet.
    if ctx.state.open_recovery().is_some() {
        return;
    }
    for (slot, record) in ctx.open_records() {
        if ctx.service_record(&slot.service).is_none_or(|service| service.spec.relations().is_empty()) {
            continue;
        }
        for claim in &record.claims {
            let Some(broken) = ctx.state.find_broken_relation(slot, claim) else { continue };
            if !ctx.is_wanted(slot)
                || ctx.state.is_held(&slot.service)
                || ctx.migration_since_switchover(slot).is_some()
            {
                continue;
            }
            match broken {
                // There is no order left to keep, and by the next pass the needed service may have been replaced.
                BrokenRelation::Needs(other) => {
                    stop_claim(ctx, slot, claim, format!("it needs {other}, which is stopped or lost"));
                }
                BrokenRelation::With(other) => stop_in_order(
                    ctx,
                    slot,
                    claim,
                    format!("it runs with {other}, which is not on {}", claim.node),
                ),
                BrokenRelation::OtherNode(node) => {
                    stop_in_order(ctx, slot, claim, format!("it belongs on {node}"));
                }
                BrokenRelation::Apart(other) => separate(ctx, slot, claim, other),
            }
        }
    }
}

/// Separates two instances that shared a node before `apart` was deployed, as soon as this one can start elsewhere.
fn separate(ctx: &mut PlanContext<'_>, slot: &SlotId, claim: &Claim, other: &SlotId) {
    let Some(service) = ctx.service_record(&slot.service) else { return };
    let is_settled = !ctx.is_moving(slot)
        && !ctx.is_moving(other)
        && !ctx.is_held_back(slot, claim)
        && ctx.slot_claims(other).iter().any(|its| ctx.is_staying(other, its));
    if !is_settled || ctx.check_may_interrupt(slot).is_err() || ctx.explain_immovable_data(slot).is_some() {
        return;
    }
    let request = PlacementRequest {
        excluded_node: Some(&claim.node),
        ..PlacementRequest::moving(ctx.state, slot, &service.spec)
    };
    if choose_node(ctx, &request)
        .is_ok_and(|choice| explain_unmet(ctx, &service.spec, &choice.node).is_none())
    {
        stop_in_order(
            ctx,
            slot,
            claim,
            format!("it stays apart from {other}, which is on {} too", claim.node),
        );
    }
}
