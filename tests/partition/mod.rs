//! Real nodes on separate hosts, with real network faults: by direction, by segment and at random. The results are
//! checked independently of the product, from the records of workloads and clients.

pub mod authority;
mod cells;
mod clock;
mod data_faults;
mod encryption;
mod engines;
pub mod floating;
mod front;
mod front_changes;
mod hosts;
mod https;
mod https_keys;
mod https_traffic;
mod https_visitors;
pub mod lab;
mod leaders;
mod names;
pub mod postgres;
pub mod primaries;
pub mod rig;
mod segments;
mod soak;
mod split;
