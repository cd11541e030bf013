//! What the cockpit shows in addition to the current view: recent load and health, and the consequences of losing each
//! node. The cockpit requests only what is on screen, because the whole would grow with the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_state::event::Severity;
use quorate_state::plan_report::NodeLoss;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::morning::MorningFacts;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OutlookQuery {
    /// The nodes whose load and full loss forecast are requested.
    pub nodes: Vec<NodeId>,
    /// The services whose health history is requested.
    pub services: Vec<ServiceName>,
    /// The slots whose load is requested.
    pub slots: Vec<SlotId>,
    /// The zones whose loss as a whole is to be forecast.
    pub zones: Vec<String>,
}

/// The answer to an [`OutlookQuery`]. Programs rely on the field names.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Outlook {
    /// The interval between two load samples.
    pub sample_ms: u64,
    /// How many samples a graph has room for. Every series begins at its left edge, and ends now.
    pub graph_samples: usize,
    /// The hosts' loads, oldest first; `None` where the node was not heard.
    pub node_loads: BTreeMap<NodeId, Vec<Option<LoadSample>>>,
    /// The instances' loads by `SERVICE/ORDINAL`, continuous across restarts and migrations.
    pub instance_loads: BTreeMap<String, Vec<Option<LoadSample>>>,
    /// The worst health in each three-minute period of the last hour, oldest first; `None` where it is not known.
    pub health: BTreeMap<ServiceName, Vec<Option<Severity>>>,
    /// The loss forecasts computed so far. For nodes that were not requested, only the first instance is listed.
    pub losses: BTreeMap<NodeId, Arc<NodeLoss>>,
    /// The nodes whose loss forecast has not been recomputed since the cluster last changed.
    pub outdated_losses: Vec<NodeId>,
    /// The current forecasts for the requested zones.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub zone_losses: BTreeMap<String, Arc<NodeLoss>>,
    /// The Raft log of the answering node.
    pub log: LogProgressView,
    /// Releases, backups, certificates and disks. Empty from a node before release 0.13.
    pub morning: MorningFacts,
}

/// What a host or an instance used at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct LoadSample {
    /// CPU usage, in thousandths of a core.
    pub cpu: u32,
    /// Memory usage, in MiB.
    pub memory: u32,
    /// Inbound plus outbound traffic, in KiB per second.
    pub network: u32,
}

/// The progress of the Raft log on one node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct LogProgressView {
    /// The index of the last entry.
    pub last: u64,
    /// The index of the last entry known to be committed.
    pub committed: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The index of the last entry that a snapshot covers.
    pub snapshot: u64,
    /// The number of entries that each node lacks. Only the leader fills this in.
    pub lag: BTreeMap<NodeId, u64>,
}
