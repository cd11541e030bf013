//! The versions of a project's database: a restore loads one beside the live database and exchanges the two (`restoring`),
//! and those that nobody wants any more are erased (`surveys`).

pub(crate) mod restoring;
pub(crate) mod server;
pub(crate) mod surveys;
