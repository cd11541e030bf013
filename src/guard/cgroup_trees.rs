//! The host's control group trees, version 1 or 2, with one group per instance in each tree. Does not know what runs in
//! a group or why it is killed.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_host::cgroup_mounts::{CgroupMount, list_cgroup_mounts};
use quorate_host::layout::{CgroupNames, parse_slot_dir_name};
use quorate_host::system::{ProcessStat, SWAP_NOT_LIMITED, has_swap};
use quorate_model::ids::SlotId;
use quorate_model::spec::ResourceLimits;

use crate::instance_cgroup::{InstanceCgroup, SWAP_LIMIT_V1, SWAP_LIMIT_V2};

/// How long to wait for the last threads of a killed process to exit.
const DEATH_TIMEOUT: Duration = Duration::from_secs(1);

/// The weights of the guard's and the twin's groups, in both versions. Each instance has a group beside them, and the
/// kernel divides time between groups without regard to the priority of their processes.
const OWN_WEIGHTS: [(&str, &str); 5] = [
    ("cpu.weight", "10000"),
    ("cpu.shares", "102400"),
    ("io.weight", "10000"),
    ("io.bfq.weight", "1000"),
    ("blkio.bfq.weight", "1000"),
];

/// Which kind of tree is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum ProcessTracking {
    /// Use the best kind that the host supports.
    #[default]
    Auto,
    /// Use version 1 even if version 2 is mounted.
    Cgroup1,
    /// Use process groups only, without control groups.
    Processes,
}

/// A resource that a tree can limit and measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CgroupController {
    Cpu,
    /// Processor time accounting, a separate controller in version 1.
    CpuAccount,
    Memory,
    /// Tasks.
    Pids,
    /// Reading and writing disks.
    Io,
}

impl CgroupController {
    /// All controllers with their names. Version 1 calls `io` `blkio`.
    const ALL: [(CgroupController, &'static str); 5] = [
        (CgroupController::Cpu, "cpu"),
        (CgroupController::CpuAccount, "cpuacct"),
        (CgroupController::Memory, "memory"),
        (CgroupController::Pids, "pids"),
        (CgroupController::Io, "io"),
    ];
}

/// The folder that holds all groups of this guard in one tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CgroupTree {
    V2(PathBuf),
    V1(PathBuf),
}

impl CgroupTree {
    fn path(&self) -> &Path {
        match self {
            CgroupTree::V1(path) | CgroupTree::V2(path) => path,
        }
    }
}

#[derive(Debug, Clone)]
pub struct CgroupTrees {
    names: CgroupNames,
    /// The tree used to list and kill processes. Without one, only process groups are available.
    pub tracking: Option<CgroupTree>,
    /// The tree that limits each resource.
    pub controllers: BTreeMap<CgroupController, CgroupTree>,
    /// Every version 1 tree in use. A process has to leave them all to be out of the node's unit.
    v1_trees: Vec<CgroupTree>,
    /// Version 1 trees that the guard does not use, but in which engines create groups under the same path.
    unused: Vec<CgroupTree>,
    /// The disk that holds the data directory, as `MAJOR:MINOR`.
    disk: Option<String>,
}

impl CgroupTrees {
    /// Finds this host's trees and creates this guard's folder in each writable one.
    pub fn detect(names: CgroupNames, disk: Option<String>, track: ProcessTracking) -> Self {
        let folder = names.cgroup_root();
        let mut found = Self {
            names,
            tracking: None,
            controllers: BTreeMap::new(),
            v1_trees: Vec::new(),
            unused: Vec::new(),
            disk,
        };
        if track == ProcessTracking::Processes {
            return found;
        }
        let mounts = list_cgroup_mounts();
        if track == ProcessTracking::Auto
            && let Some(mount) = mounts.iter().find(|mount| mount.version2)
        {
            found.use_v2(&mount.path, &folder);
        }
        for mount in mounts.iter().filter(|mount| !mount.version2) {
            found.use_v1(mount, &folder);
        }
        if found.tracking.is_none() {
            found.controllers.clear();
        }
        found
    }

    fn use_v2(&mut self, root: &Path, folder: &str) {
        let base = root.join(folder);
        if fs::create_dir_all(&base).is_err() || !is_writable(&base.join("cgroup.procs")) {
            return;
        }
        // Limits below `base` need each controller switched on in every group above it.
        let mut above = root.to_path_buf();
        for part in Path::new(folder) {
            enable_controllers(&above);
            above.push(part);
        }
        enable_controllers(&above);
        let enabled = fs::read_to_string(base.join("cgroup.subtree_control")).unwrap_or_default();
        for (controller, name) in CgroupController::ALL {
            if enabled.split_ascii_whitespace().any(|one| one == name) {
                self.controllers.insert(controller, CgroupTree::V2(base.clone()));
            }
        }
        // Version 2 measures processor time in every group, without a controller.
        if base.join("cpu.stat").exists() {
            self.controllers.insert(CgroupController::CpuAccount, CgroupTree::V2(base.clone()));
        }
        self.tracking = Some(CgroupTree::V2(base));
    }

