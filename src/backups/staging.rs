//! Writes the copy that restic stores as a backup: the state folder and the project's own folders, at one moment.
//!
//! Small data are copied whole. Otherwise, the files that a draft has already (`drafts`) become placeholders, which take
//! no room. restic gets the draft as the parent, and takes the contents of a file from there if its size and time match.
//!
//! # Safety
//!
//! A placeholder holds zeros, so the kernel forbids restic to open one. If restic tries, the snapshot lacks that entry,
//! and no cluster ever restores such a snapshot (`catalog`). That holds even if this node dies at once.
//!
//! A copied file must be read. If it has the size and time of its version in the draft, its time is raised by a nanosecond.

use std::fs::File;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, anyhow};
use quorate_copies::bookings::{RoomBooking, find_booked};
use quorate_copies::room::measure_room;
use quorate_copies::stored_files::{DraftContents, TreeScan};
use quorate_copies::tree_choice::{LiveTree, QuietFiles, QuietFilesChanged};
use quorate_copies::tuning::CALM_SECONDS;
use quorate_host::beneath::{OpenFolder, file_type};
use quorate_host::confinement::ReadBarrier;
use quorate_host::file_modes::OWNER_ONLY;
use quorate_host::lock::lock;
use quorate_model::ids::InstanceId;
use quorate_model::moment::DataMoment;
use quorate_model::room::DiskAmount;
use quorate_model::spec::DataBackupPolicy;
use rustix::fs::FileType;

use crate::BackupNode;
use crate::catalog::BackupCatalog;
use crate::drafts::check_host;
use crate::node::FreezeWitness;
use crate::own_folders::check_nested_mounts;
use crate::own_folders_missing::check_missing_folder;
use crate::restic::{DraftParent, Restic};
use crate::tree_copying::{TreeCopying, choose_folder_tree, choose_state_tree};

/// To copy this much is quicker than to make a draft.
const SMALL_BYTES: u64 = 64 << 20;
/// A new draft is made once it saves more than one part in so many of the data.
const DRAFT_GAIN_PARTS: u64 = 50;
/// How often a backup plans anew because the files have changed meanwhile.
const MAX_ROUNDS: u32 = 3;
/// The temporary files of restic on a tight disk.
const PACK_BYTES: u64 = 12 << 20;
const VIEW: &str = "view";

/// A copy that is ready for restic.
pub(crate) struct StagedBackup {
    pub(crate) bytes: u64,
    pub(crate) moment: DataMoment,
    pub(crate) parent: Option<DraftParent>,
}

pub(crate) struct BackupStaging<'a> {
    pub(crate) node: &'a dyn BackupNode,
    pub(crate) id: &'a InstanceId,
    pub(crate) policy: &'a DataBackupPolicy,
    pub(crate) restic: &'a Restic<'a>,
    pub(crate) catalog: &'a BackupCatalog,
    /// The empty folder that gets the copy.
    pub(crate) copy: &'a OpenFolder,
    pub(crate) path: &'a Path,
    pub(crate) witness: Option<&'a dyn FreezeWitness>,
}

