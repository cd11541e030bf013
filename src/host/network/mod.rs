//! This host's network interfaces: their addresses and links, and the floating addresses that the guard adds to them.

mod announce;
mod floating;
mod interfaces;
mod namespace;
mod netlink;
mod probe;
mod socket_use;
pub mod tcp;

pub use announce::Announcer;
pub use floating::{
    HostInterfaces, has_floating_address, may_add_addresses, remove_floating_addresses,
    remove_unmarked_addresses, set_floating_address,
};
pub(crate) use interfaces::{InterfaceAddress, list_interface_addresses, read_link};
pub use interfaces::{NetworkInterface, list_own_macs};
pub use namespace::within_network;
pub use netlink::{call_netlink, encode_request};
pub use probe::ask_network;
pub use socket_use::SocketUse;
