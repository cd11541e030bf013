//! Lists the addresses of this host's network interfaces by the kernel's routing socket (rtnetlink(7)). Unlike
//! `getifaddrs`, that socket also tells which addresses are secondary or temporary, and when each one was added.

use std::io;
use std::net::IpAddr;

use rustix::net::netdevice::index_to_name;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with};

/// The sizes of `struct nlmsghdr`, `struct ifaddrmsg` and `struct rtattr`.
const MESSAGE_HEADER_BYTES: usize = 16;
const ADDRESS_HEADER_BYTES: usize = 8;
const ATTRIBUTE_HEADER_BYTES: usize = 4;

/// The kernel sends at most this much of a listing at once.
const MAX_DATAGRAM_BYTES: usize = 32 * 1024;

/// One address of a network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InterfaceAddress {
    pub interface: String,
    /// The label of an IPv4 alias, such as `eth0:1`.
    pub alias: Option<String>,
    pub address: IpAddr,
    pub prefix_length: u8,
    /// True for a secondary IPv4 address, and for an IPv6 address that is temporary, deprecated or a duplicate.
    pub is_transient: bool,
    /// When the address was added, in hundredths of a second since the boot.
    pub added_at: u32,
}

/// Returns all addresses in the kernel's order.
pub(crate) fn list_interface_addresses() -> io::Result<Vec<InterfaceAddress>> {
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    let mut request = [0_u8; MESSAGE_HEADER_BYTES + ADDRESS_HEADER_BYTES];
    let length = request.len() as u32;
    request[..4].copy_from_slice(&length.to_ne_bytes());
    request[4..6].copy_from_slice(&libc::RTM_GETADDR.to_ne_bytes());
    request[6..8].copy_from_slice(&((libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16).to_ne_bytes());
    send(&socket, &request, SendFlags::empty())?;
    let damaged = || io::Error::other("the kernel's list of addresses cannot be read");
    let mut buffer = vec![0_u8; MAX_DATAGRAM_BYTES];
    let mut found = Vec::new();
    loop {
        let (count, _) = recv(&socket, &mut buffer[..], RecvFlags::empty())?;
        let mut rest = &buffer[..count];
        while !rest.is_empty() {
            let length = read_bytes(rest, 0).map(u32::from_ne_bytes).ok_or_else(damaged)? as usize;
            let body = rest.get(MESSAGE_HEADER_BYTES..length).ok_or_else(damaged)?;
            match read_bytes(rest, 4).map(u16::from_ne_bytes).map(i32::from) {
                Some(libc::NLMSG_DONE) => return Ok(found),
                Some(libc::NLMSG_ERROR) => return Err(damaged()),
                _ => found.extend(parse_address(body, |index| index_to_name(&socket, index).ok())),
            }
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

fn read_bytes<const COUNT: usize>(bytes: &[u8], at: usize) -> Option<[u8; COUNT]> {
    bytes.get(at..at + COUNT)?.try_into().ok()
}

/// Parses a `struct ifaddrmsg` with its attributes.
fn parse_address(body: &[u8], name_of: impl Fn(u32) -> Option<String>) -> Option<InterfaceAddress> {
    let [_, prefix_length, flags, _] = read_bytes(body, 0)?;
    let interface = name_of(u32::from_ne_bytes(read_bytes(body, 4)?))?;
    let attribute = |kind| find_attribute(&body[ADDRESS_HEADER_BYTES..], kind);
    // On a point-to-point link, `IFA_ADDRESS` is the address of the other end.
    let bytes = attribute(libc::IFA_LOCAL).or_else(|| attribute(libc::IFA_ADDRESS))?;
    let address =
        read_bytes::<16>(bytes, 0).map(IpAddr::from).or(read_bytes::<4>(bytes, 0).map(IpAddr::from))?;
    let label = attribute(libc::IFA_LABEL).map(|label| String::from_utf8_lossy(label).replace('\0', ""));
    // IPv6 uses the bit of a secondary address for a temporary one.
    let transient_flags = libc::IFA_F_SECONDARY | libc::IFA_F_DEPRECATED | libc::IFA_F_DADFAILED;
    let added_at = attribute(libc::IFA_CACHEINFO).and_then(|info| read_bytes(info, 8));
    Some(InterfaceAddress {
        alias: label.filter(|label| *label != interface),
        interface,
        address,
        prefix_length,
        is_transient: u32::from(flags) & transient_flags != 0,
        added_at: added_at.map_or(0, u32::from_ne_bytes),
    })
}

fn find_attribute(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16::from_ne_bytes(read_bytes(attributes, 0)?));
        let value = attributes.get(ATTRIBUTE_HEADER_BYTES..length)?;
        if u16::from_ne_bytes(read_bytes(attributes, 2)?) == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}
