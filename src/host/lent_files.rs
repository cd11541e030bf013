//! Lets a copy begin with the files of a folder that was put aside, by hard links, where the disk cannot hold both.
//!
//! # Safety
//!
//! A file with names in both folders must never change. A note beside the put-aside data says that a slot has such files.
//! It is on the disk before the first link, and the links themselves say which files they are.
//!
//! - Before a pass changes a lent file, the folder aside gets a duplicate. The copy keeps the inode, so an interruption
//!   changes the contents of neither folder.
//! - Before a folder is put into place for a start, the same is done for all its files. If they do not fit, the folder
//!   aside gives them up, and keeps what the instance does not begin with. It first loses its name, so that no release
//!   offers it as a copy or starts on it. A start that may not do this asks [`measure_shortage`] first.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use anyhow::{Context, ensure};
use quorate_model::ids::SlotId;
use rustix::fs::{AtFlags, FileType, Stat, fstat, fsync, futimens, linkat, syncfs};

use crate::beneath::{OpenFolder, file_type, unless_gone};
use crate::data_mark::read_mark;
use crate::file_modes::OWNER_ONLY;
use crate::layout::{DELETED, DataLayout, LeftData, STAGING, STANDBY, slot_dir_name};
use crate::local_copy::{
    copy_attributes, copy_data, discard_folder, list_times, measure_free_bytes, resolve_path,
};
use crate::lock::lock;
use crate::state_disk::{list_entries, list_state_roots};

/// The name of a state folder that has given up its lent files.
pub const REMAINDER: &str = "only-differing-files";
const NOTE_PREFIX: &str = ".lent.";
/// Duplicates are written here, among the put-aside data.
const DUPLICATES: &str = ".duplicates";

/// Keeps a pass from replacing a file in a folder that a start is taking.
static TURN: Mutex<()> = Mutex::new(());

type DeviceAndInode = (u64, u64);

/// One name of a file in a folder that was put aside.
#[derive(Debug, Clone)]
pub struct LentName {
    holder: Arc<Path>,
    path: PathBuf,
}

fn note_name(slot: &SlotId) -> String {
    format!("{NOTE_PREFIX}{}", slot_dir_name(slot))
}

fn identify(stat: &Stat) -> DeviceAndInode {
    (stat.st_dev, stat.st_ino)
}

/// True for a file with several names.
pub fn is_linked_file(stat: &Stat) -> bool {
    file_type(stat) == FileType::RegularFile && stat.st_nlink > 1
}

/// True if the folders of this slot may have files in common.
pub fn has_lent_files(layout: &DataLayout, slot: &SlotId) -> bool {
    layout.deleted_root().join(note_name(slot)).exists()
}

/// Gives the empty folder `base` the files of a state folder that was put aside. A file with several names is left out,
/// because a service may have linked it to anything.
pub fn lend_files(
    layout: &DataLayout,
    slot: &SlotId,
    old: &OpenFolder,
    base: &OpenFolder,
) -> anyhow::Result<()> {
    for root in [layout.standby_root(), layout.staging_root()] {
        // A pass finds the lenders by the path of its own folder.
        ensure!(!root.is_symlink(), "{} is a link", root.display());
    }
    let deleted = OpenFolder::open(&layout.deleted_root())?;
    if !has_lent_files(layout, slot) {
        deleted.create_file(note_name(slot))?.sync_all()?;
    }
    fsync(&deleted)?;
    old.visit_tree(|from, path, stat| {
        let (to, name) = open_parent(base, path)?;
        if file_type(stat) == FileType::Directory {
            to.create_folder(name, OWNER_ONLY)?;
        } else if file_type(stat) == FileType::RegularFile && stat.st_nlink == 1 {
            linkat(from, name, &to, name, AtFlags::empty())?;
        }
        Ok(())
    })
}

fn open_parent<'a>(root: &OpenFolder, path: &'a Path) -> io::Result<(OpenFolder, &'a OsStr)> {
    Ok((root.open_below(path.parent().unwrap_or(Path::new("")))?, path.file_name().unwrap_or_default()))
}

fn read_state_dir(holder: &OpenFolder) -> io::Result<Option<String>> {
    Ok(read_mark(holder)?.into_intact().map(|mark| mark.dir))
}

