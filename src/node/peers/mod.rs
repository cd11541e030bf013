//! What nodes send one another: the messages, the generated gRPC types and the clients.

pub(super) mod client;
pub(super) mod protocol;
