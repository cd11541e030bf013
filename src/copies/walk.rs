//! Compares a state folder with the index of its copy, and sends the steps that make the copy equal to it.
//!
//! The service may change the folder during a walk. The copy then shows no single moment, but the index still describes
//! it, and a later walk during which nothing is written makes it equal. An entry counts as removed only if the kernel
//! says that its name is gone. Any other error ends the walk and names the entry.
//!
//! A moved file is linked to a name that the copy still has for it. A walk therefore has two rounds. The first only adds
//! names, and the second returns to those that have to be removed or given to another file.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use anyhow::ensure;
use quorate_host::beneath::{OpenFolder, file_type, show_path, unless_gone};
use quorate_host::folder_cursor::FolderCursor;
use quorate_host::lock::lock;
use rustix::fs::{FileType, Stat};

use crate::attributes::EntryHandle;
use crate::blocks::{BlockReader, BlockUse};
use crate::index::{CopyIndex, FolderId, IndexEntry, LeafId, Name, ROOT};
use crate::old_sender::NeedsUpgrade;
use crate::open_leaf::OpenLeaf;
use crate::owners::IdEncoder;
use crate::progress::CopyProgress;
use crate::protocol::CopyFormat;
use crate::reader::{MAX_ENTRIES, StateReader};
use crate::scope::WalkScope;
use crate::sent_manifest::SentManifest;
use crate::stamps::{FileStamp, StampJudge, has_reliable_times, has_unique_inodes, read_birth_time};
use crate::steps::{LeafEntry, LeafKind, Metadata, PortableId, StepSink, TreeStep, encode_name};
use crate::tracking::sender::{FileVisit, TrackedFiles};
use crate::tree_choice::TreeChoice;
use crate::tuning::Tuning;
use crate::watcher::{FolderWatcher, WatchGap};

/// Progress is reported after this many entries, so that the stream does not seem to stall.
const ENTRIES_PER_REPORT: usize = 256;
/// Catching up ends after so many walks, even if each still finds less than the one before.
const MAX_CATCH_UP_WALKS: u32 = 8;

/// What follows a walk, which decides how much it prepares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WalkPurpose {
    /// No pass builds on this one.
    Last,
    /// Another pass follows, and may rely on the stamps.
    BeforePass,
    /// Like `BeforePass`, and the next one runs during a freeze.
    BeforeFreeze,
    /// Another pass follows, but there is no time to sync files, or they will all be new.
    HashesOnly,
}

/// The sender's side of one copy, through all its walks.
pub(crate) struct CopySource<'a> {
    pub(crate) index: CopyIndex,
    pub(crate) watcher: Option<FolderWatcher>,
    pub(crate) reader: &'a StateReader<'a>,
    pub(crate) tuning: Tuning,
    pub(crate) tracked: Option<TrackedFiles>,
    pub(crate) choice: TreeChoice,
    /// The files that were sent as one hole, because the repository has their contents.
    placeholders: HashSet<LeafId>,
    ids: IdEncoder<'a>,
    blocks: BlockReader,
    pub(crate) walk_number: u32,
    /// Only if the other node takes patches of its manifest.
    pub(crate) chain: Option<SentManifest>,
}

impl<'a> CopySource<'a> {
    pub(crate) fn new(reader: &'a StateReader<'a>, index: CopyIndex, tuning: Tuning) -> Self {
        let ids = IdEncoder::new(reader.owners, reader.account.uid == 0, reader.ids);
        Self {
            index,
            watcher: None,
            reader,
            tuning,
            tracked: None,
            choice: TreeChoice::default(),
            placeholders: HashSet::new(),
            ids,
            blocks: BlockReader::default(),
            walk_number: 0,
            chain: None,
        }
    }

    /// Call this after the last walk.
    pub(crate) fn report_placeholders(&self) {
        let Some(quiet) = &self.choice.quiet else { return };
        let names = self.placeholders.iter().flat_map(|id| self.index.leaves[*id].names.iter());
        let places = names.map(|name| self.choice.find_place(&self.index.path_of_name(Some(name))));
        lock(quiet).placeholders.extend(places);
    }

