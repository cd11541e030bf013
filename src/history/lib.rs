//! A node's history on disk: its views, masked as for a viewer, in segments. The oldest segments are deleted to make
//! room.
//!
//! A segment consists of gzipped lines of `KIND TAB KEY TAB JSON`, the items of `view::delta`: first a whole view, then
//! only changes. A line `at TAB MILLISECONDS` ends each view. A `.news` file beside the segment lists the times of
//! views with notable changes. Both files have checksums, and a view that may be damaged or missing is an error. The
//! history holds views and not State, because it has to show what this node saw and reported, even without a quorum.

mod bundle;
mod checksums;
pub mod snapshot_extras;
pub mod snapshot_file;
#[cfg(test)]
mod tests;
pub mod trends;
mod trouble_file;
mod writer;

use std::fs;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow};
pub use bundle::Bundle;
use bytes::Bytes;
use checksums::{CHECK_KIND, CHECKED_COMMENT, News, parse_news, view_checksum};
use flate2::read::GzDecoder;
use quorate_model::units::WallMs;
use quorate_view::delta::{ViewAssembler, ViewItems};
use quorate_view::{ClusterView, HistoryStep, PastView};
pub use trouble_file::TroubleFile;
pub use writer::HistoryWriter;

/// The name of the history folder in a node's data directory.
pub const FOLDER: &str = "history";
/// The limit for an unpacked segment: more than twice the largest view. A bundle from elsewhere could unpack to any
/// size.
const MAX_UNPACKED_BYTES: u64 = 512 << 20;
const MAX_LINES: usize = 1_000_000;
/// The most segments tried for one view, because crashes may have left some empty.
const MAX_TRIES: usize = 8;

/// The views of one node, in the order in which they were recorded.
#[derive(Debug, Clone, Default)]
pub struct NodeHistory(pub Vec<HistorySegment>);

/// A sequence of views that can be read without any other segment.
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

/// Lists a folder's `NUMBER-FIRST.gz` files, ordered by number because the clock may have been set back.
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
    /// Creates a segment in memory, from a bundle or another node.
    pub fn from_parts(first: WallMs, news: Vec<u64>, packed: Bytes) -> Self {
        Self { first, source: SegmentSource::Memory { news, packed } }
    }

    /// Returns the times of the views with notable changes. If their file is damaged, every view counts as notable.
    pub fn read_news(&self) -> Vec<u64> {
        self.read_intact_news().map_or_else(|| self.read_views(u64::MAX).times, |news| news.times)
    }

    fn read_intact_news(&self) -> Option<News> {
        match &self.source {
            SegmentSource::Memory { news, .. } => {
                Some(News { times: news.clone(), last: news.last().copied() })
            }
            SegmentSource::File(path) => parse_news(&fs::read(news_file(path)).ok()?),
        }
    }

    /// Returns the compressed bytes, which are empty if the segment has been deleted meanwhile.
    pub fn read_packed(&self) -> Bytes {
        match &self.source {
            SegmentSource::Memory { packed, .. } => packed.clone(),
            SegmentSource::File(path) => fs::read(path).unwrap_or_default().into(),
        }
    }

    /// Reads the intact views at or before `until`.
    fn read_views(&self, until: u64) -> ReadViews {
        let packed = self.read_packed();
        let decoder = GzDecoder::new(&packed[..]);
        // Older releases wrote no checksums.
        let is_checked =
            decoder.header().and_then(|header| header.comment()) == Some(CHECKED_COMMENT.as_bytes());
        let mut reader = BufReader::new(decoder.take(MAX_UNPACKED_BYTES));
        let mut read = ReadViews { items: ViewItems::new(), times: Vec::new(), stop: ReadStop::End };
        let mut changed = Vec::new();
        let mut lines = String::new();
        let mut line = String::new();
        let mut checksum = 0;
        let mut stated = None;
        for _ in 0..MAX_LINES {
            line.clear();
            let text = match reader.read_line(&mut line) {
                Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => break,
                _ => line.strip_suffix('\n'),
            };
            // A segment is never finished, so its end looks like a cut.
            let Some(text) = text else { return read };
            let mut parts = text.splitn(3, '\t');
            match (parts.next(), parts.next(), parts.next()) {
                (Some("at"), Some(at), None) => {
                    let Ok(at) = at.parse() else { break };
                    checksum = view_checksum(checksum, std::mem::take(&mut lines).as_bytes(), at);
                    if stated.take().map_or(is_checked, |stated| stated != Ok(checksum)) {
                        break;
                    }
                    if at > until {
                        return ReadViews { stop: ReadStop::LaterView, ..read };
                    }
                    read.items.extend(changed.drain(..));
                    read.times.push(at);
                }
                (Some(CHECK_KIND), Some(""), Some(digits)) => stated = Some(u32::from_str_radix(digits, 16)),
                (Some(kind), Some(key), Some(json)) => {
                    changed.push(((kind.to_owned(), key.to_owned()), json.as_bytes().to_vec()));
                    lines.push_str(&line);
                }
                _ => break,
            }
        }
        ReadViews { stop: ReadStop::Damage, ..read }
    }

    /// Returns the last view at or before `until`, and whether it is the segment's last view. Fails if that view may be
    /// damaged or missing. A view that was cut short while it was written is ignored.
    fn read_view(&self, until: u64) -> anyhow::Result<Option<(ClusterView, bool)>> {
        // Read before the views, because the writer may append one meanwhile.
        let last_written = self.read_intact_news().and_then(|news| news.last);
        let ReadViews { items, times, stop } = self.read_views(until);
        let last_read = times.last().copied();
        let may_lack_view = match stop {
            ReadStop::LaterView => false,
            _ if last_read == Some(until) => false,
            _ if last_written.is_some() && matches!(self.source, SegmentSource::File(_)) => {
                last_read < last_written
            }
            ReadStop::End => last_read < last_written,
            ReadStop::Damage => true,
        };
        let was_deleted = matches!(&self.source, SegmentSource::File(path) if !path.exists());
        if may_lack_view && !was_deleted {
            return Err(self.damage_error());
        }
        if items.is_empty() {
            return Ok(None);
        }
        let mut assembler = ViewAssembler::default();
        let applied = items.iter().try_for_each(|(key, json)| assembler.apply_item(key, json));
        let view = applied.and_then(|()| assembler.to_view()).map_err(|_| self.damage_error())?;
        Ok(Some((view, stop != ReadStop::LaterView)))
    }

    fn damage_error(&self) -> anyhow::Error {
        match &self.source {
            SegmentSource::File(path) => anyhow!(
                "{} is damaged or cut short, so the view of that time cannot be read. Ask for another time, or ask \
                 another node with --seen-by. The file can be deleted; the rest of the history does not need it",
                path.display()
            ),
            SegmentSource::Memory { .. } => anyhow!(
                "the recording of that time was damaged on its node, or comes from a later release. Ask for another \
                 time, or for another node with --seen-by"
            ),
        }
    }
}

