//! What a node is started with, beyond its file.

use std::path::PathBuf;

use quorate_core::config::Config;
use quorate_core::view::ClusterKind;

use crate::transport::AddressOverrides;

/// Where this is set, the nodes of a demo do not encrypt on loopback. Other nodes do not read it.
pub const PLAIN_DEMO_VARIABLE: &str = "QUORATE_DEMO_PLAIN";

/// Everything a node is started with.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// Its file, checked.
    pub config: Config,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// The cluster's name for people, if this node makes it.
    pub cluster_name: String,
    /// Marks what must never be taken for production.
    pub cluster_kind: ClusterKind,
    /// The program to start the guard from: this node's own.
    pub program: PathBuf,
    /// The read end of a pipe, for a demo: the guard ends with all it runs once the pipe is closed.
    pub hold: Option<std::sync::Arc<std::os::fd::OwnedFd>>,
    /// Addresses to dial instead of the published ones, for a demo.
    pub address_overrides: AddressOverrides,
    /// Dials other nodes on this host without TLS, for a demo that measures what TLS costs.
    pub is_plain_on_loopback: bool,
}
