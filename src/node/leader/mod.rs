//! What a node asks of the leader, and what the leader does about it: leases, proposals, reads.

pub(super) mod lease_client;
pub(super) mod lease_server;
pub(super) mod proposal_stream;
pub(super) mod proposals;
mod report_feed;
pub(super) mod sessions;
pub(super) mod transfer;
