//! Reads a state folder for a standby copy, which has to show the folder at one moment.
//!
//! The first pass runs beside the instance and is sent as it is read. The second is read while the instance is frozen,
//! and goes to a local file. So the network never prolongs a freeze, and nothing of the second pass is sent unless the
//! freeze has lasted throughout.
//!
//! In a large tree, the freeze looks only at the entries that inotify has reported, at the files that the instance
//! has open, and at those whose stamps prove nothing. That misses a file which was written through a name that the tree
//! does not have. So all stamps are checked after the thaw, and if a file has changed unreported, a second freeze looks
//! at every entry.
//!
//! A very large tree stays watched between copies, and its first pass is limited in the same way. All stamps are then
//! checked only after a passing name, and periodically. Only the periodic check finds a write through a new hard link
//! outside of the tree, if the file is not open during a freeze. Once a check has found a change, no copy relies on the
//! events from before its start. Nor does the one after a gap in the events, a mount or the periodic check.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate_host::beneath::{OpenFolder, file_type};
use quorate_host::local_copy::LOST_AND_FOUND;
use quorate_host::system::boot_now;
use quorate_model::units::BootMs;
use rustix::fs::FileType;

use crate::kept_index::{KeptIndex, KeptWatch, list_mounts};
use crate::open_files::list_open_inodes;
use crate::overrun::{FreezeOverrun, ReadTally};
use crate::piece_sender::{PieceSender, PieceSink};
use crate::protocol::{CopyFormat, StatePiece};
use crate::reader::{PassOptions, StateReader};
use crate::scope::WalkScope;
use crate::sent_manifest::SentManifest;
use crate::spool::StepSpool;
use crate::stamps::{FileStamp, FileTime, earliest_next_time, latest_past_time};
use crate::steps::TreeStep;
use crate::tracking::sender::{Comparison, TrackedFiles};
use crate::tree_choice::TreeChoice;
use crate::tree_search::has_bytes;
use crate::walk::{CopySource, WalkPurpose};
use crate::watcher::{FolderWatcher, WatchGap};

/// A tick of the clock that stamps files lasts 10 ms at most.
const MAX_TICK_MS: u32 = 12;
/// Listing this many descriptors is quick, however small the tree is.
const FEW_DESCRIPTORS: u64 = 10_000;
/// The freeze begins once a walk has found less than this.
const FROZEN_BACKLOG_BYTES: u64 = 256 << 10;
/// The time between two walks while the freeze waits for another copy.
const WAITING_INTERVAL: Duration = Duration::from_millis(50);

/// The folder that holds a snapshot while it is written and sent.
const SNAPSHOT_FOLDER: &str = ".quorate-snapshot";

/// Holds the writers of a state folder still.
pub trait Freezer {
    /// False while `freeze` would wait for another copy. A copy with traced files asks, and keeps up with the writes
    /// meanwhile. Other copies call `freeze` at once.
    fn is_ready(&mut self) -> bool {
        true
    }

    /// Returns once nothing writes, with the time at which that ends by itself, if it does.
    fn freeze(&mut self) -> anyhow::Result<Option<BootMs>>;

    /// The processes that `freeze` has stopped. Empty if they are not known.
    fn frozen_processes(&self) -> &[u32];

    /// Lets the writers continue. Fails if any has run since `freeze`.
    fn thaw(&mut self) -> anyhow::Result<()>;
}

/// Sends both passes to a node that has a folder with the manifest in `options`. `open` is called for each pass, since the instance
/// may replace the folder itself.
pub fn send_frozen_folder(
    reader: &StateReader<'_>,
    open: impl Fn() -> anyhow::Result<OpenFolder>,
    options: PassOptions,
    spool_folder: &Path,
    freezer: &mut dyn Freezer,
    mut send: impl FnMut(StatePiece) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let tree = FrozenTree { reader, open: &open, options };
    send_frozen_trees(vec![tree], spool_folder, freezer, |_, piece| send(piece))
}

