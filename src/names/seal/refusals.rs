//! Reads from the kernel's packet log what the seal has refused. The packets come from containers, so nothing in them is
//! trusted.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use netlink_packet_core::{NLM_F_ACK, NetlinkBuffer};
use quorate_host::clone_network::{NAME_SERVER, SealId};
use quorate_host::network::encode_request;
use rustix::io::Errno;
use rustix::net::netlink::NETFILTER;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with};

use super::rules::LOGGED_BYTES;
use crate::messages::{NETFILTER_HEADER, find_attribute, push_attribute, read_bytes};

// From linux/netfilter/nfnetlink_log.h.
const PACKET: u16 = 0x0400;
const CONFIGURE: u16 = 0x0401;
const CONFIG_COMMAND: u16 = 1;
const CONFIG_MODE: u16 = 2;
const CONFIG_TIMEOUT: u16 = 4;
const BIND: u8 = 1;
const COPY_PACKET: u8 = 2;
const PAYLOAD: u16 = 9;
const PREFIX: u16 = 10;
/// How long the kernel gathers packets into one datagram, in hundredths of a second.
const GATHER_TIME: u32 = 20;

const NETLINK_HEADER_BYTES: usize = 16;
const MAX_DATAGRAM_BYTES: usize = 1 << 16;
const MAX_DATAGRAMS_AT_ONCE: usize = 256;
const TCP: u8 = 6;
const UDP: u8 = 17;
const DNS_PORT: u16 = 53;
/// The headers of UDP and of DNS.
const QUESTION_OFFSET: usize = 8 + 12;
const IPV6_QUESTION: u16 = 28;
const MAX_NAME_CHARS: usize = 100;

#[derive(Debug, PartialEq, Eq)]
pub struct RefusedPacket {
    pub bridge: String,
    /// The name that was looked up, or else the address.
    pub target: String,
    pub port: Option<u16>,
}

pub(super) struct RefusalLog(OwnedFd);

impl RefusalLog {
    pub(super) fn open(id: &SealId) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, Some(NETFILTER))?;
        let mut request = [[0, 0], id.log_group().to_be_bytes()].concat();
        push_attribute(&mut request, CONFIG_COMMAND, &[BIND]);
        push_attribute(
            &mut request,
            CONFIG_MODE,
            &[&LOGGED_BYTES.to_be_bytes()[..], &[COPY_PACKET, 0]].concat(),
        );
        push_attribute(&mut request, CONFIG_TIMEOUT, &GATHER_TIME.to_be_bytes());
        send(&socket, &encode_request(CONFIGURE, NLM_F_ACK, &request)?, SendFlags::empty())?;
        // The kernel has answered by the time that the request is sent.
        let mut answer = [0; 256];
        recv(&socket, &mut answer[..], RecvFlags::empty())?;
        let is_verdict =
            NetlinkBuffer::new(&answer).is_ok_and(|it| i32::from(it.message_type()) == libc::NLMSG_ERROR);
        match read_bytes(&answer, NETLINK_HEADER_BYTES).map(i32::from_ne_bytes) {
            Some(code @ ..0) if is_verdict => Err(io::Error::from_raw_os_error(-code)),
            _ => Ok(Self(socket)),
        }
    }

    /// Returns what has been logged since the last call. Does not wait.
    pub(super) fn take_packets(&self) -> Vec<RefusedPacket> {
        let mut packets = Vec::new();
        let mut buffer = vec![0_u8; MAX_DATAGRAM_BYTES];
        for _ in 0..MAX_DATAGRAMS_AT_ONCE {
            let mut rest = match recv(&self.0, &mut buffer[..], RecvFlags::empty()) {
                Ok((count, _)) => &buffer[..count],
                // Some packets were lost, which makes the counts too low and nothing else.
                Err(Errno::NOBUFS | Errno::INTR) => continue,
                Err(_) => break,
            };
            while let Ok(message) = NetlinkBuffer::new(rest) {
                packets.extend(parse_message(message.payload()).filter(|_| message.message_type() == PACKET));
                rest = rest.get((message.length() as usize).next_multiple_of(4)..).unwrap_or_default();
            }
        }
        packets
    }
}

