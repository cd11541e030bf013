//! Tests the log store and the snapshots with openraft's own suite, and with damaged files.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use quorate_host::ports::{SnapshotJob, StateMachine};

use super::codec::IdentityV1;
use super::snapshots::SnapshotFiles;
use super::types::TypeConfig;
use crate::state_machine::StateMachineAdapter;
use crate::storage::log_backend::{JournalPosition, LogBackend, LogChange, RaftStorageError, StoredValue};
use crate::storage::log_store;
use crate::storage::log_store::LogStore;
use crate::storage::sled_backend::SledBackend;
use crate::storage::sled_db::SledDb;
use crate::storage::sled_tree::SledTree;

/// A state machine that keeps every proposal.
#[derive(Default)]
struct Journal(Vec<Vec<u8>>);

impl StateMachine for Journal {
    fn apply(&mut self, _revision: u64, proposals: &[Bytes]) -> Vec<Bytes> {
        self.0.extend(proposals.iter().map(|proposal| proposal.to_vec()));
        proposals.to_vec()
    }

    fn take_snapshot(&self) -> SnapshotJob {
        let all = self.0.clone();
        Box::new(move || Ok(postcard::to_vec(&all)?))
    }

    fn restore_snapshot(&mut self, _revision: u64, bytes: &[u8]) -> anyhow::Result<()> {
        self.0 = postcard::from_bytes(bytes)?;
        Ok(())
    }
}

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachineAdapter, tempfile::TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, StateMachineAdapter), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let disk = Arc::new(SledBackend::open(dir.path()).unwrap());
        let (store, _thread) = log_store::open(disk, dir.path(), &identity(1)).unwrap();
        let files = SnapshotFiles::open(&dir.path().join("snapshots")).unwrap();
        let machine = StateMachineAdapter::new(Box::<Journal>::default(), files, Arc::new(AtomicU64::new(0)));
        Ok((dir, store, machine))
    }
}

fn identity(node: u64) -> IdentityV1 {
    IdentityV1 { cluster: "alpha".to_owned(), node }
}

#[test]
fn log_store_passes_the_library_suite() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(Suite::test_all(Builder)).unwrap();
}

fn record(index: u64, size: usize) -> Bytes {
    (0..size).map(|at| (at as u64 ^ index) as u8).collect()
}

fn fill(dir: &std::path::Path, entries: std::ops::Range<u64>, size: usize) {
    let disk = SledBackend::open(dir).unwrap();
    for index in entries {
        disk.write_changes(&[LogChange::Put(index, record(index, size))], true).unwrap();
    }
}

#[test]
fn large_records_come_back_whole_and_no_file_stays_unsynced() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 0..30, 700_000);
    let disk = SledBackend::open(dir.path()).unwrap();
    let back = disk.read_records(0, 29, usize::MAX).unwrap();
    assert_eq!(back.len(), 30);
    assert!(back.iter().zip(0..).all(|(got, index)| *got == record(index, 700_000)));
    let blobs = std::fs::read_dir(dir.path().join("log/blobs")).unwrap().count();
    assert_eq!(blobs, 0, "sled does not sync what it keeps outside of its log file");
}

#[test]
fn a_read_stops_at_its_limit_but_gives_at_least_one_record() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 0..4, 10_000);
    let disk = SledBackend::open(dir.path()).unwrap();
    assert_eq!(disk.read_records(0, 3, 25_000).unwrap().len(), 2);
    assert_eq!(disk.read_records(2, 3, 1).unwrap(), vec![record(2, 10_000)]);
}

#[test]
fn truncation_and_purge_survive_a_reopen() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 0..10, 100);
    {
        let disk = SledBackend::open(dir.path()).unwrap();
        let purge = [LogChange::Purge(2), LogChange::Set(StoredValue::Purged, Bytes::from_static(b"p"))];
        disk.write_changes(&purge, false).unwrap();
        disk.write_changes(&[LogChange::Truncate(7), LogChange::Put(7, record(77, 50))], true).unwrap();
    }
    let disk = SledBackend::open(dir.path()).unwrap();
    assert_eq!(disk.read_stored().unwrap().range, Some((3, 7)));
    assert_eq!(disk.read_records(7, 7, usize::MAX).unwrap(), vec![record(77, 50)]);
}

