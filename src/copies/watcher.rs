//! Learns from inotify which names in a state folder have changed, so that a freeze need not look at the others.
//!
//! A folder is watched before it is listed, so each change is either seen by that walk or reported afterwards. inotify
//! does not report writes through `mmap` or asynchronous IO, but it does report when a file that was open for writing is
//! closed and unmapped. Whatever is still open is found by [`crate::open_files`].

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use quorate_host::beneath::OpenFolder;
use quorate_host::lock::lock;
use quorate_host::system::read_text;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;

use crate::index::WatchId;
use crate::passing_names::PassingNames;

/// The kernel's queue holds 16,384 events by default, so it is emptied this often while events come.
const DRAIN_INTERVAL: Duration = Duration::from_millis(10);
/// With more changed names than this, looking at every entry costs no more.
const MAX_NAMES: usize = 250_000;
/// A service that writes without a pause must not keep the reader of the queue busy for ever.
const MAX_EVENTS_AT_ONCE: usize = 1_000_000;
/// The smallest limit on watches that a kernel has by default.
const DEFAULT_WATCH_LIMIT: WatchId = 8_192;
/// An account has 128 inotify instances by default, so at most this many watchers outlast their copies.
const MAX_KEPT_WATCHERS: WatchId = 32;

/// The sum of what the watchers of this process have reserved.
static RESERVED_WATCHES: Mutex<WatchId> = Mutex::new(0);

/// The changed names in each watched folder. A folder whose own metadata changed may have none.
pub(crate) type ChangedNames = HashMap<WatchId, HashSet<OsString>>;

/// Why every entry has to be looked at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WatchGap {
    TooManyFolders,
    TooManyChanges,
    FileSystem,
    Refused(Errno),
    UnknownOpenFiles,
    UnreportedChange,
    OldPeer,
}

impl fmt::Display for WatchGap {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooManyFolders => write!(to, "fs.inotify.max_user_watches is too low for its folders"),
            Self::TooManyChanges => write!(to, "too many entries changed at once"),
            Self::FileSystem => write!(to, "it does not lie wholly on ext4, XFS, Btrfs or F2FS"),
            Self::Refused(error) => write!(to, "inotify cannot be used: {error}"),
            Self::UnknownOpenFiles => write!(to, "the node cannot list the files that the instance has open"),
            Self::UnreportedChange => write!(to, "a file changed through a name that is not in the folder"),
            Self::OldPeer => write!(to, "the standby node has not been upgraded"),
        }
    }
}

#[derive(Default)]
struct Noted {
    names: ChangedNames,
    count: usize,
    gap: Option<WatchGap>,
    passing: PassingNames,
}

struct EventQueue {
    inotify: OwnedFd,
    /// Becomes readable when the watcher is dropped.
    ended: OwnedFd,
    noted: Mutex<Noted>,
}

/// The watches on one state folder. They end when this value is dropped.
pub(crate) struct FolderWatcher {
    queue: Arc<EventQueue>,
    /// The account's other programs need watches too, so one copy takes at most half of them.
    most_watches: WatchId,
    /// Set once a folder could not be watched.
    failure: Option<WatchGap>,
    highest_watch: WatchId,
    reserved: WatchId,
    /// Set when the changes that were taken may lack a file that was written through another name.
    pub(crate) has_doubt: bool,
}

impl Drop for FolderWatcher {
    fn drop(&mut self) {
        *lock(&RESERVED_WATCHES) -= self.reserved;
        let _a_new_counter_has_room = rustix::io::write(&self.queue.ended, &1_u64.to_ne_bytes());
    }
}

