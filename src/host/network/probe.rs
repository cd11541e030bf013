//! Asks the neighbours who has an address, by ARP or by a neighbour solicitation. The questions claim no address, so they
//! change no neighbour's cache entry for it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::num::NonZeroU32;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use quorate_model::address::MacAddress;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SendFlags, SocketType, ipproto, recv, sendto, socket_with, sockopt,
};

use super::announce::{ARP_HEADER, SOCKET_FLAGS, broadcast_arp_request};
use super::{HostInterfaces, list_own_macs};

/// Each question is sent twice, and answers are awaited for this long each time.
const ANSWER_TIME: Duration = Duration::from_millis(150);
/// Whatever else arrives for one address is ignored.
const MAX_ANSWERS: usize = 4;

/// Returns the other machines that answer for each address. Blocks for a third of a second.
///
/// An address is missing in the result if this host cannot tell: it has no Ethernet link in that subnet, or something there
/// answers for the host's own address too, as a provider's network or a proxy does for every address.
pub fn ask_network(addresses: &[IpAddr]) -> io::Result<BTreeMap<IpAddr, BTreeSet<MacAddress>>> {
    let interfaces = HostInterfaces::read()?;
    let mut questions = BTreeMap::new();
    let mut own_beside = BTreeMap::new();
    for ip in addresses {
        let Some((own, link)) = interfaces.find_neighbourhood(*ip) else { continue };
        let Some(mac) = link.mac else { continue };
        questions.extend([*ip, own].map(|asked| (asked, (link.index, mac))));
        own_beside.insert(*ip, own);
    }
    if questions.is_empty() {
        return Ok(BTreeMap::new());
    }
    let mut answers = ask(&questions)?;
    let own_macs = list_own_macs()?;
    answers.values_mut().for_each(|macs| macs.retain(|mac| !own_macs.contains(mac)));
    let reliable = own_beside.into_iter().filter(|(_, own)| answers.get(own).is_some_and(BTreeSet::is_empty));
    Ok(reliable.filter_map(|(ip, _)| Some((ip, answers.get(&ip)?.clone()))).collect())
}

/// Each question has the number and the Ethernet address of its interface. One that cannot be sent has no entry in the result.
fn ask(questions: &BTreeMap<IpAddr, (u32, [u8; 6])>) -> io::Result<BTreeMap<IpAddr, BTreeSet<MacAddress>>> {
    let arp_protocol = NonZeroU32::new((libc::ETH_P_ARP as u16).to_be().into()).map(Protocol::from_raw);
    let open_arp = || socket_with(AddressFamily::PACKET, SocketType::DGRAM, SOCKET_FLAGS, arp_protocol);
    let arp = questions.keys().any(IpAddr::is_ipv4).then(open_arp).transpose()?;
    let icmp = questions.keys().any(IpAddr::is_ipv6).then(open_icmp).transpose()?;
    let mut answers = BTreeMap::<IpAddr, BTreeSet<MacAddress>>::new();
    for _ in 0..2 {
        for (ip, link) in questions {
            let sent = match (ip, &arp, &icmp) {
                // RFC 5227, section 2.1.1: a probe has no sender address.
                (IpAddr::V4(ip), Some(socket), _) => {
                    broadcast_arp_request(socket, *link, Ipv4Addr::UNSPECIFIED, *ip)
                }
                (IpAddr::V6(ip), _, Some(socket)) => send_solicitation(socket, *link, *ip),
                _ => continue,
            };
            if sent.is_ok() {
                answers.entry(*ip).or_default();
            }
        }
        let end = Instant::now() + ANSWER_TIME;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            let mut sockets: Vec<_> =
                arp.iter().chain(&icmp).map(|it| PollFd::new(it, PollFlags::IN)).collect();
            let _interrupted = poll(&mut sockets, Timespec::try_from(left).ok().as_ref());
            let from_arp = arp.iter().flat_map(receive_packets).filter_map(|it| parse_arp_reply(&it));
            let from_icmp = icmp.iter().flat_map(receive_packets).filter_map(|it| parse_advertisement(&it));
            for (ip, mac) in from_arp.chain(from_icmp) {
                if let Some(macs) = answers.get_mut(&ip).filter(|macs| macs.len() < MAX_ANSWERS) {
                    macs.insert(mac);
                }
            }
        }
    }
    Ok(answers)
}

