//! What an agent's part of State covers.

use std::collections::BTreeSet;

use quorate_model::ids::{OperationId, SlotId};
use quorate_model::observation::NodeReport;
use serde::{Deserialize, Serialize};

/// The slots and operations that an agent has folders for, and so must know about even without a claim. Outside this
/// scope, a row that is missing from a part does not mean that it was deleted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PartScope {
    /// The slots with a folder on the agent.
    pub slots: BTreeSet<SlotId>,
    /// The operations with a staging folder on the agent.
    pub operations: BTreeSet<OperationId>,
}

impl PartScope {
    /// The scope of all slots and transfers in a report.
    pub fn of_report(report: &NodeReport) -> Self {
        Self {
            slots: report.slots.keys().cloned().collect(),
            operations: report.transfers.iter().map(|transfer| transfer.operation).collect(),
        }
    }
}
