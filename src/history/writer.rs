//! Appends views to a node's history, within its bound. Nothing is synced: Raft's log must not wait behind it.

use std::collections::VecDeque;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use quorate_core::view::delta::diff_views;
use quorate_core::view::{ClusterView, has_news};

use super::{list_segments, news_file};
use crate::file_modes::{OWNER_ONLY, make_folder, open_private};

/// A segment ends once its changes outweigh its first view, and this: a jump reads one segment.
const MIN_SEGMENT_BYTES: u64 = 2 << 20;
/// Making room costs at most such a part of the history.
const MIN_SEGMENTS: u64 = 8;

/// The only writer of one folder.
pub struct HistoryWriter {
    folder: PathBuf,
    max_bytes: u64,
    /// Oldest first, each with the size of both its files.
    segments: VecDeque<(PathBuf, u64)>,
    next_number: u64,
    open: Option<OpenSegment>,
}

struct OpenSegment {
    encoder: GzEncoder<Vec<u8>>,
    last_view: ClusterView,
    /// Unpacked bytes until it ends.
    room: u64,
}

impl HistoryWriter {
    /// Goes on after what is there.
    pub fn open(folder: &Path, max_bytes: u64) -> io::Result<Self> {
        let found = list_segments(folder)?;
        let size_of = |path: &Path| fs::metadata(path).map_or(0, |file| file.len());
        let segments = found
            .iter()
            .map(|(.., path)| (path.clone(), size_of(path) + size_of(&news_file(path))))
            .collect();
        let next_number = found.last().map_or(0, |(number, ..)| number.saturating_add(1));
        Ok(Self { folder: folder.to_owned(), max_bytes, segments, next_number, open: None })
    }

    /// The view that was appended last.
    pub fn last_view(&self) -> Option<&ClusterView> {
        self.open.as_ref().map(|open| &open.last_view)
    }

    /// Appends a view, without its secrets. After an error the next one begins a segment.
    pub fn append_view(&mut self, view: &ClusterView) -> io::Result<()> {
        let is_news = self.last_view().is_none_or(|last| has_news(last, view));
        // The folder may be deleted at any time.
        let has_room = self
            .segments
            .back()
            .is_some_and(|(path, size)| *size < self.max_bytes / MIN_SEGMENTS && path.exists());
        let open = self.open.take().filter(|open| has_room && open.room > 0 && open.last_view.at < view.at);
        let mut lines = Vec::new();
        for ((kind, key), json) in diff_views(open.as_ref().map(|open| &open.last_view), view, true) {
            write!(lines, "{kind}\t{key}\t")?;
            lines.extend(json);
            lines.push(b'\n');
        }
        writeln!(lines, "at\t{}", view.at.0)?;
        let (mut encoder, room) = match open {
            Some(open) => (open.encoder, open.room.saturating_sub(lines.len() as u64)),
            None => {
                make_folder(&self.folder, OWNER_ONLY)?;
                self.segments.retain(|(path, _)| path.exists());
                self.segments
                    .push_back((self.folder.join(format!("{:08}-{}.gz", self.next_number, view.at.0)), 0));
                self.next_number += 1;
                (GzEncoder::new(Vec::new(), Compression::new(3)), MIN_SEGMENT_BYTES.max(lines.len() as u64))
            }
        };
        encoder.write_all(&lines)?;
        encoder.flush()?;
        let news = if is_news { format!("{}\n", view.at.0) } else { String::new() };
        self.store_bytes(&std::mem::take(encoder.get_mut()), &news)?;
        self.open = Some(OpenSegment { encoder, last_view: view.clone(), room });
        Ok(())
    }

    fn store_bytes(&mut self, packed: &[u8], news: &str) -> io::Result<()> {
        let more = (packed.len() + news.len()) as u64;
        let Some((path, size)) = self.segments.back_mut().filter(|(_, size)| size + more <= self.max_bytes)
        else {
            return Err(io::Error::other("one view is larger than history.max_mib"));
        };
        *size += more;
        let path = path.clone();
        let mut total: u64 = self.segments.iter().map(|(_, size)| size).sum();
        while total > self.max_bytes
            && let Some((oldest, size)) = self.segments.pop_front()
        {
            // Either may be gone already.
            let _ = (fs::remove_file(news_file(&oldest)), fs::remove_file(&oldest));
            total -= size;
        }
        let append = |path: &Path, bytes| {
            open_private(path, OpenOptions::new().create(true).append(true))?.write_all(bytes)
        };
        append(&path, packed)?;
        if news.is_empty() { Ok(()) } else { append(&news_file(&path), news.as_bytes()) }
    }
}
