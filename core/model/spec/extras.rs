//! The keys of a service that were added after release 0.1, with the level that each needs and whether changing it
//! replaces instances.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::health_check::{HealthCheck, HttpOptions, STORED_START_PERIOD, is_default};
use super::{JobPolicy, ServiceAssets, UpdatePolicy};
use crate::data::MaxLoss;
use crate::ids::{GroupName, Token};
use crate::level::FeatureLevel;
use crate::units::Millis;

/// The later keys of a service. They are stored as JSON, and run digests depend on that text: add new fields at the end,
/// and leave a field out of the JSON while it has its default.
///
/// An unknown key is an error, because a service that is only half understood must not run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SpecExtras {
    /// What the operator on call should read or do first.
    #[serde(skip_serializing_if = "is_default")]
    pub runbook: Option<String>,
    /// How long an instance has to run before it counts as healthy. `None` means the node's default.
    #[serde(skip_serializing_if = "is_default")]
    pub min_uptime: Option<Millis>,
    // The next three are set only in the stored form. In memory they are part of the health check.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) health_host: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) health_http: HttpOptions,
    /// True if the file names the start period that release 0.1 stored for every file without one. This needs no level:
    /// older releases keep the label without reading it, and behave as they always did.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) names_start_period: bool,
    /// True if the file of a container names SIGTERM, which release 0.1 stored in the same way as the default.
    #[serde(skip_serializing_if = "is_default")]
    pub names_sigterm: bool,
    /// How instances are replaced. Without a policy, each is replaced as soon as the previous one is healthy.
    #[serde(skip_serializing_if = "is_default")]
    pub update: Option<UpdatePolicy>,
    /// The group that the service belongs to.
    #[serde(skip_serializing_if = "is_default")]
    pub group: Option<GroupName>,
    /// Set if the service is a job.
    #[serde(skip_serializing_if = "is_default")]
    pub job: Option<Arc<JobPolicy>>,
    /// The digest of the spec in State. Set only in a copy to which a node has added values of its own.
    #[serde(skip_serializing_if = "is_default")]
    pub source_digest: Option<u64>,
    /// The service's artifact and configurations.
    #[serde(skip_serializing_if = "is_default")]
    pub assets: ServiceAssets,
    /// The time from an instance's removal from the catalogue to its stop signal. See `ServiceSpec::linger_time`.
    #[serde(skip_serializing_if = "is_default")]
    pub linger: Option<Millis>,
    /// How much of its state folder an instance may lose. `None` means the cluster's setting.
    #[serde(skip_serializing_if = "is_default")]
    pub max_loss: Option<MaxLoss>,
    /// Set only in a start: the generation that the state folder has to carry, or the guard refuses the start.
    #[serde(skip_serializing_if = "is_default")]
    pub data_generation: Option<Token>,
    /// True if a non-admin deployed this spec, so that each node holds it to its rules for operators. No service file
    /// can set this.
    #[serde(skip_serializing_if = "is_default")]
    pub restricted: bool,
    /// The service's floating addresses. See `ServiceSpec::held_addresses`.
    #[serde(skip_serializing_if = "is_default")]
    pub addresses: Vec<crate::address::FloatingAddress>,
    /// Set in an address holder: the service whose addresses it holds. No service file can set this.
    #[serde(skip_serializing_if = "is_default")]
    pub address_of: Option<crate::ids::ServiceName>,
    /// The grace period after the lease has expired. See `ServiceSpec::isolation_grace`.
    #[serde(skip_serializing_if = "is_default")]
    pub isolated_grace: Option<Millis>,
    /// The order and the placement relative to other services.
    #[serde(skip_serializing_if = "is_default")]
    pub relations: super::Relations,
    /// The names of the service's ports.
    #[serde(skip_serializing_if = "is_default")]
    pub ports: super::NamedPorts,
    /// True if an instance that fails its health check only leaves the catalogue, and is not restarted.
    #[serde(skip_serializing_if = "is_default")]
    pub withdraws: bool,
    /// True if a rollout starts a spare instance before it stops an old one.
    #[serde(skip_serializing_if = "is_default")]
    pub starts_first: bool,
    /// The commands that run before and after the program.
    #[serde(skip_serializing_if = "is_default")]
    pub hooks: super::Hooks,
    /// Set only in a guard's record of a run, while a hook runs in place of the program.
    #[serde(skip_serializing_if = "is_default")]
    pub hook_step: Option<Box<super::HookStep>>,
    /// The later keys of a container, unless all have their defaults. See `ServiceSpec::container_options`.
    #[serde(skip_serializing_if = "is_default")]
    pub container: Option<Arc<super::ContainerOptions>>,
    /// Set if one instance is the primary, and the others are its replicas.
    #[serde(skip_serializing_if = "is_default")]
    pub primary: Option<Box<super::PrimaryPolicy>>,
    /// How standby copies of the state folder are made, if any are.
    #[serde(skip_serializing_if = "is_default")]
    pub standby: Option<super::StandbyPolicy>,
    /// `state.shared`: absolute paths that every node has, so that links to them do not keep the data from moving.
    #[serde(skip_serializing_if = "is_default")]
    pub shared_paths: Vec<String>,
    /// Set if Quorate runs the members itself, as those of a PostgreSQL or Redis.
    #[serde(skip_serializing_if = "is_default")]
    pub database: Option<Box<crate::database::DatabaseSpec>>,
    /// `restart.move_after`, if the file names it.
    #[serde(skip_serializing_if = "is_default")]
    pub move_after: Option<super::MoveAfter>,
}

