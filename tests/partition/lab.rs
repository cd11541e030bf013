//! The hosts of a test: one network namespace each, two network segments between them, and a switch that can drop
//! packets by direction and segment. Each lab has its own namespaces, so labs never interfere. The next test removes
//! what a killed test left behind. This module does not know what runs on the hosts.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_rig::parts::require;
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// The networks between the hosts, in order of preference.
pub const SEGMENTS: [&str; 2] = ["mgmt", "data"];

/// The prefix of everything that can outlive a killed test. The owner's process id follows it in the name.
pub const PREFIX: &str = "qcut-";

/// One direction of the link between two hosts on one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Way {
    pub from: usize,
    pub to: usize,
    pub segment: usize,
}

pub struct Lab {
    name: String,
    count: usize,
    /// The packet loss on each link, in thousandths. A value of 1,000 cuts the link.
    drops: Mutex<BTreeMap<Way, u32>>,
}

impl Lab {
    /// Creates `count` hosts that can all reach each other on every segment.
    pub fn new(count: usize) -> Self {
        require("netns", able().inspect_err(|why| eprintln!("{why}")).is_ok());
        sweep();
        static SERIAL: AtomicU32 = AtomicU32::new(0);
        let serial = SERIAL.fetch_add(1, Ordering::Relaxed);
        let lab =
            Self { name: format!("{PREFIX}{}-{serial}", std::process::id()), count, drops: Mutex::default() };
        lab.build();
        lab
    }

    fn build(&self) {
        let switch = self.switch();
        for name in (0..self.count).map(|at| self.host(at)).chain([switch.clone()]) {
            ip(&["netns", "add", &name]);
            ip(&["-n", &name, "link", "set", "lo", "up"]);
        }
        let mut lines = String::new();
        for (segment, name) in SEGMENTS.iter().enumerate() {
            writeln!(lines, "link add br{segment} type bridge forward_delay 0").unwrap();
            writeln!(lines, "link set br{segment} up").unwrap();
            for at in 0..self.count {
                let port = port(at, segment);
                let host = self.host(at);
                writeln!(lines, "link add {port} type veth peer name {name} netns {host}").unwrap();
                writeln!(lines, "link set {port} master br{segment} up").unwrap();
            }
        }
        fed(Command::new("ip").args(["-n", &switch, "-batch", "-"]), &lines);
        for at in 0..self.count {
            let lines: String = (0..SEGMENTS.len()).fold(String::new(), |mut lines, segment| {
                let name = SEGMENTS[segment];
                let address = address(at, segment);
                writeln!(lines, "addr add {address}/24 dev {name}\nlink set {name} up").unwrap();
                lines
            });
            fed(Command::new("ip").args(["-n", &self.host(at), "-batch", "-"]), &lines);
        }
    }

    fn host(&self, at: usize) -> String {
        format!("{}-n{}", self.name, at + 1)
    }

    fn switch(&self) -> String {
        format!("{}-sw", self.name)
    }

    /// Runs `act` in a host's network namespace. The sockets and processes that `act` creates stay in that namespace.
    pub fn within<T: Send>(&self, at: usize, act: impl FnOnce() -> T + Send) -> T {
        inside(&self.host(at), act)
    }

    /// Runs `act` in the network namespace of the switch.
    pub fn within_switch<T: Send>(&self, act: impl FnOnce() -> T + Send) -> T {
        inside(&self.switch(), act)
    }

    /// Returns a closure that permanently moves the calling thread into a host's network namespace.
    pub fn mover(&self, at: usize) -> impl FnOnce() + Send + 'static {
        let name = self.host(at);
        move || enter(&name)
    }

    /// Cuts every link that `which` selects, in addition to those that are already cut.
    pub fn cut(&self, which: impl Fn(Way) -> bool) {
        self.lose(1_000, which);
    }

    /// Drops `permille` of every thousand packets, at random, on every link that `which` selects.
    pub fn lose(&self, permille: u32, which: impl Fn(Way) -> bool) {
        let mut drops = self.drops.lock().unwrap_or_else(PoisonError::into_inner);
        drops.extend(self.ways().filter(|way| which(*way)).map(|way| (way, permille)));
        self.apply(&drops);
    }

    /// Removes all cuts and packet loss.
    pub fn heal(&self) {
        let mut drops = self.drops.lock().unwrap_or_else(PoisonError::into_inner);
        drops.clear();
        self.apply(&drops);
    }

    fn ways(&self) -> impl Iterator<Item = Way> + use<> {
        let count = self.count;
        (0..count)
            .flat_map(move |from| (0..count).map(move |to| (from, to)))
            .filter(|(from, to)| from != to)
            .flat_map(|(from, to)| (0..SEGMENTS.len()).map(move |segment| Way { from, to, segment }))
    }

    /// Replaces all rules in one transaction, so that the switch never applies a partial set.
    fn apply(&self, drops: &BTreeMap<Way, u32>) {
        let mut rules =
            String::from("table bridge lab\ndelete table bridge lab\ntable bridge lab {\nchain c {\n");
        rules.push_str("type filter hook forward priority 0; policy accept;\n");
        for (way, permille) in drops {
            let from = port(way.from, way.segment);
            let to = port(way.to, way.segment);
            let chance = match permille {
                1_000.. => String::new(),
                some => format!("numgen random mod 1000 < {some} "),
            };
            writeln!(rules, "meta protocol ip iifname {from} oifname {to} {chance}drop").unwrap();
        }
        rules.push_str("}\n}\n");
        inside(&self.switch(), || fed(Command::new("nft").args(["-f", "-"]), &rules));
    }

    /// Unplugs a host's cable from a segment, or plugs it in again. Unlike a cut, the host sees that its link is down.
    pub fn plug(&self, at: usize, segment: usize, is_in: bool) {
        let to = if is_in { "up" } else { "down" };
        ip(&["-n", &self.switch(), "link", "set", &port(at, segment), to]);
    }

    /// Kills every process on a host, as a power failure would.
    pub fn power_off(&self, at: usize) {
        kill_all_in(&self.host(at));
    }

    /// Writes a fence device for a host, and returns its path. The script powers the host off, and reports `off` once
    /// nothing runs there.
    pub fn power_switch(&self, at: usize, folder: &Path) -> PathBuf {
        let path = folder.join(format!("power-{at}"));
        let host = self.host(at);
        let text = format!(
            "#!/bin/sh\ncase $1 in\noff) for _ in 1 2 3 4 5; do for pid in $(ip netns pids {host}); do kill -9 $pid; done; done;;\n\
             status) [ -z \"$(ip netns pids {host})\" ] && echo off || echo on;;\nesac\n"
        );
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
        path
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for name in (0..self.count).map(|at| self.host(at)).chain([self.switch()]) {
            kill_all_in(&name);
            remove(&name);
        }
    }
}

