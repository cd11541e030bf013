//! What the task that keeps the clones sealed shares with the starts of their containers.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Mutex;

use quorate_host::clone_network::SealId;
use quorate_host::layout::guard_name;
use quorate_names::SealTable;

/// Containers outlast the node's process, and keep the addresses with which they were started.
pub(crate) const RESOLVED_FILE: &str = "clone-destinations.json";

pub(crate) struct SealBoard {
    pub(crate) id: SealId,
    pub(crate) table: tokio::sync::Mutex<SealTable>,
    /// The addresses of the names that clones may reach.
    pub(crate) resolved: Mutex<BTreeMap<String, Vec<Ipv4Addr>>>,
}

impl SealBoard {
    pub(crate) fn new(data_dir: &Path) -> Self {
        let id = SealId::of_owner(&guard_name(data_dir));
        let saved = std::fs::read(data_dir.join(RESOLVED_FILE)).unwrap_or_default();
        Self {
            table: tokio::sync::Mutex::new(SealTable::new(id.clone())),
            id,
            resolved: Mutex::new(serde_json::from_slice(&saved).unwrap_or_default()),
        }
    }
}
