//! The log store. Writing a group takes one write-ahead log record and one sync of preallocated blocks. A background
//! thread moves the accumulated changes into the tree, many groups per sync. Independent of Raft's types.
//!
//! No acknowledged write is lost silently:
//!
//! - A write-ahead log file is reused only after the tree has durably stored its changes.
//! - After a crash, `open` replays what the tree lacks of the write-ahead log, and clears the log only afterwards.
//! - If the disk loses synced data, the log ends before the sync marker and `open` fails. The marker is raised without
//!   its own sync, so after a power loss it may not cover the newest writes.
//! - After a failed write, sync or move to the tree, all later writes fail too. A later sync could succeed without the
//!   data of the failed one, and acknowledge records behind a hole.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use bytes::Bytes;
use quorate_host::lock::lock;

use crate::storage::journal_replay::{encode_changes, replay_journal};
use crate::storage::log_backend::{JournalPosition, LogBackend, LogChange, RaftStorageError, StoredLog};
use crate::storage::memtable::MemTable;
use crate::storage::sled_tree::SledTree;
use crate::storage::sync_marker::{SyncMarker, SyncMarkerFile};
use crate::storage::write_ahead_log::{SEGMENT_BYTES, WriteAheadLog};

/// A [`LogBackend`] in a directory: the tree, the write-ahead log in front of it, and the sync marker.
pub struct SledBackend {
    shared: Arc<SledShared>,
    writer: Mutex<EntryWriter>,
    mover: Option<JoinHandle<()>>,
}

struct SledShared {
    dir: PathBuf,
    tree: SledTree,
    mover_state: Mutex<MoverState>,
    /// Notified when a part was moved.
    moved: Condvar,
}

struct MoverState {
    mem_table: MemTable,
    /// The first error of the writer or of the mover thread.
    failed: Option<RaftStorageError>,
}

struct EntryWriter {
    wal: WriteAheadLog,
    marker_file: SyncMarkerFile,
    /// The marker as stored in the file.
    synced: SyncMarker,
    /// The marker as it will be after the next sync.
    latest: SyncMarker,
    /// Parts to be moved. Dropping this sender stops the mover thread.
    mover_queue: Option<Sender<Part>>,
}

/// A generation of the write-ahead log, and all its changes.
type Part = (u64, Vec<LogChange>);

impl SledBackend {
    /// Opens or creates the store in `dir`. Moves the contents of the write-ahead log into the tree, truncates a torn
    /// tail that was never acknowledged, and fails on any other corruption.
    pub fn open(dir: &Path) -> Result<Self, RaftStorageError> {
        Self::open_with_segments(dir, SEGMENT_BYTES)
    }

    /// Like [`Self::open`], with write-ahead log files of this size. A store must always be opened with the same size.
    pub fn open_with_segments(dir: &Path, segment_bytes: u64) -> Result<Self, RaftStorageError> {
        let failed = |action| move |error: io::Error| RaftStorageError::from_io(dir, action, &error);
        let tree = SledTree::open(dir)?;
        let (marker_file, marker) =
            SyncMarkerFile::open(&dir.join("mark")).map_err(failed("open the mark"))?;
        let (mut wal, segments) =
            WriteAheadLog::open(dir, segment_bytes).map_err(failed("open the journal"))?;
        let synced_end = replay_journal(dir, &tree, segments, &marker_file, marker)?;
        wal.skip_past(tree.position().generation);
        // Clearing takes two generations. The tree is written first, so that it never needs what was cleared.
        let position = JournalPosition::start_of(wal.generation() + 2);
        tree.write_changes(&[], position, position)?;
        wal.clear(&encode_changes(&[])).map_err(failed("write the journal"))?;
        let marker = SyncMarker { synced_end, vote_count: tree.count_votes(), position: Some(position) };
        marker_file.write_marker(marker, true).map_err(failed("write the mark"))?;
        let mover_state = Mutex::new(MoverState { mem_table: MemTable::new(), failed: None });
        let shared = Arc::new(SledShared { dir: dir.to_owned(), tree, mover_state, moved: Condvar::new() });
        let (parts, inbox) = channel();
        let thread_shared = shared.clone();
        let mover = std::thread::Builder::new()
            .name("raft-move".to_owned())
            .spawn(move || thread_shared.move_parts(&inbox))
            .map_err(failed("start a thread"))?;
        let writer =
            EntryWriter { wal, marker_file, synced: marker, latest: marker, mover_queue: Some(parts) };
        Ok(Self { shared, writer: Mutex::new(writer), mover: Some(mover) })
    }

    /// Records a failed write, so that no later one is acknowledged.
    fn stop_writing(&self, action: &'static str, error: &io::Error) -> RaftStorageError {
        let error = RaftStorageError::from_io(&self.shared.dir, action, error);
        self.shared.lock_mover_state().failed.get_or_insert(error).clone()
    }

