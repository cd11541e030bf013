//! Reads the access log that a front writes for a service. The folder belongs to the front's account, so no link is
//! followed, only that account's files are read, every read is bounded, and only printable text is passed on.

use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use quorate_host::beneath::{OpenFolder, unless_gone};
use quorate_host::ports::{InstanceLogChunk, InstanceLogQuery, InstanceLogStart, LogNote};
use quorate_host::system::wall_now;
use quorate_model::front::{ACCESS_FOLDER, AccessLineClock};
use quorate_model::ids::ServiceName;
use quorate_model::units::WallMs;

/// Twice as many, and twice as large, as a front keeps.
const MAX_PARTS: usize = 8;
const MAX_PART_BYTES: u64 = 8 * 1024 * 1024;
/// A follower notices within this time that a single front has moved.
const MOVE_DELAY_MS: u64 = 60_000;

struct AccessPart {
    /// The offset of its first byte among all that were ever written.
    start: u64,
    length: u64,
    file: std::fs::File,
}

impl AccessPart {
    fn end(&self) -> u64 {
        self.start + self.length
    }

    fn read(&self, from: u64, max_bytes: u64) -> io::Result<Vec<u8>> {
        let mut file = &self.file;
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(from - self.start))?;
        file.take(max_bytes.min(self.end() - from)).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

/// Oldest first.
fn open_parts(instance_folder: &Path, service: &ServiceName) -> io::Result<Vec<AccessPart>> {
    let own = OpenFolder::open(instance_folder)?;
    let owner = own.stat()?.st_uid;
    let folder = own.open_folder(ACCESS_FOLDER)?.open_folder(service.as_str())?;
    let read_start = |name: &std::ffi::OsStr| name.to_str()?.strip_suffix(".log")?.parse::<u64>().ok();
    let names = folder.read_names()?.into_iter().filter_map(|name| Some((read_start(&name)?, name)));
    let mut names = Vec::from_iter(names.filter(|(start, _)| start.checked_add(MAX_PART_BYTES).is_some()));
    names.sort();
    let mut parts = Vec::new();
    for (start, name) in &names[names.len().saturating_sub(MAX_PARTS)..] {
        let Some(file) = unless_gone(folder.open_file(name))? else { continue };
        let about = file.metadata()?;
        if about.is_file() && about.uid() == owner {
            parts.push(AccessPart { start: *start, length: about.len().min(MAX_PART_BYTES), file });
        }
    }
    Ok(parts)
}

/// Each line with its offset.
fn list_lines(start: u64, bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    bytes.split_inclusive(|byte| *byte == b'\n').scan(start, |next, line| {
        let offset = *next;
        *next += line.len() as u64;
        Some((offset, line))
    })
}

fn find_last_lines(parts: &[AccessPart], mut wanted: usize) -> io::Result<Option<u64>> {
    for part in parts.iter().rev() {
        let bytes = part.read(part.start, MAX_PART_BYTES)?;
        let count = list_lines(part.start, &bytes).count();
        if count >= wanted {
            return Ok(list_lines(part.start, &bytes).nth(count - wanted).map(|(offset, _)| offset));
        }
        wanted -= count;
    }
    Ok(Some(0))
}

fn find_since(parts: &[AccessPart], since: WallMs) -> io::Result<Option<u64>> {
    let mut clock = AccessLineClock::default();
    for part in parts {
        let bytes = part.read(part.start, MAX_PART_BYTES)?;
        let found = list_lines(part.start, &bytes).find(|(_, line)| clock.read_time(line) >= Some(since));
        if let Some((offset, _)) = found {
            return Ok(Some(offset));
        }
    }
    Ok(None)
}

/// Returns whole lines, each with its time.
pub(crate) fn read_access_log(
    instance_folder: &Path,
    service: &ServiceName,
    query: InstanceLogQuery,
) -> io::Result<InstanceLogChunk> {
    let parts = unless_gone(open_parts(instance_folder, service))?.unwrap_or_default();
    let end = parts.last().map_or(0, AccessPart::end);
    let wanted = match query.from {
        // An offset beyond the end is from the log of a deleted service of the same name.
        InstanceLogStart::Offset(offset) if offset <= end => Some(offset),
        InstanceLogStart::Offset(_) | InstanceLogStart::Oldest => Some(0),
        InstanceLogStart::LastLines(lines) => find_last_lines(&parts, lines as usize)?,
        InstanceLogStart::Since(since) => find_since(&parts, since)?,
        InstanceLogStart::Run(_) => find_since(&parts, WallMs(wall_now().0.saturating_sub(MOVE_DELAY_MS)))?,
    };
    let wanted = wanted.unwrap_or(end);
    let Some(part) = parts.iter().find(|part| wanted < part.end()) else {
        return Ok(InstanceLogChunk { start: end, end, ..InstanceLogChunk::default() });
    };
    let start = wanted.max(part.start);
    let mut bytes = part.read(start, query.max_bytes as u64)?;
    match bytes.iter().rposition(|byte| *byte == b'\n') {
        Some(last) => bytes.truncate(last + 1),
        // The front is still writing this line.
        None if start + bytes.len() as u64 == end => bytes.clear(),
        None => bytes.last_mut().into_iter().for_each(|last| *last = b'\n'),
    }
    bytes.iter_mut().filter(|byte| !matches!(**byte, b' '..=b'~' | b'\n')).for_each(|byte| *byte = b'?');
    let mut clock = AccessLineClock::default();
    let times = list_lines(start, &bytes)
        .filter_map(|(offset, line)| Some(LogNote { offset, at: clock.read_time(line)?, start: None }));
    let mut notes = Vec::from_iter(times);
    notes.dedup_by_key(|note| note.at);
    Ok(InstanceLogChunk { start, end: start + bytes.len() as u64, bytes, notes })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const MIDNIGHT: u64 = 951_782_400_000;

    fn line(second: u64) -> String {
        format!("2000-02-29T00:00:0{second}.007Z GET\n")
    }

    fn read(folder: &Path, from: InstanceLogStart) -> InstanceLogChunk {
        read_access_log(folder, &"web".parse().unwrap(), InstanceLogQuery { from, max_bytes: 1_000 }).unwrap()
    }

    #[test]
    fn whole_lines_are_found_by_offset_count_and_time() {
        let own = tempfile::tempdir().unwrap();
        assert_eq!(read(own.path(), InstanceLogStart::Oldest), InstanceLogChunk::default());
        let folder = own.path().join("access/web");
        fs::create_dir_all(&folder).unwrap();
        let older = line(1) + &line(2);
        let second_start = 100 + older.len() as u64;
        fs::write(folder.join("100.log"), &older).unwrap();
        fs::write(folder.join(format!("{second_start}.log")), line(3) + "2000-").unwrap();
        let text = |from| String::from_utf8(read(own.path(), from).bytes).unwrap();
        assert_eq!(text(InstanceLogStart::Oldest), older);
        assert_eq!(text(InstanceLogStart::LastLines(3)), line(2));
        assert_eq!(text(InstanceLogStart::Since(WallMs(MIDNIGHT + 2_007))), line(2));
        let last = read(own.path(), InstanceLogStart::Offset(second_start));
        assert_eq!(last.notes, [LogNote { offset: second_start, at: WallMs(MIDNIGHT + 3_007), start: None }]);
        let rest = read(own.path(), InstanceLogStart::Offset(last.end));
        assert_eq!((rest.bytes.len(), rest.end), (0, last.end));
    }

    #[test]
    fn links_and_control_codes_in_the_folder_of_a_front_reach_no_reader() {
        let own = tempfile::tempdir().unwrap();
        let other = own.path().join("other");
        let folder = own.path().join("access/web");
        fs::create_dir_all(&other).unwrap();
        fs::create_dir(own.path().join("access")).unwrap();
        fs::write(other.join("0.log"), "hush\n").unwrap();
        std::os::unix::fs::symlink(&other, &folder).unwrap();
        assert_eq!(read(own.path(), InstanceLogStart::Oldest).bytes, b"");

        fs::remove_file(&folder).unwrap();
        fs::create_dir_all(folder.join("5.log")).unwrap();
        std::os::unix::fs::symlink(other.join("0.log"), folder.join("0.log")).unwrap();
        fs::write(folder.join("9.log"), "\x1b[2J\n").unwrap();
        fs::write(folder.join(format!("{}.log", u64::MAX)), "more\n").unwrap();
        assert_eq!(read(own.path(), InstanceLogStart::Oldest).bytes, b"?[2J\n");
    }
}
