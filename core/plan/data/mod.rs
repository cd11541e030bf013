//! Keeps instances with their data: where the data are, their standby copies, and the room for them.

pub(crate) mod conversion_checks;
pub(crate) mod copy_numbers;
pub(crate) mod copy_trust;
pub(crate) mod data_move;
pub(crate) mod data_placement;
pub(crate) mod disks;
pub(crate) mod joint_standbys;
pub(crate) mod readiness;
pub(crate) mod records;
pub(crate) mod room;
pub(crate) mod standby_duties;
pub(crate) mod standby_failover;
pub(crate) mod standby_nodes;
pub(crate) mod step_histories;
pub(crate) mod stuck_data;
