//! The log writer: a separate process that appends the output of native processes to their logs. Because it is
//! separate, neither heavy output nor a slow disk can delay a deadline. It also keeps collecting output while guard and
//! node restart, or are replaced by a release without output pipes. The guard starts it and restarts it; meanwhile
//! output waits in the pipes.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_host::instance_logs::append_from_pipe;
use quorate_host::layout::DataLayout;
use quorate_host::log_index::NOTE_INTERVAL_MS;
use quorate_host::system::wall_now;
use quorate_model::units::WallMs;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::GuardArgs;
use super::output_pipe::{END, NEW_SUFFIX, bell_path, make_pipe, parse_pipe_name, pipes_dir};
use super::records::make_private_folder;
use super::server::{take_hold_pipe, take_lock};
use crate::guard_log::GuardLog;
use crate::signals::ExitSignals;

/// The lock file that allows only one log writer per data directory.
const WRITER_LOCK: &str = "log-writer.lock";

/// The most bytes moved from one pipe before the other pipes get a turn.
const MOST_BYTES: usize = 256 * 1024;

/// The pause after a small read. It lets output accumulate, so that a process that writes line by line does not wake
/// the writer for every line.
const GATHER_TIME: Duration = Duration::from_millis(2);

/// How long the writer keeps draining pipes after it was asked to exit, while the instances are being killed.
const FINAL_TIMEOUT: Duration = Duration::from_secs(5);

/// One run's output.
struct OpenPipe {
    pipe: File,
    path: PathBuf,
    log_folder: PathBuf,
    noted_at: WallMs,
    /// How much output was discarded since the last write that succeeded.
    lost_bytes: u64,
}

struct LogWriter {
    layout: DataLayout,
    bell: File,
    signals: ExitSignals,
    hold_pipe: Option<BorrowedFd<'static>>,
    pipes: BTreeMap<OsString, OpenPipe>,
    log: GuardLog,
    buffer: Vec<u8>,
}

/// Runs the log writer until it has had no pipes for the idle timeout, or is asked to exit.
pub fn run_log_writer(args: &GuardArgs, signals: ExitSignals) -> anyhow::Result<()> {
    let layout = DataLayout::new(&args.data_dir);
    make_private_folder(&pipes_dir(&layout))?;
    let Ok(_lock) = take_lock(&layout, WRITER_LOCK) else { return Ok(()) };
    let _ = rustix::process::setsid();
    let _ = rustix::thread::set_name(c"quorate-logs");
    // The output of services must not get ahead of the node's log on the disk.
    quorate_host::system::reset_priority();
    let _ = std::env::set_current_dir("/");
    // Each run needs a descriptor.
    quorate_host::system::raise_descriptor_limit();
    let hold = args.hold.map(take_hold_pipe).transpose()?;
    let path = bell_path(&layout);
    make_pipe(&path)?;
    // Open the bell for writing too, or it would report end of file whenever no other writer has it open.
    let bell = OpenOptions::new().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    let mut writer = LogWriter {
        log: GuardLog::open(layout.guard_dir().join("log-writer.log")),
        layout,
        bell,
        signals,
        hold_pipe: hold,
        pipes: BTreeMap::new(),
        buffer: vec![0; 4_096],
    };
    writer.run(Duration::from_millis(args.idle_exit))
}

