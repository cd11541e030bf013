//! Checks that only an operator starts an instance on data that went back to a snapshot, or on a copy that is known to
//! be damaged, that nothing else is taken for a revert, and that no copy is erased before its revert is known.

use quorate_model::ids::SlotId;
use quorate_state::State;
use quorate_state::command::{Command, DataChange};

use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::SimHost;
use crate::host::copy_records::CopyTruth;
use crate::host::folders::Writes;
use crate::host::process::SimProcess;
use crate::invariants::data_history::DataHistory;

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
            truth.undecided.retain(|slot, _| !state.standby_nodes(slot).is_empty());
            truth.given_up_counts.retain(|slot| state.copy_count(slot).expected == 0);
            let given_up = state
                .copy_trust
                .keys()
                .filter(|slot| state.standby_nodes(slot).is_empty() && state.standby_policy(slot).is_none());
            truth.given_up_counts.extend(given_up.cloned());
            // A recovery does not end this duty, unless it goes back to before the service or the numbers of copies.
            truth.undone.retain(|slot, _| {
                let is_told = state.find_reverted_home(slot).is_some() || state.has_displaced_data(slot);
                !is_told && state.standby_policy(slot).is_some() && state.numbers_copies()
            });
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

pub(super) fn check_not_reverted(
    truth: &mut CopyTruth,
    history: &DataHistory,
    process: &SimProcess,
) -> CheckResult {
    let SimProcess { slot, token, found_writes, .. } = process;
    if truth.undone.get(slot) == Some(found_writes) {
        truth.undone.remove(slot);
    }
    // The backup that an operator has asked for may have the same writes as the reverted folder.
    let is_restored = history.slots.get(slot).is_some_and(|it| it.restores.contains(token));
    if truth.undecided.remove(slot) == Some(*found_writes) && !is_restored {
        return Err(format!("{slot}@{token} starts on reverted data, with {found_writes}"));
    }
    Ok(())
}

pub(super) fn check_erasure(
    truth: &CopyTruth,
    slot: &SlotId,
    erased: Writes,
    hosts: &[SimHost],
) -> CheckResult {
    let has_copy = |host: &SimHost| {
        let folders = host.disk.folders.list_of_slot(slot).into_iter().map(|(folder, _)| folder);
        let standby = host.disk.folders.standbys.get(slot).and_then(|standby| standby.halves[0]);
        folders
            .chain(standby)
            .any(|folder| folder.writes.writer == erased.writer && folder.writes.last >= erased.last)
    };
    if truth.undone.get(slot) == Some(&erased) && !hosts.iter().any(has_copy) {
        return Err(format!(
            "{erased} are erased, and nobody was told that the data of {slot} went back to before them"
        ));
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
            && truth.latest_copied.get(slot) <= Some(&home.generation)
        {
            return Err(format!("the data of {slot} on {} are called reverted, and never were", home.node));
        }
    }
    Ok(())
}
