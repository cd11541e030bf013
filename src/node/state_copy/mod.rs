//! Copies a state folder to another node: the first pass sends everything, and the second pass sends what changed.

pub(crate) mod blocks;
pub(crate) mod digest;
pub(crate) mod manifest;
pub(crate) mod reader;
#[cfg(test)]
mod second_pass_tests;
#[cfg(test)]
mod transfer_tests;
pub(crate) mod writer;
