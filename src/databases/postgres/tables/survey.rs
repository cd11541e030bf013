//! Goes through the files of all tables once, within an allowance of bytes, and records what they hold.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::time::UNIX_EPOCH;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use super::commit_log::CommitLogSums;
use super::pages::{KnownPages, PageFormat, TableFile, read_pages};
use crate::marks::Marks;
use crate::postgres::programs::ControlData;

/// Of a changed file that exceeds the allowance, so many pages at its end are read.
const LAST_PAGES: u64 = 16;
/// A file that has not changed is read again after this time, since a bad block does not announce itself.
const REREAD_SECONDS: u64 = 24 * 3_600;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Occasion {
    Restart,
    Reboot,
    /// No election waits for the result.
    Routine,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TableRecord {
    pub system: u64,
    /// Where a replay would have begun before the files were read. The WAL from there on explains every later change.
    pub redo: u64,
    files: Vec<(TableFile, FileRecord)>,
    pub commit_log: CommitLogSums,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct FileRecord {
    /// The size, and the time of the last change in seconds and nanoseconds.
    version: (u64, i64, i64),
    /// When the whole file was last read, in seconds. This only orders the work.
    read_at: u64,
    is_partial: bool,
    pages: KnownPages,
}

pub struct Survey {
    pub record: TableRecord,
    pub format: PageFormat,
    /// The files with pages that look wrong, each with what it held earlier and the number of pages that were read.
    pub suspects: Vec<(TableFile, KnownPages, u64)>,
}

/// Leaves out temporary and unlogged tables, which do not outlive a crash.
fn list_files(data: &Marks) -> anyhow::Result<Vec<TableFile>> {
    let databases = data.below("base").list()?.into_iter().filter(|name| name.parse::<u32>().is_ok());
    let mut paths = BTreeSet::new();
    for folder in databases.map(|name| format!("base/{name}")).chain(["global".to_owned()]) {
        paths.extend(data.below(&folder).list()?.iter().map(|name| format!("{folder}/{name}")));
    }
    let files = paths.iter().filter_map(|path| TableFile::parse(path));
    Ok(files.filter(|file| !paths.contains(&format!("{}_init", file.first_segment().path()))).collect())
}

pub fn survey_files(
    data: &Marks,
    control: &ControlData,
    earlier: &TableRecord,
    occasion: Occasion,
    allowance: &mut i64,
) -> anyhow::Result<Survey> {
    let format = PageFormat {
        bytes: control.number("Database block size")?,
        per_file: control.number("Blocks per segment of large relation")?,
        has_checksums: control.number("Data page checksum version")? == 1,
    };
    let mut record = TableRecord {
        system: control.number("Database system identifier")?,
        redo: control.find_needed_wal().context("pg_controldata names no checkpoint")?.0,
        ..TableRecord::default()
    };
    let mut files =
        BTreeMap::from_iter(list_files(data)?.into_iter().map(|file| (file, FileRecord::default())));
    files.extend(earlier.files.iter().cloned());
    let mut files = Vec::from_iter(files);
    match occasion {
        Occasion::Routine => files.sort_by_key(|(_, known)| known.read_at),
        // A crash most likely damages what was written last.
        Occasion::Restart | Occasion::Reboot => files.sort_by_key(|(_, known)| -known.version.1),
    }
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let mut suspects = Vec::new();
    for (file, mut known) in files {
        let version = match data.path(&file.path()).metadata() {
            Ok(found) => Some((found.len(), found.ctime(), found.ctime_nsec())),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(error).with_context(|| file.path()),
        };
        let has_changed = version != Some(known.version);
        let size = version.map_or(0, |(size, ..)| size as i64);
        let is_due = has_changed || known.is_partial || now.abs_diff(known.read_at) > REREAD_SECONDS;
        let reads_all = match occasion {
            Occasion::Restart => has_changed && size <= *allowance,
            Occasion::Reboot => size <= *allowance,
            // A large file overdraws the allowance, or it would never get its turn.
            Occasion::Routine => is_due && *allowance > 0,
        };
        if reads_all {
            *allowance -= size;
            known.read_at = now;
        }
        if reads_all || has_changed {
            let limit = if reads_all { u64::MAX } else { LAST_PAGES };
            let found =
                read_pages(data.folder(), file, format, &known.pages, limit).with_context(|| file.path())?;
            let held = std::mem::replace(&mut known.pages, found.known);
            known.is_partial = !reads_all;
            if !found.invalid.is_empty() || !found.lost.is_empty() {
                suspects.push((file, held, limit));
            }
        }
        record.files.extend(version.map(|version| (file, FileRecord { version, ..known })));
    }
    record.files.sort_by_key(|(file, _)| *file);
    Ok(Survey { record, format, suspects })
}