/// One of the folders that are read in the same freeze.
pub struct FrozenTree<'a> {
    pub reader: &'a StateReader<'a>,
    pub open: &'a dyn Fn() -> anyhow::Result<OpenFolder>,
    pub options: PassOptions,
}

/// What a copy that has succeeded leaves at its source.
pub struct SentCopy {
    /// The freeze that the copy shows began no earlier than this.
    pub frozen_after: BootMs,
    /// The index of the tree whose manifest takes patches.
    pub kept: Option<KeptIndex>,
}

/// Like [`send_frozen_folder`], for several folders. Each piece comes with the index of its tree, and no two passes overlap.
pub fn send_frozen_trees(
    trees: Vec<FrozenTree<'_>>,
    spool_folder: &Path,
    freezer: &mut dyn Freezer,
    send: impl FnMut(usize, StatePiece) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    send_and_keep(trees, spool_folder, freezer, send).map(drop)
}

/// Like [`send_frozen_trees`], for a caller that makes further copies.
pub fn send_and_keep(
    trees: Vec<FrozenTree<'_>>,
    spool_folder: &Path,
    freezer: &mut dyn Freezer,
    mut send: impl FnMut(usize, StatePiece) -> anyhow::Result<()>,
) -> anyhow::Result<SentCopy> {
    let began = Instant::now();
    let mut passes = Vec::new();
    for (index, tree) in trees.into_iter().enumerate() {
        passes.push(send_first_pass(tree, spool_folder, &mut |piece| send(index, piece))?);
    }
    if passes.iter().any(|pass| pass.source.relies_on_trace()) {
        while !freezer.is_ready() {
            passes.iter_mut().try_for_each(SecondPass::catch_up)?;
            std::thread::sleep(WAITING_INTERVAL);
        }
    }
    for pass in &mut passes {
        let is_behind = pass.source.watcher.is_some() && began.elapsed() >= pass.source.tuning.catch_up_after;
        if is_behind || pass.source.relies_on_trace() {
            pass.catch_up()?;
        }
    }
    let mut frozen_after = boot_now();
    // This ends with the third freeze at the latest, which has no watcher and looks at every entry.
    while let Some(frozen_at) = read_frozen(&mut passes, freezer)? {
        let mut has_missed = false;
        for pass in passes.iter().filter(|pass| pass.needs_check()) {
            has_missed |= pass.has_unreported_change(frozen_at)?;
        }
        if !has_missed {
            break;
        }
        passes.iter_mut().try_for_each(SecondPass::distrust_events)?;
        frozen_after = boot_now();
    }
    let mut kept = None;
    for (index, pass) in passes.into_iter().enumerate() {
        let of_tree = pass.send(&mut |piece| send(index, piece))?;
        kept = kept.or(of_tree);
    }
    Ok(SentCopy { frozen_after, kept })
}

