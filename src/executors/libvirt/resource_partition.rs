//! The resource partition in which libvirt places a machine: the guard's control group, in libvirt's notation.
//!
//! Without systemd, libvirt resolves the path from the root of each cgroup hierarchy and adds no suffix, because every
//! component contains a dot. With systemd, libvirt turns the path into a slice name. The guard creates the group only
//! in the hierarchies that it uses, but libvirt needs it in every cgroup v1 hierarchy. This module creates the missing
//! groups, and the guard removes them along with its own.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_host::system::read_text;

/// Exists where systemd runs.
const SYSTEMD_RUNTIME_DIR: &str = "/run/systemd/system";
/// Exists if systemd-machined is installed, in which case libvirt requests a scope from it.
const MACHINED_SERVICE_FILE: &str = "/usr/share/dbus-1/system-services/org.freedesktop.machine1.service";

/// Prepares the partition for one of the guard's control groups, and returns its name.
pub(super) fn prepare_partition(group: &str) -> String {
    if Path::new(SYSTEMD_RUNTIME_DIR).is_dir() && Path::new(MACHINED_SERVICE_FILE).exists() {
        return slice_partition(group);
    }
    let mounts = read_text("/proc/self/mountinfo").unwrap_or_default();
    for tree in mounts.lines().filter_map(parse_v1_mount) {
        make_v1_group(&tree, group);
    }
    group.to_owned()
}

/// The path whose parts, joined by dashes, are the slice's name.
fn slice_partition(group: &str) -> String {
    let slice = group.rsplit('/').next().unwrap_or(group);
    let parts = slice.strip_suffix(".slice").unwrap_or(slice).replace('-', "/");
    format!("/{}", parts.replace("\\x2d", "-"))
}

/// Returns the mount point in a mountinfo line, if the mount is a cgroup v1 hierarchy.
fn parse_v1_mount(line: &str) -> Option<PathBuf> {
    let (head, tail) = line.split_once(" - ")?;
    let path = head.split(' ').nth(4)?.replace("\\040", " ");
    (tail.split(' ').next() == Some("cgroup")).then(|| PathBuf::from(path))
}

/// Creates the group in one hierarchy. Errors are ignored, because libvirt reports a missing group by name.
fn make_v1_group(tree: &Path, group: &str) {
    let mut folder = tree.to_path_buf();
    for part in group.split('/').filter(|part| !part.is_empty()) {
        let parent = folder.clone();
        folder.push(part);
        let _ = fs::create_dir(&folder);
        // A new cpuset group has no CPUs or memory nodes, and accepts no process until it has both.
        for name in ["cpuset.cpus", "cpuset.mems"] {
            let own = fs::read_to_string(folder.join(name)).unwrap_or_default();
            if own.trim().is_empty()
                && let Ok(inherited) = fs::read_to_string(parent.join(name))
            {
                let _ = fs::write(folder.join(name), inherited);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_is_named_by_the_path_that_makes_it() {
        let group = "/quorate.slice/quorate-0123.slice/quorate-0123-a\\x2db.1.slice";
        assert_eq!(slice_partition(group), "/quorate/0123/a-b.1");
    }

    #[test]
    fn trees_of_version_1_are_told_apart() {
        let line = "31 25 0:27 / /sys/fs/cgroup/cpu,cpuacct rw,nosuid - cgroup cgroup rw,cpu,cpuacct";
        assert_eq!(parse_v1_mount(line), Some(PathBuf::from("/sys/fs/cgroup/cpu,cpuacct")));
        assert_eq!(parse_v1_mount("30 25 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw"), None);
    }
}
