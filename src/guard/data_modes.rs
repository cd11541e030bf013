//! Closes a node's data directory to the other accounts of its host. The node's own files are closed at each start. The
//! folders of services, which earlier releases made world-readable, are closed once. Follows no symbolic link, and does
//! not descend into a service's folder.

use std::collections::BTreeSet;
use std::fs::{self, DirEntry, FileType, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use crate::adopt::find_root_container_slots;
use quorate_host::file_modes::{
    OWNER_FILE, OWNER_ONLY, PASS_THROUGH, make_folder, open_private, restrict_mode,
};
use quorate_host::layout::{DISK_SUFFIX, parse_slot_dir_name};
use quorate_model::ids::SlotId;

/// The node's own files at the top of its directory. Other files there belong to the operator.
const OWN_FILES: [&str; 17] = [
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
    "disk-history.json",
    "config_path",
    "newer_epoch",
    "pause.lock",
    "write-test",
];
/// Marks that the folders of services were closed once. A folder that is opened again later stays open.
const CLOSED_MARK: &str = ".closed";
/// A service's folder with more entries than this is not searched for entries of other accounts, and counts as shared.
const MAX_SEARCHED_ENTRIES: usize = 4_096;

/// Closes the directory. A failure is logged, and does not keep the node from starting.
pub fn close_data_dir(root: &Path) {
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
        // A recovery keeps the previous log beside the new one.
        if name == "guard"
            || name == "history"
            || name == "trends"
            || name == "reserve"
            || name == "raft"
            || name.to_string_lossy().starts_with("raft.")
        {
            close_tree(&entry.path());
        }
    }
    // Close only the top folder: a state copy must reach its service with its modes unchanged.
    narrow_mode(&root.join("staging"), OWNER_ONLY);
    close_logs(&root.join("logs"));
    close_instances(&root.join("instances"), &find_root_container_slots(root));
}

/// True if this is one of the node's own files, including their drafts, copies and rotated logs.
fn is_own_file(name: &str) -> bool {
    let is_log = name.ends_with(".log") || name.contains(".log.");
    is_log || OWN_FILES.contains(&name.strip_suffix(".new").or(name.strip_suffix(".copy")).unwrap_or(name))
}

/// Logs an error, unless the file is missing: the guard keeps running and may have removed it.
fn ok_or_warn<T>(path: &Path, outcome: io::Result<T>) -> Option<T> {
    let failed = |error: &io::Error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!("{} may be open to other accounts of this host: {error}", path.display());
        }
    };
    outcome.inspect_err(failed).ok()
}

/// Restricts a file or folder to at most this mode. Returns the previous mode if that was wider.
fn narrow_mode(path: &Path, most: u32) -> Option<u32> {
    let there = OpenOptions::new().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path);
    ok_or_warn(path, there.and_then(|there| restrict_mode(there, most))).flatten()
}

fn list_entries(folder: &Path, wanted: impl Fn(&FileType) -> bool) -> Vec<DirEntry> {
    let all = ok_or_warn(folder, fs::read_dir(folder)).into_iter().flatten().flatten();
    all.filter(|entry| entry.file_type().is_ok_and(|kind| wanted(&kind))).collect()
}

/// Closes a folder that only the node uses, with everything in it.
fn close_tree(folder: &Path) {
    narrow_mode(folder, OWNER_ONLY);
    for entry in list_entries(folder, FileType::is_file) {
        narrow_mode(&entry.path(), OWNER_FILE);
    }
    for entry in list_entries(folder, FileType::is_dir) {
        close_tree(&entry.path());
    }
}

/// Closes the output of each slot. A folder that an earlier release made is closed completely, because that release's
/// guard may still run and leaves rotated logs readable. The next start by a guard of this release opens the folder
/// again.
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
        // A container's processes reach their files through their mount, so the folder can be closed.
        let mounted = parse_slot_dir_name(&slot.file_name().to_string_lossy())
            .is_some_and(|slot| containers.contains(&slot));
        let most = if !mounted && is_shared(&folder) { PASS_THROUGH } else { OWNER_ONLY };
        narrow_mode(&folder, most);
    }
    ok_or_warn(&mark, open_private(&mark, OpenOptions::new().write(true).create(true)));
}

/// True if accounts other than its owner use a service's folder. A service of the node's account may run parts of
/// itself as other accounts, and an emulator keeps its disk there. Such an account owns an entry at the top of the
/// folder and has to reach it. A folder that belongs to another account is never shared.
fn is_shared(folder: &Path) -> bool {
    let Some(owner) = ok_or_warn(folder, fs::symlink_metadata(folder)).map(|metadata| metadata.uid()) else {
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
        let is_others = entry.metadata().is_ok_and(|metadata| metadata.uid() != owner);
        shared |= is_others;
        // A machine's disk holds all of the guest's data, and the node created it world-readable.
        if is_others && entry.file_name().to_string_lossy().ends_with(DISK_SUFFIX) {
            narrow_mode(&entry.path(), OWNER_FILE);
        }
    }
    shared
}
