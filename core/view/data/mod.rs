//! The rows of data: state folders, standby copies and backups.

pub(crate) mod advice;
pub(crate) mod backups;
pub(crate) mod copy_limits;
pub(crate) mod database_versions;
pub(crate) mod deleted;
pub(crate) mod list;
pub(crate) mod project_databases;
pub(crate) mod proofs;
pub(crate) mod rows;
pub(crate) mod stack_volumes;
pub(crate) mod standbys;
pub(crate) mod steps;
