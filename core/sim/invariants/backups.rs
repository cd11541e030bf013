//! Checks that a slot with a backup begins with that backup, both at its first start and after an operator has asked for
//! a restore.

use quorate_model::data::{DataMark, UNMARKED};

use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::host::backups::SimRepository;
use crate::host::process::SimProcess;
use crate::invariants::data_history::DataHistory;

pub(super) fn check_start(
    history: &DataHistory,
    repository: &SimRepository,
    host: &SimHost,
    process: &SimProcess,
) -> CheckResult {
    let SimProcess { slot, token, found_writes, .. } = process;
    let Some(history) = history.slots.get(slot) else { return Ok(()) };
    // The disk was wiped during the start, and a service that may lose all its data is not tied to its folder.
    let is_wiped = host.disk.folders.in_place.get(slot).is_none_or(|folder| folder.mark == DataMark::NONE)
        && history.granted_disks.get(token) != Some(&host.disk.number);
    if process.spec.run.data_generation.is_none() && is_wiped {
        return Ok(());
    }
    let last_run = history.newest.as_ref().map_or(UNMARKED, |newest| newest.token);
    let is_first_start = last_run == UNMARKED && history.losses_allowed.range(..=*token).next().is_none();
    let is_restore = last_run < *token && history.restores.contains(token);
    let made = repository.made.get(slot).filter(|_| is_restore);
    if made.is_some_and(|made| made.iter().all(|(_, writes)| writes != found_writes)) {
        return Err(format!(
            "{slot}@{token} is restored on {} with {found_writes}, which no backup has",
            host.name
        ));
    }
    let Some(backup) = repository.backups.get(slot) else { return Ok(()) };
    if (is_first_start || is_restore) && found_writes != backup {
        return Err(format!(
            "{slot}@{token} starts on {} with {found_writes}; its backup has {backup}",
            host.name
        ));
    }
    Ok(())
}
