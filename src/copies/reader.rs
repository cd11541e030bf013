//! Reads a state folder piece by piece for another node. The service may change the folder meanwhile, and may have put
//! anything there. Only entries that the service owns are read; a device or another account's file is an error that
//! names it.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use quorate_host::beneath::{OpenFolder, file_type, show_path};
use quorate_host::file_owners::FileOwners;
use quorate_host::system::{Account, boot_id};
use quorate_model::ids::SlotId;
use rustix::fs::{FileType, Stat};

use crate::index::IndexChange;
use crate::kept_index::{KeptIndex, KeptIndexes};
use crate::manifest::consume_manifest;
use crate::old_sender::NeedsUpgrade;
use crate::owners::IdMeaning;
use crate::pace::Pace;
use crate::piece_sender::{PieceSender, PieceSink};
use crate::protocol::{CopyFormat, StatePiece};
use crate::scope::WalkScope;
use crate::sent_manifest::SentManifest;
use crate::steps::TreeStep;
use crate::tracking::WriteTracker;
use crate::tracking::sender::{Comparison, TrackedFiles};
use crate::tree_choice::TreeChoice;
use crate::tuning::Tuning;
use crate::walk::{CopySource, WalkPurpose};

/// The most entries that a state folder may have. The sender holds a record of each in memory.
pub(crate) const MAX_ENTRIES: u64 = 1_000_000;
/// A long first pass is continued until it lacks about this much.
const SMALL_BACKLOG_BYTES: u64 = 8 << 20;

/// Reads one state folder, for a node that asked.
pub struct StateReader<'a> {
    /// The account that the state belongs to.
    pub account: &'a Account,
    /// Who may own files there.
    pub owners: &'a FileOwners,
    /// Whether other users and groups are sent by their names.
    pub ids: IdMeaning,
    /// What the other node understands.
    pub format: CopyFormat,
}

/// How a pass relates to the one before it and the one after it. By default it stands alone.
pub struct PassOptions {
    /// The manifest of the copy that the other node has. One that cannot be read counts as none.
    pub(crate) manifest: Vec<u8>,
    pub(crate) purpose: WalkPurpose,
    pub(crate) tuning: Tuning,
    pub(crate) tracker: Option<Arc<WriteTracker>>,
    /// The slot that this pass moves.
    pub(crate) moved: Option<SlotId>,
    pub(crate) choice: TreeChoice,
    /// Stands in for the manifest.
    pub(crate) kept: Option<KeptIndex>,
    pub(crate) sends_patches: bool,
    /// Is set once a file of this tree was seen to change without an event.
    pub(crate) has_missed: Arc<AtomicBool>,
}

impl PassOptions {
    /// The options of a pass that builds on the copy with this manifest.
    pub fn new(manifest: &[u8], wants_manifest: bool) -> Self {
        let purpose = if wants_manifest { WalkPurpose::BeforePass } else { WalkPurpose::Last };
        Self {
            manifest: manifest.to_vec(),
            purpose,
            tuning: Tuning::default(),
            tracker: None,
            moved: None,
            choice: TreeChoice::default(),
            kept: None,
            sends_patches: false,
            has_missed: Arc::default(),
        }
    }

    /// The options of a standby copy that builds on `kept`, or else on the manifest.
    pub fn for_standby(manifest: Vec<u8>, kept: Option<KeptIndex>, sends_patches: bool) -> Self {
        Self { manifest, kept, sends_patches, ..Self::new(&[], true) }
    }

    /// Shares with the slot's other copies whether the events of its tree have missed a change.
    pub fn with_misses_of(self, indexes: &KeptIndexes) -> Self {
        Self { has_missed: indexes.has_missed.clone(), ..self }
    }

    pub fn with_choice(self, choice: &TreeChoice) -> Self {
        Self { choice: choice.clone(), ..self }
    }

    /// Sends only the changed pages of large files, and reads only those if the disk can be traced.
    pub fn with_tracker(self, tracker: &Arc<WriteTracker>) -> Self {
        Self { tracker: Some(tracker.clone()), ..self }
    }