    fn lock_writer(&self) -> MutexGuard<'_, EntryWriter> {
        lock(&self.writer)
    }

    /// Switches to the other write-ahead log file, once the tree contains everything in that file.
    fn switch_file(&self, writer: &mut EntryWriter) -> Result<(), RaftStorageError> {
        // Sync the changes before moving them. A crash could otherwise leave only some of them in the tree, with no
        // complete copy to replay.
        writer.wal.sync().map_err(|error| self.stop_writing("sync the journal", &error))?;
        let mut state = self.shared.wait_until_moved()?;
        let Some(part) = state.mem_table.start_part() else { return Ok(()) };
        drop(state);
        let part = (writer.wal.generation(), part);
        writer.wal.switch_file();
        writer.latest.position = Some(JournalPosition::start_of(writer.wal.generation()));
        if writer.mover_queue.as_ref().is_some_and(|parts| parts.send(part).is_ok()) {
            return Ok(());
        }
        Err(self.stop_writing("write the log", &io::Error::other("its thread has stopped")))
    }

    /// Waits until every change is in the tree.
    fn flush_to_tree(&self) -> Result<(), RaftStorageError> {
        self.switch_file(&mut self.lock_writer())?;
        self.shared.wait_until_moved().map(drop)
    }
}

impl SledShared {
    fn lock_mover_state(&self) -> MutexGuard<'_, MoverState> {
        lock(&self.mover_state)
    }

    /// Waits until every part except the one being written is in the tree.
    fn wait_until_moved(&self) -> Result<MutexGuard<'_, MoverState>, RaftStorageError> {
        let mut state = self.lock_mover_state();
        while state.mem_table.parts_to_move() > 0 && state.failed.is_none() {
            state = self.moved.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        match &state.failed {
            None => Ok(state),
            Some(error) => Err(error.clone()),
        }
    }

    /// Moves parts into the tree until there are no more, or one cannot be moved.
    fn move_parts(&self, parts: &Receiver<Part>) {
        for (generation, changes) in parts {
            let [from, to] = [generation, generation + 1].map(JournalPosition::start_of);
            let written = self.tree.write_changes(&changes, from, to);
            let mut state = self.lock_mover_state();
            match written {
                Ok(()) => state.mem_table.drop_oldest_part(),
                Err(error) => {
                    tracing::error!(%error, "the journal cannot be moved into the log");
                    state.failed.get_or_insert(error);
                }
            }
            let failed = state.failed.is_some();
            drop(state);
            self.moved.notify_all();
            if failed {
                return;
            }
        }
    }
}

impl LogBackend for SledBackend {
    fn read_stored(&self) -> Result<StoredLog, RaftStorageError> {
        self.flush_to_tree()?;
        self.shared.tree.read_stored()
    }

    fn write_changes(&self, changes: &[LogChange], durable: bool) -> Result<(), RaftStorageError> {
        let mut writer = self.lock_writer();
        if writer.wal.is_full() {
            self.switch_file(&mut writer)?;
        }
        if let Some(error) = self.shared.lock_mover_state().failed.clone() {
            return Err(error);
        }
        let writer = &mut *writer;
        let (latest, lowest) = writer.latest.after_changes(changes);
        if lowest < writer.synced.synced_end {
            writer.synced.synced_end = lowest;
            let set = writer.marker_file.write_marker(writer.synced, true);
            set.map_err(|error| self.stop_writing("write the mark", &error))?;
        }
        writer
            .wal
            .append(&encode_changes(changes))
            .map_err(|error| self.stop_writing("write the journal", &error))?;
        self.shared.lock_mover_state().mem_table.add_changes(changes);
        writer.latest = latest;
        if durable {
            writer.wal.sync().map_err(|error| self.stop_writing("sync the journal", &error))?;
            writer.synced = latest;
            let set = writer.marker_file.write_marker(latest, false);
            set.map_err(|error| self.stop_writing("write the mark", &error))?;
        }
        Ok(())
    }

    fn read_records(&self, first: u64, last: u64, limit: usize) -> Result<Vec<Bytes>, RaftStorageError> {
        let (below, newest) = {
            let state = self.shared.lock_mover_state();
            (state.mem_table.lowest_index(), state.mem_table.records_in(first..=last))
        };
        let mut records = Vec::new();
        if first < below {
            records = self.shared.tree.read_records(first, last.min(below - 1), limit)?;
            let wanted = last.min(below - 1).saturating_sub(first) + 1;
            if (records.len() as u64) < wanted {
                // The limit was reached, or the log begins later.
                return Ok(records);
            }
        }
        let mut size: usize = records.iter().map(Bytes::len).sum();
        for record in newest {
            size += record.len();
            if !records.is_empty() && size > limit {
                break;
            }
            records.push(record);
        }
        Ok(records)
    }
}

impl Drop for SledBackend {
    /// Flushes everything to the tree, so that the next startup has nothing to replay.
    fn drop(&mut self) {
        let flushed = self.flush_to_tree();
        let writer = self.writer.get_mut().unwrap_or_else(PoisonError::into_inner);
        if flushed.is_ok()
            && let Err(error) = writer.wal.clear(&encode_changes(&[]))
        {
            tracing::debug!(%error, "the journal is moved again by the next start");
        }
        writer.mover_queue = None;
        if let Some(mover) = self.mover.take() {
            // The thread has already logged any failure.
            drop(mover.join());
        }
    }
}
