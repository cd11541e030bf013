//! Downloads the backup that a state folder is to get: the one that an operator chose, or the newest one for an instance
//! that has no data yet. An instance that had its data usually finds the download made already (`restore_requests`).
//!
//! # Safety
//!
//! An interrupted restore must never count. So restic writes into a draft, which gets its final name only after restic
//! has verified it and it is synced. Only then does the node put the old folder aside and move the new one into place.
//!
//! An instance must not start empty beside its backups, nor on copied data that may be older than they are. So a first
//! start waits until the repository has answered.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_host::beneath::OpenFolder;
use quorate_host::data_folder::{FoundFolder, list_slot_folders};
use quorate_host::layout::{LeftData, slot_dir_name};
use quorate_host::local_copy::LOST_AND_FOUND;
use quorate_host::slot_folders::SlotFolders;
use quorate_model::data::{DataSource, UNMARKED};
use quorate_model::data_backup::{BackupNews, WantedBackup};
use quorate_model::effect::PrepareData;
use quorate_model::ids::InstanceId;
use quorate_model::text::clean_line;
use quorate_state::command::DataChange;
use quorate_state::{BackupNeed, PendingData, State};

use crate::BackupNode;
use crate::catalog::{BackupCatalog, BackupPurpose};
use crate::choosing::{ChosenBackup, check_volumes, choose_backups};
use crate::database_versions::restoring::{ChosenDump, exchange_database};
use crate::database_versions::server::PassingFault;
use crate::downloading::{DownloadPlan, STATE_MODE, build_folder};
use crate::early_download::{DownloadReceipt, discard_download, download_dir, read_receipt};
use crate::gathering::{copy_former_folders, keep_other_volumes};
use crate::last_backup::make_last_backup;
use crate::moments::record_list;
use crate::own_folders_staging::{
    complete_own_folders, download_own_folders, erase_own_folders, plan_own_folders,
};
use crate::restic::Restic;
use crate::restic_run::ResticCaller;
use crate::work_folder::{STATE, name_for_restoring, open_work_root, work_root};

const MAX_REFUSAL_CHARS: usize = 600;

/// Downloads what this preparation needs, exchanges a project's database if that is due, and returns the state folder. The
/// cluster hears of a restore that fails after it has stopped the instance.
pub fn fetch_backup(node: &dyn BackupNode, order: &PrepareData) -> anyhow::Result<Option<PathBuf>> {
    let fetched = fetch_state_folder(node, order).and_then(|folder| {
        if folder.is_some() {
            complete_own_folders(node, order)?;
        }
        exchange_database(node, order, folder.is_some())?;
        Ok(folder)
    });
    let (state, slot) = (node.state(), &order.slot);
    if let Err(error) = &fetched
        && !node.is_stopping()
        && !error.is::<PassingFault>()
        && state.find_restoring_generation(slot) == Some(order.generation)
        && state.find_restore_failure(slot).is_none()
    {
        let found = Err(describe_refusal(error));
        node.record_change(slot, DataChange::AnswerRestore { request: order.generation, found });
    }
    fetched
}

pub(crate) fn describe_refusal(error: &anyhow::Error) -> String {
    clean_line(&format!("{error:#}")).chars().take(MAX_REFUSAL_CHARS).collect()
}

/// Returns the folder that takes the place of an empty one in this preparation, or `None` if it needs no backup. Blocks
/// for the whole download, and is safe to repeat.
fn fetch_state_folder(node: &dyn BackupNode, order: &PrepareData) -> anyhow::Result<Option<PathBuf>> {
    let state = node.state();
    check_existing_data(node, &state, order)?;
    if state.is_database(&order.slot.service) && needs_backup(node, &state, order) {
        let wait = describe_wait(order);
        return crate::database_restoring::fetch_database(node, order, &wait).context(wait);
    }
    if !needs_backup(node, &state, order) {
        return Ok(None);
    }
    let folder = match find_early_download(node, &state, order) {
        Some(folder) => Some(folder),
        None => fetch_folder(node, &state, order)?,
    };
    if let Some(folder) = &folder
        && matches!(order.source, DataSource::Backup(_))
        && state.find_swapped_volumes(&order.slot).is_none()
    {
        keep_other_volumes(node, &state, &order.slot, &OpenFolder::open(folder)?)?;
    }
    Ok(folder)
}

