//! A project's own database in the backups of its stack.
//!
//! The dump is a restic snapshot of its own (`stored_dumps`), and shows the moment at which the stack's files were frozen
//! (`dumping`). It streams between PostgreSQL's programs (`client`) and restic in both directions, so it is never on the
//! node's disk. Only the dump for a clone is a file (`dump_file`).

mod client;
pub(crate) mod cloned_settings;
mod dump_file;
mod dump_session;
pub(crate) mod dumping;
pub(crate) mod loading;
pub(crate) mod stored_dumps;
