//! What an operator asks for: a service, checked and complete, with every default filled in. `parse` reads it from YAML
//! or JSON.

mod assets;
mod canonical;
mod change_text;
mod cluster_facts;
mod container;
mod field_values;
mod health;
mod health_check;
mod image;
mod job;
mod keys;
mod machine;
mod misplaced;
mod mounts;
mod notes;
mod parse;
mod ports;
mod process;
mod runtime;
mod secrets;
mod stored;
#[cfg(test)]
mod tests;
mod unit;
mod update;
mod workload;
#[cfg(test)]
mod workload_tests;
#[cfg(test)]
mod written_tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use crate::data::MaxLoss;
use crate::ids::{GroupName, ServiceName, Token};
use crate::level::FeatureLevel;
use crate::spec::health_check::STORED_START_PERIOD;
use crate::units::{CpuMillis, MemoryMib, Millis};

pub use crate::document::{DocumentError as SpecError, DocumentErrors as SpecErrors, KeyDoc, decode_text};
pub use crate::spec::canonical::{FieldChange, diff_services};
pub(crate) use crate::spec::field_values::PRIORITY_NAMES;
pub use crate::spec::field_values::{parse_signal, signal_name};
pub use assets::{ConfigUse, OnChange, ServiceAssets};
pub use cluster_facts::ClusterFacts;
pub(crate) use health::parse_header;
pub use health_check::{DEFAULT_MIN_UPTIME, HealthCheck, HealthProbe, HttpOptions};
pub use job::JobPolicy;
pub use keys::SERVICE_KEYS;
pub use notes::{notes_on, notes_on_names, notes_on_unread_syntax};
pub use parse::{EXECUTORS, MAX_REPLICAS, SpecDefaults, parse_service, parse_services};
pub use update::{OnFailure, UpdatePolicy};
pub use workload::{
    ContainerEngine, ContainerWorkload, ExecutorKind, MachineBoot, MachineGraphics, MachineNetwork,
    MachineWorkload, Mount, PortMapping, ProcessWorkload, PullPolicy, ResourceLimits, Transport, UnitSource,
    UnitWorkload, Workload,
};

/// What an isolated node does with an instance, and which instances make room for others. Ordered from the least to the
/// most important.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Priority {
    /// Killed at once when the lease expires.
    Low,
    /// Stopped with its grace when the lease expires.
    Normal,
    /// Stopped with its grace when the lease expires, after the normal ones.
    High,
    /// Keeps running without a lease; it starts elsewhere only after other evidence than silence.
    Critical,
}

impl fmt::Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Priority::Low => "low",
            Priority::Normal => "normal",
            Priority::High => "high",
            Priority::Critical => "critical",
        })
    }
}

/// A service as wanted. Its stored form is in `stored`, where new fields have to be added too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceSpec {
    /// Its name.
    pub name: ServiceName,
    /// What a cut-off node does with it.
    pub priority: Priority,
    /// How many instances; 0 keeps the service with nothing running.
    pub replicas: u32,
    /// May each slot have at most one running instance? `None` leaves it to the first deploy:
    /// true for one replica, false for more.
    pub exclusive: Option<bool>,
    /// Free labels.
    pub labels: BTreeMap<String, String>,
    /// What runs it, and what is run.
    pub workload: Workload,
    /// The folder that a migration copies, relative to the instance's own folder.
    pub state_dir: Option<String>,
    /// What placement reserves on the node.
    pub resources: Resources,
    /// Where it may run.
    pub placement: Placement,
    /// How to tell that it works; without one, running is healthy.
    pub health: Option<HealthCheck>,
    /// How to end it.
    pub stop: StopPolicy,
    /// What follows an exit.
    pub restart: RestartPolicy,
    /// Keep running on a node without a lease? Only for services that are not exclusive.
    pub keep_on_isolation: bool,
    /// What the operator on call should read or do first.
    pub runbook: Option<String>,
    /// How long an instance has to run before it counts as healthy; `None` leaves it to the node.
    pub min_uptime: Option<Millis>,
    /// Does the file of a container name SIGTERM itself? Release 0.1 stored the default alike.
    pub names_sigterm: bool,
    /// Without one, instances are replaced one by one as soon as the last is healthy.
    pub update: Option<UpdatePolicy>,
    /// The services that it belongs with.
    pub group: Option<GroupName>,
    /// Set if it is a job.
    pub job: Option<Arc<JobPolicy>>,
    /// Set where a node has filled in what only it knows: the digest of the spec in State.
    pub source_digest: Option<u64>,
    /// Its artifact and configurations.
    pub assets: ServiceAssets,
    /// From an instance's withdrawal to its stop signal; `None` leaves it to [`Self::linger_time`].
    pub linger: Option<Millis>,
    /// What an instance may lose of its state folder; `None` leaves it to the cluster's setting.
    pub max_loss: Option<MaxLoss>,
    /// Set only in a start: the generation that the state folder has to carry, or the guard refuses the start.
    pub data_generation: Option<Token>,
}

