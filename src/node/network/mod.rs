//! How clients reach services: their names, floating addresses and private ports, and the probes that tell whether
//! those answer or would after a failover. The links between nodes are in `reach`.

pub(super) mod address_watch;
pub(super) mod names;
pub(super) mod port_closing;
pub(super) mod private_ports;
pub(super) mod seal;
pub(super) mod service_watch;
mod takeover_watch;