    /// Like [`Self::with_tracker`]. The last pass leaves a record for [`WriteTracker::compare_moves`].
    pub fn for_move(self, tracker: &Arc<WriteTracker>, slot: &SlotId) -> Self {
        Self { moved: Some(slot.clone()), ..self.with_tracker(tracker) }
    }
}

impl Default for PassOptions {
    fn default() -> Self {
        Self::new(&[], false)
    }
}

impl<'a> StateReader<'a> {
    /// A reader for a copy that stays on this host, where every id means what it meant.
    pub fn for_this_host(account: &'a Account, owners: &'a FileOwners) -> Self {
        Self { account, owners, ids: IdMeaning::Numbers, format: CopyFormat::Steps }
    }

    /// Sends a folder. A folder that does not exist is sent as an empty one.
    pub fn send_folder(
        &self,
        root: Option<&OpenFolder>,
        options: PassOptions,
        mut send: impl FnMut(StatePiece) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let Some(root) = root else {
            let mut pieces = PieceSender::new(self.format, &options.tuning, &mut send);
            pieces.send_piece(StatePiece::Total { entries: 0, bytes: 0 })?;
            return pieces.finish();
        };
        self.send_pass(root, options, |_, _| None, &mut send).map(|source| source.report_placeholders())
    }

    /// Sends one pass, and returns what a further one needs. `prepare` is told the number of entries before the walk,
    /// and may limit it to a scope.
    pub(crate) fn send_pass(
        &self,
        root: &OpenFolder,
        options: PassOptions,
        prepare: impl FnOnce(&mut CopySource<'_>, u64) -> Option<WalkScope>,
        send: &mut PieceSink<'_>,
    ) -> anyhow::Result<CopySource<'_>> {
        let PassOptions { manifest, purpose, tuning, tracker, moved, choice, kept, sends_patches, .. } =
            options;
        let (earlier, chain, walk_number) = match kept {
            Some(kept) => (Some(kept.index), Some(kept.chain), kept.walk_number),
            // Without a boot id no stamp counts as proof, and every file is read.
            None => (consume_manifest(manifest.into(), boot_id().ok().as_ref(), self.format), None, 0),
        };
        let mut pieces = PieceSender::new(self.format, &tuning, send);
        if earlier.is_some() {
            pieces.send_piece(StatePiece::Changes)?;
        }
        let (entries, bytes) = match &earlier {
            // The service is down during this pass, so the size that the last one found has to do.
            Some(index) if purpose == WalkPurpose::Last => {
                (index.count_entries().min(MAX_ENTRIES), index.count_bytes())
            }
            // Measuring would cost more than the copy. The second pass tells the new size.
            Some(index) if chain.is_some() && index.count_entries() >= tuning.keep_watch_from_entries => {
                (index.count_entries(), index.count_bytes())
            }
            Some(_) | None => self.measure_folder(root, &choice, &mut pieces)?,
        };
        pieces.send_piece(StatePiece::Total { entries, bytes })?;
        let mut source = CopySource::new(self, earlier.unwrap_or_default(), tuning);
        source.choice = choice;
        source.walk_number = walk_number;
        source.index.changes = chain.is_some().then(Vec::new);
        let scope = prepare(&mut source, entries);
        // Releases without steps take only one walk in a pass.
        let tracker = tracker.filter(|_| self.format == CopyFormat::Steps);
        source.tracked = tracker.map(|tracker| TrackedFiles::new(tracker, tuning));
        let began = Instant::now();
        // A move does not rest, because a drain or a shutdown waits for it.
        let mut pace =
            matches!(purpose, WalkPurpose::BeforeFreeze | WalkPurpose::HashesOnly).then(Pace::begin);
        source.walk(root, purpose, scope, &mut |step| {
            let count = if let TreeStep::Bytes(bytes) = &step { bytes.len() } else { 0 };
            let sent_at = Instant::now();
            pieces.send_step(step)?;
            if let Some(pace) = &mut pace {
                pace.rest_after_sending(count, sent_at);
            }
            Ok(())
        })?;
        if purpose != WalkPurpose::Last
            && source.relies_on_trace()
            && began.elapsed() >= tuning.catch_up_after
        {
            // Each round adds to a standby's journal, so one that gains little is the last.
            let is_done = |sent: u64, before: u64| sent < SMALL_BACKLOG_BYTES || sent > before / 4 * 3;
            source.catch_up(root, purpose, is_done, &mut |step| pieces.send_step(step))?;
        }
        if let Some(slot) = &moved
            && let Some(tracked) = source.tracked.as_mut().filter(|tracked| tracked.relies_on_trace())
        {
            tracked.check(&source.index, Comparison::None, &mut || pieces.keep_alive())?;
            if purpose == WalkPurpose::Last && tracked.record_move(slot, &source.index).is_err() {
                // A full disk is a reason to move. Without a record, the comparison cannot be left for later.
                tracked.check(&source.index, Comparison::All, &mut || pieces.keep_alive())?;
            }
        }
        if purpose != WalkPurpose::Last {
            // The stamps of new traced files are left out. If the freeze fails, the next attempt then compares them in full.
            let tracked = source.tracked.iter().filter(|_| purpose == WalkPurpose::BeforeFreeze);
            let index = &mut source.index;
            let mut stamps = Vec::new();
            for leaf in tracked.flat_map(TrackedFiles::list_new_leaves) {
                stamps.push((leaf, index.leaves[leaf].stamp.take()));
                index.note_change(IndexChange::Leaf(leaf));
            }
            source.chain =
                SentManifest::send(chain, index, self.format, &mut pieces)?.filter(|_| sends_patches);
            index.changes = source.chain.is_some().then(Vec::new);
            for (leaf, stamp) in stamps {
                index.leaves[leaf].stamp = stamp;
                index.note_change(IndexChange::Leaf(leaf));
            }
        }
        pieces.finish()?;
        Ok(source)
    }

