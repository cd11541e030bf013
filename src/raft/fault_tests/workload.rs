//! Uses the store as Raft does, and keeps a model of the data that must survive a fault: every vote, entry, truncation
//! and snapshot that the store has acknowledged.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;

use super::draws::Draws;
use super::layer;
use crate::snapshots::SnapshotFiles;
use crate::storage::log_backend::{LogBackend, LogChange, RaftStorageError, StoredValue};
use crate::storage::sled_backend::SledBackend;
use crate::types::{LogId, SnapshotMeta};

/// Small journal files, so that a few writes fill one and move it to the tree.
const SEGMENT_BYTES: u64 = 3 * 4_096;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Log {
    entries: BTreeMap<u64, Bytes>,
    vote: Option<Bytes>,
    purged: Option<u64>,
}

impl Log {
    fn apply(&mut self, change: &LogChange) {
        match change {
            LogChange::Put(index, record) => drop(self.entries.insert(*index, record.clone())),
            LogChange::Truncate(from) => drop(self.entries.split_off(from)),
            LogChange::Purge(upto) => {
                self.entries = self.entries.split_off(&(upto + 1));
                self.purged = Some(*upto);
            }
            LogChange::Set(StoredValue::Vote, vote) => self.vote = Some(vote.clone()),
            LogChange::Set(..) => {}
        }
    }

    fn start(&self) -> u64 {
        self.purged.map_or(0, |purged| purged + 1)
    }

    fn end(&self) -> u64 {
        self.entries.last_key_value().map_or(self.start(), |(last, _)| last + 1)
    }

    fn describe(&self) -> String {
        format!("entries {}..{} and vote {:?}", self.start(), self.end(), self.vote)
    }
}

/// An open store, with the contents that it had at the start.
pub struct Store {
    backend: SledBackend,
    snapshots: SnapshotFiles,
    log: Log,
    snapshot: Option<u64>,
}

fn snapshot_body(index: u64) -> Vec<u8> {
    index.to_le_bytes().repeat(600)
}

impl Store {
    /// Opens the store as a node does, and reads all of it.
    pub fn open(dir: &Path) -> Result<Self, RaftStorageError> {
        let backend = SledBackend::open_with_segments(dir, SEGMENT_BYTES)?;
        let mut stored = backend.read_stored()?;
        let purged = stored.values.get(&StoredValue::Purged);
        let purged = purged.map(|bytes| u64::from_le_bytes(bytes[..].try_into().unwrap()));
        let mut log =
            Log { entries: BTreeMap::new(), vote: stored.values.remove(&StoredValue::Vote), purged };
        if let Some((first, last)) = stored.range {
            log.entries = (first..).zip(backend.read_records(first, last, usize::MAX)?).collect();
        }
        let snapshots = SnapshotFiles::open(&dir.join("snapshots"))?;
        snapshots.check_covers(purged)?;
        let snapshot = snapshots.load_newest()?.map(|(meta, body)| {
            let index = meta.last_log_id.unwrap().index;
            assert!(body == snapshot_body(index), "snapshot {index} has other contents than were written");
            index
        });
        Ok(Self { backend, snapshots, log, snapshot })
    }
}

/// The contents that the store may have after a restart.
pub struct Promises {
    /// The log as of the last acknowledged write, and after each later change.
    logs: Vec<Log>,
    /// The newest acknowledged snapshot.
    snapshot: Option<u64>,
}

impl Promises {
    pub fn new() -> Self {
        Self { logs: vec![Log::default()], snapshot: None }
    }

    /// Fails unless the store has everything that it acknowledged, and nothing that was never written. A removed
    /// snapshot is no loss while the log still has its entries.
    pub fn check(&self, store: &Store, may_lack_snapshot: bool) -> Result<(), String> {
        if !self.logs.contains(&store.log) {
            return Err(format!("found {}, acknowledged {}", store.log.describe(), self.logs[0].describe()));
        }
        if store.snapshot < self.snapshot && !may_lack_snapshot {
            return Err(format!("found snapshot {:?}, acknowledged {:?}", store.snapshot, self.snapshot));
        }
        Ok(())
    }

    /// Treats the store's contents as acknowledged, because a node acts on whatever it finds at its start.
    pub fn adopt(&mut self, store: &Store) {
        *self = Self { logs: vec![store.log.clone()], snapshot: store.snapshot };
    }

    /// Makes one random write.
    pub fn write(&mut self, store: &mut Store, draws: &mut Draws) -> Result<(), RaftStorageError> {
        let start = store.log.start();
        let end = store.log.end();
        let covered = store.snapshot.map_or(0, |index| index + 1);
        let number = |number: u64| Bytes::copy_from_slice(&number.to_le_bytes());
        let purge = |upto| vec![LogChange::Purge(upto), LogChange::Set(StoredValue::Purged, number(upto))];
        let mut changes = Vec::new();
        let mut next = end;
        match draws.below(10) {
            _ if covered > end => return self.write_changes(store, &purge(covered - 1), true),
            0 | 1 => {
                let vote = LogChange::Set(StoredValue::Vote, format!("{:x}", draws.number()).into());
                return self.write_changes(store, &[vote], true);
            }
            2 | 3 if covered > start => return self.write_changes(store, &purge(covered - 1), false),
            // The snapshot may be older than the newest, or come from the leader and be ahead of the log.
            2 | 3 => return self.save_snapshot(store, (end + 1).saturating_sub(draws.below(8) as u64)),
            4 if end > covered => {
                next = covered + draws.below((end - covered) as usize) as u64;
                changes.push(LogChange::Truncate(next));
            }
            _ => {}
        }
        for index in (next..).take(draws.below(4)) {
            let words = if draws.one_in(8) { 400 + draws.below(900) } else { 1 + draws.below(40) };
            changes.push(LogChange::Put(index, draws.number().to_le_bytes().repeat(words).into()));
        }
        changes.push(LogChange::Set(StoredValue::Committed, number(covered)));
        self.write_changes(store, &changes, !draws.one_in(8))
    }

    fn write_changes(
        &mut self,
        store: &mut Store,
        changes: &[LogChange],
        durable: bool,
    ) -> Result<(), RaftStorageError> {
        for change in changes {
            store.log.apply(change);
            self.logs.push(store.log.clone());
        }
        store.backend.write_changes(changes, durable)?;
        if durable && !layer::has_crashed() {
            self.logs = vec![store.log.clone()];
        }
        Ok(())
    }

    fn save_snapshot(&mut self, store: &mut Store, index: u64) -> Result<(), RaftStorageError> {
        let meta = SnapshotMeta { last_log_id: Some(LogId::new_term_index(1, index)), ..Default::default() };
        store.snapshots.save(&meta, &snapshot_body(index))?;
        store.snapshot = store.snapshot.max(Some(index));
        if !layer::has_crashed() {
            self.snapshot = store.snapshot;
        }
        Ok(())
    }
}
