//! What a node saw, on disk: its views as a viewer gets them, in segments of which the oldest make room.
//!
//! A segment is gzipped lines of `KIND TAB KEY TAB JSON`, the items of `view::delta`: a whole view, then what changed. A
//! line `at TAB MILLISECONDS` ends each view. Beside it lies a list of the times at which there were news.

mod bundle;
#[cfg(test)]
mod tests;
mod writer;

pub use bundle::Bundle;
pub use writer::HistoryWriter;

use std::fs;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use flate2::read::GzDecoder;
use quorate_core::units::WallMs;
use quorate_core::view::delta::{ViewAssembler, ViewItems};
use quorate_core::view::{HistoryStep, PastView};

/// In a node's data directory.
pub const FOLDER: &str = "history";
/// More than twice the largest view: a bundle from elsewhere may unpack to anything.
const MAX_UNPACKED_BYTES: u64 = 512 << 20;
const MAX_LINES: usize = 1_000_000;
/// Segments that are tried for one view, where crashes have left some empty.
const MAX_TRIES: usize = 8;

/// The views of one node, in the order in which they were recorded.
#[derive(Debug, Clone, Default)]
pub struct NodeHistory(pub Vec<HistorySegment>);

/// Views that can be read without any others.
#[derive(Debug, Clone)]
pub struct HistorySegment {
    /// The time of its first view.
    pub first: WallMs,
    source: SegmentSource,
}

#[derive(Debug, Clone)]
enum SegmentSource {
    File(PathBuf),
    Memory { news: Vec<u64>, packed: Bytes },
}

/// The files `NUMBER-FIRST.gz` of a folder. Numbers order them, since a clock may be set back.
fn list_segments(folder: &Path) -> io::Result<Vec<(u64, WallMs, PathBuf)>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let read_name = |path: PathBuf| {
        let (number, first) = path.file_name()?.to_str()?.strip_suffix(".gz")?.split_once('-')?;
        Some((number.parse().ok()?, WallMs(first.parse().ok()?), path))
    };
    let mut found: Vec<_> = entries.flatten().filter_map(|entry| read_name(entry.path())).collect();
    found.sort();
    Ok(found)
}

fn news_file(segment: &Path) -> PathBuf {
    segment.with_extension("news")
}

impl HistorySegment {
    /// One that came from elsewhere.
    pub fn from_parts(first: WallMs, news: Vec<u64>, packed: Bytes) -> Self {
        Self { first, source: SegmentSource::Memory { news, packed } }
    }

    /// The times of its views with news.
    pub fn read_news(&self) -> Vec<u64> {
        match &self.source {
            SegmentSource::Memory { news, .. } => news.clone(),
            SegmentSource::File(path) => fs::read_to_string(news_file(path))
                .unwrap_or_default()
                .lines()
                .filter_map(|at| at.parse().ok())
                .collect(),
        }
    }

    /// Its bytes; none if it has made room meanwhile.
    pub fn read_packed(&self) -> Bytes {
        match &self.source {
            SegmentSource::Memory { packed, .. } => packed.clone(),
            SegmentSource::File(path) => fs::read(path).unwrap_or_default().into(),
        }
    }

    /// The items of its last view until a time, and whether none follows. What a crash has cut off is left out.
    fn read_items(&self, until: u64) -> (ViewItems, bool) {
        let packed = self.read_packed();
        let lines = BufReader::new(GzDecoder::new(&packed[..]).take(MAX_UNPACKED_BYTES)).lines();
        let (mut items, mut changed) = (ViewItems::new(), Vec::new());
        for line in lines.map_while(Result::ok).take(MAX_LINES) {
            let mut parts = line.splitn(3, '\t');
            match (parts.next(), parts.next(), parts.next()) {
                (Some("at"), Some(at), None) if at.parse().is_ok_and(|at: u64| at > until) => {
                    return (items, false);
                }
                (Some("at"), Some(_), None) => items.extend(changed.drain(..)),
                (Some(kind), Some(key), Some(json)) => {
                    changed.push(((kind.to_owned(), key.to_owned()), json.as_bytes().to_vec()));
                }
                _ => break,
            }
        }
        (items, true)
    }
}

impl NodeHistory {
    /// What lies in a node's folder.
    pub fn open(folder: &Path) -> anyhow::Result<Self> {
        let files = list_segments(folder).with_context(|| format!("cannot read {}", folder.display()))?;
        Ok(Self(
            files
                .into_iter()
                .map(|(_, first, path)| HistorySegment { first, source: SegmentSource::File(path) })
                .collect(),
        ))
    }

    /// The segment that has this time, and all later ones.
    pub fn segments_since(&self, at: WallMs) -> &[HistorySegment] {
        &self.0[self.rank_segments(at.0).first().copied().unwrap_or(0)..]
    }

    /// The places of the segments that began until a time, the nearest first: one with a wrong date hides no others. For
    /// the end of time, the last that was written comes first.
    fn rank_segments(&self, until: u64) -> Vec<usize> {
        let mut places: Vec<usize> =
            (0..self.0.len()).rev().filter(|place| self.0[*place].first.0 <= until).collect();
        if until < u64::MAX {
            places.sort_by_key(|place| until - self.0[*place].first.0);
        }
        places
    }

    /// A recorded view; `None` if there is none at all.
    pub fn find_view(&self, at: WallMs, step: HistoryStep) -> anyhow::Result<Option<PastView>> {
        let Some(oldest) = self.0.iter().map(|segment| segment.first).min() else { return Ok(None) };
        let until = match step {
            HistoryStep::At => at.0,
            HistoryStep::Back => {
                let mut earlier = self.rank_segments(at.0).into_iter();
                earlier
                    .find_map(|place| self.0[place].read_news().into_iter().rfind(|news| *news < at.0))
                    .unwrap_or(0)
            }
            HistoryStep::Forward => self
                .segments_since(at)
                .iter()
                .flat_map(HistorySegment::read_news)
                .find(|news| *news > at.0)
                .unwrap_or(u64::MAX),
        }
        .max(oldest.0);
        for place in self.rank_segments(until).into_iter().take(MAX_TRIES) {
            let ((items, is_last), mut assembler) =
                (self.0[place].read_items(until), ViewAssembler::default());
            if !items.is_empty() {
                items.iter().try_for_each(|(key, json)| assembler.apply_item(key, json))?;
                return Ok(Some(PastView {
                    view: Arc::new(assembler.to_view()?),
                    oldest,
                    is_newest: is_last && place + 1 == self.0.len(),
                }));
            }
        }
        Ok(None)
    }
}
