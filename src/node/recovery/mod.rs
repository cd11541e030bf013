//! Operator actions on a node that has no quorum, or after a quorum was lost.

pub(super) mod audit_log;
mod backup_files;
pub(super) mod backups;
pub(super) mod enter_epoch;
pub(super) mod fence_without_quorum;
pub mod offline_recovery;
pub mod rebuild;
pub mod restored_access;
pub mod restored_assets;
pub(super) mod stored_snapshots;
pub(crate) mod superseded;
pub mod trial_restore;
