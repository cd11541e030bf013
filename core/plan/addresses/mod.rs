//! Decides which nodes hold floating addresses, and when an address moves.

pub(crate) mod handover;
pub(crate) mod holders;
