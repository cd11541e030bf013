//! The traits through which the API uses a node, without knowing how the node is built.

mod assets;
mod exec;
mod gossip;
mod logs;
mod node;

pub use assets::{AssetApi, HeldChunks, PinnedSpecs};
pub use exec::{ExecHost, ExecInputs, ExecOutputs};
pub use gossip::{LocalMember, name_gossip_event};
pub use logs::{InstanceLogPart, InstanceLogSelection, InstanceLogStream};
pub use node::{
    FenceWithoutQuorum, FenceWithoutQuorumResult, KvChanges, MAX_SUBMIT_BATCH, NodeApi, QuotaUse, RaftMember,
    RaftView, RecoveryAgreement, SubmitError,
};