    pub(crate) fn relies_on_trace(&self) -> bool {
        self.tracked.as_ref().is_some_and(TrackedFiles::relies_on_trace)
    }

    /// Reads what has changed since the last walk. With traced files, it repeats that until `is_done` accepts the
    /// bytes that a walk has sent, which it is told with those of the walk before.
    pub(crate) fn catch_up(
        &mut self,
        root: &OpenFolder,
        purpose: WalkPurpose,
        is_done: fn(u64, u64) -> bool,
        send: &mut StepSink<'_>,
    ) -> anyhow::Result<()> {
        let mut before = u64::MAX;
        for _ in 0..MAX_CATCH_UP_WALKS {
            // After a gap in the events this walk looks at every entry, and the next can rely on the events since.
            let changes = self.watcher.as_mut().and_then(|watcher| watcher.take_changes().ok());
            let scope = changes.map(|changes| {
                let mut scope = WalkScope::prepare(&self.index);
                scope.add_changes(&self.index, changes);
                scope
            });
            let mut progress = CopyProgress::default();
            self.walk(root, purpose, scope, &mut |step| {
                progress.add_step(&step);
                send(step)
            })?;
            if !self.relies_on_trace() || is_done(progress.sent, before) {
                break;
            }
            before = progress.sent;
        }
        Ok(())
    }

    /// Looks at every entry, or with a `scope` at those in it and at all in folders that were not watched.
    pub(crate) fn walk(
        &mut self,
        root: &OpenFolder,
        purpose: WalkPurpose,
        scope: Option<WalkScope>,
        send: &mut StepSink<'_>,
    ) -> anyhow::Result<()> {
        self.walk_number += 1;
        // Releases without steps take only one round. Without stamps no move can be found, and the room of the removed
        // files may be needed.
        let has_two_rounds =
            self.reader.format == CopyFormat::Steps && self.choice.only.is_none() && self.index.has_stamps();
        let mut walk = TreeWalk {
            postponed: has_two_rounds.then(WalkScope::default),
            is_second_round: false,
            judge: StampJudge::new(&self.tuning),
            source: self,
            purpose,
            scope,
            send,
            cursor: FolderCursor::new(root)?,
            frames: Vec::new(),
            unannounced: Vec::new(),
            devices: HashMap::new(),
            unreported_entries: 0,
            unreported_bytes: 0,
        };
        walk.run()?;
        walk.scope = walk.postponed.take().filter(|postponed| postponed.has_names(ROOT));
        if walk.scope.is_some() {
            walk.is_second_round = true;
            walk.run()?;
        }
        self.index.is_of_other_boot = false;
        Ok(())
    }
}

/// A folder that the walk is in.
struct Frame {
    id: FolderId,
    stamp: FileStamp,
    /// True if the names come from the folder itself, not from the scope.
    is_listed: bool,
    /// The names that are still to be looked at, in descending order.
    pending: Vec<Name>,
    /// The names that only the copy has.
    absent: Vec<Name>,
}

struct TreeWalk<'w, 'a, 's> {
    source: &'w mut CopySource<'a>,
    purpose: WalkPurpose,
    scope: Option<WalkScope>,
    /// The names that are left for the second round. `None` in the last round.
    postponed: Option<WalkScope>,
    is_second_round: bool,
    send: &'w mut StepSink<'s>,
    judge: StampJudge,
    cursor: FolderCursor,
    frames: Vec<Frame>,
    /// The steps into the innermost folders. They are sent only once something in those folders has to change.
    unannounced: Vec<TreeStep>,
    /// For each device that a folder lies on, whether its times are reliable.
    devices: HashMap<u64, bool>,
    unreported_entries: usize,
    unreported_bytes: u64,
}

