//! The folders of the host that a project's stack backs up.

use quorate_model::level::FeatureLevel;

use super::{default_options, import, try_import};
use crate::ImportOptions;

const PROJECT: &str = "
x-quorate: {backup: {repository: /backups, exclude: [./data/cache, data/tmp]}}
services:
  web:
    image: web
    volumes: ['data:/a', './data:/b', './data/inner:/c', '/srv/photos:/d', '/var/log:/e', '/run/a.sock:/f', '/srv/music:/g:ro']
  report:
    image: web
    volumes: ['./data:/b', './reports:/reports']
    x-quorate: {schedule: '@daily'}
volumes: {data: {}}
";

#[test]
fn each_writable_folder_with_data_is_listed_once_and_excluded_apart_from_the_volumes() {
    let imported = import(&[("compose.yaml", PROJECT)]);
    let owner = imported.services.iter().find(|spec| spec.stack.is_some()).unwrap();
    let stack = owner.stack.as_ref().unwrap();
    let folders =
        Vec::from_iter(stack.folders.iter().map(|folder| (folder.name.as_str(), folder.path.as_str())));
    assert_eq!(
        folders,
        [("+srv+photos", "/srv/photos"), ("data", "/srv/shop/data"), ("reports", "/srv/shop/reports")]
    );
    assert_eq!(stack.excluded_paths, ["/srv/shop/data/cache"]);
    assert_eq!(owner.state.backup.as_ref().unwrap().exclude, ["data/tmp"]);
}

#[test]
fn a_deployed_project_becomes_a_stack_for_its_folders_only_once_there_is_a_repository() {
    let files = [("compose.yaml", "services:\n  web: {image: web, volumes: ['./data:/data']}\n")];
    let at_level = |level| ImportOptions { level: Some(level), ..default_options() };
    let deployed = try_import(&files, &at_level(FeatureLevel::V0_12)).unwrap().services;
    let again = ImportOptions { deployed, ..at_level(FeatureLevel::V0_13) };
    let cases = [
        at_level(FeatureLevel::V0_13),
        again.clone(),
        ImportOptions { has_backup_repository: true, ..again },
    ];
    let are_stacks = cases.map(|options| {
        try_import(&files, &options).unwrap().services.iter().any(|spec| spec.stack.is_some())
    });
    assert_eq!(are_stacks, [true, false, true]);
}

#[test]
fn the_target_of_a_nested_mount_that_is_a_link_is_a_folder_of_its_own() {
    let project = PROJECT.replace("./data/cache", "./data/inner/cache");
    let imported = import(&[("compose.yaml", project.as_str()), ("data/inner", "-> /mnt/large")]);
    let stack = imported.services.iter().find_map(|spec| spec.stack.as_ref()).unwrap();
    assert!(stack.folders.iter().any(|folder| folder.path == "/mnt/large"));
    assert!(stack.excludes_path("/mnt/large/cache") && !stack.excludes_path("/mnt/large"));
}

#[test]
fn the_small_folders_that_a_pinned_project_only_reads_are_backed_up_unless_they_hold_its_data() {
    let mounts = "['./app/data:/a', './app:/b:ro', './conf:/c:ro', '/srv/music:/d:ro']";
    let project = format!("services:\n  web: {{image: web, volumes: {mounts}}}\n");
    let files = [("compose.yaml", project.as_str()), ("conf/site.conf", "a"), ("app/main.py", "b")];
    let list_folders = |level| {
        let imported =
            try_import(&files, &ImportOptions { level: Some(level), ..default_options() }).unwrap();
        let stack = imported.services.iter().find_map(|spec| spec.stack.as_ref()).unwrap();
        Vec::from_iter(stack.folders.iter().map(|folder| (folder.name.clone(), folder.is_only_read)))
    };
    let data = ("app+data".to_owned(), false);
    assert_eq!(list_folders(FeatureLevel::V0_14), [data.clone(), ("conf".to_owned(), true)]);
    assert_eq!(list_folders(FeatureLevel::V0_13), [data]);
}
