//! Turns the steps of an update into a journal, and leaves the copy as it is. There is no way back after the commit, so
//! a step that does not fit the copy, or that this node could not carry out, has to fail here.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use bytes::Bytes;
use quorate_host::beneath::{OpenFolder, file_type, show_path, unless_gone};
use quorate_host::file_owners::FileOwners;
use quorate_model::room::DiskAmount;
use quorate_transport::message::{decode_message, encode_message};
use rustix::fs::{AtFlags, FileType, Stat, fstatvfs, fsync, linkat};

use super::segments::{LeafEdit, SegmentWriter};
use super::{JOURNAL, JournalPlan, LEAVES, PLAN_FILE, PathOutcome, as_path};
use crate::checked_file::write_checked;
use crate::draft::{StateDraft, StepTarget, parse_name, type_of_leaf};
use crate::emptied::{FileFate, FolderChanges};
use crate::protocol::StatePiece;
use crate::room::RoomGuard;
use crate::seal::{Seal, toggle_branches};
use crate::shared_files::SharedFiles;
use crate::steps::{LeafEntry, LeafKind, Metadata, TreeStep, encode_name};
use crate::writer::{PassEnd, read_pass};

/// The steps without file contents. They are read only before the commit.
const STEPS_FILE: &str = "steps";
/// The folder in which metadata are tried out.
const TRIALS: &str = "trials";
const REMEMBERED_TRIALS: usize = 64;
/// What a new folder and a new name take on the disk, about.
const FOLDER_BYTES: usize = 4_096;
const NAME_BYTES: usize = 64;

struct NumberedLeaf {
    kind: FileType,
    /// The length after the steps so far. `None` for a new leaf, which is written directly.
    length: Option<u64>,
    /// The inode, if it had several names before the journal gave it one.
    linked_inode: Option<u64>,
    is_changed: bool,
    /// The time of modification that the update gives it, in seconds.
    modified: Option<i64>,
    /// False once a step has replaced all its contents.
    has_old_bytes: bool,
}

/// A journal that is being received.
pub(crate) struct JournalIntake {
    copy: OpenFolder,
    folder: OpenFolder,
    leaf_folder: OpenFolder,
    owners: FileOwners,
    paths: BTreeMap<PathBuf, PathOutcome>,
    leaves: Vec<NumberedLeaf>,
    leaves_by_inode: HashMap<u64, usize>,
    segments: SegmentWriter,
    steps: BufWriter<File>,
    room: RoomGuard,
    longest_name: u64,
    /// The entries at the top of the copy in which a step has removed something.
    pruned_tops: HashSet<PathBuf>,
    /// True after a step that contradicts the copy, whose manifest is therefore wrong.
    pub(crate) has_misfit: bool,
}

impl JournalIntake {
    pub(crate) fn create(holder: &OpenFolder, copy: OpenFolder, owners: &FileOwners) -> anyhow::Result<Self> {
        holder.remove_all(JOURNAL)?;
        let folder = holder.create_folder(JOURNAL, 0o700)?;
        folder.create_folder(TRIALS, 0o700)?;
        Ok(Self {
            copy,
            leaf_folder: folder.create_folder(LEAVES, 0o700)?,
            owners: owners.clone(),
            paths: BTreeMap::new(),
            leaves: Vec::new(),
            leaves_by_inode: HashMap::new(),
            segments: SegmentWriter::default(),
            steps: BufWriter::new(folder.create_file(STEPS_FILE)?),
            room: RoomGuard::new(&folder, true)?,
            longest_name: fstatvfs(&folder)?.f_namemax,
            pruned_tops: HashSet::new(),
            has_misfit: false,
            folder,
        })
    }

