//! Raft's log on top of a [`LogBackend`]. One thread writes all queued jobs as a group with a single sync. Recent
//! entries stay in memory, so that followers are served without reading the disk.
//!
//! Raft loses committed entries if a node acknowledges data that a power loss can still erase. So appends, votes and
//! truncations are reported as complete only after their group is synced, and a failed write fails the whole group.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Instant;

use bytes::Bytes;
use futures::Stream;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::{LogState, OptionalSend};
use quorate_host::lock::lock;
use tokio::sync::oneshot;

use crate::codec::{EntryV1, IdentityV1, LogIdV1, VoteV1, WireFormat, from_log_id_v1, to_log_id_v1};
use crate::storage::log_backend::{LogBackend, LogChange, RaftStorageError, StoredValue};
use crate::storage::sync_times::SyncTimes;
use crate::types::{LogEntry, LogId, RaftVote, TypeConfig};

/// How many bytes of entries stay cached in memory after they are on disk.
const CACHE_BYTES: usize = 4 * 1024 * 1024;
/// The maximum size of one read. A read still returns at least one entry, however large.
const READ_BYTES: usize = 512 * 1024;
/// How many records are purged between two write groups.
const PURGE_STEP: u64 = 8;
/// A write group takes no further jobs once it has reached this size.
const GROUP_BYTES: usize = 1024 * 1024;

type LogReply = oneshot::Sender<io::Result<()>>;

enum LogJob {
    Append { changes: Vec<LogChange>, bytes: usize, upto: u64, done: IOFlushed<TypeConfig> },
    Change { changes: Vec<LogChange>, durable: bool, done: Option<LogReply> },
    Purge(PurgeBacklog),
}

/// A purge that is carried out in small steps, so that it never holds up appends for long.
struct PurgeBacklog {
    next: u64,
    upto: u64,
    purged: Bytes,
}

/// The log of one node. Clones share it.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<LogShared>,
    jobs: Sender<LogJob>,
}

struct LogShared {
    backend: Arc<dyn LogBackend>,
    memory: Mutex<LogMemory>,
    sync_times: Arc<SyncTimes>,
}

#[derive(Default)]
struct LogMemory {
    recent: VecDeque<(LogEntry, usize)>,
    recent_bytes: usize,
    /// The index after the last entry on disk.
    flushed: u64,
    last: Option<LogId>,
    purged: Option<LogId>,
    vote: Option<RaftVote>,
    committed: Option<LogId>,
    /// The committed position last sent to the log thread.
    queued_committed: Option<LogId>,
}

/// A handle for joining the log thread, which exits when the last [`LogStore`] is dropped.
pub struct LogThread(Option<JoinHandle<()>>);

impl LogThread {
    /// Waits until everything is written and the folder is free again.
    pub fn join(mut self) {
        if let Some(thread) = self.0.take() {
            // The thread exits by itself. A panic in it has already surfaced as failed writes.
            drop(thread.join());
        }
    }
}

/// Opens the log on `disk` for this node of this cluster, and starts its thread.
pub fn open(
    disk: Arc<dyn LogBackend>,
    dir: &std::path::Path,
    identity: &IdentityV1,
) -> Result<(LogStore, LogThread), RaftStorageError> {
    let stored = disk.read_stored()?;
    let corrupt = |what: String| RaftStorageError::Corrupt { dir: dir.to_owned(), what };
    match stored.values.get(&StoredValue::Identity) {
        None if stored.range.is_none() && stored.values.is_empty() => {
            disk.write_changes(&[LogChange::Set(StoredValue::Identity, identity.encode())], true)?;
        }
        None => return Err(corrupt("its identity is gone".to_owned())),
        Some(bytes) => {
            let found = IdentityV1::decode(bytes).map_err(|error| corrupt(error.to_string()))?;
            if &found != identity {
                let name = |id: &IdentityV1| format!("node {} of cluster {}", id.node, id.cluster);
                let found = name(&found);
                let wanted = name(identity);
                return Err(RaftStorageError::Foreign { dir: dir.to_owned(), found, wanted });
            }
        }
    }
    let read_position = |key| match stored.values.get(&key) {
        None => Ok(None),
        Some(bytes) => {
            <Option<LogIdV1>>::decode(bytes).map(from_log_id_v1).map_err(|e| corrupt(e.to_string()))
        }
    };
    let committed = read_position(StoredValue::Committed)?;
    let purged = read_position(StoredValue::Purged)?;
    let vote = stored.values.get(&StoredValue::Vote).map(|bytes| VoteV1::decode(bytes)).transpose();
    let last = stored.last_record.as_ref().map(|bytes| EntryV1::decode(bytes)).transpose();
    let last = last.map_err(|error| corrupt(error.to_string()))?.map(|entry| LogId::from(entry.id));
    let memory = LogMemory {
        flushed: stored.range.map_or(0, |(_, last)| last + 1),
        last: last.or(purged),
        purged,
        vote: vote.map_err(|error| corrupt(error.to_string()))?.map(RaftVote::from),
        committed,
        queued_committed: committed,
        ..LogMemory::default()
    };
    let shared =
        Arc::new(LogShared { backend: disk, memory: Mutex::new(memory), sync_times: Arc::default() });
    let (jobs, inbox) = channel();
    let thread_shared = shared.clone();
    let thread = std::thread::Builder::new()
        .name("raft-log".to_owned())
        .spawn(move || run_log_thread(&thread_shared, &inbox))
        .map_err(|error| RaftStorageError::from_io(dir, "start the log thread", &error))?;
    Ok((LogStore { shared, jobs }, LogThread(Some(thread))))
}

