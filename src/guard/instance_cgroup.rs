//! One instance's control group across all trees: lists its processes, limits and measures their resources, and kills
//! them, including processes that arrive late. Does not know which instance it belongs to.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_host::signal;
use quorate_host::system::{mean_cpu_use, read_counter, read_text, resident_kib};
use quorate_model::observation::InstanceUsage;
use quorate_model::spec::ResourceLimits;
use quorate_model::units::{BootMs, CpuMillis, MemoryMib};

use crate::cgroup_trees::{CgroupController, CgroupTree};
use crate::cpu_counter::CpuCounter;

/// The files that limit swap (version 2) and memory plus swap (version 1). Kernels without swap, or without swap
/// accounting per group, lack them.
pub(super) const SWAP_LIMIT_V2: &str = "memory.swap.max";
pub(super) const SWAP_LIMIT_V1: &str = "memory.memsw.limit_in_bytes";

/// A placeholder in a process list for processes whose ids are unknown. The kernel uses the same value for a process
/// outside the reader's namespace. No signal is ever sent to it.
const UNNAMED_PROCESS: u32 = 0;

#[derive(Debug, Clone)]
pub struct InstanceCgroup {
    pub(super) tracking: CgroupTree,
    pub(super) controllers: BTreeMap<CgroupController, CgroupTree>,
    pub(super) folders: Vec<PathBuf>,
    /// Where an engine may leave folders of its own.
    pub(super) leftovers: Vec<PathBuf>,
    /// The disk that I/O limits apply to, as `MAJOR:MINOR`.
    pub(super) disk: Option<String>,
}

/// Cumulative usage counters. Rates are computed from two readings.
#[derive(Debug, Clone, Copy, Default)]
pub struct UsageReading {
    pub at: BootMs,
    /// Microseconds of processor time.
    pub used_us: u64,
    /// Bytes read from and written to disks.
    pub io: Traffic,
    /// Bytes received and sent.
    pub network: Traffic,
}

/// Bytes in both directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Traffic {
    /// Read or received.
    pub read: u64,
    /// Written or sent.
    pub written: u64,
}

impl UsageReading {
    /// Bytes per second since an earlier reading.
    fn rates_since(&self, before: Option<UsageReading>, of: impl Fn(&UsageReading) -> Traffic) -> Traffic {
        let Some(before) = before else { return Traffic::default() };
        let passed_ms = self.at.duration_since(before.at).0.max(1);
        let rate = |now: u64, before: u64| now.saturating_sub(before).saturating_mul(1_000) / passed_ms;
        let now = of(self);
        let before = of(&before);
        Traffic { read: rate(now.read, before.read), written: rate(now.written, before.written) }
    }
}

impl InstanceCgroup {
    /// Opens the `cgroup.procs` files. A process joins the group by writing `0` to each.
    pub fn open_procs_files(&self) -> io::Result<Vec<File>> {
        self.folders
            .iter()
            .map(|folder| OpenOptions::new().write(true).open(folder.join("cgroup.procs")))
            .collect()
    }

    /// Applies a spec's limits and clears the ones that it does not set. Limits that this kernel does not support are
    /// skipped: see [`CgroupTrees::unenforced_limits`](crate::cgroup_trees::CgroupTrees::unenforced_limits).
    pub fn set_limits(&self, limits: &ResourceLimits) -> io::Result<()> {
        const PERIOD_US: u64 = 100_000;
        let quota = limits.cpu.map(|cpu| (u64::from(cpu.0) * PERIOD_US / 1_000).max(1_000));
        match self.controllers.get(&CgroupController::Cpu) {
            Some(CgroupTree::V2(folder)) => {
                let quota = quota.map_or_else(|| "max".to_owned(), |quota| quota.to_string());
                write_limit(folder, "cpu.max", &format!("{quota} {PERIOD_US}"))?;
            }
            Some(CgroupTree::V1(folder)) => {
                write_limit(folder, "cpu.cfs_period_us", &PERIOD_US.to_string())?;
                let quota = quota.map_or_else(|| "-1".to_owned(), |quota| quota.to_string());
                write_limit(folder, "cpu.cfs_quota_us", &quota)?;
            }
            None => {}
        }
        self.set_memory_limits(limits)?;
        match self.set_io_limits(limits) {
            // Some disks reject I/O limits, which is harmless if none was requested.
            Err(_) if limits.io_read.is_none() && limits.io_write.is_none() => {}
            set => set?,
        }
        let max_pids = limits.pids.map_or_else(|| "max".to_owned(), |max_pids| max_pids.to_string());
        match self.controllers.get(&CgroupController::Pids) {
            Some(CgroupTree::V1(folder) | CgroupTree::V2(folder)) => {
                write_limit(folder, "pids.max", &max_pids)
            }
            None => Ok(()),
        }
    }

