//! Real nodes on hosts of their own, whose networks are cut for real: by direction, by segment, at random. What
//! happened is judged outside of the product, by what workloads and clients wrote down.

mod cells;
#[path = "../common/clients.rs"]
mod clients;
mod clock;
mod data_faults;
mod encryption;
mod engines;
mod hosts;
#[path = "../common/judge/mod.rs"]
mod judge;
mod lab;
mod leaders;
#[path = "../common/parts.rs"]
mod parts;
mod postgres;
mod rig;
mod soak;
mod split;
#[path = "../common/unit_host.rs"]
mod unit_host;
#[path = "../common/wait.rs"]
mod wait;