fn send_first_pass<'a>(
    FrozenTree { reader, open, mut options }: FrozenTree<'a>,
    spool_folder: &Path,
    send: &mut PieceSink<'_>,
) -> anyhow::Result<SecondPass<'a>> {
    let root = open()?;
    let mounts = if options.sends_patches { list_mounts(&root) } else { None };
    let watch = options.kept.as_mut().and_then(|kept| kept.watch.take());
    let has_missed = options.has_missed.clone();
    let watch = watch.filter(|_| !has_missed.load(Ordering::Relaxed));
    let mut gap = None;
    let mut compared_at = Instant::now();
    let mut open_before = None;
    let start_watcher = |source: &mut CopySource<'_>, entries: u64| {
        if let Some(mut watch) = watch {
            let scope = find_changes(&mut watch, source).filter(|_| mounts.as_ref() == Some(&watch.mounts));
            if scope.is_some() {
                compared_at = watch.compared_at;
                open_before = Some(watch.open_files);
            }
            source.watcher = Some(watch.watcher);
            return scope;
        }
        // A new watcher gives the same numbers to other folders.
        for folder in &mut source.index.folders {
            folder.watch = None;
        }
        if entries >= source.tuning.watch_from_entries {
            // An earlier release takes only one walk in a pass, so a change that was missed could not be added.
            let started = if reader.format == CopyFormat::Steps {
                FolderWatcher::start()
            } else {
                Err(WatchGap::OldPeer)
            };
            match started {
                Ok(watcher) => source.watcher = Some(watcher),
                Err(why) => gap = Some(why),
            }
        }
        None
    };
    let options = PassOptions { purpose: WalkPurpose::BeforeFreeze, ..options };
    let source = reader.send_pass(&root, options, start_watcher, send)?;
    let spool = StepSpool::create(spool_folder).context("cannot make a file for the changes")?;
    let is_check_due = open_before.is_some() && compared_at.elapsed() >= source.tuning.walk_all_within;
    Ok(SecondPass {
        source,
        open,
        spool,
        gap,
        mounts,
        compared_at,
        open_before,
        open_files: None,
        is_check_due,
        has_missed,
    })
}

/// What has changed since the last copy, or `None` if every entry has to be looked at.
fn find_changes(watch: &mut KeptWatch, source: &CopySource<'_>) -> Option<WalkScope> {
    watch.watcher.has_doubt = false;
    let changes = watch.watcher.take_changes().ok()?;
    let mut scope = WalkScope::prepare(&source.index);
    scope.add_unproven_folders(&source.index);
    scope.add_open_files(&source.index, &watch.open_files);
    scope.add_changes(&source.index, changes);
    Some(scope)
}

/// Freezes the instance, reads the changes, and thaws it. If it has relied on events, returns a time that lies at or
/// after every change before the freeze, and before every change after it.
fn read_frozen(passes: &mut [SecondPass<'_>], freezer: &mut dyn Freezer) -> anyhow::Result<Option<FileTime>> {
    let prepared = Vec::from_iter(
        passes
            .iter()
            .map(|pass| pass.source.watcher.is_some().then(|| WalkScope::prepare(&pass.source.index))),
    );
    let read = freezer.freeze().and_then(|thaw_at| {
        let frozen_at = latest_past_time();
        let began = boot_now();
        let mut relies_on_events = false;
        for (pass, prepared) in passes.iter_mut().zip(prepared) {
            // If nothing runs, nothing waits for the walk, and it may as well look at everything.
            let scope = match prepared {
                Some(scope) if thaw_at.is_some() => pass.complete_scope(scope, freezer.frozen_processes()),
                Some(_) | None => None,
            };
            relies_on_events |= scope.is_some();
            pass.walk_in_time(scope, began, thaw_at)?;
        }
        if relies_on_events {
            await_tick_after(frozen_at);
        }
        Ok(relies_on_events.then_some(frozen_at))
    });
    // The thaw is due also after a failure, whose reason says more than that of the thaw.
    let thawed = freezer.thaw();
    let frozen_at = read?;
    thawed?;
    Ok(frozen_at)
}

/// The pass that ends with the freeze.
struct SecondPass<'a> {
    source: CopySource<'a>,
    open: &'a dyn Fn() -> anyhow::Result<OpenFolder>,
    spool: StepSpool,
    /// Why the freeze looks at every entry of a large tree.
    gap: Option<WatchGap>,
    mounts: Option<Vec<u8>>,
    compared_at: Instant,
    /// The files that were open in the last copy's freeze, if the first pass has relied on the events since then.
    open_before: Option<HashSet<u64>>,
    /// The files that were open in this freeze, if they are known.
    open_files: Option<HashSet<u64>>,
    is_check_due: bool,
    has_missed: Arc<AtomicBool>,
}

