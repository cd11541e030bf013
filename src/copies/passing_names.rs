//! Notices names that came and went before a walk could look at them.
//!
//! Such a name may have been a hard link, and inotify reports a write only for the name that was used. So any file may
//! have changed, and all stamps have to be compared. A new file that is renamed into place raises no such doubt.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::hash::{DefaultHasher, Hash, Hasher};

use rustix::fs::inotify::ReadFlags;

use crate::index::WatchId;

#[derive(Default)]
pub(crate) struct PassingNames {
    /// The hashes of the names that are new since the last walk began. A collision only adds a doubt.
    new: HashSet<u64>,
    /// Those that the last walk was told of, and may not have reached in time.
    earlier: HashSet<u64>,
    /// The renames of such names that have not arrived in a watched folder.
    departures: HashSet<u32>,
    has_doubt: bool,
}

impl PassingNames {
    pub(crate) fn add_event(&mut self, watch: WatchId, name: &OsStr, event: ReadFlags, cookie: u32) {
        let arrives = event.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO);
        if event.contains(ReadFlags::ISDIR) {
            // A new folder has no watch yet, and one that leaves takes its new names along.
            self.has_doubt |= arrives || event.contains(ReadFlags::MOVED_FROM);
            return;
        }
        let mut hasher = DefaultHasher::new();
        (watch, name).hash(&mut hasher);
        let key = hasher.finish();
        if !self.has_doubt && (self.new.contains(&key) || self.earlier.contains(&key)) {
            self.has_doubt = event.intersects(ReadFlags::DELETE | ReadFlags::MOVED_TO);
            if event.contains(ReadFlags::MOVED_FROM) {
                self.departures.insert(cookie);
            }
        }
        if arrives {
            self.new.insert(key);
            self.departures.remove(&cookie);
        }
    }

    /// Call this before each walk. True if a name may have passed since the last call.
    pub(crate) fn take_doubt(&mut self) -> bool {
        let ended = std::mem::take(self);
        self.earlier = ended.new;
        ended.has_doubt || !ended.departures.is_empty()
    }
}