impl SpecExtras {
    /// For each key: whether it is used, and the level that the cluster then needs.
    pub(super) fn levels(&self) -> impl IntoIterator<Item = (bool, FeatureLevel)> {
        // Without `..`, so that a new key does not compile until it is considered here.
        let Self {
            addresses,
            address_of,
            isolated_grace,
            relations,
            runbook,
            min_uptime,
            update,
            ports,
            withdraws,
            starts_first,
            primary,
            hooks,
            container,
            group,
            job,
            assets,
            linger,
            max_loss,
            standby,
            shared_paths,
            database,
            move_after,
            restricted,
            health_host: _,
            health_http: _,
            names_start_period: _,
            names_sigterm: _,
            hook_step: _,
            source_digest: _,
            data_generation: _,
        } = self;
        [
            (!addresses.is_empty() || address_of.is_some(), FeatureLevel::ADDRESSES),
            (isolated_grace.is_some(), FeatureLevel::ADDRESSES),
            (!relations.is_empty(), FeatureLevel::ADDRESSES),
            (runbook.is_some(), FeatureLevel::RUN_ENDS),
            (min_uptime.is_some(), FeatureLevel::RUN_ENDS),
            (update.is_some(), FeatureLevel::ROLLOUTS),
            (!is_default(ports), FeatureLevel::ADDRESSES),
            (*withdraws, FeatureLevel::ADDRESSES),
            (*starts_first, FeatureLevel::ADDRESSES),
            (primary.is_some(), FeatureLevel::PRIMARIES),
            (!is_default(hooks), FeatureLevel::ADDRESSES),
            (container.is_some(), FeatureLevel::PRIMARIES),
            (group.is_some(), FeatureLevel::ROLLOUTS),
            (job.is_some(), FeatureLevel::JOBS),
            (!assets.is_empty(), FeatureLevel::JOBS),
            (linger.is_some(), FeatureLevel::JOBS),
            (standby.is_some(), FeatureLevel::PRIMARIES),
            (!shared_paths.is_empty(), FeatureLevel::SHUTDOWNS),
            (database.is_some(), FeatureLevel::SHUTDOWNS),
            (move_after.is_some(), FeatureLevel::FAULT_MOVES),
            (max_loss.is_some(), FeatureLevel::DATA),
            (*restricted, FeatureLevel::DATA),
        ]
    }

    /// Only the keys that affect a running instance. Changing any other key replaces no instance.
    pub(super) fn instance_part(&self) -> Self {
        Self {
            addresses: self.addresses.clone(),
            isolated_grace: self.isolated_grace,
            job: self.job.clone(),
            container: self.container.clone(),
            group: self.group.clone().filter(|_| self.container.as_ref().is_some_and(|it| it.joins_group)),
            primary: self.primary.as_deref().map(super::PrimaryPolicy::instance_part),
            database: self.database.as_ref().map(|database| Box::new(database.instance_part())),
            hooks: self.hooks.clone(),
            ports: self.ports.clone(),
            source_digest: self.source_digest,
            assets: self.assets.fixed_part(),
            ..Self::default()
        }
    }

    /// Returns the stored form, which includes the later keys of the health check.
    pub(super) fn with_check(&self, check: Option<&HealthCheck>) -> Self {
        Self {
            health_host: check.and_then(|check| check.host.clone()),
            health_http: check.map(|check| check.http.clone()).unwrap_or_default(),
            names_start_period: check.is_some_and(|check| check.start_period == Some(STORED_START_PERIOD)),
            ..self.clone()
        }
    }

    /// Reverses [`Self::with_check`].
    pub(super) fn move_into_check(&mut self, stored: HealthCheck) -> HealthCheck {
        let names_start_period = std::mem::take(&mut self.names_start_period);
        HealthCheck {
            start_period: stored.start_period.or(names_start_period.then_some(STORED_START_PERIOD)),
            host: self.health_host.take(),
            http: std::mem::take(&mut self.health_http),
            ..stored
        }
    }
}