    /// Takes no piece beyond the end of the pass.
    pub(crate) fn add_pass(&mut self, pieces: impl Iterator<Item = StatePiece>) -> anyhow::Result<PassEnd> {
        let mut pieces = pieces.peekable();
        let is_patched = pieces.next_if_eq(&StatePiece::Changes).is_some();
        let room = RoomGuard::new(&self.folder, is_patched)?;
        let owners = self.owners.clone();
        let mut shared = SharedFiles::find(&self.copy, &owners)?;
        if let Some(shared) = &mut shared {
            // A borrowed file may change under a name that an earlier pass has given it.
            self.visit_steps(&mut |step| {
                if matches!(step, TreeStep::Change(_)) { Ok(()) } else { shared.preview_step(step) }
            })?;
        }
        let mut pass = JournalPass {
            shared,
            new_leaves: open_flat_draft(self.folder.open_folder(LEAVES)?, &owners)?,
            trials: open_flat_draft(self.folder.open_folder(TRIALS)?, &owners)?,
            tried: Vec::new(),
            at: None,
            edited: None,
            journal: self,
        };
        if !is_patched {
            pass.remove_everything()?;
        }
        let end = read_pass(&mut pass, room, is_patched, pieces)?;
        ensure!(pass.at.is_none(), "the copy ended inside a folder");
        pass.new_leaves.take_step(TreeStep::Leave)?;
        pass.new_leaves.finish()?;
        pass.journal.steps.flush()?;
        Ok(end)
    }

    fn visit_steps(&self, visit: &mut dyn FnMut(&TreeStep) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let mut file = BufReader::new(self.folder.open_file(STEPS_FILE)?);
        while !file.fill_buf()?.is_empty() {
            let mut length = [0; 4];
            file.read_exact(&mut length)?;
            let mut bytes = vec![0; u32::from_le_bytes(length) as usize];
            file.read_exact(&mut bytes)?;
            visit(&decode_message::<TreeStep>(&bytes)?)?;
        }
        Ok(())
    }

    /// Says what the update does to the files below `top`, which is a folder at the top of the copy or all of it.
    pub(crate) fn describe_changes(&self, top: &Path) -> FolderChanges<impl Fn(&Path, &Stat) -> FileFate> {
        let within = self.paths.range(top.to_owned()..).take_while(|(path, _)| path.starts_with(top));
        let named: HashSet<usize> = within.filter_map(|(_, outcome)| outcome.to_leaf()).collect();
        let touched_files = named.len();
        let has_removals = self.pruned_tops.iter().any(|pruned| pruned.starts_with(top));
        let find_fate = move |path: &Path, stat: &Stat| {
            let own = self.leaves_by_inode.get(&stat.st_ino).filter(|leaf| named.contains(*leaf));
            let own = own.map(|leaf| &self.leaves[*leaf]);
            let outcome = self.paths.get(path);
            let is_untouched = outcome.is_none() && !self.lies_in_replaced_branch(path);
            if is_untouched || own.is_some_and(|own| own.modified.is_none_or(|time| time == stat.st_mtime)) {
                return FileFate::Stays;
            }
            match outcome.and_then(PathOutcome::to_leaf) {
                Some(leaf) => self.leaves[leaf].modified.map_or(FileFate::Stays, FileFate::Rewritten),
                // Without any of its bytes, it is probably a new file that has got the number of a removed one.
                None if own.is_some_and(|own| own.has_old_bytes) => FileFate::Stays,
                None => FileFate::Gone,
            }
        };
        FolderChanges { has_removals, touched_files, find_fate }
    }

