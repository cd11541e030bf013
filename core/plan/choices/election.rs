//! The decision about a service whose election does not end by itself: bring a member's node back, promote the member
//! that is furthest now, or wait.

use std::cmp::Reverse;

use quorate_model::ids::{ServiceName, SlotId};
use quorate_state::command::{Command, PrimaryChange};
use quorate_state::plan_report::{Choice, ChoiceAction, Comeback, Decision, Question, WriteLoss};
use quorate_state::primaries::{MemberSet, SwitchRequest};

use super::bring_back::{find_furthest_member, offer_return};
use super::comparison::{NOTABLE_TIME, choose_advice};
use super::forecaster::ChoiceForecaster;
use super::outcomes::{find_priority, list_subjects};

pub(super) fn list_decisions(forecaster: &mut ChoiceForecaster<'_>, room: usize) -> Vec<Decision> {
    let state = forecaster.viewpoint.state;
    // The planner looks at every member in every pass, so all members are among the open slots.
    let mut members: Vec<SlotId> = Vec::new();
    for slot in &forecaster.open_slots {
        let record = state.primaries.get(&slot.service);
        if record.is_some_and(|record| record.holder.is_none() && record.has_served)
            && members.last().is_none_or(|last| last.service != slot.service)
        {
            members.push(slot.clone());
        }
    }
    if members.is_empty() {
        return Vec::new();
    }
    let Some(end) = forecaster.rehearse_waiting() else { return Vec::new() };
    members.retain(|slot| !end.promotions.contains_key(&slot.service));
    members.sort_by_key(|slot| Reverse(find_priority(state, slot)));
    members.iter().take(room).filter_map(|member| decide(forecaster, member)).collect()
}

fn decide(forecaster: &mut ChoiceForecaster<'_>, member: &SlotId) -> Option<Decision> {
    let viewpoint = forecaster.viewpoint;
    let name = &member.service;
    let slots = list_subjects(viewpoint.state, [member]);
    let end = forecaster.rehearse_waiting()?;
    let wait = forecaster.read_choice(ChoiceAction::Wait, &end, &slots);
    let set = MemberSet::read(&end.state, &end.observed, name, |node| end.is_alive(node))?;
    let nodes = set.members.iter().filter_map(|member| member.node);
    let mut choices: Vec<Choice> =
        nodes.filter_map(|node| offer_return(forecaster, &end, node, &slots, &wait)).collect();
    let promotion = offer_promotion(forecaster, name, &set, &slots);
    // Clients were told that their writes are safe, so only the operator can give those up.
    let harmless = promotion.iter().filter(|_| !set.risks_loss());
    let advised = choose_advice(harmless, &wait, NOTABLE_TIME);
    choices.extend(promotion);
    forecaster.conclude(Question::Election { service: name.clone() }, choices, wait, advised)
}

/// `None` if no member could be promoted, or if the new primary would take no writes. After a recovery the other members
/// may be gone for good, and only a primary can build new ones.
fn offer_promotion(
    forecaster: &mut ChoiceForecaster<'_>,
    name: &ServiceName,
    set: &MemberSet<'_>,
    slots: &[SlotId],
) -> Option<Choice> {
    let member = find_furthest_member(set)?;
    let request = SwitchRequest { to: Some(member.node?.clone()), accepts_loss: true };
    let end = forecaster
        .rehearse_command(&Command::ChangePrimary(name.clone(), PrimaryChange::Request(request)))?;
    let mut choice =
        forecaster.read_choice(ChoiceAction::ForcePrimary { slot: member.slot.to_string() }, &end, slots);
    let outcome = choice.outcomes.first_mut()?;
    // The log records every forced promotion as a possible loss, even if enough members have answered.
    outcome.loss = if set.risks_loss() { WriteLoss::Unknown } else { WriteLoss::Nothing };
    let is_first_step = set.record.is_recovered && end.promotions.contains_key(name);
    (is_first_step || matches!(outcome.comeback, Comeback::Restarts { .. })).then_some(choice)
}