/// The log thread. It takes all queued jobs, writes them as one group and notifies their callers. Between groups, it
/// purges a few records if a purge is pending.
fn run_log_thread(shared: &LogShared, inbox: &Receiver<LogJob>) {
    let mut backlog: Option<PurgeBacklog> = None;
    loop {
        let first = match &backlog {
            None => inbox.recv().map_err(|_| TryRecvError::Disconnected),
            Some(_) => inbox.try_recv(),
        };
        match first {
            Err(TryRecvError::Disconnected) => return,
            Err(TryRecvError::Empty) => {}
            Ok(first) => {
                let mut group = WriteGroup::default();
                group.add_job(first, &mut backlog);
                while group.bytes < GROUP_BYTES
                    && let Ok(job) = inbox.try_recv()
                {
                    group.add_job(job, &mut backlog);
                }
                group.write_and_reply(shared);
            }
        }
        backlog = backlog.and_then(|backlog| backlog.purge_some(shared));
    }
}

impl PurgeBacklog {
    /// Purges the next few records and returns the remaining backlog. A failure abandons the purge, and fails the next
    /// append too.
    fn purge_some(self, shared: &LogShared) -> Option<Self> {
        let upto = self.upto.min(self.next + PURGE_STEP - 1);
        let changes = [LogChange::Purge(upto), LogChange::Set(StoredValue::Purged, self.purged.clone())];
        if let Err(error) = shared.backend.write_changes(&changes, false) {
            tracing::error!(%error, "the front of the raft log cannot be removed");
            return None;
        }
        (upto < self.upto).then(|| Self { next: upto + 1, ..self })
    }
}

#[derive(Default)]
struct WriteGroup {
    changes: Vec<LogChange>,
    bytes: usize,
    durable: bool,
    upto: u64,
    truncated_from: Option<u64>,
    append_callbacks: Vec<IOFlushed<TypeConfig>>,
    change_replies: Vec<LogReply>,
}

impl WriteGroup {
    fn add_job(&mut self, job: LogJob, backlog: &mut Option<PurgeBacklog>) {
        match job {
            LogJob::Purge(purge) => {
                let next = backlog.as_ref().map_or(purge.next, |earlier| earlier.next.min(purge.next));
                *backlog = Some(PurgeBacklog { next, ..purge });
            }
            LogJob::Append { changes, bytes, upto, done } => {
                self.changes.extend(changes);
                self.bytes += bytes;
                self.upto = upto + 1;
                self.durable = true;
                self.append_callbacks.push(done);
            }
            LogJob::Change { changes, durable, done } => {
                for change in &changes {
                    if matches!(change, LogChange::Purge(_)) {
                        // This purge removes the whole log, including the records in the backlog.
                        *backlog = None;
                    }
                    if let LogChange::Truncate(from) = change {
                        self.upto = self.upto.min(*from);
                        self.truncated_from = Some(self.truncated_from.map_or(*from, |cut| cut.min(*from)));
                    }
                }
                self.changes.extend(changes);
                self.durable |= durable;
                self.change_replies.extend(done);
            }
        }
    }

    fn write_and_reply(self, shared: &LogShared) {
        if self.changes.is_empty() {
            return;
        }
        let began = Instant::now();
        let result = shared.backend.write_changes(&self.changes, self.durable);
        if self.durable {
            shared.sync_times.record(began.elapsed().as_millis() as u64);
        }
        match &result {
            Ok(()) => shared.lock_memory().note_flushed(self.truncated_from, self.upto),
            Err(error) => tracing::error!(%error, "the raft log cannot be written"),
        }
        let outcome = || result.as_ref().map(|_| ()).map_err(|error| io::Error::other(error.to_string()));
        for done in self.append_callbacks {
            done.io_completed(outcome());
        }
        for done in self.change_replies {
            // The caller may have stopped waiting.
            drop(done.send(outcome()));
        }
    }
}

