//! Checks a repository before a new backup counts. restic uploads nothing that it believes the storage to have, so one lost
//! or damaged file there spoils every later backup.

use anyhow::Context;
use quorate_model::data_backup::DataBackup;
use quorate_model::units::WallMs;

use crate::catalog::BackupCatalog;
use crate::damage::DamagedRepository;
use crate::restic::{CHECK, Restic, transfer_time};
use crate::restic_run::UnwatchedRestic;

/// Backups that are no larger together are read in full each time.
const SMALL_BYTES: u64 = 64 << 20;
/// One part is read a day. The number is prime, so that weekly backups get to every part too.
const PARTS: u64 = 31;
const DAY_MS: u64 = 24 * 3_600_000;

#[derive(Debug, thiserror::Error)]
#[error("the repository fails its check")]
pub(crate) struct FailedCheck;

/// The part follows from the last backup that has passed, so one with damage is read again until it is mended.
fn choose_part(total_bytes: u64, passed: WallMs, newest: WallMs) -> Option<(u64, u64)> {
    if total_bytes <= SMALL_BYTES {
        return Some((1, 1));
    }
    let day = passed.0 / DAY_MS;
    (day != newest.0 / DAY_MS).then_some((day % PARTS + 1, PARTS))
}

/// Starts the check of a backup that has just been stored, so that it runs while the snapshots are listed. A check that
/// downloads data waits for that list, because the backup may yet be refused.
pub(crate) fn start_early_check(
    restic: &Restic<'_>,
    before: &BackupCatalog,
    at: WallMs,
) -> Option<UnwatchedRestic> {
    if choose_part(before.count_bytes(), before.newest_own()?.at, at).is_some() {
        return None;
    }
    UnwatchedRestic::start(restic.build_command(&CHECK, &restic.cache)).ok()
}

/// The `early_check` counts only if it is the very check that is due.
pub(crate) fn verify_repository(
    restic: &Restic<'_>,
    catalog: &BackupCatalog,
    recorded: &[DataBackup],
    was_failing: bool,
    early_check: Option<UnwatchedRestic>,
) -> anyhow::Result<()> {
    let newest = catalog.newest_own().context("restic does not list the new snapshot")?;
    let total_bytes = catalog.count_bytes();
    let passed = recorded.first().map(|backup| backup.at).unwrap_or_default();
    // Only the node that has met damage has its mark, and the instance may have moved since.
    let is_in_doubt =
        was_failing && recorded.first().is_some_and(|last| last.generation != newest.generation);
    let needs_all = is_in_doubt || restic.is_damaged();
    let part = choose_part(total_bytes, passed, newest.at);
    let checked = if let Some(check) = early_check.filter(|_| !needs_all && part.is_none()) {
        check
            .finish(transfer_time(catalog.count_newest_bytes()), restic.caller)
            .and_then(|output| restic.require_intact(output))
    } else if needs_all {
        restic.check_in_full(total_bytes)
    } else {
        restic.check(catalog.count_newest_bytes(), part)
    };
    let checked = checked.context(FailedCheck);
    if restic.is_damaged() { checked.context(DamagedRepository) } else { checked }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_repository_gets_one_part_read_a_day_and_the_same_one_until_it_passes() {
        let choose = |(passed, newest): (u64, u64)| {
            choose_part(1 << 30, WallMs(passed * DAY_MS), WallMs(newest * DAY_MS + 1))
        };
        let parts = [(30, 30), (30, 31), (30, 35), (31, 32)].map(choose);
        assert_eq!(parts, [None, Some((31, 31)), Some((31, 31)), Some((1, 31))]);
    }
}
