//! The disk problems that this node knows of: its own, and those that other nodes report. They travel outside the log,
//! because a node that cannot write can commit nothing.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_model::disk::DiskTrouble;
use quorate_model::host_room::HostRoom;
use quorate_model::ids::NodeId;
use quorate_model::units::{BootMs, Millis};
use tokio::sync::Notify;

/// A report of another node is forgotten after this time, unless it is repeated.
const REPORT_LIFETIME: Millis = Millis(5_000);

/// The known disk problems, by node.
#[derive(Default)]
pub(crate) struct Disks {
    own: Mutex<Option<DiskTrouble>>,
    /// The problem of this node's state disk, as of its last check.
    pub(crate) of_state: Mutex<Option<DiskTrouble>>,
    /// The room on this host, for the node's heartbeats.
    pub(crate) room: Mutex<Arc<HostRoom>>,
    /// The reports of other nodes, each with the time at which it expires.
    reported: Mutex<BTreeMap<NodeId, (BootMs, DiskTrouble)>>,
    /// Notified when Raft has stopped and the disk allows starting it again.
    pub(crate) restart: Notify,
}

impl Disks {
    pub(crate) fn own(&self) -> Option<DiskTrouble> {
        lock(&self.own).clone()
    }

    /// Stores the problem of this node's own disk, and returns the previous one.
    pub(crate) fn replace_own(&self, trouble: Option<DiskTrouble>) -> Option<DiskTrouble> {
        std::mem::replace(&mut *lock(&self.own), trouble)
    }

    /// Stores the problem of another node's disk. An agent repeats it only once per `heartbeat`.
    pub(crate) fn record(&self, node: &NodeId, trouble: DiskTrouble, heartbeat: Millis) {
        lock(&self.reported).insert(node.clone(), (boot_now() + heartbeat + REPORT_LIFETIME, trouble));
    }

    /// Forgets the problems of the nodes that have recovered.
    pub(crate) fn forget(&self, has_recovered: impl Fn(&NodeId) -> bool) {
        lock(&self.reported).retain(|node, _| !has_recovered(node));
    }

    /// Returns every known problem. `me` is this node.
    pub(crate) fn list(&self, me: &NodeId) -> BTreeMap<NodeId, DiskTrouble> {
        let own = self.own();
        let mut reported = lock(&self.reported);
        reported.retain(|node, (expires_at, _)| node != me && *expires_at > boot_now());
        let others = reported.iter().map(|(node, (_, trouble))| (node.clone(), trouble.clone()));
        others.chain(own.map(|trouble| (me.clone(), trouble))).collect()
    }
}
