//! The parts of the incident tracker. `findings` reads one view, `watch` follows the findings over time, `changes`
//! compares them with what people have been told, `falls` and `sentences` word the difference, and
//! `delivery` orders the sending.

pub(crate) mod changes;
pub(crate) mod delivery;
mod falls;
pub(crate) mod findings;
mod sentences;
pub(crate) mod watch;
