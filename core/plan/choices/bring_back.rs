//! Forecasts what the return of a lost node leads to. This is the only choice that is not rehearsed: it is no command,
//! and nobody knows whether the node would return from a cut or from a reboot.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_model::data::DataSource;
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::units::Millis;
use quorate_state::plan_report::{Choice, ChoiceAction, ChoiceOutcome, Comeback, DownCause, WriteLoss};
use quorate_state::primaries::{MemberSet, MemberStanding, SyncRule};
use quorate_state::{FencePhase, Operation, OperationKind, State};

use super::forecaster::ChoiceForecaster;
use super::outcomes::{find_priority, restart_on};
use super::rehearsal::Rehearsal;
use super::viewpoint::Viewpoint;

/// The choice of bringing the node back now, if that changes anything. `wait` is the choice that has led to `end`.
pub(super) fn offer_return(
    forecaster: &mut ChoiceForecaster<'_>,
    end: &Rehearsal,
    node: &NodeId,
    slots: &[SlotId],
    wait: &Choice,
) -> Option<Choice> {
    let viewpoint = forecaster.viewpoint;
    // A node cannot rejoin while it is being fenced.
    let is_fencing = |operation: &Operation| {
        operation.ended.is_none()
            && matches!(&operation.kind, OperationKind::Fence(fence)
                if fence.node == *node && fence.phase != FencePhase::Proven)
    };
    if !viewpoint.is_lost(node) || viewpoint.state.operations.values().any(is_fencing) {
        return None;
    }
    let leaving = list_leaving_slots(viewpoint.state, node, slots);
    let targets = if leaving.is_empty() { BTreeMap::new() } else { forecaster.find_move_targets(&leaving) };
    let move_away = |slot: &SlotId| match targets.get(slot) {
        Some(target) => restart_on(viewpoint, target, viewpoint.observed.now),
        None => Comeback::Down { until: DownCause::Placement },
    };
    let forecast = |(slot, waited): (&SlotId, &ChoiceOutcome)| {
        let comeback = if viewpoint.state.primaries.contains_key(&slot.service) {
            forecast_role(viewpoint, end, node, slot, waited)
        } else {
            forecast_instance(viewpoint, end, node, slot, waited).map(|comeback| match comeback {
                Comeback::Stays { .. } if leaving.contains(&slot) => move_away(slot),
                other => other,
            })
        };
        match comeback {
            // An instance that stays down is no reason to bring the node back.
            Some(Comeback::Down { .. }) if matches!(waited.comeback, Comeback::Down { .. }) => waited.clone(),
            Some(comeback) => {
                ChoiceOutcome { comeback, loss: WriteLoss::Nothing, expected_loss_ms: None, ..waited.clone() }
            }
            None => waited.clone(),
        }
    };
    let outcomes: Vec<ChoiceOutcome> = slots.iter().zip(&wait.outcomes).map(forecast).collect();
    let prevents_fence = wait.powered_off_in_ms.is_some_and(|time| time > Millis(0));
    let action = ChoiceAction::BringBack { node: node.clone() };
    let choice = Choice { action, outcomes, unlisted: 0, powered_off_in_ms: None };
    (prevents_fence || choice.outcomes != wait.outcomes).then_some(choice)
}

/// The slots that the node would not take back, because it is cordoned and they have been stopped. The highest priority
/// comes first.
fn list_leaving_slots<'s>(state: &State, node: &NodeId, slots: &'s [SlotId]) -> Vec<&'s SlotId> {
    if !state.nodes.get(node).is_some_and(|record| record.cordoned) {
        return Vec::new();
    }
    let is_stopped = |slot: &&SlotId| {
        state.slots.get(slot).is_none_or(|it| it.claims.iter().all(|claim| claim.stop.is_some()))
    };
    let mut leaving: Vec<&SlotId> = slots.iter().filter(is_stopped).collect();
    leaving.sort_by_key(|slot| Reverse(find_priority(state, slot)));
    leaving
}

/// True while another node prepares the slot's folder without the newest data, which are on this node.
pub(super) fn is_leaving_data(state: &State, slot: &SlotId, node: &NodeId) -> bool {
    let Some(pending) = state.data.get(slot).and_then(|data| data.pending.as_ref()) else { return false };
    pending.node != *node
        && state.nodes.get(&pending.node).is_some_and(|record| !record.is_lost())
        && !matches!(pending.source, DataSource::Copied { .. })
        && state.data_home(slot).is_some_and(|home| home.node == *node)
        && !state.primaries.contains_key(&slot.service)
}

