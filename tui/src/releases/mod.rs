//! The releases of a project: what the cluster says of them, and what the operator does with them.

pub(crate) mod actions;
pub(crate) mod answers;
mod fetching;
pub(crate) mod stages;
pub(crate) mod state;
pub(crate) mod text;
