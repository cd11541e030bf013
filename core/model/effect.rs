//! The effects that `reconcile` asks a node to execute. Each effect carries out a committed decision, carries its
//! token, and is safe to repeat. Drivers do nothing except execute effects.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::data::DataSource;
use crate::fencing::FenceMethod;
use crate::ids::{InstanceId, NodeId, OperationId, SlotId, Token, Version};
use crate::patience::{PatienceTable, PatienceVersion};
use crate::spec::ServiceSpec;
use crate::units::{BootMs, Millis};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Start an instance, or start it again in place after an exit.
    Start(StartInstance),
    /// Stop whatever runs in a slot and raise its highest token to `token`, even if nothing runs. Done when the slot
    /// reports that token and no instance.
    Stop(StopInstance),
    /// Notify the guard of the lease's new expiry.
    RenewLease {
        /// Increases with each renewal; the guard ignores older renewals.
        number: u64,
        /// When the lease expires. Each instance's deadline is this time plus its grace period.
        valid_until: BootMs,
    },
    /// Remove the folder of an instance that will not come back.
    DeleteFolder {
        /// The slot whose folder is removed.
        slot: SlotId,
    },
    /// Fetch a slot's state folder from another node into this operation's staging folder, or fetch a running virtual
    /// machine.
    Fetch(FetchState),
    /// Cancel the transfer of a virtual machine to this node. The transfer report shows whether the machine had already
    /// left its source.
    CancelTransfer {
        /// The migration that moves the machine.
        operation: OperationId,
    },
    /// Remove an operation's staging folder, and any virtual machine that arrived for the operation but was never
    /// granted here.
    DropStaging { operation: OperationId },
    /// Fence a node by one of its methods.
    Fence(FenceNode),
    /// Put the right data into a slot's state folder, and mark it with a generation. Done when State has confirmed the
    /// mark.
    PrepareData(PrepareData),
    /// Give a member of a service with a primary its next duty. Done when the instance reports that duty.
    OrderMember(crate::primary::MemberOrder),
    /// Replace the table of patience that guard and twin hold. Done when the node reports this version.
    HoldPatience(PatienceVersion, PatienceTable),
}

/// Prepares a state folder, as [`crate::data::choose_preparation`] decides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrepareData {
    pub slot: SlotId,
    /// The generation that begins.
    pub generation: Token,
    /// The state folder, relative to the instance's own folder.
    pub dir: String,
    /// The data that the folder must hold.
    pub source: DataSource,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartInstance {
    /// The instance to start; its token is the claim's token.
    pub id: InstanceId,
    pub spec: Arc<ServiceSpec>,
    pub version: Version,
    /// 0 for the first start under this token; incremented for each restart in place.
    pub restart: u32,
    /// What the guard does with the instance when the lease expires.
    pub isolation: Isolation,
    /// This node's advertised address, for the instance's environment.
    pub host: String,
    /// The operation whose staging folder is moved into place before the start. If the operation moved a virtual
    /// machine, that machine resumes.
    pub state_from: Option<OperationId>,
    /// True to reuse the disk of the slot's last run here, under an earlier token, because the virtual machine was lost
    /// during a live migration.
    pub keeps_disk: bool,
}

/// What the guard does on its own with an instance when the lease expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Isolation {
    /// Leave it running.
    Keep,
    /// Kill the instance when the lease expires.
    Kill,
    /// Ask the instance to stop when the lease expires, and kill it after the grace period.
    Stop {
        /// The time from the expiry to the kill.
        grace: Millis,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopInstance {
    pub slot: SlotId,
    /// The token of the stop. All lower tokens are invalid afterwards.
    pub token: Token,
    /// The signal that asks the instance to stop.
    pub signal: i32,
    /// The time from the signal to the kill; 0 kills immediately.
    pub grace: Millis,
    /// The reason, for display.
    pub because: String,
}

/// Fetches a state folder, or a virtual machine while it runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchState {
    pub operation: OperationId,
    /// The number of the copy pass.
    pub pass: u32,
    pub slot: SlotId,
    pub from: NodeId,
    pub state: MigratedState,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MigratedState {
    /// This folder, relative to the instance's own. The source sends its staged copy for this operation if it never
    /// started from that copy, and otherwise the instance's folder. So copying back never yields an empty folder.
    Folder(String),
    /// The virtual machine that runs on the source under this token. It arrives paused, and resumes once it is granted
    /// here.
    Machine(Token, Arc<ServiceSpec>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceNode {
    pub operation: OperationId,
    /// The number of the attempt, counted across all levels.
    pub attempt: u32,
    pub target: NodeId,
    pub method: FenceMethod,
    /// Whether to power the node off or back on.
    pub power: PowerAction,
}

/// The power action on a node that is being fenced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PowerAction {
    /// Power off, and read the power state back.
    Off,
    /// Power on again, after the node was proven off.
    On,
}