    /// Returns once the journal is on the disk, with room to apply it. `seal` is that of the copy before the update.
    pub(crate) fn finish(mut self, holder: &OpenFolder, seal: Seal) -> anyhow::Result<()> {
        ensure!(!self.paths.is_empty(), "the source sent nothing");
        self.write_segment()?;
        let touched = self.paths.iter().filter(|(path, outcome)| {
            !matches!(outcome, PathOutcome::KeptFolder(_)) && !self.lies_in_replaced_branch(path)
        });
        let mut resealed: Vec<Bytes> = touched.map(|(path, _)| encode_name(path)).collect();
        let mut named_leaves: HashSet<usize> = self.paths.values().filter_map(PathOutcome::to_leaf).collect();
        for (path, leaf) in self.list_other_names()? {
            resealed.push(path);
            named_leaves.insert(leaf);
        }
        let seal_of_rest = toggle_branches(seal, &self.copy, resealed.iter().map(|path| as_path(path)))?;
        let sizes = self.paths.values().map(|outcome| match outcome {
            PathOutcome::NewFolder(_) => FOLDER_BYTES,
            PathOutcome::NewName(_) => NAME_BYTES,
            PathOutcome::Gone | PathOutcome::KeptFolder(_) | PathOutcome::KeptName(_) => 0,
        });
        let needed = sizes.sum::<usize>() + self.segments.largest_bytes;
        let folders =
            self.paths.values().filter(|outcome| matches!(outcome, PathOutcome::NewFolder(_))).count();
        // A kept name needs no work, and may lie in a folder that no step has entered.
        self.paths.retain(|_, outcome| !matches!(outcome, PathOutcome::KeptName(_)));
        let plan = encode_message(&JournalPlan {
            owners: self.owners,
            segment_count: self.segments.count,
            paths: self.paths.into_iter().map(|(path, outcome)| (encode_name(path), outcome)).collect(),
            named_leaves,
            resealed,
            seal_of_rest,
        });
        self.room.admit(DiskAmount { bytes: (plan.len() + needed) as u64, inodes: folders as u64 })?;
        write_checked(&self.folder, PLAN_FILE, &plan)?;
        Ok(fsync(holder)?)
    }

    /// The names that no step has mentioned, although their file changes. Only hard links make this walk the copy.
    fn list_other_names(&self) -> anyhow::Result<Vec<(Bytes, usize)>> {
        let changed = self.leaves.iter().filter(|leaf| leaf.is_changed);
        let inodes: HashSet<u64> = changed.filter_map(|leaf| leaf.linked_inode).collect();
        let mut names = Vec::new();
        if !inodes.is_empty() {
            self.copy.visit_branches(|_, path, stat| {
                let outcome = self.paths.get(path);
                if outcome.is_none() && inodes.contains(&stat.st_ino) {
                    names.push((encode_name(path), self.leaves_by_inode[&stat.st_ino]));
                }
                Ok(matches!(outcome, None | Some(PathOutcome::KeptFolder(_))))
            })?;
        }
        Ok(names)
    }

    fn write_segment(&mut self) -> anyhow::Result<()> {
        self.room.admit_bytes(self.segments.unwritten_bytes)?;
        self.segments.write_segment(&self.folder)
    }

    fn add_edit(&mut self, leaf: usize, edit: LeafEdit) -> anyhow::Result<()> {
        self.segments.add_edit(leaf, edit);
        if self.segments.is_full() { self.write_segment() } else { Ok(()) }
    }

    fn lies_in_replaced_branch(&self, path: &Path) -> bool {
        let nearest = path.ancestors().skip(1).find_map(|folder| self.paths.get(folder));
        !matches!(nearest, None | Some(PathOutcome::KeptFolder(_)))
    }