    /// Limits I/O on the data directory's disk only. The node does not know which other disks an instance uses.
    fn set_io_limits(&self, limits: &ResourceLimits) -> io::Result<()> {
        let Some(disk) = &self.disk else { return Ok(()) };
        match self.controllers.get(&CgroupController::Io) {
            Some(CgroupTree::V2(folder)) => {
                let rate = |rate: Option<u64>| rate.map_or_else(|| "max".to_owned(), |rate| rate.to_string());
                let read = rate(limits.io_read);
                let write = rate(limits.io_write);
                write_limit(folder, "io.max", &format!("{disk} rbps={read} wbps={write}"))
            }
            Some(CgroupTree::V1(folder)) => {
                let rate = |rate: Option<u64>| format!("{disk} {}", rate.unwrap_or(0));
                write_limit(folder, "blkio.throttle.read_bps_device", &rate(limits.io_read))?;
                write_limit(folder, "blkio.throttle.write_bps_device", &rate(limits.io_write))
            }
            None => Ok(()),
        }
    }

    fn set_memory_limits(&self, limits: &ResourceLimits) -> io::Result<()> {
        let format_bytes =
            |limit: Option<MemoryMib>| limit.map(|limit| limit.0.saturating_mul(1 << 20).to_string());
        let limit = limits.memory;
        let bytes = format_bytes(limits.memory);
        match self.controllers.get(&CgroupController::Memory) {
            Some(CgroupTree::V2(folder)) => {
                write_limit(folder, "memory.max", bytes.as_deref().unwrap_or("max"))?;
                write_limit(
                    folder,
                    "memory.high",
                    format_bytes(limits.memory_high).as_deref().unwrap_or("max"),
                )?;
                // Forbid swap, or the instance could use it to exceed its memory limit.
                let _ = write_limit(folder, SWAP_LIMIT_V2, if limit.is_some() { "0" } else { "max" });
                Ok(())
            }
            Some(CgroupTree::V1(folder)) => {
                let bytes = bytes.as_deref().unwrap_or("-1");
                // The memory-plus-swap limit must never be below the memory limit, so it is raised first.
                let _ = write_limit(folder, SWAP_LIMIT_V1, "-1");
                write_limit(folder, "memory.limit_in_bytes", bytes)?;
                let _ = write_limit(folder, SWAP_LIMIT_V1, bytes);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Lists the processes in this group and in the child groups that engines create. The kernel omits zombies.
    pub fn list_processes(&self) -> Vec<u32> {
        let (CgroupTree::V1(folder) | CgroupTree::V2(folder)) = &self.tracking;
        list_group_processes(folder)
    }

    /// Moves a process that was started elsewhere into the group, with all its threads. Skips trees in which the
    /// process is already in this group or a child group. If the group is frozen, the process freezes too.
    pub fn add_process(&self, pid: u32) -> io::Result<()> {
        for folder in &self.folders {
            if !list_group_processes(folder).contains(&pid) {
                write_setting(folder, "cgroup.procs", &pid.to_string())?;
            }
        }
        Ok(())
    }

    /// Kills every process in the group, including forks in progress. Callers repeat this until the group is empty.
    pub fn kill(&self) {
        match &self.tracking {
            CgroupTree::V2(folder) => {
                if fs::write(folder.join("cgroup.kill"), "1").is_err() {
                    self.kill_while_frozen(&folder.join("cgroup.freeze"), "1", "0");
                }
            }
            CgroupTree::V1(folder) => {
                self.kill_while_frozen(&folder.join("freezer.state"), "FROZEN", "THAWED");
            }
        }
    }

    /// Kills every process in the group and leaves it frozen, so that a process that arrives late cannot run. The next
    /// call kills that process.
    pub fn kill_and_freeze(&self) {
        self.set_frozen(true);
        self.kill();
        // The fallback kill thaws the group, because in version 1 signals take effect only then. Freeze it again.
        self.set_frozen(true);
    }

    /// Freezes or thaws the group. A process that enters a frozen group freezes too.
    pub fn set_frozen(&self, on: bool) {
        let _ = match &self.tracking {
            CgroupTree::V2(folder) => fs::write(folder.join("cgroup.freeze"), if on { "1" } else { "0" }),
            CgroupTree::V1(folder) => {
                fs::write(folder.join("freezer.state"), if on { "FROZEN" } else { "THAWED" })
            }
        };
    }

    /// True once the freeze has reached every process in the group.
    pub fn is_frozen(&self) -> bool {
        match &self.tracking {
            CgroupTree::V2(folder) => read_counter(folder, "cgroup.events", "frozen") == 1,
            CgroupTree::V1(folder) => {
                read_text(folder.join("freezer.state")).is_ok_and(|it| it.trim() == "FROZEN")
            }
        }
    }

    /// Checks that the whole instance can be killed through this group, without help from an engine. `main` is the
    /// instance's main process, if it is running.
    pub fn check_killable(&self, main: Option<u32>) -> Result<(), String> {
        let (CgroupTree::V1(folder) | CgroupTree::V2(folder)) = &self.tracking;
        let names: &[&str] = match &self.tracking {
            CgroupTree::V2(_) => &["cgroup.kill", "cgroup.freeze"],
            CgroupTree::V1(_) => &["freezer.state"],
        };
        let fail = |why: String| Err(format!("{}: {why}", folder.display()));
        let owner = match fs::metadata(folder) {
            Ok(found) => found.uid(),
            Err(error) => return fail(error.to_string()),
        };
        if owner != rustix::process::geteuid().as_raw() {
            return fail(format!("belongs to account {owner}"));
        }
        let can_write = |name: &&str| OpenOptions::new().write(true).open(folder.join(name)).is_ok();
        if !names.iter().any(can_write) {
            return fail(format!("{} cannot be written", names[0]));
        }
        match main.filter(|main| !has_process(folder, *main)) {
            Some(main) => fail(format!("process {main} has left it")),
            None => Ok(()),
        }
    }

    /// Freezes the group first, so that no process can escape the signals by forking. The thaw lets the signals take
    /// effect.
    fn kill_while_frozen(&self, switch: &Path, freeze: &str, thaw: &str) {
        let _ = fs::write(switch, freeze);
        for pid in self.list_processes() {
            signal::send(pid, libc::SIGKILL);
        }
        let _ = fs::write(switch, thaw);
    }

    /// Returns the number of OOM kills so far. Version 1 does not count child groups: see
    /// [`InstanceCgroup::track_memory_hits`].
    pub fn memory_kills(&self) -> u64 {
        match self.controllers.get(&CgroupController::Memory) {
            Some(CgroupTree::V2(folder)) => read_counter(folder, "memory.events", "oom_kill"),
            Some(CgroupTree::V1(folder)) => read_counter(folder, "memory.oom_control", "oom_kill"),
            None => 0,
        }
    }

    /// Makes the group of an engine's run count how often the memory limit is reached. Version 1 counts an OOM kill
    /// only in the engine's child group, which disappears with the run. So this group gets a limit one page lower,
    /// which is reached first.
    pub fn track_memory_hits(&self, limit: Option<MemoryMib>) -> io::Result<()> {
        const PAGE: u64 = 4_096;
        match (self.controllers.get(&CgroupController::Memory), limit) {
            (Some(CgroupTree::V1(folder)), Some(limit)) => {
                write_setting(folder, "memory.limit_in_bytes", &((limit.0 << 20) - PAGE).to_string())
            }
            _ => Ok(()),
        }
    }

    /// How often the group has reached its memory limit.
    pub fn memory_hits(&self) -> u64 {
        match self.controllers.get(&CgroupController::Memory) {
            Some(CgroupTree::V1(folder)) => read_number(folder, "memory.failcnt").unwrap_or(0),
            Some(CgroupTree::V2(_)) | None => 0,
        }
    }

    /// Opens the counter of the processor time that the group has used.
    pub fn open_cpu_counter(&self) -> Option<CpuCounter> {
        match self.controllers.get(&CgroupController::CpuAccount)? {
            CgroupTree::V2(folder) => File::open(folder.join("cpu.stat")).ok().map(CpuCounter::V2),
            CgroupTree::V1(folder) => File::open(folder.join("cpuacct.usage")).ok().map(CpuCounter::V1),
        }
    }

    /// Reads the usage counters. Network traffic is measured in the namespace of `main`.
    pub fn take_reading(&self, main: Option<u32>, now: BootMs) -> Option<UsageReading> {
        let used_us = self.open_cpu_counter()?.read_us()?;
        let network = main.map(read_network_traffic).unwrap_or_default();
        Some(UsageReading { at: now, used_us, io: self.read_io_traffic(), network })
    }

    fn read_io_traffic(&self) -> Traffic {
        let text = match self.controllers.get(&CgroupController::Io) {
            Some(CgroupTree::V2(folder)) => fs::read_to_string(folder.join("io.stat")),
            Some(CgroupTree::V1(folder)) => {
                fs::read_to_string(folder.join("blkio.throttle.io_service_bytes_recursive"))
            }
            None => return Traffic::default(),
        };
        let mut all = Traffic::default();
        for line in text.unwrap_or_default().lines() {
            let mut words = line.split_ascii_whitespace().skip(1);
            while let Some(word) = words.next() {
                // `rbytes=1 wbytes=2` in version 2, `Read 1` and `Write 2` on lines of their own in version 1.
                let (name, value) =
                    word.split_once('=').unwrap_or_else(|| (word, words.next().unwrap_or("0")));
                let value: u64 = value.parse().unwrap_or(0);
                match name {
                    "rbytes" | "Read" => all.read += value,
                    "wbytes" | "Write" => all.written += value,
                    _ => {}
                }
            }
        }
        all
    }

    /// Current use, with rates since an earlier reading.
    pub fn usage_between(&self, before: Option<UsageReading>, now: Option<UsageReading>) -> InstanceUsage {
        let rates =
            |of: fn(&UsageReading) -> Traffic| now.map(|now| now.rates_since(before, of)).unwrap_or_default();
        let io = rates(|one| one.io);
        let network = rates(|one| one.network);
        let memory = match self.controllers.get(&CgroupController::Memory) {
            Some(CgroupTree::V2(folder)) => read_number(folder, "memory.current")
                .unwrap_or(0)
                .saturating_sub(read_counter(folder, "memory.stat", "inactive_file")),
            Some(CgroupTree::V1(folder)) => read_number(folder, "memory.usage_in_bytes")
                .unwrap_or(0)
                .saturating_sub(read_counter(folder, "memory.stat", "total_inactive_file")),
            None => self.list_processes().into_iter().filter_map(resident_kib).sum::<u64>() * 1_024,
        };
        let tasks = match self.controllers.get(&CgroupController::Pids) {
            Some(CgroupTree::V1(folder) | CgroupTree::V2(folder)) => {
                read_number(folder, "pids.current").unwrap_or(0)
            }
            None => self.list_processes().len() as u64,
        };
        InstanceUsage {
            cpu: cpu_between(before, now),
            memory: MemoryMib(memory.div_ceil(1 << 20)),
            tasks: tasks as u32,
            io_read_bps: io.read,
            io_write_bps: io.written,
            network_in_bps: network.read,
            network_out_bps: network.written,
        }
    }

    /// Removes the group's folders; those that still hold a process stay.
    pub fn remove_folders(&self) {
        for folder in self.folders.iter().chain(&self.leftovers) {
            visit_groups(folder, &mut |folder| drop(fs::remove_dir(folder)));
        }
    }
}

/// True if the process is in the group or in one below. Usually the group itself lists it, which saves the walk.
fn has_process(folder: &Path, pid: u32) -> bool {
    let own = fs::read_to_string(folder.join("cgroup.procs")).unwrap_or_default();
    own.lines().any(|line| line.parse::<u32>() == Ok(pid)) || list_group_processes(folder).contains(&pid)
}

/// Processes in a group and in those below.
fn list_group_processes(folder: &Path) -> Vec<u32> {
    let mut all = Vec::new();
    visit_groups(folder, &mut |folder| match fs::read_to_string(folder.join("cgroup.procs")) {
        Ok(text) => all.extend(text.lines().filter_map(|line| line.parse::<u32>().ok())),
        Err(error) if lists_nothing(&error) => {}
        // A group that cannot be read, for example when descriptors run out, must not count as empty.
        Err(_) => all.push(UNNAMED_PROCESS),
    });
    all
}

/// True if the error means that the group is gone, or that it is a threaded group, whose processes are listed by an
/// ancestor.
fn lists_nothing(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
        || matches!(error.raw_os_error(), Some(libc::ENODEV | libc::EOPNOTSUPP))
}

/// Visits every group of a tree, children first.
fn visit_groups(folder: &Path, visit: &mut dyn FnMut(&Path)) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            visit_groups(&entry.path(), visit);
        }
    }
    visit(folder);
}

