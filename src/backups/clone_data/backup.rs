//! Restores one backup of the original for its clone. The repository is only read, and is not even locked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, ensure};
use quorate_host::beneath::OpenFolder;
use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::project_clone::ClonePurpose;
use quorate_model::project_database::DatabaseVersion;
use quorate_model::room::DiskAmount;

use super::task::{CloneTask, move_folders_into_volumes};
use crate::choosing::{ChosenBackup, check_volumes, choose_backups};
use crate::database_versions::restoring::ChosenDump;
use crate::downloading::{DRAFT, DownloadPlan, build_folder};
use crate::restic::Restic;
use crate::work_folder::{CACHE, FOLDERS, count_entries};

/// Puts the state folder into the work folder, and returns the version of the database that belongs to it.
pub(super) fn restore_backup(
    task: &CloneTask<'_>,
    id: BackupId,
    purpose: ClonePurpose,
) -> anyhow::Result<Option<DatabaseVersion>> {
    let (node, slot) = (task.node, &task.order.slot);
    let state = node.state();
    let failure = || format!("the backup {id} cannot be restored");
    let policy = state.backup_policy(slot).context("its original no longer has backups")?;
    let mut restic = Restic::open(node, &state, (slot, &policy), task.caller).with_context(failure)?;
    // The node's cache could stand in for an index or a tree that the repository has lost.
    restic.separate_cache = (purpose == ClonePurpose::Proof).then(|| task.folder.join(CACHE));
    let choose = || {
        let catalog =
            restic.list()?.with_context(|| format!("there is no repository {}", restic.repository))?;
        choose_backups(&state, slot, Some(WantedBackup::Id(id)), &restic, catalog)
    };
    let chosen = choose().with_context(failure)?;
    let dump = ChosenDump::find(&state, slot, false, &chosen)?;
    if !task.has_whole_files()? {
        download(task, &chosen, dump.as_ref().map_or(0, ChosenDump::bytes)).with_context(failure)?;
    }
    dump.map(|dump| task.load(&dump)).transpose()
}

fn download(task: &CloneTask<'_>, chosen: &[ChosenBackup<'_>], database_bytes: u64) -> anyhow::Result<()> {
    let (state, slot) = (task.node.state(), &task.order.slot);
    let backup = chosen.first().context("the repository does not have it")?;
    check_volumes(&state, slot, false, chosen)?;
    let all_volumes = BTreeSet::new();
    let plan = DownloadPlan::measure(slot, chosen, &all_volumes)?;
    let mut folders = backup.restic.measure_own_folders(&backup.entry)?;
    folders.retain(|name, _| task.takes_folder(&state, name));
    let _room = task.admit(folders.values().copied().fold(plan.size(), DiskAmount::plus), database_bytes)?;
    (task.caller.report_delay)(None);
    let path = task.folder.join(DRAFT);
    build_folder(&task.folder, |draft| {
        plan.fill_draft(&state, slot, draft, &path)?;
        download_folders(backup, &folders, (draft, &path))?;
        move_folders_into_volumes(draft)
    })
}

/// No container can reach the draft, so restic may write there by path.
fn download_folders(
    ChosenBackup { restic, entry, .. }: &ChosenBackup<'_>,
    folders: &BTreeMap<String, DiskAmount>,
    (draft, path): (&OpenFolder, &Path),
) -> anyhow::Result<()> {
    if folders.is_empty() {
        return Ok(());
    }
    let size = folders.values().copied().fold(DiskAmount::default(), DiskAmount::plus);
    let wanted = Vec::from_iter(folders.keys().map(|name| format!("/{FOLDERS}/{name}")));
    let mut arguments = vec!["restore", "--quiet", "--no-lock", "--verify", "--target", ".", &entry.snapshot];
    arguments.extend(wanted.iter().flat_map(|path| ["--include", path.as_str()]));
    restic.run_download(&arguments, path, size.bytes)?;
    let count = count_entries(&draft.open_folder(FOLDERS)?)?;
    ensure!(count >= size.inodes, "restic has restored only {count} of {} entries", size.inodes);
    Ok(())
}