    /// Looks up a path that no step has touched, and returns its folder too.
    fn find_in_copy(&self, path: &Path) -> io::Result<Option<(OpenFolder, Stat)>> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(None) };
        if self.lies_in_replaced_branch(path) {
            return Ok(None);
        }
        let Some(folder) = unless_gone(self.copy.open_below(parent))? else { return Ok(None) };
        Ok(unless_gone(folder.stat_entry(name))?.map(|stat| (folder, stat)))
    }

    /// What the path is after the steps so far.
    fn find_type(&self, path: &Path) -> io::Result<Option<FileType>> {
        Ok(match self.paths.get(path) {
            Some(PathOutcome::Gone) => None,
            Some(PathOutcome::KeptFolder(_) | PathOutcome::NewFolder(_)) => Some(FileType::Directory),
            Some(PathOutcome::KeptName(leaf) | PathOutcome::NewName(leaf)) => Some(self.leaves[*leaf].kind),
            None => self.find_in_copy(path)?.map(|(_, stat)| file_type(&stat)),
        })
    }

    fn require_fit(&mut self, fits: bool) -> anyhow::Result<()> {
        self.has_misfit |= !fits;
        ensure!(fits, "the copy differs from its manifest");
        Ok(())
    }

    /// The number of the leaf at this path. A leaf of the copy gets one, and is linked into the journal.
    fn number_leaf(&mut self, path: &Path) -> anyhow::Result<usize> {
        let found = match self.paths.get(path) {
            Some(PathOutcome::KeptName(leaf) | PathOutcome::NewName(leaf)) => return Ok(*leaf),
            Some(PathOutcome::Gone | PathOutcome::KeptFolder(_) | PathOutcome::NewFolder(_)) => None,
            None => self.find_in_copy(path)?.filter(|(_, stat)| file_type(stat) != FileType::Directory),
        };
        self.has_misfit |= found.is_none();
        let (folder, stat) = found.context("the copy lacks an entry of its manifest")?;
        let leaf = self.leaves_by_inode.get(&stat.st_ino).copied().unwrap_or(self.leaves.len());
        // The source of a link counts too, because its file may change under the new name alone.
        self.paths.insert(path.to_owned(), PathOutcome::KeptName(leaf));
        if leaf < self.leaves.len() {
            return Ok(leaf);
        }
        linkat(
            folder,
            path.file_name().unwrap_or_default(),
            &self.leaf_folder,
            leaf.to_string(),
            AtFlags::empty(),
        )?;
        self.leaves_by_inode.insert(stat.st_ino, leaf);
        self.leaves.push(NumberedLeaf {
            kind: file_type(&stat),
            length: Some(stat.st_size.cast_unsigned()),
            linked_inode: (stat.st_nlink > 1).then_some(stat.st_ino),
            is_changed: false,
            modified: None,
            has_old_bytes: true,
        });
        Ok(leaf)
    }

    fn add_path(&mut self, path: &Path, outcome: PathOutcome) -> anyhow::Result<()> {
        let is_free = self.find_type(path)?.is_none();
        self.require_fit(is_free)?;
        self.paths.insert(path.to_owned(), outcome);
        Ok(())
    }

    fn remove_path(&mut self, path: &Path) {
        let following = self.paths.range(path.to_owned()..).map(|(inner, _)| inner);
        let branch: Vec<PathBuf> = following.take_while(|inner| inner.starts_with(path)).cloned().collect();
        for inner in &branch {
            self.paths.remove(inner);
        }
        self.paths.insert(path.to_owned(), PathOutcome::Gone);
        self.pruned_tops.extend(path.iter().next().map(PathBuf::from));
    }
}

/// A draft whose entries all lie at its top.
fn open_flat_draft(folder: OpenFolder, owners: &FileOwners) -> anyhow::Result<StateDraft<'_>> {
    let mut draft = StateDraft::new(folder, owners)?;
    draft.take_step(TreeStep::Enter { name: Bytes::new(), metadata: Metadata::of_mode(0o700) })?;
    Ok(draft)
}

/// The file of the copy whose contents are arriving.
struct EditedLeaf {
    leaf: usize,
    at: u64,
    earlier_length: u64,
    has_kept_bytes: bool,
    metadata: Metadata,
}

struct JournalPass<'a> {
    journal: &'a mut JournalIntake,
    shared: Option<SharedFiles<'a>>,
    new_leaves: StateDraft<'a>,
    trials: StateDraft<'a>,
    tried: Vec<(FileType, Metadata)>,
    /// The current folder. `None` between walks.
    at: Option<PathBuf>,
    edited: Option<EditedLeaf>,
}

