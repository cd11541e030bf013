//! The cgroup v2 subtree in which Podman creates its control groups, read directly from the host. Podman's own
//! information is unreliable: it looks for cgroup v1 files, and misses the OOM kills that its monitor recorded.

use std::fs;
use std::path::PathBuf;

use quorate_host::layout::CgroupNames;
use quorate_host::system::read_counter;
use quorate_model::ids::SlotId;

use crate::container::engine_access::EngineAccount;

#[derive(Debug, Clone)]
pub(super) struct PodmanCgroups(PathBuf);

impl PodmanCgroups {
    /// Finds the subtree of the rootful engine, or of a rootless engine under its account's systemd instance.
    pub(super) fn find_for(rootless: Option<EngineAccount>) -> Option<Self> {
        let mut folder = PathBuf::from("/sys/fs/cgroup");
        if let Some(EngineAccount { uid, .. }) = rootless {
            folder.push(format!("user.slice/user-{uid}.slice/user@{uid}.service"));
        }
        folder.join("cgroup.controllers").exists().then_some(Self(folder))
    }

    /// True if this controller is available in the subtree.
    pub(super) fn has_controller(&self, controller: &str) -> bool {
        let all = fs::read_to_string(self.0.join("cgroup.controllers")).unwrap_or_default();
        all.split_whitespace().any(|one| one == controller)
    }

    /// Returns the number of OOM kills in a slot's slice. The slice outlives a run's own group, so a run's kills are
    /// the increase since the run started.
    pub(super) fn count_memory_kills(&self, owner: &str, slot: &SlotId) -> u64 {
        read_counter(
            &self.0.join(CgroupNames::new(owner).cgroup_path(slot, true)),
            "memory.events",
            "oom_kill",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_and_kills_are_read_where_the_kernel_keeps_them() {
        let folder = tempfile::tempdir().unwrap();
        let part = PodmanCgroups(folder.path().to_path_buf());
        let slot: SlotId = "my-web/1".parse().unwrap();
        assert!(!part.has_controller("cpu"));
        assert_eq!(part.count_memory_kills("0123", &slot), 0);
        fs::write(folder.path().join("cgroup.controllers"), "cpuset memory pids\n").unwrap();
        assert!(part.has_controller("memory") && !part.has_controller("cpu"));
        let slice = folder.path().join("quorate.slice/quorate-0123.slice/quorate-0123-my\\x2dweb.1.slice");
        fs::create_dir_all(&slice).unwrap();
        fs::write(slice.join("memory.events"), "max 9\noom 2\noom_kill 3\noom_group_kill 0\n").unwrap();
        assert_eq!(part.count_memory_kills("0123", &slot), 3);
    }
}