impl LogWriter {
    fn run(&mut self, mut idle_exit: Duration) -> anyhow::Result<()> {
        let mut idle_since = Instant::now();
        let mut exit_at = None::<Instant>;
        self.open_new_pipes();
        loop {
            if !self.pipes.is_empty() {
                idle_since = Instant::now();
            }
            let left = match exit_at {
                Some(at) if self.pipes.is_empty() || Instant::now() > at => return Ok(()),
                Some(at) => Some(at.saturating_duration_since(Instant::now())),
                None if self.pipes.is_empty() => Some(idle_exit.saturating_sub(idle_since.elapsed())),
                None => None,
            };
            if left.is_some_and(|left| left.is_zero()) && self.pipes.is_empty() {
                return Ok(());
            }
            let (bell_rang, hold_closed, ready) = self.wait(left)?;
            if self.signals.take_request().is_some() {
                // An instance that is stopping still writes, and must not block on a full pipe.
                idle_exit = Duration::ZERO;
            }
            if hold_closed {
                exit_at.get_or_insert_with(|| Instant::now() + FINAL_TIMEOUT);
                self.hold_pipe = None;
            }
            if bell_rang {
                let count = self.bell.read(&mut self.buffer).unwrap_or(0);
                if self.buffer[..count].contains(&END) {
                    exit_at.get_or_insert_with(|| Instant::now() + FINAL_TIMEOUT);
                }
                self.open_new_pipes();
            }
            let mut most_moved = 0;
            for name in ready {
                most_moved = most_moved.max(self.take_in(&name));
            }
            if most_moved < MOST_BYTES / 64 {
                std::thread::sleep(GATHER_TIME);
            }
        }
    }

    /// Waits for an event. Returns whether the bell rang, whether the hold pipe closed, and which pipes are ready.
    fn wait(&self, left: Option<Duration>) -> anyhow::Result<(bool, bool, Vec<OsString>)> {
        let mut fds = vec![PollFd::new(&self.bell, PollFlags::IN)];
        fds.extend(self.pipes.values().map(|one| PollFd::new(&one.pipe, PollFlags::IN)));
        fds.extend(
            self.hold_pipe.iter().map(|hold| PollFd::from_borrowed_fd(hold.as_fd(), PollFlags::empty())),
        );
        let signals_at = fds.len();
        fds.push(PollFd::new(&self.signals, PollFlags::IN));
        let left = left.map(|left| Timespec {
            tv_sec: left.as_secs().cast_signed(),
            tv_nsec: left.subsec_nanos().into(),
        });
        match poll(&mut fds, left.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let is_ready = |fd: &PollFd<'_>| !fd.revents().is_empty();
        let ready = self.pipes.keys().zip(&fds[1..]).filter(|(_, fd)| is_ready(fd));
        let ready = ready.map(|(name, _)| name.clone()).collect();
        let hold_closed = self.hold_pipe.is_some() && is_ready(&fds[signals_at - 1]);
        Ok((is_ready(&fds[0]), hold_closed, ready))
    }

    /// Opens all pipes that are not open yet. Renaming a new pipe to its final name tells the guard that it has a
    /// reader.
    fn open_new_pipes(&mut self) {
        let Ok(entries) = fs::read_dir(pipes_dir(&self.layout)) else { return };
        for entry in entries.flatten() {
            let found = entry.file_name();
            let Some(name) = found.to_str() else { continue };
            let taken = name.strip_suffix(NEW_SUFFIX);
            let is_new = taken.is_some();
            let name = taken.unwrap_or(name);
            let Some(slot) = parse_pipe_name(name) else { continue };
            let key = OsString::from(name);
            if !is_new && self.pipes.contains_key(&key) {
                continue;
            }
            let mut options = OpenOptions::new();
            let opened =
                options.read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOFOLLOW).open(entry.path());
            let path = entry.path().with_file_name(&key);
            match opened {
                Ok(pipe) if is_abandoned(&entry.path(), &pipe) => remove_if_same(&entry.path(), &pipe),
                Ok(pipe) if !is_new || fs::rename(entry.path(), &path).is_ok() => {
                    let log_folder = self.layout.logs_dir(&slot);
                    let open = OpenPipe { pipe, path, log_folder, noted_at: WallMs(0), lost_bytes: 0 };
                    self.pipes.insert(key, open);
                }
                // The rename failed because the pipe was removed meanwhile.
                Ok(_) => {}
                Err(error) => self.log.write_line(&format!("{slot}: its output cannot be read: {error}")),
            }
        }
    }

