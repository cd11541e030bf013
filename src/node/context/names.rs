//! What the task that keeps the names of services shares with the rest of the node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_model::names::{HostNames, NameMap};
use quorate_model::observation::{NetworkHealth, Unavailable};
use quorate_names::PrivateTable;
use tokio::sync::watch;

use crate::options::NodeOptions;

/// A firewall tool that hangs must not keep instances from starting.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct NameBoard {
    /// True if this node may change its host's firewall, routes and hosts file.
    pub(crate) owns_host: bool,
    pub(crate) private_table: tokio::sync::Mutex<PrivateTable>,
    /// The addresses of the nodes that advertise a host name.
    pub(crate) resolved_nodes: Mutex<BTreeMap<String, Vec<IpAddr>>>,
    /// What the node reports to the cluster while it cannot close private ports.
    pub(crate) open_ports_fault: Mutex<Option<Arc<Unavailable>>>,
    /// Only the streams of agents subscribe to it.
    pub(crate) map: watch::Sender<Arc<NameMap>>,
    /// The names that work on this host.
    pub(crate) working: watch::Sender<HostNames>,
    /// Counts the requests for an update.
    pub(crate) requested: watch::Sender<u64>,
    /// The last request that was carried out.
    pub(crate) finished: watch::Sender<u64>,
    /// What the node reports to the cluster while the names are broken here.
    pub(crate) fault: Mutex<Option<Arc<Unavailable>>>,
    pub(crate) health: Mutex<NetworkHealth>,
}

/// A host can run many nodes, for trials or in a demo, but only one as its unit.
pub(crate) fn is_unit_of_host() -> bool {
    let names_unit = |groups: String| groups.split(['/', '\n']).any(|part| part == "quorate.service");
    std::os::unix::process::parent_id() == 1
        && std::env::var_os("NOTIFY_SOCKET").is_some()
        && std::fs::read_to_string("/proc/self/cgroup").is_ok_and(names_unit)
}

impl NameBoard {
    pub(crate) fn new(options: &NodeOptions) -> Self {
        Self {
            owns_host: options.config.keeps_names.unwrap_or_else(is_unit_of_host),
            private_table: tokio::sync::Mutex::new(PrivateTable::resume(
                &options.data_dir,
                &options.config.private_clients,
            )),
            resolved_nodes: Mutex::default(),
            open_ports_fault: Mutex::default(),
            map: watch::Sender::default(),
            working: watch::Sender::default(),
            requested: watch::Sender::default(),
            finished: watch::Sender::default(),
            fault: Mutex::default(),
            health: Mutex::default(),
        }
    }

    /// True if this host's rules depend on current reports.
    pub(crate) fn is_in_use(&self) -> bool {
        self.owns_host && !self.map.borrow().entries.is_empty()
    }

    pub(crate) fn request_update(&self) {
        if self.owns_host || self.map.receiver_count() > 0 {
            self.requested.send_modify(|count| *count += 1);
        }
    }

    /// Returns the map and its changes for an agent. A map that nobody has kept current is dropped first.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<NameMap>> {
        if !self.owns_host && self.map.receiver_count() == 0 {
            self.map.send_replace(Arc::default());
        }
        let mut maps = self.map.subscribe();
        maps.mark_changed();
        self.request_update();
        maps
    }

    /// Waits until the host has what this node knows, since a program may dial a name as soon as it starts.
    pub(crate) async fn await_update(&self) {
        if self.owns_host {
            self.request_update();
            let request = *self.requested.borrow();
            let mut finished = self.finished.subscribe();
            drop(tokio::time::timeout(UPDATE_TIMEOUT, finished.wait_for(|count| *count >= request)).await);
        }
    }
}
