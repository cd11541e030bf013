//! Finds the members of a software RAID 1, and notices when they change. The array has no queue of requests, so the
//! disks below it are traced instead.
//!
//! All working members are traced, because one would not do. A write completes on each at its own time, and any of
//! them may serve a read. So a read after the first event can still return the old contents, and only the last event
//! makes the next look read them again. A write also skips a member that has bad blocks in its place.
//!
//! The periodic `check` of an array keeps the trace. It writes only to mend an unreadable sector, which is an event.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// A disk or partition of an array.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MirrorMember {
    /// Its folder `md/dev-NAME` in sysfs.
    pub(super) folder: PathBuf,
    /// The sector at which the array's data begin. `None` for a spare or failed member, which serves no reads.
    pub(super) offset: Option<u64>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum MirrorState {
    Steady(Vec<MirrorMember>),
    /// The members may differ, so what a read returns can change without a write.
    Resynchronising,
    /// Another level, metadata that the kernel does not manage, or writes that are acknowledged ahead of a member.
    Untested,
}

pub(super) struct Mirror {
    folder: PathBuf,
    pub(super) state: MirrorState,
    /// The kernel flags these files at a change until they are read again, which they never are. That reveals a member
    /// that has failed and returned between two looks.
    watched: Vec<File>,
}

impl Mirror {
    /// `folder` is the array's `md` in sysfs.
    pub(super) fn open(folder: PathBuf) -> io::Result<Self> {
        let mut watched = Vec::new();
        if read_word(&folder, "level")? != "raid1" {
            return Ok(Self { folder, state: MirrorState::Untested, watched });
        }
        let states = list_members(&folder)?.into_iter().map(|member| member.join("state"));
        for path in states.chain([folder.join("degraded"), folder.join("level")]) {
            let mut file = File::open(path)?;
            file.read_to_end(&mut Vec::new())?;
            watched.push(file);
        }
        Ok(Self { state: read_state(&folder)?, folder, watched })
    }

    /// Costs one system call, but does not show a new spare or the start of a resynchronisation.
    pub(super) fn has_announced_change(&self) -> bool {
        let mut files: Vec<_> = self.watched.iter().map(|file| PollFd::new(file, PollFlags::PRI)).collect();
        rustix::io::retry_on_intr(|| poll(&mut files, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }))) != Ok(0)
    }

    pub(super) fn has_other_state(&self) -> bool {
        !read_state(&self.folder).is_ok_and(|state| state == self.state)
    }
}

fn read_state(array: &Path) -> io::Result<MirrorState> {
    if read_word(array, "level")? != "raid1" || !read_word(array, "metadata_version")?.starts_with("1.") {
        return Ok(MirrorState::Untested);
    }
    // The kernel also says `recover` while it merely looks for work, so the members' slots decide about that.
    let is_quiet =
        matches!(read_word(array, "sync_action")?.as_str(), "idle" | "check" | "frozen" | "recover");
    if !is_quiet || read_word(array, "resync_start")? != "none" {
        return Ok(MirrorState::Resynchronising);
    }
    let mut members = Vec::new();
    for folder in list_members(array)? {
        let flags = read_word(&folder, "state")?;
        let has = |flag: &str| flags.split(',').any(|found| found == flag);
        if has("write_mostly") && read_word(array, "bitmap/backlog")? != "0" {
            return Ok(MirrorState::Untested);
        }
        // A working member is also called faulty while it has unrecorded bad blocks. A failed one is not in sync.
        let offset = if has("in_sync") {
            Some(read_word(&folder, "offset")?.parse().map_err(io::Error::other)?)
        } else if read_word(&folder, "slot")? == "none" {
            None
        } else {
            return Ok(MirrorState::Resynchronising);
        };
        members.push(MirrorMember { folder, offset });
    }
    Ok(MirrorState::Steady(members))
}

fn list_members(array: &Path) -> io::Result<Vec<PathBuf>> {
    let mut members = Vec::new();
    for entry in fs::read_dir(array)? {
        let entry = entry?;
        if entry.file_name().as_encoded_bytes().starts_with(b"dev-") {
            members.push(entry.path());
        }
    }
    members.sort();
    Ok(members)
}

fn read_word(folder: &Path, name: &str) -> io::Result<String> {
    Ok(fs::read_to_string(folder.join(name))?.trim().to_owned())
}
