//! Finds which sockets listen on a port of this host and whether they belong to an instance. Never
//! connects to a socket.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::IpAddr;
use std::sync::Mutex;

use quorate_host::lock::lock;
use quorate_host::system::{ProcessStat, parse_proc_address, process_ids, read_text};

use crate::listening_sockets::list_listening_sockets;

/// The LISTEN state in /proc/net/tcp.
pub(super) const LISTENING: &str = "0A";
/// The SYN_RECV state. Older kernels list such connections among the listening sockets.
pub(super) const OPENING: &str = "03";
/// The maximum number of ancestors of a process that are checked.
const MAX_ANCESTORS: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Listener {
    address: IpAddr,
    inode: u64,
}

/// Every socket of this host that listens on a port.
fn find_listeners(port: u16) -> io::Result<Vec<Listener>> {
    if let Some(sockets) = list_listening_sockets() {
        let on_port = sockets.into_iter().filter(|socket| socket.port == port);
        return Ok(on_port.map(|socket| Listener { address: socket.address, inode: socket.inode }).collect());
    }
    let mut found = Vec::new();
    for file in ["/proc/net/tcp", "/proc/net/tcp6"] {
        let file = match File::open(file) {
            Ok(file) => file,
            // A kernel without IPv6 has no such file.
            Err(error) if error.kind() == io::ErrorKind::NotFound && file.ends_with('6') => continue,
            Err(error) => return Err(error),
        };
        for line in BufReader::new(file).lines().skip(1) {
            let line = line?;
            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            let [_, local, _, state, _, _, _, _, _, inode, ..] = fields[..] else { continue };
            // Listening sockets come first. Skip the rest, which can be very many.
            if state != LISTENING && state != OPENING {
                break;
            }
            if let Some((address, at)) = parse_proc_address(local)
                && (state, at) == (LISTENING, port)
            {
                found.push(Listener { address, inode: inode.parse().unwrap_or(0) });
            }
        }
    }
    Ok(found)
}

/// True if an instance can still bind the port on `host`, because all its listeners use other addresses.
pub(super) fn is_port_free_at(host: &str, port: u16) -> bool {
    let known = host.parse::<IpAddr>().ok().zip(find_listeners(port).ok());
    known.is_some_and(|(host, listeners)| {
        listeners.iter().all(|listener| listener.address != host && !listener.address.is_unspecified())
    })
}

/// The criteria that identify an instance's processes.
#[derive(Debug, Clone, Default)]
pub(super) struct InstanceProcesses {
    pub(super) main: Option<u32>,
    /// Its control groups, as fragments of a full cgroup path.
    pub(super) cgroups: Vec<String>,
    /// An environment entry that all its processes inherit, unless they clear their environment.
    pub(super) variable: String,
}

impl InstanceProcesses {
    fn contains(&self, pid: u32) -> bool {
        self.main == Some(pid)
            || self.is_in_cgroup(pid)
            || self.descends_from_main(pid)
            || self.has_variable(pid)
    }

    fn is_in_cgroup(&self, pid: u32) -> bool {
        let text = read_text(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        text.lines().filter_map(|line| line.splitn(3, ':').nth(2)).any(|path| {
            let path = format!("{path}/");
            self.cgroups.iter().any(|group| path.contains(&format!("/{group}/")))
        })
    }

    fn descends_from_main(&self, pid: u32) -> bool {
        let Some(main) = self.main else { return false };
        let mut next = pid;
        for _ in 0..MAX_ANCESTORS {
            let Some(stat) = ProcessStat::read(next) else { return false };
            if stat.parent == main || stat.session == main || stat.group == main {
                return true;
            }
            next = stat.parent;
        }
        false
    }

    fn has_variable(&self, pid: u32) -> bool {
        if self.variable.is_empty() {
            return false;
        }
        let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|one| one == self.variable.as_bytes())
    }
}

enum PortHolder {
    /// The instance, with the inodes of its sockets.
    Instance(Vec<u64>),
    /// Another program, by name.
    Other(String),
    /// No process that is visible to this node.
    Unknown,
}

/// Finds where an instance listens. Caches the instance's sockets, so that only new ones are looked up.
#[derive(Debug, Default)]
pub(super) struct ListenerSearch {
    pub(super) processes: InstanceProcesses,
    /// If true, a port that another program holds is still probed instead of failing the check.
    pub(super) tolerates_others: bool,
    own_sockets: Mutex<Vec<u64>>,
}

impl ListenerSearch {
    pub(super) fn new(processes: InstanceProcesses, tolerates_others: bool) -> Self {
        Self { processes, tolerates_others, own_sockets: Mutex::default() }
    }

    /// Returns the addresses at which the instance listens on `port`, loopback first, or an empty list if nothing
    /// listens. The error names the program that holds the port instead. Blocks for a few milliseconds to read files.
    pub(super) fn find_addresses(&self, port: u16) -> Result<Vec<IpAddr>, String> {
        let Ok(mut listeners) = find_listeners(port) else { return Ok(Vec::new()) };
        let mut own_sockets = lock(&self.own_sockets);
        own_sockets.retain(|inode| listeners.iter().any(|listener| listener.inode == *inode));
        if own_sockets.is_empty() && !listeners.is_empty() {
            let mut holder = self.find_holder(&listeners);
            if matches!(holder, PortHolder::Other(_)) {
                // Check again, in case the socket was just closed or was passing between processes.
                listeners = find_listeners(port).unwrap_or_default();
                holder = self.find_holder(&listeners);
            }
            match holder {
                PortHolder::Instance(sockets) => *own_sockets = sockets,
                PortHolder::Other(holder) if !self.tolerates_others => return Err(holder),
                PortHolder::Other(_) | PortHolder::Unknown => return Ok(reachable_addresses(&listeners)),
            }
        }
        listeners.retain(|listener| own_sockets.contains(&listener.inode));
        Ok(reachable_addresses(&listeners))
    }

