//! Backs up the data that `--erase-first` is to erase. One backup is made while the instance runs, so that the last one,
//! which comes after the stop and has every write, has little left to upload.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::ids::{InstanceId, SlotId};
use quorate_state::RestoreStage;
use quorate_state::command::DataChange;

use crate::BackupNode;
use crate::choosing::choose_backups;
use crate::downloading::DownloadPlan;
use crate::own_folders_staging::read_own_folders;
use crate::restic::Restic;

const BACKUP_POLL: Duration = Duration::from_millis(100);

/// Makes and reads the last backup for the start `id`. If this succeeds, the cluster counts the data as erased.
pub(crate) fn make_last_backup(
    node: &dyn BackupNode,
    id: &InstanceId,
    restic: &Restic<'_>,
) -> anyhow::Result<()> {
    let slot = &id.slot;
    let enter = |stage: RestoreStage| -> anyhow::Result<()> {
        let change = DataChange::ReportRestore { request: id.token, stage, delay: None };
        ensure!(node.record_change(slot, change), "the cluster has not recorded its progress");
        Ok(())
    };
    enter(RestoreStage::BackingUp)?;
    let last = await_fresh_backup(node, slot, restic)?;
    let state = node.state();
    let catalog = restic.list()?.context("the repository is gone")?;
    let last = choose_backups(&state, slot, Some(WantedBackup::Id(last)), restic, catalog)?;
    let scope = state.find_restore_scope(slot).cloned().unwrap_or_default();
    DownloadPlan::measure(slot, &last, &scope.volumes)?
        .read_through()
        .and_then(|()| read_own_folders(&state, slot, &last))
        .context("the backup of the current data cannot be read")?;
    enter(RestoreStage::Erasing)
}

/// The backup is made like any that an operator asks for. Nothing is pruned during a restore.
pub(crate) fn await_fresh_backup(
    node: &dyn BackupNode,
    slot: &SlotId,
    restic: &Restic<'_>,
) -> anyhow::Result<BackupId> {
    while (restic.caller.is_wanted)() {
        let state = node.state();
        let record = state.find_backups(slot);
        if !state.backup_requests.contains_key(slot) {
            return Ok(record
                .and_then(|record| record.backups.first())
                .context("the new backup is gone")?
                .id);
        }
        ensure!(state.find_backup_time(slot).is_some(), "the service no longer gets backups");
        if let Some(why) = record.and_then(|record| record.failure.as_ref()) {
            bail!("the current data cannot be backed up: {why}");
        }
        std::thread::sleep(BACKUP_POLL);
    }
    bail!("it is no longer wanted")
}
