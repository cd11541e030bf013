//! Writes operators' actions to the node's audit file as the log is applied. The log is the authoritative record,
//! committed before anything happens. This file is a readable copy, plus the calls that this node denied. Gaps are
//! marked.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Context;
use quorate_host::lock::lock;
use quorate_host::system;
use quorate_model::ids::Revision;
use quorate_state::AuditRecord;
use serde_json::{Value, json};

use crate::recovery::audit_log::{AUDIT_FILE, append_lines, format_line, lock_audit_file, parse_records};

/// The most lines that can wait for a slow disk.
const MAX_WAITING: usize = 10_000;
/// Beyond this size the file is rotated, which replaces the previous rotated file.
const MAX_FILE_BYTES: u64 = 64 * 1024 * 1024;
/// How much of the end of the file is read for its newest lines.
const TAIL_BYTES: u64 = 1024 * 1024;
/// How long to wait before lines that could not be written are tried again.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The same denial is recorded at most once in this interval.
const DENIAL_INTERVAL: Duration = Duration::from_secs(60);

/// A handle for writing to the audit file. Clones share the file.
#[derive(Clone)]
pub(crate) struct AuditTrail {
    lines: SyncSender<Value>,
    denials: Arc<Mutex<BTreeMap<(String, String), Instant>>>,
    written: Revision,
}

impl AuditTrail {
    /// Opens the audit file of this data directory, and continues after its last revision.
    pub(crate) fn open(root: &Path) -> Self {
        let path = root.join(AUDIT_FILE);
        let newest = read_newest_records(&path).unwrap_or_default();
        let revision = |record: &Value| record["revision"].as_u64();
        let written = Revision(newest.iter().rev().find_map(revision).unwrap_or(0));
        let (lines, waiting) = sync_channel(MAX_WAITING);
        let writer = std::thread::Builder::new().name("audit".to_owned());
        if let Err(error) = writer.spawn(move || write_lines(&path, &waiting)) {
            tracing::error!(%error, "no audit trail is written here");
        }
        Self { lines, denials: Arc::default(), written }
    }

    /// Records the actions of one log entry. Skips entries that were recorded before a restart.
    pub(crate) fn record_entry(&self, records: &[AuditRecord]) {
        for record in records.iter().filter(|record| record.revision > self.written) {
            self.push(json!(record));
        }
    }

    /// Records that a range of entries is missing, because a snapshot from the leader replaced them.
    pub(crate) fn record_gap(&self, after: Revision, until: Revision) {
        let what = format!("entries {} to {until} came as a snapshot; other nodes have them", after.0 + 1);
        self.push(json!({ "revision": until, "at": system::wall_now(), "gap": what }));
    }

    pub(crate) fn record_denial(&self, holder: &str, path: &str, why: &str) {
        {
            let mut denials = lock(&self.denials);
            denials.retain(|_, at| at.elapsed() < DENIAL_INTERVAL);
            if denials.len() >= MAX_WAITING || denials.contains_key(&(holder.to_owned(), path.to_owned())) {
                return;
            }
            denials.insert((holder.to_owned(), path.to_owned()), Instant::now());
        }
        self.push(json!({ "at": system::wall_now(), "by": holder, "what": path, "denied": why }));
    }

    fn push(&self, line: Value) {
        // Drop the line rather than wait: applying the log must not block on this file.
        if self.lines.try_send(line).is_err() {
            tracing::warn!("the audit file lacks a line: its disk is full or too slow");
        }
    }
}