impl LentName {
    /// Opens the folder that has this name, unless the name no longer leads to that file.
    fn reach(&self, inode: DeviceAndInode) -> io::Result<Option<(OpenFolder, &OsStr)>> {
        let opened = OpenFolder::open(&self.holder).and_then(|holder| open_parent(&holder, &self.path));
        let Some((folder, name)) = unless_gone(opened)? else { return Ok(None) };
        let is_same = unless_gone(folder.stat_entry(name))?.is_some_and(|stat| identify(&stat) == inode);
        Ok(is_same.then_some((folder, name)))
    }
}

/// The folders aside that may have lent files to a copy.
#[derive(Debug)]
pub struct Lenders {
    deleted: PathBuf,
    /// Each with the path of its state folder.
    holders: Vec<(Arc<Path>, PathBuf)>,
    /// Listed only once a file is not found under its own path.
    linked: Option<HashMap<DeviceAndInode, Vec<LentName>>>,
}

impl Lenders {
    /// Finds those of a standby copy or a staged one. There are usually none.
    pub fn of_copy(copy: &OpenFolder) -> anyhow::Result<Option<Self>> {
        let path = resolve_path(copy)?;
        let area =
            path.ancestors().skip(1).find(|above| above.ends_with(STANDBY) || above.ends_with(STAGING));
        let Some(area) = area else { return Ok(None) };
        let lenders = Self::list(area.with_file_name(DELETED), None)?;
        Ok((!lenders.holders.is_empty()).then_some(lenders))
    }

    fn list(deleted: PathBuf, only: Option<&SlotId>) -> io::Result<Self> {
        let entries = list_entries(&deleted)?;
        let mut holders = Vec::new();
        for path in &entries {
            if let Some(left) = path.file_name().and_then(OsStr::to_str).and_then(LeftData::parse_folder_name)
                && left.superseded
                && only.is_none_or(|slot| *slot == left.slot)
                && entries.contains(&deleted.join(note_name(&left.slot)))
                && !path.is_symlink()
                && let Some(holder) = unless_gone(OpenFolder::open(path))?
            {
                let dir = read_state_dir(&holder)?.unwrap_or_default();
                holders.push((Arc::from(path.as_path()), PathBuf::from(dir)));
            }
        }
        Ok(Self { deleted, holders, linked: None })
    }

    fn list_linked(&self) -> anyhow::Result<HashMap<DeviceAndInode, Vec<LentName>>> {
        let mut linked: HashMap<_, Vec<_>> = HashMap::new();
        for (holder, _) in &self.holders {
            visit_linked(holder, |path, stat| {
                let names = linked.entry(identify(stat)).or_insert_with(|| Vec::with_capacity(1));
                names.push(LentName { holder: holder.clone(), path: path.to_owned() });
            })?;
        }
        Ok(linked)
    }

    /// The names that the lenders have for the entry at this path of the copy.
    pub fn find_names(&mut self, path: &Path, stat: &Stat) -> anyhow::Result<Vec<LentName>> {
        if !is_linked_file(stat) {
            return Ok(Vec::new());
        }
        if stat.st_nlink == 2 {
            for (holder, dir) in &self.holders {
                let name = LentName { holder: holder.clone(), path: dir.join(path) };
                if name.reach(identify(stat))?.is_some() {
                    return Ok(vec![name]);
                }
            }
        }
        if self.linked.is_none() {
            self.linked = Some(self.list_linked()?);
        }
        Ok(self.linked.as_ref().and_then(|linked| linked.get(&identify(stat))).cloned().unwrap_or_default())
    }

    /// Gives these names a duplicate, so that the copy may change the file.
    pub fn release_file(&mut self, file: &File, names: Vec<LentName>) -> anyhow::Result<()> {
        let _turn = lock(&TURN);
        let stat = fstat(file)?;
        // A start may have ended the sharing meanwhile.
        if is_linked_file(&stat) {
            duplicate_files(&self.deleted, &HashMap::from([(identify(&stat), names)]))?;
        }
        if let Some(linked) = &mut self.linked {
            linked.remove(&identify(&stat));
        }
        Ok(())
    }
}

