//! The stored output of an instance: appended to a file, rotated, and read by offsets that count from the first byte
//! ever written. Does not know which instance the output belongs to.
//!
//! A log folder contains `current`, rotated parts named by the offset of their first byte, an `index` of times and run
//! starts, and `lock`. Output may contain secrets, so `current` and the rotated parts are private to the instance's
//! account. The guard's log writer collects the output of native processes, and the node collects that of engines. A
//! virtual machine, or a process that an earlier release started, writes to `current` directly.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_model::units::WallMs;
use rustix::fs::{FallocateFlags, FlockOperation, fallocate, flock};
use rustix::io::Errno;
use rustix::pipe::{SpliceFlags, splice};

use crate::file_modes::{OWNER_ONLY, copy_owner, make_folder, make_passable, open_private};
use crate::log_index::{append_note, is_index_overgrown, prune_notes, read_notes, select_notes};
use crate::ports::{InstanceLogChunk, InstanceLogQuery, InstanceLogStart, LogNote, RunStart};
use crate::rolled_output::list_rolled_files;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRetention {
    /// `current` is rotated when it exceeds this size.
    pub max_bytes: u64,
    /// Rotated files kept.
    pub kept_files: usize,
}

/// File systems can only cut whole blocks from a file. This is a multiple of all common block sizes.
const BLOCK_BYTES: u64 = 64 * 1024;

/// Opens the file that an instance writes to. Other accounts can traverse the folder, because the instance may reopen
/// the file by name under its own account.
pub fn open_instance_output(folder: &Path) -> io::Result<File> {
    make_passable(folder)?;
    open_collected_output(folder)
}

/// Opens the file for output that the node collects: no other account needs to open it.
pub fn open_collected_output(folder: &Path) -> io::Result<File> {
    make_folder(folder, OWNER_ONLY)?;
    open_private(&folder.join("current"), OpenOptions::new().create(true).append(true))
}

/// Appends collected output, and records its time if `now` is given. The folder's lock keeps rotation out meanwhile.
pub fn append_output(folder: &Path, bytes: &[u8], now: Option<WallMs>) -> io::Result<()> {
    let _lock = lock_folder(folder, FlockOperation::LockShared)?;
    let mut current = open_private(&folder.join("current"), OpenOptions::new().create(true).append(true))?;
    if let Some(at) = now {
        let offset = current_offset(&list_parts(folder)?) + current.metadata()?.len();
        append_note(folder, &LogNote { offset, at, start: None })?;
    }
    current.write_all(bytes)
}

/// Moves up to `most` bytes from a pipe to its log. Returns the count, which is 0 once the pipe has no writers left.
/// `splice` consumes only what it has written, so nothing is lost or duplicated if this process is killed.
pub fn append_from_pipe(folder: &Path, pipe: &File, most: usize, now: Option<WallMs>) -> io::Result<usize> {
    let _lock = lock_folder(folder, FlockOperation::LockShared)?;
    // `splice` rejects a file that was opened with `O_APPEND`.
    let mut options = OpenOptions::new();
    let current = open_private(&folder.join("current"), options.write(true).create(true).truncate(false))?;
    let length = current.metadata()?.len();
    let mut end = length;
    let count = match splice(pipe, None, &current, Some(&mut end), most, SpliceFlags::NONBLOCK) {
        // Some file systems do not support `splice`.
        Err(Errno::INVAL) => {
            let mut bytes = vec![0; (BLOCK_BYTES as usize).min(most)];
            let mut from = pipe;
            let count = from.read(&mut bytes)?;
            current.write_all_at(&bytes[..count], length)?;
            count
        }
        moved => moved?,
    };
    if let Some(at) = now.filter(|_| count > 0) {
        let offset = current_offset(&list_parts(folder)?) + length;
        append_note(folder, &LogNote { offset, at, start: None })?;
    }
    Ok(count)
}

/// Records that a new run starts at the current end of the output.
pub fn note_run_start(folder: &Path, now: WallMs, start: RunStart) -> io::Result<()> {
    let _lock = lock_folder(folder, FlockOperation::LockShared)?;
    let written = fs::metadata(folder.join("current")).map_or(0, |meta| meta.len());
    let offset = current_offset(&list_parts(folder)?) + written;
    append_note(folder, &LogNote { offset, at: now, start: Some(start) })
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct RotatedPart {
    start: u64,
    length: u64,
    path: PathBuf,
}

fn list_parts(folder: &Path) -> io::Result<Vec<RotatedPart>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        if let Some(start) = name.to_str().and_then(|name| name.strip_suffix(".log")?.parse().ok()) {
            all.push(RotatedPart { start, length: entry.metadata()?.len(), path: entry.path() });
        }
    }
    all.sort_by_key(|part| part.start);
    Ok(all)
}

