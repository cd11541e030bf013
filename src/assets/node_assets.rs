//! The node's store of chunks, and the bookkeeping of the tasks that fetch and unpack them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use quorate_host::layout::{DataLayout, parse_slot_dir_name};
use quorate_model::asset::Digest;
use quorate_model::ids::SlotId;
use tokio::sync::Notify;

use crate::chunk_store::ChunkStore;

/// A slot, the run digest of its spec, and the index of one of its configurations.
pub type FileKey = (SlotId, u64, usize);

/// This node's chunk store, and the state shared by the tasks that fetch chunks and place files for instances.
pub struct NodeAssets {
    pub store: ChunkStore,
    pub sent_bytes: AtomicU64,
    /// The error of the last failed fetch, stored under a chunk that the fetch left missing.
    pub troubles: Mutex<BTreeMap<Digest, String>>,
    /// Held for one round of a fetch, so that two fetches of the same chunks share the work.
    pub fetch_turn: tokio::sync::Mutex<()>,
    pub found_damage: Notify,
    /// The slots whose files are being worked on.
    pub busy_slots: Mutex<BTreeSet<SlotId>>,
    pub slots_with_files: Mutex<BTreeSet<SlotId>>,
    /// The last text of each rendered file that passed its check. It may hold secrets, and is never stored.
    pub last_files: Mutex<BTreeMap<FileKey, Arc<[u8]>>>,
}

impl NodeAssets {
    pub fn new(data_dir: &Path) -> Self {
        let unpacked =
            std::fs::read_dir(DataLayout::new(data_dir).unpacked_root()).into_iter().flatten().flatten();
        Self {
            store: ChunkStore::new(data_dir.join("chunks")),
            sent_bytes: AtomicU64::new(0),
            troubles: Mutex::default(),
            fetch_turn: tokio::sync::Mutex::default(),
            found_damage: Notify::new(),
            busy_slots: Mutex::default(),
            last_files: Mutex::default(),
            slots_with_files: Mutex::new(
                unpacked.filter_map(|entry| parse_slot_dir_name(entry.file_name().to_str()?)).collect(),
            ),
        }
    }
}
