//! Chooses the node for each slot and grants it, and stops the instances that have no place any more.

pub(crate) mod capacity;
pub(crate) mod gone_hosts;
pub(crate) mod grants;
pub(crate) mod host_units;
pub(crate) mod node_choice;
pub(crate) mod preemption;
pub(crate) mod ranking;
pub(crate) mod siblings;
pub(crate) mod surplus_claims;
