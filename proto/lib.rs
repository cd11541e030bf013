//! The messages and services compiled from the `.proto` files beside this one, and the helpers that both the server and
//! its clients need. The public API, `quorate.v1`, is at the root of this crate.

pub mod calls;
pub mod cluster;
pub mod error;
pub mod etcd;
pub mod exec_host;
pub mod internal;
pub mod log_lines;
pub mod put_client;
mod text;
mod view_selection;

#[expect(
    unused_qualifications,
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    reason = "generated code"
)]
mod v1 {
    tonic::include_proto!("quorate.v1");
}
pub use v1::*;

/// The descriptors of all `.proto` files, for reflection and REST.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The response header that names the agent which forwarded the call to the leader.
pub const AGENT_HEADER: &str = "quorate-agent";

/// The request header in which a command line or cockpit names the feature level of its release.
pub const CLIENT_LEVEL_HEADER: &str = "quorate-client-level";

/// The request header that a node adds to a call from Quorate 0.8 or earlier. It holds the address of the caller's host.
pub const OLD_CLIENT_HEADER: &str = "quorate-old-client";

/// The result of a gRPC call.
pub type CallResult<T> = Result<tonic::Response<T>, tonic::Status>;