#[test]
fn a_store_that_was_closed_can_be_opened_at_once() {
    let dir = tempfile::tempdir().unwrap();
    for index in 0..50 {
        fill(dir.path(), index..index + 1, 5_000);
    }
    assert_eq!(SledBackend::open(dir.path()).unwrap().read_stored().unwrap().range, Some((0, 49)));
}

/// Copies the files as a crash would leave them now. No records may be moving to the tree at that moment.
fn crashed(dir: &std::path::Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    std::fs::create_dir(copy.path().join("log")).unwrap();
    for folder in ["", "log"] {
        for entry in std::fs::read_dir(dir.join(folder)).unwrap() {
            let from = entry.unwrap();
            if from.file_type().unwrap().is_file() {
                std::fs::copy(from.path(), copy.path().join(folder).join(from.file_name())).unwrap();
            }
        }
    }
    copy
}

#[test]
fn what_was_synced_is_there_after_a_crash_though_the_tree_never_got_it() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 0..5, 100);
    let disk = SledBackend::open(dir.path()).unwrap();
    disk.write_changes(
        &[LogChange::Put(5, record(5, 20_000)), LogChange::Set(StoredValue::Vote, Bytes::from_static(b"v"))],
        true,
    )
    .unwrap();
    disk.write_changes(&[LogChange::Truncate(4), LogChange::Put(4, record(44, 50))], true).unwrap();
    disk.write_changes(&[LogChange::Put(5, record(55, 50))], false).unwrap();
    disk.write_changes(&[LogChange::Put(6, record(66, 50))], true).unwrap();
    for _ in 0..2 {
        // A crash during the move to the tree only causes the records to be moved again.
        let copy = crashed(dir.path());
        for _ in 0..2 {
            let again = SledBackend::open(copy.path()).unwrap();
            let held = again.read_stored().unwrap();
            assert_eq!((held.range, held.values[&StoredValue::Vote].as_ref()), (Some((0, 6)), &b"v"[..]));
            let wanted = [record(3, 100), record(44, 50), record(55, 50), record(66, 50)];
            assert_eq!(again.read_records(3, 6, usize::MAX).unwrap(), wanted);
        }
    }
}

#[test]
fn a_journal_that_lost_a_synced_record_is_refused_and_one_half_written_is_cut_off() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SledBackend::open(dir.path()).unwrap();
    disk.write_changes(&[LogChange::Put(0, record(0, 100))], true).unwrap();
    let synced = crashed(dir.path());
    disk.write_changes(&[LogChange::Put(1, record(1, 100))], false).unwrap();
    // The last non-zero byte belongs to the newest record.
    let tear = |dir: &std::path::Path| {
        for name in ["journal.0", "journal.1"] {
            let mut bytes = std::fs::read(dir.join(name)).unwrap();
            let last = bytes.iter().rposition(|byte| *byte != 0).unwrap();
            if last > 64 {
                bytes[last] ^= 1;
                std::fs::write(dir.join(name), bytes).unwrap();
            }
        }
    };
    let unsynced = crashed(dir.path());
    tear(unsynced.path());
    assert_eq!(SledBackend::open(unsynced.path()).unwrap().read_stored().unwrap().range, Some((0, 0)));
    tear(synced.path());
    let error = SledBackend::open(synced.path()).err().unwrap().to_string();
    assert!(error.contains("log entry 0 was synced but the log ends before 0"), "{error}");
}