impl LogMemory {
    fn start_index(&self) -> u64 {
        self.purged.map_or(0, |id| id.index + 1)
    }

    fn end_index(&self) -> u64 {
        self.last.map_or(0, |id| id.index + 1)
    }

    /// Index of the first entry in memory; the end of the log if there is none.
    fn recent_start(&self) -> u64 {
        self.recent.front().map_or(self.end_index(), |(entry, _)| entry.log_id.index)
    }

    fn push(&mut self, entry: LogEntry, bytes: usize) {
        self.last = Some(entry.log_id);
        self.recent_bytes += bytes;
        self.recent.push_back((entry, bytes));
    }

    fn note_flushed(&mut self, cut: Option<u64>, upto: u64) {
        self.flushed = cut.map_or(self.flushed, |cut| self.flushed.min(cut)).max(upto);
        while self.recent_bytes > CACHE_BYTES
            && self.recent.front().is_some_and(|(entry, _)| entry.log_id.index < self.flushed)
        {
            self.pop_front();
        }
    }

    /// Copies entries `first..end` that are in memory, as far as `limit` allows.
    fn copy_recent(&self, first: u64, end: u64, limit: usize, bytes: &mut usize, to: &mut Vec<LogEntry>) {
        let skip = usize::try_from(first - self.recent_start()).unwrap_or(usize::MAX);
        for (entry, size) in self.recent.iter().skip(skip) {
            *bytes += size;
            if entry.log_id.index >= end || (!to.is_empty() && *bytes > limit) {
                return;
            }
            to.push(entry.clone());
        }
    }

    fn pop_front(&mut self) {
        if let Some((_, bytes)) = self.recent.pop_front() {
            self.recent_bytes -= bytes;
        }
    }

    fn truncate_after(&mut self, last: Option<LogId>) {
        let end = last.map_or(0, |id| id.index + 1);
        if end >= self.end_index() {
            return;
        }
        while self.recent.back().is_some_and(|(entry, _)| entry.log_id.index >= end) {
            if let Some((_, bytes)) = self.recent.pop_back() {
                self.recent_bytes -= bytes;
            }
        }
        self.flushed = self.flushed.min(end);
        self.last = last.max(self.purged);
    }

    fn purge_upto(&mut self, upto: LogId) {
        while self.recent.front().is_some_and(|(entry, _)| entry.log_id.index <= upto.index) {
            self.pop_front();
        }
        self.purged = self.purged.max(Some(upto));
        self.last = self.last.max(Some(upto));
    }
}

impl LogShared {
    fn lock_memory(&self) -> MutexGuard<'_, LogMemory> {
        lock(&self.memory)
    }

    /// Entries `first..end`, up to `limit` bytes but at least one if there is any.
    fn read_entries(&self, first: u64, end: u64, limit: usize) -> io::Result<Vec<LogEntry>> {
        let (mut next, end) = {
            let memory = self.lock_memory();
            (first.max(memory.start_index()), end.min(memory.end_index()))
        };
        let mut entries = Vec::new();
        let mut bytes = 0;
        while next < end {
            let on_disk_end = {
                let memory = self.lock_memory();
                if next >= memory.recent_start() {
                    memory.copy_recent(next, end, limit, &mut bytes, &mut entries);
                    return Ok(entries);
                }
                end.min(memory.recent_start())
            };
            for record in self.backend.read_records(next, on_disk_end - 1, limit)? {
                bytes += record.len();
                if !entries.is_empty() && bytes > limit {
                    return Ok(entries);
                }
                let entry = EntryV1::decode(&record).and_then(EntryV1::into_entry);
                entries.push(entry.map_err(io::Error::other)?);
            }
            match entries.last() {
                Some(last) if last.log_id.index + 1 < on_disk_end => return Ok(entries),
                _ => next = on_disk_end,
            }
        }
        Ok(entries)
    }
}

impl LogStore {
    pub fn sync_times(&self) -> Arc<SyncTimes> {
        self.shared.sync_times.clone()
    }

    /// The last index that was removed from the front of the log.
    pub fn purged_index(&self) -> Option<u64> {
        self.shared.lock_memory().purged.map(|id| id.index)
    }

    /// The index of the newest entry, even if that has been purged.
    pub fn last_index(&self) -> Option<u64> {
        self.shared.lock_memory().last.map(|id| id.index)
    }