    /// Counts the entries and the bytes of all files. Fails at an entry that cannot be copied, before anything is sent.
    fn measure_folder(
        &self,
        root: &OpenFolder,
        choice: &TreeChoice,
        pieces: &mut PieceSender<'_, '_>,
    ) -> anyhow::Result<(u64, u64)> {
        let mut entries = 0;
        let mut bytes = 0_u64;
        let mut linked = HashSet::new();
        choice.visit_tree(root, |_, path, stat| {
            self.check_entry(stat).with_context(|| format!("cannot copy {}", show_path(path)))?;
            entries += u64::from(!self.leaves_out(stat));
            ensure!(entries <= MAX_ENTRIES, "the state folder has more than {MAX_ENTRIES} entries");
            if file_type(stat) == FileType::RegularFile
                && (stat.st_nlink == 1 || linked.insert((stat.st_dev, stat.st_ino)))
            {
                bytes = bytes.saturating_add(stat.st_size.cast_unsigned());
            }
            pieces.keep_alive()
        })?;
        Ok((entries, bytes))
    }

    /// Earlier releases know no sockets. A socket holds nothing, and the program that listens on it creates it again.
    pub(crate) fn leaves_out(&self, stat: &Stat) -> bool {
        self.format != CopyFormat::Steps && file_type(stat) == FileType::Socket
    }

    /// Fails if the service cannot have created this entry, or if the other node could not keep its names together.
    pub(crate) fn check_entry(&self, stat: &Stat) -> anyhow::Result<()> {
        let kind = file_type(stat);
        let has_contents = match kind {
            FileType::RegularFile | FileType::Directory | FileType::Fifo => true,
            FileType::Symlink | FileType::Socket => false,
            // Its number may mean another disk on another host.
            FileType::CharacterDevice | FileType::BlockDevice | FileType::Unknown => {
                bail!(
                    "it is a device, which is never copied to another node; remove it from the state folder"
                )
            }
        };
        // The service could otherwise link to a file that it may not read, and have the node read it.
        if has_contents && self.owners.portable_user(stat.st_uid).is_none() {
            let name = &self.account.name;
            bail!(
                "it belongs to account {}, not to {name}: give it to {name}, or move it elsewhere",
                stat.st_uid
            );
        }
        if self.format != CopyFormat::Steps
            && stat.st_nlink > 1
            && matches!(kind, FileType::Symlink | FileType::Fifo)
        {
            bail!(NeedsUpgrade { lost: "the hard links to it" });
        }
        Ok(())
    }
}
