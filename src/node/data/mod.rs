//! The data of services on this node: state folders and the volumes of stacks, with their standby copies, moves and
//! backups. `quorate_copies` reads and writes the copies, and `quorate_backups` runs restic.

mod clone_room;
mod copy_ages;
mod copy_bases;
mod copy_checks;
pub(super) mod copy_count;
mod data_backups;
pub(super) mod database_access;
mod database_backups;
pub(super) mod database_duties;
pub(super) mod database_orders;
pub(super) mod deleted_data;
mod emptied_data;
pub(super) mod live_migration;
pub(super) mod migration_tunnel;
pub(super) mod move_source;
pub(super) mod move_target;
mod pass_stream;
pub(super) mod prepare_data;
pub(super) mod restore_rehearsal;
pub(super) mod stack_volumes;
pub(super) mod standby_copies;
mod standby_moves;
mod standby_request;
pub(super) mod standby_source;
pub(super) mod state_transfer;
pub(super) mod write_tracking;
