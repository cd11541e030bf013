//! The simulator: a seeded world in which the real decisions run. It has hosts with drifting clocks, guards, processes,
//! disks, a network that loses and reorders messages, fence devices, a log that does the worst that Raft permits, and
//! operators. Faults come first; then everything heals, and all work must run. What is right is judged from the hosts,
//! not from State. Equal seeds give equal worlds, byte for byte.

#[cfg(test)]
mod cell_tests;
mod cells;
mod coverage;
mod data_choices;
#[cfg(test)]
mod data_tests;
#[cfg(test)]
mod divergence_tests;
pub mod faults;
mod hashes;
mod host;
mod inject_fault;
mod invariants;
mod jobs;
mod join;
mod network;
mod operator;
mod planted_bugs;
mod playback;
mod pre_vote;
mod previews;
mod raft_log;
mod raft_model;
mod random;
mod recovery;
#[cfg(test)]
mod release_tests;
mod releases;
pub mod report;
mod rollouts;
#[cfg(test)]
mod safety_rule_tests;
pub mod scenario;
pub mod script;
mod shrink;
#[cfg(test)]
mod tests;
mod world;
mod world_setup;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;

pub use crate::sim::coverage::CoverageEvent;
pub use crate::sim::host::story::StoryLine;
pub use crate::sim::planted_bugs::PlantedBugs;
pub use crate::sim::playback::Playback;
pub use crate::sim::world_setup::FenceDeviceFault;
pub use cells::run_cell;
pub use previews::try_previews;
pub use scenario::Scenario;
pub use script::Script;
pub use shrink::{ShrunkWorld, shrink_world};
use world::SimWorld;

/// How a world is drawn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimOptions {
    /// How many hosts; `None` draws 3 to 5 from the seed.
    pub hosts: Option<usize>,
    /// How many faults.
    pub faults: u32,
    /// May a part of the log be lost, by a forced quorum or a restore?
    pub recoveries: bool,
    /// May nodes begin with release 0.1 or 0.5, and operators upgrade and downgrade them?
    pub upgrades: bool,
    /// May some hosts be agents?
    pub agents: bool,
    /// For how long faults may come, in milliseconds of true time.
    pub faults_ms: u64,
    /// How long the cluster may take to recover after the heal, in milliseconds of true time.
    pub heal_ms: u64,
    /// A written world instead of a drawn one.
    pub script: Option<Arc<Script>>,
    /// These faults in place of the drawn ones; the rest of a drawn world stays as its seed has it.
    pub replacement_steps: Option<Arc<[script::ScriptStep]>>,
    /// Do operators of a drawn world send requests?
    pub operators: bool,
    /// Does a drawn world lose, double and delay messages at random?
    pub chance: bool,
    /// What should be observed, and when.
    pub expect: Arc<[scenario::Expectation]>,
    /// Record the story for people.
    pub story: bool,
    /// Let nodes probe one another and exchange what their screens show.
    pub builds_views: bool,
    /// What a test of the simulator breaks in it.
    pub planted_bugs: PlantedBugs,
    /// Keep every line of the transcript, not only its hash.
    pub keep_transcript: bool,
}

impl Default for SimOptions {
    fn default() -> Self {
        Self {
            hosts: None,
            faults: 12,
            recoveries: true,
            upgrades: true,
            agents: true,
            faults_ms: 24_000,
            heal_ms: 60_000,
            script: None,
            replacement_steps: None,
            operators: true,
            chance: true,
            expect: Arc::new([]),
            story: false,
            builds_views: false,
            planted_bugs: PlantedBugs::default(),
            keep_transcript: false,
        }
    }
}

/// The result of one seed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SimOutcome {
    /// The seed that draws this world again.
    pub seed: u64,
    /// How much happened.
    pub steps: u64,
    /// How long it took in true time, in milliseconds.
    pub virtual_ms: u64,
    /// The broken invariants; the run ends with the first.
    pub violations: Vec<Violation>,
    /// How often each rare event happened.
    pub counts: BTreeMap<CoverageEvent, u64>,
    /// Over every line of the transcript: equal for equal runs.
    pub transcript_hash: String,
    /// The transcript, if it was to be kept.
    pub transcript: Vec<String>,
    /// The story, if it was recorded.
    pub story: Vec<StoryLine>,
    /// Expectations that were not met.
    pub unmet: Vec<String>,
}

/// An invariant that did not hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Violation {
    /// The seed that shows it again.
    pub seed: u64,
    /// The invariant's name.
    pub invariant: String,
    /// At which step of the run.
    pub step: u64,
    /// At which true time, in milliseconds.
    pub at_ms: u64,
    /// What was seen.
    pub detail: String,
    /// The last lines of the transcript before it.
    pub last: Vec<String>,
}

/// Draws the world of a seed and runs it to its end.
pub fn run(seed: u64, options: &SimOptions) -> SimOutcome {
    SimWorld::new(seed, options).run()
}
