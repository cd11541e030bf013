//! Carries out the steps of a pass in a draft. No step can reach anything outside of it: each names one entry of the
//! current folder, and no link is followed. The draft lies in a folder that is closed to other accounts, so nothing
//! changes between a check and the call that relies on it.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_host::beneath::{OpenFolder, file_type, show_path, unless_gone};
use quorate_host::file_owners::FileOwners;
use quorate_host::folder_cursor::FolderCursor;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, chmodat, linkat, mknodat, openat, symlinkat};

use crate::attributes::EntryHandle;
use crate::draft_file::DraftFile;
use crate::owners::IdDecoder;
use crate::shared_files::SharedFiles;
use crate::steps::{LeafEntry, LeafKind, Metadata, TreeStep};
use crate::unsynced::UnsyncedEntries;

struct CurrentFile {
    name: OsString,
    contents: DraftFile,
    metadata: Metadata,
}

pub(crate) struct StateDraft<'a> {
    root: OpenFolder,
    cursor: FolderCursor,
    /// For each folder from the root down to the current one, what it gets when it is left. Empty between walks.
    entered: Vec<Metadata>,
    has_entered_root: bool,
    /// The path that errors name, if the current entry stands for one with another name.
    pub(crate) shown_path: Option<PathBuf>,
    file: Option<CurrentFile>,
    ids: IdDecoder<'a>,
    unsynced: UnsyncedEntries,
    shared: Option<SharedFiles<'a>>,
}

/// Checks a name that is used in a system call of this file. [`OpenFolder`] checks those that it is given.
pub(crate) fn parse_name(name: &[u8]) -> anyhow::Result<&OsStr> {
    ensure!(!matches!(name, b"" | b"." | b"..") && !name.contains(&b'/'), "it leaves the state folder");
    Ok(OsStr::from_bytes(name))
}

/// Splits a path within the draft into its folder and its name. Unsafe components are refused when the folder is
/// opened.
pub(crate) fn split_path(path: &[u8]) -> anyhow::Result<(&Path, &OsStr)> {
    let path = Path::new(OsStr::from_bytes(path));
    let parts = path.parent().zip(path.file_name());
    parts.with_context(|| format!("{} leaves the state folder", show_path(path)))
}

impl<'a> StateDraft<'a> {
    pub(crate) fn new(root: OpenFolder, owners: &'a FileOwners) -> anyhow::Result<Self> {
        Ok(Self {
            cursor: FolderCursor::new(&root)?,
            unsynced: UnsyncedEntries::new(&root)?,
            shared: SharedFiles::find(&root, owners)?,
            root,
            entered: Vec::new(),
            has_entered_root: false,
            shown_path: None,
            file: None,
            ids: IdDecoder::new(owners),
        })
    }

    /// The current folder and its path. `None` between walks.
    pub(crate) fn position(&self) -> Option<(&OpenFolder, &Path)> {
        if self.entered.is_empty() { None } else { Some((self.cursor.current(), self.cursor.path())) }
    }

    fn describe_failure(&self, name: &OsStr) -> String {
        format!(
            "cannot write {}",
            show_path(self.shown_path.as_ref().unwrap_or(&self.cursor.path().join(name)))
        )
    }

    pub(crate) fn take_step(&mut self, step: TreeStep) -> anyhow::Result<()> {
        match &mut self.shared {
            Some(shared) => shared.filter_step(step)?.into_iter().try_for_each(|due| self.carry_out(due)),
            None => self.carry_out(step),
        }
    }

