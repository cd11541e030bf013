//! Gives a stack's own folders the content that goes with its next state folder: a downloaded backup, or what a restore
//! has put aside. `own_folders_erasing` decides how long the replaced content stays.
//!
//! # Safety
//!
//! A swap is part of the preparation of a generation, so no container of the stack runs. The journal gets all swaps before
//! the first begins, and every later preparation finishes them first. If the restore was cancelled meanwhile, that
//! preparation asks for the earlier generation, and so swaps the folders back.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use quorate_host::beneath::{OpenFolder, unless_gone};
use quorate_host::data_folder::list_slot_folders;
use quorate_host::local_copy::LOST_AND_FOUND;
use quorate_host::system::wall_now;
use quorate_model::data::{DataSource, UNMARKED, find_generation};
use quorate_model::data_backup::WantedBackup;
use quorate_model::effect::PrepareData;
use quorate_model::ids::Token;
use quorate_model::job::format_utc;
use quorate_model::own_folders::{FolderReplacement, OwnFolder, RESTORE_HOLDER, find_replaced_content};
use rustix::fs::{AtFlags, fsync, unlinkat};

use crate::BackupNode;
use crate::own_folders::{OwnPlace, open_or_create};
use crate::own_folders_journal::{FolderHistory, FolderJournal, FolderSwap, FolderSwapPhase, ReplacedFate};

/// Comes before each preparation of a state folder. `has_backup` is true if a folder was fetched for this order.
pub fn swap_own_folders(node: &dyn BackupNode, order: &PrepareData, has_backup: bool) -> anyhow::Result<()> {
    let slot = &order.slot;
    let state = node.state();
    let Some(stack) = state.find_stack_spec(&slot.service) else { return Ok(()) };
    if stack.folders.is_empty() && !FolderJournal::list_slots(node.layout()).contains(slot) {
        return Ok(());
    }
    let mut journal = FolderJournal::open(node.layout(), &state, slot)?;
    finish_swaps(&mut journal)?;
    if stack.folders.is_empty() || journal.history.has_swapped_for(order.generation) {
        return Ok(());
    }
    let mut swaps = if has_backup && order.source != DataSource::Gathered {
        list_restoring_swaps(&journal.history, order)?
    } else if let Some(wanted) = find_continued_generation(node, order) {
        let mut folders = stack.folders.clone();
        // A return to what a restore with `--volume` has put aside leaves everything else as it is.
        if let Some(named) = state.find_remaining_volumes(slot, node.name(), wanted) {
            folders.retain(|folder| named.iter().any(|written| folder.is_called(written)));
        }
        list_returning_swaps(&journal.history, &folders, wanted, order.generation)?
    } else {
        Vec::new()
    };
    let has_run_here =
        state.data_home(slot).is_some_and(|home| home.node == *node.name() && home.generation != UNMARKED);
    for swap in &mut swaps {
        let path = &swap.folder.path;
        if let Some(user) = state.find_outside_user(slot, node.name(), path) {
            bail!("{user} uses {path} too; stop it until that folder is replaced");
        }
        swap.excluded = state.list_folder_excludes(slot, &swap.folder);
        if journal.history.emptied.remove(path) {
            swap.fate = ReplacedFate::Erased;
        } else if has_run_here {
            swap.fate = ReplacedFate::WithVolumes { dir: order.dir.clone() };
        }
    }
    journal.history.emptied.clear();
    journal.history.swaps.extend(swaps);
    journal
        .history
        .last_used
        .extend(stack.folders.iter().map(|folder| (folder.path.clone(), order.generation)));
    journal.save()?;
    finish_swaps(&mut journal)
}

/// The generation whose volumes this start gets, if the node has them. `None` once they are prepared.
fn find_continued_generation(node: &dyn BackupNode, order: &PrepareData) -> Option<Token> {
    let (DataSource::Generation(wanted) | DataSource::Local { newest: Some(wanted) }) = order.source else {
        return None;
    };
    let found = list_slot_folders(node.layout(), &order.slot, &order.dir);
    let reports = Vec::from_iter(found.iter().map(|folder| folder.report.clone()));
    let folder = &found[find_generation(&reports, wanted)?];
    (wanted != UNMARKED && folder.report.mark.generation != order.generation).then_some(wanted)
}

