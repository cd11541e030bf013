//! The roles and restart policies that the services of a Compose file get, and keep.

use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ServiceRole, ServiceSpec};

use super::{default_options, describe, try_import};
use crate::{ImportOptions, Imported};

const COMPLETED: &str = "depends_on: {task: {condition: service_completed_successfully}}";
const CHECK: &str = "healthcheck: {test: [CMD, ready]}";

fn try_with(task: &str, web: &str, options: &ImportOptions) -> Result<Imported, String> {
    let text = format!(
        "name: shop\nservices:\n  task: {{image: a, {task}}}\n  web: {{image: b, restart: always, {web}}}\n"
    );
    try_import(&[("compose.yaml", &text)], options)
}

fn import_after(earlier: &Imported, task: &str, web: &str) -> Imported {
    try_with(task, web, &ImportOptions { deployed: earlier.services.clone(), ..default_options() }).unwrap()
}

fn import(task: &str, web: &str) -> Imported {
    try_with(task, web, &default_options()).unwrap()
}

fn find<'a>(imported: &'a Imported, name: &str) -> &'a ServiceSpec {
    imported.services.iter().find(|spec| spec.name.as_str() == name).unwrap()
}

fn describe_task(imported: &Imported) -> String {
    let task = find(imported, "shop-task");
    format!("{} {}", task.role(), task.restart.when.name())
}

#[test]
fn a_service_is_a_server_unless_its_file_or_a_dependant_says_that_it_ends() {
    for (task, web, expected) in [
        ("", "", "server on_failure"),
        ("", "depends_on: [task]", "server always"),
        ("", COMPLETED, "step never"),
        (CHECK, COMPLETED, "step never"),
        ("restart: on-failure", "", "server on_failure"),
        ("restart: on-failure", COMPLETED, "step on_failure"),
        ("restart: 'no'", "", "step never"),
        ("restart: 'no'", "depends_on: [task]", "step never"),
        ("restart: 'no', ports: ['80']", "", "server never"),
        ("restart: 'no', x-quorate: {role: server}", "", "server never"),
        ("x-quorate: {role: step}", "", "step never"),
        ("x-quorate: {schedule: every 1h}", "", "job never"),
    ] {
        let imported = import(task, web);
        assert_eq!(describe_task(&imported), expected, "{task} | {web}");
        assert_eq!(
            find(&imported, "shop-web").relations().after.is_empty(),
            web.is_empty(),
            "{task} | {web}"
        );
    }
}

#[test]
fn a_role_that_contradicts_the_other_keys_is_refused_with_its_key() {
    for (task, web, key) in [
        ("restart: always, x-quorate: {role: step}", "", "services.task.x-quorate.role"),
        ("x-quorate: {role: worker}", "", "services.task.x-quorate.role"),
        ("x-quorate: {role: server}", COMPLETED, "services.web.depends_on.task"),
        (
            "x-quorate: {role: step}",
            "depends_on: {task: {condition: service_healthy}}",
            "services.web.depends_on.task",
        ),
    ] {
        let refusal = try_with(task, web, &default_options()).err().unwrap();
        assert!(refusal.contains(key), "{refusal}");
    }
}

#[test]
fn the_edit_of_a_dependant_replaces_no_container_and_changes_a_role_only_with_a_warning() {
    for (before, after) in [("", "depends_on: [task]"), ("depends_on: [task]", ""), (COMPLETED, "")] {
        let earlier = import("", before);
        let later = import_after(&earlier, "", after);
        assert_eq!(describe_task(&later), describe_task(&earlier), "{before} -> {after}");
    }
    let earlier = import("", "");
    let later = import_after(&earlier, "", COMPLETED);
    assert_eq!(find(&later, "shop-task").role(), ServiceRole::Step);
    assert_eq!(find(&later, "shop-task").instance_part(), find(&earlier, "shop-task").instance_part());
    assert!(later.notes.iter().any(|note| note.is_about_data), "{}", describe(&later.notes));
}

#[test]
fn the_own_restart_of_a_deployed_service_changes_its_role() {
    let server = import("restart: always", "");
    let step = import_after(&server, "restart: 'no'", "");
    assert_eq!(describe_task(&step), "step never");
    assert_eq!(describe_task(&import_after(&step, "restart: always", "")), "server always");
}

#[test]
fn a_cluster_that_can_still_go_back_gets_no_role_and_waits_for_no_server_to_end() {
    let options = ImportOptions { level: Some(FeatureLevel::V0_13), ..default_options() };
    let imported = try_with("restart: on-failure", "depends_on: [task]", &options).unwrap();
    assert_eq!(find(&imported, "shop-task").recorded_role, None);
    assert_eq!(find(&imported, "shop-web").relations().after, []);
}
