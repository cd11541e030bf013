//! Decides which own folders a restore replaces, and downloads each to its own file system.
//!
//! # Safety
//!
//! restic writes as root and by path, so no container may reach its target meanwhile. The download for a mount point has
//! to lie inside it, and therefore waits until the stack has stopped. All others are made while the stack runs.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use quorate_host::beneath::{OpenFolder, file_type, show_path, unless_gone};
use quorate_host::bounded_read::{SMALL_FILE_BYTES, read_at_most};
use quorate_host::file_modes::OWNER_ONLY;
use quorate_host::layout::slot_dir_name;
use quorate_host::mounts::list_mounts_below;
use quorate_model::data::{DataSource, UNMARKED};
use quorate_model::effect::PrepareData;
use quorate_model::ids::SlotId;
use quorate_model::level::FeatureLevel;
use quorate_model::own_folders::{OwnFolder, RESTORE_HOLDER};
use quorate_model::room::DiskAmount;
use quorate_state::State;
use quorate_state::command::DataChange;
use quorate_state::plan_report::format_bytes;
use rustix::fs::{AtFlags, FileType, fsync, syncfs, unlinkat};
use serde::Deserialize;

use crate::BackupNode;
use crate::catalog::CatalogEntry;
use crate::choosing::ChosenBackup;
use crate::downloading::{NoRoomForBoth, measure_entry};
use crate::own_folders::OwnPlace;
use crate::own_folders_erasing::{erase_replaced_content, erase_saved_files, measure_saved_files};
use crate::own_folders_journal::{FolderDownload, FolderJournal, FolderRestorePlan};
use crate::own_folders_missing::{IncompleteBackup, LackingFolder};
use crate::own_folders_swap::finish_swaps;
use crate::restic::{Restic, require_success, transfer_time};
use crate::restic_run::{ResticCaller, run_watched};
use crate::restore_room::FolderNeed;
use crate::work_folder::count_entries;

/// A folder with more files than this is no fresh checkout of a project, and is not compared with its backup.
const MAX_COMPARED_FILES: usize = 1_000;

/// A line of `restic ls --json` about an entry.
#[derive(Deserialize)]
struct SavedFolderEntry {
    path: String,
    #[serde(default)]
    size: u64,
    #[serde(rename = "type")]
    kind: String,
}

impl Restic<'_> {
    /// The size of each own folder in a snapshot, by its name.
    pub(crate) fn measure_own_folders(
        &self,
        entry: &CatalogEntry,
    ) -> anyhow::Result<BTreeMap<String, DiskAmount>> {
        let arguments = ["ls", "--json", "--no-lock", "--recursive", &entry.snapshot, "/folders"];
        let command = self.build_command(&arguments, Path::new("/"));
        let mut sizes: BTreeMap<String, DiskAmount> = BTreeMap::new();
        let mut has_answer = false;
        let mut add_lines = |stdout: &mut Vec<u8>| {
            let end = stdout.iter().rposition(|&byte| byte == b'\n').map_or(0, |last| last + 1);
            has_answer |= end > 0;
            for line in stdout[..end].split(|&byte| byte == b'\n') {
                if let Ok(saved) = serde_json::from_slice::<SavedFolderEntry>(line)
                    && let Some(name) = saved.path.split('/').nth(2)
                    && saved.kind != "socket"
                {
                    let size = sizes.entry(name.to_owned()).or_default();
                    *size = size.plus(measure_entry(saved.size));
                }
            }
            stdout.drain(..end);
        };
        let limit = transfer_time(entry.backup.bytes);
        require_success(run_watched(command, limit, self.caller, &mut add_lines, |_| false)?)?;
        ensure!(has_answer, "the snapshot {} cannot be read", entry.backup.id);
        Ok(sizes)
    }
}