fn list_restoring_swaps(history: &FolderHistory, order: &PrepareData) -> anyhow::Result<Vec<FolderSwap>> {
    let plan = history.plan.as_ref().filter(|plan| match order.source {
        DataSource::Backup(WantedBackup::Id(id)) => plan.backup == id,
        _ => true,
    });
    let plan =
        plan.context("its folders are not downloaded; cancel the restore with --keep, and ask for it again")?;
    let replacement = FolderReplacement { generation: order.generation, undoes: None };
    let downloads = plan.downloads.iter();
    downloads
        .map(|download| {
            plan_swap(
                &download.folder,
                (&download.resolved, download.holder.as_deref()),
                &download.incoming,
                replacement,
            )
        })
        .collect()
}

fn list_returning_swaps(
    history: &FolderHistory,
    folders: &[OwnFolder],
    wanted: Token,
    generation: Token,
) -> anyhow::Result<Vec<FolderSwap>> {
    let mut swaps = Vec::new();
    for folder in folders {
        let earlier = || history.swaps.iter().filter(|swap| swap.folder.name == folder.name);
        let undoes = find_replaced_content(earlier().map(|swap| swap.replacement), wanted);
        if let Some(undone) = earlier().find(|swap| Some(swap.replacement.generation) == undoes)
            && let Some(aside) = &undone.aside
        {
            ensure!(
                !matches!(undone.fate, ReplacedFate::Erasing | ReplacedFate::Erased),
                "what {} had at that time is erased; cancel with --keep, or restore a backup",
                folder.path
            );
            // A holder beside the folder moves with the project's directory.
            let resolved = if undone.folder.path == folder.path { &undone.resolved } else { &folder.path };
            swaps.push(plan_swap(
                folder,
                (resolved, undone.holder.as_deref()),
                aside,
                FolderReplacement { generation, undoes },
            )?);
        }
    }
    Ok(swaps)
}

/// Fails unless the new content is there, so that nothing is put aside in vain.
fn plan_swap(
    folder: &OwnFolder,
    (resolved, holder): (&str, Option<&Path>),
    incoming: &str,
    replacement: FolderReplacement,
) -> anyhow::Result<FolderSwap> {
    let place = OwnPlace::reopen(resolved, holder)?;
    ensure!(
        holder.is_none_or(|holder| place.can_move_to(holder)),
        "{} has moved to another disk",
        folder.path
    );
    let entry = holder.unwrap_or(Path::new(RESTORE_HOLDER)).join(incoming);
    let missing = || format!("cannot find the content for {} in {}", folder.path, entry.display());
    let source = place.open_holder()?.open_folder(incoming).with_context(missing)?;
    source.stat_entry(&place.name).with_context(missing)?;
    if place.open_mounted()?.is_some() {
        source.open_folder(&place.name).with_context(missing)?;
    }
    let aside = unless_gone(place.parent.stat_entry(&place.name))?
        .map(|_| format!("replaced.{:.10}.{}", format_utc(wall_now()), replacement.generation));
    Ok(FolderSwap {
        folder: folder.clone(),
        resolved: resolved.to_owned(),
        holder: holder.map(Path::to_owned),
        replacement,
        incoming: incoming.to_owned(),
        aside,
        phase: FolderSwapPhase::Vacating,
        fate: ReplacedFate::Kept,
        excluded: Vec::new(),
    })
}

pub(crate) fn finish_swaps(journal: &mut FolderJournal) -> anyhow::Result<()> {
    while let Some(swap) = journal.history.swaps.iter_mut().find(|swap| swap.phase != FolderSwapPhase::Done) {
        swap.phase = advance_swap(swap).with_context(|| format!("cannot replace {}", swap.folder.path))?;
        journal.save()?;
    }
    Ok(())
}

