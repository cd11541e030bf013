//! Tests what a Compose file says about its releases.

use quorate_model::level::FeatureLevel;
use quorate_model::spec::{OnFailure, ServiceSpec, SpecDefaults, parse_service};
use quorate_model::units::Millis;

use super::{assert_has, default_options, describe, refuse, try_import};
use crate::ImportOptions;

const START_FIRST: &str = "deploy: {update_config: {order: start-first}}";
const VOLUME: &str = "volumes: ['files:/files']";

fn write_file(keys: &str) -> String {
    format!(
        "services:\n  db: {{image: db, restart: always}}\n  app: {{image: app, {keys}}}\nvolumes: {{files: }}"
    )
}

/// Returns the service `app` with these keys, and the notes.
#[track_caller]
fn import_with(keys: &str, options: &ImportOptions) -> (ServiceSpec, String) {
    let imported = try_import(&[("compose.yaml", &write_file(keys))], options).unwrap();
    let notes = describe(&imported.notes);
    (imported.services.into_iter().find(|spec| spec.name.as_str() == "shop-app").unwrap(), notes)
}

#[track_caller]
fn import_app(keys: &str) -> (ServiceSpec, String) {
    import_with(keys, &default_options())
}

fn during_upgrade() -> ImportOptions {
    ImportOptions { level: Some(FeatureLevel::V0_12), ..default_options() }
}

#[test]
fn start_first_makes_a_server_that_overlaps_even_on_a_volume() {
    let (app, _) =
        import_app(&format!("{START_FIRST}, {VOLUME}, x-quorate: {{host: shop.example, port: 80}}"));
    let update = app.update.unwrap();
    assert!(app.overlaps);
    assert_eq!((update.canary, update.healthy_for, update.on_failure), (0, Millis(0), None));
    assert_eq!(app.health.min_uptime, Some(Millis(500)));
}

#[test]
fn what_cannot_overlap_stops_first_and_says_why() {
    for (keys, why) in [
        (format!("{START_FIRST}, ports: ['80:80']"), "fixed port"),
        (format!("{START_FIRST}, x-quorate: {{address: 10.0.0.50}}"), "floating address"),
        (format!("{START_FIRST}, network_mode: host"), "host's network"),
        (format!("{START_FIRST}, restart: 'no'"), "repeat a task"),
        ("deploy: {mode: global, update_config: {order: start-first}}".to_owned(), "on each node"),
    ] {
        let (app, notes) = import_app(&keys);
        assert!(!app.starts_first, "{keys}");
        assert_has(&notes, &["stops first", why]);
    }
    let deployed = vec![import_app(START_FIRST).0.with_image_state()];
    assert!(!import_with(START_FIRST, &ImportOptions { deployed, ..default_options() }).0.starts_first);
}

#[test]
fn only_a_writer_is_held_unless_the_file_chooses() {
    for (keys, choice) in [
        (VOLUME, Some(OnFailure::Hold)),
        ("volumes: ['/mnt/a:/a']", Some(OnFailure::Hold)),
        ("volumes: ['files:/files:ro']", None),
        ("deploy: {update_config: {failure_action: pause}}", Some(OnFailure::Hold)),
        (
            "volumes: ['files:/a'], deploy: {update_config: {failure_action: rollback}}",
            Some(OnFailure::RollBack),
        ),
    ] {
        assert_eq!(import_app(keys).0.update.and_then(|update| update.on_failure), choice, "{keys}");
    }
}

#[test]
fn a_cluster_that_inspects_data_gets_only_the_choice_of_the_file() {
    let options = ImportOptions { level: Some(FeatureLevel::V0_14), ..default_options() };
    let paused = format!("{VOLUME}, deploy: {{update_config: {{failure_action: pause}}}}");
    let [default, paused] = [VOLUME, &paused].map(|keys| import_with(keys, &options).0);
    assert_eq!(
        [&default, &paused].map(|spec| spec.update.unwrap().on_failure),
        [None, Some(OnFailure::Hold)]
    );
    assert_eq!(default.instance_part(), paused.instance_part());
}

#[test]
fn a_mistake_in_update_config_drops_only_its_key() {
    let (app, notes) =
        import_app("deploy: {update_config: {order: [a], delay: 1s, monitor: 1m30s, parallelism: 2}}");
    assert_eq!(app.update.map(|update| (update.healthy_for, update.parallel)), Some((Millis(90_000), 2)));
    assert_has(&notes, &["write start-first or stop-first", "delay: dropped"]);
}

