//! The rows of nodes, the quorum, fencing and the work that operators order.

pub(crate) mod disks;
pub(crate) mod drains;
pub(crate) mod encryption;
pub(crate) mod evidence;
pub(crate) mod fence_terms;
pub(crate) mod fencing;
pub(crate) mod isolation_stops;
pub(crate) mod operations;
pub(crate) mod quorum_status;
pub(crate) mod rows;
pub(crate) mod shutdowns;
pub(crate) mod upgrades;
pub(crate) mod without_quorum;
pub(crate) mod work;