impl StepTarget for JournalPass<'_> {
    fn current_path(&self) -> Option<&Path> {
        self.at.as_deref()
    }

    fn find_type(&self, name: &OsStr) -> anyhow::Result<Option<FileType>> {
        Ok(self.journal.find_type(&self.current_path().context("no folder was entered")?.join(name))?)
    }

    fn take_step(&mut self, step: TreeStep) -> anyhow::Result<()> {
        if let Some(shared) = &mut self.shared {
            shared.preview_step(&step)?;
        }
        let name = match &step {
            TreeStep::Unchanged(_) => return Ok(()),
            TreeStep::Bytes(bytes) => return self.add_contents(bytes.len() as u64, step.clone()),
            TreeStep::Hole(count) | TreeStep::Kept(count) => return self.add_contents(*count, step.clone()),
            TreeStep::Leave => None,
            TreeStep::Create(leaf) | TreeStep::Change(leaf) => Some(&leaf.name),
            TreeStep::Enter { name, .. }
            | TreeStep::CreateFolder(name)
            | TreeStep::Remove(name)
            | TreeStep::HardLink { name, .. } => Some(name),
        };
        self.close_file()?;
        let encoded = encode_message(&step);
        self.journal.steps.write_all(&u32::try_from(encoded.len())?.to_le_bytes())?;
        self.journal.steps.write_all(&encoded)?;
        let Some(name) = name else {
            let left = self.at.take().context("a folder was left that had not been entered")?;
            self.at = left.parent().map(Path::to_owned);
            return Ok(());
        };
        let path = if let Some(at) = &self.at {
            at.join(parse_name(name)?)
        } else {
            ensure!(
                name.is_empty() && matches!(step, TreeStep::Enter { .. }),
                "an entry came outside of any folder"
            );
            PathBuf::new()
        };
        let is_storable = name.len() as u64 <= self.journal.longest_name && !name.contains(&0);
        ensure!(is_storable, "cannot write {}: this disk does not take such a name", show_path(&path));
        self.new_leaves.shown_path = Some(path.clone());
        self.trials.shown_path = Some(path.clone());
        self.change_path(&path, step)
    }
}

