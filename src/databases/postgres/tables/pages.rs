//! Reads the pages of one file of a table or an index, and compares them with what the file held earlier.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// PostgreSQL's format fixes these first values of the 32 lanes of a page's checksum.
const LANE_SEEDS: [u32; 32] = [
    0x5B1F36E9, 0xB8525960, 0x02AB50AA, 0x1DE66D2A, 0x79FF467A, 0x9BB9F8A3, 0x217E7CD2, 0x83E13D2C,
    0xF8D4474F, 0xE39EB970, 0x42C6AE16, 0x993216FA, 0x7B093B5D, 0x98DAFF3C, 0xF718902A, 0x0B1C9CDB,
    0xE58F764B, 0x187636BC, 0x5D7B3BB1, 0xE73DE7DE, 0x92BEC979, 0xCCA6C0B2, 0x304A0979, 0x85AA43D4,
    0x783125BB, 0x6CA8EAA2, 0xE407EAC6, 0x4B5CFC3E, 0x9FBF8C76, 0x15CA20BE, 0xF2CA9FD3, 0x959BD756,
];

#[derive(Debug, Clone, Copy)]
pub struct PageFormat {
    pub bytes: u64,
    pub per_file: u64,
    pub has_checksums: bool,
}

/// A file of a relation's main fork. PostgreSQL can do without the other forks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TableFile {
    /// 0 for the catalogs that all databases share.
    pub database: u32,
    pub relation: u32,
    pub segment: u32,
}

impl TableFile {
    /// Parses a path such as `base/5/16384.1` or `global/1262`.
    pub fn parse(path: &str) -> Option<Self> {
        let (folder, name) = path.rsplit_once('/')?;
        let database = if folder == "global" { 0 } else { folder.strip_prefix("base/")?.parse().ok()? };
        let (relation, segment) = name.split_once('.').unwrap_or((name, "0"));
        Some(Self { database, relation: relation.parse().ok()?, segment: segment.parse().ok()? })
    }

    pub fn path(self) -> String {
        let Self { database, relation, segment } = self;
        let folder = if database == 0 { "global".to_owned() } else { format!("base/{database}") };
        if segment == 0 { format!("{folder}/{relation}") } else { format!("{folder}/{relation}.{segment}") }
    }

    pub fn first_segment(self) -> Self {
        Self { segment: 0, ..self }
    }
}

/// What a file is known to have held. Pages are numbered within the whole relation, as in the WAL.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownPages {
    /// PostgreSQL takes a page of zeros for an unused one, so only this tells that it had rows.
    written: Vec<Range<u64>>,
    /// The position in the WAL of the latest change, and its page.
    newest: Option<(u64, u64)>,
}

#[derive(Debug, Default)]
pub struct PageFindings {
    pub known: KnownPages,
    /// These cannot be read, or do not match their checksums.
    pub invalid: BTreeSet<u64>,
    /// These are now missing, zeroed or older.
    pub lost: BTreeSet<u64>,
    /// No truncation has reached below this page since the earlier reading: it would have taken a page that is still there.
    uncut: u64,
    /// The page after the last one of the file.
    end: u64,
}

impl PageFindings {
    /// For use without the WAL: drops the lost pages that `VACUUM` may have cut off. It would have left the new length
    /// in the catalog, which says that the relation has `counted` pages.
    pub fn retain_certain_losses(&mut self, counted: u64) {
        self.lost.retain(|page| *page < self.uncut || (self.end..counted).contains(page));
    }
}

/// Clears the stored checksum, which is no part of the sum.
fn take_checksum_match(page: &mut [u8], number: u64) -> bool {
    let stored = u16::from_ne_bytes([page[8], page[9]]);
    page[8..10].fill(0);
    let mut lanes = LANE_SEEDS;
    for row in page.as_chunks::<128>().0.iter().chain(&[[0; 128]; 2]) {
        for (lane, word) in lanes.iter_mut().zip(row.as_chunks::<4>().0) {
            let mixed = *lane ^ u32::from_ne_bytes(*word);
            *lane = mixed.wrapping_mul(16_777_619) ^ (mixed >> 17);
        }
    }
    lanes.iter().fold(number as u32, |sum, lane| sum ^ lane) % 65_535 + 1 == u32::from(stored)
}

