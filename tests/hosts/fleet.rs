//! Three hosts on one network, set up with the commands of the README: `dpkg -i`, and `quorate init` or `join`.
//! The lab has two more places, for clients.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_rig::wait::await_some;
use serde_json::Value;
use tempfile::TempDir;

use super::host::{Host, HostKind, SHARED};
use crate::partition::lab::{Lab, PREFIX, address, folder};

pub const HOSTS: usize = 3;
pub const PLACES: usize = HOSTS + 2;

pub const DATA_DIR: &str = "/var/lib/quorate/node";

/// Runs a command as from a login shell: in a unit of the host, whose end leaves background processes alone.
const AS_FROM_SHELL: [&str; 8] =
    ["systemd-run", "--wait", "--pipe", "--quiet", "-p", "KillMode=process", "-E", "HOME=/root"];

pub struct Fleet {
    // The hosts are dropped before their network and their disks.
    pub hosts: Vec<Host>,
    pub lab: Lab,
    dir: TempDir,
}

impl Fleet {
    /// Boots the hosts, and puts the package into the shared folder.
    pub fn with_empty_hosts() -> Self {
        Self::boot_in(&folder(), HostKind::Lan, Lab::new(PLACES))
    }

    fn boot_in(parent: &Path, kind: HostKind, lab: Lab) -> Self {
        let prefix = format!("{PREFIX}{}-", std::process::id());
        let dir = tempfile::Builder::new().prefix(&prefix).tempdir_in(parent).unwrap();
        let shared = dir.path().join("shared");
        fs::create_dir(&shared).unwrap();
        let hosts = (0..HOSTS).map(|at| Host::new(kind, at, dir.path(), &shared)).collect();
        let mut fleet = Self { hosts, lab, dir };
        fleet.boot(&[0, 1, 2]);
        make_package(&shared);
        fleet
    }

    /// Boots the hosts and installs the package, without starting a node.
    pub fn with_package() -> Self {
        Self::with_package_in(&folder())
    }

    /// The same with the hosts' disks below `parent`, for a test that needs another file system than one in memory.
    pub fn with_package_in(parent: &Path) -> Self {
        Self::with_package_on(parent, HostKind::Lan, Lab::new(PLACES))
    }

    /// The same with any kind of host, on a network that the caller has prepared.
    pub fn with_package_on(parent: &Path, kind: HostKind, lab: Lab) -> Self {
        let fleet = Self::boot_in(parent, kind, lab);
        std::thread::scope(|scope| {
            for host in &fleet.hosts {
                scope.spawn(|| install_package(host));
            }
        });
        fleet
    }

