//! Makes the names and addresses of services work on this host: one nftables table, one route, a rule in iptables' chains,
//! and lines in hosts files. Each is marked, and stays when the node exits. This crate does not decide where a name leads.

mod connections;
mod containers;
mod egress;
mod firewall;
mod hosts_file;
mod installation;
mod messages;
mod podman;
mod private_table;
mod routes;
mod seal;
mod status;
mod table;

pub use containers::{AttachedContainer, attach_container};
pub use egress::EgressWatch;
pub use installation::{NameInstallation, has_traces, remove_traces};
pub use private_table::{PortClosure, PrivateTable};
pub use routes::choose_range;
pub use seal::{
    DatabaseOpening, RefusedPacket, SealFailure, SealOpenings, SealTable, has_unused_seal,
    remove_unused_seals,
};
pub use status::{NameStatus, NameTrouble};
pub use table::{has_private_table, remove_private_table};
