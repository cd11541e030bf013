//! Closes a node's data directory to the other accounts of its host: at each start what the node keeps there for
//! itself, and once the folders of services, which earlier releases made readable for everybody. Follows no link, and
//! looks no further into what belongs to a service than its folder.

use std::collections::BTreeSet;
use std::fs::{self, DirEntry, FileType, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use quorate_core::ids::SlotId;

use crate::file_modes::{OWNER_FILE, OWNER_ONLY, PASS_THROUGH, make_folder, open_private, restrict_mode};
use crate::guard::find_root_container_slots;
use crate::layout::{DISK_SUFFIX, parse_slot_dir_name};

/// What the node keeps in files right in its directory. Others that lie there are their operator's.
const OWN_FILES: [&str; 12] = [
    "identity",
    "secret",
    "secret.other",
    "node.lock",
    "lease_epoch",
    "raft_timing",
    "cluster_addresses",
    "ca.pem",
    "audit.jsonl",
    "audit.jsonl.1",
    "node.yaml",
    "detours.json",
];
/// Stands among the folders of services once they were closed: what is opened again later stays open.
const CLOSED_MARK: &str = ".closed";
/// A service's folder with more entries than this is not searched for those of other accounts.
const MAX_SEARCHED_ENTRIES: usize = 4_096;

/// Closes the directory. What cannot be closed is logged, and keeps no node from starting.
pub(super) fn close_data_dir(root: &Path) {
    narrow_mode(root, PASS_THROUGH);
    for entry in list_entries(root, FileType::is_file) {
        if is_own_file(&entry.file_name().to_string_lossy())
            && let Some(mode) = narrow_mode(&entry.path(), OWNER_FILE)
            && entry.file_name() == "secret"
        {
            let path = entry.path();
            tracing::warn!("{} could be read by other accounts until now (mode {mode:o})", path.display());
        }
    }
    for entry in list_entries(root, FileType::is_dir) {
        let name = entry.file_name();
        // A recovery keeps the log of before beside the new one.
        if name == "guard"
            || name == "history"
            || name == "raft"
            || name.to_string_lossy().starts_with("raft.")
        {
            close_tree(&entry.path());
        }
    }
    // A state copy goes to its service as it came.
    narrow_mode(&root.join("staging"), OWNER_ONLY);
    close_logs(&root.join("logs"));
    close_instances(&root.join("instances"), &find_root_container_slots(root));
}

/// A draft of a file, and a log that was put aside, are what the file is.
fn is_own_file(name: &str) -> bool {
    let is_log = name.ends_with(".log") || name.contains(".log.");
    is_log || OWN_FILES.contains(&name.strip_suffix(".new").unwrap_or(name))
}

/// Logs what went wrong, unless the file is not there, or not any more: the guard works on meanwhile.
fn ok_or_warn<T>(path: &Path, outcome: io::Result<T>) -> Option<T> {
    let failed = |error: &io::Error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!("{} may be open to other accounts of this host: {error}", path.display());
        }
    };
    outcome.inspect_err(failed).ok()
}

/// The mode that a file or folder had, if it was wider.
fn narrow_mode(path: &Path, most: u32) -> Option<u32> {
    let there = OpenOptions::new().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path);
    ok_or_warn(path, there.and_then(|there| restrict_mode(there, most))).flatten()
}

fn list_entries(folder: &Path, wanted: impl Fn(&FileType) -> bool) -> Vec<DirEntry> {
    let all = ok_or_warn(folder, fs::read_dir(folder)).into_iter().flatten().flatten();
    all.filter(|entry| entry.file_type().is_ok_and(|kind| wanted(&kind))).collect()
}

/// Closes a folder that is the node's alone, with everything in it.
fn close_tree(folder: &Path) {
    narrow_mode(folder, OWNER_ONLY);
    for entry in list_entries(folder, FileType::is_file) {
        narrow_mode(&entry.path(), OWNER_FILE);
    }
    for entry in list_entries(folder, FileType::is_dir) {
        close_tree(&entry.path());
    }
}

/// Closes the output of each slot. Nobody passes through a folder that an earlier release made: its guard, which may
/// run on, leaves rotated parts readable there. The next start by a guard of this release opens the folder.
fn close_logs(logs: &Path) {
    ok_or_warn(logs, make_folder(logs, PASS_THROUGH));
    narrow_mode(logs, PASS_THROUGH);
    for slot in list_entries(logs, FileType::is_dir) {
        let folder = slot.path();
        if narrow_mode(&folder, PASS_THROUGH).is_some() {
            narrow_mode(&folder, OWNER_ONLY);
        }
        for entry in list_entries(&folder, FileType::is_file) {
            narrow_mode(&entry.path(), OWNER_FILE);
        }
    }
}

fn close_instances(instances: &Path, containers: &BTreeSet<SlotId>) {
    ok_or_warn(instances, make_folder(instances, PASS_THROUGH));
    narrow_mode(instances, PASS_THROUGH);
    let mark = instances.join(CLOSED_MARK);
    if mark.exists() {
        return;
    }
    for slot in list_entries(instances, FileType::is_dir) {
        let folder = slot.path();
        // A container's processes get to what their image owns by their mount.
        let mounted = parse_slot_dir_name(&slot.file_name().to_string_lossy())
            .is_some_and(|slot| containers.contains(&slot));
        let most = if !mounted && is_shared(&folder) { PASS_THROUGH } else { OWNER_ONLY };
        narrow_mode(&folder, most);
    }
    ok_or_warn(&mark, open_private(&mark, OpenOptions::new().write(true).create(true)));
}

/// Do others than its owner use a service's folder? A service of the node's own account may run parts of itself as
/// other accounts, and an emulator has its disk there: something right in the folder belongs to them, and they have to
/// get to it. A folder that was given to another account is that one's alone.
fn is_shared(folder: &Path) -> bool {
    let Some(owner) = ok_or_warn(folder, fs::symlink_metadata(folder)).map(|about| about.uid()) else {
        return false;
    };
    if owner != rustix::process::geteuid().as_raw() {
        return false;
    }
    let mut shared = false;
    for (count, entry) in ok_or_warn(folder, fs::read_dir(folder)).into_iter().flatten().flatten().enumerate()
    {
        if count >= MAX_SEARCHED_ENTRIES {
            return true;
        }
        let is_others = entry.metadata().is_ok_and(|about| about.uid() != owner);
        shared |= is_others;
        // Made by the node, readable for everybody, with all that the guest has.
        if is_others && entry.file_name().to_string_lossy().ends_with(DISK_SUFFIX) {
            narrow_mode(&entry.path(), OWNER_FILE);
        }
    }
    shared
}