    fn use_v1(&mut self, mount: &CgroupMount, folder: &str) {
        let wanted: Vec<CgroupController> = CgroupController::ALL
            .iter()
            .filter(|(controller, name)| {
                let name = if *controller == CgroupController::Io { "blkio" } else { name };
                mount.has_option(name) && !self.controllers.contains_key(controller)
            })
            .map(|(controller, _)| *controller)
            .collect();
        let freezer = mount.has_option("freezer");
        let named = mount.options.iter().any(|option| option.starts_with("name="));
        let base = mount.path.join(folder);
        if wanted.is_empty() && !freezer && !named {
            return self.unused.push(CgroupTree::V1(base));
        }
        if fs::create_dir_all(&base).is_err() || !is_writable(&base.join("cgroup.procs")) {
            return;
        }
        let tree = CgroupTree::V1(base);
        for controller in wanted {
            self.controllers.insert(controller, tree.clone());
        }
        if freezer && self.tracking.is_none() {
            self.tracking = Some(tree.clone());
        }
        self.v1_trees.push(tree);
    }

    /// Every tree in use, each once.
    fn trees_in_use(&self) -> Vec<&CgroupTree> {
        let mut all: Vec<&CgroupTree> = self.tracking.iter().chain(self.controllers.values()).collect();
        all.extend(&self.v1_trees);
        let mut seen: Vec<&CgroupTree> = Vec::new();
        for tree in all {
            if !seen.contains(&tree) {
                seen.push(tree);
            }
        }
        seen
    }

    /// Moves this process out of the node's groups, so that stopping the node's unit does not kill it.
    pub fn enter_group(&self, name: &str) {
        for tree in self.trees_in_use() {
            let folder = tree.path().join(name);
            if fs::create_dir_all(&folder).is_ok() {
                // Each tree has only some of these files.
                for (file, weight) in OWN_WEIGHTS {
                    let _ = fs::write(folder.join(file), weight);
                }
                let _ = fs::write(folder.join("cgroup.procs"), "0");
            }
        }
    }

    /// Moves a process out of all groups of this data directory, so that they can be removed while it runs. A `pid` of
    /// 0 means the calling process.
    pub fn move_out(&self, pid: u32) {
        for tree in self.trees_in_use() {
            if let Some(above) = tree.path().ancestors().nth(2) {
                let _ = fs::write(above.join("cgroup.procs"), pid.to_string());
            }
        }
    }

    /// Moves this process out of the named groups, then removes them and their parent folder. A group that still
    /// contains a process is left in place.
    pub fn remove_groups(&self, names: &[&str]) {
        self.move_out(0);
        for tree in self.trees_in_use() {
            let base = tree.path();
            for name in names {
                remove_once_dead(&base.join(name));
            }
        }
        let slices = self.names.slice_root();
        for tree in self.trees_in_use().into_iter().chain(&self.unused) {
            let slices = self.tree_at(tree, &slices);
            for folder in [slices.path(), tree.path()] {
                let _ = fs::remove_dir(folder);
                let _ = folder.parent().map(fs::remove_dir);
            }
        }
    }

    /// Returns the slots that have a group in the tracking tree, and whether each group is a slice.
    pub fn slots_with_groups(&self) -> Vec<(SlotId, bool)> {
        let Some(tree) = &self.tracking else { return Vec::new() };
        let below = |tree: &CgroupTree, slot: &dyn Fn(&str) -> Option<SlotId>| -> Vec<SlotId> {
            let Ok(entries) = fs::read_dir(tree.path()) else { return Vec::new() };
            let folders = entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
            folders.filter_map(|entry| slot(entry.file_name().to_str()?)).collect()
        };
        let own = below(tree, &parse_slot_dir_name);
        let slices =
            below(&self.tree_at(tree, &self.names.slice_root()), &|name| self.names.parse_slice_name(name));
        own.into_iter().map(|slot| (slot, false)).chain(slices.into_iter().map(|slot| (slot, true))).collect()
    }

    /// Returns a slot's group, creating it if needed; `None` if only process groups are available.
    pub fn make_group(&self, slot: &SlotId, slice: bool) -> io::Result<Option<InstanceCgroup>> {
        let Some(group) = self.locate_group(slot, slice) else { return Ok(None) };
        for path in &group.folders {
            make_group_folder(path).map_err(|error| {
                let text = format!("cannot make the control group {}: {error}", path.display());
                io::Error::new(error.kind(), text)
            })?;
        }
        Ok(Some(group))
    }

