//! The records of services that have left a host which is gone for good.

use std::collections::BTreeSet;

use quorate_model::ids::{NodeId, SlotId};
use serde::{Deserialize, Serialize};

use crate::DataChoice;

/// Marks a service whose pin the cluster has moved. Its file may still name the earlier node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedPin {
    /// The nodes that it was pinned to.
    pub from: BTreeSet<NodeId>,
    /// The slot that has yet to get its chosen data on the new node, and the node that the pin returns to if it does not.
    pub undo: Option<(SlotId, NodeId)>,
}

/// Marks a database whose first member is getting a backup, and will then run alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoneRestore {
    /// What an earlier restore had ordered for that member. It applies again if this restore is withdrawn.
    pub earlier_choice: Option<DataChoice>,
}