    /// Appends pending output from one pipe to its log and returns the byte count. Closes a pipe that has no writers
    /// left.
    fn take_in(&mut self, name: &OsString) -> usize {
        let Some(open) = self.pipes.get_mut(name) else { return 0 };
        let now = wall_now();
        let is_due = now.0.abs_diff(open.noted_at.0) >= NOTE_INTERVAL_MS;
        let appended = mark_gap(open)
            .and_then(|()| append_from_pipe(&open.log_folder, &open.pipe, MOST_BYTES, is_due.then_some(now)));
        let moved = match appended {
            // The pipe is empty, or the log's owner holds a file lease on the log.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return 0,
            Err(error) => {
                if open.lost_bytes == 0 {
                    let folder = open.log_folder.display();
                    self.log.write_line(&format!("{folder}: output is lost: {error}"));
                }
                // Discard the output, so that a full disk never blocks a service.
                let discarded = open.pipe.read(&mut self.buffer);
                open.lost_bytes += discarded.as_ref().map_or(0, |count| *count as u64);
                discarded.unwrap_or(1)
            }
            Ok(count) => count,
        };
        if moved == 0 {
            remove_if_same(&open.path, &open.pipe);
            self.pipes.remove(name);
        } else if is_due {
            open.noted_at = now;
        }
        moved
    }
}

/// Says in the log that output was lost. The note has a line of its own, or the half lines on both sides of the gap would
/// read as one that the service never wrote.
fn mark_gap(open: &mut OpenPipe) -> io::Result<()> {
    if open.lost_bytes == 0 {
        return Ok(());
    }
    let note = format!("\n[quorate: {} bytes of output could not be stored here]\n", open.lost_bytes);
    let (reader, mut writer) = io::pipe()?;
    writer.write_all(note.as_bytes())?;
    drop(writer);
    if append_from_pipe(&open.log_folder, &File::from(OwnedFd::from(reader)), note.len(), None)? < note.len()
    {
        return Err(io::ErrorKind::StorageFull.into());
    }
    open.lost_bytes = 0;
    Ok(())
}

/// True for an empty pipe that no process has open for writing, as after a loss of power. `poll` reports that only once a
/// writer has come and gone since the pipe was opened, so such a pipe would otherwise stay for ever.
fn is_abandoned(path: &Path, pipe: &File) -> bool {
    drop(OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK | libc::O_NOFOLLOW).open(path));
    let mut fds = [PollFd::new(pipe, PollFlags::IN)];
    poll(&mut fds, Some(&Timespec::default())).is_ok() && fds[0].revents() == PollFlags::HUP
}

/// Unlinks a pipe, unless a later run has reused the name.
fn remove_if_same(path: &Path, pipe: &File) {
    let inode = |metadata: io::Result<fs::Metadata>| metadata.ok().map(|metadata| metadata.ino());
    if inode(fs::symlink_metadata(path)) == inode(pipe.metadata()) {
        let _ = fs::remove_file(path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_is_abandoned_only_without_a_writer_and_without_output() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("pipe");
        make_pipe(&path).unwrap();
        let reader = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(&path).unwrap();
        assert!(is_abandoned(&path, &reader));
        let mut writer = OpenOptions::new().write(true).open(&path).unwrap();
        assert!(!is_abandoned(&path, &reader));
        writer.write_all(b"last words").unwrap();
        drop(writer);
        assert!(!is_abandoned(&path, &reader));
    }

    #[test]
    fn a_gap_is_marked_once_on_a_line_of_its_own() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("current");
        fs::write(&log, "half a li").unwrap();
        let mut open = OpenPipe {
            pipe: tempfile::tempfile().unwrap(),
            path: PathBuf::new(),
            log_folder: folder.path().to_owned(),
            noted_at: WallMs(0),
            lost_bytes: 70,
        };
        mark_gap(&mut open).unwrap();
        mark_gap(&mut open).unwrap();
        let expected = "half a li\n[quorate: 70 bytes of output could not be stored here]\n";
        assert_eq!(fs::read_to_string(&log).unwrap(), expected);
    }
}
