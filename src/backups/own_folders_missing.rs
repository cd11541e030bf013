//! Tells an own folder that is lost from one that no container has created yet, or that a backup never covered.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use quorate_model::ids::SlotId;
use quorate_model::own_folders::{OwnFolder, lies_in};
use quorate_model::spec::Workload;
use quorate_model::stack_volumes::{MountPoint, RestoreScope, find_volume_of_folder};
use quorate_state::State;

use crate::BackupNode;
use crate::catalog::{BackupCatalog, CatalogEntry};
use crate::restic::{Restic, SHORT_CALL, require_success};
use crate::work_folder::FOLDERS;

/// How many earlier backups are searched for a lacking folder, with a call of restic each. Once a folder is lost, only
/// the backups that a restore makes first can go without it.
const SEARCHED_BACKUPS: usize = 8;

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
    if folder.is_only_read || Path::new(path).exists() || state.awaits_backup_for_restore(slot) {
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
    Ok(list_saved_folders(restic, newest)?.contains(&folder.name))
}

/// The names of the own folders in a backup.
fn list_saved_folders(restic: &Restic<'_>, entry: &CatalogEntry) -> anyhow::Result<BTreeSet<String>> {
    let top = format!("/{FOLDERS}");
    let arguments = ["ls", "--json", "--no-lock", entry.snapshot.as_str(), top.as_str()];
    let output = require_success(restic.run(&arguments, &restic.cache, SHORT_CALL)?)?;
    let lines = output.stdout.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let inside = format!("{top}/");
    Ok(lines.filter_map(|line| Some(line["path"].as_str()?.strip_prefix(&inside)?.to_owned())).collect())
}

/// A folder that a restore concerns, and that its backup does not have.
pub(crate) struct LackingFolder {
    pub(crate) folder: OwnFolder,
    /// True if the folder has data on this host.
    pub(crate) has_data: bool,
}

/// A backup that lacks own folders.
pub(crate) struct IncompleteBackup<'a> {
    pub(crate) state: &'a State,
    pub(crate) slot: &'a SlotId,
    pub(crate) restic: &'a Restic<'a>,
    pub(crate) entry: &'a CatalogEntry,
    /// True if it has a folder that the stack no longer mounts.
    pub(crate) has_unused_folder: bool,
}

impl IncompleteBackup<'_> {
    /// Fails unless the backup is from before these folders were backed up. No backup can then bring them back to that
    /// moment, so they stay as they are.
    pub(crate) fn require_older_than(
        &self,
        lacking: &[LackingFolder],
        scope: &RestoreScope,
    ) -> anyhow::Result<()> {
        let Some(first) = lacking.first() else { return Ok(()) };
        let name = self.slot.service.stack_name();
        let refuse = |lacking: &LackingFolder, advice: String| {
            bail!(
                "the backup has no {}{advice}. To restore the rest and leave that as it is, run `quorate state {name} \
                 --restore {} --allow-empty`",
                lacking.folder.path,
                self.entry.backup.id
            )
        };
        if !scope.volumes.is_empty() {
            return refuse(first, format!("; choose another backup from `quorate state {name}`"));
        }
        if self.has_unused_folder {
            return refuse(
                first,
                ", but a folder that is no longer mounted, which may be the same".to_owned(),
            );
        }
        if let Some(empty) = lacking.iter().find(|it| !it.has_data)
            && let Some(volume) = self.find_unused_volume()?
        {
            return refuse(
                empty,
                format!(", but a volume {volume} that nothing mounts, which may have its data"),
            );
        }
        let catalog = self.restic.list()?.context("the repository is gone")?;
        for earlier in catalog.list_before(self.entry).into_iter().take(SEARCHED_BACKUPS) {
            let saved = list_saved_folders(self.restic, earlier)?;
            if let Some(lost) = lacking.iter().find(|it| saved.contains(&it.folder.name)) {
                return refuse(lost, format!("; choose an older backup, such as {}", earlier.backup.id));
            }
        }
        Ok(())
    }

    fn find_unused_volume(&self) -> anyhow::Result<Option<String>> {
        let names = self.restic.list_top_names(self.entry)?;
        let mut volumes = names.iter().filter_map(|name| find_volume_of_folder(name));
        let is_unused = |volume: &&str| {
            self.state.list_volume_users(&self.slot.service, volume).is_empty()
                && MountPoint::of_image_volume(volume).is_none()
        };
        Ok(volumes.find(is_unused).map(str::to_owned))
    }
}
