//! This node's identity, and the facts that it reports about itself.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

use quorate_model::fencing::FenceLevels;
use quorate_model::ids::{BootId, NodeId, RaftId};
use quorate_model::plugin::PluginStatus;
use quorate_model::units::BootMs;
use quorate_state::command::NodeFacts;
use tokio::sync::watch;

use crate::context::receivers::OpenedReceivers;
use crate::peers::protocol::HeartbeatHello;
use quorate_identity::data_dir::Identity;

pub(crate) struct ThisNode {
    pub(crate) identity: Identity,
    pub(crate) raft_id: RaftId,
    pub(crate) boot: BootId,
    /// A random number that distinguishes this process from another with the same identity.
    pub(crate) process_nonce: u64,
    pub(crate) started_at: BootMs,
    /// This node's facts, without those that change while it runs.
    pub(crate) static_facts: NodeFacts,
    /// How other nodes fence this node, including the timeouts that its fence agents report.
    pub(crate) fence_levels: Mutex<FenceLevels>,
    /// The status of each plugin by name, once the plugin has been queried.
    pub(crate) plugin_statuses: Mutex<std::collections::BTreeMap<String, PluginStatus>>,
    pub(crate) receivers: watch::Sender<OpenedReceivers>,
    /// Why this node's requests to the cluster's heartbeat address fail.
    pub(crate) heartbeat_failure: Mutex<Option<String>>,
    /// Makes the node propose its unchanged facts once more. The log stores its committed position only with the next
    /// entry, so after a restart without a quorum the last entry is not applied. That entry must not be the one with new receivers.
    pub(crate) repeats_facts: AtomicBool,
}

impl ThisNode {
    pub(crate) fn new(identity: Identity, raft_id: RaftId, boot: BootId, facts: NodeFacts) -> Self {
        Self {
            identity,
            raft_id,
            boot,
            process_nonce: rand::random(),
            started_at: quorate_host::system::boot_now(),
            fence_levels: Mutex::new(facts.fencing.clone()),
            static_facts: facts,
            plugin_statuses: Mutex::default(),
            receivers: watch::Sender::new(OpenedReceivers::default()),
            heartbeat_failure: Mutex::default(),
            repeats_facts: AtomicBool::new(false),
        }
    }

    pub(crate) fn node_id(&self) -> &NodeId {
        &self.identity.node
    }

    pub(crate) fn build_hello(&self) -> HeartbeatHello {
        HeartbeatHello {
            cluster: self.identity.cluster.clone(),
            node: self.identity.node.clone(),
            raft_id: self.raft_id,
            disk: self.identity.disk.clone(),
            machine: self.identity.machine.clone(),
            boot: self.boot.clone(),
            process_nonce: self.process_nonce,
            marks: quorate_state::HostMarks::of_facts(&self.static_facts),
        }
    }
}