#[test]
fn update_config_changes_nothing_until_the_upgrade_is_finished() {
    let (app, notes) = import_with(&format!("{START_FIRST}, {VOLUME}"), &during_upgrade());
    assert_eq!(app, import_with(VOLUME, &during_upgrade()).0);
    assert_eq!(app.update.map(|update| (update.canary, update.healthy_for)), Some((1, Millis(1_000))));
    assert_has(&notes, &["upgrade is finished"]);
}

#[test]
fn exclusive_applies_to_every_service_that_has_no_value_of_its_own() {
    let text = write_file("x-quorate: {exclusive: true}") + "\nx-quorate: {exclusive: false}";
    let services = try_import(&[("compose.yaml", &text)], &default_options()).unwrap().services;
    let values = Vec::from_iter(services.iter().map(|spec| (spec.name.as_str(), spec.exclusive)));
    assert!(values.contains(&("shop-db", Some(false))) && values.contains(&("shop-app", Some(true))));
}

const NIGHTLY: &str =
    "x-quorate: {schedule: '0 3 * * *', time_zone: Europe/Berlin, timeout: 1h, overlap: replace, retries: 2}";

#[test]
fn a_schedule_makes_a_job_of_the_stack_even_in_an_inactive_profile() {
    let of_server = "ports: ['80:80'], restart: always, healthcheck: {test: ready}, depends_on: [db]";
    let (app, _) = import_app(&format!("{NIGHTLY}, {VOLUME}, {START_FIRST}, {of_server}, profiles: [jobs]"));
    let job = app.job.as_ref().unwrap();
    assert_eq!(job.describe_triggers(), "0 3 * * * Europe/Berlin");
    assert_eq!((job.timeout, job.replaces, job.retries), (Some(Millis(3_600_000)), true, 2));
    assert_eq!(
        Vec::from_iter(app.relations().needs.iter().map(ToString::to_string)),
        ["shop-db", "shop.stack"]
    );
    assert!(app.uses_stack_volume("files") && app.network_group().is_some());
    assert_eq!(app.find_offered_port(), None);
    assert_eq!(parse_service(&app.to_yaml(), &SpecDefaults::default()).unwrap(), app);
}

#[test]
fn a_job_without_a_stack_runs_beside_its_project() {
    let (app, _) = import_app(&format!("{NIGHTLY}, depends_on: [db]"));
    assert!(app.job.is_some() && app.relations().is_with(&"shop-db".parse().unwrap()));
}

#[test]
fn a_job_is_left_out_until_the_upgrade_is_finished() {
    let imported = try_import(&[("compose.yaml", &write_file(NIGHTLY))], &during_upgrade()).unwrap();
    assert_eq!(imported.services.len(), 1);
    assert_has(&describe(&imported.notes), &["upgrade is finished"]);
}

#[test]
fn a_wrong_schedule_and_a_wait_for_a_job_are_refused() {
    assert_has(&refuse(&write_file("x-quorate: {schedule: sometimes}")), &["line 3", "schedule"]);
    assert_has(&refuse(&format!("{NIGHTLY}\n{}", write_file(VOLUME))), &["applies to one job"]);
    let waiting = write_file(NIGHTLY).replace("restart: always", "depends_on: [app]");
    assert_has(&refuse(&waiting), &["nothing can wait for it"]);
}

#[test]
fn only_a_folder_that_was_moved_with_its_files_may_change_its_path() {
    let mount = |folder: &str| format!("services: {{app: {{image: app, volumes: ['./{folder}:/data']}}}}");
    let deployed = try_import(&[("compose.yaml", &mount("old"))], &default_options()).unwrap().services;
    let text = mount("new");
    for (names, is_on_local_node, expected) in [
        (["new/rows", "notes"], true, true),
        (["new/rows", "notes"], false, false),
        (["new/rows", "old/rows"], true, false),
        (["rows", "notes"], true, false),
    ] {
        let options = ImportOptions { deployed: deployed.clone(), is_on_local_node, ..default_options() };
        let files = [("compose.yaml", text.as_str()), (names[0], "x"), (names[1], "x")];
        let services = try_import(&files, &options).unwrap().services;
        assert_eq!(services.iter().any(|spec| spec.may_start_empty_at("/data")), expected, "{names:?}");
    }
}