/// Checks that the own folders can be restored from these backups, and writes down which. `is_chosen` is false for a first
/// start.
pub(crate) fn plan_own_folders(
    node: &dyn BackupNode,
    state: &State,
    slot: &SlotId,
    is_chosen: bool,
    backups: &[ChosenBackup<'_>],
) -> anyhow::Result<()> {
    let (Some(stack), Some(ChosenBackup { restic, entry, .. })) =
        (state.find_stack_spec(&slot.service), backups.first())
    else {
        return Ok(());
    };
    if stack.folders.is_empty() && is_chosen {
        return Ok(());
    }
    let name = slot.service.stack_name();
    let scope = state.find_restore_scope(slot).filter(|_| is_chosen).cloned().unwrap_or_default();
    let is_copy = state.backup_policy(slot).is_some_and(|policy| policy.read_only);
    let folders = state.list_folders_to_restore(slot, &scope);
    let saved =
        if folders.is_empty() && is_chosen { BTreeMap::new() } else { restic.measure_own_folders(entry)? };
    let unused = saved.keys().find(|saved| stack.folders.iter().all(|folder| folder.name != **saved));
    if let Some(unused) = unused.filter(|_| !is_chosen && !is_copy) {
        bail!(
            "its backup has a folder {unused} of the host that it no longer mounts; mount that as before, or start without \
             it by `quorate state {name} --restore latest --allow-empty`"
        );
    }
    if stack.folders.is_empty() {
        return Ok(());
    }

    let mut journal = FolderJournal::open(node.layout(), state, slot)?;
    finish_swaps(&mut journal)?;
    let mut downloads = Vec::new();
    let mut left = Vec::new();
    let mut lacking = Vec::new();
    let has_run_here =
        state.data_home(slot).is_some_and(|home| home.node == *node.name() && home.generation != UNMARKED);
    for (index, folder) in folders.into_iter().enumerate() {
        let path = &folder.path;
        let has_data = OwnPlace::find(path)?.is_some_and(|place| !is_covered(&place, None));
        if folder.is_only_read && scope.volumes.is_empty() && (has_data || !saved.contains_key(&folder.name))
        {
            continue;
        }
        let was_restored = journal.history.swaps.iter().any(|swap| swap.folder.path == *path);
        // What a deleted stack has left on this node is newer than its backups.
        let is_newer = journal
            .history
            .last_used
            .get(path)
            .is_some_and(|last| entry.backup.other_cluster.is_some() || *last >= entry.backup.generation);
        let Some(size) = saved.get(&folder.name) else {
            left.push(path.clone());
            if !(scope.allows_empty || (!is_chosen && (has_data || is_newer))) {
                lacking.push(LackingFolder { folder, has_data });
            }
            continue;
        };
        if !is_chosen && !is_copy && has_data && is_newer {
            continue;
        }
        let may_replace = if is_copy { was_restored } else { is_chosen };
        let resolved = check_place(node, state, slot, &folder)?;
        let place = OwnPlace::reopen(&resolved, None)?;
        // Data on which the stack has never run stay in their owner's sight.
        let holder = Some(journal.name_holder(&folder))
            .filter(|holder| (has_run_here || !has_data) && place.can_move_to(holder));
        downloads.push(FolderDownload {
            resolved,
            holder,
            incoming: format!("download.{}.{}.{index}", slot_dir_name(slot), entry.backup.id),
            bytes: size.bytes,
            entries: size.inodes,
            is_in_doubt: has_data && !may_replace,
            folder,
        });
    }
    let backup = IncompleteBackup { state, slot, restic, entry, has_unused_folder: unused.is_some() };
    backup.require_older_than(&lacking, &scope)?;
    let plan = FolderRestorePlan { backup: entry.backup.id, snapshot: entry.snapshot.clone(), downloads };
    if journal.history.plan.as_ref() != Some(&plan) {
        discard_plan(&mut journal)?;
        // The note must not make an upgrade final.
        if !left.is_empty() && state.level >= FeatureLevel::V0_14 {
            node.record_change(slot, DataChange::LeaveFolders { backup: entry.backup.id, paths: left });
        }
        journal.history.plan = Some(plan);
        journal.save()?;
    }
    Ok(())
}

/// `None` if the slot has no own folders, or no restore of them is planned.
fn open_plan(
    node: &dyn BackupNode,
    state: &State,
    slot: &SlotId,
) -> anyhow::Result<Option<(FolderJournal, FolderRestorePlan)>> {
    if state.list_backed_up_folders(slot).is_empty() {
        return Ok(None);
    }
    let mut journal = FolderJournal::open(node.layout(), state, slot)?;
    finish_swaps(&mut journal)?;
    let plan = journal.history.plan.clone();
    Ok(plan.map(|plan| (journal, plan)))
}

/// Downloads the planned folders. It replaces nothing, and a repeated call reuses what was downloaded.
pub(crate) fn download_own_folders(
    node: &dyn BackupNode,
    state: &State,
    slot: &SlotId,
    backups: &[ChosenBackup<'_>],
) -> anyhow::Result<()> {
    let Some(ChosenBackup { restic, .. }) = backups.first() else { return Ok(()) };
    let Some((mut journal, plan)) = open_plan(node, state, slot)? else { return Ok(()) };
    download_plan(node, state, (slot, &mut journal), restic, &plan)?;
    let is_copy = state.backup_policy(slot).is_some_and(|policy| policy.read_only);
    let mut in_doubt = plan.downloads.iter().filter(|download| download.is_in_doubt);
    in_doubt.try_for_each(|download| require_covered(slot.service.stack_name(), download, is_copy))
}

/// Checks that every byte of the folders which the restore concerns can be read from these backups.
pub(crate) fn read_own_folders(
    state: &State,
    slot: &SlotId,
    backups: &[ChosenBackup<'_>],
) -> anyhow::Result<()> {
    let folders =
        state.list_folders_to_restore(slot, &state.find_restore_scope(slot).cloned().unwrap_or_default());
    let Some(ChosenBackup { restic, entry, .. }) = backups.first().filter(|_| !folders.is_empty()) else {
        return Ok(());
    };
    for (name, size) in restic.measure_own_folders(entry)? {
        if folders.iter().any(|folder| folder.name == name) {
            restic.read_path(&entry.snapshot, &format!("/folders/{name}"), size.bytes)?;
        }
    }
    Ok(())
}

/// For each planned folder: its holder, the room that its download needs, and the room that its erasure frees.
pub(crate) fn list_folder_needs(
    node: &dyn BackupNode,
    state: &State,
    slot: &SlotId,
) -> anyhow::Result<Vec<FolderNeed>> {
    let mut needs = Vec::new();
    for download in open_plan(node, state, slot)?.map(|(_, plan)| plan.downloads).unwrap_or_default() {
        let place = download.reopen()?;
        let freed = measure_saved_files(&place, &state.list_folder_excludes(slot, &download.folder))?;
        needs.push((
            place.open_holder()?,
            DiskAmount { bytes: download.bytes, inodes: download.entries },
            freed,
        ));
    }
    Ok(needs)
}

/// Erases what the last backup has of the planned folders, if the cluster counts the data as erased for this very restore.
pub(crate) fn erase_own_folders(node: &dyn BackupNode, slot: &SlotId) -> anyhow::Result<()> {
    let state = node.state();
    if !state.is_erased_for_restore(slot) || state.find_restoring_generation(slot).is_none() {
        return Ok(());
    }
    let Some((mut journal, plan)) = open_plan(node, &state, slot)? else { return Ok(()) };
    let last = state
        .find_backups(slot)
        .and_then(|record| record.backups.first())
        .context("the last backup is gone")?;
    for download in &plan.downloads {
        // A later attempt erases nothing more, because a deploy may have changed what counts as backed up.
        if !journal.history.emptied.contains(&download.folder.path) {
            erase_saved_files(
                &download.reopen()?,
                &state.list_folder_excludes(slot, &download.folder),
                last.at,
            )?;
            journal.history.emptied.insert(download.folder.path.clone());
            journal.save()?;
        }
    }
    Ok(())
}

/// Without an operator's choice, a folder is replaced only if the backup has all its files, as those of a fresh checkout.
fn require_covered(stack: &str, download: &FolderDownload, is_copy: bool) -> anyhow::Result<()> {
    let place = download.reopen()?;
    let incoming = unless_gone(place.open_holder()?.open_folder(&download.incoming))?;
    let path = &download.folder.path;
    if is_covered(&place, incoming.as_ref()) {
        return Ok(());
    }
    ensure!(
        !is_copy,
        "{path} has data that may be production's, and {stack} only reads its repository; mount an empty folder, or add \
         this one to backup.exclude"
    );
    bail!(
        "{path} has data that may be older or newer than its backup. To put them aside and start on the backup, run \
         `quorate state {stack} --restore latest`; to keep them, deploy once with that path in backup.exclude"
    )
}

/// Refuses a folder that cannot be replaced safely, and returns its path without links.
pub(crate) fn check_place(
    node: &dyn BackupNode,
    state: &State,
    slot: &SlotId,
    folder: &OwnFolder,
) -> anyhow::Result<String> {
    let path = folder.path.as_str();
    let place = OwnPlace::create(path)?;
    let real = place.resolve()?;
    let resolved = real.to_str().with_context(|| format!("{path} leads to a path that is not UTF-8"))?;
    for own in [node.layout().root().to_owned(), node.layout().state_root()] {
        let own = own.canonicalize()?;
        ensure!(
            !own.starts_with(&real) && !real.starts_with(&own),
            "{path} overlaps the node's own data; add it to backup.exclude"
        );
    }
    for (link, _) in &place.links {
        ensure!(
            !state.is_below_writable_mount(&link.to_string_lossy()),
            "a container may have made the link {}; mount its target by its own path",
            show_path(link)
        );
    }
    if let Some(user) =
        [path, resolved].into_iter().find_map(|path| state.find_outside_user(slot, node.name(), path))
    {
        bail!("{user} uses {path} too; stop it until that folder is replaced");
    }
    let is_mounted = place.open_mounted()?.is_some();
    if let Some(inner) = list_mounts_below(&real)?.into_iter().find(|point| !is_mounted || *point != real) {
        bail!("{path} cannot be replaced while something is mounted at {}", show_path(&inner));
    }
    Ok(resolved.to_owned())
}

/// True if it is certain that every file with content in this place is also in `other`, under the place's name.
pub(crate) fn is_covered(place: &OwnPlace, other: Option<&OpenFolder>) -> bool {
    let mut count = 0;
    let mut compare = |parent: &OpenFolder, name: &OsStr, above: &Path| -> anyhow::Result<()> {
        let Some(stat) = unless_gone(parent.stat_entry(name))? else { return Ok(()) };
        if file_type(&stat) == FileType::RegularFile && stat.st_size > 0 {
            count += 1;
            let twin = other.context("there is no backup")?.open_below(above)?.open_file(name)?;
            let own = read_at_most(parent.open_file(name)?, SMALL_FILE_BYTES)?;
            ensure!(
                count <= MAX_COMPARED_FILES && own == read_at_most(twin, SMALL_FILE_BYTES)?,
                "the files may differ"
            );
        }
        Ok(())
    };
    let compared = match unless_gone(place.parent.open_folder(&place.name)) {
        Ok(Some(folder)) => folder.visit_tree(|parent, path, _| match path.parent().zip(path.file_name()) {
            Some((above, name)) if !path.starts_with(RESTORE_HOLDER) => {
                compare(parent, name, &Path::new(&place.name).join(above))
            }
            Some(_) | None => Ok(()),
        }),
        Ok(None) => compare(&place.parent, &place.name, Path::new("")),
        Err(error) => Err(error.into()),
    };
    compared.is_ok()
}

/// Makes the downloads that had to wait for the stack to stop. Comes after the backup for this order was fetched.
pub(crate) fn complete_own_folders(node: &dyn BackupNode, order: &PrepareData) -> anyhow::Result<()> {
    let slot = &order.slot;
    let state = node.state();
    let Some((mut journal, plan)) = open_plan(node, &state, slot)? else { return Ok(()) };
    if order.source == DataSource::Gathered || journal.history.has_swapped_for(order.generation) {
        return Ok(());
    }
    let policy = state.backup_policy(slot).context("the stack no longer has backups")?;
    let is_wanted = || !node.is_stopping() && node.state().find_backup_need(slot, order.generation).is_some();
    let caller = ResticCaller { is_wanted: &is_wanted, report_delay: &drop };
    let restic = Restic::open(node, &state, (slot, &policy), caller)?;
    download_plan(node, &state, (slot, &mut journal), &restic, &plan)
}

fn download_plan(
    node: &dyn BackupNode,
    state: &State,
    (slot, journal): (&SlotId, &mut FolderJournal),
    restic: &Restic<'_>,
    plan: &FolderRestorePlan,
) -> anyhow::Result<()> {
    let has_stopped = state.data.get(slot).is_some_and(|data| data.pending.is_some());
    // All room is booked first, so that a lack of it is known at once.
    let mut bookings = Vec::new();
    let mut due = Vec::new();
    for download in &plan.downloads {
        let place = download.reopen()?;
        let is_exposed = place.holder.is_none()
            && (place.open_mounted()?.is_some() || state.has_writer_above(node.name(), &download.resolved));
        let holder = place.open_holder()?;
        let whole =
            holder.open_folder(&download.incoming).and_then(|incoming| incoming.stat_entry(&place.name));
        if unless_gone(whole)?.is_some() {
            continue;
        }
        holder.remove_all(&download.incoming)?;
        holder.remove_all(name_draft(download))?;
        let needed = DiskAmount { bytes: download.bytes, inodes: download.entries };
        let mut booking = node.book_room(&holder.descriptor_path(), needed);
        while booking.is_err() && erase_replaced_content(node, slot, journal, Some(holder.stat()?.st_dev))? {
            booking = node.book_room(&holder.descriptor_path(), needed);
        }
        bookings
            .push(booking.map_err(|shortage| explain_folder_shortage(&download.folder, needed, shortage))?);
        if has_stopped || !is_exposed {
            due.push((download, place, holder));
        }
    }
    for (download, place, holder) in due {
        let downloaded = download_folder(restic, &plan.snapshot, download, &holder, &place.name);
        let _else_removed_by_the_next_attempt = holder.remove_all(name_draft(download));
        downloaded.with_context(|| format!("cannot download {}", download.folder.path))?;
    }
    drop(bookings);
    Ok(())
}

pub(crate) fn explain_folder_shortage(
    folder: &OwnFolder,
    size: DiskAmount,
    shortage: anyhow::Error,
) -> NoRoomForBoth {
    let what = format!("the backup of {} ({}) does not fit beside it", folder.path, format_bytes(size.bytes));
    NoRoomForBoth { what, shortage }
}

fn name_draft(download: &FolderDownload) -> String {
    format!("{}.draft", download.incoming)
}

fn download_folder(
    restic: &Restic<'_>,
    snapshot: &str,
    download: &FolderDownload,
    holder: &OpenFolder,
    name: &OsStr,
) -> anyhow::Result<()> {
    let draft = holder.create_folder(name_draft(download), OWNER_ONLY)?;
    let target = draft.create_folder("target", OWNER_ONLY)?;
    let wanted = format!("/folders/{}", download.folder.name);
    // restic would turn a relative target into a whole path, parts of which another account can exchange for a link.
    let arguments = [
        "restore",
        "--quiet",
        "--no-lock",
        "--verify",
        "--target",
        "/proc/self/cwd/target",
        "--include",
        &wanted,
        snapshot,
    ];
    restic.run_download(&arguments, &draft.descriptor_path(), download.bytes)?;
    let restored = target.open_folder("folders")?;
    let count = count_entries(&restored)?;
    ensure!(count >= download.entries, "restic has restored only {count} of {} entries", download.entries);
    let kind = file_type(&restored.stat_entry(&download.folder.name)?);
    ensure!(
        matches!(kind, FileType::Directory | FileType::RegularFile),
        "its backup is neither a folder nor a file"
    );
    if kind == FileType::Directory {
        // An excluded folder is saved empty.
        let _usually_missing =
            unlinkat(restored.open_folder(&download.folder.name)?, RESTORE_HOLDER, AtFlags::REMOVEDIR);
    }
    restored.rename(&download.folder.name, &draft.create_folder("whole", OWNER_ONLY)?, name)?;
    syncfs(&draft)?;
    draft.rename("whole", holder, &download.incoming)?;
    Ok(fsync(holder)?)
}

fn discard_plan(journal: &mut FolderJournal) -> anyhow::Result<()> {
    let Some(plan) = journal.history.plan.take() else { return Ok(()) };
    for download in &plan.downloads {
        let Some(place) = OwnPlace::find(&download.resolved)?.filter(|place| place.links.is_empty()) else {
            continue;
        };
        let place = OwnPlace { holder: download.holder.clone(), ..place };
        let holder = place.open_holder()?;
        let draft = name_draft(download);
        holder.remove_all(&draft)?;
        // It loses its name first, so that a part never passes for the whole.
        unless_gone(holder.rename(&download.incoming, &holder, &draft))?;
        fsync(&holder)?;
        holder.remove_all(&draft)?;
        place.remove_empty_holder()?;
    }
    Ok(journal.save()?)
}

/// Removes the downloads of restores that were refused or cancelled, and replaced content whose time is over.
pub(crate) fn tidy_own_folders(node: &dyn BackupNode) {
    for slot in FolderJournal::list_slots(node.layout()) {
        let Ok(mut journal) = FolderJournal::try_open(node.layout(), &node.state(), &slot) else { continue };
        // Read under the lock, so that it is at least as new as the State that the plan was made from.
        let state = node.state();
        let is_wanted = state.find_open_restore(&slot).is_some()
            || state.data.get(&slot).is_some_and(|data| data.choice.is_some() || data.pending.is_some());
        if node.is_current(&state)
            && !is_wanted
            && !journal.history.is_swapping()
            && let Err(error) = discard_plan(&mut journal)
        {
            tracing::debug!(%slot, "the download of a folder cannot be removed yet: {error:#}");
        }
        if let Err(error) = erase_replaced_content(node, &slot, &mut journal, None) {
            tracing::debug!(%slot, "what a restore has replaced cannot be erased yet: {error:#}");
        }
    }
}
