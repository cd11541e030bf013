//! Keeps the steps of a build from taking the processors and the memory that the services need.

use std::fs;
use std::io;
use std::path::Path;

use quorate_host::cgroup_mounts::list_cgroup_mounts;
use quorate_host::system::{read_counter, read_text};

/// An eighth of a container's default, in the units of both versions of control groups.
const CPU_SHARES: &str = "128";
const CPU_WEIGHT: &str = "12";
const GROUP: &str = "quorate-build";

/// Three quarters of the memory that would be available without the builds, which use `used_bytes`.
fn choose_memory_limit(used_bytes: u64) -> io::Result<u64> {
    let text = read_text("/proc/meminfo")?;
    let kib = text
        .lines()
        .find_map(|line| line.strip_prefix("MemAvailable:")?.split_whitespace().next()?.parse::<u64>().ok());
    let kib = kib.ok_or_else(|| io::Error::other("the available memory is unknown"))?;
    Ok((kib * 1_024 + used_bytes) / 4 * 3)
}

/// The options for a builder that limits each step itself.
pub(super) fn limit_steps() -> io::Result<Vec<String>> {
    Ok(vec![format!("--cpu-shares={CPU_SHARES}"), format!("--memory={}", choose_memory_limit(0)?)])
}

/// BuildKit ignores those options, but can run its steps below a control group. Prepares one, and returns the option.
pub(super) fn limit_group() -> io::Result<Vec<String>> {
    let mounts = list_cgroup_mounts();
    let enter = |controller: &str| {
        let version1 = mounts.iter().find(|mount| !mount.version2 && mount.has_option(controller));
        let mount = version1.or_else(|| mounts.iter().find(|mount| mount.version2));
        let mount = mount.ok_or_else(|| io::Error::other("the host has no control groups"))?;
        if mount.version2 {
            enable_controller(&mount.path, controller)?;
        }
        let group = mount.path.join(GROUP);
        fs::create_dir_all(&group).map(|()| (group, mount.version2))
    };
    match enter("cpu")? {
        (group, true) => fs::write(group.join("cpu.weight"), CPU_WEIGHT)?,
        (group, false) => fs::write(group.join("cpu.shares"), CPU_SHARES)?,
    }
    match enter("memory")? {
        (group, true) => write_memory_limit(&group, "memory.max", "anon")?,
        (group, false) => write_memory_limit(&group, "memory.limit_in_bytes", "total_rss")?,
    }
    Ok(vec![format!("--cgroup-parent=/{GROUP}")])
}

/// The kernel reports a controller that it does not offer as a missing file.
fn enable_controller(root: &Path, controller: &str) -> io::Result<()> {
    if !read_text(root.join("cgroup.controllers"))?.split_whitespace().any(|name| name == controller) {
        return Err(io::Error::other(format!(
            "the control groups in {} have no {controller} controller",
            root.display()
        )));
    }
    fs::write(root.join("cgroup.subtree_control"), format!("+{controller}"))
}

fn write_memory_limit(group: &Path, file: &str, counter: &str) -> io::Result<()> {
    fs::write(group.join(file), choose_memory_limit(read_counter(group, "memory.stat", counter))?.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_controller_is_named() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("cgroup.controllers"), "cpuset memory\n").unwrap();
        assert!(
            enable_controller(root.path(), "cpu").unwrap_err().to_string().ends_with("no cpu controller")
        );
        enable_controller(root.path(), "memory").unwrap();
    }
}
