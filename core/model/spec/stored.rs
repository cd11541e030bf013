//! How a service is stored and sent. postcard writes no field names, so the stored form has the fields of release 0.1,
//! in their order, for ever. Run digests, guards and the logs of earlier releases depend on these bytes.
//!
//! The keys of later releases ([`SpecExtras`]) are stored as JSON in one more label. A service that uses none of them is
//! stored byte for byte as release 0.1 stored it.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{
    HealthCheck, Placement, Priority, Resources, RestartPolicy, ServiceSpec, SpecExtras, StopPolicy, Workload,
};
use crate::ids::ServiceName;

/// The key of a user's label cannot contain a space.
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

impl Serialize for ServiceSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let extras = self.extras.with_check(self.health.as_ref());
        let mut labels = Cow::Borrowed(&self.labels);
        if extras != SpecExtras::default() {
            let text = serde_json::to_string(&extras).map_err(S::Error::custom)?;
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
        let extras = labels.remove(LATER_KEYS_LABEL).map(|text| serde_json::from_str(&text));
        let mut extras: SpecExtras = extras.transpose().map_err(D::Error::custom)?.unwrap_or_default();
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
            health: stored.health.into_owned().map(|check| extras.move_into_check(check)),
            stop: stored.stop,
            restart: stored.restart,
            keep_on_isolation: stored.keep_on_isolation,
            extras,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::one;
    use super::*;
    use crate::level::FeatureLevel;
    use crate::units::Millis;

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
        let default = check("");
        let set = check(", start_period: 3s");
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
            assert_eq!(with.required_level(), FeatureLevel::RUN_ENDS);
            assert!(!plain.has_same_instance_spec(&with) && plain.run_digest() != with.run_digest());
            assert_eq!([&plain, &with].map(stored_labels), [0, 1]);
        }
        let mut patient = plain.clone();
        patient.extras.min_uptime = Some(Millis(0));
        assert!(plain.has_same_instance_spec(&patient) && plain.run_digest() == patient.run_digest());
        assert_eq!((patient.required_level(), stored_labels(&patient)), (FeatureLevel::RUN_ENDS, 1));
    }

    #[test]
    fn a_key_of_a_release_to_come_is_refused_not_dropped() {
        let mut spec = one("name: web\nspec: {command: [web]}");
        spec.labels.insert(LATER_KEYS_LABEL.to_owned(), r#"{"surge": 2}"#.to_owned());
        let bytes = postcard::to_stdvec(&spec).unwrap();
        assert!(postcard::from_bytes::<ServiceSpec>(&bytes).is_err());
    }
}