impl BackupStaging<'_> {
    pub(crate) fn stage(&self) -> anyhow::Result<StagedBackup> {
        let mut draft = self.restic.find_draft(&self.id.slot, self.catalog);
        // Large files that change just before the freeze would prolong it, so only the last round reads them.
        for _ in 1..MAX_ROUNDS {
            match self.stage_once(&mut draft, SMALL_BYTES) {
                Err(error) if error.is::<QuietFilesChanged>() => {}
                staged => return staged,
            }
            self.copy.read_names()?.iter().try_for_each(|name| self.copy.remove_all(name))?;
        }
        self.stage_once(&mut draft, u64::MAX)
    }

    fn stage_once(&self, draft: &mut Option<DraftContents>, most_spare: u64) -> anyhow::Result<StagedBackup> {
        let mut trees = self.list_trees()?;
        let state = self.node.state();
        let capture =
            state.services.get(&self.id.slot.service).and_then(|record| record.spec.state.capture());
        if trees.len() == 1 && self.witness.is_none() && capture.is_some_and(|(_, command)| command.is_some())
        {
            self.restic.abandon_draft(&self.id.slot);
            return self.copy_trees(&trees, None);
        }
        let mut scan = TreeScan::of_trees(&trees)?;
        let is_small = scan.count_bytes() <= SMALL_BYTES.min(self.measure_free() / 2);
        let obstacle = if is_small { None } else { check_host(self.path).err() };
        if is_small || obstacle.is_some() {
            self.restic.abandon_draft(&self.id.slot);
            *draft = None;
        } else {
            scan = self.renew_draft(&trees, scan, draft)?;
        }
        let booked = self.node.book_room(self.path, scan.measure_copy(draft.as_ref()));
        let booking = booked.with_context(|| match obstacle {
            Some(obstacle) => format!("all files have to be copied first, because {obstacle:#}"),
            None if scan.has_unreliable_times() => {
                "all files have to be copied first, unless they are on ext4, XFS, Btrfs or F2FS".to_owned()
            }
            None => "the files that are changing have to be copied first".to_owned(),
        })?;
        let Some(draft) = draft.as_ref() else { return self.copy_trees(&trees, Some(booking)) };
        // What the freeze reads lies on the disk twice for a moment.
        let quiet =
            Arc::new(Mutex::new(scan.into_quiet_files(draft, most_spare.min(self.measure_free() / 2))));
        for tree in &mut trees {
            tree.choice.quiet = Some(quiet.clone());
        }
        let staged = self.copy_trees(&trees, Some(booking))?;
        let barrier = self.separate_files(draft, &lock(&quiet))?;
        Ok(StagedBackup { parent: Some(DraftParent { snapshot: draft.snapshot.clone(), barrier }), ..staged })
    }

    /// The state folder comes first.
    fn list_trees(&self) -> anyhow::Result<Vec<LiveTree<'_>>> {
        let mut trees = vec![choose_state_tree(self.node, self.id, &self.policy.exclude)];
        let state = self.node.state();
        check_nested_mounts(&state, &self.id.slot)?;
        for folder in state.list_backed_up_folders(&self.id.slot) {
            match choose_folder_tree(&state, &self.id.slot, &folder)? {
                Some(tree) => trees.push(tree),
                None => check_missing_folder(self.node, &self.id.slot, (self.restic, self.catalog), &folder)?,
            }
        }
        Ok(trees)
    }

    /// The bytes that can be booked without erasing anything.
    fn measure_free(&self) -> u64 {
        measure_room(self.node.layout(), self.path, DiskAmount::default())
            .most()
            .minus(find_booked(self.path))
            .bytes
    }

    /// Makes a draft if that pays, and more while the rest does not fit. Returns a current scan.
    fn renew_draft(
        &self,
        trees: &[LiveTree<'_>],
        mut scan: TreeScan,
        draft: &mut Option<DraftContents>,
    ) -> anyhow::Result<TreeScan> {
        // A draft must not keep deleted files in the repository for longer than the backups do.
        let is_old = draft.as_ref().is_some_and(|draft| {
            self.catalog.next_number().saturating_sub(draft.number) >= u64::from(self.policy.keep)
        });
        let worthwhile = SMALL_BYTES.max(scan.count_bytes() / DRAFT_GAIN_PARTS).min(self.measure_free() / 4);
        let mut is_due = is_old || scan.measure_gain(draft.as_ref()) > worthwhile;
        for _ in 0..MAX_ROUNDS {
            if !is_due {
                if scan.measure_copy(draft.as_ref()).bytes <= self.measure_free() {
                    break;
                }
                // Only time tells a file that has just been written from one that is busy.
                std::thread::sleep(Duration::from_secs(CALM_SECONDS.unsigned_abs() + 1));
                scan = TreeScan::of_trees(trees)?;
                if scan.measure_gain(draft.as_ref()) == 0 {
                    break;
                }
            }
            let packs = DiskAmount { bytes: PACK_BYTES.min(scan.measure_gain(draft.as_ref())), inodes: 0 };
            let _booking = self.node.book_room(self.path, packs)?;
            self.copy.create_folder(VIEW, OWNER_ONLY)?;
            let view = self.path.join(VIEW).canonicalize()?;
            let earlier = draft.take();
            *draft =
                Some(self.restic.make_draft((&self.id.slot, self.catalog), &view, trees, &scan, earlier)?);
            self.copy.remove_all(VIEW)?;
            scan = TreeScan::of_trees(trees)?;
            is_due = false;
        }
        Ok(scan)
    }

    fn copy_trees(
        &self,
        trees: &[LiveTree<'_>],
        booking: Option<RoomBooking>,
    ) -> anyhow::Result<StagedBackup> {
        let Self { node, id, copy, path, witness, .. } = *self;
        let copying = TreeCopying { node, id, copy, path, witness, is_background: false };
        let (bytes, moment) = copying.copy_trees(trees, booking.as_ref(), &|| Ok(()))?;
        Ok(StagedBackup { bytes, moment, parent: None })
    }

    /// Sees to it that restic reads every copied file, and no placeholder.
    fn separate_files(&self, draft: &DraftContents, quiet: &QuietFiles) -> anyhow::Result<ReadBarrier> {
        let barrier = ReadBarrier::around(self.path)?;
        let mut is_settled = false;
        while !is_settled {
            is_settled = true;
            self.copy.visit_tree(|folder, place, stat| {
                if file_type(stat) == FileType::RegularFile && !quiet.placeholders.contains(place) {
                    let file = folder.open_file(place.file_name().unwrap_or_default())?;
                    barrier.allow(&file)?;
                    if stat.st_size > 0 && draft.has_lookalike(place, stat) {
                        raise_time(&file)?;
                        // Under another of its names, the file may match the draft now.
                        is_settled = false;
                    }
                }
                Ok(())
            })?;
        }
        Ok(barrier)
    }
}

/// Raises the time of modification by the least that the file system can store.
fn raise_time(file: &File) -> anyhow::Result<()> {
    let before = file.metadata()?.modified()?;
    for step in [Duration::from_nanos(1), Duration::from_secs(1)] {
        file.set_modified(before.checked_add(step).unwrap_or(before))?;
        if file.metadata()?.modified()? > before {
            return Ok(());
        }
    }
    Err(anyhow!("the time of a copied file cannot be set"))
}