    /// Returns a slot's group without checking that it exists; `None` if only process groups are available.
    pub fn locate_group(&self, slot: &SlotId, slice: bool) -> Option<InstanceCgroup> {
        let tracking = self.tracking.as_ref()?;
        let name = self.names.cgroup_path(slot, slice);
        let path = |tree: &CgroupTree| self.tree_at(tree, &name).path().to_path_buf();
        Some(InstanceCgroup {
            tracking: self.tree_at(tracking, &name),
            controllers: self
                .controllers
                .iter()
                .map(|(kind, tree)| (*kind, self.tree_at(tree, &name)))
                .collect(),
            folders: self.trees_in_use().into_iter().map(path).collect(),
            leftovers: self.unused.iter().map(path).collect(),
            disk: self.disk.clone(),
        })
    }

    /// Returns the path of a slot's group from the root of the tree, which is the form that engines take.
    pub fn engine_group_path(&self, slot: &SlotId, slice: bool) -> Option<String> {
        self.tracking.as_ref().map(|_| format!("/{}", self.names.cgroup_path(slot, slice)))
    }

    /// Resolves `name` from the root of the hierarchy that contains `tree`.
    fn tree_at(&self, tree: &CgroupTree, name: &str) -> CgroupTree {
        let depth = self.names.cgroup_root().split('/').count();
        let root = tree.path().ancestors().nth(depth).unwrap_or(tree.path());
        match tree {
            CgroupTree::V1(_) => CgroupTree::V1(root.join(name)),
            CgroupTree::V2(_) => CgroupTree::V2(root.join(name)),
        }
    }

    /// Returns the keys of the requested limits that this host cannot enforce.
    pub fn unenforced_limits(&self, limits: &ResourceLimits) -> Vec<String> {
        let mut all: Vec<String> =
            limits.limit_keys().filter(|key| !self.enforces(key)).map(str::to_owned).collect();
        if limits.memory.is_some() && self.enforces("memory_limit") && !self.limits_swap() && has_swap() {
            all.push(SWAP_NOT_LIMITED.to_owned());
        }
        all
    }

    /// Like `unenforced_limits`, for a unit that systemd creates in one of this guard's groups.
    pub fn unenforced_unit_limits(&self, limits: &ResourceLimits) -> Vec<String> {
        let mut all = self.unenforced_limits(limits);
        // According to systemd.resource-control(5), systemd limits swap only in version 2.
        let version1 = matches!(self.controllers.get(&CgroupController::Memory), Some(CgroupTree::V1(_)));
        if version1 && limits.memory.is_some() && self.limits_swap() && has_swap() {
            all.push(SWAP_NOT_LIMITED.to_owned());
        }
        all
    }

    /// True if this host can enforce the limit named by `key`. Some control files depend on kernel options.
    fn enforces(&self, key: &str) -> bool {
        let (controller, v2, v1) = match key {
            "cpu_limit" => (CgroupController::Cpu, "cpu.max", "cpu.cfs_quota_us"),
            "memory_limit" => (CgroupController::Memory, "memory.max", "memory.limit_in_bytes"),
            // Version 1's soft limit applies only when the whole host is short of memory.
            "memory_high" => (CgroupController::Memory, "memory.high", ""),
            "pids_limit" => (CgroupController::Pids, "pids.max", "pids.max"),
            "io_read_limit" => (CgroupController::Io, "io.max", "blkio.throttle.read_bps_device"),
            "io_write_limit" => (CgroupController::Io, "io.max", "blkio.throttle.write_bps_device"),
            _ => return false,
        };
        (controller != CgroupController::Io || self.disk.is_some()) && self.has_file(controller, v2, v1)
    }

    fn limits_swap(&self) -> bool {
        self.has_file(CgroupController::Memory, SWAP_LIMIT_V2, SWAP_LIMIT_V1)
    }

    /// True if this guard's group has the control file, under its name for the tree's version. Child groups then have
    /// the file too.
    fn has_file(&self, controller: CgroupController, v2: &str, v1: &str) -> bool {
        match self.controllers.get(&controller) {
            Some(CgroupTree::V2(folder)) => folder.join(v2).is_file(),
            Some(CgroupTree::V1(folder)) => folder.join(v1).is_file(),
            None => false,
        }
    }

