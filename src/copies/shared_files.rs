//! Keeps a pass from changing the files that a copy has [borrowed](quorate_host::lent_files) from put-aside data.
//!
//! The first pass names every file as changed, and then keeps most of them as they are. So the steps of a borrowed file
//! are held back until one of them makes a difference, and are dropped if none does.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_host::account_names::IdKind;
use quorate_host::beneath::{OpenFolder, show_path, unless_gone};
use quorate_host::file_owners::FileOwners;
use quorate_host::lent_files::{Lenders, LentName};
use rustix::fs::{SeekFrom, Stat, seek};
use rustix::io::Errno;

use crate::attributes::EntryHandle;
use crate::owners::{IdDecoder, IdEncoder, IdMeaning};
use crate::room::RoomGuard;
use crate::steps::{LeafEntry, TreeStep};

/// A borrowed file in which the pass has changed nothing so far.
struct BorrowedFile {
    entry: LeafEntry,
    path: PathBuf,
    file: File,
    stat: Stat,
    names: Vec<LentName>,
    kept_bytes: u64,
}

impl BorrowedFile {
    /// Returns false if the step would change the contents.
    fn skip_step(&mut self, step: &TreeStep) -> bool {
        let (TreeStep::Kept(count) | TreeStep::Hole(count)) = step else { return false };
        let end = self.kept_bytes.saturating_add(*count);
        let is_hole = || match seek(&self.file, SeekFrom::Data(self.kept_bytes)) {
            Ok(data) => data >= end,
            Err(error) => error == Errno::NXIO,
        };
        let is_same =
            end <= self.stat.st_size.cast_unsigned() && (matches!(step, TreeStep::Kept(_)) || is_hole());
        if is_same {
            self.kept_bytes = end;
        }
        is_same
    }
}

pub(crate) struct SharedFiles<'a> {
    root: OpenFolder,
    lenders: Lenders,
    /// The current folder of the pass.
    folder: PathBuf,
    /// For each name that a previewed step will make, the path that its file has now.
    future_names: HashMap<PathBuf, PathBuf>,
    held: Option<BorrowedFile>,
    encoder: IdEncoder<'a>,
    decoder: IdDecoder<'a>,
}

impl<'a> SharedFiles<'a> {
    /// Returns `None` if the copy cannot have borrowed files.
    pub(crate) fn find(root: &OpenFolder, owners: &'a FileOwners) -> anyhow::Result<Option<Self>> {
        let Some(lenders) = Lenders::of_copy(root)? else { return Ok(None) };
        Ok(Some(Self {
            root: root.open_below(Path::new(""))?,
            lenders,
            folder: PathBuf::new(),
            future_names: HashMap::new(),
            held: None,
            encoder: IdEncoder::new(owners, false, IdMeaning::HostAccounts),
            decoder: IdDecoder::new(owners),
        }))
    }

    /// Releases what a step will change once its journal is applied, so that a lack of room shows before the commit.
    pub(crate) fn preview_step(&mut self, step: &TreeStep) -> anyhow::Result<()> {
        if let TreeStep::HardLink { name, first } = step {
            let present = self.find_present_path(OsStr::from_bytes(first).into());
            self.future_names.insert(self.folder.join(OsStr::from_bytes(name)), present);
        }
        self.filter_step(step.clone()).map(drop)
    }

    fn find_present_path(&self, path: PathBuf) -> PathBuf {
        self.future_names.get(&path).cloned().unwrap_or(path)
    }

    /// Returns the steps that may be carried out now.
    pub(crate) fn filter_step(&mut self, step: TreeStep) -> anyhow::Result<Vec<TreeStep>> {
        let mut due = Vec::new();
        if matches!(step, TreeStep::Unchanged(_))
            || self.held.as_mut().is_some_and(|held| held.skip_step(&step))
        {
            return Ok(due);
        }
        let is_contents = matches!(step, TreeStep::Bytes(_) | TreeStep::Hole(_) | TreeStep::Kept(_));
        if let Some(held) = self.held.take()
            && (is_contents || !self.is_unchanged(&held)?)
        {
            let bytes = usize::try_from(held.stat.st_blocks)?.saturating_mul(512);
            RoomGuard::new(&self.root, true)?.admit_bytes(bytes).with_context(|| {
                format!("{} has changed, and the node also keeps its earlier version", show_path(&held.path))
            })?;
            self.lenders.release_file(&held.file, held.names)?;
            due.extend([TreeStep::Change(held.entry), TreeStep::Kept(held.kept_bytes)]);
        }
        match &step {
            TreeStep::Enter { name, .. } => self.folder.push(OsStr::from_bytes(name)),
            TreeStep::Leave => {
                self.folder.pop();
            }
            TreeStep::Change(entry) => self.held = self.open_borrowed(entry)?,
            _ => {}
        }
        if self.held.is_none() {
            due.push(step);
        }
        Ok(due)
    }

