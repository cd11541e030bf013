//! A host with systemd as its first process, in namespaces of its own. All that runs there ends with it.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use crate::parts::needs;

/// Longer than a host takes to come up or go, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(20);

/// Where what `tests/parts` makes is kept.
pub fn parts() -> PathBuf {
    std::env::var_os("QUORATE_PARTS").map_or_else(|| "/var/tmp/quorate-test-parts".into(), PathBuf::from)
}

/// The files of a Debian with systemd, if they were made here.
pub fn root() -> Option<PathBuf> {
    let folder = parts().join("unit-root");
    let there = rustix::process::getuid().is_root() && folder.join(".done").exists();
    needs("systemd", there).then_some(folder)
}

pub struct UnitHost {
    outer: Child,
    /// Its first process, as this side knows it.
    pub init: u32,
    name: String,
    folder: tempfile::TempDir,
}

impl UnitHost {
    /// Over these files; each of the `folders` is seen inside at the same path. It `shares` this machine's NETWORK or
    /// PROGRAMS, where they are named.
    pub fn begin(root: &Path, folders: &[&Path], shares: &[&str]) -> Self {
        static SERIAL: AtomicU32 = AtomicU32::new(0);
        let folder = tempfile::tempdir().unwrap();
        let serial = SERIAL.fetch_add(1, Ordering::Relaxed);
        let name = format!("quorate-unit-host-{}-{serial}", std::process::id());
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/parts/unit-host.sh");
        let mut command = Command::new(script);
        command.arg(root).arg(folder.path()).arg(&name).args(folders);
        command.envs(shares.iter().map(|share| (format!("QUORATE_TEST_{share}"), "shared")));
        let log = fs::File::create(folder.path().join("log")).unwrap();
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).process_group(0);
        let outer = command.spawn().unwrap();
        let mut host = Self { outer, init: 0, name, folder };
        let end = Instant::now() + PATIENCE;
        while !host.answers() {
            let log = || fs::read_to_string(host.folder.path().join("log")).unwrap_or_default();
            assert!(Instant::now() < end, "the host does not come up: {}", log());
            std::thread::sleep(Duration::from_millis(20));
        }
        host
    }

    fn answers(&mut self) -> bool {
        self.init = child_of(self.outer.id()).unwrap_or(0);
        if self.init == 0 {
            return false;
        }
        let asked = self.command().args(["systemctl", "is-system-running"]).output().unwrap();
        matches!(String::from_utf8_lossy(&asked.stdout).trim(), "running" | "degraded")
    }

    /// Runs inside what is added to it.
    pub fn command(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["-t", &self.init.to_string(), "-p", "-m", "-u", "-i", "-n", "-C", "-r", "-w"]);
        command.env("TMPDIR", "/tmp");
        command
    }
}

/// The only child of a process, if it has one.
pub fn child_of(pid: u32) -> Option<u32> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
    children.split_whitespace().next()?.parse().ok()
}

impl Drop for UnitHost {
    fn drop(&mut self) {
        let _ = self.outer.kill();
        let _ = self.outer.wait();
        let end = Instant::now() + PATIENCE;
        while self.init > 0 && quorate::host::ProcessStat::read(self.init).is_some() && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(5));
        }
        let trees = fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten();
        for tree in trees
            .map(|tree| tree.path().join(&self.name))
            .chain([Path::new("/sys/fs/cgroup").join(&self.name)])
        {
            remove_groups(&tree, end);
        }
    }
}

/// A group is gone a moment after the last process of it.
fn remove_groups(group: &Path, end: Instant) {
    for entry in fs::read_dir(group).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_groups(&entry.path(), end);
        }
    }
    while group.exists() && fs::remove_dir(group).is_err() && Instant::now() < end {
        std::thread::sleep(Duration::from_millis(5));
    }
}