/// The offset of the first byte of `current`.
fn current_offset(parts: &[RotatedPart]) -> u64 {
    parts.last().map_or(0, |part| part.start + part.length)
}

fn lock_folder(folder: &Path, how: FlockOperation) -> io::Result<File> {
    let file =
        open_private(&folder.join("lock"), OpenOptions::new().create(true).truncate(false).write(true))?;
    flock(&file, how)?;
    Ok(file)
}

/// Renames files that libvirt has rotated to regular parts, oldest first.
fn take_rolled_output(folder: &Path) -> io::Result<()> {
    const ATTEMPTS: usize = 100;
    for _ in 0..ATTEMPTS {
        if list_rolled_files(folder).is_empty() {
            return Ok(());
        }
        let _lock = lock_folder(folder, FlockOperation::LockExclusive)?;
        if let Some(oldest) = list_rolled_files(folder).first() {
            oldest.rename(&folder.join(format!("{:020}.log", current_offset(&list_parts(folder)?))))?;
        }
    }
    Ok(())
}

/// Deletes the oldest parts beyond the total size limit. Counting files is not enough, because parts that libvirt
/// rotated can have any size.
fn drop_surplus_parts(folder: &Path, policy: LogRetention) -> io::Result<()> {
    let max_total = policy.max_bytes.max(BLOCK_BYTES) * policy.kept_files.max(1) as u64;
    let parts = list_parts(folder)?;
    let end = current_offset(&parts);
    for part in parts.iter().filter(|part| end - part.start > max_total + BLOCK_BYTES) {
        fs::remove_file(&part.path)?;
    }
    Ok(())
}

/// Rotates the output in `folder` if it exceeds the policy's size. No output is lost if the file system can cut off the
/// front of a file. Otherwise, output that is written directly to `current` between the copy and the truncation is
/// lost.
pub fn rotate_output(folder: &Path, policy: LogRetention) -> anyhow::Result<()> {
    if !list_rolled_files(folder).is_empty() {
        take_rolled_output(folder)?;
        drop_surplus_parts(folder, policy)?;
    }
    let path = folder.join("current");
    let Ok(meta) = fs::metadata(&path) else { return Ok(()) };
    if meta.len() <= policy.max_bytes {
        // The index grows even without output: each run of a job adds a note.
        if is_index_overgrown(folder) {
            let _lock = lock_folder(folder, FlockOperation::LockExclusive)?;
            prune_notes(folder, 0).context("cannot shorten the index")?;
        }
        return Ok(());
    }
    let _lock = lock_folder(folder, FlockOperation::LockExclusive)?;
    let mut current = match open_private(&path, OpenOptions::new().read(true).write(true)) {
        // A writing process holds a file lease on the log. The next round tries again.
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
        opened => opened?,
    };
    resolve_pending(folder, &mut current)?;
    let all = list_parts(folder)?;
    let size = current.metadata()?.len();
    // The kernel cuts off the front only if some data remain after it.
    let cut = size.saturating_sub(1) / BLOCK_BYTES * BLOCK_BYTES;
    let max_total = policy.max_bytes.max(BLOCK_BYTES) * policy.kept_files.max(1) as u64;
    let skip = cut.saturating_sub(max_total);
    let pending = folder.join("pending");
    copy_part(&mut current, skip, cut - skip, &pending)?;
    let collapsed = cut > 0 && fallocate(&current, FallocateFlags::COLLAPSE_RANGE, 0, cut).is_ok();
    if !collapsed {
        // Copy again to include new output, but only up to the retention limit: the instance may have written any
        // amount.
        let length = current.metadata()?.len().saturating_sub(skip).min(max_total + BLOCK_BYTES);
        copy_part(&mut current, skip, length, &pending)?;
        current.set_len(0)?;
    }
    fs::rename(&pending, folder.join(format!("{:020}.log", current_offset(&all) + skip)))
        .with_context(|| format!("cannot name the rotated output in {}", folder.display()))?;
    let parts = list_parts(folder)?;
    let surplus = parts.len().saturating_sub(policy.kept_files.max(1));
    for part in &parts[..surplus] {
        fs::remove_file(&part.path)?;
    }
    let oldest = parts.get(surplus).map_or(0, |part| part.start);
    prune_notes(folder, oldest).context("cannot shorten the index")
}

