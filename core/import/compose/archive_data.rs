//! Finds a lasting place for a mounted path such as `./data` that an archive does not contain. It becomes a volume, unless
//! the project was deployed from a folder and has its data there.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::spec::{Mount, ServiceSpec, Workload};

use super::folder_volumes::{find_obstacle, is_deployed_volume, name_folder, replace_by_volumes};
use super::mounts::HostMount;
use super::project::ComposeProject;
use super::service::ComposeService;
use super::shipping::is_read_folder;
use crate::deployed::is_named_like_file;
use crate::input::ARCHIVE_ROOT;
use crate::names::is_within;

/// Git keeps an empty folder only with such a file in it.
const PLACEHOLDERS: [&str; 3] = [".gitignore", ".gitkeep", ".keep"];
const DATA_FILE_ENDINGS: [&str; 5] = [".db", ".env", ".log", ".sqlite", ".sqlite3"];

pub(super) fn place_archive_data(project: &ComposeProject<'_>, services: &mut [ComposeService]) {
    let context = project.context;
    let Some(host) = context.host.filter(|_| context.options.is_archive) else { return };
    let mounts = Vec::from_iter(services.iter().flat_map(|service| &service.host_mounts));
    let root = &context.find_start_folder();
    let mut volumes: BTreeMap<String, String> = BTreeMap::new();
    let mut kept = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for mount in mounts.iter().filter(|mount| is_within(&mount.source, ARCHIVE_ROOT)) {
        let path = &mount.source;
        let (shown, name) = name_folder(root, path);
        let is_volume = is_deployed_volume(project, &name);
        let is_empty = host
            .list_names(path)
            .is_ok_and(|names| names.iter().all(|name| PLACEHOLDERS.contains(&name.as_str())));
        if !(is_empty || is_volume) || !seen.insert(path) {
            continue;
        }
        if !is_volume && let Some(folder) = find_deployed_source(project, services, path) {
            let message =
                "not in the archive, so these paths of the host stay in use and must not be removed";
            context.warn_about_data(&mount.origin, message, Some(&folder));
            kept.insert(path.clone(), folder);
            continue;
        }
        let is_written = mounts.iter().any(|other| other.source == *path && may_be_written(other));
        let is_file =
            is_named_like_file(path) || DATA_FILE_ENDINGS.iter().any(|ending| path.ends_with(*ending));
        if !is_volume && (is_file || !is_written) {
            continue;
        }
        let is_taken = context.origins.borrow().volumes.contains_key(&name)
            || volumes.values().any(|other| *other == name);
        let taken = is_taken.then_some("another volume has the name that it would get");
        if let Some(why) = taken.or_else(|| find_obstacle(root, mount, services)) {
            context.refuse(
                &mount.origin,
                format!("{shown} cannot become a volume, because {why}"),
                "use a named volume",
            );
        }
        context.note_about(
            &mount.origin,
            "kept as volumes of the project, which get no files from the archive",
            &shown,
        );
        volumes.insert(path.clone(), name);
    }
    for mount in services.iter_mut().flat_map(|service| &mut service.host_mounts) {
        if let Some(folder) = kept.get(&mount.source) {
            mount.source.clone_from(folder);
        }
        mount.is_relative = is_within(&mount.source, ARCHIVE_ROOT);
    }
    replace_by_volumes(services, &volumes);
    context.missing_folders.borrow_mut().clear();
    context.kept_folders.replace(kept);
}

fn may_be_written(mount: &HostMount) -> bool {
    mount.is_declared_writable || (!mount.read_only && !is_read_folder(&mount.target))
}

fn list_mounts(spec: &ServiceSpec) -> &[Mount] {
    match &spec.workload {
        Workload::Container(container) => &container.mounts,
        Workload::Process(_) | Workload::Unit(_) | Workload::Machine(_) => &[],
    }
}

/// The path of the host that an earlier deploy has mounted for this path of the archive.
fn find_deployed_source(
    project: &ComposeProject<'_>,
    services: &[ComposeService],
    path: &str,
) -> Option<String> {
    let below = project.context.find_archive_ending(path)?;
    let is_candidate = |old: &&Mount| old.source.starts_with('/') && old.source.ends_with(below);
    for service in services {
        let deployed = project.find_deployed(&service.name).map(list_mounts).unwrap_or_default();
        for mount in service.host_mounts.iter().filter(|mount| mount.source == path) {
            if let Some(old) = deployed.iter().filter(is_candidate).find(|old| old.target == mount.target) {
                return Some(old.source.clone());
            }
        }
    }
    // The service or its target was renamed. `/srv/shop/db/data` does not stand for `./data` while `./db/data` is mounted.
    let is_claimed = |old: &Mount| {
        let mut others = services.iter().flat_map(|service| &service.host_mounts);
        others.any(|other| {
            let ending = project.context.find_archive_ending(&other.source).unwrap_or(&other.source);
            other.source == old.source || (ending.len() > below.len() && old.source.ends_with(ending))
        })
    };
    let mut candidates = project.list_deployed().flat_map(list_mounts).filter(is_candidate);
    candidates.find(|old| !is_claimed(old)).map(|old| old.source.clone())
}
