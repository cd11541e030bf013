//! The parts of the incident tracker. `findings` reads the episodes of one view, and `watch` and `flapping` follow them.
//! `changes` and `recoveries` compare them with what people have been told, `falls` and `sentences` word the difference,
//! and `delivery` orders the sending.

pub(crate) mod changes;
pub(crate) mod delivery;
mod falls;
pub(crate) mod findings;
mod flapping;
mod recoveries;
mod sentences;
pub(crate) mod watch;
