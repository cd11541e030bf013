//! Floating addresses on three hosts, judged by two more hosts that stay connected to all of them.

mod benchmark;
mod faults;
mod holder;
pub mod site;
mod witnesses;
