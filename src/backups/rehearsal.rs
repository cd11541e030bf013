//! Makes the checks of a restore for its dry run. It downloads, erases and records nothing.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
use quorate_host::beneath::OpenFolder;
use quorate_model::data_backup::BackupId;
use quorate_model::env_file::Variables;
use quorate_model::ids::SlotId;
use quorate_model::moment::DataMoment;
use quorate_model::own_folders::OwnFolder;
use quorate_model::room::DiskAmount;
use quorate_model::stack_volumes::RestoreScope;
use quorate_state::{FoundBackup, State};

use crate::BackupNode;
use crate::choosing::{ChosenBackup, check_volumes, choose_backups, choose_requested};
use crate::database_restoring::check_seed_room;
use crate::database_versions::restoring::ChosenDump;
use crate::downloading::DownloadPlan;
use crate::early_download::{downloads_root, make_downloads_root};
use crate::own_folders::OwnPlace;
use crate::own_folders_erasing::measure_saved_files;
use crate::own_folders_journal::{FolderJournal, ReplacedFate};
use crate::own_folders_missing::{IncompleteBackup, LackingFolder};
use crate::own_folders_staging::{check_place, explain_folder_shortage, is_covered};
use crate::restic::Restic;
use crate::restic_run::ResticCaller;
use crate::restore_room::{FolderNeed, reserve_download, settle_shortage};
use crate::restoring::describe_refusal;

/// An own folder that a backup has, and the room that it takes.
type SavedFolder = (OwnFolder, DiskAmount);

/// Returns the backup that this node would restore, or the reason for which it would refuse. `state` has the request
/// already.
pub fn rehearse_restore(
    node: &dyn BackupNode,
    state: &State,
    slot: &SlotId,
    is_wanted: &dyn Fn() -> bool,
) -> Result<FoundBackup, String> {
    let slot = &state.find_backup_slot(slot);
    let caller = ResticCaller { is_wanted, report_delay: &drop };
    check_restore(node, state, slot, caller).map_err(|error| describe_refusal(&error))
}

fn check_restore(
    node: &dyn BackupNode,
    state: &State,
    slot: &SlotId,
    caller: ResticCaller<'_>,
) -> anyhow::Result<FoundBackup> {
    let policy = state.backup_policy(slot).context("the service no longer has state.backup")?;
    let restic = Restic::open(node, state, (slot, &policy), caller)?;
    let catalog = restic.list()?.unwrap_or_else(|| restic.empty_catalog());
    let moments = catalog.list_moments(state.find_capture_method(slot));
    let chosen = match state.find_open_restore(slot) {
        Some(request) => choose_requested(state, slot, request, &restic, catalog)?,
        None => choose_backups(state, slot, state.find_wanted_backup(slot), &restic, catalog)?,
    };
    let first = chosen.first().context("the repository has no complete backup")?;
    let mut found = describe_chosen(state, slot, &chosen, &moments)?;
    if state.is_database(&slot.service) {
        if let Some((seed, _)) = state.find_next_seed(&slot.service) {
            let bytes = first.entry.backup.bytes;
            check_seed_room(node, state, seed, bytes, |folder, size| node.check_room(folder, size))?;
        }
        return Ok(found);
    }
    check_volumes(state, slot, true, &chosen)?;
    if let Some(dump) = ChosenDump::find(state, slot, true, &chosen)? {
        dump.check(node, slot)?;
        found.database_bytes = Some(dump.bytes());
    }
    let scope = state.find_restore_scope(slot).cloned().unwrap_or_default();
    let size = DownloadPlan::measure(slot, &chosen, &scope.volumes)?.size();
    let saved;
    (saved, found.lacking_folders) = check_own_folders(node, state, slot, &scope, first)?;
    make_downloads_root(node.layout())?;
    let check = |folder: &Path, needed| node.check_room(folder, needed);
    let room = reserve_download(node, state, slot, (&scope.volumes, size), check)
        .and_then(|()| check_folder_room(node, state, slot, size, &saved));
    settle_shortage(node, state, slot, (&scope.volumes, size), room, || measure_needs(state, slot, &saved))?;
    Ok(found)
}

/// A stack that goes back to the repositories of its services gets several backups, whose moments differ.
fn describe_chosen(
    state: &State,
    slot: &SlotId,
    chosen: &[ChosenBackup<'_>],
    listed: &BTreeMap<BackupId, DataMoment>,
) -> anyhow::Result<FoundBackup> {
    let date = |ChosenBackup { entry, .. }: &ChosenBackup<'_>| {
        let known = state.find_reported_moment(slot, &entry.backup).or(listed.get(&entry.backup.id).copied());
        known.unwrap_or_else(|| state.find_backup_moment(slot, &entry.backup))
    };
    let widen = |all: DataMoment, next: DataMoment| {
        DataMoment::between(all.from.min(next.from), all.until.max(next.until))
    };
    let (first, moment) =
        chosen.first().zip(chosen.iter().map(date).reduce(widen)).context("its repository has no backup")?;
    Ok(FoundBackup {
        id: first.entry.backup.id,
        moment,
        lacking_folders: Vec::new(),
        steps: first.entry.steps.clone(),
        database_bytes: None,
    })
}

