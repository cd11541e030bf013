//! What commands say of nodes and of recoveries.

use serde::{Deserialize, Serialize};

use crate::fencing::FenceLevels;
use crate::ids::{BootId, ClusterId, DiskId, Endpoint, Epoch, MachineId, NodeId, Revision, SlotId, Token};
use crate::observation::{ExecutorFact, Unavailable};
use crate::spec::Resources;
use crate::units::WallMs;

/// How a cluster continues from incomplete data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// What made it necessary.
    pub cause: RecoveryCause,
    /// The highest epoch that any continuing node has agreed to; the new one is above it.
    pub latest_epoch: Epoch,
    /// The last revision that is certainly kept. Later ones may be gone or differ.
    pub last_revision: Revision,
    /// Its new id, if it gets one: it then rejects members of the old cluster.
    pub new_cluster_id: Option<ClusterId>,
    /// The node it continues from, if that has a new disk. Answered with its number in Raft.
    pub founding_node: Option<NodeAdmission>,
    /// Number operations from beyond those that may be lost: nodes keep copies of state under their numbers, and a new
    /// operation must not take one for its own. Not stored: other nodes get the recovered State, never this command.
    #[serde(skip)]
    pub skips_operation_numbers: bool,
    /// Why the operator did it.
    pub reason: String,
}

/// What a cluster continued from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryCause {
    /// From a saved snapshot.
    Restored {
        /// When it was saved, for people.
        saved_at: WallMs,
    },
    /// Some of the voters continue without a majority.
    ForcedQuorum {
        /// The nodes that continue with their data. All others have to join again as new nodes.
        survivors: Vec<NodeId>,
    },
}

impl std::fmt::Display for RecoveryCause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            RecoveryCause::Restored { .. } => f.pad("restored from a snapshot"),
            RecoveryCause::ForcedQuorum { .. } => f.pad("recovered without its majority"),
        }
    }
}

/// What a node reports about one slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundSlot {
    /// The slot.
    pub slot: SlotId,
    /// The highest token it ever accepted there.
    pub highest_token: Token,
    /// What may run there: its token and [`crate::spec::ServiceSpec::run_digest`].
    pub running: Option<(Token, u64)>,
}

/// What a node reports about itself when it joins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAdmission {
    /// Identifies the host.
    pub machine: MachineId,
    /// Identifies the data directory. A known name with a new one is a new voter.
    pub disk: DiskId,
    /// The current boot of its host.
    pub boot: BootId,
    /// A witness votes and hosts nothing.
    pub witness: bool,
    /// The heaviest healthy voter leads.
    pub weight: u32,
    /// All that may change later.
    pub facts: NodeFacts,
}

/// What a node reports about itself and may change while it runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// Its name.
    pub node: NodeId,
    /// Its addresses for other nodes, by segment.
    pub endpoints: Vec<Endpoint>,
    /// Its API address.
    pub api_address: String,
    /// Its HTTP address.
    pub http_address: String,
    /// Labels for placement.
    pub labels: std::collections::BTreeMap<String, String>,
    /// What placement may reserve in all.
    pub capacity: Resources,
    /// What it can run.
    pub executors: Vec<ExecutorFact>,
    /// How it can be fenced, level by level; the methods of a level all have to succeed.
    pub fencing: FenceLevels,
    /// Have guard and twin both confirmed that they can kill every instance here?
    pub armed: bool,
    /// Why they have not, if so.
    pub unarmed: Option<Unavailable>,
    /// Does silence count as evidence here?
    pub silence_counts: bool,
    /// The number of the lease terms that its guard knows; 0 before its first lease.
    pub terms_number: u64,
    /// The release it runs.
    pub release: String,
}
