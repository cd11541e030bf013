//! Reads from /proc whether a container listens, and whether anybody is connected to it.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use crate::system::{parse_proc_address, read_text};

/// Docker answers a container's queries for names here, on sockets in the container's network.
const ENGINE_RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
const LISTEN_STATE: &str = "0A";
/// In FIN_WAIT2 and TIME_WAIT, the caller has acknowledged the whole answer.
const ANSWERED_STATES: [&str; 2] = ["05", "06"];
const UNCONNECTED_STATE: &str = "07";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SocketUse {
    /// Nothing listens, by TCP, UDP or a Unix socket.
    NoListener,
    /// Something listens, but not by TCP.
    OtherListener,
    Tcp {
        /// The connections to a listening port that are not closed yet.
        open: usize,
        /// All connections that were ever accepted.
        accepted: u64,
    },
}

impl SocketUse {
    /// Returns `None` if the process shares our network, whose sockets are not only its own, or if it cannot be examined.
    pub fn of_container(pid: u32) -> Option<Self> {
        let find_network = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/net")).ok();
        if find_network(&pid.to_string())? == find_network("self")? {
            return None;
        }
        Self::read(Path::new(&format!("/proc/{pid}/net")))
    }

    fn read(folder: &Path) -> Option<Self> {
        let tcp = list_sockets(folder, "tcp")?;
        let listening = tcp.iter().filter(|(_, state)| state == LISTEN_STATE);
        let ports = BTreeSet::from_iter(listening.map(|(port, _)| *port));
        if ports.is_empty() {
            let has_udp = list_sockets(folder, "udp")?.iter().any(|(_, state)| state == UNCONNECTED_STATE);
            // Only a socket with a name has an eighth column.
            let is_named = |line: &str| line.split_ascii_whitespace().nth(7).is_some();
            let has_unix = read_text(folder.join("unix")).ok()?.lines().skip(1).any(is_named);
            return Some(if has_udp || has_unix { Self::OtherListener } else { Self::NoListener });
        }
        let open = tcp.iter().filter(|(port, state)| {
            ports.contains(port) && state != LISTEN_STATE && !ANSWERED_STATES.contains(&state.as_str())
        });
        Some(Self::Tcp { open: open.count(), accepted: count_accepted(folder)? })
    }
}

/// The local port and the state of each socket of a protocol, over IPv4 and IPv6.
fn list_sockets(folder: &Path, protocol: &str) -> Option<Vec<(u16, String)>> {
    let over_ipv4 = read_text(folder.join(protocol)).ok()?;
    let over_ipv6 = match read_text(folder.join(format!("{protocol}6"))) {
        // A kernel without IPv6 has no such file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        other => other.ok()?,
    };
    let mut sockets = Vec::new();
    for line in over_ipv4.lines().skip(1).chain(over_ipv6.lines().skip(1)) {
        let mut fields = line.split_ascii_whitespace();
        let (address, port) = parse_proc_address(fields.nth(1)?)?;
        if address != ENGINE_RESOLVER {
            sockets.push((port, fields.nth(1)?.to_owned()));
        }
    }
    Some(sockets)
}

fn count_accepted(folder: &Path) -> Option<u64> {
    let text = read_text(folder.join("snmp")).ok()?;
    let mut rows = text.lines().filter_map(|line| line.strip_prefix("Tcp:")).map(str::split_ascii_whitespace);
    let mut columns = rows.next()?.zip(rows.next()?);
    columns.find(|(name, _)| *name == "PassiveOpens")?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    fn read_with(name: &str, rows: &[&str]) -> Option<SocketUse> {
        let folder = tempfile::tempdir().unwrap();
        let resolver = format!("{:08X}:A001", u32::from_ne_bytes([127, 0, 0, 11]));
        for (file, row) in [
            ("tcp", format!("0: {resolver} 00000000:0000 0A\n1: 020011AC:9000 030011AC:1538 01")),
            ("udp", format!("0: {resolver} 00000000:0000 07")),
            ("unix", "0: 00000003 00000000 00000000 0001 03 77".to_owned()),
            ("snmp", "Tcp: ActiveOpens PassiveOpens\nTcp: 3 7".to_owned()),
        ] {
            let added = if file == name { rows.join("\n") } else { String::new() };
            std::fs::write(folder.path().join(file), format!("header\n{row}\n{added}")).unwrap();
        }
        SocketUse::read(folder.path())
    }

    #[test]
    fn a_client_has_no_listener_and_a_server_has_only_its_unanswered_callers() {
        assert_eq!(read_with("tcp", &[]), Some(SocketUse::NoListener));
        assert_eq!(read_with("udp", &["1: 00000000:1FBD 00000000:0000 07"]), Some(SocketUse::OtherListener));
        let named = "1: 00000002 00000000 00010000 0001 01 78 /run/php.sock";
        assert_eq!(read_with("unix", &[named]), Some(SocketUse::OtherListener));
        let server =
            ["0A", "01", "04", "05", "06", "08"].map(|state| format!("2: 00000000:0050 0:0 {state}"));
        let server = server.each_ref().map(String::as_str);
        assert_eq!(read_with("tcp", &server), Some(SocketUse::Tcp { open: 3, accepted: 7 }));
    }

    #[test]
    fn the_kernel_shows_a_caller_but_our_own_network_proves_nothing() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let read = || match SocketUse::read(Path::new("/proc/self/net")) {
            Some(SocketUse::Tcp { open, accepted }) => (open, accepted),
            other => panic!("{other:?}"),
        };
        let (_, before) = read();
        let caller = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut served, _) = listener.accept().unwrap();
        drop(caller);
        assert_eq!(served.read(&mut [0]).unwrap(), 0);
        let (open, accepted) = read();
        assert!(open > 0 && accepted > before);
        assert_eq!(SocketUse::of_container(std::process::id()), None);
    }
}
