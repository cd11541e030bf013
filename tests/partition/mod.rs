//! Real nodes on hosts of their own, whose networks are cut for real: by direction, by segment, at random. What
//! happened is judged outside of the product, by what workloads and clients wrote down.

mod cells;
mod clock;
mod data_faults;
mod encryption;
mod engines;
mod floating;
mod front;
mod hosts;
mod lab;
mod leaders;
mod postgres;
mod primaries;
mod rig;
mod soak;
mod split;
