//! Gets services away from hosts that are gone for good, once an operator has chosen other data for them, and otherwise
//! says which command does that.

use std::collections::BTreeMap;

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::InstancePhase;
use quorate_state::command::{Command, DataChange, GoneHostStep};
use quorate_state::plan_report::{NodeUnfitness, Refusal, Subject, WaitCause, WaitReason};
use quorate_state::primaries::BY_REBUILD;
use quorate_state::{BY_RESTORE, DataChoice, Prerequisite, ServiceRecord, Supply, replace_pin};

use crate::context::PlanContext;
use crate::placement::node_choice::{NodeRater, PlacementRequest, Score};
use crate::placement::siblings::SiblingInstances;
use crate::releases::supply_reports::KeyedPrerequisites;

/// Comes after the grants, whose refusals for such slots it replaces.
pub(crate) fn leave_gone_hosts(ctx: &mut PlanContext<'_>) {
    let state = ctx.state;
    for slot in ctx.open_slots() {
        let Some(service) = ctx.service_record(&slot.service) else { continue };
        if slot.ordinal == 0 && service.spec.has_primary() && state.needs_lone_restore(&slot.service) {
            take_step(ctx, slot, GoneHostStep::RestoreAlone);
        }
        if !ctx.is_wanted(slot) {
            continue;
        }
        if state.moved_pins.contains_key(&slot.service) {
            replace_missing_address(ctx, slot, service);
        }
        if !ctx.slot_claims(slot).is_empty() || ctx.grants.contains_key(slot) {
            continue;
        }
        let choice = state.data.get(slot).and_then(|data| data.choice.as_ref());
        match choice.filter(|choice| choice.by != BY_RESTORE && choice.by != BY_REBUILD) {
            Some(choice) => move_pin(ctx, slot, choice),
            None => explain_gone_pin(ctx, slot, service),
        }
    }
}

/// False if a node of an earlier release could not apply the step. The slot then says so.
fn take_step(ctx: &mut PlanContext<'_>, slot: &SlotId, step: GoneHostStep) -> bool {
    if let Err(refusal) = ctx.state.check_level(FeatureLevel::V0_14) {
        let reason = WaitReason::NeedsUpgradeToLeave { why: refusal.to_string() };
        ctx.report_waiting(Subject::Slot(slot.clone()), WaitCause::Operator(reason), None);
        return false;
    }
    ctx.push_command(Command::ChangeData(slot.clone(), DataChange::LeaveGoneHost(step)));
    true
}

fn move_pin(ctx: &mut PlanContext<'_>, slot: &SlotId, choice: &DataChoice) {
    let Some(gone) = ctx.state.find_pin_to_leave(slot) else { return };
    // Whoever chooses a copy on the gone node counts on its return.
    let holder = choice.copy.as_ref().map(|(node, _)| node);
    if holder == Some(&gone) {
        return;
    }
    match choose_heir(ctx, slot, &gone, holder) {
        Ok(heir) => {
            ctx.refusals.remove(slot);
            if take_step(ctx, slot, GoneHostStep::MovePin(Some(heir))) {
                ctx.report_waiting(
                    Subject::Slot(slot.clone()),
                    WaitCause::Other(WaitReason::PlacedNext),
                    None,
                );
            }
        }
        Err(refusals) => drop(ctx.refusals.insert(slot.clone(), refusals.into())),
    }
}

/// The best of the nodes on which each of the tied services fits, or the refusal of every node.
fn choose_heir(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    gone: &NodeId,
    required_node: Option<&NodeId>,
) -> Result<NodeId, Vec<(NodeId, Refusal)>> {
    let state = ctx.state;
    let mut refusals: BTreeMap<NodeId, Refusal> = BTreeMap::new();
    let mut scores: Vec<Score<'_>> = Vec::new();
    for service in state.list_tied_services(&slot.service, gone) {
        let is_own = service.spec.name == slot.service;
        let member = if is_own { slot.clone() } else { state.first_replica(service) };
        if !ctx.is_wanted(&member) {
            continue;
        }
        let spec = replace_pin(&service.spec, gone, None);
        let request = PlacementRequest { required_node, ..PlacementRequest::anywhere(&member, &spec) };
        let siblings = SiblingInstances::new(ctx, &service.spec.name);
        let rater = NodeRater::new(ctx, &request, &siblings);
        for (node, record) in state.nodes.iter() {
            match rater.check_eligible(node, record).and_then(|()| rater.rate_node(node, record)) {
                Ok(score) if is_own => scores.push(score),
                Ok(_) => {}
                Err(refusal) => _ = refusals.entry(node.clone()).or_insert(refusal),
            }
        }
    }
    let best = scores.into_iter().filter(|score| !refusals.contains_key(score.id.0)).max();
    best.map(|score| score.id.0.clone()).ok_or_else(|| refusals.into_iter().collect())
}

/// Replaces "no node fits", for which neither room nor another node would help.
fn explain_gone_pin(ctx: &mut PlanContext<'_>, slot: &SlotId, service: &ServiceRecord) {
    let state = ctx.state;
    if !ctx.refusals.contains_key(slot) {
        return;
    }
    let Some(node) = state.find_gone_pin(&service.spec).filter(|pin| state.is_gone_for_good(pin)) else {
        return;
    };
    // A node that the service has never run on may be yet to join.
    let last_ended = state.slots.get(slot).and_then(|record| record.last_ended.as_ref());
    if ctx.node_record(&node).is_none() && last_ended.is_none_or(|ended| ended.node != node) {
        return;
    }
    let reason = match state.find_stranded_data(&slot.service) {
        Some(stranded) if state.data.get(stranded).is_some_and(|data| data.choice.is_some()) => return,
        Some(stranded) => {
            WaitReason::PinnedWithGoneData(node, state.advise_on_stranded_data(stranded).into())
        }
        None if state.choose_heir(&slot.service, &node, None).is_none() => {
            WaitReason::PinnedWithoutHeir(node)
        }
        None => WaitReason::PinnedToGoneNode(node, slot.clone()),
    };
    ctx.refusals.remove(slot);
    ctx.report_waiting(Subject::Slot(slot.clone()), WaitCause::Operator(reason), None);
}

/// A container cannot start while it publishes a port on an address of the gone host. Once it has run on its new node, a
/// missing address is an outage like any other.
fn replace_missing_address(ctx: &mut PlanContext<'_>, slot: &SlotId, service: &ServiceRecord) {
    let [claim] = ctx.slot_claims(slot) else { return };
    let last_ended = ctx.state.slots.get(slot).and_then(|record| record.last_ended.as_ref());
    let has_failed = ctx
        .reported_instance(slot, claim)
        .is_some_and(|instance| matches!(instance.phase, InstancePhase::StartFailed(_)));
    if !has_failed || last_ended.is_some_and(|ended| ended.node == claim.node) {
        return;
    }
    let mut supplies = ctx.state.list_prerequisites(&service.spec);
    supplies.retain(|supply| matches!(supply, Supply::Prerequisite(_, Prerequisite::Address(_))));
    if let Err(Refusal::Executor(NodeUnfitness::Lacks(lack))) =
        KeyedPrerequisites::new(&supplies).check_node(ctx.observed, &claim.node)
        && let Prerequisite::Address(address) = *lack
    {
        take_step(ctx, slot, GoneHostStep::ReplaceAddress(address));
    }
}
