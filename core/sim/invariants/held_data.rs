//! Checks that the data of a stack neither fail over nor begin to move while one of its members is held, unless an
//! operator has chosen other data.

use quorate_state::event::Event;
use quorate_state::{OperationKind, State};

use crate::ground_truth::{CheckResult, TrueEvent};

/// `before` is the State of the previous commit.
pub(super) fn check_commit(before: Option<&State>, event: &TrueEvent) -> CheckResult {
    let (Some(before), TrueEvent::Committed { state, events, .. }) = (before, event) else { return Ok(()) };
    // A recovery may go back to any earlier State.
    if before.recovery_epoch() != state.recovery_epoch() {
        return Ok(());
    }
    for (held, _) in state.holds.iter().filter(|(name, hold)| before.holds.get(*name) == Some(*hold)) {
        let Some(owner) = state.services.get(held).and_then(|it| it.spec.stack_owner()) else { continue };
        let data = owner.first_slot();
        let Some(home) = before.data_home(&data) else { continue };
        let mut moves = state.operations.iter().filter(|(_, operation)| {
            operation.ended.is_none()
                && matches!(&operation.kind, OperationKind::Migration(it) if it.slot == data)
        });
        let is_granted_elsewhere = events.iter().any(|record| {
            matches!(&record.event, Event::Granted { slot, node, .. } if *slot == data && *node != home.node)
        });
        let has_left = match moves.next() {
            // A move that had stopped its source before the hold began has to end.
            Some((id, _)) => !before.operations.contains_key(id),
            None => is_granted_elsewhere && state.data.get(&data).is_some_and(|it| it.choice.is_none()),
        };
        if has_left {
            return Err(format!("the data of {owner} leave {} while {held} is held", home.node));
        }
    }
    Ok(())
}