fn parse_message(message: &[u8]) -> Option<RefusedPacket> {
    let attributes = message.get(NETFILTER_HEADER.len()..)?;
    let bridge = str::from_utf8(find_attribute(attributes, &[PREFIX])?).ok()?.trim_end_matches('\0');
    let (target, port) = find_destination(find_attribute(attributes, &[PAYLOAD])?)?;
    Some(RefusedPacket { bridge: bridge.to_owned(), target, port })
}

/// `None` for a packet that only repeats what another one tells.
fn find_destination(packet: &[u8]) -> Option<(String, Option<u16>)> {
    let first = *packet.first()?;
    let (address, protocol, header_bytes) = match first >> 4 {
        4 => (IpAddr::from(read_bytes::<4>(packet, 16)?), *packet.get(9)?, usize::from(first & 15) * 4),
        6 => (IpAddr::from(read_bytes::<16>(packet, 24)?), *packet.get(6)?, 40),
        _ => return None,
    };
    let segment = packet.get(header_bytes..)?;
    let port = read_bytes(segment, 2).map(u16::from_be_bytes).filter(|_| [TCP, UDP].contains(&protocol));
    if address != NAME_SERVER || port != Some(DNS_PORT) {
        return Some((address.to_string(), port));
    }
    let (name, kind) = parse_question(segment.get(QUESTION_OFFSET..).filter(|_| protocol == UDP)?)?;
    // A resolver asks for both kinds of address at once.
    (kind != IPV6_QUESTION).then_some((name, None))
}

/// Returns the name and the type. The name is shown in terminals, so it keeps only the characters of host names.
fn parse_question(mut rest: &[u8]) -> Option<(String, u16)> {
    let show = |byte: &u8| match byte {
        b'-' | b'_' => char::from(*byte),
        _ if byte.is_ascii_alphanumeric() => char::from(byte.to_ascii_lowercase()),
        _ => '?',
    };
    let mut labels = Vec::new();
    loop {
        let (length, after) = rest.split_first()?;
        let (label, after) = after.split_at_checked(usize::from(*length))?;
        rest = after;
        if label.is_empty() {
            let name = format!("{:.MAX_NAME_CHARS$}", labels.join("."));
            return (!name.is_empty()).then_some((name, u16::from_be_bytes(read_bytes(rest, 0)?)));
        }
        labels.push(String::from_iter(label.iter().map(show)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_packet(protocol: u8, address: [u8; 4], port: u16, question: &[u8]) -> Vec<u8> {
        let header = [0x45, 0, 0, 0, 0, 0, 0, 0, 64, protocol, 0, 0, 198, 19, 0, 2];
        [&header[..], &address, &[0, 0], &port.to_be_bytes(), &[0; 16], question].concat()
    }

    #[test]
    fn a_lookup_counts_once_under_its_name_and_anything_else_under_its_address() {
        let look_up = |question| find_destination(&build_packet(UDP, NAME_SERVER.octets(), 53, question));
        assert_eq!(look_up(b"\x04SMTP\x03a\x1bb\0\0\x01"), Some(("smtp.a?b".to_owned(), None)));
        assert_eq!(look_up(b"\x04smtp\0\0\x1c"), None);
        let send = |protocol| find_destination(&build_packet(protocol, [10, 0, 0, 2], 5432, &[]));
        assert_eq!(send(TCP), Some(("10.0.0.2".to_owned(), Some(5432))));
        assert_eq!(send(1), Some(("10.0.0.2".to_owned(), None)));
    }

    #[test]
    fn a_lookup_that_is_cut_short_names_nothing() {
        let whole = build_packet(UDP, NAME_SERVER.octets(), 53, b"\x04smtp\0\0\x01");
        assert!((24..whole.len()).all(|length| find_destination(&whole[..length]).is_none()));
    }
}
