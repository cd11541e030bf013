//! The records of State, one struct for each thing the cluster agrees on. Plain data; only `apply` changes them.
//!
//! Nothing here uses State itself. The queries that do are outside this folder.

pub(crate) mod access;
pub(crate) mod clients;
pub(crate) mod clones;
pub(crate) mod cluster_backup;
pub(crate) mod data;
pub(crate) mod database_versions;
pub(crate) mod delegated;
pub(crate) mod deleted_services;
pub(crate) mod gone_hosts;
pub(crate) mod jobs;
pub(crate) mod names;
pub(crate) mod nodes;
pub(crate) mod operations;
pub(crate) mod part_scope;
pub(crate) mod patience;
pub(crate) mod placement;
pub(crate) mod plain_texts;
pub(crate) mod primaries;
pub(crate) mod project_clones;
pub(crate) mod project_databases;
pub(crate) mod recovery;
pub(crate) mod release_backups;
pub(crate) mod release_trials;
pub(crate) mod releases;
pub(crate) mod rollouts;
pub(crate) mod runs;
pub(crate) mod services;
pub(crate) mod stacks;
pub(crate) mod step_histories;