fn fetch_folder(
    node: &dyn BackupNode,
    state: &State,
    order: &PrepareData,
) -> anyhow::Result<Option<PathBuf>> {
    let folder = work_root(node.layout()).join(name_for_restoring(&order.slot, order.generation));
    let complete = folder.join(STATE);
    if complete.try_exists()? {
        return Ok(Some(complete));
    }
    if order.source == DataSource::Gathered {
        let gather = |draft: &OpenFolder| {
            copy_former_folders(node, state, &order.slot, &draft.create_folder(STATE, STATE_MODE)?)
        };
        open_work_root(node.layout())?;
        build_folder(&folder, gather).with_context(|| {
            let stack = order.slot.service.stack_name();
            format!("its volumes cannot be gathered (if they are lost: quorate state {stack} --restore latest, or --empty)")
        })?;
        return Ok(Some(complete));
    }
    Ok(download(node, order, &folder).context(describe_wait(order))?.then_some(complete))
}

/// What stands before the reason why a backup cannot be fetched.
fn describe_wait(order: &PrepareData) -> String {
    match order.source {
        DataSource::Backup(wanted) => format!("{} cannot be restored", wanted.describe()),
        _ => "it does not start empty while it may have backups".to_owned(),
    }
}

fn name_generation(order: &PrepareData) -> InstanceId {
    InstanceId { slot: order.slot.clone(), token: order.generation }
}

fn find_pending<'a>(state: &'a State, order: &PrepareData) -> Option<&'a PendingData> {
    state.data.get(&order.slot)?.pending.as_ref().filter(|pending| pending.generation == order.generation)
}

/// Refuses the first start on data from outside the cluster while there are backups. After the loss of all hosts, the
/// folders beside a Compose file are empty or outdated, and a deploy copies them in all the same.
fn check_existing_data(node: &dyn BackupNode, state: &State, order: &PrepareData) -> anyhow::Result<()> {
    let slot = &order.slot;
    let is_due = state.find_backup_need(slot, order.generation) == Some(BackupNeed::ExistingData);
    let Some(policy) = state.backup_policy(slot).filter(|_| is_due) else { return Ok(()) };
    let is_wanted = || !node.is_stopping() && find_pending(&node.state(), order).is_some();
    let wait = "it does not start on the existing data while it may have newer backups";
    let report_delay = |why: Option<String>| {
        node.explain_wait(&name_generation(order), why.map(|why| format!("{wait}: {why}")));
    };
    let caller = ResticCaller { is_wanted: &is_wanted, report_delay: &report_delay };
    let restic = Restic::open(node, state, (slot, &policy), caller).context(wait)?;
    let catalog = read_catalog(node, state, &name_generation(order), &restic).context(wait)?;
    catalog.require_whole().context(wait)?;
    let own =
        catalog.choose(slot, BackupPurpose::FirstStart(&|generation| state.is_purged(slot, generation)));
    ensure!(
        matches!(own, Ok(None))
            && choose_backups(state, slot, None, &restic, catalog).context(wait)?.is_empty(),
        "its backups may be newer than the existing data that it was deployed with. To start on the newest backup, \
         run `quorate state {slot} --restore latest`; to start on the existing data, deploy once with backup: false"
    );
    Ok(())
}

/// Lists the repository, and reports its backups so that an operator can choose one.
pub(crate) fn read_catalog(
    node: &dyn BackupNode,
    state: &State,
    id: &InstanceId,
    restic: &Restic<'_>,
) -> anyhow::Result<BackupCatalog> {
    let recorded = state.find_backups(&id.slot).map_or(&[][..], |record| record.backups.as_slice());
    let Some(catalog) = restic.list()? else {
        let may_create =
            recorded.is_empty() && state.backup_policy(&id.slot).is_some_and(|policy| !policy.read_only);
        let need = state.find_backup_need(&id.slot, id.token);
        if may_create && matches!(need, Some(BackupNeed::FirstStart | BackupNeed::ExistingData)) {
            restic.confirm_absence()?;
        }
        return Ok(restic.empty_catalog());
    };
    let mut offered = catalog.clone();
    offered.remove(&restic.list_incomplete(&catalog, recorded)?);
    let backups = offered.list_backups();
    // An empty list would hide from the next backup that the repository is gone.
    if !backups.is_empty() && backups != recorded {
        record_list(node, id, (restic, &offered), BackupNews::Listed(backups));
    }
    Ok(catalog)
}

fn needs_backup(node: &dyn BackupNode, state: &State, order: &PrepareData) -> bool {
    let slot = &order.slot;
    let need = state.find_backup_need(slot, order.generation);
    if order.source != DataSource::Gathered
        && !matches!(need, Some(BackupNeed::Chosen(_) | BackupNeed::FirstStart))
    {
        return false;
    }
    let folders = list_slot_folders(node.layout(), slot, &order.dir);
    let is_prepared = |it: &FoundFolder| !it.report.is_aside && it.report.mark.generation == order.generation;
    // What a deleted service of the same name has left here is newer than its backups.
    let is_continued = |it: &FoundFolder| {
        let left = it.holder.file_name().and_then(|name| LeftData::parse_folder_name(name.to_str()?));
        let generation = it.report.mark.generation;
        matches!(order.source, DataSource::Local { .. })
            && left.is_none_or(|left| !left.superseded)
            && (generation == UNMARKED || !state.is_purged(slot, generation))
            && has_entries(Path::new(&it.report.path))
    };
    !folders.iter().any(|folder| is_prepared(folder) || is_continued(folder))
}

