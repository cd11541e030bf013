//! Moves instances between nodes: migrations and their way back, drains, rebalancing, and moves after a fault.

pub(crate) mod drain;
pub(crate) mod drain_data;
pub(crate) mod fault_migrations;
pub(crate) mod fault_moves;
pub(crate) mod host_network;
pub(crate) mod live_migration;
pub(crate) mod migration;
pub(crate) mod move_obstacles;
pub(crate) mod place_faults;
pub(crate) mod rebalance;
pub(crate) mod rollback;
pub(crate) mod stack_moves;