/// Returns the own folders that the backup has, each with its size, and the paths of those that it lacks.
fn check_own_folders(
    node: &dyn BackupNode,
    state: &State,
    slot: &SlotId,
    scope: &RestoreScope,
    ChosenBackup { restic, entry, .. }: &ChosenBackup<'_>,
) -> anyhow::Result<(Vec<SavedFolder>, Vec<String>)> {
    let folders = state.list_folders_to_restore(slot, scope);
    let Some(stack) = state.find_stack_spec(&slot.service).filter(|_| !folders.is_empty()) else {
        return Ok(Default::default());
    };
    let sizes = restic.measure_own_folders(entry)?;
    let mut saved = Vec::new();
    let mut lacking = Vec::new();
    for folder in folders {
        let place = OwnPlace::find(&folder.path)?;
        if let Some(size) = sizes.get(&folder.name) {
            // That check would create the missing folders above it.
            if place.is_some() {
                check_place(node, state, slot, &folder)?;
            }
            saved.push((folder, *size));
        } else {
            let has_data = place.is_some_and(|place| !is_covered(&place, None));
            lacking.push(LackingFolder { folder, has_data });
        }
    }
    if !scope.allows_empty {
        let has_unused_folder = sizes.keys().any(|name| stack.folders.iter().all(|it| it.name != *name));
        IncompleteBackup { state, slot, restic, entry, has_unused_folder }
            .require_older_than(&lacking, scope)?;
    }
    Ok((saved, lacking.into_iter().map(|it| it.folder.path).collect()))
}

/// A folder on the file system that would get the download of this one. `None` if the way to it is missing.
fn open_disk_of(folder: &OwnFolder) -> anyhow::Result<Option<OpenFolder>> {
    let Some(place) = OwnPlace::find(&folder.path)? else { return Ok(None) };
    Ok(Some(place.open_mounted()?.unwrap_or(place.parent)))
}

/// Downloads that share a disk have to fit together. `volumes` is the size of the first.
fn check_folder_room(
    node: &dyn BackupNode,
    state: &State,
    slot: &SlotId,
    volumes: DiskAmount,
    saved: &[SavedFolder],
) -> anyhow::Result<()> {
    if saved.is_empty() {
        return Ok(());
    }
    // A restore can make room by erasing what an accepted one has replaced, and nothing has measured that.
    let is_accepted = state.data.get(slot).is_some_and(|data| data.displaced.is_empty());
    let is_erasable =
        |fate: &ReplacedFate| matches!(fate, ReplacedFate::WithVolumes { .. } | ReplacedFate::Erasing);
    if is_accepted
        && FolderJournal::try_open(node.layout(), state, slot)
            .is_ok_and(|journal| journal.history.swaps.iter().any(|swap| is_erasable(&swap.fate)))
    {
        return Ok(());
    }
    let root = OpenFolder::open(&downloads_root(node.layout()))?;
    let mut needed = BTreeMap::from([(root.stat()?.st_dev, volumes)]);
    for (folder, size) in saved {
        let Some(disk) = open_disk_of(folder)? else { continue };
        let sum = needed.entry(disk.stat()?.st_dev).or_default();
        *sum = sum.plus(*size);
        let room = node.check_room(&disk.descriptor_path(), *sum);
        room.map_err(|shortage| explain_folder_shortage(folder, *size, shortage))?;
    }
    Ok(())
}

fn measure_needs(state: &State, slot: &SlotId, saved: &[SavedFolder]) -> anyhow::Result<Vec<FolderNeed>> {
    let mut needs = Vec::new();
    for (folder, size) in saved {
        if let Some((place, disk)) = OwnPlace::find(&folder.path)?.zip(open_disk_of(folder)?) {
            needs.push((
                disk,
                *size,
                measure_saved_files(&place, &state.list_folder_excludes(slot, folder))?,
            ));
        }
    }
    Ok(needs)
}

/// Returns the backup on which this slot of a rebuilt cluster would start, or why it would wait. It needs no node.
pub fn rehearse_first_start(
    state: &State,
    slot: &SlotId,
    variables: Variables,
    scratch: &Path,
) -> Result<FoundBackup, String> {
    let find = || {
        let policy = state.backup_policy(slot).context("it has no backups")?;
        let caller = ResticCaller { is_wanted: &|| true, report_delay: &drop };
        let restic = Restic::open_named(&policy.repository, "", variables, scratch, caller)?;
        let restic = restic.read_as(state, policy.repository_of(slot));
        let catalog = restic.list()?.unwrap_or_else(|| restic.empty_catalog());
        let moments = catalog.list_moments(state.find_capture_method(slot));
        let chosen = choose_backups(state, slot, None, &restic, catalog)?;
        let mut found = describe_chosen(state, slot, &chosen, &moments)?;
        check_volumes(state, slot, false, &chosen)?;
        found.database_bytes = ChosenDump::find(state, slot, false, &chosen)?.map(|dump| dump.bytes());
        let folders = state.list_backed_up_folders(slot);
        if let Some(ChosenBackup { restic, entry, .. }) = chosen.first().filter(|_| !folders.is_empty()) {
            let sizes = restic.measure_own_folders(entry)?;
            let lacking = folders.into_iter().filter(|folder| !sizes.contains_key(&folder.name));
            found.lacking_folders = lacking.map(|folder| folder.path).collect();
        }
        anyhow::Ok(found)
    };
    find().map_err(|error| describe_refusal(&error))
}
