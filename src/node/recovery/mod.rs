//! What an operator can have a node do without a quorum, or after one was lost.

pub(super) mod audit_log;
pub(super) mod backups;
pub(super) mod enter_epoch;
pub(super) mod fence_without_quorum;
pub mod offline_recovery;
pub(crate) mod trial_restore;
