//! A service as the operator specified it: validated, and with every default filled in. `parse` reads it from YAML or
//! JSON.
//!
//! Each section of a service file has one file here, with its rows for `quorate explain`, its reader and its writer. A
//! key is accepted because it has a row. The top-level keys that belong to no section are in `service`.

mod address;
mod address_holder;
mod assets;
mod backup;
mod canonical;
mod clone_keys;
mod clone_recipe;
mod clone_rules;
mod closed_ports;
mod cluster_facts;
mod command_words;
mod container;
mod container_options;
#[cfg(test)]
mod container_tests;
mod database;
mod earlier_values;
mod field_values;
mod front;
mod front_keys;
mod health;
mod hooks;
mod image;
mod inserted_values;
mod job;
mod keeper_form;
mod keys;
mod listen;
mod machine;
mod machine_disk;
mod misplaced;
mod mounts;
mod named_ports;
mod notes;
mod one_off;
mod parse;
mod placement;
mod ports;
mod primary;
mod private_ports;
mod process;
mod project_database;
mod project_database_keys;
mod properties;
mod protection;
mod refused_key;
mod relation_rules;
mod relations;
mod resources;
mod restart;
mod role;
mod route;
mod runtime;
mod seal;
mod secrets;
mod service;
mod stack;
mod state;
mod stop;
#[cfg(test)]
mod tests;
mod unit;
mod update;
mod volumes;
mod workload;
#[cfg(test)]
mod workload_tests;
mod written_data;
#[cfg(test)]
mod written_tests;

use std::fmt;

pub use assets::{ConfigUse, OnChange, ServiceAssets};
pub use backup::{
    BACKUP_SECRET, DEFAULT_BACKUP_SCHEDULE, DataBackupPolicy, MAX_BACKUP_PAUSE, MAX_KEPT_BACKUPS,
    parse_backup_schedule, parse_repository,
};
pub use clone_recipe::{CloneRecipe, name_clone_server};
pub use clone_rules::{CloneRules, SealedNetwork};
pub use closed_ports::{ClosedAddresses, ClosedPort};
pub use cluster_facts::ClusterFacts;
pub use command_words::split_words;
pub(crate) use container_options::check_capability;
pub use container_options::{ContainerOptions, NO_NEW_PRIVILEGES, Volume};
pub use earlier_values::{OpenedSecret, SeparatedValues, ValueModel};
pub use front_keys::{extract_certificates, parse_acme_directory, parse_acme_email, parse_trusted_proxy};
pub(crate) use health::parse_header;
pub use health::{DEFAULT_MIN_UPTIME, HealthCheck, HealthPolicy, HealthProbe, HttpOptions};
pub use hooks::{Hook, HookStep, Hooks};
pub use inserted_values::{
    ContainerTexts, SPLIT_MARK, SecretValues, TELLING_CHARS, USER_PATH, WORKING_DIR_PATH, escape_references,
    has_references, may_refer_to_setting, write_reference,
};
pub use job::JobPolicy;
pub use keeper_form::{lift_into_stack, lower_to_keepers};
pub use keys::SERVICE_KEYS;
pub use listen::Listen;
pub use machine::{MACHINE_STATE_DIR, MachineOptions};
pub use mounts::{MountOptions, Relabel};
pub use named_ports::{AUTO_PORTS, NamedPorts};
pub use notes::{notes_on, notes_on_names, notes_on_networks, notes_on_unread_syntax};
pub use parse::{EXECUTORS, SpecDefaults, parse_service, parse_services};
pub use placement::{Affinity, Constraint, Placement, Spread};
pub use primary::PrimaryPolicy;
pub use refused_key::{RefusedKey, RefusedPlace};
pub use relation_rules::{RelationError, check_relations};
pub use relations::{KeeperOrder, Relations};
pub use resources::Resources;
pub use restart::{MoveAfter, RestartPolicy, RestartWhen};
pub use role::ServiceRole;
pub use route::{MAX_PAGE_BYTES, RoutePolicy};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use service::{INCOMPLETE_LABEL, RunNotes, ServiceSpec, SpecOrigin};
pub use stack::{StackSpec, StackVolume};
pub use state::{DEFAULT_STATE_DIR, MAX_PAUSE, StandbyPolicy, StatePolicy};
pub use stop::StopPolicy;
pub use update::{OnFailure, UpdatePolicy};
pub use volumes::KeeperData;
pub use workload::{
    ContainerEngine, ContainerWorkload, ExecutorKind, MachineBoot, MachineGraphics, MachineNetwork,
    MachineWorkload, Mount, PortMapping, ProcessWorkload, PullPolicy, ResourceLimits, Transport, UnitSource,
    UnitWorkload, Workload,
};

pub use crate::data::MaxLoss;
pub use crate::document::{DocumentError as SpecError, DocumentErrors as SpecErrors, KeyDoc, decode_text};
pub use crate::spec::canonical::{FieldChange, diff_services};
pub(crate) use crate::spec::field_values::PRIORITY_NAMES;
pub use crate::spec::field_values::{
    COMMIT_VARIABLE, MAX_REPLICAS, RELEASE_VARIABLE, parse_signal, signal_name,
};

/// A service's priority decides what an isolated node does with its instances, and which instances are preempted.
/// Ordered from least to most important.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Priority {
    /// Killed immediately when the lease expires.
    Low,
    /// Stopped with its grace period when the lease expires.
    Normal,
    /// Stopped with its grace period when the lease expires, after the normal instances.
    High,
    /// Keeps running without a lease, so silence is never enough evidence to start it elsewhere.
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