    /// Lists the host's capabilities, for the node's facts.
    pub fn list_capabilities(&self) -> Vec<String> {
        let mut all = vec!["adopt".to_owned(), "logs".to_owned()];
        all.push(match &self.tracking {
            Some(CgroupTree::V2(_)) => "track:cgroup2".to_owned(),
            Some(CgroupTree::V1(_)) => "track:cgroup1".to_owned(),
            None => "track:processes".to_owned(),
        });
        for (controller, name) in CgroupController::ALL {
            let key = match controller {
                CgroupController::Cpu => "cpu_limit",
                CgroupController::Memory => "memory_limit",
                CgroupController::Pids => "pids_limit",
                CgroupController::Io => "io_write_limit",
                CgroupController::CpuAccount => continue,
            };
            match self.controllers.get(&controller).filter(|_| self.enforces(key)) {
                Some(CgroupTree::V2(_)) => all.push(format!("limit:{name}:cgroup2")),
                Some(CgroupTree::V1(_)) => all.push(format!("limit:{name}:cgroup1")),
                None => {}
            }
        }
        all
    }
}

/// Creates a folder and its parents. Retries because systemd removes empty slices and may remove a parent meanwhile.
fn make_group_folder(path: &Path) -> io::Result<()> {
    const ATTEMPTS: usize = 50;
    let mut made = fs::create_dir_all(path);
    for _ in 1..ATTEMPTS {
        match &made {
            Err(error) if error.kind() == io::ErrorKind::NotFound => made = fs::create_dir_all(path),
            _ => break,
        }
    }
    made
}

/// Removes a group unless a process is left in it. After a kill it may take a moment until all threads are gone.
fn remove_once_dead(group: &Path) {
    let dead = |pid: &str| {
        let stat = pid.parse().ok().and_then(ProcessStat::read);
        stat.is_none_or(|stat| stat.is_dead())
    };
    let until = Instant::now() + DEATH_TIMEOUT;
    while fs::remove_dir(group).is_err()
        && fs::read_to_string(group.join("cgroup.procs")).is_ok_and(|all| all.lines().all(dead))
        && Instant::now() < until
    {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Enables controllers one at a time, so that a controller that the kernel lacks does not block the others.
fn enable_controllers(group: &Path) {
    for name in ["cpu", "memory", "pids", "io"] {
        let _ = fs::write(group.join("cgroup.subtree_control"), format!("+{name}"));
    }
}

fn is_writable(path: &Path) -> bool {
    OpenOptions::new().write(true).open(path).map(|_: File| ()).is_ok()
}

#[cfg(test)]
mod tests {
    use quorate_model::units::{CpuMillis, MemoryMib};

    use super::*;

    #[test]
    fn limits_without_a_file_of_the_kernel_are_told_as_not_enforced() {
        let folder = tempfile::tempdir().unwrap();
        let limits = ResourceLimits {
            cpu: Some(CpuMillis(500)),
            memory: Some(MemoryMib(64)),
            memory_high: Some(MemoryMib(48)),
            pids: Some(9),
            io_read: Some(1),
            io_write: Some(1),
        };
        let trees = |tree: fn(PathBuf) -> CgroupTree| CgroupTrees {
            names: CgroupNames::new("0a"),
            tracking: Some(tree(folder.path().to_owned())),
            controllers: CgroupController::ALL
                .map(|(controller, _)| (controller, tree(folder.path().to_owned())))
                .into(),
            v1_trees: Vec::new(),
            unused: Vec::new(),
            disk: Some("8:0".to_owned()),
        };
        let v2 = trees(CgroupTree::V2);
        let v1 = trees(CgroupTree::V1);
        let keys = |trees: &CgroupTrees| {
            let mut keys = trees.unenforced_limits(&limits);
            keys.retain(|key| key != SWAP_NOT_LIMITED);
            keys
        };
        assert_eq!(keys(&v2), limits.limit_keys().collect::<Vec<_>>());
        assert_eq!(v2.list_capabilities(), ["adopt", "logs", "track:cgroup2"]);
        // As Linux for Windows has it: no limits on disks.
        for name in ["cpu.max", "memory.max", "memory.high", "memory.swap.max", "pids.max"] {
            fs::write(folder.path().join(name), "").unwrap();
        }
        assert_eq!(keys(&v2), ["io_read_limit", "io_write_limit"]);
        let expected = ["limit:cpu:cgroup2", "limit:memory:cgroup2", "limit:pids:cgroup2"];
        assert_eq!(v2.list_capabilities()[3..], expected);
        for name in ["memory.limit_in_bytes", "cpu.cfs_quota_us", "blkio.throttle.write_bps_device"] {
            fs::write(folder.path().join(name), "").unwrap();
        }
        assert_eq!(keys(&v1), ["memory_high", "io_read_limit"]);
    }
}