/// Mean processor use between two readings.
pub fn cpu_between(before: Option<UsageReading>, now: Option<UsageReading>) -> CpuMillis {
    let (Some(before), Some(now)) = (before, now) else { return CpuMillis(0) };
    mean_cpu_use(now.used_us.saturating_sub(before.used_us), now.at.duration_since(before.at))
}

/// Returns the traffic of a process's network namespace. Returns zero in the host's namespace, where traffic cannot be
/// attributed to a process.
fn read_network_traffic(main: u32) -> Traffic {
    let network = |of: &str| fs::read_link(format!("/proc/{of}/ns/net")).ok();
    let main = main.to_string();
    if network(&main).is_none_or(|theirs| Some(theirs) == network("self")) {
        return Traffic::default();
    }
    let text = read_text(format!("/proc/{main}/net/dev")).unwrap_or_default();
    let mut all = Traffic::default();
    for (name, counts) in text.lines().filter_map(|line| line.split_once(':')) {
        let mut counts = counts.split_ascii_whitespace().map(|word| word.parse::<u64>().unwrap_or(0));
        if name.trim() != "lo" {
            all.read += counts.next().unwrap_or(0);
            all.written += counts.nth(7).unwrap_or(0);
        }
    }
    all
}

fn write_setting(folder: &Path, name: &str, value: &str) -> io::Result<()> {
    let path = folder.join(name);
    // Do not create a missing file: the kernel would report a permission error instead of "not found".
    let written = OpenOptions::new().write(true).truncate(true).open(&path);
    written.and_then(|mut file| file.write_all(value.as_bytes())).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot set {} to {value}: {error}", path.display()))
    })
}

