//! What the death of one node would lead to.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::units::WallMs;

/// The planner's answer to "what if this node died now?".
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeLoss {
    /// Too few voters would be left: nothing would start elsewhere.
    pub costs_quorum: bool,
    /// What would stop, the worst off first.
    pub instances: Vec<LostInstance>,
    /// How many more there are than are listed.
    pub unlisted: usize,
}

/// The same for several nodes at once. Programs rely on the field names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JointLoss {
    /// The nodes that would be lost.
    pub nodes: std::collections::BTreeSet<NodeId>,
    /// What would follow.
    pub loss: NodeLoss,
}

/// An instance that the death of a node would stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LostInstance {
    /// As `SERVICE/ORDINAL`.
    pub slot: String,
    /// Where it would start again, if anywhere.
    pub to: Option<NodeId>,
    /// Why nowhere; empty if it has a place.
    pub obstacle: String,
    /// What has to happen before it starts again.
    pub after: FailoverTrigger,
    /// Would its state folder stay behind?
    pub leaves_data: bool,
    /// Would it start in a newer version that is healthy nowhere?
    pub is_untried: bool,
    /// What it would have instead of its newest data, if the cluster records that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<DataFate>,
}

/// What becomes of an instance whose newest data are out of reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum DataFate {
    /// It waits for them.
    Waits,
    /// It starts on an older copy.
    OlderCopy {
        /// When that copy was last written, if its node has measured it.
        written_at: Option<WallMs>,
    },
    /// It starts with an empty folder.
    Empty,
}

/// What lets an instance start elsewhere, from the harmless to the one that wakes somebody up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FailoverTrigger {
    /// It is not exclusive: the loss is enough.
    Loss,
    /// It runs on another node, and is stopped there for a more important one.
    Preemption,
    /// The node is fenced without being asked.
    Fencing,
    /// The node has been silent for so many milliseconds.
    Silence(u64),
    /// An operator fences the node, or attests that it is dead.
    Operator,
}

impl LostInstance {
    /// Would it run again without anybody's help?
    pub fn is_replaced(&self) -> bool {
        self.to.is_some() && !self.is_untried && self.after != FailoverTrigger::Operator
    }
}

impl NodeLoss {
    /// The worst that would follow, unless everything would run again by itself.
    pub fn describe_harm(&self) -> Option<String> {
        if self.costs_quorum {
            return Some("quorum would be lost".to_owned());
        }
        let worst = self.instances.iter().find(|instance| !instance.is_replaced())?;
        Some(match worst.to {
            None if worst.data == Some(DataFate::Waits) => format!("{} would wait for its data", worst.slot),
            None => format!("{} would stay down: {}", worst.slot, worst.obstacle),
            Some(_) if worst.is_untried => {
                format!("{} would start in a version that is healthy nowhere", worst.slot)
            }
            Some(_) => format!("{} would wait for an operator's proof that it has stopped", worst.slot),
        })
    }

    /// Would everything run again without anybody's help, if not with its data?
    pub fn is_survived(&self) -> bool {
        !self.costs_quorum && self.instances.iter().all(LostInstance::is_replaced)
    }
}
