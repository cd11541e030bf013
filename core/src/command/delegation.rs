//! What the leader of a cell does with a slot of its parent. Known since level 7.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, SlotId, Token};
use crate::spec::ServiceSpec;

/// One step for one slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelegationStep {
    /// Whose slot it is.
    pub parent: ClusterId,
    /// By its name there.
    pub slot: SlotId,
    /// What is done.
    pub action: DelegationAction,
}

/// What is done with a slot of the parent. Tokens are the parent's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DelegationAction {
    /// Runs it.
    Start {
        /// That of the claim.
        token: Token,
        /// 0 for the first start under it.
        restart: u32,
        /// As the parent has it.
        spec: Arc<ServiceSpec>,
    },
    /// Ends it on the parent's order. Lower tokens are void afterwards.
    Stop(Token),
    /// Ends it by its priority, for want of a lease.
    Withdraw,
    /// Deletes what is left: the parent has deleted its service.
    Forget,
    /// No host of the cell takes it: it ends as a start that failed.
    GiveBack,
}
