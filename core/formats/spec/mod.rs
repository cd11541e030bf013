//! How a service is stored and sent: with the fields of release 0.1, and with all later keys ([`SpecExtras`]) in one more
//! label. A service that uses none of those is stored byte for byte as release 0.1 stored it.

mod digest;
mod extras;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeMap;

pub use digest::RunDigest;
pub use extras::{EXTRA_LEVELS, SpecExtras};
use quorate_model::ids::ServiceName;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{
    ConfigUse, HealthCheck, HealthProbe, Placement, Priority, Resources, RestartWhen, ServiceSpec, Workload,
};
use quorate_model::units::Millis;
use serde::de::Error as _;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::is_default;
use crate::stored::HasStoredForm;

/// The label that holds the [`SpecExtras`]. The key of a user's label cannot contain a space.
pub const EXTRAS_LABEL: &str = "later keys";
/// The name under which serde reads a service.
pub const STORED_SPEC_NAME: &str = "StoredSpec";
/// What is stored for a file that names no start period. If a file names this very value, an extra key says so.
const OMITTED_START_PERIOD: Millis = Millis(2_000);

#[derive(Serialize, Deserialize)]
struct StoredSpec<'a> {
    name: Cow<'a, ServiceName>,
    priority: Priority,
    replicas: u32,
    exclusive: Option<bool>,
    labels: Cow<'a, BTreeMap<String, String>>,
    workload: Cow<'a, Workload>,
    state_dir: Cow<'a, Option<String>>,
    resources: Resources,
    placement: Cow<'a, Placement>,
    health: Option<StoredCheck<'a>>,
    stop: StoredStop,
    restart: StoredRestart,
    keep_on_isolation: bool,
}

#[derive(Serialize, Deserialize)]
struct StoredCheck<'a> {
    probe: Cow<'a, HealthProbe>,
    interval: Millis,
    timeout: Millis,
    failures: u32,
    successes: u32,
    start_period: Millis,
}

#[derive(Serialize, Deserialize)]
struct StoredStop {
    signal: i32,
    grace: Millis,
}

#[derive(Serialize, Deserialize)]
struct StoredRestart {
    when: RestartWhen,
    backoff_min: Millis,
    backoff_max: Millis,
}

impl<'a> StoredCheck<'a> {
    fn write(check: &'a HealthCheck, extras: &mut SpecExtras) -> Self {
        extras.health_host.clone_from(&check.host);
        extras.health_http.clone_from(&check.http);
        extras.names_start_period = check.start_period == Some(OMITTED_START_PERIOD);
        Self {
            probe: Cow::Borrowed(&check.probe),
            interval: check.interval,
            timeout: check.timeout,
            failures: check.failures,
            successes: check.successes,
            start_period: check.start_period.unwrap_or(OMITTED_START_PERIOD),
        }
    }

    fn read(self, extras: &SpecExtras) -> HealthCheck {
        let is_named = extras.names_start_period || self.start_period != OMITTED_START_PERIOD;
        HealthCheck {
            probe: self.probe.into_owned(),
            interval: self.interval,
            timeout: self.timeout,
            failures: self.failures,
            successes: self.successes,
            start_period: is_named.then_some(self.start_period),
            host: extras.health_host.clone(),
            http: extras.health_http.clone(),
        }
    }
}

impl HasStoredForm for ServiceSpec {
    fn write_form<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut extras = SpecExtras::copy_from(self);
        let health = self.health.check.as_ref().map(|check| StoredCheck::write(check, &mut extras));
        let mut labels = Cow::Borrowed(&self.labels);
        if !is_default(&extras) {
            let text = serde_json::to_string(&extras).map_err(S::Error::custom)?;
            labels.to_mut().insert(EXTRAS_LABEL.to_owned(), text);
        }
        let stored = StoredSpec {
            name: Cow::Borrowed(&self.name),
            priority: self.priority,
            replicas: self.replicas,
            exclusive: self.exclusive,
            labels,
            workload: Cow::Borrowed(&self.workload),
            state_dir: Cow::Borrowed(&self.state.dir),
            resources: self.resources,
            placement: Cow::Borrowed(&self.placement),
            health,
            stop: StoredStop { signal: self.stop.signal, grace: self.stop.grace },
            restart: StoredRestart {
                when: self.restart.when,
                backoff_min: self.restart.backoff_min,
                backoff_max: self.restart.backoff_max,
            },
            keep_on_isolation: self.keep_on_isolation,
        };
        stored.serialize(serializer)
    }

    fn read_form<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        StoredSpec::deserialize(deserializer)?.read().map_err(D::Error::custom)
    }
}