impl TreeWalk<'_, '_, '_> {
    fn run(&mut self) -> anyhow::Result<()> {
        self.begin_folder(ROOT, OsStr::new("")).map_err(|error| self.add_path(error, None))?;
        while let Some(frame) = self.frames.last_mut() {
            let folder = frame.id;
            let Some(name) = frame.pending.pop() else {
                self.end_folder().map_err(|error| self.add_path(error, None))?;
                continue;
            };
            let entered =
                self.visit_entry(folder, &name).map_err(|error| self.add_path(error, Some(&name)))?;
            if let Some((id, opened)) = entered {
                self.cursor
                    .enter_opened(&name, opened)
                    .map_err(|error| self.add_path(error.into(), Some(&name)))?;
                self.begin_folder(id, &name).map_err(|error| self.add_path(error, None))?;
            }
            let count = self.source.index.count_entries();
            // Until the walk ends, the index also holds the names that are gone.
            ensure!(count <= 2 * MAX_ENTRIES, "the state folder has more than {MAX_ENTRIES} entries");
            self.unreported_entries += 1;
            if self.unreported_entries >= ENTRIES_PER_REPORT.min(self.source.tuning.steps_per_piece) {
                self.report_progress()?;
            }
        }
        assert!(self.unannounced.is_empty(), "every folder was left");
        self.report_progress()
    }

    /// Names the current folder, or an entry of it, in an error.
    fn add_path(&self, error: anyhow::Error, name: Option<&OsStr>) -> anyhow::Error {
        let has_path = error.is::<NeedsUpgrade>() && error.source().is_some();
        if has_path {
            return error;
        }
        let mut path = self.cursor.path().to_owned();
        path.extend(name);
        error.context(format!("cannot copy {}", show_path(&path)))
    }

    fn report_progress(&mut self) -> anyhow::Result<()> {
        self.unreported_entries = 0;
        (self.send)(TreeStep::Unchanged(std::mem::take(&mut self.unreported_bytes)))
    }

    /// Leads the other node into the current folder, unless it is there.
    fn announce_folders(&mut self) -> anyhow::Result<()> {
        self.unannounced.drain(..).try_for_each(&mut *self.send)
    }

    fn send_change(&mut self, step: TreeStep) -> anyhow::Result<()> {
        self.announce_folders()?;
        (self.send)(step)
    }

    /// A device that no folder lies on is a single mounted file, or a layer of a stacked file system.
    fn is_on_reliable_device(&self, stamp: &FileStamp) -> bool {
        self.devices.get(&stamp.inode.0) == Some(&true)
    }

    /// Stops relying on events if this entry lies where they are not complete.
    fn check_watchable(&mut self, stamp: &FileStamp) {
        if !self.is_on_reliable_device(stamp)
            && let Some(watcher) = &mut self.source.watcher
        {
            watcher.give_up(WatchGap::FileSystem);
        }
    }

    /// True if this walk records proofs, and any later change of the entry's metadata changes this stamp.
    fn may_prove(&self, stamp: &FileStamp) -> bool {
        matches!(self.purpose, WalkPurpose::BeforePass | WalkPurpose::BeforeFreeze)
            && self.is_on_reliable_device(stamp)
            && self.judge.is_calm(stamp)
    }

    /// Begins with the folder that the cursor has just entered.
    fn begin_folder(&mut self, id: FolderId, name: &OsStr) -> anyhow::Result<()> {
        let folder = self.cursor.current();
        // The watch comes first, so that it reports every change that the following look misses.
        let watch = self.source.watcher.as_mut().and_then(|watcher| watcher.watch_folder(folder));
        let stat = folder.stat()?;
        let stamp = FileStamp::of_stat(&stat);
        let mut metadata = Metadata::read(EntryHandle::Open(folder.as_fd()), &stat, &mut self.source.ids)?;
        if id != ROOT {
            self.source.reader.check_entry(&stat)?;
        } else if self.source.reader.owners.portable_user(stat.st_uid).is_none() {
            // The node has made the state folder itself, and gives it to the service at the next start.
            metadata.user = PortableId::SERVICE;
            metadata.group = PortableId::SERVICE;
        }
        if let Entry::Vacant(device) = self.devices.entry(stat.st_dev) {
            device.insert(has_reliable_times(folder, &self.source.tuning)?);
        }
        self.check_watchable(&stamp);
        let is_known = if self.is_second_round {
            self.scope.as_ref().is_some_and(|scope| scope.has_names(id))
        } else {
            watch.is_some()
        };
        let frame = self.choose_names(id, stamp, is_known && watch == self.source.index.folders[id].watch)?;
        self.frames.push(frame);
        self.source.index.folders[id].watch = watch;

        self.unannounced.push(TreeStep::Enter { name: encode_name(name), metadata });
        if id == ROOT || self.source.index.folders[id].proof != Some(stamp) {
            self.announce_folders()?;
            let proof = self.may_prove(&stamp).then_some(stamp);
            self.source.index.set_folder_proof(id, proof);
        }
        Ok(())
    }

    fn choose_names(&mut self, id: FolderId, stamp: FileStamp, is_in_scope: bool) -> io::Result<Frame> {
        let choice = &self.source.choice;
        if choice.only.is_some() || choice.is_excluded(self.cursor.path()) {
            let only = choice.only.as_deref().filter(|_| id == ROOT).map(Name::from);
            return Ok(Frame {
                id,
                stamp,
                is_listed: false,
                pending: Vec::from_iter(only),
                absent: Vec::new(),
            });
        }
        let mut frame = match &mut self.scope {
            Some(scope) if is_in_scope => {
                Frame { id, stamp, is_listed: false, pending: scope.take_names(id), absent: Vec::new() }
            }
            Some(_) | None => {
                // A folder that was removed after it was opened has no entries any more.
                let listed = unless_gone(self.cursor.current().read_names())?.unwrap_or_default();
                let mut pending: Vec<Name> = listed.into_iter().map(Name::from).collect();
                pending.sort_unstable();
                // A name that is removed and created again during the listing can appear twice.
                pending.dedup();
                let known = self.source.index.folders[id].entries.keys();
                let absent = known.filter(|name| pending.binary_search(name).is_err()).cloned().collect();
                Frame { id, stamp, is_listed: true, pending, absent }
            }
        };
        frame.pending.reverse();
        Ok(frame)
    }

    fn end_folder(&mut self) -> anyhow::Result<()> {
        let Some(frame) = self.frames.pop() else { return Ok(()) };
        for name in &frame.absent {
            match &mut self.postponed {
                Some(postponed) if self.source.index.find_entry(frame.id, name).is_some() => {
                    postponed.add_name(&self.source.index, frame.id, name.clone());
                }
                Some(_) | None => self.free_name(frame.id, name)?,
            }
        }
        // If the step into this folder was never sent, there is nothing to leave.
        if self.unannounced.pop().is_none() {
            (self.send)(TreeStep::Leave)?;
        }
        if frame.id != ROOT {
            self.cursor.leave()?;
        }
        Ok(())
    }

    /// Removes what the copy has under a name in the current folder.
    fn free_name(&mut self, folder: FolderId, name: &Name) -> anyhow::Result<()> {
        if self.source.index.find_entry(folder, name).is_some() {
            self.send_change(TreeStep::Remove(encode_name(name)))?;
            self.source.index.remove_entry(folder, name);
        }
        Ok(())
    }

    /// Gives a leaf a spare name in the current folder, which keeps it in the copy until the second round has been there.
    fn hold_leaf(&mut self, folder: FolderId, id: LeafId) -> anyhow::Result<()> {
        let Some(postponed) = &mut self.postponed else { return Ok(()) };
        let name = self.source.index.choose_spare_name(folder);
        postponed.add_name(&self.source.index, folder, name.clone());
        self.link_name(folder, &name, id)
    }

    /// Notes that a name of the current folder leads nowhere, or no longer to the same kind of entry.
    fn note_gone(&mut self, name: &Name) -> anyhow::Result<()> {
        let Some(frame) = self.frames.last_mut() else { return Ok(()) };
        // Removing an entry changes its folder. A damaged file system may list a name and then not find it.
        if frame.is_listed && self.judge.is_calm(&frame.stamp) {
            let has_changed = FileStamp::of_stat(&self.cursor.current().stat()?) != frame.stamp;
            ensure!(has_changed, "its folder lists it, but it cannot be found; check the file system");
        }
        frame.absent.push(name.clone());
        Ok(())
    }

    /// Brings one name up to date. For a folder, returns its number and its descriptor instead.
    fn visit_entry(
        &mut self,
        folder: FolderId,
        name: &Name,
    ) -> anyhow::Result<Option<(FolderId, OpenFolder)>> {
        let Some(stat) = unless_gone(self.cursor.current().stat_entry(name))? else {
            self.note_gone(name)?;
            return Ok(None);
        };
        if file_type(&stat) != FileType::Directory {
            self.visit_leaf(folder, name, &stat)?;
            return Ok(None);
        }
        let Some(opened) = unless_gone(self.cursor.current().open_folder(name))? else {
            self.note_gone(name)?;
            return Ok(None);
        };
        match self.source.index.find_entry(folder, name) {
            Some(IndexEntry::Folder(id)) => return Ok(Some((id, opened))),
            Some(IndexEntry::Leaf { id, .. }) => self.hold_leaf(folder, id)?,
            None => {}
        }
        self.free_name(folder, name)?;
        self.send_change(TreeStep::CreateFolder(encode_name(name)))?;
        Ok(Some((self.source.index.add_folder(folder, name.clone()), opened)))
    }

    fn visit_leaf(&mut self, folder: FolderId, name: &Name, stat: &Stat) -> anyhow::Result<()> {
        if self.source.choice.excludes_leaf(self.cursor.path(), name) {
            return self.free_name(folder, name);
        }
        self.source.reader.check_entry(stat)?;
        if self.source.reader.leaves_out(stat) {
            return self.free_name(folder, name);
        }
        let stamp = FileStamp::of_stat(stat);
        self.check_watchable(&stamp);
        let own = self.find_own_leaf(folder, name, &stamp);
        let present = self.source.index.find_entry(folder, name);
        let is_taken =
            present.is_some() && (own.is_none() || own != self.source.index.find_leaf(folder, name));
        if is_taken && let Some(postponed) = &mut self.postponed {
            postponed.add_name(&self.source.index, folder, name.clone());
            return own.map_or(Ok(()), |id| self.hold_leaf(folder, id));
        }
        // A folder of this name goes first, because it may hold the only name that the copy has for this inode.
        if let Some(IndexEntry::Folder(_)) = present {
            self.free_name(folder, name)?;
        }
        if let Some(id) = own.filter(|id| self.source.index.has_leaf(*id)) {
            // A placeholder serves only under a path that the repository knows, and its folder may have been renamed.
            let is_usable = !self.source.placeholders.contains(&id)
                || self.source.choice.is_stored(self.cursor.path(), name, &stamp);
            let leaf = &mut self.source.index.leaves[id];
            let is_first_name = leaf.walk != self.source.walk_number;
            if is_usable && leaf.stamp == Some(stamp) && (leaf.is_proof || !is_first_name) {
                if is_first_name && *leaf.kind() == LeafKind::File {
                    self.unreported_bytes = self.unreported_bytes.saturating_add(stamp.size);
                }
                leaf.walk = self.source.walk_number;
                return self.link_name(folder, name, id);
            }
        }
        self.send_leaf(folder, name, file_type(stat))
    }

    /// The leaf that was copied from the file with this name in the current folder, under whatever name.
    fn find_own_leaf(&self, folder: FolderId, name: &OsStr, stamp: &FileStamp) -> Option<LeafId> {
        let index = &self.source.index;
        let id = index.find_copy_of(stamp.inode)?;
        let earlier = index.leaves[id].stamp.filter(|_| stamp.links == 1);
        let Some(earlier) = earlier else { return Some(id) };
        // Some network and FUSE file systems give several files one number. A file with one name is not seen twice.
        if !self.is_on_reliable_device(stamp) && index.leaves[id].walk == self.source.walk_number {
            return None;
        }
        let namesake = index.find_leaf(folder, name);
        if earlier == *stamp || namesake == Some(id) {
            return Some(id);
        }
        // The number may have passed to a new file, as it does in every snapshot.
        let is_same_file = match read_birth_time(self.cursor.current(), name) {
            Some(born) if born <= stamp.changed && !index.is_of_other_boot => born <= earlier.changed,
            // A watched tree finds an open file by its inode, which must therefore have only one leaf.
            Some(_) | None => {
                self.source.watcher.is_some()
                    || namesake.is_none()
                    || (earlier.size, earlier.modified) == (stamp.size, stamp.modified)
            }
        };
        is_same_file.then_some(id)
    }

    /// Makes a name of the current folder lead to this leaf.
    fn link_name(&mut self, folder: FolderId, name: &Name, id: LeafId) -> anyhow::Result<()> {
        if self.source.index.find_leaf(folder, name) == Some(id) {
            return Ok(());
        }
        self.free_name(folder, name)?;
        let first = encode_name(self.source.index.path_of(id));
        self.send_change(TreeStep::HardLink { name: encode_name(name), first })?;
        self.source.index.add_name(folder, name.clone(), id);
        Ok(())
    }

    /// Sends an entry that is new or may have changed.
    fn send_leaf(&mut self, folder: FolderId, name: &Name, expected: FileType) -> anyhow::Result<()> {
        let opened = OpenLeaf::open(self.cursor.current(), name, expected, &mut self.source.ids)?;
        let Some(OpenLeaf { kind, stat, metadata, file }) = opened else {
            return self.note_gone(name);
        };
        // The service may have replaced the entry since it was checked by its name.
        self.source.reader.check_entry(&stat)?;
        let stamp = FileStamp::of_stat(&stat);
        let index = &self.source.index;
        let has_kind = |id: &LeafId| *index.leaves[*id].kind() == kind;
        // A file that replaced another one often has most of its blocks. Other names of the old one must not change.
        let namesake = index.find_leaf(folder, name).filter(|id| index.leaves[*id].names.len() == 1);
        let changed = self.find_own_leaf(folder, name, &stamp).filter(has_kind).or(namesake.filter(has_kind));
        let is_placeholder =
            changed.is_none() && self.source.choice.is_stored(self.cursor.path(), name, &stamp);
        let mut is_proof = !is_placeholder
            && self.may_prove(&stamp)
            && match &file {
                Some(file) if stamp.size > 0 => self.judge.sync_file(file, &stamp, self.send)?,
                Some(_) | None => true,
            };

        let entry = LeafEntry { name: encode_name(name), kind: kind.clone(), metadata };
        let id = if let Some(id) = changed {
            self.link_name(folder, name, id)?;
            self.send_change(TreeStep::Change(entry))?;
            id
        } else {
            self.free_name(folder, name)?;
            self.send_change(TreeStep::Create(entry))?;
            self.source.index.add_leaf(folder, name.clone(), kind)
        };
        if is_placeholder {
            (self.send)(TreeStep::Hole(stamp.size))?;
            self.source.placeholders.insert(id);
            is_proof = true;
        } else if let Some(file) = &file {
            self.source.choice.admit_reading(&stamp)?;
            is_proof = self.send_contents(id, file, stamp, is_proof)?;
        }
        self.source.index.set_stamp(id, stamp, is_proof);
        self.source.index.leaves[id].walk = self.source.walk_number;
        Ok(())
    }

    /// Returns whether the stamp is a proof, which it is not while the copy rests on the trace.
    fn send_contents(
        &mut self,
        id: LeafId,
        file: &File,
        stamp: FileStamp,
        is_proof: bool,
    ) -> anyhow::Result<bool> {
        // Some network and FUSE file systems give several files one number, and those must not share a ledger.
        let has_own_number = self.is_on_reliable_device(&stamp) || has_unique_inodes(file)?;
        let was_placeholder = self.source.placeholders.remove(&id);
        let leaf = &self.source.index.leaves[id];
        let visit = FileVisit {
            leaf: id,
            file,
            folder: self.cursor.current(),
            stamp,
            earlier: &leaf.blocks,
            purpose: self.purpose,
            has_stamp: leaf.stamp.is_some() && !was_placeholder,
            is_busy: leaf.stamp.is_some_and(|earlier| earlier.inode == stamp.inode && earlier != stamp)
                || !self.judge.is_calm(&stamp),
            is_proof,
        };
        if has_own_number
            && let Some(tracked) = &mut self.source.tracked
            && let Some((marks, is_proof)) = tracked.send_file(&visit, self.send)?
        {
            self.source.index.set_blocks(id, marks);
            return Ok(is_proof);
        }
        let purpose = if self.purpose == WalkPurpose::Last { BlockUse::LastPass } else { BlockUse::Manifest };
        let blocks = self.source.blocks.send_file(file, stamp.size, &leaf.blocks, purpose, self.send)?;
        self.source.index.set_blocks(id, blocks);
        Ok(is_proof)
    }
}
