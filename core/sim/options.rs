//! What a run is given, and what it returns.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;

use crate::script::{Expectation, Script, ScriptStep};
use crate::{CommandCount, CoverageEvent, Invariant, OperatorCommand, PlantedBugs, StoryLine};

/// How a world is drawn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimOptions {
    /// True for a site, which has Compose stacks and an operator who uses every command.
    pub site: bool,
    /// How many hosts; `None` draws 3 to 5 from the seed, or 1 to 3 for a site.
    pub hosts: Option<usize>,
    /// How many faults.
    pub faults: u32,
    /// True if a forced quorum or a restore may lose part of the log, and disks may be cloned or reverted.
    pub recoveries: bool,
    /// True if nodes may start with release 0.1 or 0.5, and operators may upgrade and downgrade them.
    pub upgrades: bool,
    /// True if some hosts may be agents.
    pub agents: bool,
    /// Whether the world has related services; `None` draws that from the seed.
    pub relations: Option<bool>,
    /// How long faults are injected, in milliseconds of true time.
    pub faults_ms: u64,
    /// How long the cluster may take to recover after the heal, in milliseconds of true time.
    pub heal_ms: u64,
    /// A scripted world to run instead of a drawn one.
    pub script: Option<Arc<Script>>,
    /// Steps that replace the drawn faults. The rest of the world is still drawn from the seed.
    pub replacement_steps: Option<Arc<[ScriptStep]>>,
    /// True if the operators of a drawn world send random requests.
    pub operators: bool,
    /// True if one more operator does whatever the cluster advises. Half of the sites with a high seed have one anyway.
    pub follows_advice: bool,
    /// True if a drawn world loses, duplicates and delays messages at random.
    pub chance: bool,
    /// If set, the first host founds the cluster alone, and the others ask to join from this time on.
    pub joins_at_ms: Option<u64>,
    /// What should be observed, and when.
    pub expect: Arc<[Expectation]>,
    pub story: bool,
    /// Let nodes probe one another and exchange what their screens show.
    pub builds_views: bool,
    /// The bugs and disabled rules that a test of the simulator plants.
    pub planted_bugs: PlantedBugs,
    /// Keep every line of the transcript, not only its hash.
    pub keep_transcript: bool,
}

impl Default for SimOptions {
    fn default() -> Self {
        Self {
            site: false,
            hosts: None,
            faults: 12,
            recoveries: true,
            upgrades: true,
            agents: true,
            relations: None,
            faults_ms: 24_000,
            heal_ms: 60_000,
            script: None,
            replacement_steps: None,
            operators: true,
            follows_advice: false,
            chance: true,
            joins_at_ms: None,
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
    pub steps: u64,
    /// How long it took in true time, in milliseconds.
    pub virtual_ms: u64,
    /// The broken invariants; the run ends with the first.
    pub violations: Vec<Violation>,
    pub counts: BTreeMap<CoverageEvent, u64>,
    pub commands: BTreeMap<OperatorCommand, CommandCount>,
    /// The hash of the whole transcript. Equal runs have equal hashes.
    pub transcript_hash: String,
    /// The transcript, if it was to be kept.
    pub transcript: Vec<String>,
    /// The story, if it was recorded.
    pub story: Vec<StoryLine>,
    /// Expectations that were not met.
    pub unmet: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Violation {
    /// The seed that reproduces the violation.
    pub seed: u64,
    pub invariant: Invariant,
    /// The number of the event at which the violation was found.
    pub step: u64,
    /// The true time of the violation, in milliseconds.
    pub at_ms: u64,
    pub detail: String,
    /// The last lines of the transcript, up to the violation.
    pub last: Vec<String>,
}
