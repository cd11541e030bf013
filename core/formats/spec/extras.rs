//! The extension of a stored service: every key that release 0.1 lacks, as JSON in one label.

use std::sync::Arc;

use quorate_model::address::FloatingAddress;
use quorate_model::database::DatabaseSpec;
use quorate_model::ids::{GroupName, ServiceName, Token};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{self, ServiceSpec};
use quorate_model::units::Millis;
use serde::{Deserialize, Serialize};

use crate::is_default;

macro_rules! spec_extras {
    ($($name:ident: $type:ty $(= $($field:ident).+, $level:ident)?;)*) => {
        /// An unknown key is an error, because a service that is only half understood must not run.
        #[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct SpecExtras {
            $(#[serde(skip_serializing_if = "is_default")] pub(super) $name: $type,)*
        }

        /// The name of each key in the JSON, with the level of the first release that reads it.
        pub const EXTRA_LEVELS: &[(&str, FeatureLevel)] = &[$($((stringify!($name), FeatureLevel::$level),)?)*];

        impl SpecExtras {
            pub(super) fn copy_from(spec: &ServiceSpec) -> Self {
                Self { $($($name: Clone::clone(&spec.$($field).+),)?)* ..Self::default() }
            }

            pub(super) fn move_into(self, spec: &mut ServiceSpec) {
                $($(spec.$($field).+ = self.$name;)?)*
            }

            /// The levels of the keys that this service uses.
            pub(super) fn list_used_levels(spec: &ServiceSpec) -> impl Iterator<Item = FeatureLevel> {
                [$($((!is_default(&spec.$($field).+)).then_some(FeatureLevel::$level),)?)*].into_iter().flatten()
            }
        }
    };
}

// Each line has a key's name in the JSON, its type, its field in `ServiceSpec`, and the level that a cluster needs for
// it. Run digests depend on the text of the JSON, so a new key is one more line at the end.
spec_extras! {
    runbook: Option<String> = runbook, RUN_ENDS;
    min_uptime: Option<Millis> = health.min_uptime, RUN_ENDS;
    // These three belong to a health check, which a service may lack. `StoredCheck` converts them.
    health_host: Option<String>;
    health_http: spec::HttpOptions;
    names_start_period: bool;
    // Earlier releases keep the label without reading this key, and send the same signal as they always did.
    names_sigterm: bool = stop.names_sigterm, FIRST;
    update: Option<spec::UpdatePolicy> = update, ROLLOUTS;
    group: Option<GroupName> = group, ROLLOUTS;
    job: Option<Arc<spec::JobPolicy>> = job, JOBS;
    source_digest: Option<u64> = run.source_digest, FIRST;
    assets: spec::ServiceAssets = assets, JOBS;
    linger: Option<Millis> = stop.linger, JOBS;
    max_loss: Option<spec::MaxLoss> = state.max_loss, DATA;
    data_generation: Option<Token> = run.data_generation, DATA;
    restricted: bool = origin.restricted, DATA;
    addresses: Vec<FloatingAddress> = addresses, ADDRESSES;
    address_of: Option<ServiceName> = origin.address_of, ADDRESSES;
    isolated_grace: Option<Millis> = stop.isolated_grace, ADDRESSES;
    relations: spec::Relations = relations, ADDRESSES;
    ports: spec::NamedPorts = ports, ADDRESSES;
    withdraws: bool = health.withdraws, ADDRESSES;
    starts_first: bool = starts_first, ADDRESSES;
    hooks: spec::Hooks = hooks, ADDRESSES;
    hook_step: Option<Box<spec::HookStep>> = run.hook_step, ADDRESSES;
    container: Option<Arc<spec::ContainerOptions>> = container, PRIMARIES;
    primary: Option<Box<spec::PrimaryPolicy>> = primary, PRIMARIES;
    standby: Option<spec::StandbyPolicy> = state.standby, PRIMARIES;
    shared_paths: Vec<String> = state.shared_paths, SHUTDOWNS;
    database: Option<Box<DatabaseSpec>> = database, SHUTDOWNS;
    move_after: Option<spec::MoveAfter> = restart.move_after, FAULT_MOVES;
    state_from_image: bool = state.from_image, STACKS;
    keeper_data: Option<spec::KeeperData> = run.keeper_data, STACKS;
    image_pin: Option<Arc<quorate_model::image::ImagePin>> = image_pin, STACKS;
    certificate_port: Option<String> = health.certificate_port, STACKS;
    backup: Option<Box<spec::DataBackupPolicy>> = state.backup, STACKS;
    patience: Option<Millis> = patience, PATIENCE;
    listen: Option<spec::Listen> = listen, PATIENCE;
    stack: Option<Arc<spec::StackSpec>> = stack, PATIENCE;
    volume_ledger: Option<Box<quorate_model::stack_volumes::VolumeLedger>> = run.volume_ledger, PATIENCE;
    machine: Option<Box<spec::MachineOptions>> = machine, PATIENCE;
}
