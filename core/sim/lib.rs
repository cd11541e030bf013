//! The deterministic simulator: runs the real decision functions in a world drawn from a seed.
//!
//! A world has hosts with drifting clocks, guards, processes, disks, a network that loses and reorders messages, fence
//! devices, operators, and a log that behaves as badly as Raft permits. Faults are injected first. Then everything
//! heals, and all work must run.
//!
//! Invariants are checked against the hosts, not against State. Equal seeds produce equal worlds, byte for byte.

#[cfg(test)]
mod address_tests;
mod addresses;
mod advice;
#[cfg(test)]
mod cell_tests;
mod cells;
mod choices;
#[cfg(test)]
mod copy_fault_tests;
mod copy_faults;
mod coverage;
mod data_choices;
#[cfg(test)]
mod data_tests;
mod disk_images;
#[cfg(test)]
mod divergence_tests;
pub mod faults;
mod fence_devices;
mod ground_truth;
#[cfg(test)]
mod growth_tests;
mod hashes;
mod host;
mod inject_fault;
mod invariant_names;
mod invariants;
mod jobs;
mod join;
mod network;
#[cfg(test)]
mod notification_tests;
mod operator;
mod options;
mod patience;
#[cfg(test)]
mod patience_tests;
mod planted_bugs;
#[cfg(test)]
mod planted_fault_tests;
mod playback;
#[cfg(test)]
mod power_cut_tests;
mod pre_vote;
mod previews;
mod primaries;
#[cfg(test)]
mod primary_tests;
mod proxied;
#[cfg(test)]
mod proxied_tests;
mod raft_log;
mod raft_model;
mod random;
mod recovery;
mod relations;
#[cfg(test)]
mod release_tests;
mod releases;
pub mod report;
mod rollouts;
#[cfg(test)]
mod safety_rule_tests;
pub mod scenario;
pub mod script;
#[cfg(test)]
mod seed_tests;
mod shrink;
#[cfg(test)]
mod shutdown_tests;
mod shutdowns;
#[cfg(test)]
mod sick_host_tests;
mod sick_hosts;
mod sites;
mod stack_bed;
#[cfg(test)]
mod stack_tests;
#[cfg(test)]
mod standby_tests;
mod standbys;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod two_host_tests;
mod world;
mod world_setup;

pub use cells::run_cell;
pub use choices::report::ChoicesReport;
pub use choices::try_choices;
pub use previews::try_previews;
pub use scenario::Scenario;
pub use script::Script;
pub use shrink::{ShrunkWorld, shrink_world};
pub use sites::commands::{CommandCount, OperatorCommand};
pub use stack_bed::SimulatedStack;
use world::SimWorld;

pub use crate::coverage::CoverageEvent;
pub use crate::faults::FenceDeviceFault;
pub use crate::host::story::StoryLine;
pub use crate::invariant_names::Invariant;
pub use crate::options::{SimOptions, SimOutcome, Violation};
pub use crate::planted_bugs::PlantedBugs;
pub use crate::playback::Playback;

/// Draws the world of a seed and runs it to its end.
pub fn run(seed: u64, options: &SimOptions) -> SimOutcome {
    SimWorld::new(seed, options).run()
}
