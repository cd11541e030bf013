//! The steps by which operations go on.

use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, Token};
use crate::units::Millis;

/// One step of an operation, as the planner saw it completed or due.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationStep {
    /// Migration: the target was chosen; copying begins (or is skipped where there is no state).
    Prepare {
        /// The target.
        target: NodeId,
        /// Does the virtual machine itself move while it runs?
        live: bool,
    },
    /// Migration: a pass of copying is complete.
    Copied {
        /// Which pass.
        pass: u32,
        /// How many bytes.
        bytes: u64,
        /// Over names and contents.
        digest: String,
    },
    /// Migration: the source is told to stop, and the slot changes hands.
    Switchover,
    /// Migration: the new instance runs at the target; its health is watched.
    Verify {
        /// How long a machine that moved while it ran was paused, if that is known.
        paused: Option<Millis>,
    },
    /// Migration: the slot goes back to the source. Rollout: the service goes back to its last good version.
    RollBack {
        /// The reason.
        because: String,
    },
    /// Fencing: this node makes attempt number `attempt` with this method.
    FenceAttempt {
        /// The node that carries it out.
        by: NodeId,
        /// Counted over all levels.
        attempt: u32,
        /// Which level, from 0.
        level: u32,
        /// Which method of the level, from 0.
        method: u32,
    },
    /// Fencing: the last attempt did not prove the node off.
    FenceFailed {
        /// The output of the method.
        output: String,
    },
    /// Fencing: proven off.
    FenceProven {
        /// The output of the method.
        output: String,
    },
    /// Fencing: the node is proven off, and `by` switches it on again by this method of the proven level.
    PowerOn {
        /// The node that carries it out.
        by: NodeId,
        /// Counting on from the attempts to switch it off.
        attempt: u32,
        /// Which method of the level, from 0.
        method: u32,
    },
    /// Fencing: this method switched the node on again.
    PoweredOn {
        /// The output of the method.
        output: String,
    },
    /// Done.
    Finish,
    /// The operation failed, with nothing left half done.
    Fail {
        /// The reason.
        because: String,
    },
    /// Rollout: these instances of the new version are healthy; `update.healthy_for` counts from here.
    Watch(Vec<WatchedInstance>),
    /// Rollout: on to its next stage.
    Promote,
    /// Rollout: no further instance is replaced.
    Pause,
    /// Rollout: instances are replaced again.
    Resume,
}

/// A run that was found healthy. Its node counts its age, so neither a new leader nor a wall clock changes a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchedInstance {
    /// Of its slot.
    pub ordinal: u32,
    /// Of its claim.
    pub token: Token,
    /// Which run under that token.
    pub restarts: u32,
    /// For how long it had run then.
    pub age: Millis,
}

/// What an operator does with a running rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutAction {
    /// Replace no further instance.
    Pause,
    /// End a pause.
    Resume,
    /// Wait no longer for the window, for the group or for the canaries.
    Promote,
    /// Go back, with all of its group that were deployed with it.
    Undo,
}

impl RolloutAction {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Pause, Self::Resume, Self::Promote, Self::Undo];

    /// Its name on the command line and in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Promote => "promote",
            Self::Undo => "undo",
        }
    }
}