    fn carry_out(&mut self, step: TreeStep) -> anyhow::Result<()> {
        let (name, outcome) = match step {
            TreeStep::Unchanged(_) => return Ok(()),
            TreeStep::Bytes(bytes) => return self.write_contents(|file| file.write_bytes(&bytes)),
            TreeStep::Hole(count) => return self.write_contents(|file| file.write_hole(count)),
            TreeStep::Kept(count) => return self.write_contents(|file| file.keep_bytes(count)),
            TreeStep::Leave => return self.leave_folder(),
            TreeStep::Enter { name, metadata } => {
                self.close_file()?;
                let outcome = self.enter_folder(&name, metadata);
                (name, outcome)
            }
            TreeStep::CreateFolder(name) => {
                let outcome = self.begin_entry()?.create_folder(OsStr::from_bytes(&name), 0o700);
                (name, outcome.map(drop).map_err(Into::into))
            }
            TreeStep::Remove(name) => {
                let outcome = self.begin_entry()?.remove_all(OsStr::from_bytes(&name));
                (name, outcome.map_err(Into::into))
            }
            TreeStep::HardLink { name, first } => {
                self.begin_entry()?;
                let outcome = self.link_leaf(&name, &first);
                (name, outcome)
            }
            TreeStep::Create(leaf) => {
                self.begin_entry()?;
                (leaf.name.clone(), self.create_leaf(leaf))
            }
            TreeStep::Change(leaf) => {
                self.begin_entry()?;
                (leaf.name.clone(), self.change_leaf(leaf))
            }
        };
        outcome.with_context(|| self.describe_failure(OsStr::from_bytes(&name)))
    }

    /// Ends the previous entry, and returns the folder of the next one.
    fn begin_entry(&mut self) -> anyhow::Result<&OpenFolder> {
        self.close_file()?;
        Ok(self.position().context("an entry came outside of any folder")?.0)
    }

    fn write_contents(
        &mut self,
        write: impl FnOnce(&mut DraftFile) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let file = self.file.as_mut().context("bytes came without a file")?;
        let outcome = write(&mut file.contents);
        outcome.with_context(|| {
            self.describe_failure(self.file.as_ref().map_or(OsStr::new(""), |file| &file.name))
        })
    }

    pub(crate) fn close_file(&mut self) -> anyhow::Result<()> {
        let Some(CurrentFile { name, contents, metadata }) = self.file.take() else { return Ok(()) };
        // The metadata come last, because a write changes the time and clears capabilities and the set-user-id bit.
        let outcome = contents.finish().and_then(|(file, unsynced_bytes)| {
            metadata.apply(EntryHandle::Open(file.as_fd()), &mut self.ids)?;
            Ok(self.unsynced.add_entry(&file, unsynced_bytes)?)
        });
        outcome.with_context(|| self.describe_failure(&name))
    }

    fn enter_folder(&mut self, name: &[u8], mut metadata: Metadata) -> anyhow::Result<()> {
        let folder = if self.entered.is_empty() {
            ensure!(name.is_empty(), "a walk began below the state folder");
            // The folder itself is moved once more. A node without root needs the owner's rights for that.
            if !rustix::process::geteuid().is_root() {
                metadata.mode |= 0o700;
            }
            None
        } else {
            Some(self.cursor.current().open_own_folder(OsStr::from_bytes(name))?)
        };
        // Until it is left, the folder is writable and passes neither a group nor an access list on to new entries.
        let opened = folder.as_ref().unwrap_or(&self.root);
        opened.set_mode(0o700)?;
        EntryHandle::Open(opened.as_fd()).clear_attributes()?;
        match folder {
            Some(folder) => self.cursor.enter_opened(OsStr::from_bytes(name), folder)?,
            None => self.has_entered_root = true,
        }
        self.entered.push(metadata);
        Ok(())
    }

    fn leave_folder(&mut self) -> anyhow::Result<()> {
        self.close_file()?;
        let metadata = self.entered.pop().context("a folder was left that had not been entered")?;
        let name = self.cursor.path().file_name().unwrap_or_default().to_owned();
        // The cursor goes first, because the folder's own mode may bar the way back.
        let left = if self.entered.is_empty() { None } else { Some(self.cursor.leave()?) };
        let folder = left.as_ref().unwrap_or(&self.root);
        let outcome = metadata.apply(EntryHandle::Open(folder.as_fd()), &mut self.ids);
        let outcome = outcome.and_then(|()| Ok(self.unsynced.add_entry(folder, 0)?));
        outcome.with_context(|| self.describe_failure(&name))
    }

    fn link_leaf(&self, name: &[u8], first: &[u8]) -> anyhow::Result<()> {
        let (first_path, first_name) = split_path(first)?;
        let first_folder = self.root.open_below(first_path)?;
        Ok(linkat(first_folder, first_name, self.cursor.current(), parse_name(name)?, AtFlags::empty())?)
    }

