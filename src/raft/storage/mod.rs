//! The on-disk log: a write-ahead log in front of sled, implementing openraft's storage traits.

pub(super) mod journal_replay;
pub(super) mod log_backend;
pub(super) mod log_store;
pub(super) mod memtable;
pub(super) mod sled_backend;
pub(super) mod sled_db;
pub(super) mod sled_tree;
pub(super) mod sync_marker;
pub mod sync_times;
pub(super) mod write_ahead_log;