#[test]
fn reads_are_whole_while_the_journal_is_moved_again_and_again() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SledBackend::open(dir.path()).unwrap();
    let size = 30_000;
    let count = 400;
    for index in 0..count {
        disk.write_changes(&[LogChange::Put(index, record(index, size))], index % 3 == 0).unwrap();
        if index % 50 == 49 {
            let cut = [LogChange::Truncate(index - 2), LogChange::Put(index - 2, record(7, size))];
            disk.write_changes(&cut, true).unwrap();
            assert_eq!(disk.read_records(index - 2, index, usize::MAX).unwrap(), [record(7, size)]);
            let back = [(index - 2, index - 2), (index - 1, index - 1), (index, index)];
            let back: Vec<LogChange> = back.map(|(at, of)| LogChange::Put(at, record(of, size))).to_vec();
            disk.write_changes(&[vec![LogChange::Truncate(index - 2)], back].concat(), true).unwrap();
        }
        let from = index.saturating_sub(60);
        let read = disk.read_records(from, index, usize::MAX).unwrap();
        assert!(read.iter().enumerate().all(|(at, got)| *got == record(from + at as u64, size)));
        assert_eq!(read.len() as u64, index - from + 1);
    }
    drop(disk);
    let disk = SledBackend::open(dir.path()).unwrap();
    assert_eq!(disk.read_stored().unwrap().range, Some((0, count - 1)));
    assert_eq!(disk.read_records(0, count, size * 3).unwrap().len(), 3);
}

/// Changes the tree without the store's knowledge.
fn tamper(dir: &std::path::Path, change: impl FnOnce(&sled::Db)) {
    let db = SledDb::open(&dir.join("log")).unwrap();
    let changed = db.call("change the log", |db| {
        change(db);
        db.flush()
    });
    changed.unwrap();
}

fn key(index: u64) -> Vec<u8> {
    let mut key = vec![b'l'];
    key.extend_from_slice(&index.to_be_bytes());
    key.extend_from_slice(&0u16.to_be_bytes());
    key
}

fn flip(db: &sled::Db, index: u64) {
    let mut value = db.get(key(index)).unwrap().unwrap().to_vec();
    let at = value.len() - 1;
    value[at] ^= 1;
    db.insert(key(index), value).unwrap();
}

#[test]
fn a_damaged_record_that_was_synced_is_an_error_that_names_it() {
    for index in [4, 9] {
        let dir = tempfile::tempdir().unwrap();
        fill(dir.path(), 0..10, 100);
        tamper(dir.path(), |db| flip(db, index));
        let error = SledBackend::open(dir.path()).err().unwrap();
        let said = error.to_string();
        assert!(matches!(error, RaftStorageError::Corrupt { .. }), "{said}");
        assert!(said.contains(&format!("log entry {index} is damaged")), "{said}");
    }
}

#[test]
fn a_missing_record_is_an_error_that_names_it() {
    for (gone, said) in
        [(5, "log entry 5 is missing"), (0, "log entry 0 is missing"), (9, "log entry 9 was synced")]
    {
        let dir = tempfile::tempdir().unwrap();
        fill(dir.path(), 0..10, 100);
        tamper(dir.path(), |db| drop(db.remove(key(gone)).unwrap()));
        let error = SledBackend::open(dir.path()).err().unwrap().to_string();
        assert!(error.contains(said), "{error}");
    }
}

#[test]
fn a_torn_end_that_was_never_synced_is_cut_off() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 0..10, 100);
    {
        let disk = SledBackend::open(dir.path()).unwrap();
        disk.write_changes(
            &[LogChange::Put(10, record(10, 100)), LogChange::Put(11, record(11, 100))],
            false,
        )
        .unwrap();
    }
    tamper(dir.path(), |db| flip(db, 11));
    let disk = SledBackend::open(dir.path()).unwrap();
    assert_eq!(disk.read_stored().unwrap().range, Some((0, 10)));
    assert_eq!(disk.read_stored().unwrap().last_record, Some(record(10, 100)));
}

#[test]
fn a_log_file_that_lost_its_synced_end_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 0..3, 100);
    let early = std::fs::read(dir.path().join("log/db")).unwrap();
    fill(dir.path(), 3..200, 5_000);
    for entry in std::fs::read_dir(dir.path().join("log")).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().unwrap().to_string_lossy().starts_with("snap.") {
            std::fs::remove_file(path).unwrap();
        }
    }
    std::fs::write(dir.path().join("log/db"), early).unwrap();
    let error = SledBackend::open(dir.path()).err().unwrap().to_string();
    assert!(error.contains("the disk lost data"), "{error}");
}

