//! Decides which nodes are members, lost, fenced or shut down, and which evidence ends their claims.

pub(crate) mod boot_watch;
pub(crate) mod evidence;
pub(crate) mod fencing;
pub(crate) mod last_look;
pub(crate) mod leadership;
pub(crate) mod liveness;
pub(crate) mod membership;
pub(crate) mod recovery;
pub(crate) mod shutdown;
pub(crate) mod wrong_clocks;
