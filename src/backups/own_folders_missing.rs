//! Tells an own folder that is lost from one that no container has created yet.

use std::path::Path;

use anyhow::ensure;
use quorate_model::ids::SlotId;
use quorate_model::own_folders::{OwnFolder, lies_in};
use quorate_model::spec::Workload;
use quorate_state::State;

use crate::BackupNode;
use crate::catalog::BackupCatalog;
use crate::restic::{Restic, SHORT_CALL, require_success};
use crate::work_folder::FOLDERS;

/// Fails unless the backup may go without this folder, which is neither a folder nor a file on the host.
pub(crate) fn check_missing_folder(
    node: &dyn BackupNode,
    slot: &SlotId,
    (restic, catalog): (&Restic<'_>, &BackupCatalog),
    folder: &OwnFolder,
) -> anyhow::Result<()> {
    let state = node.state();
    let path = &folder.path;
    // A socket or a pipe has no data. A restore is the remedy, so the backups that it makes first must not fail.
    if Path::new(path).exists() || state.awaits_backup_for_restore(slot) {
        return Ok(());
    }
    let is_lost = (is_mounted_by_service(&state, slot, path) && node.is_healthy(slot))
        || is_in_newest_backup(restic, catalog, folder)?;
    ensure!(
        !is_lost,
        "{path} is missing on {}; move it back or restore it from a backup. To go without its data, create it empty \
         or add it to backup.exclude",
        node.name()
    );
    Ok(())
}

fn is_mounted_by_service(state: &State, slot: &SlotId, path: &str) -> bool {
    state.list_stack_members(&slot.service).into_iter().any(|member| {
        let Workload::Container(container) = &member.spec.workload else { return false };
        member.wanted_count() > 0 && container.mounts.iter().any(|mount| lies_in(&mount.source, path))
    })
}

fn is_in_newest_backup(
    restic: &Restic<'_>,
    catalog: &BackupCatalog,
    folder: &OwnFolder,
) -> anyhow::Result<bool> {
    let Some(newest) = catalog.list_unrecorded(&[]).next() else { return Ok(false) };
    let top = format!("/{FOLDERS}");
    let arguments = ["ls", "--json", "--no-lock", newest.snapshot.as_str(), top.as_str()];
    let output = require_success(restic.run(&arguments, &restic.cache, SHORT_CALL)?)?;
    let wanted = format!("{top}/{}", folder.name);
    let mut lines =
        output.stdout.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    Ok(lines.any(|line| line["path"].as_str() == Some(wanted.as_str())))
}
