//! The decision about a drain that cannot finish without an operator: end the drain, stop a service that is in its
//! way, or wait.

use std::cmp::Reverse;

use quorate_model::ids::{NodeId, OperationId, SlotId};
use quorate_state::OperationKind;
use quorate_state::command::Command;
use quorate_state::plan_report::{ChoiceAction, Decision, Question, Subject, WaitCause};

use super::comparison::{NOTABLE_TIME, choose_advice};
use super::forecaster::ChoiceForecaster;
use super::outcomes::{find_priority, list_subjects};
use crate::moves::drain::needs_help;

const MAX_STOPPED_SERVICES: usize = 3;

pub(super) fn list_decisions(forecaster: &mut ChoiceForecaster<'_>, room: usize) -> Vec<Decision> {
    let viewpoint = forecaster.viewpoint;
    let mut decisions = Vec::new();
    for (id, operation) in viewpoint.state.operations.iter() {
        // The drain of a lost node waits for the decision about that node.
        if let OperationKind::Drain(drain) = &operation.kind
            && operation.ended.is_none()
            && !operation.cancelling
            && !viewpoint.is_lost(&drain.node)
            && decisions.len() < room
        {
            decisions.extend(decide(forecaster, *id, &drain.node));
        }
    }
    decisions
}

fn decide(forecaster: &mut ChoiceForecaster<'_>, operation: OperationId, node: &NodeId) -> Option<Decision> {
    let state = forecaster.viewpoint.state;
    let mut blocking = list_blocking_slots(forecaster, operation, node);
    if blocking.is_empty() {
        return None;
    }
    // The drain may have stopped instances that fit nowhere else. They wait for the node too.
    let is_paused = |slot: &&SlotId| {
        state.slots.get(slot).is_some_and(|record| {
            record.claims.is_empty() && record.last_ended.as_ref().is_some_and(|ended| ended.node == *node)
        })
    };
    let slots = list_subjects(state, blocking.iter().chain(forecaster.open_slots.iter().filter(is_paused)));
    let end = forecaster.rehearse_waiting()?;
    let wait = forecaster.read_choice(ChoiceAction::Wait, &end, &slots);

    let mut commands =
        vec![(ChoiceAction::Uncordon { node: node.clone() }, Command::Uncordon { node: node.clone() })];
    blocking.dedup_by(|one, other| one.service == other.service);
    blocking.sort_by_key(|slot| Reverse(find_priority(state, slot)));
    for SlotId { service, .. } in blocking.into_iter().take(MAX_STOPPED_SERVICES) {
        commands
            .push((ChoiceAction::StopService { service: service.clone() }, Command::StopService { service }));
    }
    let mut choices = Vec::new();
    for (action, command) in commands {
        if let Some(end) = forecaster.rehearse_command(&command) {
            choices.push(forecaster.read_choice(action, &end, &slots));
        }
    }
    let advised = choose_advice(&choices, &wait, NOTABLE_TIME);
    forecaster.conclude(Question::StuckDrain { node: node.clone(), operation }, choices, wait, advised)
}

/// The slots on the node for which the drain reports a wait that only an operator ends, sorted.
fn list_blocking_slots(
    forecaster: &mut ChoiceForecaster<'_>,
    operation: OperationId,
    node: &NodeId,
) -> Vec<SlotId> {
    let present = forecaster.plan_present();
    let is_lasting = |cause: &&WaitCause| needs_help(cause) || matches!(cause, WaitCause::Operator(_));
    let lasting: Vec<&WaitCause> =
        present.list_waits(Subject::Operation(operation)).filter(is_lasting).collect();
    let mut slots = Vec::new();
    for slot in forecaster.viewpoint.state.slots.claimed_by(node) {
        if present.list_waits(Subject::Slot(slot.clone())).any(|cause| lasting.contains(&cause)) {
            slots.push(slot.clone());
        }
    }
    slots
}
