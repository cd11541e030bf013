//! The decision about an instance that has continued without its newest data: keep the current data, or go back to the
//! displaced ones. Each gives up the writes of the other, so neither is advised. An accepted loss needs no decision.

use std::cmp::Reverse;

use quorate_model::data::find_generation;
use quorate_model::ids::SlotId;
use quorate_state::command::{Command, DataChange};
use quorate_state::plan_report::{Choice, ChoiceAction, Comeback, Decision, Question, WriteLoss};
use quorate_state::{DisplacedData, State};

use super::forecaster::ChoiceForecaster;
use super::outcomes::find_priority;

pub(super) fn list_decisions(forecaster: &mut ChoiceForecaster<'_>, room: usize) -> Vec<Decision> {
    let state = forecaster.viewpoint.state;
    let mut slots = forecaster.list_displaced_slots();
    // A member cannot go back while its service has a primary, and its outcome would be that of the role.
    slots.retain(|slot| {
        state.data.get(slot).is_some_and(|data| data.choice.is_none() && data.pending.is_none())
            && find_unaccepted_loss(state, slot).is_some()
            && !state.is_data_home_lost(slot)
            && !state.primaries.contains_key(&slot.service)
    });
    slots.sort_by_key(|slot| Reverse(find_priority(state, slot)));
    slots.iter().take(room).filter_map(|slot| decide(forecaster, slot)).collect()
}

fn find_unaccepted_loss<'s>(state: &'s State, slot: &SlotId) -> Option<&'s DisplacedData> {
    state.data.get(slot)?.displaced.iter().rfind(|left| !state.is_loss_accepted(slot, left))
}

fn decide(forecaster: &mut ChoiceForecaster<'_>, slot: &SlotId) -> Option<Decision> {
    let state = forecaster.viewpoint.state;
    let left = find_unaccepted_loss(state, slot)?;
    let end = forecaster.rehearse_waiting()?;
    let mut wait = forecaster.read_choice(ChoiceAction::Wait, &end, std::slice::from_ref(slot));
    wait.outcomes.first_mut()?.loss = find_missing_writes(state, slot, left);
    let keep = Choice { action: ChoiceAction::KeepData { slot: slot.to_string() }, ..wait.clone() };
    let choices = std::iter::once(keep).chain(offer_way_back(forecaster, slot, left)).collect();
    let question = Question::DisplacedData { slot: slot.to_string(), node: left.home.node.clone() };
    forecaster.conclude(question, choices, wait, ChoiceAction::Wait)
}

/// What the current data lack of the displaced ones.
fn find_missing_writes(state: &State, slot: &SlotId, left: &DisplacedData) -> WriteLoss {
    if left.started_empty {
        return WriteLoss::Everything;
    }
    let takeover = state.standbys.get(slot).and_then(|standbys| standbys.takeover.as_ref());
    let takeover =
        takeover.filter(|takeover| takeover.replaces == left.home.generation && left.chosen_by.is_none());
    takeover.and_then(|takeover| takeover.loss).map_or(WriteLoss::Unknown, |ms| WriteLoss::UpTo { ms })
}

/// `None` unless the displaced data are within reach, and the instance can start on them.
fn offer_way_back(
    forecaster: &mut ChoiceForecaster<'_>,
    slot: &SlotId,
    left: &DisplacedData,
) -> Option<Choice> {
    let viewpoint = forecaster.viewpoint;
    let node = &left.home.node;
    let generation = left.home.marked_generation();
    if viewpoint.is_lost(node) {
        return None;
    }
    find_generation(viewpoint.data_report(node)?.folders_of(slot), generation)?;
    let change = DataChange::UseCopy { node: node.clone(), generation };
    let end = forecaster.rehearse_command(&Command::ChangeData(slot.clone(), change))?;
    let action = ChoiceAction::UseCopy { slot: slot.to_string(), node: node.clone() };
    let choice = forecaster.read_choice(action, &end, std::slice::from_ref(slot));
    matches!(choice.outcomes.first()?.comeback, Comeback::Restarts { .. }).then_some(choice)
}
