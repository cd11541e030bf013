//! Requests from a node to the leader, and the leader's handling of them: leases, proposals and reads.

pub(super) mod attestation;
pub(super) mod clones;
pub(super) mod host_watch;
pub(super) mod lease_client;
pub(super) mod lease_server;
pub(super) mod proposal_stream;
pub(super) mod proposals;
mod report_feed;
pub(super) mod sessions;
pub(super) mod transfer;