impl SecondPass<'_> {
    /// True if all stamps have to be checked after a freeze that has relied on events.
    fn needs_check(&self) -> bool {
        let is_due = self.is_check_due || self.open_before.is_none();
        self.source.watcher.as_ref().is_some_and(|watcher| is_due || watcher.has_doubt)
    }

    /// True if a file changed before the freeze without being read again, or if that cannot be ruled out.
    fn has_unreported_change(&self, frozen_at: FileTime) -> anyhow::Result<bool> {
        let CopySource { index, watcher, choice, walk_number, .. } = &self.source;
        let mut was_missed = false;
        let mut written_later = Vec::new();
        let checked = choice.visit_tree(&(self.open)()?, |_, _, stat| {
            let stamp = FileStamp::of_stat(stat);
            let Some(leaf) = index.find_copy_of(stamp.inode).map(|id| &index.leaves[id]) else {
                return Ok(());
            };
            let Some(copied) = leaf.stamp.filter(|copied| *copied != stamp) else { return Ok(()) };
            was_missed |= stamp.changed <= frozen_at;
            if self.open_before.is_some() && leaf.walk != *walk_number && copied.modified != stamp.modified {
                written_later.push(leaf);
            }
            Ok(())
        });
        // A write after the thaw hides the time of one before it. A file that is always being written without events
        // would thus pass every check, and no first pass would look at it.
        was_missed |= written_later.iter().any(|leaf| {
            !leaf.names.iter().any(|(folder, name)| {
                let watched = watcher.as_ref().zip(index.folders[*folder].watch);
                watched.is_some_and(|(watcher, watch)| watcher.may_have_event(watch, name))
            })
        });
        self.has_missed.fetch_or(was_missed, Ordering::Relaxed);
        // If an entry cannot be read, the next walk fails with its path.
        Ok(was_missed || checked.is_err())
    }

    /// Prepares another freeze after a check has failed.
    fn distrust_events(&mut self) -> anyhow::Result<()> {
        if self.open_before.take().is_some() {
            // The change may be older than this copy, and so large a tree may not fit into a freeze.
            let root = (self.open)()?;
            self.source
                .walk(&root, WalkPurpose::BeforeFreeze, None, &mut |step| self.spool.add_step(&step))?;
            return self.catch_up();
        }
        self.source.watcher = None;
        self.gap = Some(WatchGap::UnreportedChange);
        if self.source.relies_on_trace() { self.catch_up() } else { Ok(()) }
    }

    /// Ends the watches, unless the next copy can rely on them.
    fn take_watch(&mut self) -> Option<KeptWatch> {
        let mut watch = KeptWatch {
            watcher: self.source.watcher.take()?,
            open_files: self.open_files.take()?,
            mounts: self.mounts.take()?,
            compared_at: self.compared_at,
        };
        let is_large = self.source.index.count_entries() >= self.source.tuning.keep_watch_from_entries;
        // The periodic check compares no names, so the next copy does. Folders that have left lose their watches too.
        let is_trusted = !self.is_check_due && !self.has_missed.load(Ordering::Relaxed);
        (is_large && is_trusted && watch.watcher.reserve()).then_some(watch)
    }

    /// Reads what has changed since the first pass, so that the freeze need not.
    fn catch_up(&mut self) -> anyhow::Result<()> {
        // Any gain shortens the freeze.
        let is_done = |sent: u64, before: u64| sent < FROZEN_BACKLOG_BYTES || sent >= before;
        self.source.catch_up(&(self.open)()?, WalkPurpose::BeforeFreeze, is_done, &mut |step| {
            self.spool.add_step(&step)
        })
    }

    /// Adds what has changed up to the freeze. Returns `None` if that is not known.
    fn complete_scope(&mut self, mut scope: WalkScope, processes: &[u32]) -> Option<WalkScope> {
        let index = &self.source.index;
        // The open files come before the events, so that a file which is closed in between is in one of the two.
        let open_files = match list_open_inodes(processes, index.count_entries().max(FEW_DESCRIPTORS)) {
            Ok(open_files) if !processes.is_empty() => open_files,
            // A process of another account may be closed to the node. Looking at every entry needs no such list.
            Ok(_) | Err(_) => {
                self.gap = Some(WatchGap::UnknownOpenFiles);
                return None;
            }
        };
        scope.add_open_files(index, &open_files);
        if let Some(open_before) = &self.open_before {
            scope.add_open_files(index, open_before);
        }
        self.open_files = Some(open_files);
        match self.source.watcher.as_mut()?.take_changes() {
            Ok(changes) => scope.add_changes(index, changes),
            Err(why) => {
                self.gap = Some(why);
                return None;
            }
        }
        Some(scope)
    }

    fn walk_in_time(
        &mut self,
        scope: Option<WalkScope>,
        began: BootMs,
        thaw_at: Option<BootMs>,
    ) -> anyhow::Result<()> {
        let is_in_time = || thaw_at.is_none_or(|at| boot_now() < at);
        let mut tally = ReadTally::default();
        let mut changes = ReadTally::default();
        let gaps = self.source.tracked.as_ref().map(TrackedFiles::count_gaps);
        // The guard thaws by its own timer. The walk continues after that only to measure which pause would do.
        self.source.walk(&(self.open)()?, WalkPurpose::HashesOnly, scope, &mut |step| {
            tally.add_step(&step);
            if !matches!(step, TreeStep::Kept(_)) {
                changes.add_step(&step);
            }
            if is_in_time() { self.spool.add_step(&step) } else { Ok(()) }
        })?;
        if is_in_time() {
            return Ok(());
        }
        let entries = self.source.index.count_entries();
        let full_walk = self.gap.map(|why| {
            format!("all {entries} entries of the state folder have to be checked, because {why}")
        });
        let untraced = self.source.tracked.as_ref().and_then(|tracked| tracked.obstacle.clone());
        let has_gap = self.source.tracked.as_ref().map(TrackedFiles::count_gaps) > gaps;
        let is_traced = self.source.relies_on_trace() && untraced.is_none() && !has_gap;
        Err(FreezeOverrun {
            needed: boot_now().duration_since(began),
            largest: if is_traced { changes.largest } else { tally.largest },
            is_traced,
            full_walk,
            lacks_watches: self.gap == Some(WatchGap::TooManyFolders),
            untraced,
        }
        .into())
    }

    fn send(mut self, send: &mut PieceSink<'_>) -> anyhow::Result<Option<KeptIndex>> {
        // Other watches are given back before the network can hold this thread up.
        let watch = self.take_watch();
        self.source.report_placeholders();
        let index = &self.source.index;
        let mut pieces = PieceSender::new(self.source.reader.format, &self.source.tuning, send);
        pieces.send_piece(StatePiece::Changes)?;
        pieces
            .send_piece(StatePiece::Total { entries: index.count_entries(), bytes: index.count_bytes() })?;
        self.spool.replay(&mut |step| pieces.send_step(step))?;
        if let Some(tracked) = &mut self.source.tracked {
            tracked.check(index, Comparison::InTurn, &mut || pieces.keep_alive())?;
        }
        let CopySource { mut index, chain, walk_number, reader, .. } = self.source;
        let takes_patches = chain.is_some();
        let chain = SentManifest::send(chain, &mut index, reader.format, &mut pieces)?;
        pieces.finish()?;
        Ok(chain.filter(|_| takes_patches).map(|chain| KeptIndex { index, chain, walk_number, watch }))
    }
}