#[test]
fn a_folder_in_use_or_of_another_cluster_or_node_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(SledBackend::open(dir.path()).unwrap());
    let second = SledBackend::open(dir.path()).err().unwrap();
    assert!(matches!(second, RaftStorageError::Locked { .. }), "{second}");

    let (store, thread) = log_store::open(disk.clone(), dir.path(), &identity(1)).unwrap();
    drop(store);
    thread.join();
    let other = log_store::open(disk.clone(), dir.path(), &identity(2)).err().unwrap();
    assert!(matches!(other, RaftStorageError::Foreign { .. }), "{other}");
    let foreign = IdentityV1 { cluster: "beta".to_owned(), node: 1 };
    let other = log_store::open(disk.clone(), dir.path(), &foreign).err().unwrap().to_string();
    assert!(other.contains("node 1 of cluster alpha"), "{other}");
    assert!(log_store::open(disk, dir.path(), &identity(1)).is_ok());
}

#[test]
fn a_damaged_snapshot_is_an_error_and_an_interrupted_one_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let files = SnapshotFiles::open(dir.path()).unwrap();
    let meta = super::types::SnapshotMeta {
        last_log_id: Some(super::types::LogId::new_term_index(2, 17)),
        ..Default::default()
    };
    files.save(&meta, b"state").unwrap();
    assert_eq!(files.load_newest().unwrap(), Some((meta, Bytes::from_static(b"state"))));

    std::fs::write(dir.path().join("x.snapshot.tmp"), b"half").unwrap();
    let files = SnapshotFiles::open(dir.path()).unwrap();
    let path = dir.path().join("00000000000000000017.snapshot");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    let mut bytes = std::fs::read(&path).unwrap();
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let error = files.load_newest().unwrap_err().to_string();
    assert!(error.contains("00000000000000000017.snapshot: the snapshot is damaged"), "{error}");
}

fn snapshot_at(index: u64) -> super::types::SnapshotMeta {
    let last_log_id = Some(super::types::LogId::new_term_index(4, index));
    super::types::SnapshotMeta { last_log_id, ..Default::default() }
}

#[test]
fn a_slow_snapshot_does_not_remove_a_newer_one_and_a_missing_one_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let files = SnapshotFiles::open(dir.path()).unwrap();
    files.save(&snapshot_at(508), b"from the leader").unwrap();
    files.save(&snapshot_at(105), b"own").unwrap();
    assert_eq!(files.load_newest().unwrap().unwrap().0, snapshot_at(508));
    std::thread::scope(|scope| {
        for first in [500, 500, 505] {
            let files = &files;
            scope.spawn(move || {
                for index in first..first + 10 {
                    files.save(&snapshot_at(index), b"state").unwrap();
                    assert!(
                        files.load_newest().unwrap().unwrap().0.last_log_id.unwrap().index >= index.max(508)
                    );
                }
            });
        }
    });
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    files.check_covers(Some(514)).unwrap();
    let error = files.check_covers(Some(515)).unwrap_err().to_string();
    assert!(error.contains("up to entry 515 is missing") && error.contains("snapshot restore"), "{error}");
}

fn vote(term: &'static str) -> LogChange {
    LogChange::Set(StoredValue::Vote, Bytes::from_static(term.as_bytes()))
}

