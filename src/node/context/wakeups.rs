//! The signals by which the tasks of a node wake one another.

use tokio::sync::{Notify, watch};

/// The signals that wake or stop the tasks of a node.
#[derive(Default)]
pub(crate) struct Wakeups {
    /// Wakes the control loop: something changed.
    pub(crate) control: Notify,
    /// Signalled by each pass of the control loop that finds a change, or anything unhealthy or waiting.
    pub(crate) activity: Notify,
    /// Signalled when trouble has begun or ended, which the recorder must see in time whatever its budget.
    pub(crate) trouble: Notify,
    /// Asks for one pass of the control loop. These reports come with each heartbeat, so they are no sign of activity.
    pub(crate) leader_report: Notify,
    /// Asks for an early heartbeat: something on this node changed that the leader should know.
    pub(crate) early_heartbeat: Notify,
    pub(crate) stopping: watch::Sender<bool>,
}