/// Recovers from an interrupted rotation: completes it if the front was already cut off, and otherwise undoes it.
fn resolve_pending(folder: &Path, current: &mut File) -> io::Result<()> {
    let pending = folder.join("pending");
    let Ok(mut copied) = open_part(&pending) else { return Ok(()) };
    let mut current_head = Vec::new();
    let mut pending_head = Vec::new();
    current.seek(SeekFrom::Start(0))?;
    current.take(BLOCK_BYTES).read_to_end(&mut current_head)?;
    (&mut copied).take(BLOCK_BYTES).read_to_end(&mut pending_head)?;
    if current_head.starts_with(&pending_head) {
        return fs::remove_file(&pending);
    }
    let start = current_offset(&list_parts(folder)?);
    fs::rename(&pending, folder.join(format!("{start:020}.log")))
}

/// Opens a part for reading. Never blocks, although another account owns the file.
fn open_part(path: &Path) -> io::Result<File> {
    open_private(path, OpenOptions::new().read(true))
}

/// Copies a range of the output to a new file with the same owner.
fn copy_part(from: &mut File, start: u64, length: u64, to: &Path) -> io::Result<()> {
    from.seek(SeekFrom::Start(start))?;
    match fs::remove_file(to) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let mut part = open_private(to, OpenOptions::new().write(true).create_new(true))?;
    copy_owner(&part, from)?;
    io::copy(&mut from.take(length), &mut part)?;
    Ok(())
}

/// Reads a piece of the output in `folder`.
pub fn read_output(folder: &Path, query: InstanceLogQuery) -> io::Result<InstanceLogChunk> {
    const ATTEMPTS: usize = 10;
    for _ in 0..ATTEMPTS {
        take_rolled_output(folder)?;
        let chunk = read_parts(folder, query)?;
        // The offsets are wrong if libvirt rotated `current` during the read.
        if list_rolled_files(folder).is_empty() {
            return Ok(chunk);
        }
    }
    Err(io::Error::new(io::ErrorKind::WouldBlock, "the output is being rotated all the time"))
}

fn read_parts(folder: &Path, query: InstanceLogQuery) -> io::Result<InstanceLogChunk> {
    let lock = lock_folder(folder, FlockOperation::LockShared);
    let lock = match lock {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(InstanceLogChunk::default()),
        other => other?,
    };
    let mut all = list_parts(folder)?;
    let current = folder.join("current");
    let length = fs::metadata(&current).map(|meta| meta.len()).unwrap_or(0);
    let start = current_offset(&all);
    all.push(RotatedPart { start, length, path: current });
    let oldest = all[0].start;
    let end = start + length;
    let notes = read_notes(folder);
    let first_note = |is_match: &dyn Fn(&LogNote) -> bool| {
        notes.iter().find(|note| is_match(note)).map_or(end, |note| note.offset)
    };
    let wanted = match query.from {
        InstanceLogStart::Oldest => oldest,
        InstanceLogStart::Offset(offset) => offset,
        InstanceLogStart::LastLines(lines) => find_tail_offset(&all, lines)?,
        InstanceLogStart::Since(time) => first_note(&|note| note.at >= time),
        InstanceLogStart::Run(token) => {
            first_note(&|note| note.start.as_ref().is_some_and(|start| start.token >= token))
        }
    };
    // Output is missing before the oldest part, and between two parts if more was written at once than is kept.
    let next_kept = all.iter().find(|part| wanted < part.start + part.length);
    let from = next_kept.map_or(end, |part| wanted.max(part.start));
    let mut bytes = Vec::new();
    for part in &all {
        let at = from + bytes.len() as u64;
        let room = (query.max_bytes - bytes.len()) as u64;
        if room > 0 && at >= part.start && at < part.start + part.length {
            let mut file = open_part(&part.path)?;
            file.seek(SeekFrom::Start(at - part.start))?;
            let length = room.min(part.start + part.length - at);
            bytes.reserve_exact(length as usize);
            file.take(length).read_to_end(&mut bytes)?;
        }
    }
    drop(lock);
    let end = from + bytes.len() as u64;
    let mut selected = select_notes(&notes, from, end);
    // A run that began in the missing output owns what follows. Its reader has to learn that, and so has the reader of
    // the run before it.
    let mut missed = notes.iter().filter(|note| (wanted..from).contains(&note.offset));
    if let Some(start) = missed.rfind(|note| note.start.is_some()) {
        let position = selected.partition_point(|note| note.offset < from);
        selected.insert(position, LogNote { offset: from, ..start.clone() });
    }
    Ok(InstanceLogChunk { start: from, bytes, end, notes: selected })
}

