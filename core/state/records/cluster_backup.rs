//! The records of the cluster's own repository, and of a cluster that was rebuilt from it.

use std::collections::BTreeSet;

use quorate_model::ids::{ClusterId, NodeId};
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

/// The settings `backup.*`, and how the cluster's own snapshots fare.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterBackup {
    /// The place for the backups of everything that names none.
    pub repository: Option<String>,
    /// `None` for the default.
    pub schedule: Option<String>,
    /// True if nothing is written to any repository, as in a drill.
    pub read_only: bool,
    /// When the newest snapshot of the cluster was stored there.
    pub stored_at: Option<WallMs>,
    /// Why the latest attempt to store one failed, or what its snapshot lacks.
    pub failure: Option<String>,
    /// Why old snapshots cannot be removed, and since when.
    pub pruning_failure: Option<(String, WallMs)>,
}

impl ClusterBackup {
    pub(crate) fn only_settings(&self) -> Self {
        Self { stored_at: None, failure: None, pruning_failure: None, ..self.clone() }
    }
}

/// Marks a cluster that was rebuilt from a snapshot after all hosts were lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildRecord {
    pub at: WallMs,
    /// The lost clusters that this one continues, newest first.
    pub ancestors: Vec<ClusterId>,
    /// The lost nodes that could run instances. Empty once the cluster no longer waits for hosts in their place.
    pub lost_nodes: BTreeSet<NodeId>,
}