fn visit_linked(folder: &Path, mut visit: impl FnMut(&Path, &Stat)) -> anyhow::Result<()> {
    let Some(folder) = unless_gone(OpenFolder::open(folder))? else { return Ok(()) };
    folder.visit_tree(|_, path, stat| {
        if is_linked_file(stat) {
            visit(path, stat);
        }
        Ok(())
    })
}

/// Changes an entry of a folder, which keeps its time and mode.
fn edit_folder(folder: &OpenFolder, edit: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let before = folder.stat()?;
    folder.set_mode(before.st_mode | OWNER_ONLY)?;
    let outcome = edit();
    folder.set_mode(before.st_mode)?;
    futimens(folder, &list_times(&before))?;
    outcome
}

fn duplicate_files(deleted: &Path, files: &HashMap<DeviceAndInode, Vec<LentName>>) -> anyhow::Result<()> {
    let deleted = OpenFolder::open(deleted)?;
    deleted.remove_all(DUPLICATES)?;
    let outcome = replace_by_duplicates(&deleted.create_folder(DUPLICATES, OWNER_ONLY)?, files);
    deleted.remove_all(DUPLICATES)?;
    outcome.context("cannot duplicate a file of the data that were put aside")
}

fn replace_by_duplicates(
    work: &OpenFolder,
    files: &HashMap<DeviceAndInode, Vec<LentName>>,
) -> io::Result<()> {
    // For many files, one sync of the whole disk is faster than one for each.
    let is_single = files.len() == 1;
    for (inode, names) in files {
        for lent in names {
            let Some((folder, name)) = lent.reach(*inode)? else { continue };
            let source = folder.open_file(name)?;
            let duplicate = work.create_file(inode.1.to_string())?;
            copy_data(&source, &duplicate)?;
            copy_attributes(&source, &fstat(&source)?, &duplicate)?;
            if is_single {
                duplicate.sync_all()?;
            }
            break;
        }
    }
    if !is_single {
        syncfs(work)?;
    }
    for (inode, names) in files {
        for lent in names {
            let Some((folder, name)) = lent.reach(*inode)? else { continue };
            linkat(work, inode.1.to_string(), work, "next", AtFlags::empty())?;
            edit_folder(&folder, || work.rename("next", &folder, name))?;
            if is_single {
                fsync(&folder)?;
            }
        }
    }
    if !is_single {
        syncfs(work)?;
    }
    Ok(())
}

/// How many bytes the disk lacks to hold the files twice that `starting` shares with a lender or the standby copy.
pub fn measure_shortage(layout: &DataLayout, slot: &SlotId, starting: &Path) -> anyhow::Result<u64> {
    if !has_lent_files(layout, slot) {
        return Ok(0);
    }
    let room = measure_free_bytes(&OpenFolder::open(&layout.deleted_root())?)?;
    Ok(measure_shared(layout, slot, starting)?.saturating_sub(room))
}

pub(crate) fn measure_shared(layout: &DataLayout, slot: &SlotId, starting: &Path) -> anyhow::Result<u64> {
    let root = layout.state_root().canonicalize()?;
    let starting = starting.canonicalize()?;
    let mut sizes = list_linked_sizes(&starting)?;
    let lenders = Lenders::list(root.join(DELETED), Some(slot))?;
    let mut others: Vec<PathBuf> = lenders.holders.iter().map(|(holder, _)| holder.to_path_buf()).collect();
    others.push(root.join(STANDBY).join(slot_dir_name(slot)));
    let mut shared = 0;
    for other in others.iter().filter(|other| !starting.starts_with(other)) {
        visit_linked(other, |_, stat| shared += sizes.remove(&identify(stat)).unwrap_or(0))?;
    }
    Ok(shared)
}

fn list_linked_sizes(folder: &Path) -> anyhow::Result<HashMap<DeviceAndInode, u64>> {
    let mut sizes = HashMap::new();
    visit_linked(folder, |_, stat| {
        sizes.insert(identify(stat), u64::try_from(stat.st_blocks).unwrap_or(0).saturating_mul(512));
    })?;
    Ok(sizes)
}