impl FolderWatcher {
    pub(crate) fn start() -> Result<Self, WatchGap> {
        let inotify =
            inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).map_err(WatchGap::Refused)?;
        let ended = eventfd(0, EventfdFlags::CLOEXEC).map_err(WatchGap::Refused)?;
        let queue = Arc::new(EventQueue { inotify, ended, noted: Mutex::default() });
        let weak = Arc::downgrade(&queue);
        let drain = move || {
            while let Some(queue) = weak.upgrade() {
                let _an_error_only_ends_the_wait = poll(
                    &mut [
                        PollFd::new(&queue.inotify, PollFlags::IN),
                        PollFd::new(&queue.ended, PollFlags::IN),
                    ],
                    None,
                );
                queue.drain(&mut lock(&queue.noted));
                drop(queue);
                thread::sleep(DRAIN_INTERVAL);
            }
        };
        thread::Builder::new().spawn(drain).map_err(|_| WatchGap::Refused(Errno::AGAIN))?;
        // If the limit cannot be read, the lowest usual one is the safe guess.
        let limit =
            read_text("/proc/sys/fs/inotify/max_user_watches").ok().and_then(|text| text.trim().parse().ok());
        Ok(Self {
            queue,
            most_watches: limit.unwrap_or(DEFAULT_WATCH_LIMIT) / 2,
            failure: None,
            highest_watch: 0,
            reserved: 0,
            has_doubt: false,
        })
    }

    /// True if the watches may stay until the next copy. All that stay take at most a quarter of the account's limit.
    pub(crate) fn reserve(&mut self) -> bool {
        let budget = self.most_watches / 2;
        let more = self.highest_watch.max(budget / MAX_KEPT_WATCHERS) - self.reserved;
        let mut total = lock(&RESERVED_WATCHES);
        if self.failure.is_some() || *total + more > budget {
            return false;
        }
        *total += more;
        self.reserved += more;
        true
    }

    /// Nothing reads the kernel's queue until the returned value is dropped.
    #[cfg(test)]
    pub(crate) fn hold_queue(&self) -> impl Sized {
        lock(&self.queue.noted)
    }

    /// Returns the same id for the same folder, wherever it has been moved.
    pub(crate) fn watch_folder(&mut self, folder: &OpenFolder) -> Option<WatchId> {
        if self.failure.is_some() {
            return None;
        }
        let events = WatchFlags::CREATE
            | WatchFlags::DELETE
            | WatchFlags::MOVED_FROM
            | WatchFlags::MOVED_TO
            | WatchFlags::MODIFY
            | WatchFlags::ATTRIB
            | WatchFlags::CLOSE_WRITE;
        match inotify::add_watch(&self.queue.inotify, folder.descriptor_path(), events) {
            // The kernel counts the watches of each instance from 1.
            Ok(id) if id <= self.most_watches => {
                self.highest_watch = self.highest_watch.max(id);
                return Some(id);
            }
            Ok(_) | Err(Errno::NOSPC) => self.give_up(WatchGap::TooManyFolders),
            Err(error) => self.give_up(WatchGap::Refused(error)),
        }
        None
    }

    pub(crate) fn give_up(&mut self, why: WatchGap) {
        self.failure.get_or_insert(why);
    }

    /// True if this name has had an event since the changes were last taken, or if that cannot be told.
    pub(crate) fn may_have_event(&self, watch: WatchId, name: &OsStr) -> bool {
        let mut noted = lock(&self.queue.noted);
        self.queue.drain(&mut noted);
        noted.gap.is_some() || noted.names.get(&watch).is_some_and(|names| names.contains(name))
    }

    /// Returns what has changed since the last call. After an error, the caller has to look at every entry.
    pub(crate) fn take_changes(&mut self) -> Result<ChangedNames, WatchGap> {
        let mut noted = lock(&self.queue.noted);
        self.queue.drain(&mut noted);
        let Noted { names, gap, mut passing, .. } = std::mem::take(&mut *noted);
        self.has_doubt |= passing.take_doubt() || gap.is_some();
        noted.passing = passing;
        self.failure.or(gap).map_or(Ok(names), Err)
    }
}

impl EventQueue {
    fn drain(&self, noted: &mut Noted) {
        let mut buffer = [MaybeUninit::uninit(); 16 * 1024];
        let mut events = inotify::Reader::new(&self.inotify, &mut buffer);
        for _ in 0..MAX_EVENTS_AT_ONCE {
            let event = match events.next() {
                Ok(event) => event,
                Err(Errno::AGAIN) => return,
                Err(Errno::INTR) => continue,
                Err(error) => {
                    noted.gap = Some(WatchGap::Refused(error));
                    return;
                }
            };
            if event.events().contains(ReadFlags::UNMOUNT) {
                noted.gap = Some(WatchGap::FileSystem);
            } else if event.events().contains(ReadFlags::QUEUE_OVERFLOW) || noted.count >= MAX_NAMES {
                noted.gap = Some(WatchGap::TooManyChanges);
            } else {
                let names = noted.names.entry(event.wd()).or_default();
                if let Some(name) = event.file_name() {
                    let name = OsStr::from_bytes(name.to_bytes());
                    noted.count += usize::from(names.insert(name.to_owned()));
                    noted.passing.add_event(event.wd(), name, event.events(), event.cookie());
                }
            }
        }
        noted.gap = Some(WatchGap::TooManyChanges);
    }
}
