//! The decision about a lost node: bring it back, prove that it is off, or wait. A node without a quorum estimates the
//! same decision about the nodes of its own side.

use std::collections::BTreeMap;

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::units::Millis;
use quorate_state::command::Command;
use quorate_state::plan_report::{
    Choice, ChoiceAction, Comeback, Decision, FenceStatus, Question, Subject, WaitCause,
};
use quorate_state::{Claim, OperationKind};

use super::bring_back::{is_leaving_data, offer_return};
use super::comparison::{NOTABLE_TIME, choose_advice, find_return_time, is_sooner, rank_outcome};
use super::forecaster::ChoiceForecaster;
use super::outcomes::{list_subjects, restart_on};
use super::rehearsal::Rehearsal;
use super::viewpoint::Viewpoint;
use crate::context::was_heard_recently;
use crate::nodes::liveness::check_attestation;

/// If the node will soon be powered off anyway, an earlier fence destroys nothing more, so a small gain is enough.
const EARLIER_FENCE_GAIN: Millis = Millis(5_000);

pub(super) fn list_decisions(forecaster: &mut ChoiceForecaster<'_>, room: usize) -> Vec<Decision> {
    let viewpoint = forecaster.viewpoint;
    let stranded = group_stranded_slots(viewpoint, &forecaster.open_slots);
    if stranded.is_empty() {
        return Vec::new();
    }
    let Some(end) = forecaster.rehearse_waiting() else { return Vec::new() };
    let mut waits = Vec::new();
    for (node, slots) in &stranded {
        // A slot that is placed already loses its writes only once its folder is ready. Until then, the services that
        // wait for it, such as those of a stack, must not seem to come back without a loss.
        let leaving = end.other_data.keys().filter(|slot| is_leaving_data(viewpoint.state, slot, node));
        let slots = slots.iter().chain(leaving);
        // The attempt of a job ends with its claim, and its job decides whether there is another.
        let subjects = list_subjects(viewpoint.state, slots.filter(|slot| end.state.is_slot_wanted(slot)));
        let wait = read_node_choice(forecaster, ChoiceAction::Wait, &end, node, &subjects);
        let is_disturbed =
            wait.outcomes.iter().any(|outcome| !matches!(outcome.comeback, Comeback::Stays { .. }));
        if is_disturbed || wait.powered_off_in_ms.is_some() {
            waits.push((*node, subjects, wait));
        }
    }
    waits.sort_by_cached_key(|(node, _, wait)| {
        let worst = wait.outcomes.iter().map(rank_outcome).min();
        (**node != viewpoint.observed.me, worst.is_none(), worst)
    });
    waits.truncate(room);
    waits.into_iter().filter_map(|(node, slots, wait)| decide(forecaster, &end, node, &slots, wait)).collect()
}

/// The lost nodes that hold a claim, keep a slot waiting or are being fenced, each with its slots that have not been
/// placed elsewhere.
fn group_stranded_slots<'a>(
    viewpoint: Viewpoint<'a>,
    open_slots: &[SlotId],
) -> BTreeMap<&'a NodeId, Vec<SlotId>> {
    let Viewpoint { state, observed, minority, .. } = viewpoint;
    let is_subject = |node: &NodeId| match minority {
        Some(side) => side.nodes.contains(node),
        // A lost node that is heard is on its way back, and must not be advised for a fence.
        None => viewpoint.is_lost(node) && !was_heard_recently(state, observed, node),
    };
    let mut stranded: BTreeMap<&NodeId, Vec<SlotId>> = BTreeMap::new();
    for (node, record) in state.nodes.iter() {
        let is_exclusive =
            |slot: &SlotId| state.services.get(&slot.service).is_some_and(|service| service.exclusive);
        // Even a claim that is no longer wanted has its node fenced.
        if (record.is_lost() || minority.is_some())
            && is_subject(node)
            && state.slots.claimed_by(node).any(is_exclusive)
        {
            stranded.insert(node, Vec::new());
        }
    }
    // A fencing continues after silence has ended the last claim.
    for operation in state.operations.values().filter(|operation| operation.ended.is_none()) {
        if let OperationKind::Fence(fence) = &operation.kind
            && is_subject(&fence.node)
        {
            stranded.entry(&fence.node).or_default();
        }
    }
    for slot in open_slots {
        let Some(record) = state.slots.get(slot) else { continue };
        let is_running = |claim: &Claim| claim.stop.is_none() && !viewpoint.is_lost(&claim.node);
        // A slot that is bound to its node never starts elsewhere.
        if record.claims.iter().any(is_running) || state.bound_node(slot).is_some() {
            continue;
        }
        let last_node = match record.claims.last() {
            Some(claim) => Some(&claim.node),
            None => state.find_data_node(slot).or(record.last_ended.as_ref().map(|ended| &ended.node)),
        };
        if let Some(node) = last_node.filter(|node| is_subject(node)) {
            stranded.entry(node).or_default().push(slot.clone());
        }
    }
    stranded
}