/// `None` if the return changes nothing for the slot.
fn forecast_instance(
    viewpoint: Viewpoint<'_>,
    end: &Rehearsal,
    node: &NodeId,
    slot: &SlotId,
    waited: &ChoiceOutcome,
) -> Option<Comeback> {
    let state = viewpoint.state;
    let has_moved = end.granted_at.get(slot).is_some_and(|at| *at <= viewpoint.observed.now)
        || is_leaving_data(state, slot, node);
    let claims = state.slots.get(slot).map_or(&[][..], |record| record.claims.as_slice());
    let claim = claims.iter().find(|claim| claim.node == *node);
    // An instance that has served throughout stays, and its replacement stops.
    let outlives_replacement = claim
        .is_some_and(|claim| claim.stop.is_none() && state.find_keep_reason(slot, claim).is_some())
        && !state.data.contains_key(slot)
        && !state.nodes.get(node)?.cordoned
        && end.ended_at.get(slot).is_none_or(|at| *at > viewpoint.observed.now);
    let has_lasting_choice = state.data.get(slot).is_some_and(|data| {
        data.choice.is_some() && (data.pending.is_some() || !state.is_choice_for_loss_of(slot, node))
    });
    if (has_moved && !outlives_replacement) || has_lasting_choice {
        return None;
    }
    let stays = Comeback::Stays { node: node.clone() };
    let version = claim.map(|claim| claim.version).or_else(|| Some(state.service_to_start(slot)?.version))?;
    if viewpoint.has_version_failed(&slot.service, version) {
        return Some(Comeback::Down { until: DownCause::Service });
    }
    if state.find_data_node(slot) == Some(node) {
        return Some(stays);
    }
    // The claim may end before the node has rejoined, or may have ended unseen by a minority. A cordoned node gets no new one.
    let rejoined_at = viewpoint.observed.now + state.cluster.settings.terms.heartbeat;
    if state.nodes.get(node)?.cordoned && end.ended_at.get(slot).is_some_and(|at| *at <= rejoined_at) {
        return None;
    }
    match claim {
        Some(claim) if claim.stop.is_none() => Some(stays),
        // The node acknowledges the stop at once.
        Some(_) => restart_now(viewpoint, waited).or(Some(stays)),
        None if state.nodes.get(node)?.cordoned => None,
        None => Some(stays),
    }
}

/// `None` if the return changes nothing for the role of primary.
fn forecast_role(
    viewpoint: Viewpoint<'_>,
    end: &Rehearsal,
    node: &NodeId,
    slot: &SlotId,
    waited: &ChoiceOutcome,
) -> Option<Comeback> {
    let state = viewpoint.state;
    let name = &slot.service;
    if end.promotions.get(name).is_some_and(|promotion| promotion.at <= viewpoint.observed.now) {
        return None;
    }
    let stays = Comeback::Stays { node: node.clone() };
    let record = state.primaries.get(name)?;
    let mut vacant_at = viewpoint.observed.now;
    match &record.holder {
        Some(holder) if holder.node == *node => {
            // Unless it is critical, the primary has stopped with its lease, and returns as a replica.
            let keeps_running =
                state.claims_of(name).any(|(_, claim)| claim.token == holder.token && claim.critical);
            return if keeps_running { Some(stays) } else { restart_now(viewpoint, waited).or(Some(stays)) };
        }
        Some(holder) if !viewpoint.is_lost(&holder.node) => {
            return Some(Comeback::Stays { node: holder.node.clone() });
        }
        // The primary is on another lost node. This one only adds its answer to the election that follows.
        Some(_) if end.promotions.contains_key(name) => return None,
        Some(_) => vacant_at = *end.vacated_at.get(name)?,
        None => {}
    }
    if record.restored.is_some() || state.is_held(name) {
        return None;
    }
    let set = MemberSet::read(&end.state, &end.observed, name, |other| end.is_alive(other))?;
    // After a recovery every member has to answer, so this return is one of several that are needed.
    if record.is_recovered {
        return state.awaits_rejoin(node).then(|| restart_on(viewpoint, node, vacant_at));
    }
    // At the first start, every member has to answer.
    if !record.has_served {
        let answers = |member: &MemberStanding<'_>| member.data().is_some() || member.node == Some(node);
        return set.members.iter().all(answers).then(|| restart_on(viewpoint, node, vacant_at));
    }
    // The answer of the last primary ends an election by itself.
    if set.record.previous.as_ref().is_some_and(|previous| previous.node == *node) {
        return Some(stays);
    }
    let answers = |member: &&MemberStanding<'_>| member.position().is_some() || member.node == Some(node);
    let has_enough = |rule: &SyncRule| {
        set.within(*rule).filter(answers).count() >= rule.members.saturating_sub(rule.sync) as usize
    };
    if set.policy.is_manual || !record.rules.iter().all(has_enough) {
        return None;
    }
    let furthest = find_furthest_member(&set).and_then(|member| member.node);
    Some(restart_on(viewpoint, furthest.unwrap_or(node), vacant_at))
}

/// The member with the newest data among those that have reported a position.
pub(super) fn find_furthest_member<'s, 'a>(set: &'s MemberSet<'a>) -> Option<&'s MemberStanding<'a>> {
    // In reverse, so that the lowest ordinal wins a tie, as in an election.
    let answered = set.members.iter().rev().filter(|member| member.position().is_some());
    answered.max_by_key(|member| (member.position(), set.rank(member)))
}

/// The restart that waiting leads to, without the wait.
fn restart_now(viewpoint: Viewpoint<'_>, waited: &ChoiceOutcome) -> Option<Comeback> {
    let Comeback::Restarts { node, .. } = &waited.comeback else { return None };
    Some(restart_on(viewpoint, node, viewpoint.observed.now))
}