/// Asks a process to end, unless something else is said.
const SIGTERM: i32 = 15;

impl ServiceSpec {
    /// The spec without everything that does not affect a running instance.
    fn instance_spec(&self) -> Self {
        Self {
            labels: BTreeMap::new(),
            replicas: 0,
            placement: Placement::default(),
            exclusive: None,
            runbook: None,
            min_uptime: None,
            update: None,
            group: None,
            linger: None,
            max_loss: None,
            data_generation: None,
            assets: self.assets.fixed_part(),
            // Written out or not, a default runs the same: a file of release 0.1 deployed again replaces nothing.
            names_sigterm: false,
            health: self.health.clone().map(|check| HealthCheck {
                start_period: check.start_period.filter(|period| *period != STORED_START_PERIOD),
                ..check
            }),
            ..self.clone()
        }
    }

    /// The level that a cluster needs for the keys it uses.
    pub fn required_level(&self) -> FeatureLevel {
        let asks_anew = |check: &HealthCheck| check.host.is_some() || check.http != HttpOptions::default();
        if self.max_loss.is_some() {
            FeatureLevel::DATA
        } else if self.job.is_some() || self.linger.is_some() || !self.assets.is_empty() {
            FeatureLevel(7)
        } else if self.update.is_some() || self.group.is_some() || self.required_plugins().next().is_some() {
            FeatureLevel(6)
        } else if self.runbook.is_some()
            || self.min_uptime.is_some()
            || self.health.as_ref().is_some_and(asks_anew)
        {
            FeatureLevel(4)
        } else {
            FeatureLevel::FIRST
        }
    }

    /// How long an instance serves on once it has left the catalogue. By default only where callers have another to turn to.
    pub fn linger_time(&self) -> Millis {
        let has_others = self.replicas > 1 && self.find_offered_port().is_some();
        self.linger.unwrap_or(Millis(if has_others { 1_000 } else { 0 }))
    }

    /// The port of the host that callers are sent to.
    pub fn find_offered_port(&self) -> Option<u16> {
        let is_on_host = match &self.workload {
            Workload::Container(container) => container.network.as_deref() == Some("host"),
            Workload::Machine(_) => false,
            Workload::Process(_) | Workload::Unit(_) => true,
        };
        let probed = self.health.as_ref().filter(|_| is_on_host).and_then(|check| match check.probe {
            HealthProbe::Http { port, .. } | HealthProbe::Tcp { port } | HealthProbe::Grpc { port, .. } => {
                Some(port)
            }
            HealthProbe::Exec { .. } => None,
        });
        self.workload.host_ports().first().map(|port| port.host).or(probed)
    }

    /// May the image of a container say by which signal it is asked to stop?
    pub fn takes_stop_signal_of_image(&self) -> bool {
        matches!(self.workload, Workload::Container(_)) && self.stop.signal == SIGTERM && !self.names_sigterm
    }

    /// Would an instance run the same with either spec?
    pub fn has_same_instance_spec(&self, other: &Self) -> bool {
        self.instance_spec() == other.instance_spec()
    }