/// Waits until every further change gets a later time than `time`. If the clock was set back, it never does, and the
/// check after the thaw errs on the side of a second freeze.
fn await_tick_after(time: FileTime) {
    for _ in 0..MAX_TICK_MS {
        if earliest_next_time() > time {
            return;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// An empty folder for `state.snapshot` to fill. It is removed when this value is dropped.
pub struct SnapshotFolder<'a> {
    parent: &'a OpenFolder,
    path: PathBuf,
    /// The volumes that have data, which the command therefore has to write.
    used_volumes: Vec<OsString>,
    state_has_bytes: bool,
    /// What is sent of the snapshot.
    pub choice: TreeChoice,
}

/// Makes a folder with the owner and mode of `model`.
fn create_like(model: &OpenFolder, parent: &OpenFolder, name: &OsStr) -> anyhow::Result<OpenFolder> {
    let model = model.stat()?;
    let made = parent.create_folder(name, model.st_mode & 0o3777 | 0o700)?;
    let own = made.stat()?;
    if own.st_uid != model.st_uid || (own.st_uid == 0 && own.st_gid != model.st_gid) {
        made.set_owner(model.st_uid, model.st_gid)?;
    }
    Ok(made)
}

impl<'a> SnapshotFolder<'a> {
    /// Makes the folder in `parent`, with the owner and mode of the state folder. Each snapshot has its own `number`,
    /// because a command in a container may outlive its timeout, and must not write into the next one.
    pub fn create(parent: &'a OpenFolder, state: &OpenFolder, number: u64) -> anyhow::Result<Self> {
        parent.remove_all(SNAPSHOT_FOLDER)?;
        let name = format!("{number:x}");
        create_like(state, &create_like(state, parent, SNAPSHOT_FOLDER.as_ref())?, name.as_ref())?;
        Ok(Self {
            parent,
            path: Path::new(SNAPSHOT_FOLDER).join(name),
            used_volumes: Vec::new(),
            state_has_bytes: has_bytes(state),
            choice: TreeChoice::default(),
        })
    }

    /// Adds an empty folder for each volume in the state folder, with that volume's owner and mode.
    pub fn add_volumes(&mut self, state: &OpenFolder) -> anyhow::Result<()> {
        let root = self.parent.open_below(&self.path)?;
        for name in state.read_names()? {
            if name == LOST_AND_FOUND || file_type(&state.stat_entry(&name)?) != FileType::Directory {
                continue;
            }
            let volume = state.open_folder(&name)?;
            create_like(&volume, &root, &name)?;
            if volume.read_names()?.iter().any(|entry| entry != SNAPSHOT_FOLDER) {
                self.used_volumes.push(name);
            }
        }
        // The container's user owns the volumes, but not the two folders above them.
        root.set_mode(0o755)?;
        Ok(self.parent.open_folder(SNAPSHOT_FOLDER)?.set_mode(0o755)?)
    }

    /// The folder's path within its parent.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Sends what the command has written, in one pass.
    pub fn send(
        &self,
        reader: &StateReader<'_>,
        manifest: &[u8],
        send: impl FnMut(StatePiece) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let root = self.parent.open_below(&self.path).context("state.snapshot left no folder")?;
        // A command that writes to the wrong place would otherwise replace a good copy with an empty one.
        ensure!(!root.read_names()?.is_empty(), "state.snapshot wrote nothing to $QUORATE_SNAPSHOT_DIR");
        for name in &self.used_volumes {
            ensure!(
                root.open_folder(name)
                    .and_then(|volume| volume.read_names())
                    .is_ok_and(|names| !names.is_empty()),
                "state.snapshot wrote nothing to $QUORATE_SNAPSHOT_DIR/{}, although that volume has data",
                name.display()
            );
        }
        // A dump that fails inside a pipe leaves an empty file, and the shell reports success.
        ensure!(
            !self.state_has_bytes || has_bytes(&root),
            "state.snapshot wrote only empty files to $QUORATE_SNAPSHOT_DIR"
        );
        // Each snapshot has new files, so stamps would be of no use.
        let options = PassOptions { purpose: WalkPurpose::HashesOnly, ..PassOptions::new(manifest, true) };
        reader.send_folder(Some(&root), options.with_choice(&self.choice), send)
    }
}

impl Drop for SnapshotFolder<'_> {
    fn drop(&mut self) {
        let _removed_by_the_next_snapshot = self.parent.remove_all(SNAPSHOT_FOLDER);
    }
}