/// Makes sure that no other folder has a file in common with `starting`, which an instance is about to get.
pub(crate) fn end_lending(layout: &DataLayout, slot: &SlotId, starting: &Path) -> anyhow::Result<()> {
    for root in list_state_roots(layout) {
        if unless_gone(root.join(DELETED).join(note_name(slot)).symlink_metadata())?.is_some() {
            let room = measure_free_bytes(&OpenFolder::open(&root)?)?;
            end_lending_within(&root, slot, starting, room)?;
        }
    }
    Ok(())
}

pub(crate) fn end_lending_within(
    root: &Path,
    slot: &SlotId,
    starting: &Path,
    room: u64,
) -> anyhow::Result<()> {
    let _turn = lock(&TURN);
    let root = root.canonicalize()?;
    let starting = starting.canonicalize()?;
    let sizes = list_linked_sizes(&starting)?;
    discard_unfinished_copies(&root, slot, &starting, &sizes)?;

    let mut lenders = Lenders::list(root.join(DELETED), Some(slot))?;
    lenders.holders.retain(|(holder, _)| !starting.starts_with(holder));
    let mut files = lenders.list_linked()?;
    files.retain(|inode, _| sizes.contains_key(inode));
    if !files.is_empty() {
        let needed: u64 = files.keys().map(|inode| sizes[inode]).sum();
        if needed > room || !duplicate_unless_full(&lenders.deleted, &files)? {
            give_up_files(&lenders, &files)?;
        }
    }
    let deleted = OpenFolder::open(&lenders.deleted)?;
    syncfs(&deleted)?;
    if lenders.list_linked()?.is_empty() {
        deleted.remove_all(note_name(slot))?;
    }
    Ok(())
}

/// Returns false if the disk has run out of inodes, or has filled up meanwhile.
fn duplicate_unless_full(
    deleted: &Path,
    files: &HashMap<DeviceAndInode, Vec<LentName>>,
) -> anyhow::Result<bool> {
    let Err(error) = duplicate_files(deleted, files) else { return Ok(true) };
    match error.downcast_ref::<io::Error>().map(io::Error::kind) {
        Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => Ok(false),
        _ => Err(error),
    }
}

/// A later pass would write through such a copy into the instance's files. A complete standby copy is aside by now.
fn discard_unfinished_copies(
    root: &Path,
    slot: &SlotId,
    starting: &Path,
    files: &HashMap<DeviceAndInode, u64>,
) -> anyhow::Result<()> {
    let mut copies = list_entries(&root.join(STAGING))?;
    copies.push(root.join(STANDBY).join(slot_dir_name(slot)));
    for copy in copies.iter().filter(|copy| copy.is_dir() && !starting.starts_with(copy)) {
        let mut is_sharing = false;
        visit_linked(copy, |_, stat| is_sharing |= files.contains_key(&identify(stat)))?;
        if is_sharing && let Some((parent, name)) = copy.parent().zip(copy.file_name()) {
            discard_folder(&OpenFolder::open(parent)?, name)?;
        }
    }
    Ok(())
}

fn give_up_files(lenders: &Lenders, files: &HashMap<DeviceAndInode, Vec<LentName>>) -> anyhow::Result<()> {
    for (path, dir) in &lenders.holders {
        if !files.values().flatten().any(|name| name.holder == *path) {
            continue;
        }
        let holder = OpenFolder::open(path)?;
        ensure!(
            dir.file_name().is_some(),
            "the mark in {} is damaged; free space on its disk",
            path.display()
        );
        // The folder has its new name already if an earlier attempt was interrupted.
        unless_gone(
            open_parent(&holder, dir).and_then(|(parent, name)| parent.rename(name, &holder, REMAINDER)),
        )?;
        fsync(&holder)?;
        holder.visit_tree(|folder, file, stat| {
            if files.contains_key(&identify(stat)) {
                edit_folder(folder, || folder.remove_all(file.file_name().unwrap_or_default()))?;
            }
            Ok(())
        })?;
        tracing::warn!(
            "the disk cannot hold both versions, so {} keeps only the files that the instance does not start with",
            path.join(REMAINDER).display()
        );
    }
    Ok(())
}
