//! Keeps the recorded patience of each claim in line with what [`choice`] chooses for it.
//!
//! This runs beside the planner and not in it. Patience moves nothing, so previews and forecasts have no use for its
//! commands, and they read its result from the claims.

mod choice;

use std::collections::BTreeSet;

use choice::{choose_patience, find_host, list_followers};
use quorate_model::ids::{InstanceId, NodeId, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::Observed;
use quorate_state::command::Command;
use quorate_state::{PatienceChange, State};

/// Keeps a log entry small when the setting changes in a large cluster.
const MAX_CHANGES: usize = 2_000;

#[derive(Debug, Clone, Default)]
pub(crate) struct PatienceTracker {
    /// The State of the last call.
    seen: State,
    /// The slots whose patience may be wrong or unconfirmed.
    open: BTreeSet<SlotId>,
}

impl PatienceTracker {
    pub fn next_command(&mut self, state: &State, observed: &Observed) -> Option<Command> {
        if state.level < FeatureLevel::V0_12 {
            return None;
        }
        self.open_changed_slots(state);
        let mut changes = Vec::new();
        self.open
            .retain(|slot| changes.len() >= MAX_CHANGES || review_slot(state, observed, slot, &mut changes));
        (!changes.is_empty()).then_some(Command::ChangePatience(changes))
    }

    fn open_changed_slots(&mut self, state: &State) {
        let seen = std::mem::replace(&mut self.seen, state.clone());
        let nodes: Vec<&NodeId> = state.nodes.changed_keys(&seen.nodes).collect();
        let may_change_pins = |node: &&NodeId| {
            let [old, new] =
                [&seen, state].map(|it| it.nodes.get(*node).map(|it| (it.witness, &it.facts.labels)));
            old != new
        };
        let [old_settings, settings] =
            [&seen, state].map(|it| (it.cluster.epoch, it.cluster.settings_changed));
        if old_settings != settings || nodes.iter().any(may_change_pins) {
            return self.open.extend(state.slots.keys().cloned());
        }
        self.open.extend(nodes.into_iter().flat_map(|node| state.slots.claimed_by(node)).cloned());
        let slots: Vec<&SlotId> =
            state.slots.changed_keys(&seen.slots).chain(state.data.changed_keys(&seen.data)).collect();
        let mut services: BTreeSet<&ServiceName> = state.services.changed_keys(&seen.services).collect();
        services.extend(state.primaries.changed_keys(&seen.primaries));
        let mut touched = services.clone();
        touched.extend(slots.iter().map(|slot| &slot.service));
        // A service that has left its companions changes their patience too.
        for name in touched {
            services.extend([&seen, state].into_iter().flat_map(|it| list_tied_services(it, name)));
        }
        let of_services = services.into_iter().flat_map(|name| state.claims_of(name)).map(|(slot, _)| slot);
        self.open.extend(slots.into_iter().chain(of_services).cloned());
    }
}

/// Adds the changes that the slot's claims need now. Returns true if the slot has to be reviewed again.
fn review_slot(
    state: &State,
    observed: &Observed,
    slot: &SlotId,
    changes: &mut Vec<(InstanceId, PatienceChange)>,
) -> bool {
    let mut is_open = false;
    let claims = state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
    for claim in claims.filter(|claim| state.may_have_patience(slot, claim)) {
        let id = InstanceId { slot: slot.clone(), token: claim.token };
        let patience = choose_patience(state, slot, &claim.node);
        if patience != state.patience_of(slot, claim) {
            is_open = true;
            changes.push((id, PatienceChange::Set(patience)));
        } else if state.is_patience_unconfirmed(slot, claim) {
            is_open = true;
            // Silence counts from the receipt of this report at the earliest, when the guard already held the patience.
            if let Some(received) = observed.nodes.get(&claim.node)
                && state.is_patience_held(slot, claim, &received.report)
                && let Some(record) = state.patience_record(slot, claim)
            {
                changes.push((id, PatienceChange::Confirm(record.decided)));
            }
        }
    }
    is_open
}

/// The other services that run with this one, directly or through others.
fn list_tied_services<'a>(state: &'a State, name: &ServiceName) -> Vec<&'a ServiceName> {
    let root = std::iter::successors(state.services.get(name), |service| find_host(state, service)).last();
    let mut next = Vec::from_iter(root);
    let mut tied = Vec::new();
    while let Some(service) = next.pop() {
        next.extend(list_followers(state, service));
        tied.extend(Some(&service.spec.name).filter(|other| *other != name));
    }
    tied
}
