//! What a node is to do, as `reconcile` decides. Each effect carries out a committed decision, carries its token, and
//! may be repeated. Drivers do nothing else.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::data::DataSource;
use crate::fencing::FenceMethod;
use crate::ids::{InstanceId, NodeId, OperationId, SlotId, Token, Version};
use crate::spec::ServiceSpec;
use crate::units::{BootMs, Millis};

/// One thing to be done on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// Start an instance, or start it again in place after an exit.
    Start(StartInstance),
    /// Stop whatever runs in a slot and raise its highest token to `token`, even if nothing runs. Done when the slot
    /// reports that token and no instance.
    Stop(StopInstance),
    /// Tell the guard how long the lease lasts.
    RenewLease {
        /// Rises with each renewal; the guard drops older ones.
        number: u64,
        /// The lease's end; each instance's deadline is this plus its own grace.
        valid_until: BootMs,
    },
    /// Remove the folder of an instance that will not come back.
    DeleteFolder {
        /// Whose folder.
        slot: SlotId,
    },
    /// Fetch a slot's state folder from another node into this operation's staging folder, or a running virtual
    /// machine.
    Fetch(FetchState),
    /// Cancel the transfer of a machine to this node. It may have left its source already: the transfer report tells.
    CancelTransfer {
        /// The migration that moves it.
        operation: OperationId,
    },
    /// Remove an operation's staging folder, and a machine that came for it and was never granted here.
    DropStaging {
        /// The operation.
        operation: OperationId,
    },
    /// Fence a node by one of its methods.
    Fence(FenceNode),
    /// Put the right data into a slot's state folder, and mark it with a generation. Done when State has confirmed that.
    PrepareData(PrepareData),
}

/// Prepares a state folder, as [`crate::data::choose_preparation`] decides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrepareData {
    /// The slot.
    pub slot: SlotId,
    /// The generation that begins.
    pub generation: Token,
    /// The state folder, relative to the instance's own folder.
    pub dir: String,
    /// What it is to hold.
    pub source: DataSource,
}

/// Starts one instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartInstance {
    /// Which one; its token is the claim's.
    pub id: InstanceId,
    /// What to run.
    pub spec: Arc<ServiceSpec>,
    /// Which deployment of it.
    pub version: Version,
    /// 0 for the first start under this token, then counting restarts in place.
    pub restart: u32,
    /// What the guard does with it when the lease runs out.
    pub isolation: Isolation,
    /// Where this node is reached by others, for the instance's environment.
    pub host: String,
    /// The operation whose staging folder is moved into place before the start. If it moved a machine, that machine
    /// resumes.
    /// on, where it is one.
    pub state_from: Option<OperationId>,
    /// Keeps the disk of the slot's last run here, under an earlier token: the machine was to move and was lost.
    pub keeps_disk: bool,
}

/// What the guard does with an instance when the lease runs out, without asking anybody.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Isolation {
    /// Leave it running.
    Keep,
    /// Kill it at the expiry.
    Kill,
    /// Ask it to stop at the expiry, kill it this much later.
    Stop {
        /// From the expiry to the kill.
        grace: Millis,
    },
}

/// Ends one slot's instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopInstance {
    /// The slot.
    pub slot: SlotId,
    /// The token of the stop; all lower ones are void afterwards.
    pub token: Token,
    /// The signal that asks it to stop.
    pub signal: i32,
    /// Killed this long after the signal; 0 kills at once.
    pub grace: Millis,
    /// For people: why.
    pub because: String,
}

/// Fetches a state folder, or a virtual machine while it runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchState {
    /// The operation.
    pub operation: OperationId,
    /// Which pass.
    pub pass: u32,
    /// The slot.
    pub slot: SlotId,
    /// The node that has it now.
    pub from: NodeId,
    /// What is copied.
    pub state: MigratedState,
}

/// What a migration fetches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigratedState {
    /// This folder inside the instance's own. The source sends what it staged for this operation if it never started
    /// from that, else its instance's own folder. So copying back never brings an empty folder.
    Folder(String),
    /// The machine that runs there under this token. It arrives paused, and resumes once it is granted here.
    Machine(Token, Arc<ServiceSpec>),
}

/// Fences a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceNode {
    /// The operation.
    pub operation: OperationId,
    /// Which attempt, counted over all levels.
    pub attempt: u32,
    /// The node to fence.
    pub target: NodeId,
    /// The method to use.
    pub method: FenceMethod,
    /// Switch it off, or on again.
    pub power: PowerAction,
}

/// What is done to a node that is fenced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PowerAction {
    /// Off, and read back.
    Off,
    /// On again, once it was proven off.
    On,
}
