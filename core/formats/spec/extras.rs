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
    runbook: Option<String> = runbook, V0_2;
    min_uptime: Option<Millis> = health.min_uptime, V0_2;
    // These three belong to a health check, which a service may lack. `StoredCheck` converts them.
    health_host: Option<String>;
    health_http: spec::HttpOptions;
    names_start_period: bool;
    // Earlier releases keep the label without reading this key, and send the same signal as they always did.
    names_sigterm: bool = stop.names_sigterm, FIRST;
    update: Option<spec::UpdatePolicy> = update, V0_4;
    group: Option<GroupName> = group, V0_4;
    job: Option<Arc<spec::JobPolicy>> = job, V0_5;
    source_digest: Option<u64> = run.source_digest, FIRST;
    assets: spec::ServiceAssets = assets, V0_5;
    linger: Option<Millis> = stop.linger, V0_5;
    max_loss: Option<spec::MaxLoss> = state.max_loss, V0_6;
    data_generation: Option<Token> = run.data_generation, V0_6;
    restricted: bool = origin.restricted, V0_6;
    addresses: Vec<FloatingAddress> = addresses, V0_7;
    address_of: Option<ServiceName> = origin.address_of, V0_7;
    isolated_grace: Option<Millis> = stop.isolated_grace, V0_7;
    relations: spec::Relations = relations, V0_7;
    ports: spec::NamedPorts = ports, V0_7;
    withdraws: bool = health.withdraws, V0_7;
    starts_first: bool = starts_first, V0_7;
    hooks: spec::Hooks = hooks, V0_7;
    hook_step: Option<Box<spec::HookStep>> = run.hook_step, V0_7;
    container: Option<Arc<spec::ContainerOptions>> = container, V0_8;
    primary: Option<Box<spec::PrimaryPolicy>> = primary, V0_8;
    standby: Option<spec::StandbyPolicy> = state.standby, V0_8;
    shared_paths: Vec<String> = state.shared_paths, V0_9;
    database: Option<Box<DatabaseSpec>> = database, V0_9;
    move_after: Option<spec::MoveAfter> = restart.move_after, V0_10;
    state_from_image: bool = state.from_image, V0_11;
    keeper_data: Option<spec::KeeperData> = run.keeper_data, V0_11;
    image_pin: Option<Arc<quorate_model::image::ImagePin>> = image_pin, V0_11;
    certificate_port: Option<String> = health.certificate_port, V0_11;
    backup: Option<Box<spec::DataBackupPolicy>> = state.backup, V0_11;
    patience: Option<Millis> = patience, V0_12;
    listen: Option<spec::Listen> = listen, V0_12;
    stack: Option<Arc<spec::StackSpec>> = stack, V0_12;
    volume_ledger: Option<Box<quorate_model::stack_volumes::VolumeLedger>> = run.volume_ledger, V0_12;
    machine: Option<Box<spec::MachineOptions>> = machine, V0_12;
    overlaps: bool = overlaps, V0_13;
    declines_backup: bool = state.declines_backup, V0_13;
    front: Option<Box<quorate_model::front::FrontSpec>> = front, V0_13;
    route: spec::RoutePolicy = route, V0_13;
    one_off_of: Option<ServiceName> = origin.one_off_of, V0_13;
    role: Option<spec::ServiceRole> = recorded_role, V0_14;
    project_database: Option<Box<quorate_model::project_database::ProjectDatabase>> = project_database, V0_14;
    before_release: quorate_model::project_database::BeforeRelease = before_release, V0_14;
    uses_database: Option<GroupName> = uses_database, V0_14;
    clone_rules: Option<Box<spec::CloneRules>> = clone_rules, V0_14;
    clone_of: Option<GroupName> = origin.clone_of, V0_14;
    seal: Option<spec::SealedNetwork> = run.seal, V0_14;
}