    fn open_borrowed(&mut self, entry: &LeafEntry) -> anyhow::Result<Option<BorrowedFile>> {
        let path = self.find_present_path(self.folder.join(OsStr::from_bytes(&entry.name)));
        let (parent, name) = path.parent().zip(path.file_name()).context("it leaves the state folder")?;
        let Some(folder) = unless_gone(self.root.open_below(parent))? else { return Ok(None) };
        let Some(stat) = unless_gone(folder.stat_entry(name))? else { return Ok(None) };
        let names = self.lenders.find_names(&path, &stat)?;
        if names.is_empty() {
            return Ok(None);
        }
        let file = folder.open_file(name)?;
        Ok(Some(BorrowedFile { entry: entry.clone(), path, file, stat, names, kept_bytes: 0 }))
    }

    /// True if the file ends here, and has the metadata of its step.
    fn is_unchanged(&mut self, held: &BorrowedFile) -> anyhow::Result<bool> {
        let stat = &held.stat;
        let wanted = &held.entry.metadata;
        let attributes = EntryHandle::Open(held.file.as_fd()).read_attributes(&mut self.encoder);
        Ok(held.kept_bytes == stat.st_size.cast_unsigned()
            && wanted.mode == stat.st_mode & 0o7777
            && wanted.modified == Some((stat.st_mtime, stat.st_mtime_nsec as u32))
            && self.decoder.decode(IdKind::User, &wanted.user)? == stat.st_uid
            && self.decoder.decode(IdKind::Group, &wanted.group)? == stat.st_gid
            && attributes.is_ok_and(|found| found == wanted.attributes))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use quorate_host::layout::DataLayout;
    use quorate_host::lent_files::lend_files;
    use quorate_host::system::Account;

    use super::*;
    use crate::protocol::StatePiece;
    use crate::salvage::salvage_draft;
    use crate::support_tests::CopyPair;

    const NAMES: [&str; 5] = ["same", "written", "cut", "closed", "renamed"];

    /// Returns a pair whose copy has borrowed all its files, and the folder that has lent them.
    fn borrow_files(root: &Path) -> (CopyPair, PathBuf) {
        let layout = DataLayout::new(root);
        let mut pair = CopyPair::new(root, "data");
        for name in NAMES {
            fs::write(pair.source.join(name), name).unwrap();
        }
        pair.copy().unwrap();
        let aside = layout.deleted_root().join("db.0@1.4@old/data");
        fs::create_dir_all(aside.parent().unwrap()).unwrap();
        fs::rename(&pair.copy, &aside).unwrap();
        pair.copy = layout.staging_root().join("3");
        fs::create_dir_all(&pair.copy).unwrap();
        let base = OpenFolder::open(&pair.copy).unwrap();
        lend_files(&layout, &"db/0".parse().unwrap(), &OpenFolder::open(&aside).unwrap(), &base).unwrap();
        pair.manifest = salvage_draft(&base).unwrap();
        (pair, aside)
    }

    fn describe(folder: &Path, name: &str) -> (Vec<u8>, u32, i64, i64) {
        let about = fs::metadata(folder.join(name)).unwrap();
        (fs::read(folder.join(name)).unwrap(), about.mode(), about.mtime(), about.mtime_nsec())
    }

    fn list_lent(aside: &Path) -> Vec<&'static str> {
        NAMES.into_iter().filter(|name| fs::metadata(aside.join(name)).unwrap().nlink() > 1).collect()
    }

    #[test]
    fn passes_leave_the_lender_as_it_was_and_duplicate_only_what_changes() {
        let root = tempfile::tempdir().unwrap();
        let (mut pair, aside) = borrow_files(root.path());
        let before = NAMES.map(|name| describe(&aside, name));
        fs::write(pair.source.join("written"), "other").unwrap();
        fs::write(pair.source.join("cut"), "").unwrap();
        fs::set_permissions(pair.source.join("closed"), PermissionsExt::from_mode(0o400)).unwrap();
        pair.copy().unwrap();
        assert_eq!(list_lent(&aside), ["same", "renamed"]);
        fs::rename(pair.source.join("renamed"), pair.source.join("new")).unwrap();
        fs::write(pair.source.join("new"), "new").unwrap();
        pair.copy().unwrap();
        assert_eq!(list_lent(&aside), ["same"]);
        assert_eq!(NAMES.map(|name| describe(&aside, name)), before);
        for name in ["same", "written", "cut", "closed", "new"] {
            assert_eq!(describe(&pair.copy, name), describe(&pair.source, name), "{name}");
        }
    }

    #[test]
    fn a_preview_releases_a_file_that_will_change_under_a_new_name() {
        let root = tempfile::tempdir().unwrap();
        let (mut pair, aside) = borrow_files(root.path());
        pair.copy().unwrap();
        fs::rename(pair.source.join("renamed"), pair.source.join("new")).unwrap();
        fs::write(pair.source.join("new"), "new").unwrap();
        let owners = FileOwners::load(&Account::current().unwrap());
        let mut shared = SharedFiles::find(&OpenFolder::open(&pair.copy).unwrap(), &owners).unwrap().unwrap();
        for piece in pair.read(true, || ()).unwrap() {
            if let StatePiece::Steps(steps) = piece {
                steps.iter().try_for_each(|step| shared.preview_step(step)).unwrap();
            }
        }
        assert_eq!(list_lent(&aside), ["same", "written", "cut", "closed"]);
        assert_eq!(describe(&pair.copy, "renamed"), describe(&aside, "renamed"));
    }
}
