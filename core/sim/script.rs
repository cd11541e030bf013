//! A written world instead of a drawn one: the shape of the cluster, its services, and what happens when. Nothing else
//! goes wrong.

use serde::{Deserialize, Serialize};

use super::faults::SimFault;
use crate::command::Command;
use crate::data::MaxLoss;
use crate::settings::TimingProfile;
use crate::sim::world_setup::FenceDeviceFault;

/// A written world.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    /// Its hosts and settings.
    pub shape: ClusterShape,
    /// The services that are deployed at the beginning.
    pub services: Vec<String>,
    /// What happens, in any order.
    pub steps: Vec<ScriptStep>,
}

/// The shape of a written cluster. All hosts are alike except where a field lists some.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterShape {
    /// How many hosts.
    pub hosts: usize,
    /// Its timings.
    pub profile: TimingProfile,
    /// Do all hosts have a twin?
    pub armed: bool,
    /// Do nodes stop their instances by themselves, and does their silence count as evidence?
    pub silence_counts: bool,
    /// How the fence devices behave; `None` without any.
    pub fencing: Option<FenceDeviceFault>,
    /// What instances may lose, if the newest release founds the cluster.
    pub max_loss: MaxLoss,
    /// Hosts that vote and host nothing.
    pub witnesses: Vec<usize>,
    /// Hosts that begin with release 0.1.
    pub older: Vec<usize>,
    /// Hosts that are containers: a restart keeps their boot.
    pub containers: Vec<usize>,
    /// How fast each host's clock runs beyond true time, in parts per million; 0 where nothing is said.
    pub drift_ppm: Vec<i64>,
}

/// One step of a script.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptStep {
    /// In microseconds of true time from the beginning.
    pub at_us: u64,
    /// What happens then.
    pub deed: StepAction,
}

/// What happens in a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepAction {
    /// Something goes wrong.
    Fault(SimFault),
    /// An operator sends this request until it is answered.
    Ask(Box<Command>),
}

impl Default for ClusterShape {
    fn default() -> Self {
        Self {
            hosts: 3,
            profile: TimingProfile::Lan,
            armed: true,
            silence_counts: true,
            fencing: None,
            max_loss: MaxLoss::Nothing,
            witnesses: Vec::new(),
            older: Vec::new(),
            containers: Vec::new(),
            drift_ppm: Vec::new(),
        }
    }
}

impl Script {
    /// A world with these services on this cluster, in which nothing happens yet.
    pub fn new(shape: ClusterShape, services: &[&str]) -> Self {
        Self { shape, services: services.iter().map(ToString::to_string).collect(), steps: Vec::new() }
    }

    /// Adds a fault.
    #[must_use]
    pub fn with_fault(mut self, at_ms: u64, fault: SimFault) -> Self {
        self.steps.push(ScriptStep { at_us: at_ms * 1_000, deed: StepAction::Fault(fault) });
        self
    }

    /// Adds an operator's request.
    #[must_use]
    pub fn with_request(mut self, at_ms: u64, command: Command) -> Self {
        self.steps.push(ScriptStep { at_us: at_ms * 1_000, deed: StepAction::Ask(Box::new(command)) });
        self
    }
}