/// Sets or clears a limit. Some control files depend on kernel options, so a missing file is not an error: there is
/// nothing to clear, and a requested limit is reported as unenforced.
fn write_limit(folder: &Path, name: &str, value: &str) -> io::Result<()> {
    match write_setting(folder, name, value) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        written => written,
    }
}

fn read_number(folder: &Path, name: &str) -> Option<u64> {
    fs::read_to_string(folder.join(name)).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(cpu: Option<u32>, memory: Option<u64>, pids: Option<u32>) -> ResourceLimits {
        ResourceLimits {
            cpu: cpu.map(CpuMillis),
            memory: memory.map(MemoryMib),
            pids,
            ..ResourceLimits::default()
        }
    }

    fn group(folder: &Path, tree: fn(PathBuf) -> CgroupTree) -> InstanceCgroup {
        let all = [
            CgroupController::Cpu,
            CgroupController::CpuAccount,
            CgroupController::Memory,
            CgroupController::Pids,
            CgroupController::Io,
        ];
        InstanceCgroup {
            tracking: tree(folder.to_path_buf()),
            controllers: all.map(|controller| (controller, tree(folder.to_path_buf()))).into(),
            folders: vec![folder.to_path_buf()],
            leftovers: Vec::new(),
            disk: Some("8:0".to_owned()),
        }
    }

    fn shown(folder: &Path, names: &[&str]) -> Vec<String> {
        names.iter().map(|name| fs::read_to_string(folder.join(name)).unwrap()).collect()
    }

    /// The files by which a kernel with all options lets a group be limited.
    const V2_FILES: [&str; 6] =
        ["cpu.max", "memory.max", "memory.high", "memory.swap.max", "pids.max", "io.max"];
    const V1_FILES: [&str; 7] = [
        "cpu.cfs_quota_us",
        "cpu.cfs_period_us",
        "memory.limit_in_bytes",
        "memory.memsw.limit_in_bytes",
        "pids.max",
        "blkio.throttle.read_bps_device",
        "blkio.throttle.write_bps_device",
    ];

    fn folder_with(files: &[&str]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        files.iter().for_each(|name| fs::write(folder.path().join(name), "").unwrap());
        folder
    }

    #[test]
    fn limits_that_the_kernel_has_no_file_for_are_left_out() {
        let all = ResourceLimits {
            memory_high: Some(MemoryMib(1)),
            io_read: Some(5),
            io_write: Some(5),
            ..limits(Some(250), Some(64), Some(10))
        };
        type MakeTree = fn(PathBuf) -> CgroupTree;
        let trees: [(&[&str], MakeTree); 2] = [(&V2_FILES, CgroupTree::V2), (&V1_FILES, CgroupTree::V1)];
        for (files, tree) in trees {
            for missing in files {
                let there: Vec<&str> = files.iter().copied().filter(|name| name != missing).collect();
                let folder = folder_with(&there);
                for wanted in [ResourceLimits::default(), all] {
                    group(folder.path(), tree).set_limits(&wanted).unwrap();
                }
                assert!(!folder.path().join(missing).exists(), "{missing}");
                assert!(shown(folder.path(), &there).iter().all(|text| !text.is_empty()), "{missing}");
            }
        }
    }

    #[test]
    fn a_group_that_cannot_be_read_is_not_taken_for_empty() {
        let folder = tempfile::tempdir().unwrap();
        assert!(group(folder.path(), CgroupTree::V2).list_processes().is_empty(), "it is gone");
        // A folder in place of the file: whatever reads it gets an error that is not its absence.
        fs::create_dir(folder.path().join("cgroup.procs")).unwrap();
        assert!(!group(folder.path(), CgroupTree::V2).list_processes().is_empty());
    }

    #[test]
    fn limits_are_written_in_the_words_of_each_version() {
        let folder = folder_with(&[&V2_FILES[..], &V1_FILES].concat());
        let v2 = group(folder.path(), CgroupTree::V2);
        let names = ["cpu.max", "memory.max", "memory.swap.max", "pids.max"];
        v2.set_limits(&limits(Some(250), Some(64), Some(10))).unwrap();
        assert_eq!(shown(folder.path(), &names), ["25000 100000", "67108864", "0", "10"]);
        v2.set_limits(&limits(None, None, None)).unwrap();
        assert_eq!(shown(folder.path(), &names), ["max 100000", "max", "max", "max"]);
        let slow = ResourceLimits {
            memory_high: Some(MemoryMib(1)),
            io_read: Some(5),
            io_write: None,
            ..ResourceLimits::default()
        };
        v2.set_limits(&slow).unwrap();
        assert_eq!(shown(folder.path(), &["memory.high", "io.max"]), ["1048576", "8:0 rbps=5 wbps=max"]);
        let v1 = group(folder.path(), CgroupTree::V1);
        let names = ["cpu.cfs_quota_us", "cpu.cfs_period_us", "memory.limit_in_bytes", "pids.max"];
        v1.set_limits(&limits(Some(1_500), Some(1), None)).unwrap();
        assert_eq!(shown(folder.path(), &names), ["150000", "100000", "1048576", "max"]);
        v1.set_limits(&limits(None, None, Some(3))).unwrap();
        assert_eq!(shown(folder.path(), &names), ["-1", "100000", "-1", "3"]);
    }

    #[test]
    fn use_and_kills_are_read_from_version_2() {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("cpu.stat", "usage_usec 2000000\nuser_usec 1\n"),
            ("memory.current", "52428800\n"),
            ("memory.stat", "anon 1\ninactive_file 10485760\n"),
            ("memory.events", "low 0\nmax 9\noom 2\noom_kill 1\n"),
            ("pids.current", "7\n"),
            ("cgroup.procs", "12\n34\n"),
            ("io.stat", "8:0 rbytes=1024 wbytes=512 rios=1\n8:16 rbytes=1024 wbytes=0\n"),
        ] {
            fs::write(folder.path().join(name), text).unwrap();
        }
        let group = group(folder.path(), CgroupTree::V2);
        assert_eq!((group.list_processes(), group.memory_kills()), (vec![12, 34], 1));
        let before = UsageReading { at: BootMs(1_000), used_us: 1_500_000, ..UsageReading::default() };
        let usage = group.usage_between(Some(before), group.take_reading(None, BootMs(2_000)));
        let wanted = InstanceUsage {
            cpu: CpuMillis(500),
            memory: MemoryMib(40),
            tasks: 7,
            io_read_bps: 2_048,
            io_write_bps: 512,
            ..InstanceUsage::default()
        };
        assert_eq!(usage, wanted);

        let mut unlimited = group;
        unlimited.controllers.remove(&CgroupController::Memory);
        fs::write(folder.path().join("cgroup.procs"), std::process::id().to_string()).unwrap();
        assert!(unlimited.usage_between(None, None).memory > MemoryMib(0));
    }
}