    /// What a node starts, with these variables added. It is still known by the digest of this spec.
    #[must_use]
    pub fn with_variables(&self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let mut spec = Self { source_digest: Some(self.run_digest()), job: None, ..self.clone() };
        if let Some(environment) = spec.workload.environment_mut() {
            environment.extend(variables);
        }
        spec
    }

    /// Equal for specs that run the same. Nodes report this digest in place of the spec.
    pub fn run_digest(&self) -> u64 {
        if let Some(digest) = self.source_digest {
            return digest;
        }
        // Encoding plain data into memory cannot fail; 0 would match nothing else.
        postcard::to_stdvec(&self.instance_spec()).map_or(0, |bytes| xxhash_rust::xxh3::xxh3_64(&bytes))
    }
}

/// What placement reserves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Resources {
    /// Processor time.
    pub cpu: CpuMillis,
    /// Memory.
    pub memory: MemoryMib,
}

impl Resources {
    /// Both together.
    #[must_use]
    pub fn saturating_add(self, other: Self) -> Self {
        Self {
            cpu: CpuMillis(self.cpu.0.saturating_add(other.cpu.0)),
            memory: MemoryMib(self.memory.0.saturating_add(other.memory.0)),
        }
    }

    /// What is left without the other, or nothing.
    #[must_use]
    pub fn saturating_sub(self, other: Self) -> Self {
        Self {
            cpu: CpuMillis(self.cpu.0.saturating_sub(other.cpu.0)),
            memory: MemoryMib(self.memory.0.saturating_sub(other.memory.0)),
        }
    }
}

/// Where a service may run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Placement {
    /// All must hold on a node.
    pub constraints: Vec<Constraint>,
    /// Each that holds makes a node better by its weight.
    pub affinity: Vec<Affinity>,
    /// How its instances relate to one another.
    pub spread: Spread,
}

/// How instances of one service are spread over nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Spread {
    /// Rather not two on one node.
    #[default]
    Prefer,
    /// Never two on one node.
    Require,
}

/// A condition on a node: `ATTRIBUTE == VALUE` or `ATTRIBUTE != VALUE`, where the attribute is `node`,
/// or a label of the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Constraint {
    /// `node` or a node label.
    pub attribute: String,
    /// Must it be equal, or must it differ?
    pub equal: bool,
    /// The value compared with.
    pub value: String,
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.attribute, if self.equal { "==" } else { "!=" }, self.value)
    }
}

/// A preference with a weight; a negative weight is an aversion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affinity {
    /// What is preferred.
    pub constraint: Constraint,
    /// How much, from -100 to 100.
    pub weight: i32,
}

/// How to end an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopPolicy {
    /// The signal that asks, by number.
    pub signal: i32,
    /// Killed when it still runs this long after the signal.
    pub grace: Millis,
}

/// When an exit is followed by a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestartWhen {
    /// Whatever the exit.
    Always,
    /// Only after a failure.
    OnFailure,
    /// Not at all.
    Never,
}

/// What follows an exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartPolicy {
    /// Which exits.
    pub when: RestartWhen,
    /// Wait before the first restart; doubled by each further one.
    pub backoff_min: Millis,
    /// The longest wait. An instance that ran this long starts again from `backoff_min`.
    pub backoff_max: Millis,
}

impl RestartPolicy {
    /// The wait before a start that follows `restarts` earlier ones, the last run having lasted `ran`:
    /// doubled each time, from `backoff_min` again after a run of at least `backoff_max`.
    pub fn restart_delay(&self, restarts: u32, ran: Millis) -> Millis {
        let doublings = if ran >= self.backoff_max { 0 } else { restarts.min(32) };
        Millis(self.backoff_min.0.saturating_mul(1 << doublings).min(self.backoff_max.0))
    }
}

impl ServiceSpec {
    /// Does an instance go on where its node has no lease?
    pub fn may_run_without_lease(&self) -> bool {
        self.priority == Priority::Critical || self.keep_on_isolation
    }

    /// The time its stop may take after the lease expired: none for low, which is killed at once.
    pub fn isolation_grace(&self) -> Millis {
        if self.priority == Priority::Low { Millis(0) } else { self.stop.grace }
    }
}
