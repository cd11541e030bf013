//! Copies a state folder to another node: the first pass sends everything, and the second pass sends what changed.
//! Migrations and standby copies both work this way.

mod blocks;
mod digest;
pub mod manifest;
pub mod progress;
pub mod protocol;
pub mod reader;
#[cfg(test)]
mod second_pass_tests;
pub mod standby_sender;
pub mod standby_store;
#[cfg(test)]
mod standby_tests;
#[cfg(test)]
mod transfer_tests;
pub mod writer;
