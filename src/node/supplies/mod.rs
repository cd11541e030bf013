//! Supplies are what a start would otherwise wait for or fail on: an image, an unpacked artifact, or something that the
//! host has to provide. State lists what is needed; this node gets it ready or looks for it, and reports the outcome.

mod fetching;
mod looks;
mod mounts;
mod prerequisites;
mod process_needs;
mod software;

pub(crate) use self::fetching::{keep_supplies, locate_staging};
pub(crate) use self::looks::{answer_look, look_on_node};
pub(crate) use self::prerequisites::is_udp_port_held;
pub(crate) use self::process_needs::list_process_lacks;
pub use self::software::{MissingSoftware, find_missing_software};
