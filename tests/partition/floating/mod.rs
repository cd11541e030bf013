//! Floating addresses on three hosts, observed from two more hosts that stay connected to all three.

mod benchmark;
mod faults;
mod hetzner;
mod holder;
mod neighbours;
pub mod site;
pub mod witnesses;
