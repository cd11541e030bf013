//! How a service is stored and sent: the fields of release 0.1, in their order, for ever. postcard writes no field
//! names, so no field may be added there; run digests, guards and logs of earlier releases depend on these bytes.
//!
//! What later releases add is kept as one more label, by a key that no user can write. A service that uses none of it
//! is stored byte for byte as release 0.1 stored it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::de::Error as _;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::health_check::{HttpOptions, STORED_START_PERIOD, is_default};
use super::{
    HealthCheck, JobPolicy, Placement, Priority, Resources, RestartPolicy, ServiceAssets, ServiceSpec,
    StopPolicy, UpdatePolicy, Workload,
};
use crate::data::MaxLoss;
use crate::ids::{GroupName, ServiceName, Token};
use crate::units::Millis;

/// Labels that people write hold no blank.
const LATER_KEYS_LABEL: &str = "later keys";

/// The fields of release 0.1.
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
    health: Cow<'a, Option<HealthCheck>>,
    stop: StopPolicy,
    restart: RestartPolicy,
    keep_on_isolation: bool,
}

/// Fields of later releases. A key that this release does not know is an error: a service that is only half understood
/// must not run.
#[derive(Serialize, Deserialize, Default, PartialEq)]
#[serde(default, deny_unknown_fields)]
struct LaterKeys<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    runbook: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    min_uptime: Option<Millis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    health_host: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    health_http: Option<Cow<'a, HttpOptions>>,
    /// The file names the start period that release 0.1 stored for every file without one. Such notes need no level:
    /// older releases carry them along unread, and do as they always did.
    #[serde(skip_serializing_if = "is_default")]
    names_start_period: bool,
    /// The same for the signal that asks a container to stop.
    #[serde(skip_serializing_if = "is_default")]
    names_sigterm: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    update: Option<UpdatePolicy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<GroupName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<Arc<JobPolicy>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    source_digest: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    assets: Cow<'a, ServiceAssets>,
    #[serde(skip_serializing_if = "Option::is_none")]
    linger: Option<Millis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_loss: Option<MaxLoss>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data_generation: Option<Token>,
}

impl<'a> LaterKeys<'a> {
    fn of_spec(spec: &'a ServiceSpec) -> Self {
        let check = spec.health.as_ref();
        Self {
            runbook: spec.runbook.as_deref().map(Cow::Borrowed),
            min_uptime: spec.min_uptime,
            health_host: check.and_then(|check| check.host.as_deref()).map(Cow::Borrowed),
            health_http: check.map(|check| &check.http).filter(|http| !is_default(*http)).map(Cow::Borrowed),
            names_start_period: check.is_some_and(|check| check.start_period == Some(STORED_START_PERIOD)),
            names_sigterm: spec.names_sigterm,
            update: spec.update,
            group: spec.group.clone(),
            job: spec.job.clone(),
            source_digest: spec.source_digest,
            assets: Cow::Borrowed(&spec.assets),
            linger: spec.linger,
            max_loss: spec.max_loss,
            data_generation: spec.data_generation,
        }
    }

    /// A check as it was stored, with what was noted beside it.
    fn complete_check(&self, stored: HealthCheck) -> HealthCheck {
        HealthCheck {
            start_period: stored.start_period.or(self.names_start_period.then_some(STORED_START_PERIOD)),
            host: self.health_host.clone().map(Cow::into_owned),
            http: self.health_http.clone().map(Cow::into_owned).unwrap_or_default(),
            ..stored
        }
    }
}

