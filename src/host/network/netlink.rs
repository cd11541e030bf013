//! Makes one blocking call to a netlink socket of the kernel (netlink(7)). The guard has no runtime for anything else.

use std::io;

use netlink_packet_core::{
    Emitable, NLM_F_DUMP_INTR, NLM_F_MULTIPART, NLM_F_REQUEST, NetlinkBuffer, NetlinkHeader,
};
use rustix::io::retry_on_intr;
use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with,
};

/// The kernel sends at most this much of a listing at once.
const MAX_DATAGRAM_BYTES: usize = 32 * 1024;

/// How often a listing is requested while it keeps changing.
const MAX_ATTEMPTS: usize = 8;

/// Sends a request, and returns the bodies of the answers. A change needs the flag `NLM_F_ACK`.
pub(super) fn call_kernel(kind: u16, flags: u16, body: &dyn Emitable) -> io::Result<Vec<Vec<u8>>> {
    let mut bytes = Vec::new();
    body.emit(&mut bytes).map_err(io::Error::other)?;
    call_netlink(None, kind, flags, &bytes)
}

/// The same for an encoded request. Without a protocol, it goes to the routing socket.
pub fn call_netlink(
    protocol: Option<Protocol>,
    kind: u16,
    flags: u16,
    body: &[u8],
) -> io::Result<Vec<Vec<u8>>> {
    let request = encode_request(kind, flags, body)?;
    let answer = (0..MAX_ATTEMPTS).find_map(|_| exchange(protocol, &request).transpose());
    answer.unwrap_or_else(|| Err(io::Error::other("the kernel's list changes too quickly to be read")))
}

/// Returns the body with the header of a request before it.
pub fn encode_request(kind: u16, flags: u16, body: &[u8]) -> io::Result<Vec<u8>> {
    let length = (NetlinkHeader::LEN + body.len()) as u32;
    let mut request = Vec::new();
    NetlinkHeader::from_wire(length, kind, NLM_F_REQUEST | flags, 0, 0)
        .emit(&mut request)
        .map_err(io::Error::other)?;
    request.extend(body);
    Ok(request)
}

/// Returns `None` if a listing changed while it was read. It may then lack an address that is still there.
fn exchange(protocol: Option<Protocol>, request: &[u8]) -> io::Result<Option<Vec<Vec<u8>>>> {
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
    retry_on_intr(|| send(&socket, request, SendFlags::empty()))?;
    let mut buffer = vec![0_u8; MAX_DATAGRAM_BYTES];
    let mut bodies = Vec::new();
    loop {
        let (count, _) = retry_on_intr(|| recv(&socket, &mut buffer[..], RecvFlags::empty()))?;
        let mut rest = &buffer[..count];
        while !rest.is_empty() {
            let message = NetlinkBuffer::new(rest).map_err(io::Error::other)?;
            if message.flags() & NLM_F_DUMP_INTR != 0 {
                return Ok(None);
            }
            if [libc::NLMSG_DONE, libc::NLMSG_ERROR].contains(&message.message_type().into()) {
                return match message.payload().first_chunk().copied().map_or(0, i32::from_ne_bytes) {
                    0.. => Ok(Some(bodies)),
                    code => Err(io::Error::from_raw_os_error(-code)),
                };
            }
            bodies.push(message.payload().to_vec());
            if message.flags() & NLM_F_MULTIPART == 0 {
                return Ok(Some(bodies));
            }
            rest = rest.get((message.length() as usize).next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
