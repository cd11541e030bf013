//! What the cockpit shows beside the present: recent loads and health, and what the loss of each node would lead to. It
//! is asked for what is on screen, since all of it would grow with the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::event::Severity;
use crate::ids::{NodeId, ServiceName, SlotId};
use crate::plan_report::NodeLoss;

/// What an outlook is to be about.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OutlookQuery {
    /// For their loads, and all about their loss.
    pub nodes: Vec<NodeId>,
    /// For their health.
    pub services: Vec<ServiceName>,
    /// For their loads.
    pub slots: Vec<SlotId>,
}

/// The answer. Programs rely on the field names.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Outlook {
    /// Between two samples of a load.
    pub sample_ms: u64,
    /// How many samples a graph has room for. Every series begins at its left edge, and ends now.
    pub graph_samples: usize,
    /// The hosts' loads, oldest first; `None` where the node was not heard.
    pub node_loads: BTreeMap<NodeId, Vec<Option<LoadSample>>>,
    /// The same by `SERVICE/ORDINAL`, over restarts and moves.
    pub instance_loads: BTreeMap<String, Vec<Option<LoadSample>>>,
    /// The worst of each three minutes of the last hour, oldest first; `None` where it is not known.
    pub health: BTreeMap<ServiceName, Vec<Option<Severity>>>,
    /// For every node that was worked out so far. Of those that were not asked for, only the first instance is listed.
    pub losses: BTreeMap<NodeId, Arc<NodeLoss>>,
    /// The nodes whose loss was not worked out since the cluster last changed.
    pub outdated_losses: Vec<NodeId>,
    /// The log of the node that answers.
    pub log: LogProgressView,
}

/// What a host or an instance used at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct LoadSample {
    /// In thousandths of a core.
    pub cpu: u32,
    /// In MiB.
    pub memory: u32,
    /// In and out together, in KiB a second.
    pub network: u32,
}

/// How far Raft's log is on one node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct LogProgressView {
    /// Its last entry.
    pub last: u64,
    /// The last one known to be committed.
    pub committed: u64,
    /// The last one applied.
    pub applied: u64,
    /// The last one that a snapshot covers.
    pub snapshot: u64,
    /// The entries that each node lacks. Only the leader knows.
    pub lag: BTreeMap<NodeId, u64>,
}