impl Serialize for ServiceSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let later = LaterKeys::of_spec(self);
        let mut labels = Cow::Borrowed(&self.labels);
        if later != LaterKeys::default() {
            let text = serde_json::to_string(&later).map_err(S::Error::custom)?;
            labels.to_mut().insert(LATER_KEYS_LABEL.to_owned(), text);
        }
        let stored = StoredSpec {
            name: Cow::Borrowed(&self.name),
            priority: self.priority,
            replicas: self.replicas,
            exclusive: self.exclusive,
            labels,
            workload: Cow::Borrowed(&self.workload),
            state_dir: Cow::Borrowed(&self.state_dir),
            resources: self.resources,
            placement: Cow::Borrowed(&self.placement),
            health: Cow::Borrowed(&self.health),
            stop: self.stop,
            restart: self.restart,
            keep_on_isolation: self.keep_on_isolation,
        };
        stored.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ServiceSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let stored = StoredSpec::deserialize(deserializer)?;
        let mut labels = stored.labels.into_owned();
        let later = labels.remove(LATER_KEYS_LABEL);
        let later: LaterKeys<'_> = match &later {
            Some(text) => serde_json::from_str(text).map_err(D::Error::custom)?,
            None => LaterKeys::default(),
        };
        Ok(Self {
            name: stored.name.into_owned(),
            priority: stored.priority,
            replicas: stored.replicas,
            exclusive: stored.exclusive,
            labels,
            workload: stored.workload.into_owned(),
            state_dir: stored.state_dir.into_owned(),
            resources: stored.resources,
            placement: stored.placement.into_owned(),
            health: stored.health.into_owned().map(|check| later.complete_check(check)),
            stop: stored.stop,
            restart: stored.restart,
            keep_on_isolation: stored.keep_on_isolation,
            min_uptime: later.min_uptime,
            names_sigterm: later.names_sigterm,
            update: later.update,
            group: later.group,
            job: later.job,
            source_digest: later.source_digest,
            assets: later.assets.into_owned(),
            linger: later.linger,
            max_loss: later.max_loss,
            data_generation: later.data_generation,
            runbook: later.runbook.map(Cow::into_owned),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::one;
    use super::*;
    use crate::level::FeatureLevel;

    #[test]
    fn a_later_key_changes_neither_the_stored_form_of_others_nor_what_runs() {
        let plain = one("name: web\nspec: {command: [web]}\nlabels: {team: shop}");
        let with = one("name: web\nspec: {command: [web]}\nlabels: {team: shop}\nrunbook: call the shop");
        assert!(plain.has_same_instance_spec(&with));
        assert_eq!(plain.run_digest(), with.run_digest());
        let bytes = postcard::to_stdvec(&with).unwrap();
        assert_eq!(postcard::from_bytes::<ServiceSpec>(&bytes).unwrap(), with);
        // A release that knows no later key reads one more label.
        let seen = postcard::from_bytes::<StoredSpec<'_>>(&bytes).unwrap();
        assert_eq!(seen.labels.len(), 2);
        let bytes = postcard::to_stdvec(&plain).unwrap();
        assert_eq!(postcard::from_bytes::<StoredSpec<'_>>(&bytes).unwrap().labels.len(), 1);
    }

    /// The labels as a release that knows no later key sees them, and what it would store.
    fn stored_labels(spec: &ServiceSpec) -> usize {
        let bytes = postcard::to_stdvec(spec).unwrap();
        assert_eq!(postcard::from_bytes::<ServiceSpec>(&bytes).unwrap(), *spec);
        postcard::from_bytes::<StoredSpec<'_>>(&bytes).unwrap().labels.len()
    }

    #[test]
    fn a_default_that_is_written_out_replaces_nothing_and_needs_no_level() {
        for (kind, without, written) in [
            (
                "spec: {command: [web]}",
                "health: {tcp: {port: 1}}",
                "health: {tcp: {port: 1}, start_period: 2s}",
            ),
            (
                "executor: docker\nspec: {image: web}",
                "stop: {grace: 5s}",
                "stop: {grace: 5s, signal: SIGTERM}",
            ),
        ] {
            let [without, written] =
                [without, written].map(|more| one(&format!("name: web\n{kind}\n{more}\n")));
            assert_ne!(without, written, "they mean different things");
            assert!(without.has_same_instance_spec(&written));
            assert_eq!(without.run_digest(), written.run_digest());
            assert_eq!([&without, &written].map(|spec| spec.required_level()), [FeatureLevel::FIRST; 2]);
            assert_eq!([&without, &written].map(stored_labels), [0, 1]);
        }
        let process = one("name: web\nspec: {command: [web]}\nstop: {signal: SIGTERM}");
        assert_eq!(stored_labels(&process), 0, "only an image has a signal of its own");
    }

    #[test]
    fn a_start_period_left_out_is_stored_as_release_0_1_did() {
        let check = |more: &str| {
            one(&format!("name: web\nspec: {{command: [web]}}\nhealth: {{tcp: {{port: 1}}{more}}}"))
        };
        let stored = |spec: &ServiceSpec| {
            let bytes = postcard::to_stdvec(spec).unwrap();
            postcard::from_bytes::<StoredSpec<'_>>(&bytes).unwrap().health.into_owned().unwrap().start_period
        };
        // `None` is written as the 2 s that release 0.1 wrote, and those are read as `None`.
        let (default, set) = (check(""), check(", start_period: 3s"));
        assert_eq!([&default, &set].map(stored), [None, Some(Millis(3_000))]);
        assert_eq!(default.health.as_ref().unwrap().start_period(), Millis(60_000));
        assert_eq!(stored_labels(&set), 0);
        assert!(!default.has_same_instance_spec(&set));
    }

    #[test]
    fn a_key_that_changes_what_a_check_asks_is_part_of_what_runs() {
        let plain = one("name: web\nspec: {command: [web]}\nhealth: {http: {port: 1}}");
        for health in [
            "{http: {port: 1, scheme: https}}",
            "{http: {port: 1, headers: {Host: a}}}",
            "{http: {port: 1}, host: a}",
        ] {
            let with = one(&format!("name: web\nspec: {{command: [web]}}\nhealth: {health}"));
            assert_eq!(with.required_level(), FeatureLevel(4));
            assert!(!plain.has_same_instance_spec(&with) && plain.run_digest() != with.run_digest());
            assert_eq!([&plain, &with].map(stored_labels), [0, 1]);
        }
        let patient = ServiceSpec { min_uptime: Some(Millis(0)), ..plain.clone() };
        assert!(plain.has_same_instance_spec(&patient) && plain.run_digest() == patient.run_digest());
        assert_eq!((patient.required_level(), stored_labels(&patient)), (FeatureLevel(4), 1));
    }

    #[test]
    fn a_key_of_a_release_to_come_is_refused_not_dropped() {
        let mut spec = one("name: web\nspec: {command: [web]}");
        spec.labels.insert(LATER_KEYS_LABEL.to_owned(), r#"{"surge": 2}"#.to_owned());
        let bytes = postcard::to_stdvec(&spec).unwrap();
        assert!(postcard::from_bytes::<ServiceSpec>(&bytes).is_err());
    }
}