impl StoredSpec<'_> {
    fn read(self) -> serde_json::Result<ServiceSpec> {
        let mut spec = ServiceSpec::new(self.name.into_owned(), self.workload.into_owned());
        spec.labels = self.labels.into_owned();
        let extras: SpecExtras = match spec.labels.remove(EXTRAS_LABEL) {
            Some(text) => serde_json::from_str(&text)?,
            None => SpecExtras::default(),
        };
        spec.priority = self.priority;
        spec.replicas = self.replicas;
        spec.exclusive = self.exclusive;
        spec.state.dir = self.state_dir.into_owned();
        spec.resources = self.resources;
        spec.placement = self.placement.into_owned();
        spec.health.check = self.health.map(|check| check.read(&extras));
        spec.stop.signal = self.stop.signal;
        spec.stop.grace = self.stop.grace;
        spec.restart.when = self.restart.when;
        spec.restart.backoff_min = self.restart.backoff_min;
        spec.restart.backoff_max = self.restart.backoff_max;
        spec.keep_on_isolation = self.keep_on_isolation;
        extras.move_into(&mut spec);
        Ok(spec)
    }
}

/// The feature level that a cluster needs for the keys that a service uses.
pub fn required_level(spec: &ServiceSpec) -> FeatureLevel {
    let has_check_keys =
        spec.health.check.as_ref().is_some_and(|check| check.host.is_some() || !is_default(&check.http));
    let uses = [
        (spec.primary.as_ref().is_some_and(|policy| policy.is_sync_auto), FeatureLevel::V0_13),
        (spec.route.has_keys_of_0_14(), FeatureLevel::V0_14),
        (spec.front.as_ref().is_some_and(|front| !front.trusted_proxies.is_empty()), FeatureLevel::V0_14),
        (spec.has_inserted_values(), FeatureLevel::V0_14),
        (spec.has_ports_to_resolve(), FeatureLevel::V0_7),
        (!spec.assets.configs.iter().all(ConfigUse::is_plain), FeatureLevel::V0_7),
        (
            spec.assets.configs.iter().any(|config| config.is_executable || config.is_folder),
            FeatureLevel::V0_11,
        ),
        (
            spec.state.backup.as_ref().is_some_and(|policy| {
                policy.read_only
                    || policy.own_pause.is_some()
                    || !is_default(&policy.calendar)
                    || !policy.exclude.is_empty()
            }),
            FeatureLevel::V0_12,
        ),
        (
            matches!(spec.state.capture(), Some((_, Some(_)))) && spec.find_snapshot_volume().is_some(),
            FeatureLevel::V0_12,
        ),
        (spec.list_attach_secrets().next().is_some(), FeatureLevel::V0_12),
        (spec.stack_owner().is_some(), FeatureLevel::V0_12),
        (spec.stack_owner().is_some() && spec.job.is_some(), FeatureLevel::V0_13),
        (spec.state.backup.as_ref().is_some_and(|policy| !policy.names_repository()), FeatureLevel::V0_13),
        (
            spec.stack
                .as_ref()
                .is_some_and(|stack| !stack.folders.is_empty() || !stack.excluded_paths.is_empty()),
            FeatureLevel::V0_13,
        ),
        (
            spec.stack.iter().flat_map(|stack| &stack.folders).any(|folder| folder.is_only_read),
            FeatureLevel::V0_14,
        ),
        (spec.keeps_machine_disk(), FeatureLevel::V0_12),
        (spec.listen.is_some() && spec.binds_own_ports(), FeatureLevel::V0_13),
        (spec.database.is_some() && spec.state.backup.is_some(), FeatureLevel::V0_13),
        (has_check_keys, FeatureLevel::V0_2),
        (spec.container_options().has_start_options(), FeatureLevel::V0_11),
        (!is_default(&spec.relations().starts), FeatureLevel::V0_11),
        (spec.container_options().host_pids, FeatureLevel::V0_11),
        (!spec.container_options().propagation.is_empty(), FeatureLevel::V0_11),
        (spec.required_plugins().next().is_some(), FeatureLevel::V0_4),
    ];
    let levels = uses.into_iter().filter_map(|(is_used, level)| is_used.then_some(level));
    levels.chain(SpecExtras::list_used_levels(spec)).max().unwrap_or(FeatureLevel::FIRST)
}