fn read_node_choice(
    forecaster: &ChoiceForecaster<'_>,
    action: ChoiceAction,
    end: &Rehearsal,
    node: &NodeId,
    slots: &[SlotId],
) -> Choice {
    let now = forecaster.viewpoint.observed.now;
    let powered_off_in_ms = end.powered_off_at.get(node).map(|at| now.duration_until(*at));
    let mut choice = Choice { powered_off_in_ms, ..forecaster.read_choice(action, end, slots) };
    for (slot, outcome) in slots.iter().zip(&mut choice.outcomes) {
        // Such a slot was granted before the rehearsal began, but has not started yet.
        if is_leaving_data(forecaster.viewpoint.state, slot, node)
            && let Comeback::Stays { node: target } = &outcome.comeback
        {
            outcome.comeback = restart_on(forecaster.viewpoint, target, now);
        }
    }
    choice
}

fn decide(
    forecaster: &mut ChoiceForecaster<'_>,
    end: &Rehearsal,
    node: &NodeId,
    slots: &[SlotId],
    wait: Choice,
) -> Option<Decision> {
    let is_fence_near = wait.powered_off_in_ms.is_some_and(|time| time <= NOTABLE_TIME);
    let margin = if is_fence_near { EARLIER_FENCE_GAIN } else { NOTABLE_TIME };
    let proof = offer_proof(forecaster, node, slots, &wait, margin);
    let advised = choose_advice(&proof, &wait, margin);
    let choices = offer_return(forecaster, end, node, slots, &wait).into_iter().chain(proof).collect();
    forecaster.conclude(Question::LostNode { node: node.clone() }, choices, wait, advised)
}

/// Fencing the node now, or attesting its death if it cannot be fenced. `None` unless that brings something back sooner.
fn offer_proof(
    forecaster: &mut ChoiceForecaster<'_>,
    node: &NodeId,
    slots: &[SlotId],
    wait: &Choice,
    margin: Millis,
) -> Option<Choice> {
    let Viewpoint { state, observed, minority, .. } = forecaster.viewpoint;
    let waits_long =
        wait.outcomes.iter().any(|outcome| find_return_time(outcome).is_none_or(|time| time > margin));
    let has_claims = state.slots.claimed_by(node).next().is_some();
    if minority.is_some() || !waits_long || !has_claims {
        return None;
    }
    let present = forecaster.plan_present();
    let has_failed = present
        .list_waits(Subject::Node(node.clone()))
        .any(|cause| matches!(cause, WaitCause::Fencing { detail: FenceStatus::LeftToOperator { .. }, .. }));
    let reason = "what if".to_owned();
    let (action, command) = if present.has_usable_device(node) && !has_failed {
        (ChoiceAction::Fence { node: node.clone() }, Command::Fence { node: node.clone(), reason })
    } else {
        check_attestation(observed, state, node).ok()?;
        (ChoiceAction::Attest { node: node.clone() }, Command::AttestDead { node: node.clone(), reason })
    };
    let end = forecaster.rehearse_command(&command)?;
    let choice = read_node_choice(forecaster, action, &end, node, slots);
    is_sooner(&choice, wait, margin).then_some(choice)
}
