//! Scenarios: worlds in files that people can read, with what happens in them and what an operator should see. Written
//! by hand for a case that must stay fixed, or by `shrink` for one that random worlds found.

mod expectations;
mod parse;
mod step_text;
mod write;

use std::fmt::Write;
use std::sync::Arc;

use super::script::{ClusterShape, Script, ScriptStep, StepAction};
use super::{SimOptions, SimOutcome};
use crate::ids::SlotId;
use crate::view::NodeState;

pub(super) use crate::sim::scenario::expectations::check_expectations;
pub(super) use crate::sim::scenario::step_text::{describe_fault, describe_request, node_name};

/// A world in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scenario {
    /// What it is about, in a sentence.
    pub about: String,
    /// The seed of all that is random.
    pub seed: u64,
    /// What the world is made of.
    pub world: WorldSource,
    /// When everything is healed, in milliseconds of true time.
    pub lasts_ms: u64,
    /// What is done.
    pub steps: Vec<ScriptStep>,
    /// What should be seen.
    pub expect: Vec<Expectation>,
}

/// What a scenario's world is made of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorldSource {
    /// All of it is written; nothing goes wrong by chance.
    Written {
        /// The cluster.
        shape: ClusterShape,
        /// The services of the cast that run in it.
        services: Vec<String>,
    },
    /// Everything but the faults is drawn from the seed.
    Drawn {
        /// How many faults the seed had: they are drawn, and then replaced by the steps.
        faults: u32,
        /// Do operators send random requests?
        operators: bool,
        /// Are messages lost, doubled and delayed at random?
        chance: bool,
        /// Are nodes upgraded, as the seed draws it?
        upgrades: bool,
    },
}

/// Something that should be so at a moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expectation {
    /// In microseconds of true time.
    pub at_us: u64,
    /// What should be so.
    pub fact: ExpectedFact,
}

/// What may be expected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExpectedFact {
    /// This host leads with a quorum behind it, or nobody does.
    Leads(Option<usize>),
    /// Processes of this slot exist on these hosts and on no others.
    Runs {
        /// The slot.
        slot: SlotId,
        /// The hosts in their order; one twice if two processes run there.
        on: Vec<usize>,
    },
    /// The leader shows this node in this state.
    NodeState {
        /// The node.
        node: usize,
        /// The state.
        state: NodeState,
    },
    /// The leader's answer to `why SUBJECT` contains these words.
    WhySays {
        /// The subject.
        subject: String,
        /// The words.
        words: String,
    },
    /// The headline on this node's own screen contains these words.
    ScreenSays {
        /// The node.
        node: usize,
        /// The words.
        words: String,
    },
}

/// When everything is healed, unless a scenario says otherwise.
pub(super) const DEFAULT_LASTS_MS: u64 = 24_000;

impl Scenario {
    /// How the simulator plays it.
    pub fn to_options(&self) -> SimOptions {
        let base = SimOptions {
            faults_ms: self.lasts_ms,
            expect: self.expect.clone().into(),
            story: true,
            ..SimOptions::default()
        };
        match &self.world {
            WorldSource::Written { shape, services } => {
                let (shape, services, steps) = (shape.clone(), services.clone(), self.steps.clone());
                SimOptions { script: Some(Arc::new(Script { shape, services, steps })), ..base }
            }
            WorldSource::Drawn { faults, operators, chance, upgrades } => SimOptions {
                faults: *faults,
                operators: *operators,
                chance: *chance,
                upgrades: *upgrades,
                replacement_steps: Some(self.steps.clone().into()),
                ..base
            },
        }
    }
}

impl Scenario {
    /// The result for people: the story and how it ended.
    pub fn format_log(&self, outcome: &SimOutcome) -> String {
        let mut log = format!("# {}\n", self.about);
        for line in &outcome.story {
            let _ = writeln!(log, "{line}");
        }
        let broken = outcome
            .violations
            .iter()
            .map(|found| format!("VIOLATION of {} at {} ms: {}", found.invariant, found.at_ms, found.detail));
        let unmet = outcome.unmet.iter().map(|unmet| format!("NOT AS EXPECTED {unmet}"));
        for line in broken.chain(unmet) {
            let _ = writeln!(log, "{line}");
        }
        if outcome.violations.is_empty() && outcome.unmet.is_empty() {
            let _ = writeln!(log, "no invariant broken, all as expected");
        }
        log
    }
}

impl ScriptStep {
    /// The step as a scenario file has it.
    pub(super) fn to_text(&self) -> String {
        match &self.deed {
            StepAction::Fault(fault) => describe_fault(fault).0,
            StepAction::Ask(command) => describe_request(command),
        }
    }
}
