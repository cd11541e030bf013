//! Checks that only an operator starts an instance on data that went back to a snapshot, or on a copy that is known to
//! be damaged, and that nothing else is taken for a revert.

use quorate_state::State;
use quorate_state::command::{Command, DataChange};

use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::copy_records::CopyTruth;
use crate::host::process::SimProcess;

pub(super) fn observe_event(truth: &mut CopyTruth, event: &TrueEvent) {
    match event {
        TrueEvent::Committed { state, entry, .. } if truth.is_counted => {
            for proposal in entry.proposals() {
                if let Command::ChangeData(slot, DataChange::KeepCurrent | DataChange::UseCopy { .. }) =
                    &proposal.command
                {
                    truth.undecided.remove(slot);
                }
            }
            // Without a standby, there is no newer copy to wait for.
            truth.undecided.retain(|slot| !state.standby_nodes(slot).is_empty());
            for (node, record) in state.missed_writes.iter() {
                let Ok(serial) = record.place.parse() else { continue };
                let copied = state.standbys.keys().filter(|slot| state.find_data_node(slot) == Some(node));
                truth.known_damage.extend(copied.map(|slot| (slot.clone(), serial)));
            }
        }
        // A recovery may lose the entries that count copies and distrust them.
        TrueEvent::Forked { .. } => {
            truth.undecided.clear();
            truth.known_damage.clear();
        }
        _ => {}
    }
}

pub(super) fn check_not_reverted(truth: &mut CopyTruth, process: &SimProcess) -> CheckResult {
    let SimProcess { slot, token, found_writes, .. } = process;
    if truth.undecided.remove(slot) && truth.is_reverted(slot, *found_writes) {
        return Err(format!("{slot}@{token} starts on reverted data, with {found_writes}"));
    }
    Ok(())
}

pub(super) fn check_not_suspect(
    truth: &mut CopyTruth,
    SimProcess { slot, token, .. }: &SimProcess,
) -> CheckResult {
    let damage = truth.damaged_takeovers.remove(&(slot.clone(), *token));
    if damage.is_some_and(|serial| truth.known_damage.contains(&(slot.clone(), serial))) {
        return Err(format!("{slot}@{token} fails over to a copy that is known to lack a write"));
    }
    Ok(())
}

pub(super) fn check_no_false_revert(truth: &CopyTruth, state: &State) -> CheckResult {
    for slot in state.copy_trust.keys() {
        if let Some(home) = state.find_reverted_home(slot)
            && !truth.reverted.contains_key(&(slot.clone(), home.generation))
        {
            return Err(format!("the data of {slot} on {} are called reverted, and never were", home.node));
        }
    }
    Ok(())
}