    /// Forms the cluster, which installs its units. `settings` is added to each node's file, and all else is the default.
    pub fn form(&self, settings: &str) {
        let mut token = None::<String>;
        for (at, host) in self.hosts.iter().enumerate() {
            let own = address(at, host.kind.cluster_segment()).to_string();
            let verb = token.as_deref().map_or_else(|| vec!["init"], |token| vec!["join", token]);
            host.done(&[&AS_FROM_SHELL[..], &["quorate"], &verb, &["--address", &own]].concat());
            host.done(&["systemctl", "is-enabled", "quorate"]);
            host.done(&["systemctl", "is-active", "quorate"]);
            if !settings.is_empty() {
                host.done(&["sh", "-c", r#"printf '%s\n' "$0" >>"$1/node.yaml""#, settings, DATA_DIR]);
                self.restart_unit(at);
            }
            let answer = await_some("a node gives a token", || self.json(0, &["join-token"]));
            token = answer["token"].as_str().map(str::to_owned);
        }
        self.await_nodes();
    }

    /// Returns where a file of the shared folder is on this machine.
    pub fn shared(&self, name: &str) -> PathBuf {
        self.dir.path().join("shared").join(name)
    }

    /// Writes a file that every host can read and run, and returns its path there.
    pub fn share(&self, name: &str, text: &str) -> String {
        fs::write(self.shared(name), text).unwrap();
        fs::set_permissions(self.shared(name), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        format!("{SHARED}/{name}")
    }

    pub fn find_host(&self, name: &str) -> Option<usize> {
        self.hosts.iter().position(|host| host.name == name)
    }

    /// Boots these hosts at the same time.
    pub fn boot(&mut self, hosts: &[usize]) {
        hosts.iter().for_each(|at| self.hosts[*at].power_on(&self.lab));
        hosts.iter().for_each(|at| self.hosts[*at].await_up());
    }

    /// Carries out the first half of a reboot, which leaves the host off.
    pub fn shut_down_for_reboot(&mut self, at: usize) {
        self.hosts[at].begin_shutdown("reboot");
        self.hosts[at].await_off();
    }

    pub fn reboot(&mut self, at: usize) {
        self.shut_down_for_reboot(at);
        self.boot(&[at]);
    }

    /// Shuts these hosts down at the same time.
    pub fn power_off(&mut self, hosts: &[usize]) {
        std::thread::scope(|scope| {
            for host in hosts.iter().map(|at| &self.hosts[*at]) {
                scope.spawn(|| host.begin_shutdown("poweroff"));
            }
        });
        hosts.iter().for_each(|at| self.hosts[*at].await_off());
    }

    pub fn cut_power(&mut self, at: usize) {
        self.hosts[at].cut_power(&self.lab);
    }

    /// Carries out what a script has asked for in the shared folder, and boots the hosts that reboot.
    pub fn work_power_switches(&mut self) {
        let requests = self.shared("requests");
        for at in 0..HOSTS {
            let [off, on] = ["off", "on"].map(|switch| requests.join(format!("{switch}-{}", at + 1)));
            if off.exists() {
                self.cut_power(at);
                fs::remove_file(off).unwrap();
            }
            if on.exists() || self.hosts[at].awaits_reboot() {
                self.cut_power(at);
                self.boot(&[at]);
                let _ = fs::remove_file(on);
            }
        }
    }

    /// Replaces all hosts with empty ones. Only the shared folder stays.
    pub fn wipe(&mut self) {
        self.hosts.iter_mut().for_each(|host| host.wipe(&self.lab));
        self.boot(&[0, 1, 2]);
    }

    pub fn restart_unit(&self, at: usize) {
        self.hosts[at].done(&["systemctl", "restart", "quorate"]);
    }

    /// Installs the package over itself, which dpkg treats as an upgrade, and waits until it has restarted the node.
    pub fn upgrade_package(&self, at: usize) {
        let host = &self.hosts[at];
        let read_start = || host.done(&["systemctl", "show", "-p", "InvocationID", "quorate"]);
        let before = read_start();
        let said = install_package(host);
        await_some("the package restarts the node", || {
            if read_start() == before {
                Err(said.clone())
            } else {
                host.run(&["systemctl", "is-active", "quorate"])
            }
        });
    }

    /// Runs `quorate` on a host, and returns its JSON output or its error.
    pub fn json(&self, at: usize, arguments: &[&str]) -> Result<Value, String> {
        let said = self.hosts[at].run(&[&["quorate", "-o", "json"], arguments].concat())?;
        serde_json::from_str(&said).map_err(|error| error.to_string())
    }

    /// Returns the rows of a list, such as `nodes`.
    pub fn list(&self, at: usize, name: &str) -> Result<Vec<Value>, String> {
        Ok(self.json(at, &[name])?["items"].as_array().cloned().unwrap_or_default())
    }

    /// Waits until every node votes, is alive and is armed.
    #[track_caller]
    pub fn await_nodes(&self) {
        await_some("all nodes vote, are alive and are armed", || {
            let nodes = self.list(0, "nodes")?;
            let is_ready =
                |node: &&Value| node["voter"] == true && node["state"] == "alive" && node["armed"] == true;
            if nodes.iter().filter(is_ready).count() == HOSTS { Ok(()) } else { Err(format!("{nodes:?}")) }
        });
    }
}

fn make_package(shared: &Path) {
    let mut script = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/package.sh"));
    // Compressing a debug build well would take longer than setting up the hosts.
    script.env("DPKG_DEB_COMPRESSOR_LEVEL", "0").env("GZIP", "-1");
    let program = std::env::var_os("QUORATE_PROGRAM").unwrap_or_else(|| env!("CARGO_BIN_EXE_quorate").into());
    let made = script.arg(shared).arg(program).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
}

fn install_package(host: &Host) -> String {
    host.done(&["sh", "-c", &format!("dpkg -i {SHARED}/quorate_*.deb")])
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for host in &self.hosts {
            let on_disk = fs::read_to_string(host.path_of(DATA_DIR).join("quorate.log"));
            let log = on_disk
                .or_else(|_| host.run(&["cat", &format!("{DATA_DIR}/quorate.log")]))
                .unwrap_or_default();
            let lines = Vec::from_iter(log.lines());
            eprintln!("--- {}\n{}", host.name, lines[lines.len().saturating_sub(25)..].join("\n"));
        }
        let status = self.hosts.iter().find_map(|host| host.run(&["quorate", "instances", "--local"]).ok());
        eprintln!("{}", status.unwrap_or_default());
        if std::env::var_os("QUORATE_KEEP").is_some() {
            self.hosts.clear();
            // The lab's cleanup never removes a folder with this name.
            let kept = self.dir.path().with_file_name(format!("kept-{PREFIX}{}", std::process::id()));
            let _ = fs::rename(self.dir.path(), &kept);
            eprintln!("kept: {}", kept.display());
        }
    }
}