    fn find_holder(&self, listeners: &[Listener]) -> PortHolder {
        let main = self.processes.main;
        let others = process_ids().into_iter().filter(|pid| Some(*pid) != main);
        if listeners.is_empty() {
            return PortHolder::Unknown;
        }
        let mut holder = None;
        let mut is_own_hidden = false;
        let mut is_other_hidden = false;
        for pid in main.into_iter().chain(others) {
            match held_sockets(pid, listeners) {
                Ok(sockets) if sockets.is_empty() => {}
                Ok(sockets) if self.processes.contains(pid) => return PortHolder::Instance(sockets),
                Ok(_) => holder = holder.or(Some(pid)),
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    if self.processes.contains(pid) {
                        is_own_hidden = true;
                    } else {
                        is_other_hidden = true;
                    }
                }
                // The process has just exited.
                Err(_) => {}
            }
        }
        match holder {
            Some(pid) => {
                let name = std::fs::read(format!("/proc/{pid}/comm")).unwrap_or_default();
                PortHolder::Other(format!("{} (pid {pid})", String::from_utf8_lossy(&name).trim()))
            }
            None if is_other_hidden && !is_own_hidden => {
                PortHolder::Other("a program of another account".to_owned())
            }
            None => PortHolder::Unknown,
        }
    }
}

/// Returns the inodes of those `listeners` that a process has open.
fn held_sockets(pid: u32, listeners: &[Listener]) -> io::Result<Vec<u64>> {
    let mut held = Vec::new();
    for entry in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
        let Ok(target) = std::fs::read_link(entry?.path()) else { continue };
        let inode = target.to_str().and_then(|text| text.strip_prefix("socket:[")?.strip_suffix(']'));
        let inode: Option<u64> = inode.and_then(|inode| inode.parse().ok());
        held.extend(inode.filter(|inode| listeners.iter().any(|one| one.inode == *inode)));
    }
    Ok(held)
}

/// Returns the addresses at which this host can reach the sockets, loopback first.
fn reachable_addresses(listeners: &[Listener]) -> Vec<IpAddr> {
    let local = IpAddr::from(std::net::Ipv4Addr::LOCALHOST);
    let local6 = IpAddr::from(std::net::Ipv6Addr::LOCALHOST);
    let mut all: Vec<IpAddr> = Vec::new();
    for listener in listeners {
        match listener.address {
            IpAddr::V4(address) if address.is_unspecified() => all.push(local),
            // A wildcard IPv6 socket also accepts IPv4, unless it is set to IPv6 only.
            IpAddr::V6(address) if address.is_unspecified() => all.extend([local, local6]),
            address => all.push(address),
        }
    }
    all.sort_by_key(|address| (!address.is_loopback(), *address != local, *address));
    all.dedup();
    all
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::process::{Command, Stdio};

    use super::*;

    fn search(main: u32) -> ListenerSearch {
        let processes = InstanceProcesses { main: Some(main), ..InstanceProcesses::default() };
        ListenerSearch::new(processes, false)
    }

    fn listen(address: &str) -> (TcpListener, u16) {
        let listener = TcpListener::bind((address, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        (listener, port)
    }

    #[test]
    fn a_socket_is_asked_where_it_listens() {
        let own = search(std::process::id());
        for (bound, asked) in [
            ("127.0.0.1", vec!["127.0.0.1"]),
            ("127.0.0.7", vec!["127.0.0.7"]),
            ("0.0.0.0", vec!["127.0.0.1"]),
            ("::1", vec!["::1"]),
            ("::", vec!["127.0.0.1", "::1"]),
        ] {
            let (listener, port) = listen(bound);
            let asked: Vec<IpAddr> = asked.into_iter().map(|one| one.parse().unwrap()).collect();
            assert_eq!(own.find_addresses(port), Ok(asked), "{bound}");
            drop(listener);
            assert_eq!(own.find_addresses(port), Ok(Vec::new()), "nothing listens there any more");
        }
    }

    #[test]
    fn another_program_at_the_port_is_named() {
        let (_listener, port) = listen("127.0.0.1");
        let mut other = Command::new("sleep").arg("100").stdin(Stdio::null()).spawn().unwrap();
        let instance = search(other.id());
        let held = instance.find_addresses(port);
        let tolerant = ListenerSearch { tolerates_others: true, ..instance };
        let tolerated = tolerant.find_addresses(port);
        other.kill().unwrap();
        other.wait().unwrap();
        let holder = held.unwrap_err();
        assert!(holder.ends_with(&format!("(pid {})", std::process::id())), "{holder}");
        assert_eq!(tolerated.unwrap().len(), 1);
    }
    #[test]
    fn a_port_at_one_address_leaves_it_free_at_another() {
        for (bound, is_free) in [("127.0.0.2", true), ("127.0.0.1", false), ("0.0.0.0", false)] {
            let (_listener, port) = listen(bound);
            assert_eq!(is_port_free_at("127.0.0.1", port), is_free, "{bound}");
        }
    }
}
