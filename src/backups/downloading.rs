//! Measures and downloads the parts of backups that a state folder needs, without filling the disk.
//!
//! restic writes into a draft, which gets its final name only after restic has verified it and it is synced.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use anyhow::{Context, ensure};
use quorate_copies::room::read_disk_space;
use quorate_host::beneath::OpenFolder;
use quorate_host::file_modes::OWNER_ONLY;
use quorate_host::layout::slot_dir_name;
use quorate_host::stack_folder::erase_volumes;
use quorate_model::ids::SlotId;
use quorate_model::room::DiskAmount;
use quorate_model::stack_volumes::find_volume_of_folder;
use quorate_state::State;
use rustix::fs::{fsync, syncfs};
use serde::Deserialize;

use crate::choosing::ChosenBackup;
use crate::gathering::move_former_backup;
use crate::restic::{Restic, require_success, transfer_time};
use crate::restic_run::{ResticCaller, run_watched};
use crate::work_folder::{STATE, count_entries};

pub(crate) const DRAFT: &str = "draft";
pub(crate) const STATE_MODE: u32 = 0o755;
const BLOCK_BYTES: u64 = 4_096;

/// The room that an entry of this length takes once it is restored.
pub(crate) fn measure_entry(length: u64) -> DiskAmount {
    DiskAmount { bytes: length.div_ceil(BLOCK_BYTES).max(1).saturating_mul(BLOCK_BYTES), inodes: 1 }
}

/// A backup does not fit beside the data that it is to replace.
#[derive(Debug)]
pub(crate) struct NoRoomForBoth {
    pub(crate) what: String,
    pub(crate) shortage: anyhow::Error,
}

impl fmt::Display for NoRoomForBoth {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {:#}", self.what, self.shortage)
    }
}

impl std::error::Error for NoRoomForBoth {}

/// A line of `restic ls --json`.
#[derive(Deserialize)]
struct SizedLine {
    path: String,
    #[serde(default)]
    size: u64,
}

/// The folders that are wanted of one backup.
struct DownloadPart<'a> {
    backup: &'a ChosenBackup<'a>,
    paths: Vec<String>,
    size: DiskAmount,
}

pub(crate) struct DownloadPlan<'a> {
    parts: Vec<DownloadPart<'a>>,
    volumes: &'a BTreeSet<String>,
}

impl<'a> DownloadPlan<'a> {
    /// Plans to fetch only these volumes, or the whole state folder if none is named.
    pub(crate) fn measure(
        slot: &SlotId,
        chosen: &'a [ChosenBackup<'a>],
        volumes: &'a BTreeSet<String>,
    ) -> anyhow::Result<Self> {
        let mut parts = Vec::new();
        for backup in chosen {
            let paths = if volumes.is_empty() || backup.slot != *slot {
                vec![format!("/{STATE}")]
            } else {
                let mut names = backup.restic.list_top_names(&backup.entry)?;
                names.retain(|name| {
                    find_volume_of_folder(name).is_some_and(|volume| volumes.contains(volume))
                });
                names.iter().map(|name| format!("/{STATE}/{name}")).collect()
            };
            if !paths.is_empty() {
                parts.push(DownloadPart { backup, size: measure_paths(backup, &paths)?, paths });
            }
        }
        Ok(Self { parts, volumes })
    }

    pub(crate) fn size(&self) -> DiskAmount {
        self.parts.iter().fold(DiskAmount::default(), |sum, part| sum.plus(part.size))
    }

    /// Has restic fetch and authenticate every byte, without storing any.
    pub(crate) fn read_through(&self) -> anyhow::Result<()> {
        for part in &self.parts {
            let ChosenBackup { restic, entry, .. } = part.backup;
            for path in &part.paths {
                restic.read_path(&entry.snapshot, path, part.size.bytes)?;
            }
        }
        Ok(())
    }

    /// Makes `folder` anew, with the state folder in it.
    pub(crate) fn download(&self, state: &State, slot: &SlotId, folder: &Path) -> anyhow::Result<()> {
        build_folder(folder, |draft| self.fill_draft(state, slot, draft, &folder.join(DRAFT)))
    }

    /// Makes the state folder in an empty draft, which is at `path`.
    pub(crate) fn fill_draft(
        &self,
        state: &State,
        slot: &SlotId,
        draft: &OpenFolder,
        path: &Path,
    ) -> anyhow::Result<()> {
        match &self.parts[..] {
            [only] if only.backup.slot == *slot => only.restore_into(draft, path).map(drop),
            former => {
                let target = draft.create_folder(STATE, STATE_MODE)?;
                for part in former {
                    let name = slot_dir_name(&part.backup.slot);
                    let source =
                        part.restore_into(&draft.create_folder(&name, OWNER_ONLY)?, &path.join(&name))?;
                    move_former_backup(state, (slot, &target), (&part.backup.slot, &source))?;
                }
                Ok(erase_volumes(&target, |volume| {
                    !self.volumes.is_empty() && !self.volumes.contains(volume)
                })?)
            }
        }
    }
}