/// A new disk that is mounted on the state folder has none, apart from `lost+found`.
fn has_entries(folder: &Path) -> bool {
    std::fs::read_dir(folder)
        .is_ok_and(|entries| entries.flatten().any(|entry| entry.file_name() != LOST_AND_FOUND))
}

/// Returns false if there is nothing to restore.
fn download(node: &dyn BackupNode, order: &PrepareData, folder: &Path) -> anyhow::Result<bool> {
    let slot = &order.slot;
    let state = node.state();
    let policy = state.backup_policy(slot).context("the service no longer has state.backup")?;
    let is_wanted = || !node.is_stopping() && find_pending(&node.state(), order).is_some();
    let id = name_generation(order);
    let report_delay = |why: Option<String>| {
        node.explain_wait(&id, why.map(|why| format!("{}: {why}", describe_wait(order))));
    };
    let caller = ResticCaller { is_wanted: &is_wanted, report_delay: &report_delay };
    let restic = Restic::open(node, &state, (slot, &policy), caller)?;
    let catalog = read_catalog(node, &state, &id, &restic)?;
    let wanted = if let DataSource::Backup(wanted) = order.source { Some(wanted) } else { None };
    let chosen = choose_backups(&state, slot, wanted, &restic, catalog)?;
    let Some(ChosenBackup { entry, .. }) = chosen.first() else {
        state.check_empty_first_start(slot).map_err(anyhow::Error::msg)?;
        return Ok(false);
    };
    let has_files = chosen.iter().any(|it| it.entry.backup.bytes > 0);
    if wanted.is_none() && !state.takes_first_backup(slot, has_files).map_err(anyhow::Error::msg)? {
        return Ok(false);
    }
    check_volumes(&state, slot, wanted.is_some(), &chosen)?;
    if state.find_restored_backup(slot, order.generation) != Some(&entry.backup) {
        // The download may take hours, and an earlier failure must not be shown for all that time.
        node.explain_wait(&id, None);
        node.record_news(&id, &restic.repository, BackupNews::Restoring(entry.backup.clone()));
    }
    ChosenDump::find(&state, slot, wanted.is_some(), &chosen)?;
    // The dump is loaded after the download, from the backup that the cluster has recorded.
    if state.find_stack_database(slot).is_some() {
        let is_recorded = node.state().find_restored_backup(slot, order.generation) == Some(&entry.backup);
        ensure!(is_recorded, PassingFault("the cluster has not recorded which backup it gets".to_owned()));
    }

    let scope = wanted.and(state.find_restore_scope(slot)).cloned().unwrap_or_default();
    let plan = DownloadPlan::measure(slot, &chosen, &scope.volumes)?;
    // What earlier attempts have left must not count against the room.
    discard_download(node.layout(), &slot_dir_name(slot))?;
    open_work_root(node.layout())?.remove_all(name_for_restoring(slot, order.generation))?;
    plan_own_folders(node, &state, slot, wanted.is_some(), &chosen)?;
    if state.awaits_last_backup(slot) {
        make_last_backup(node, &id, &restic)?;
    }
    // The erasure comes last, when the repository has just answered.
    if let Some(home) = state.data_home(slot).filter(|home| home.node == *node.name())
        && node.state().is_erased_for_restore(slot)
    {
        ensure!(is_wanted(), "it is no longer wanted");
        SlotFolders::open(node.layout(), slot, &order.dir, node.find_owner(slot))?
            .erase_for_restore(home.marked_generation(), &scope.volumes)?;
    }
    erase_own_folders(node, slot)?;
    let _room = node.book_room(&work_root(node.layout()), plan.size())?;
    download_own_folders(node, &state, slot, &chosen)?;
    plan.download(&state, slot, folder)?;
    Ok(true)
}

/// The state folder that was downloaded for this start before the instance stopped.
fn find_early_download(node: &dyn BackupNode, state: &State, order: &PrepareData) -> Option<PathBuf> {
    let slot = &order.slot;
    let DownloadReceipt { repository, backup, scope, .. } = read_receipt(node.layout(), slot)?;
    if order.source != DataSource::Backup(WantedBackup::Id(backup.id))
        || scope != state.find_restore_scope(slot).cloned().unwrap_or_default()
    {
        return None;
    }
    if state.find_restored_backup(slot, order.generation) != Some(&backup) {
        node.record_news(&name_generation(order), &repository, BackupNews::Restoring(backup));
    }
    Some(download_dir(node.layout(), slot).join(STATE))
}
