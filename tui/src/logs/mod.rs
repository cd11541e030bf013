//! What the cockpit and `quorate logs` make of lines of output: their levels, their entries, and what matches them.

pub(crate) mod entries;
pub(crate) mod filter;
pub(crate) mod levels;
pub(crate) mod pattern;
