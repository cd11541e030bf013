//! Tests that services are stored exactly as earlier releases store them.

use quorate_model::spec::{SpecDefaults, parse_service};

use super::*;
use crate::stored::Stored;

const PROCESS: &str = "spec: {command: [web]}";
const CONTAINER: &str = "executor: docker\nspec: {image: web}";

fn parse(workload: &str, keys: &str) -> ServiceSpec {
    parse_service(&format!("name: web\n{workload}\n{keys}"), &SpecDefaults::default()).unwrap()
}

/// Checks that the service is read back unchanged, and returns it as release 0.1 reads it.
fn store(spec: &ServiceSpec) -> StoredSpec<'static> {
    let bytes = postcard::to_vec(&Stored(spec)).unwrap();
    assert_eq!(postcard::from_bytes::<Stored<ServiceSpec>>(&bytes).unwrap().0, *spec);
    postcard::from_bytes(&bytes).unwrap()
}

#[test]
fn a_later_key_is_one_more_label_and_needs_its_level() {
    use FeatureLevel as Level;
    let before = "health: {http: {port: 1}}";
    let plain = parse(PROCESS, before);
    assert_eq!((store(&plain).labels.len(), required_level(&plain)), (0, Level::FIRST));
    for (keys, level, replaces_instances) in [
        ("health: {http: {port: 1, scheme: https}}", Level::V0_2, true),
        ("health: {http: {port: 1, headers: {Host: a}}}", Level::V0_2, true),
        ("health: {http: {port: 1}, host: a}", Level::V0_2, true),
        ("health: {http: {port: 1}, min_uptime: 0s}", Level::V0_2, false),
        ("health: {http: {port: 1}, on_failure: withdraw}", Level::V0_7, false),
        ("runbook: call the shop", Level::V0_2, false),
        ("group: shop", Level::V0_4, false),
        ("stop: {linger: 1s}", Level::V0_5, false),
        ("stop: {isolated_grace: 1s}", Level::V0_7, true),
        ("address: 10.0.0.50", Level::V0_7, true),
        ("before_start: [[a, b]]", Level::V0_7, true),
        ("update: {order: start-first}", Level::V0_7, false),
        ("configs: [{name: a, template: true, text: b}]", Level::V0_7, true),
        ("restart: {move_after: 2}", Level::V0_10, false),
    ] {
        let spec = parse(
            PROCESS,
            &if keys.starts_with("health") { keys.to_owned() } else { format!("{before}\n{keys}") },
        );
        assert_eq!((store(&spec).labels.len(), required_level(&spec)), (1, level), "{keys}");
        assert_eq!(spec.run_digest() != plain.run_digest(), replaces_instances, "{keys}");
        assert_eq!(!spec.has_same_instance_spec(&plain), replaces_instances, "{keys}");
    }
}

#[test]
fn jobs_containers_and_databases_are_read_back() {
    let job = parse_service(&format!("job: web\n{PROCESS}"), &SpecDefaults::default()).unwrap();
    for (spec, level) in [
        (job, FeatureLevel::V0_5),
        (parse("executor: docker\nspec: {image: web, network: group}", "group: shop"), FeatureLevel::V0_8),
        (parse("database: postgres", ""), FeatureLevel::V0_9),
    ] {
        assert_eq!((store(&spec).labels.len(), required_level(&spec)), (1, level));
    }
}

#[test]
fn shared_paths_replace_no_instance() {
    let [plain, shared] =
        ["", ", shared: [/srv]"].map(|more| parse(PROCESS, &format!("state: {{dir: data{more}}}")));
    assert_eq!((plain.run_digest(), required_level(&shared)), (shared.run_digest(), FeatureLevel::V0_9));
}

#[test]
fn a_started_spec_keeps_its_digest() {
    let spec = parse("spec: {command: [web], ports: {http: auto}}", "");
    let started = spec.with_ports(&[21]).with_variables([("A".to_owned(), "b".to_owned())]);
    assert_eq!((started.run_digest(), started.find_offered_port()), (spec.run_digest(), Some(21)));
    assert_eq!((store(&started).labels.len(), required_level(&spec)), (1, FeatureLevel::V0_7));
}

#[test]
fn a_default_that_is_written_out_replaces_nothing_and_needs_no_level() {
    for (workload, without, written) in [
        (PROCESS, "health: {tcp: {port: 1}}", "health: {tcp: {port: 1}, start_period: 2s}"),
        (CONTAINER, "stop: {grace: 5s}", "stop: {grace: 5s, signal: SIGTERM}"),
    ] {
        let [without, written] = [without, written].map(|keys| parse(workload, keys));
        assert_ne!(without, written, "they mean different things");
        assert!(without.has_same_instance_spec(&written));
        assert_eq!(without.run_digest(), written.run_digest());
        assert_eq!([&without, &written].map(required_level), [FeatureLevel::FIRST; 2]);
        assert_eq!([&without, &written].map(|spec| store(spec).labels.len()), [0, 1]);
    }
    let process = parse(PROCESS, "stop: {signal: SIGTERM}");
    assert!(store(&process).labels.is_empty(), "only an image has a signal of its own");
}

#[test]
fn a_start_period_left_out_is_stored_as_release_0_1_did() {
    let [default, set] =
        ["", ", start_period: 3s"].map(|more| parse(PROCESS, &format!("health: {{tcp: {{port: 1}}{more}}}")));
    assert_eq!(
        [&default, &set].map(|spec| store(spec).health.unwrap().start_period),
        [Millis(2_000), Millis(3_000)]
    );
    assert_eq!(default.health.check.as_ref().unwrap().start_period(), Millis(60_000));
    assert!(store(&set).labels.is_empty());
    assert!(!default.has_same_instance_spec(&set));
}

#[test]
fn a_key_of_a_release_to_come_is_refused_not_dropped() {
    let mut spec = parse(PROCESS, "");
    spec.labels.insert(EXTRAS_LABEL.to_owned(), r#"{"surge": 2}"#.to_owned());
    let bytes = postcard::to_vec(&Stored(&spec)).unwrap();
    assert!(postcard::from_bytes::<Stored<ServiceSpec>>(&bytes).is_err());
}