/// Carries out one phase, and returns the next. A phase can be repeated from any point.
fn advance_swap(swap: &FolderSwap) -> anyhow::Result<FolderSwapPhase> {
    let place = swap.reopen()?;
    let OwnPlace { parent, name, .. } = &place;
    let holder = place.open_holder()?;
    let mounted = place.open_mounted()?;
    if swap.phase == FolderSwapPhase::Vacating {
        // If the folder's disk is missing, this is another holder.
        holder.stat_entry(&swap.incoming).context("its new content is gone")?;
        if let Some(aside) = &swap.aside {
            let aside = open_or_create(&holder, aside)?;
            if let Some(folder) = &mounted {
                move_contents(folder, &open_or_create(&aside, name)?)?;
            } else if unless_gone(aside.stat_entry(name))?.is_none() {
                parent.rename(name, &aside, name)?;
            }
            fsync(&aside)?;
            fsync(parent)?;
        }
        return Ok(FolderSwapPhase::Filling);
    }
    // The emptied entry stays for now. It shows a repeated attempt that the content has arrived, and is not merely gone.
    let incoming = holder.open_folder(&swap.incoming).context("its new content is gone")?;
    if unless_gone(incoming.stat_entry(name))?.is_some() {
        if let Some(folder) = &mounted {
            move_contents(&incoming.open_folder(name)?, folder)?;
            // Only what a backup had under the names that never move is left, and it must not pass for a download.
            incoming.rename(name, &incoming, RESTORE_HOLDER)?;
        } else {
            // A deploy creates a missing path as an empty folder.
            let _usually_missing = unlinkat(parent, name.as_os_str(), AtFlags::REMOVEDIR);
            ensure!(
                unless_gone(parent.stat_entry(name))?.is_none(),
                "something new has taken its place; move that away"
            );
            incoming.rename(name, parent, name)?;
        }
    }
    fsync(parent)?;
    fsync(&incoming)?;
    Ok(FolderSwapPhase::Done)
}

/// Stands in for the renaming of a mount point.
fn move_contents(source: &OpenFolder, target: &OpenFolder) -> anyhow::Result<()> {
    for name in source.read_names()? {
        if name != RESTORE_HOLDER && name != LOST_AND_FOUND {
            source.rename(&name, target, &name)?;
        }
    }
    let (wanted, found) = (source.stat()?, target.stat()?);
    // A network file system may refuse a change of owner that changes nothing.
    if (wanted.st_uid, wanted.st_gid) != (found.st_uid, found.st_gid) {
        target.set_owner(wanted.st_uid, wanted.st_gid)?;
    }
    target.set_mode(wanted.st_mode & 0o7777)?;
    fsync(target)?;
    Ok(fsync(source)?)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use quorate_model::ids::{Epoch, Revision};

    use super::*;

    fn token(revision: u64) -> Token {
        Token { epoch: Epoch(1), revision: Revision(revision) }
    }

    fn plan_restore(project: &Path) -> FolderSwap {
        for (folder, text) in [("data", "live"), (".quorate-restore/new/data", "saved")] {
            fs::create_dir_all(project.join(folder)).unwrap();
            fs::write(project.join(folder).join("note"), text).unwrap();
        }
        let path = project.canonicalize().unwrap().join("data").to_str().unwrap().to_owned();
        let folder = OwnFolder { name: "data".to_owned(), path, is_only_read: false };
        plan_swap(
            &folder,
            (&folder.path, None),
            "new",
            FolderReplacement { generation: token(2), undoes: None },
        )
        .unwrap()
    }

    /// Carries each phase out twice, as after a crash before the journal was saved.
    fn swap_with_repeats(swap: &mut FolderSwap) {
        while swap.phase != FolderSwapPhase::Done {
            advance_swap(swap).unwrap();
            swap.phase = advance_swap(swap).unwrap();
        }
    }

    #[test]
    fn an_interrupted_swap_loses_nothing_and_each_generation_gets_its_own_content_back() {
        let project = tempfile::tempdir().unwrap();
        let mut restore = plan_restore(project.path());
        let folders = [restore.folder.clone()];
        swap_with_repeats(&mut restore);
        let mut history = FolderHistory::default();
        history.swaps.push(restore);
        for (wanted, next, text) in [(2, 3, "saved"), (1, 4, "live"), (3, 5, "saved")] {
            let mut swaps = list_returning_swaps(&history, &folders, token(wanted), token(next)).unwrap();
            swaps.iter_mut().for_each(swap_with_repeats);
            history.swaps.extend(swaps);
            assert_eq!(fs::read_to_string(project.path().join("data/note")).unwrap(), text);
        }
    }

    #[test]
    fn a_link_that_appears_after_the_check_is_not_followed() {
        let project = tempfile::tempdir().unwrap();
        let restore = plan_restore(project.path());
        fs::rename(project.path().join("data"), project.path().join("other")).unwrap();
        symlink("other", project.path().join("data")).unwrap();
        assert!(advance_swap(&restore).is_err());
        assert_eq!(fs::read_to_string(project.path().join("other/note")).unwrap(), "live");
    }
}