    fn send_job(&self, job: LogJob) -> io::Result<()> {
        self.jobs.send(job).map_err(|_| io::Error::other("the log thread has stopped"))
    }

    async fn write_changes(&self, changes: Vec<LogChange>, durable: bool) -> io::Result<()> {
        let (done, outcome) = oneshot::channel();
        self.send_job(LogJob::Change { changes, durable, done: Some(done) })?;
        outcome.await.map_err(|_| io::Error::other("the log thread has stopped"))?
    }
}

/// A read-only handle on the log. It does not keep the log thread alive.
#[derive(Clone)]
pub struct LogReader(Arc<LogShared>);

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<LogEntry>> {
        let (mut first, end) = index_bounds(&range);
        let mut entries = Vec::new();
        loop {
            let batch = self.0.read_entries(first, end, READ_BYTES)?;
            match batch.last() {
                None => return Ok(entries),
                Some(last) => first = last.log_id.index + 1,
            }
            entries.extend(batch);
        }
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<LogEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (first, end) = index_bounds(&range);
        let state = (self.0.clone(), first, end, VecDeque::new());
        futures::stream::unfold(state, |(log, mut first, end, mut ready)| async move {
            if ready.is_empty() && first < end {
                match log.read_entries(first, end, READ_BYTES) {
                    Err(error) => return Some((Err(error), (log, end, end, ready))),
                    Ok(batch) => {
                        first = batch.last().map_or(end, |last| last.log_id.index + 1);
                        ready.extend(batch);
                    }
                }
            }
            let entry = ready.pop_front()?;
            Some((Ok(entry), (log, first, end, ready)))
        })
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.0.lock_memory().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        self.0.read_entries(start, end, READ_BYTES)
    }
}

fn index_bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let first = match range.start_bound() {
        Bound::Included(at) => *at,
        Bound::Excluded(at) => at.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(at) => at.saturating_add(1),
        Bound::Excluded(at) => *at,
        Bound::Unbounded => u64::MAX,
    };
    (first, end)
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let memory = self.shared.lock_memory();
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id: memory.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader(self.shared.clone())
    }

    /// openraft saves a vote again once its candidate has won. That needs no sync, because Raft only requires that the
    /// term and the candidate survive, and a restarted leader is elected again anyway.
    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        let new = VoteV1::from(vote);
        let old = self.shared.lock_memory().vote.as_ref().map(VoteV1::from);
        let has_won = new.committed && old == Some(VoteV1 { committed: false, ..new });
        self.write_changes(vec![LogChange::Set(StoredValue::Vote, new.encode())], !has_won).await?;
        self.shared.lock_memory().vote = Some(*vote);
        Ok(())
    }

    /// The value is persisted with the next append. After a crash, an older value only means that fewer entries are
    /// applied at startup, and the rest once the commit index is known again.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.shared.lock_memory().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.lock_memory().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut changes = Vec::new();
        let mut total = 0;
        let mut upto = 0;
        {
            let mut memory = self.shared.lock_memory();
            for entry in entries {
                let record: Bytes = EntryV1::from(&entry).encode();
                let bytes = record.len();
                (total, upto) = (total + bytes, entry.log_id.index);
                changes.push(LogChange::Put(entry.log_id.index, record));
                memory.push(entry, bytes);
            }
            if !changes.is_empty() && memory.committed != memory.queued_committed {
                changes.push(LogChange::Set(
                    StoredValue::Committed,
                    to_log_id_v1(memory.committed.as_ref()).encode(),
                ));
                memory.queued_committed = memory.committed;
            }
        }
        if changes.is_empty() {
            callback.io_completed(Ok(()));
            return Ok(());
        }
        self.send_job(LogJob::Append { changes, bytes: total, upto, done: callback })
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |id| id.index + 1);
        self.shared.lock_memory().truncate_after(last);
        self.write_changes(vec![LogChange::Truncate(from)], true).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let (next, end) = {
            let mut memory = self.shared.lock_memory();
            let before = (memory.start_index(), memory.end_index());
            memory.purge_upto(upto);
            before
        };
        let purged = to_log_id_v1(Some(&upto)).encode();
        if upto.index + 1 < end {
            return self.send_job(LogJob::Purge(PurgeBacklog { next, upto: upto.index, purged }));
        }
        // A snapshot covers the whole log. Purge durably now, so that the next entries do not follow a gap.
        self.write_changes(
            vec![LogChange::Purge(upto.index), LogChange::Set(StoredValue::Purged, purged)],
            true,
        )
        .await
    }
}
