//! The rows of a view, as plain data. Scripts rely on the field names.

pub(crate) mod clones;
pub(crate) mod cluster;
pub(crate) mod data;
pub(crate) mod database_versions;
pub(crate) mod explanation;
pub(crate) mod fencing;
pub(crate) mod jobs;
pub(crate) mod links;
pub(crate) mod operations;
pub(crate) mod owned_databases;
pub(crate) mod primaries;
pub(crate) mod quorum;
pub(crate) mod releases;
pub(crate) mod shutdowns;
pub(crate) mod sites;
pub(crate) mod steps;
pub(crate) mod traffic;