fn open_icmp() -> io::Result<OwnedFd> {
    let socket = socket_with(AddressFamily::INET6, SocketType::RAW, SOCKET_FLAGS, Some(ipproto::ICMPV6))?;
    // Receivers drop a solicitation with any other hop limit.
    sockopt::set_ipv6_multicast_hops(&socket, 255)?;
    sockopt::set_ipv6_multicast_loop(&socket, false)?;
    Ok(socket)
}

/// The packets that are waiting. Their number is limited, so that a flood cannot keep the caller from its deadline.
fn receive_packets(socket: &OwnedFd) -> impl Iterator<Item = Vec<u8>> {
    let receive = move || {
        let mut buffer = [0_u8; 128];
        let (count, _) = recv(socket, &mut buffer[..], RecvFlags::empty()).ok()?;
        Some(buffer[..count].to_vec())
    };
    std::iter::from_fn(receive).take(1_024)
}

/// RFC 4861, section 7.2.2: a solicitation to the group of the address. The kernel computes the checksum.
fn send_solicitation(socket: &OwnedFd, (index, mac): (u32, [u8; 6]), ip: Ipv6Addr) -> io::Result<()> {
    const HEADER: [u8; 8] = [135, 0, 0, 0, 0, 0, 0, 0];
    /// The option "source link-layer address", one unit long.
    const OPTION: [u8; 2] = [1, 1];
    const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
    let group = Ipv6Addr::from_bits(SOLICITED_NODES.to_bits() | (ip.to_bits() & 0xff_ffff));
    let packet = [&HEADER[..], &ip.octets(), &OPTION, &mac].concat();
    sendto(socket, &packet, SendFlags::empty(), &SocketAddrV6::new(group, 0, 0, index))?;
    Ok(())
}

fn parse_arp_reply(packet: &[u8]) -> Option<(IpAddr, MacAddress)> {
    const REPLY: [u8; 2] = [0, 2];
    let (mac, rest) = packet.strip_prefix(&ARP_HEADER)?.strip_prefix(&REPLY)?.split_first_chunk()?;
    Some((IpAddr::from(*rest.first_chunk::<4>()?), MacAddress(*mac)))
}

/// Reads an advertisement that answers a solicitation. An unsolicited one may be the last word of the previous holder.
fn parse_advertisement(packet: &[u8]) -> Option<(IpAddr, MacAddress)> {
    const SOLICITED: u8 = 0x40;
    let (header, rest) = packet.split_first_chunk::<8>()?;
    let (target, mut options) = rest.split_first_chunk::<16>()?;
    if header[0] != 136 || header[4] & SOLICITED == 0 {
        return None;
    }
    loop {
        match options {
            // The option "target link-layer address".
            [2, 1, mac @ ..] => return Some((IpAddr::from(*target), MacAddress(*mac.first_chunk()?))),
            [_, units @ 1..=u8::MAX, ..] => options = options.get(usize::from(*units) * 8..)?,
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_answers_are_read() {
        let ip: Ipv6Addr = "fd00::50".parse().unwrap();
        let nonce = [14, 1, 9, 9, 9, 9, 9, 9];
        let advertisement =
            |flags| [&[136, 0, 0, 0, flags, 0, 0, 0][..], &ip.octets(), &nonce, &[2, 1], &[7; 6]].concat();
        let reply = [&ARP_HEADER[..], &[0, 2], &[7; 6], &[10, 0, 0, 50]].concat();
        let answer = advertisement(0x60);
        assert_eq!(parse_advertisement(&answer), Some((ip.into(), MacAddress([7; 6]))));
        assert_eq!(parse_advertisement(&advertisement(0x20)), None);
        assert_eq!(parse_arp_reply(&reply), Some(([10, 0, 0, 50].into(), MacAddress([7; 6]))));
        assert!((0..answer.len()).all(|length| parse_advertisement(&answer[..length]).is_none()));
        assert!((0..reply.len()).all(|length| parse_arp_reply(&reply[..length]).is_none()));
    }
}