/// Returns the offset of the last `lines` lines. The oldest stored line counts only if none of it was rotated away.
fn find_tail_offset(parts: &[RotatedPart], lines: u32) -> io::Result<u64> {
    let end = parts.last().map_or(0, |part| part.start + part.length);
    let oldest = parts.first().map_or(0, |part| part.start);
    if lines == 0 {
        return Ok(end);
    }
    let mut wanted = lines;
    let mut first_whole = end;
    for part in parts.iter().rev() {
        let mut file = open_part(&part.path)?;
        let mut before = part.length;
        while before > 0 {
            let begin = before.saturating_sub(BLOCK_BYTES);
            file.seek(SeekFrom::Start(begin))?;
            let mut bytes = Vec::new();
            (&mut file).take(before - begin).read_to_end(&mut bytes)?;
            for (at, _) in bytes.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
                let offset = part.start + begin + at as u64 + 1;
                // The final newline does not start another line.
                if offset == end {
                    continue;
                }
                first_whole = offset;
                wanted -= 1;
                if wanted == 0 {
                    return Ok(offset);
                }
            }
            before = begin;
        }
    }
    Ok(if oldest == 0 || first_whole == end { oldest } else { first_whole })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    const POLICY: LogRetention = LogRetention { max_bytes: 100_000, kept_files: 2 };

    fn line(number: usize) -> String {
        format!("line {number:020}\n")
    }

    #[test]
    fn a_follower_sees_every_byte_across_rotations() {
        let folder = tempfile::tempdir().unwrap();
        let mut output = open_instance_output(folder.path()).unwrap();
        let mut seen = Vec::new();
        let mut next = 0;
        for number in 0..40_000 {
            output.write_all(line(number).as_bytes()).unwrap();
            if number % 1_000 == 0 {
                rotate_output(folder.path(), POLICY).unwrap();
                let query = InstanceLogQuery { from: InstanceLogStart::Offset(next), max_bytes: 1 << 20 };
                let chunk = read_output(folder.path(), query).unwrap();
                assert_eq!(chunk.start, next);
                seen.extend(chunk.bytes);
                next = chunk.end;
            }
        }
        let whole: String = (0..=39_000).map(line).collect();
        assert!(seen == whole.as_bytes(), "{} of {} bytes came through", seen.len(), whole.len());
        assert_eq!(list_parts(folder.path()).unwrap().len(), 2);
    }

    /// Appends as libvirt's daemon for logs does, which rotates by itself.
    fn write_and_roll(folder: &Path, text: &str, max_bytes: u64) {
        let path = |number: usize| folder.join(format!("current.{number}"));
        let current = folder.join("current");
        if fs::metadata(&current).is_ok_and(|about| about.len() + text.len() as u64 > max_bytes) {
            for number in (0..2).rev() {
                let _ = fs::rename(path(number), path(number + 1));
            }
            fs::rename(&current, path(0)).unwrap();
        }
        let mut file = OpenOptions::new().create(true).append(true).open(current).unwrap();
        file.write_all(text.as_bytes()).unwrap();
    }

    #[test]
    fn output_that_somebody_else_rotates_loses_no_line_and_doubles_none() {
        const LINES: usize = 20_000;
        let folder = tempfile::tempdir().unwrap();
        drop(open_instance_output(folder.path()).unwrap());
        let at = folder.path().to_owned();
        let writing = std::thread::spawn(move || {
            for number in 0..LINES {
                // It may roll at most as often between two looks as it has files.
                while at.join("current.1").exists() {
                    std::thread::yield_now();
                }
                write_and_roll(&at, &line(number), 20_000);
            }
        });
        let mut seen = Vec::new();
        let mut next = 0;
        loop {
            let over = writing.is_finished();
            let query = InstanceLogQuery { from: InstanceLogStart::Offset(next), max_bytes: 1 << 20 };
            let Ok(chunk) = read_output(folder.path(), query) else { continue };
            assert_eq!(chunk.start, next);
            if over && chunk.bytes.is_empty() {
                break;
            }
            seen.extend(chunk.bytes);
            next = chunk.end;
        }
        writing.join().unwrap();
        assert!(seen == (0..LINES).map(line).collect::<String>().as_bytes());
        // What is kept is bounded by its size, however many files it has come in.
        rotate_output(folder.path(), POLICY).unwrap();
        write_and_roll(folder.path(), "end\n", 1);
        rotate_output(folder.path(), POLICY).unwrap();
        let kept: u64 = list_parts(folder.path()).unwrap().iter().map(|part| part.length).sum();
        assert!((150_000..=300_000).contains(&kept), "{kept}");
    }

    #[test]
    fn rotated_parts_belong_to_whom_the_output_belongs_and_to_nobody_else() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("logs/web.0");
        let mut output = open_instance_output(&folder).unwrap();
        let owner =
            if rustix::process::getuid().is_root() { 60_001 } else { output.metadata().unwrap().uid() };
        std::os::unix::fs::fchown(&output, Some(owner), None).unwrap();
        output.write_all(&vec![b'x'; 200_000]).unwrap();
        rotate_output(&folder, POLICY).unwrap();
        let of = |path: &Path| fs::metadata(path).map(|about| (about.uid(), about.mode() & 0o777)).unwrap();
        assert_eq!(of(&folder).1, 0o711);
        assert_eq!(of(&folder.join("current")), (owner, 0o600));
        for part in list_parts(&folder).unwrap() {
            assert_eq!(of(&part.path), (owner, 0o600), "{part:?}");
        }
        assert_eq!(of(&folder.join("lock")).1, 0o600);
    }

    #[test]
    fn who_writes_the_output_keeps_nobody_waiting_by_a_lease_on_it() {
        let folder = tempfile::tempdir().unwrap();
        let current = folder.path().join("current");
        drop(open_instance_output(folder.path()).unwrap());
        let mut output = OpenOptions::new().write(true).open(&current).unwrap();
        output.write_all(&vec![b'x'; 200_000]).unwrap();
        let control = |what: libc::c_int, value: libc::c_int| {
            #[expect(unsafe_code, reason = "leases are reached only through the C library")]
            // SAFETY: it takes a descriptor that is open and two numbers.
            unsafe {
                libc::fcntl(std::os::fd::AsRawFd::as_raw_fd(&output), what, value)
            }
        };
        // Who holds a lease is told of others by a signal; the usual one would end the tests. Its number is that of
        // every Linux; the crate has it for some only.
        const SET_SIGNAL: libc::c_int = 10;
        assert_eq!(control(SET_SIGNAL, libc::SIGURG), 0);
        assert_eq!(control(libc::F_SETLEASE, libc::F_WRLCK), 0);
        let begun = std::time::Instant::now();
        rotate_output(folder.path(), POLICY).unwrap();
        assert!(list_parts(folder.path()).unwrap().is_empty());
        let query = InstanceLogQuery { from: InstanceLogStart::LastLines(1), max_bytes: 100 };
        assert_eq!(read_output(folder.path(), query).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert!(begun.elapsed().as_secs() < 5);
        assert_eq!(control(libc::F_SETLEASE, libc::F_UNLCK), 0);
        rotate_output(folder.path(), POLICY).unwrap();
        assert_eq!(list_parts(folder.path()).unwrap().len(), 1);
    }

    #[test]
    fn the_tail_counts_lines_back_into_rotated_parts() {
        let folder = tempfile::tempdir().unwrap();
        let mut output = open_instance_output(folder.path()).unwrap();
        for number in 0..10_000 {
            output.write_all(line(number).as_bytes()).unwrap();
        }
        rotate_output(folder.path(), POLICY).unwrap();
        let tail = |lines| {
            let query = InstanceLogQuery { from: InstanceLogStart::LastLines(lines), max_bytes: 1 << 20 };
            String::from_utf8(read_output(folder.path(), query).unwrap().bytes).unwrap()
        };
        assert_eq!(tail(0), "");
        assert_eq!(tail(1), line(9_999));
        assert_eq!(tail(5_000), (5_000..10_000).map(line).collect::<String>());
        let missing = folder.path().join("nothing");
        let query = InstanceLogQuery { from: InstanceLogStart::LastLines(5), max_bytes: 100 };
        assert_eq!(read_output(&missing, query).unwrap(), InstanceLogChunk::default());
    }

    #[test]
    fn a_tail_is_whole_lines_however_little_is_read_at_a_time() {
        let folder = tempfile::tempdir().unwrap();
        let mut output = open_instance_output(folder.path()).unwrap();
        for round in 0..5 {
            for number in 0..10_000 {
                output.write_all(line(round * 10_000 + number).as_bytes()).unwrap();
            }
            rotate_output(folder.path(), POLICY).unwrap();
        }
        let first = |lines| {
            let query = InstanceLogQuery { from: InstanceLogStart::LastLines(lines), max_bytes: 26 };
            let chunk = read_output(folder.path(), query).unwrap();
            (chunk.start, String::from_utf8(chunk.bytes).unwrap())
        };
        assert_eq!(first(9_000).1, line(41_000));
        // More than is kept: the oldest line was cut by the rotation, and is none.
        let (start, text) = first(1_000_000);
        assert!(start > 0 && text.starts_with("line ") && text.ends_with('\n'), "{text:?}");
    }

    #[test]
    fn output_is_found_by_its_time_and_by_its_run() {
        let folder = tempfile::tempdir().unwrap();
        drop(open_instance_output(folder.path()).unwrap());
        let start = |token: &str| RunStart {
            token: token.parse().unwrap(),
            restart: 0,
            after: "ended with code 3".to_owned(),
        };
        append_output(folder.path(), b"old\n", Some(WallMs(1_000))).unwrap();
        note_run_start(folder.path(), WallMs(2_000), start("1.9")).unwrap();
        append_output(folder.path(), b"new\n", Some(WallMs(2_001))).unwrap();
        append_output(folder.path(), b"newer\n", None).unwrap();
        let read = |from| read_output(folder.path(), InstanceLogQuery { from, max_bytes: 100 }).unwrap();
        assert_eq!(read(InstanceLogStart::Since(WallMs(500))).bytes, b"old\nnew\nnewer\n");
        assert_eq!(read(InstanceLogStart::Since(WallMs(1_500))).bytes, b"new\nnewer\n");
        assert_eq!(read(InstanceLogStart::Since(WallMs(3_000))).bytes, b"");
        let run = read(InstanceLogStart::Run("1.8".parse().unwrap()));
        assert_eq!((run.start, run.bytes.as_slice()), (4, &b"new\nnewer\n"[..]));
        assert_eq!(run.notes[0].start, Some(start("1.9")));
        assert_eq!(run.notes[1].at, WallMs(2_001));
        assert_eq!(read(InstanceLogStart::Run("1.10".parse().unwrap())).bytes, b"");
    }

    #[test]
    fn a_run_is_found_after_rotations_and_beyond_output_that_was_dropped() {
        let folder = tempfile::tempdir().unwrap();
        drop(open_instance_output(folder.path()).unwrap());
        let mut written = 0;
        let mut run = |token: &str, lines: usize| {
            let start = RunStart { token: token.parse().unwrap(), restart: 0, after: String::new() };
            note_run_start(folder.path(), WallMs(1), start).unwrap();
            let text: String = (written..written + lines).map(line).collect();
            append_output(folder.path(), text.as_bytes(), Some(WallMs(2))).unwrap();
            rotate_output(folder.path(), POLICY).unwrap();
            written += lines;
            text
        };
        // Reads as `job logs` does: from the run's start to the start of a later run.
        let read_run = |token: &str| {
            let token = token.parse().unwrap();
            let (mut from, mut text) = (InstanceLogStart::Run(token), Vec::new());
            loop {
                let chunk = read_output(folder.path(), InstanceLogQuery { from, max_bytes: 50_000 }).unwrap();
                let later =
                    chunk.notes.iter().find(|note| note.start.as_ref().is_some_and(|run| run.token > token));
                let end = later.map_or(chunk.end, |note| note.offset);
                text.extend(&chunk.bytes[..(end - chunk.start) as usize]);
                if later.is_some() || chunk.bytes.is_empty() {
                    return String::from_utf8(text).unwrap();
                }
                from = InstanceLogStart::Offset(chunk.end);
            }
        };
        let first = run("1.5", 5_000);
        assert!(read_run("1.5") == first, "all of it is kept");
        let second = run("1.7", 50_000);
        let kept = read_run("1.7");
        assert!(kept.len() >= 200_000 && kept.ends_with(&second[second.len() - 200_000..]), "{}", kept.len());
        let third = run("1.9", 50_000);
        assert!(read_run("1.9").ends_with(&third[third.len() - 200_000..]));
        assert_eq!(read_run("1.5"), "", "the output of later runs is not that of the first");
    }
}
