//! Kills a demo node's process, guard and instances, and checks that nothing is left.
//!
//! The demo's fence agent reports a node as off based on this module, so a surviving instance could run twice.
//! Processes are therefore found through `/proc`, not in the records of node or guard, which may be dead or out of
//! date.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_host::layout::guard_name;
use quorate_host::system::{ProcessStat, process_ids, read_text};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::demo_dir;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProcessRole {
    Node,
    Guard,
    Twin,
    /// An instance, or what one left behind.
    Instance,
}

/// Identifies all processes that belong to one node of one demo.
#[derive(Debug, Clone)]
pub(super) struct NodeProcessTree {
    data_dir: PathBuf,
    config_file: PathBuf,
    /// The node's control group, as in `/proc/PID/cgroup`.
    cgroup_path: String,
    /// The prefix of an environment entry that all of the node's instances have.
    environment_mark: Vec<u8>,
}

impl NodeProcessTree {
    /// The processes of a node in a demo's directory, which must be absolute.
    pub(super) fn new(dir: &Path, node: &str) -> Self {
        let data = demo_dir::node_dir(dir, node);
        let mut mark = b"QUORATE_INSTANCE_DIR=".to_vec();
        mark.extend_from_slice(data.as_os_str().as_bytes());
        mark.push(b'/');
        Self {
            config_file: demo_dir::node_file(dir, node),
            cgroup_path: format!("/quorate/{}/", guard_name(&data)),
            environment_mark: mark,
            data_dir: data,
        }
    }

    /// The node's processes that still run. Zombies are not counted.
    pub(super) fn live_processes(&self) -> Vec<(u32, ProcessRole)> {
        let own = std::process::id();
        let mut left: Vec<_> = process_ids()
            .into_iter()
            .filter(|pid| *pid != own && ProcessStat::read(*pid).is_some_and(|stat| !stat.is_dead()))
            .filter_map(|pid| Some((pid, self.process_role(pid)?)))
            .collect();
        // Put the node first: as long as it lives, it restarts a killed guard.
        left.sort_by_key(|(pid, role)| (*role, *pid));
        left
    }

    pub(super) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    pub(super) fn guard_pid(&self) -> Option<u32> {
        self.live_processes().into_iter().find(|(_, role)| *role == ProcessRole::Guard).map(|(pid, _)| pid)
    }

    fn process_role(&self, pid: u32) -> Option<ProcessRole> {
        let read = |name: &str| fs::read(format!("/proc/{pid}/{name}")).unwrap_or_default();
        let line = read("cmdline");
        let words: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
        let names = |path: &Path| words.iter().skip(2).any(|word| *word == path.as_os_str().as_bytes());
        match words.get(1) {
            Some(&b"node") if names(&self.config_file) => return Some(ProcessRole::Node),
            Some(&b"guard") if names(&self.data_dir) => {
                let twin = words.contains(&&b"--twin"[..]);
                return Some(if twin { ProcessRole::Twin } else { ProcessRole::Guard });
            }
            _ => {}
        }
        let groups = String::from_utf8_lossy(&read("cgroup")).into_owned();
        let marked =
            || read("environ").split(|byte| *byte == 0).any(|one| one.starts_with(&self.environment_mark));
        (groups.contains(&self.cgroup_path) || marked()).then_some(ProcessRole::Instance)
    }

    /// Kills all of the node's processes and returns their number. The error lists those that remain after `within`.
    pub(super) fn kill_all(&self, within: Duration) -> Result<usize, String> {
        let deadline = Instant::now() + within;
        let mut killed = std::collections::BTreeSet::new();
        let mut clean = 0;
        loop {
            let left = self.live_processes();
            // Require two empty scans in a row: a scan can miss a process that was forked while it ran.
            clean = if left.is_empty() { clean + 1 } else { 0 };
            if clean == 2 {
                self.remove_cgroups();
                return Ok(killed.len());
            }
            if Instant::now() >= deadline {
                return Err(format!("{} still runs {}", self.data_dir.display(), describe_processes(&left)));
            }
            for (pid, _) in &left {
                self.kill_process(*pid);
                killed.insert(*pid);
            }
            if !left.is_empty() {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }

    /// Kills a process through a pidfd, after checking that it still belongs to the node. The pid may have been reused.
    fn kill_process(&self, pid: u32) {
        let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { return };
        let Ok(handle) = pidfd_open(pid, PidfdFlags::empty()) else { return };
        if self.process_role(pid.as_raw_nonzero().get().unsigned_abs()).is_some() {
            let _ = pidfd_send_signal(&handle, Signal::KILL);
        }
    }

    /// Removes the node's empty control groups.
    fn remove_cgroups(&self) {
        let mounts = read_text("/proc/self/mountinfo").unwrap_or_default();
        for line in mounts.lines() {
            let Some((front, back)) = line.split_once(" - ") else { continue };
            if !back.starts_with("cgroup") {
                continue;
            }
            let Some(mount) = front.split(' ').nth(4) else { continue };
            let folder = PathBuf::from(format!("{mount}{}", self.cgroup_path.trim_end_matches('/')));
            let inner = fs::read_dir(&folder).into_iter().flatten().flatten();
            // The kernel removes only empty groups, so this is safe.
            for entry in inner.filter(|entry| entry.path().is_dir()) {
                let _ = fs::remove_dir(entry.path());
            }
            let _ = fs::remove_dir(&folder);
            // The parent group is empty, and is removed, only if this was the host's last guard.
            let _ = folder.parent().map(fs::remove_dir);
        }
    }
}

pub(super) fn describe_processes(left: &[(u32, ProcessRole)]) -> String {
    let word = |role| match role {
        ProcessRole::Node => "node",
        ProcessRole::Guard => "guard",
        ProcessRole::Twin => "twin",
        ProcessRole::Instance => "instance",
    };
    left.iter().map(|(pid, role)| format!("{} {pid}", word(*role))).collect::<Vec<_>>().join(", ")
}

/// Kills every node in a demo's directory.
pub(super) fn kill_all_nodes(dir: &Path, within: Duration) -> Result<usize, String> {
    let deadline = Instant::now() + within;
    let nodes = fs::read_dir(dir.join("nodes")).into_iter().flatten().flatten();
    let names: Vec<String> = nodes.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    let mut ended = 0;
    let mut failed = Vec::new();
    for name in names {
        let target = NodeProcessTree::new(dir, &name);
        match target.kill_all(deadline.saturating_duration_since(Instant::now())) {
            Ok(count) => {
                let _ = fs::remove_dir_all(Path::new("/run/quorate").join(guard_name(&target.data_dir)));
                let _ = fs::remove_dir("/run/quorate");
                ended += count;
            }
            Err(why) => failed.push(why),
        }
    }
    if failed.is_empty() { Ok(ended) } else { Err(failed.join("; ")) }
}