/// The intact views at the start of a segment.
struct ReadViews {
    /// The items of the last one.
    items: ViewItems,
    times: Vec<u64>,
    stop: ReadStop,
}

/// Why no more views of a segment were read.
#[derive(PartialEq, Eq)]
enum ReadStop {
    /// The next view is intact, and later than the wanted time.
    LaterView,
    End,
    Damage,
}

impl NodeHistory {
    pub fn open(folder: &Path) -> anyhow::Result<Self> {
        let files = list_segments(folder).with_context(|| format!("cannot read {}", folder.display()))?;
        Ok(Self(
            files
                .into_iter()
                .map(|(_, first, path)| HistorySegment { first, source: SegmentSource::File(path) })
                .collect(),
        ))
    }

    /// Returns the segment that covers this time, and all later ones.
    pub fn segments_since(&self, at: WallMs) -> &[HistorySegment] {
        &self.0[self.rank_segments(at.0).first().copied().unwrap_or(0)..]
    }

    /// Returns the indexes of the segments that start at or before `until`, nearest first, so that a segment with a
    /// wrong date hides no others. For `u64::MAX`, the most recently written segment comes first.
    fn rank_segments(&self, until: u64) -> Vec<usize> {
        let mut indexes: Vec<usize> =
            (0..self.0.len()).rev().filter(|index| self.0[*index].first.0 <= until).collect();
        if until < u64::MAX {
            indexes.sort_by_key(|index| until - self.0[*index].first.0);
        }
        indexes
    }

    /// A recorded view; `None` if there is none at all.
    pub fn find_view(&self, at: WallMs, step: HistoryStep) -> anyhow::Result<Option<PastView>> {
        let Some(oldest) = self.0.iter().map(|segment| segment.first).min() else { return Ok(None) };
        let until = match step {
            HistoryStep::At => at.0,
            HistoryStep::Back => {
                let mut earlier = self.rank_segments(at.0).into_iter();
                earlier
                    .find_map(|index| self.0[index].read_news().into_iter().rfind(|news| *news < at.0))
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
        for index in self.rank_segments(until).into_iter().take(MAX_TRIES) {
            if let Some((view, is_last)) = self.0[index].read_view(until)? {
                return Ok(Some(PastView {
                    view: Arc::new(view),
                    oldest,
                    is_newest: is_last && index + 1 == self.0.len(),
                }));
            }
        }
        Ok(None)
    }
}
