//! What a node does when the disk of its data directory is full, read-only, failing or hanging.
//!
//! - `watch` runs the check of `quorate_host::disk_check` while the node runs, and asks for a `restart` once a stopped Raft can start again.
//! - `reports` exchanges the results with other nodes, and acts on them.
//! - `standby` answers in place of a node that cannot even start.
//! - `state_disk` checks the separate disk for state folders, if there is one.

pub(crate) mod reports;
pub(crate) mod restart;
pub(crate) mod standby;
pub(crate) mod state_disk;
pub(crate) mod watch;
