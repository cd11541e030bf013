//! What a node reports about itself to the log. Facts change seldom; whatever changes often is an observation.

use std::collections::BTreeMap;

use crate::fencing::FenceLevels;
use crate::ids::{BootId, Endpoint, Epoch, HardwareId, NodeId, Revision};
use crate::level::FeatureLevel;
use crate::observation::{ExecutorFact, Unavailable};
use crate::operator_rules::OperatorRules;
use crate::plugin::PluginStatus;
use crate::spec::{Resources, ServiceSpec};
use crate::units::Millis;

/// What a node reports about itself and may change while it runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFacts {
    // What the node is.
    pub node: NodeId,
    pub release: String,
    /// True if the node runs instances without a log or a vote. A cell is an agent too.
    pub is_agent: bool,
    /// Set if the node is a cluster of its own.
    pub cell: Option<CellFacts>,
    /// The identity of the host's hardware, if the node can read one.
    pub hardware: Option<HardwareId>,
    /// Not every release reports it.
    pub guard_name: Option<GuardName>,

    // Where it is reached.
    /// Its addresses for other nodes, by segment.
    pub endpoints: Vec<Endpoint>,
    pub api_address: String,
    pub http_address: String,

    // What it can run.
    /// The labels that its operator gave it, for placement. No key contains a space.
    pub labels: BTreeMap<String, String>,
    /// The total resources that placement may reserve.
    pub capacity: Resources,
    pub executors: Vec<ExecutorFact>,
    pub plugins: BTreeMap<String, PluginStatus>,
    /// Set if the node restricts what non-admins may run.
    pub operator_rules: Option<OperatorRules>,
    /// True if the node has receivers, and so can notify people.
    pub has_receivers: bool,
    /// Why the node cannot read the cluster's receivers or reach their heartbeat address. It follows the node's name.
    pub notify_trouble: Option<String>,
    /// True if the node's file allows `quorate exec` for nobody. Not every release reports it.
    pub refuses_exec: bool,

    // What proves that its instances have ended.
    /// How it can be fenced, level by level; the methods of a level all have to succeed.
    pub fencing: FenceLevels,
    /// True if guard and twin have both confirmed that they can kill every instance on the node.
    pub armed: bool,
    pub unarmed: Option<UnarmedReason>,
    /// True if this node's silence may count as evidence.
    pub silence_counts: bool,
    /// The number of the lease terms that its guard knows; 0 before its first lease.
    pub terms_number: u64,
    /// How long after a deadline the node's watchdog may take to reset the host; zero without a watchdog.
    pub watchdog_delay: Millis,

    // What is going on there.
    /// The phase of the shutdown that the node has announced, and the boot that is ending.
    pub shutdown: Option<(ShutdownPhase, BootId)>,
    /// On the leader of a cell: the reason why it cannot reach its parent.
    pub parent_trouble: Option<String>,
    /// The addresses that have called this node without TLS within the last day, separated by commas.
    pub plain_callers: Option<String>,

    /// Stored facts that the fields above cannot reproduce, such as those of a later release. Only the stored form
    /// reads them, so that every release computes the same hash of State.
    pub verbatim: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnarmedReason {
    /// `split_brain.autonomous_shutdown` is off in the settings that this revision last changed.
    DeadlinesLifted(Revision),
    /// The node is a cell, and the setting is off in there.
    LiftedInCell,
    /// The setting is off, and the node says so in words that this release does not write. This lifts no deadline.
    LiftedInOtherWords(Unavailable),
    /// Any cause but the setting.
    Other(Unavailable),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CellFacts {
    /// `None` if this release cannot read the promise.
    pub promise: Option<CellPromise>,
}

/// Names a guard among those of one host. A guard sees only the instances that were started under its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuardName(pub String);

/// What a cell promises its parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CellPromise {
    /// How much longer than a node the cell may take to stop an instance after its lease expires, in addition to a
    /// second grace period.
    pub stop_time: Millis,
    /// The position of the cell's own log: recovery epoch, term and revision. The parent ignores a promise that is older
    /// than the one it has.
    pub made_at: (Epoch, u64, Revision),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownPhase {
    /// Instances and their data move to other nodes.
    HandingOver,
    /// There is no time left for moves, so the remaining instances stop where they are.
    Stopping,
}

impl NodeFacts {
    /// The facts of a full member that has nothing to offer yet, and is not armed.
    pub fn new(node: NodeId, release: &str) -> Self {
        Self {
            node,
            release: release.to_owned(),
            is_agent: false,
            cell: None,
            hardware: None,
            guard_name: None,
            endpoints: Vec::new(),
            api_address: String::new(),
            http_address: String::new(),
            labels: BTreeMap::new(),
            capacity: Resources::default(),
            executors: Vec::new(),
            plugins: BTreeMap::new(),
            operator_rules: None,
            has_receivers: false,
            notify_trouble: None,
            refuses_exec: false,
            fencing: Vec::new(),
            armed: false,
            unarmed: None,
            silence_counts: true,
            terms_number: 0,
            watchdog_delay: Millis(0),
            shutdown: None,
            parent_trouble: None,
            plain_callers: None,
            verbatim: BTreeMap::new(),
        }
    }

    /// The level that a cluster needs to admit this node.
    pub fn required_level(&self) -> FeatureLevel {
        if self.is_agent { FeatureLevel::V0_5 } else { FeatureLevel::FIRST }
    }

    pub fn is_cell(&self) -> bool {
        self.cell.is_some()
    }

    pub fn cell_promise(&self) -> Option<CellPromise> {
        self.cell?.promise
    }

    /// Records that the node is a cell with this promise.
    pub fn set_cell_promise(&mut self, promise: CellPromise) {
        self.is_agent = true;
        self.cell = Some(CellFacts { promise: Some(promise) });
    }

    /// Returns the reason if a non-admin deployed the service and the node's rules do not allow it.
    pub fn explain_restriction(&self, spec: &ServiceSpec) -> Option<String> {
        if !spec.origin.restricted {
            return None;
        }
        let why = self.operator_rules.as_ref()?.explain_violation(spec)?;
        Some(format!("an operator deployed it, and {why}"))
    }

    /// Returns the reason if the node lacks a plugin that the service needs.
    pub fn explain_missing_plugin(&self, spec: &ServiceSpec) -> Option<String> {
        spec.required_plugins().find_map(|(name, call)| match self.plugins.get(name) {
            None => Some(format!("no plugin {name} there")),
            Some(status) if status.calls.iter().any(|known| known == call) => None,
            Some(PluginStatus { calls, trouble: Some(why) }) if calls.is_empty() => Some(why.clone()),
            Some(_) => Some(format!("plugin {name} does not answer the call {call}")),
        })
    }
}
