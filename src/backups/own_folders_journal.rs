//! What a node remembers about the restores of one stack's own folders. It lies in the data directory, because nothing
//! beside the folders can be trusted to say what root moves where.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use anyhow::Context;
use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::beneath::unless_gone;
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::layout::{DataLayout, parse_slot_dir_name, slot_dir_name};
use quorate_model::data_backup::BackupId;
use quorate_model::ids::{SlotId, Token};
use quorate_model::own_folders::{FolderReplacement, OwnFolder};
use quorate_state::State;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use crate::own_folders::OwnPlace;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FolderHistory {
    /// Generations mean nothing in another cluster.
    cluster: String,
    pub(crate) plan: Option<FolderRestorePlan>,
    /// Oldest first.
    pub(crate) swaps: Vec<FolderSwap>,
    /// For each path, the last generation that was prepared with it on this node.
    pub(crate) last_used: BTreeMap<String, Token>,
    /// The paths whose files were erased for the coming restore.
    pub(crate) emptied: BTreeSet<String>,
}

/// The folders that the coming restore replaces.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FolderRestorePlan {
    pub(crate) backup: BackupId,
    pub(crate) snapshot: String,
    pub(crate) downloads: Vec<FolderDownload>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FolderDownload {
    pub(crate) folder: OwnFolder,
    /// The folder's path without links, as it was checked.
    pub(crate) resolved: String,
    /// See [`OwnPlace::holder`].
    pub(crate) holder: Option<PathBuf>,
    /// The entry of the holder that has the download once it is whole.
    pub(crate) incoming: String,
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
    /// True if the folder has data that may be replaced only if the backup has them too.
    pub(crate) is_in_doubt: bool,
}

impl FolderDownload {
    pub(crate) fn reopen(&self) -> anyhow::Result<OwnPlace> {
        OwnPlace::reopen(&self.resolved, self.holder.as_deref())
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct FolderSwap {
    pub(crate) folder: OwnFolder,
    pub(crate) resolved: String,
    /// See [`OwnPlace::holder`].
    pub(crate) holder: Option<PathBuf>,
    pub(crate) replacement: FolderReplacement,
    /// The entry of the holder that has the new content, under the folder's own name.
    pub(crate) incoming: String,
    /// The entry that gets the old content. `None` if the folder did not exist.
    pub(crate) aside: Option<String>,
    pub(crate) phase: FolderSwapPhase,
    pub(crate) fate: ReplacedFate,
    /// The paths in the old content that its backups have left out.
    pub(crate) excluded: Vec<String>,
}

impl FolderSwap {
    pub(crate) fn reopen(&self) -> anyhow::Result<OwnPlace> {
        OwnPlace::reopen(&self.resolved, self.holder.as_deref())
    }
}

/// What becomes of the content that a swap has put aside.
#[derive(Serialize, Deserialize)]
pub(crate) enum ReplacedFate {
    /// The stack has never run on it, so it is not the cluster's to erase.
    Kept,
    /// It goes with the state folders of its time, which have this name.
    WithVolumes {
        dir: String,
    },
    Erasing,
    Erased,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FolderSwapPhase {
    Vacating,
    Filling,
    Done,
}

/// A history that no other thread can open meanwhile.
pub(crate) struct FolderJournal {
    pub(crate) history: FolderHistory,
    path: PathBuf,
    _lock: File,
}

fn journal_root(layout: &DataLayout) -> PathBuf {
    layout.root().join("own-folders")
}

impl FolderJournal {
    /// The holder that this folder would have in the data directory.
    pub(crate) fn name_holder(&self, folder: &OwnFolder) -> PathBuf {
        self.path.with_extension("").join(&folder.name)
    }

    pub(crate) fn list_slots(layout: &DataLayout) -> Vec<SlotId> {
        let entries = fs::read_dir(journal_root(layout)).into_iter().flatten().flatten();
        entries
            .filter_map(|entry| parse_slot_dir_name(entry.file_name().to_str()?.strip_suffix(".json")?))
            .collect()
    }

    pub(crate) fn open(layout: &DataLayout, state: &State, slot: &SlotId) -> anyhow::Result<Self> {
        Self::lock(layout, state, slot, FlockOperation::LockExclusive)
    }

    /// Fails while another thread has it open.
    pub(crate) fn try_open(layout: &DataLayout, state: &State, slot: &SlotId) -> anyhow::Result<Self> {
        Self::lock(layout, state, slot, FlockOperation::NonBlockingLockExclusive)
    }

    fn lock(layout: &DataLayout, state: &State, slot: &SlotId, how: FlockOperation) -> anyhow::Result<Self> {
        let root = journal_root(layout);
        if !root.try_exists()? {
            make_folder(&root, OWNER_ONLY)?;
            File::open(layout.root())?.sync_all()?;
        }
        let name = slot_dir_name(slot);
        let lock = File::options().append(true).create(true).open(root.join(format!("{name}.lock")))?;
        flock(&lock, how)?;
        let path = root.join(format!("{name}.json"));
        let stored =
            unless_gone(fs::read(&path))?.map(|bytes| serde_json::from_slice::<FolderHistory>(&bytes));
        let stored = stored.transpose().with_context(|| format!("cannot read {}", path.display()))?;
        let cluster = state.cluster.id.to_string();
        let history = match stored {
            Some(history) if history.cluster == cluster => history,
            Some(_) | None => FolderHistory { cluster, ..FolderHistory::default() },
        };
        Ok(Self { history, path, _lock: lock })
    }

    pub(crate) fn save(&self) -> io::Result<()> {
        replace_file(&self.path, &serde_json::to_vec(&self.history)?, Durability::Synced)
    }
}

impl FolderHistory {
    pub(crate) fn has_swapped_for(&self, generation: Token) -> bool {
        self.swaps.iter().any(|swap| swap.replacement.generation == generation)
    }

    pub(crate) fn is_swapping(&self) -> bool {
        self.swaps.iter().any(|swap| swap.phase != FolderSwapPhase::Done)
    }
}