impl JournalPass<'_> {
    /// Begins a pass that builds on nothing.
    fn remove_everything(&mut self) -> anyhow::Result<()> {
        let mut names = BTreeSet::from_iter(self.journal.copy.read_names()?);
        names.extend(self.journal.paths.keys().filter_map(|path| path.iter().next()).map(OsStr::to_owned));
        self.take_step(TreeStep::Enter { name: Bytes::new(), metadata: Metadata::of_mode(0o755) })?;
        for name in names {
            self.take_step(TreeStep::Remove(encode_name(name)))?;
        }
        self.take_step(TreeStep::Leave)
    }

    fn change_path(&mut self, path: &Path, step: TreeStep) -> anyhow::Result<()> {
        match step {
            TreeStep::Enter { metadata, .. } => self.enter_folder(path, metadata),
            TreeStep::CreateFolder(_) => {
                self.journal.add_path(path, PathOutcome::NewFolder(Box::new(Metadata::of_mode(0o700))))
            }
            TreeStep::Remove(_) => {
                self.journal.remove_path(path);
                Ok(())
            }
            TreeStep::HardLink { first, .. } => {
                let leaf = self.journal.number_leaf(as_path(&first))?;
                self.journal.add_path(path, PathOutcome::NewName(leaf))
            }
            TreeStep::Create(entry) => {
                let leaf = self.journal.leaves.len();
                let kind = type_of_leaf(&entry.kind);
                self.journal.leaves.push(NumberedLeaf {
                    kind,
                    length: None,
                    linked_inode: None,
                    is_changed: false,
                    modified: entry.metadata.modified.map(|(seconds, _)| seconds),
                    has_old_bytes: false,
                });
                self.journal.add_path(path, PathOutcome::NewName(leaf))?;
                self.new_leaves
                    .take_step(TreeStep::Create(LeafEntry { name: leaf.to_string().into(), ..entry }))
            }
            TreeStep::Change(entry) => self.change_leaf(path, entry),
            TreeStep::Leave
            | TreeStep::Bytes(_)
            | TreeStep::Hole(_)
            | TreeStep::Kept(_)
            | TreeStep::Unchanged(_) => Ok(()),
        }
    }

    fn enter_folder(&mut self, path: &Path, metadata: Metadata) -> anyhow::Result<()> {
        let is_folder = self.at.is_none() || self.journal.find_type(path)? == Some(FileType::Directory);
        self.journal.require_fit(is_folder)?;
        self.try_metadata(None, &metadata)?;
        let outcome = match self.journal.paths.get(path) {
            Some(PathOutcome::NewFolder(_)) => PathOutcome::NewFolder(Box::new(metadata)),
            Some(_) | None => PathOutcome::KeptFolder(Box::new(metadata)),
        };
        self.journal.paths.insert(path.to_owned(), outcome);
        self.at = Some(path.to_owned());
        Ok(())
    }

    fn change_leaf(&mut self, path: &Path, entry: LeafEntry) -> anyhow::Result<()> {
        let leaf = self.journal.number_leaf(path)?;
        let has_kind = self.journal.leaves[leaf].kind == type_of_leaf(&entry.kind);
        self.journal.require_fit(has_kind)?;
        self.journal.leaves[leaf].modified = entry.metadata.modified.map(|(seconds, _)| seconds);
        let Some(earlier_length) = self.journal.leaves[leaf].length else {
            return self
                .new_leaves
                .take_step(TreeStep::Change(LeafEntry { name: leaf.to_string().into(), ..entry }));
        };
        let LeafEntry { kind, metadata, .. } = entry;
        self.try_metadata(Some(&kind), &metadata)?;
        self.journal.leaves[leaf].is_changed = true;
        if kind != LeafKind::File {
            return self.journal.add_edit(leaf, LeafEdit::FinishOther { kind, metadata });
        }
        self.edited = Some(EditedLeaf { leaf, at: 0, earlier_length, has_kept_bytes: false, metadata });
        Ok(())
    }

    fn add_contents(&mut self, count: u64, step: TreeStep) -> anyhow::Result<()> {
        let Some(file) = &mut self.edited else { return self.new_leaves.take_step(step) };
        let start = file.at;
        file.at = start.checked_add(count).context("the file is too long")?;
        if let TreeStep::Bytes(bytes) = step {
            self.journal.add_edit(file.leaf, LeafEdit::Write { at: start, bytes })
        } else if matches!(step, TreeStep::Hole(_)) {
            self.journal.add_edit(file.leaf, LeafEdit::Erase { start, end: file.at })
        } else {
            file.has_kept_bytes |= count > 0;
            self.journal.require_fit(file.at <= file.earlier_length)
        }
    }

    fn close_file(&mut self) -> anyhow::Result<()> {
        let Some(EditedLeaf { leaf, at, has_kept_bytes, metadata, .. }) = self.edited.take() else {
            return self.new_leaves.close_file();
        };
        self.journal.leaves[leaf].length = Some(at);
        self.journal.leaves[leaf].has_old_bytes &= has_kept_bytes;
        self.journal.add_edit(leaf, LeafEdit::FinishFile { length: at, metadata })
    }

    /// Fails if this node cannot give such an owner or attribute to a leaf of this kind, or without one to a folder.
    fn try_metadata(&mut self, kind: Option<&LeafKind>, metadata: &Metadata) -> anyhow::Result<()> {
        let trial =
            (kind.map_or(FileType::Directory, type_of_leaf), Metadata { modified: None, ..metadata.clone() });
        if self.tried.contains(&trial) {
            return Ok(());
        }
        let name = Bytes::from_static(b"entry");
        let metadata = metadata.clone();
        if let Some(kind) = kind {
            self.trials.take_step(TreeStep::Create(LeafEntry {
                name: name.clone(),
                kind: kind.clone(),
                metadata,
            }))?;
        } else {
            self.trials.take_step(TreeStep::CreateFolder(name.clone()))?;
            self.trials.take_step(TreeStep::Enter { name: name.clone(), metadata })?;
            self.trials.take_step(TreeStep::Leave)?;
        }
        self.trials.take_step(TreeStep::Remove(name))?;
        self.tried.insert(0, trial);
        self.tried.truncate(REMEMBERED_TRIALS);
        Ok(())
    }
}
