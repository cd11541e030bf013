//! Makes the names and addresses of services work on this host: one nftables table, one route, a rule in iptables' chains,
//! and lines in hosts files. Each is marked, and stays when the node exits. This crate does not decide where a name leads.

mod connections;
mod containers;
mod firewall;
mod hosts_file;
mod installation;
mod messages;
mod podman;
mod routes;
mod status;
mod table;

pub use containers::{AttachedContainer, attach_container};
pub use installation::{NameInstallation, has_traces, remove_traces};
pub use routes::choose_range;
pub use status::{NameStatus, NameTrouble};
