//! Checks that no node erases the last copy of a slot's newest writes, nor data that a slot has left behind, before an
//! operator has given them up.

use quorate_model::ids::{SlotId, Token};

use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::host::copy_records::CopyTruth;
use crate::host::folders::{SimFolder, Writes};
use crate::invariants::data_history::DataHistory;

pub(super) fn check_erasure(
    history: &DataHistory,
    truth: &CopyTruth,
    host: &SimHost,
    slot: &SlotId,
    erased: SimFolder,
    hosts: &[SimHost],
) -> CheckResult {
    let mut copies: Vec<Writes> = Vec::new();
    for host in hosts {
        let folders = host.disk.folders.list_of_slot(slot).into_iter().map(|(folder, _)| folder);
        let standby = host.disk.folders.standbys.get(slot).and_then(|standby| standby.halves[0]);
        copies.extend(folders.chain(standby).map(|folder| folder.writes));
    }
    // A former standby copy of an instance that still runs is behind it, though the history has only its first write.
    let has_writer =
        |other: &SimHost| other.index != host.index && other.find_process(erased.writes.writer).is_some();
    if erased.writes.last == 0 || copies.contains(&erased.writes) || hosts.iter().any(has_writer) {
        return Ok(());
    }
    let data = history.state.as_ref().and_then(|state| state.data.get(slot));
    let mut displaced = data.into_iter().flat_map(|data| &data.displaced).map(|displaced| &displaced.home);
    if displaced
        .any(|home| home.node == host.name && home.is_marked && erased.mark.generation == home.generation)
    {
        return Err(format!(
            "{} erases {}, which {slot} left behind and nobody gave up",
            host.name, erased.writes
        ));
    }
    // If a folder was reverted as its instance ended, the history has an earlier last write than the standby copies.
    if copies.iter().any(|copy| copy.writer == erased.writes.writer && copy.last > erased.writes.last) {
        return Ok(());
    }
    // No node can notice a revert once the file has dropped the standby copies, and with them their count.
    let is_copy_of_reverted = |(reverted, generation): &(SlotId, Token)| {
        reverted == slot && erased.mark.generation == generation.preceding()
    };
    if truth.given_up_counts.contains(slot) && truth.reverted.keys().any(is_copy_of_reverted) {
        return Ok(());
    }
    let Some(history) = history.slots.get(slot) else { return Ok(()) };
    let Some(newest) = history.newest.as_ref().filter(|it| it.writes.writer == erased.writes.writer) else {
        return Ok(());
    };
    let allowed = history.losses_allowed.iter().find(|allowed| **allowed > newest.token);
    let is_given_up = allowed.is_some_and(|allowed| history.given_up.range(*allowed..).next().is_some());
    if erased.writes.last < newest.writes.last || is_given_up || history.unrecorded.contains(&newest.token) {
        return Ok(());
    }
    Err(format!("{} erases {}, the last copy of the newest data of {slot}", host.name, erased.writes))
}
