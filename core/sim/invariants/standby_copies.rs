//! Checks that a standby copy shows its folder at one moment and never gives way to older data, and that a failover to
//! one lacks no more writes than `state.max_loss` allows and the log says.

use quorate_model::ids::SlotId;

use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::host::folders::SimFolder;
use crate::host::process::SimProcess;
use crate::invariants::data_history::DataHistory;

/// An instance writes once in this time, and once more at each start.
const MS_PER_WRITE: u64 = 10;
const EXTRA_WRITES: u64 = 3;

pub(super) fn check_whole(host: &SimHost, slot: &SlotId, halves: &[SimFolder]) -> CheckResult {
    match halves {
        [first, second] if first.writes == second.writes => Ok(()),
        _ => Err(format!("the standby copy of {slot} on {} consists of {halves:?}", host.name)),
    }
}

pub(super) fn check_not_older(
    host: &SimHost,
    slot: &SlotId,
    halves: &[SimFolder],
    replaced: Option<SimFolder>,
) -> CheckResult {
    let Some(old) = replaced else { return Ok(()) };
    let progress = |folder: &SimFolder| (folder.mark.generation, folder.writes.last);
    match halves.iter().find(|half| progress(half) < progress(&old)) {
        Some(half) => {
            Err(format!("{} replaces its standby copy of {slot}, {old:?}, with {half:?}", host.name))
        }
        None => Ok(()),
    }
}

pub(super) fn check_loss(history: &DataHistory, host: &SimHost, process: &SimProcess) -> CheckResult {
    let SimProcess { slot, token, found_writes, .. } = process;
    let Some(history) = history.slots.get(slot) else { return Ok(()) };
    let Some(((replaced, allowed), newest)) = history.bounded_losses.get(token).zip(history.newest.as_ref())
    else {
        return Ok(());
    };
    // The host measures the copy's age with its own clock, so it misses the time for which that clock has stood still since.
    let has_stood_still =
        history.copies_read_at_us.get(&host.index).is_some_and(|at| *at < host.stall_ended_us);
    if newest.token != *replaced || newest.has_outlived_claim || has_stood_still {
        return Ok(());
    }
    let lost = newest.writes.last.saturating_sub(found_writes.last);
    if lost <= allowed.0 / MS_PER_WRITE + EXTRA_WRITES {
        return Ok(());
    }
    Err(format!(
        "{slot}@{token} starts on {} without {} ms of writes, and only {allowed} were allowed",
        host.name,
        lost * MS_PER_WRITE
    ))
}