    /// Fails if the name is taken, as it can be on a file system that ignores the case of letters.
    fn create_leaf(&mut self, LeafEntry { name, kind, metadata }: LeafEntry) -> anyhow::Result<()> {
        let name = parse_name(&name)?;
        let folder = self.cursor.current();
        match &kind {
            LeafKind::File => {
                let contents = DraftFile::new(folder.create_file(name)?, 0);
                self.file = Some(CurrentFile { name: name.to_owned(), contents, metadata });
                return Ok(());
            }
            LeafKind::Link(to) => symlinkat(OsStr::from_bytes(to), folder, name)?,
            LeafKind::Pipe => mknodat(folder, name, FileType::Fifo, Mode::RUSR, 0)?,
            LeafKind::Socket => mknodat(folder, name, FileType::Socket, Mode::RUSR, 0)?,
        }
        self.apply_by_name(name, &kind, &metadata)
    }

    fn change_leaf(&mut self, LeafEntry { name, kind, metadata }: LeafEntry) -> anyhow::Result<()> {
        let name = parse_name(&name)?;
        let folder = self.cursor.current();
        let stat = folder.stat_entry(name)?;
        let expected = type_of_leaf(&kind);
        ensure!(file_type(&stat) == expected, "the earlier pass left another kind of entry there");
        if kind != LeafKind::File {
            EntryHandle::Path(&folder.descriptor_path().join(name)).clear_attributes()?;
            return self.apply_by_name(name, &kind, &metadata);
        }
        // A node without root's rights could not write to a read-only file.
        chmodat(folder, name, Mode::RUSR | Mode::WUSR, AtFlags::empty())?;
        let how = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(openat(folder, name, how, Mode::empty())?);
        EntryHandle::Open(file.as_fd()).clear_attributes()?;
        let contents = DraftFile::new(file, stat.st_size.cast_unsigned());
        self.file = Some(CurrentFile { name: name.to_owned(), contents, metadata });
        Ok(())
    }

    fn apply_by_name(&mut self, name: &OsStr, kind: &LeafKind, metadata: &Metadata) -> anyhow::Result<()> {
        let path = self.cursor.current().descriptor_path().join(name);
        match kind {
            LeafKind::Link(_) => metadata.apply_to_link(EntryHandle::Path(&path), &mut self.ids),
            LeafKind::File | LeafKind::Pipe | LeafKind::Socket => {
                metadata.apply(EntryHandle::Path(&path), &mut self.ids)
            }
        }
    }

    /// Returns once the whole draft is on the disk.
    pub(crate) fn finish(mut self) -> anyhow::Result<()> {
        ensure!(self.entered.is_empty(), "the copy ended inside a folder");
        if !self.has_entered_root {
            // The source had no state folder yet.
            self.enter_folder(b"", Metadata::of_mode(0o755))?;
            self.leave_folder()?;
        }
        assert!(self.file.is_none(), "leaving a folder closes its last file");
        self.unsynced.sync_all().context("cannot sync the copy")
    }
}

pub(crate) fn type_of_leaf(kind: &LeafKind) -> FileType {
    match kind {
        LeafKind::File => FileType::RegularFile,
        LeafKind::Link(_) => FileType::Symlink,
        LeafKind::Pipe => FileType::Fifo,
        LeafKind::Socket => FileType::Socket,
    }
}

/// What takes the steps of a pass: a draft, or the journal of a standby copy.
pub(crate) trait StepTarget {
    /// The path of the current folder. `None` between walks.
    fn current_path(&self) -> Option<&Path>;
    /// What the current folder has under this name after the steps so far.
    fn find_type(&self, name: &OsStr) -> anyhow::Result<Option<FileType>>;
    fn take_step(&mut self, step: TreeStep) -> anyhow::Result<()>;
}

impl StepTarget for StateDraft<'_> {
    fn current_path(&self) -> Option<&Path> {
        self.position().map(|(_, path)| path)
    }

    fn find_type(&self, name: &OsStr) -> anyhow::Result<Option<FileType>> {
        let (folder, _) = self.position().context("no folder was entered")?;
        Ok(unless_gone(folder.stat_entry(name))?.as_ref().map(file_type))
    }

    fn take_step(&mut self, step: TreeStep) -> anyhow::Result<()> {
        StateDraft::take_step(self, step)
    }
}
