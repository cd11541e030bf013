//! Which sockets listen on a port of this host, and whether they are an instance's own, as the kernel tells it in /proc.
//! Asks no socket anything.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Mutex, PoisonError};

use crate::host::{ProcessStat, process_ids, read_text};

/// As /proc/net/tcp has it.
const LISTENING: &str = "0A";
/// A connection that is being made: older kernels list it among the listening sockets.
const OPENING: &str = "03";
/// How far up the parents of a process are followed.
const MAX_ANCESTORS: usize = 32;

/// A socket that listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Listener {
    address: IpAddr,
    inode: u64,
}

/// Every socket of this host that listens on a port.
fn find_listeners(port: u16) -> io::Result<Vec<Listener>> {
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
            // Those that listen come first; there may be very many others.
            if state != LISTENING && state != OPENING {
                break;
            }
            if let Some((address, at)) = parse_address(local)
                && (state, at) == (LISTENING, port)
            {
                found.push(Listener { address, inode: inode.parse().unwrap_or(0) });
            }
        }
    }
    Ok(found)
}

/// May an instance still open the port at this host, since all who listen on it do so at other addresses?
pub(super) fn is_port_free_at(host: &str, port: u16) -> bool {
    let known = host.parse::<IpAddr>().ok().zip(find_listeners(port).ok());
    known
        .is_some_and(|(host, all)| all.iter().all(|one| one.address != host && !one.address.is_unspecified()))
}

/// `0100007F:1F90` is 127.0.0.1 and 8080 on most machines: the address is printed in words of the machine's own order.
fn parse_address(text: &str) -> Option<(IpAddr, u16)> {
    let (address, port) = text.split_once(':')?;
    let word =
        |at: usize| u32::from_str_radix(address.get(at * 8..at * 8 + 8)?, 16).ok().map(u32::to_ne_bytes);
    let address = if address.len() == 8 {
        IpAddr::from(Ipv4Addr::from(word(0)?))
    } else {
        let words = [word(0)?, word(1)?, word(2)?, word(3)?];
        IpAddr::from(Ipv6Addr::from(<[u8; 16]>::try_from(words.concat()).ok()?)).to_canonical()
    };
    Some((address, u16::from_str_radix(port, 16).ok()?))
}

/// What tells an instance's processes from all others.
#[derive(Debug, Clone, Default)]
pub(super) struct InstanceProcesses {
    /// Its main process.
    pub(super) main: Option<u32>,
    /// Its control groups, as paths that begin and end somewhere within a whole one.
    pub(super) cgroups: Vec<String>,
    /// What everything that it starts has in its environment, unless that was cleared.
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

/// Who has a listening socket.
enum PortHolder {
    /// The instance, these of them.
    Instance(Vec<u64>),
    /// Another program, by name.
    Other(String),
    /// Nobody that can be seen from here.
    Unknown,
}

/// Where an instance listens. Remembers which sockets are its own: only a new one is looked up.
#[derive(Debug, Default)]
pub(super) struct ListenerSearch {
    pub(super) processes: InstanceProcesses,
    /// Is it told, but not held against the instance, that another program holds its port?
    pub(super) tolerates_others: bool,
    own_sockets: Mutex<Vec<u64>>,
}

impl ListenerSearch {
    pub(super) fn new(processes: InstanceProcesses, tolerates_others: bool) -> Self {
        Self { processes, tolerates_others, own_sockets: Mutex::default() }
    }

    /// The addresses at which the instance can be asked on a port, the nearest first; none if nothing listens there. An
    /// error names the program that holds the port in its place. Reads files for some milliseconds.
    pub(super) fn find_addresses(&self, port: u16) -> Result<Vec<IpAddr>, String> {
        let Ok(mut listeners) = find_listeners(port) else { return Ok(Vec::new()) };
        let mut own = self.own_sockets.lock().unwrap_or_else(PoisonError::into_inner);
        own.retain(|inode| listeners.iter().any(|one| one.inode == *inode));
        if own.is_empty() && !listeners.is_empty() {
            let mut holder = self.find_holder(&listeners);
            if matches!(holder, PortHolder::Other(_)) {
                // A socket that passes from one process to the next, or was just closed, is seen the second time.
                listeners = find_listeners(port).unwrap_or_default();
                holder = self.find_holder(&listeners);
            }
            match holder {
                PortHolder::Instance(sockets) => *own = sockets,
                PortHolder::Other(holder) if !self.tolerates_others => return Err(holder),
                PortHolder::Other(_) | PortHolder::Unknown => return Ok(reachable_addresses(&listeners)),
            }
        }
        listeners.retain(|one| own.contains(&one.inode));
        Ok(reachable_addresses(&listeners))
    }

    fn find_holder(&self, listeners: &[Listener]) -> PortHolder {
        let main = self.processes.main;
        let others = process_ids().into_iter().filter(|pid| Some(*pid) != main);
        if listeners.is_empty() {
            return PortHolder::Unknown;
        }
        let (mut holder, mut is_own_hidden, mut is_other_hidden) = (None, false, false);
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
                // It has just ended.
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

/// Which of the sockets a process has open.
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

/// The addresses by which this host reaches the sockets, those of the host itself first.
fn reachable_addresses(listeners: &[Listener]) -> Vec<IpAddr> {
    let (local, local6) = (IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST));
    let mut all: Vec<IpAddr> = Vec::new();
    for listener in listeners {
        match listener.address {
            IpAddr::V4(address) if address.is_unspecified() => all.push(local),
            // Such a socket takes IPv4 too, unless it was told not to.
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