impl DownloadPart<'_> {
    /// Returns the state folder that restic has written into `parent`.
    fn restore_into(&self, parent: &OpenFolder, path: &Path) -> anyhow::Result<OpenFolder> {
        let ChosenBackup { restic, entry, .. } = self.backup;
        let mut arguments =
            vec!["restore", "--quiet", "--no-lock", "--verify", "--target", ".", entry.snapshot.as_str()];
        arguments.extend(self.paths.iter().flat_map(|path| ["--include", path.as_str()]));
        restic.run_download(&arguments, path, self.size.bytes)?;
        let count = count_entries(parent)?;
        ensure!(
            count >= self.size.inodes,
            "restic has restored only {count} of {} entries",
            self.size.inodes
        );
        parent.open_folder(STATE).context("the snapshot has no state folder")
    }
}

impl Restic<'_> {
    /// Fetches and authenticates a file or folder of a snapshot, without storing it.
    pub(crate) fn read_path(&self, snapshot: &str, path: &str, bytes: u64) -> anyhow::Result<()> {
        let command = self.build_command(&["dump", "--quiet", "--no-lock", snapshot, path], &self.cache);
        self.require_intact(run_watched(
            command,
            transfer_time(bytes),
            self.caller,
            &mut Vec::<u8>::clear,
            |_| false,
        )?)
    }

    /// Runs a call that writes into its working folder `path`, and stops it before that disk is full.
    pub(crate) fn run_download(&self, arguments: &[&str], path: &Path, bytes: u64) -> anyhow::Result<()> {
        // The services on this disk keep writing, so the room that was booked may be gone before the end.
        let is_full = Cell::new(false);
        let is_wanted = || {
            is_full.set(is_full.get() || !has_room_left(path));
            !is_full.get() && (self.caller.is_wanted)()
        };
        let caller = ResticCaller { is_wanted: &is_wanted, report_delay: self.caller.report_delay };
        let command = self.build_command(arguments, path);
        let output = run_watched(command, transfer_time(bytes), caller, &mut Vec::<u8>::clear, |_| false);
        ensure!(!is_full.get(), "no room: the download was stopped before it filled the disk");
        self.require_intact(output?)
    }
}

/// A download may use half of the reserve, so that one which only just fitted does not fail at its end.
pub(crate) fn has_room_left(folder: &Path) -> bool {
    read_disk_space(folder).is_ok_and(|space| {
        let DiskAmount { bytes, inodes } = space.reserve_against_copies();
        let room = space.room_above(DiskAmount { bytes: bytes / 2, inodes: inodes / 2 });
        room.bytes > 0 && room.inodes > 0
    })
}

/// The room that these folders take once they are restored. restic fills the holes of sparse files, so they count.
fn measure_paths(backup: &ChosenBackup<'_>, paths: &[String]) -> anyhow::Result<DiskAmount> {
    let ChosenBackup { restic, entry, .. } = backup;
    let mut arguments = vec!["ls", "--json", "--no-lock", "--recursive", entry.snapshot.as_str()];
    arguments.extend(paths.iter().map(String::as_str));
    let mut size = DiskAmount::default();
    let mut length = 0_u64;
    let mut add_entries = |stdout: &mut Vec<u8>| {
        let end = stdout.iter().rposition(|&byte| byte == b'\n').map_or(0, |last| last + 1);
        for line in stdout[..end].split(|&byte| byte == b'\n') {
            if let Ok(line) = serde_json::from_slice::<SizedLine>(line)
                && paths.iter().any(|path| Path::new(&line.path).starts_with(path))
            {
                size = size.plus(measure_entry(line.size));
                length = length.saturating_add(line.size);
            }
        }
        stdout.drain(..end);
    };
    let limit = transfer_time(entry.backup.bytes);
    let command = restic.build_command(&arguments, &restic.cache);
    require_success(run_watched(command, limit, restic.caller, &mut add_entries, |_| false)?)?;
    ensure!(size.inodes > 0, "the snapshot {} cannot be read, or has no state folder", entry.backup.id);
    // The list has a file once for each of its names, while `restic stats` counts it once.
    if length > entry.backup.bytes {
        let output = require_success(restic.run(
            &["stats", "--json", "--no-lock", &entry.snapshot],
            &restic.cache,
            limit,
        )?)?;
        let stats = serde_json::from_str::<serde_json::Value>(&output.stdout).unwrap_or_default();
        let total = stats["total_size"].as_u64().filter(|total| *total > 0).unwrap_or(length);
        size.bytes -= length.saturating_sub(total);
    }
    Ok(size)
}

/// Has `write` make a state folder in a draft, and moves that into `folder` once it is whole.
pub(crate) fn build_folder(
    folder: &Path,
    write: impl FnOnce(&OpenFolder) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (root, name) = folder.parent().zip(folder.file_name()).context("the download has no name")?;
    let root = OpenFolder::open(root)?;
    root.remove_all(name)?;
    let parent = root.create_folder(name, OWNER_ONLY)?;
    let draft = parent.create_folder(DRAFT, OWNER_ONLY)?;
    if let Err(error) = write(&draft) {
        // The part must not take up the disk until the next attempt.
        let _else_removed_by_the_next_attempt = root.remove_all(name);
        return Err(error);
    }
    syncfs(&draft)?;
    draft.rename(STATE, &parent, STATE)?;
    Ok(fsync(&parent)?)
}