/// A power loss can keep a later page of the first record in a reused file, and lose the first page.
#[test]
fn a_half_overwritten_journal_brings_back_no_vote_even_if_an_older_release_wrote_it() {
    for is_older_release in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let open = |dir: &std::path::Path| SledBackend::open_with_segments(dir, 16 * 1024).unwrap();
        let disk = open(dir.path());
        let put = |index| LogChange::Put(index, record(index, 9_000));
        for change in [vote("term 1"), put(0), vote("term 3"), put(1), put(2), put(3)] {
            disk.write_changes(&[change], true).unwrap();
        }
        disk.read_stored().unwrap();
        let copy = crashed(dir.path());
        for name in ["journal.0", "journal.1"] {
            let mut bytes = std::fs::read(copy.path().join(name)).unwrap();
            if bytes.windows(6).any(|window| window == b"term 1") {
                bytes[4_096..8_192].fill(7);
                std::fs::write(copy.path().join(name), bytes).unwrap();
            }
        }
        if is_older_release {
            tamper(copy.path(), |db| drop(db.remove("moved").unwrap().unwrap()));
            let mark = std::fs::read(copy.path().join("mark")).unwrap();
            std::fs::write(copy.path().join("mark"), &mark[..24]).unwrap();
        }
        let stored = open(copy.path()).read_stored().unwrap();
        assert_eq!(
            (stored.values[&StoredValue::Vote].as_ref(), stored.range),
            (&b"term 3"[..], Some((0, 3)))
        );
    }
}

#[test]
fn an_intact_record_that_was_replaced_and_came_back_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 0..5, 100);
    let mut replaced = None;
    tamper(dir.path(), |db| replaced = db.get(key(4)).unwrap());
    let replacement = [LogChange::Truncate(4), LogChange::Put(4, record(44, 50))];
    SledBackend::open(dir.path()).unwrap().write_changes(&replacement, true).unwrap();
    tamper(dir.path(), |db| drop(db.insert(key(4), replaced.unwrap()).unwrap()));
    for _ in 0..2 {
        let error = SledBackend::open(dir.path()).err().unwrap().to_string();
        assert!(error.contains("log/db: it holds other entries than were written"), "{error}");
    }
}

#[test]
fn a_rebuild_that_was_interrupted_between_its_renames_leaves_the_old_log_in_use() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("raft");
    for (name, entries) in [("raft.before-epoch-9", 2), ("raft.before-epoch-10", 5), ("raft.new", 1)] {
        fill(&root.path().join(name), 0..entries, 10);
    }
    let draft = SnapshotFiles::open(&root.path().join("raft.new/snapshots")).unwrap();
    draft.save(&snapshot_at(5), b"state").unwrap();
    crate::log_folder::check_log_exists(&dir).unwrap();
    assert_eq!(SledBackend::open(&dir).unwrap().read_stored().unwrap().range, Some((0, 4)));
    // This draft comes from a rebuild that was interrupted before its renames.
    fill(&root.path().join("raft.new"), 0..1, 10);
    let draft = SnapshotFiles::open(&root.path().join("raft.new/snapshots")).unwrap();
    draft.save(&snapshot_at(5), b"state").unwrap();
    crate::log_folder::check_log_exists(&dir).unwrap();
    // The draft is gone, so a log that is removed later is not replaced by an older one.
    std::fs::remove_dir_all(&dir).unwrap();
    let error = crate::log_folder::check_log_exists(&dir).unwrap_err().to_string();
    assert!(error.contains("raft/log/db: the file is missing or empty"), "{error}");
}

/// sled frees a replaced page only during later batches, so an oversized batch leaves all its pages in memory.
#[test]
fn moving_small_records_into_the_tree_for_long_keeps_no_more_than_a_little_memory() {
    let dir = tempfile::tempdir().unwrap();
    let tree = SledTree::open(dir.path()).unwrap();
    let resident = || quorate_host::system::resident_kib(std::process::id()).unwrap() / 1024;
    let part = |number: u64| -> Vec<LogChange> {
        (number * 4_000..(number + 1) * 4_000)
            .map(|index| LogChange::Put(index, record(index, 200)))
            .collect()
    };
    let anywhere = JournalPosition::default();
    tree.write_changes(&part(0), anywhere, anywhere).unwrap();
    let before = resident();
    (1..6).for_each(|number| tree.write_changes(&part(number), anywhere, anywhere).unwrap());
    let after = resident();
    assert!(after < before + 32, "from {before} to {after} MiB");
}