fn write_lines(path: &Path, waiting: &Receiver<Value>) {
    while let Ok(first) = waiting.recv() {
        let lines: String =
            [first].into_iter().chain(waiting.try_iter()).map(|line| format_line(&line)).collect();
        // The lines are kept until the disk has room again. Later ones wait in the channel.
        let mut has_failed = false;
        while let Err(error) = rotate_file(path, MAX_FILE_BYTES).and_then(|()| append_lines(path, &lines)) {
            if !std::mem::replace(&mut has_failed, true) {
                tracing::error!(%error, "the audit file {} cannot be written", path.display());
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }
}

fn rotate_file(path: &Path, max_bytes: u64) -> std::io::Result<()> {
    let _in_use = lock_audit_file();
    if fs::metadata(path).is_ok_and(|about| about.len() > max_bytes) {
        fs::rename(path, older_file(path))?;
    }
    Ok(())
}

fn older_file(path: &Path) -> PathBuf {
    path.with_extension("jsonl.1")
}

/// The newest lines, oldest first.
pub(crate) fn read_newest(root: &Path, limit: usize) -> anyhow::Result<Vec<String>> {
    let lines = read_newest_records(&root.join(AUDIT_FILE))?;
    Ok(lines[lines.len().saturating_sub(limit)..].iter().map(Value::to_string).collect())
}

/// Returns consecutive records up to the newest, which may begin in the rotated file.
fn read_newest_records(path: &Path) -> anyhow::Result<Vec<Value>> {
    let older_path = older_file(path);
    // One lock covers both reads, because a rotation between them would hide or repeat records.
    let in_use = lock_audit_file();
    let current = read_tail(path)?;
    // The rotated file adjoins only the start of the current one.
    let older = if current.is_partial { FileTail::default() } else { read_tail(&older_path)? };
    drop(in_use);
    let mut records = parse_records(&older_path, &older.lines);
    records.extend(parse_records(path, &current.lines));
    Ok(records)
}

#[derive(Default)]
struct FileTail {
    lines: Vec<u8>,
    /// True if the file has earlier lines too.
    is_partial: bool,
}

fn read_tail(path: &Path) -> anyhow::Result<FileTail> {
    let mut file = match File::open(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(FileTail::default()),
        opened => opened.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let from = file.metadata()?.len().saturating_sub(TAIL_BYTES);
    file.seek(SeekFrom::Start(from))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).with_context(|| format!("cannot read {}", path.display()))?;
    // The first line may be cut off.
    let start = if from > 0 { bytes.iter().position(|byte| *byte == b'\n').unwrap_or(0) } else { 0 };
    Ok(FileTail { lines: bytes.split_off(start), is_partial: from > 0 })
}

#[cfg(test)]
mod tests {
    use quorate_model::units::WallMs;

    use super::*;

    fn record(revision: u64) -> AuditRecord {
        AuditRecord {
            revision: Revision(revision),
            at: WallMs(7),
            by: "ann".to_owned(),
            from: "cli@n1".to_owned(),
            what: "drain n2".to_owned(),
            refused: None,
        }
    }

    fn written(root: &Path, count: usize) -> Vec<Value> {
        let until = Instant::now() + Duration::from_secs(20);
        loop {
            let lines = read_newest(root, 100).unwrap();
            if lines.len() >= count || Instant::now() > until {
                return lines.iter().map(|line| serde_json::from_str(line).unwrap()).collect();
            }
            std::thread::yield_now();
        }
    }

    fn line(revision: u64) -> String {
        format_line(&json!(record(revision)))
    }

    fn read_revisions(root: &Path) -> Vec<u64> {
        written(root, 0).iter().map(|record| record["revision"].as_u64().unwrap()).collect()
    }

    #[test]
    fn rotation_keeps_two_files_and_readers_see_both_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(AUDIT_FILE);
        for revision in 1..=8 {
            rotate_file(&path, 2 * line(1).len() as u64).unwrap();
            append_lines(&path, &line(revision)).unwrap();
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
        assert_eq!(read_revisions(dir.path()), [4, 5, 6, 7, 8]);
    }

    #[test]
    fn a_restart_just_after_a_rotation_continues_after_the_last_revision() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(older_file(&dir.path().join(AUDIT_FILE)), line(6)).unwrap();
        assert_eq!(AuditTrail::open(dir.path()).written, Revision(6));
    }

    #[test]
    fn rotated_records_are_not_joined_to_newer_ones_across_unread_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(AUDIT_FILE);
        let long = AuditRecord { what: "x".repeat(TAIL_BYTES as usize), ..record(2) };
        fs::write(older_file(&path), line(1)).unwrap();
        fs::write(&path, [format_line(&json!(long)), line(3)].concat()).unwrap();
        assert_eq!(read_revisions(dir.path()), [3]);
    }

    #[test]
    fn what_is_applied_again_after_a_restart_is_written_once_and_a_denial_once_a_minute() {
        let dir = tempfile::tempdir().unwrap();
        AuditTrail::open(dir.path()).record_entry(&[record(5), record(6)]);
        assert_eq!(written(dir.path(), 2).len(), 2);
        let trail = AuditTrail::open(dir.path());
        trail.record_entry(&[record(6), record(7)]);
        (0..5).for_each(|_| trail.record_denial("token ci", "/x", "too small"));
        trail.record_gap(Revision(7), Revision(9));
        let lines = written(dir.path(), 5);
        let revisions: Vec<Option<u64>> = lines.iter().map(|line| line["revision"].as_u64()).collect();
        assert_eq!(revisions, [Some(5), Some(6), Some(7), None, Some(9)]);
        assert_eq!(read_newest(dir.path(), 1).unwrap().len(), 1);
    }
}