/// Returns a host's address on a segment.
pub fn address(at: usize, segment: usize) -> Ipv4Addr {
    let part = |n: usize| u8::try_from(n + 1).unwrap();
    Ipv4Addr::new(10, 61, part(segment), part(at))
}

/// Returns the name of the switch port that connects a host to a segment.
fn port(at: usize, segment: usize) -> String {
    format!("p{at}s{segment}")
}

/// Returns the folder for the hosts' data. It is in memory if possible, because these tests are about the network and
/// not about disks.
pub fn folder() -> PathBuf {
    let memory = PathBuf::from("/dev/shm");
    if memory.is_dir() { memory } else { std::env::temp_dir() }
}

/// The folder for the hosts' data where a test needs a real disk.
pub const ON_DISK: &str = "/var/tmp";

fn place(name: &str) -> PathBuf {
    Path::new("/run/netns").join(name)
}

/// Checks that this account can create network namespaces, and that the tools are installed.
fn able() -> Result<(), String> {
    if !rustix::process::getuid().is_root() {
        return Err("only root may make them".to_owned());
    }
    for (tool, package) in [("ip", "iproute2"), ("nft", "nftables")] {
        if Command::new(tool).arg("-V").stdout(Stdio::null()).stderr(Stdio::null()).status().is_err() {
            return Err(format!("{tool} is missing; install {package}"));
        }
    }
    let name = format!("{PREFIX}{}-try", std::process::id());
    let made =
        Command::new("ip").args(["netns", "add", &name]).output().map_err(|error| error.to_string())?;
    remove(&name);
    if made.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&made.stderr).trim().to_owned()) }
}

fn enter(name: &str) {
    let file = File::open(place(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
}

/// Runs `act` on a new thread in this network namespace. Processes that the thread starts inherit the namespace.
fn inside<T: Send>(name: &str, act: impl FnOnce() -> T + Send) -> T {
    let moved = || {
        enter(name);
        act()
    };
    std::thread::scope(|scope| scope.spawn(moved).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[track_caller]
fn ip(arguments: &[&str]) {
    fed(Command::new("ip").args(arguments), "");
}

/// Runs a command with this input, and checks that it succeeds.
#[track_caller]
fn fed(command: &mut Command, input: &str) {
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{command:?}: {said}\n{input}");
}

/// Returns every process in a network namespace.
fn processes_in(name: &str) -> Vec<i32> {
    let Ok(there) = fs::metadata(place(name)) else { return Vec::new() };
    let Ok(all) = fs::read_dir("/proc") else { return Vec::new() };
    all.flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid: &i32| {
            let network = fs::metadata(format!("/proc/{pid}/ns/net"));
            network.is_ok_and(|network| (network.ino(), network.dev()) == (there.ino(), there.dev()))
        })
        .collect()
}

/// Kills every process in a network namespace. It repeats, because a process may fork just before it is killed.
fn kill_all_in(name: &str) {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        let left = processes_in(name);
        if left.is_empty() || Instant::now() > deadline {
            return;
        }
        for pid in left {
            let _ = kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL);
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn remove(name: &str) {
    let _ = Command::new("ip").args(["netns", "del", name]).stderr(Stdio::null()).status();
}

/// Removes the namespaces and folders of killed tests, whose owner process no longer exists.
fn sweep() {
    for (folder, is_network) in
        [(PathBuf::from("/run/netns"), true), (folder(), false), (ON_DISK.into(), false)]
    {
        let Ok(entries) = fs::read_dir(&folder) else { continue };
        for name in entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()) {
            let owner =
                name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next()?.parse::<u32>().ok());
            if owner.is_none_or(|owner| Path::new(&format!("/proc/{owner}")).exists()) {
                continue;
            }
            if is_network {
                kill_all_in(&name);
                remove(&name);
            } else {
                let _ = fs::remove_dir_all(folder.join(&name));
            }
        }
    }
}
