//! Asks the kernel for tables and bridges, and sets bridges up and down. None of this needs `nft`, which may be broken.

use std::io;

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use quorate_host::clone_network::SealId;
use quorate_host::network::call_netlink;
use rustix::net::netlink::NETFILTER;

use crate::containers::{KernelLink, list_links};
use crate::messages::{find_attribute, push_attribute};
use crate::table::{GET_TABLE, INET_HEADER, TABLE_NAME};

pub(super) fn has_table(name: &str) -> bool {
    let mut request = INET_HEADER.to_vec();
    push_attribute(&mut request, TABLE_NAME, format!("{name}\0").as_bytes());
    call_netlink(Some(NETFILTER), GET_TABLE, 0, &request).is_ok()
}

/// The seals of all nodes of this host.
pub(super) fn list_seals() -> Vec<SealId> {
    let read = |message: &Vec<u8>| {
        let name = find_attribute(message.get(INET_HEADER.len()..)?, &[TABLE_NAME])?;
        SealId::of_table(str::from_utf8(name).ok()?.trim_end_matches('\0'))
    };
    let tables = call_netlink(Some(NETFILTER), GET_TABLE, NLM_F_DUMP, &INET_HEADER).unwrap_or_default();
    tables.iter().filter_map(read).collect()
}

pub(super) fn list_bridges(id: &SealId) -> io::Result<Vec<KernelLink>> {
    let prefix = id.bridge_prefix();
    Ok(list_links()?.into_iter().filter(|link| link.name.starts_with(&prefix)).collect())
}

pub(super) fn set_link(link: &KernelLink, is_up: bool) -> io::Result<()> {
    let flag = libc::IFF_UP.cast_unsigned();
    // This is `struct ifinfomsg`: the family and type, the index, the flags, and which of them to change.
    let request = [0, link.index, if is_up { flag } else { 0 }, flag].map(u32::to_ne_bytes);
    call_netlink(None, libc::RTM_SETLINK, NLM_F_ACK, request.as_flattened()).map(drop)
}
