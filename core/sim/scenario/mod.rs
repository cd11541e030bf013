//! Scenarios: human-readable files that describe a world, its events, and what an operator should see.
//!
//! A scenario is written by hand as a regression test, or by `shrink` for a failure that a random world found.

mod expectations;
mod parse;
mod request_text;
mod step_text;
mod write;

use std::fmt::Write;
use std::sync::Arc;

pub(super) use crate::scenario::expectations::check_expectations;
pub(super) use crate::scenario::request_text::describe_request;
pub(super) use crate::scenario::step_text::{describe_fault, node_name};
use crate::script::{ClusterShape, Expectation, Script, ScriptStep, StepAction};
use crate::{SimOptions, SimOutcome};

/// A world in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scenario {
    /// One sentence that says what the scenario shows.
    pub about: String,
    pub seed: u64,
    pub world: WorldSource,
    /// When everything is healed, in milliseconds of true time.
    pub lasts_ms: u64,
    /// The faults and requests.
    pub steps: Vec<ScriptStep>,
    pub expect: Vec<Expectation>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorldSource {
    /// The world is fully specified and has no random faults.
    Written {
        shape: ClusterShape,
        /// The names of the predefined services to deploy.
        services: Vec<String>,
    },
    /// Everything but the faults is drawn from the seed.
    Drawn {
        /// True if the seed draws a site.
        site: bool,
        /// How many faults the seed had: they are drawn, and then replaced by the steps.
        faults: u32,
        /// True if operators send random requests.
        operators: bool,
        /// True if messages are lost, duplicated and delayed at random.
        chance: bool,
        /// True if nodes are upgraded as drawn from the seed.
        upgrades: bool,
    },
}

/// When everything is healed, unless a scenario says otherwise.
pub(super) const DEFAULT_LASTS_MS: u64 = 24_000;

impl Scenario {
    /// The simulator options that run this scenario.
    pub fn to_options(&self) -> SimOptions {
        let base = SimOptions {
            faults_ms: self.lasts_ms,
            expect: self.expect.clone().into(),
            story: true,
            ..SimOptions::default()
        };
        match &self.world {
            WorldSource::Written { shape, services } => {
                let shape = shape.clone();
                let services = services.clone();
                let steps = self.steps.clone();
                SimOptions { script: Some(Arc::new(Script { shape, services, steps })), ..base }
            }
            WorldSource::Drawn { site, faults, operators, chance, upgrades } => SimOptions {
                site: *site,
                faults: *faults,
                operators: *operators,
                chance: *chance,
                upgrades: *upgrades,
                replacement_steps: Some(self.steps.clone().into()),
                ..base
            },
        }
    }

    /// Formats the story and the result of a run for a human reader.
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
    /// The step as it is written in a scenario file.
    pub(super) fn to_text(&self) -> String {
        match &self.deed {
            StepAction::Fault(fault) => describe_fault(fault).0,
            StepAction::Ask(command) => describe_request(command),
        }
    }
}
