//! Finds the bridge of a container.

use std::io;

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use quorate_host::network::{call_netlink, within_network};
use quorate_host::ports::ContainerNetwork;

use crate::messages::{NESTED, find_attribute, push_attribute, read_attribute, read_bytes};

/// The size of `struct ifinfomsg`.
const HEADER_BYTES: usize = 16;
/// `IFLA_BRPORT_MODE`.
const HAIRPIN_MODE: u16 = 4;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachedContainer {
    pub network: ContainerNetwork,
    /// `None` if the container is on no bridge of this host.
    pub bridge: Option<String>,
}

pub(crate) struct KernelLink {
    pub(crate) index: u32,
    pub(crate) name: String,
    peer: Option<u32>,
    bridge: Option<u32>,
}

fn parse_link(message: &[u8]) -> Option<KernelLink> {
    let attributes = message.get(HEADER_BYTES..)?;
    let name = String::from_utf8_lossy(find_attribute(attributes, &[libc::IFLA_IFNAME])?);
    Some(KernelLink {
        index: u32::from_ne_bytes(read_bytes(message, 4)?),
        name: name.trim_end_matches('\0').to_owned(),
        peer: read_attribute(attributes, &[libc::IFLA_LINK]).map(u32::from_ne_bytes),
        bridge: read_attribute(attributes, &[libc::IFLA_MASTER]).map(u32::from_ne_bytes),
    })
}

pub(crate) fn list_links() -> io::Result<Vec<KernelLink>> {
    let messages = call_netlink(None, libc::RTM_GETLINK, NLM_F_DUMP, &[0; HEADER_BYTES])?;
    Ok(messages.iter().filter_map(|message| parse_link(message)).collect())
}

/// Lets the bridge return a packet through the port that it came from, or a container could not reach itself by name.
fn prepare_bridge_port(pid: u32) -> io::Result<Option<String>> {
    let inner = within_network(pid, list_links)?;
    let outer = list_links()?;
    let leads_inside = |port: &&KernelLink| {
        port.bridge.is_some()
            && inner.iter().any(|link| link.peer == Some(port.index) && port.peer == Some(link.index))
    };
    let Some(port) = outer.iter().find(leads_inside) else { return Ok(None) };
    let mut request = vec![libc::AF_BRIDGE as u8, 0, 0, 0];
    request.extend(port.index.to_ne_bytes());
    request.resize(HEADER_BYTES, 0);
    let mut options = Vec::new();
    push_attribute(&mut options, HAIRPIN_MODE, &[1]);
    push_attribute(&mut request, libc::IFLA_PROTINFO | NESTED, &options);
    call_netlink(None, libc::RTM_SETLINK, NLM_F_ACK, &request)?;
    Ok(outer.iter().find(|link| Some(link.index) == port.bridge).map(|link| link.name.clone()))
}

/// Prepares a container for connections that go straight to it.
pub fn attach_container(network: ContainerNetwork) -> io::Result<AttachedContainer> {
    let bridge = if network.address.is_some() { prepare_bridge_port(network.pid)? } else { None };
    Ok(AttachedContainer { network, bridge })
}
