//! Backups of state folders. The node with an instance's data copies what has changed to its own disk, as it would for a
//! standby, and has restic store that copy (`staging`, `saving`). So a slow or broken repository never prolongs a freeze. A restore
//! is downloaded in full before the state folder is touched (`restoring`).
//!
//! `backup_folder` is about another kind of backup: the snapshots of the cluster's own state.

mod background;
pub mod backup_folder;
mod catalog;
mod choosing;
mod clone_data;
mod cluster_catalog;
pub mod cluster_snapshots;
mod damage;
mod database_download;
mod database_restoring;
mod database_saving;
mod database_tools;
mod database_versions;
mod downloading;
mod drafts;
mod early_download;
mod exclusive_lock;
mod gathering;
mod last_backup;
mod moments;
mod new_certificates;
mod node;
mod own_folders;
mod own_folders_erasing;
mod own_folders_journal;
mod own_folders_missing;
mod own_folders_staging;
mod own_folders_swap;
mod project_database;
mod pruning;
mod rehearsal;
mod removal;
mod restic;
mod restic_run;
mod restore_requests;
mod restore_room;
mod restoring;
#[cfg(test)]
mod s3_fault_tests;
mod saving;
mod staging;
mod step_tags;
mod tree_copying;
mod verifying;
mod work_folder;

pub use clone_data::{fetch_clone_data, lacks_clone_data};
pub use database_tools::DatabaseTools;
pub use exclusive_lock::end_removals;
pub use node::{BackupNode, FreezeWitness};
pub use own_folders_swap::swap_own_folders;
pub use rehearsal::{rehearse_first_start, rehearse_restore};
pub use restoring::fetch_backup;
pub use saving::tend_backups;
