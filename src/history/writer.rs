//! Appends views to a node's history, within its size limit. Nothing is synced, so that Raft's log never waits for the
//! history.

use std::collections::VecDeque;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use flate2::write::GzEncoder;
use flate2::{Compression, GzBuilder};
use quorate_host::file_modes::{OWNER_ONLY, make_folder, open_private};
use quorate_view::delta::diff_views;
use quorate_view::{ClusterView, has_news};

use super::checksums::{CHECK_KIND, CHECKED_COMMENT, NEWS_HEADER_BYTES, news_header, view_checksum};
use super::{list_segments, news_file};

/// A segment ends once its changes exceed both this size and the size of its first view. That bounds a seek, which
/// reads one segment.
const MIN_SEGMENT_BYTES: u64 = 2 << 20;
/// A segment also ends at this fraction of the size limit, so that deleting one loses only a small part of the history.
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
    /// How many more uncompressed bytes fit before the segment ends.
    room: u64,
    checksum: u32,
    /// The lines of the `.news` file after its header.
    news: String,
}

impl HistoryWriter {
    /// Opens the folder, to continue after the existing segments.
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

    pub fn last_view(&self) -> Option<&ClusterView> {
        self.open.as_ref().map(|open| &open.last_view)
    }

    /// Appends a view with its secrets masked. After an error, the next view starts a new segment.
    pub fn append_view(&mut self, view: &ClusterView) -> io::Result<()> {
        let number_before = self.next_number;
        let written = self.write_view(view);
        // A full disk still lets files be created, so every attempt would leave a segment without a view.
        if written.is_err()
            && self.next_number != number_before
            && let Some((path, _)) = self.segments.pop_back()
        {
            remove_segment(&path);
        }
        written
    }

    fn write_view(&mut self, view: &ClusterView) -> io::Result<()> {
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
        let checksum = view_checksum(open.as_ref().map_or(0, |open| open.checksum), &lines, view.at.0);
        writeln!(lines, "{CHECK_KIND}\t\t{checksum:x}\nat\t{}", view.at.0)?;
        let (mut encoder, room, mut news) = match open {
            Some(open) => (open.encoder, open.room.saturating_sub(lines.len() as u64), open.news),
            None => {
                make_folder(&self.folder, OWNER_ONLY)?;
                self.segments.retain(|(path, _)| path.exists());
                let path = self.folder.join(format!("{:08}-{}.gz", self.next_number, view.at.0));
                self.segments.push_back((path, NEWS_HEADER_BYTES as u64));
                self.next_number += 1;
                let encoder =
                    GzBuilder::new().comment(CHECKED_COMMENT).write(Vec::new(), Compression::new(3));
                (encoder, MIN_SEGMENT_BYTES.max(lines.len() as u64), String::new())
            }
        };
        encoder.write_all(&lines)?;
        encoder.flush()?;
        let packed = std::mem::take(encoder.get_mut());
        let new_line = if is_news { format!("{}\n", view.at.0) } else { String::new() };
        let path = self.make_room((packed.len() + new_line.len()) as u64)?;
        open_private(&path, OpenOptions::new().create(true).append(true))?.write_all(&packed)?;
        // The header is written last, so that it never names a view or a line that is not there yet.
        let file =
            open_private(&news_file(&path), OpenOptions::new().create(true).truncate(false).write(true))?;
        file.write_all_at(new_line.as_bytes(), (NEWS_HEADER_BYTES + news.len()) as u64)?;
        news.push_str(&new_line);
        file.write_all_at(news_header(view.at.0, news.as_bytes()).as_bytes(), 0)?;
        self.open = Some(OpenSegment { encoder, last_view: view.clone(), room, checksum, news });
        Ok(())
    }

    /// Deletes the oldest segments until the newest can grow by `more` bytes, and returns the path of the newest.
    fn make_room(&mut self, more: u64) -> io::Result<PathBuf> {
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
            remove_segment(&oldest);
            total -= size;
        }
        Ok(path)
    }
}

fn remove_segment(path: &Path) {
    // Either file may be missing.
    let _ = (fs::remove_file(news_file(path)), fs::remove_file(path));
}