fn read_page_lsn(page: &[u8]) -> u64 {
    let words = page.as_chunks::<4>().0;
    u64::from(u32::from_ne_bytes(words[0])) << 32 | u64::from(u32::from_ne_bytes(words[1]))
}

/// Reads the last `limit` pages of a file in the data directory.
pub fn read_pages(
    data: &Path,
    file: TableFile,
    format: PageFormat,
    earlier: &KnownPages,
    limit: u64,
) -> io::Result<PageFindings> {
    let opened = match File::open(data.join(file.path())) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let lost = earlier.written.iter().cloned().flatten().collect();
            // A truncation leaves the first file in place.
            let uncut = if file.segment == 0 { u64::MAX } else { 0 };
            return Ok(PageFindings { lost, uncut, ..PageFindings::default() });
        }
        opened => opened?,
    };
    let first = u64::from(file.segment) * format.per_file;
    let end = first + opened.metadata()?.len() / format.bytes;
    let mut found = PageFindings { end, ..PageFindings::default() };
    found.lost.extend(earlier.written.iter().flat_map(|pages| pages.start.max(end)..pages.end));
    let zeros = vec![0; format.bytes as usize];
    let mut page = zeros.clone();
    for number in end.saturating_sub(limit).max(first)..end {
        let is_read = opened.read_exact_at(&mut page, (number - first) * format.bytes).is_ok();
        if is_read && page == zeros {
            if earlier.written.iter().any(|pages| pages.contains(&number)) {
                found.lost.insert(number);
            }
            continue;
        }
        if !is_read || (format.has_checksums && !take_checksum_match(&mut page, number)) {
            found.invalid.insert(number);
            continue;
        }
        let change = (read_page_lsn(&page), number);
        if earlier.newest.is_some_and(|newest| newest.1 == number && change < newest) {
            found.lost.insert(number);
        }
        if earlier.newest.is_some_and(|newest| (1..=newest.0).contains(&change.0)) {
            found.uncut = number + 1;
        }
        found.known.newest = found.known.newest.max(Some(change));
        match found.known.written.last_mut() {
            Some(pages) if pages.end == number => pages.end += 1,
            _ => found.known.written.push(number..number + 1),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_lost_if_it_is_zeroed_cut_off_or_older_but_not_if_it_was_never_written() {
        let data = tempfile::tempdir().unwrap();
        std::fs::create_dir(data.path().join("global")).unwrap();
        let file = TableFile::parse("global/7.1").unwrap();
        let format = PageFormat { bytes: 128, per_file: 10, has_checksums: false };
        let read = |pages: &[u8], earlier: &KnownPages| {
            let bytes = Vec::from_iter(pages.iter().flat_map(|byte| [*byte; 128]));
            std::fs::write(data.path().join(file.path()), bytes).unwrap();
            read_pages(data.path(), file, format, earlier, u64::MAX).unwrap()
        };
        let known = read(&[1, 0, 5, 2, 0], &KnownPages::default()).known;
        let cases: [(&[u8], &[u64]); 4] =
            [(&[3, 0, 6, 2], &[]), (&[0, 0, 5, 2], &[10]), (&[1, 0], &[12, 13]), (&[1, 0, 4, 2], &[12])];
        for (pages, lost) in cases {
            assert_eq!(Vec::from_iter(read(pages, &known).lost), lost);
        }
        let without_wal: [(&[u8], u64, &[u64]); 5] = [
            (&[0, 0, 5, 2], 0, &[10]),
            (&[1, 0, 4, 7], 0, &[12]),
            (&[1, 0], 15, &[12, 13]),
            (&[1, 0], 12, &[]),
            (&[1, 0, 0, 7], 14, &[]),
        ];
        for (pages, counted, lost) in without_wal {
            let mut found = read(pages, &known);
            found.retain_certain_losses(counted);
            assert_eq!(Vec::from_iter(found.lost), lost);
        }
    }
}
