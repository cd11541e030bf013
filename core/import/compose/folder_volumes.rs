//! Turns the folders of a project that containers write to, such as `./data` or `/srv/shop/db`, into volumes.
//!
//! A deploy copies such a folder only once, so the folder is outdated from the first start. A folder that is deployed as a
//! volume therefore stays one, whether or not a later deploy asks for that.

use std::collections::{BTreeMap, BTreeSet};

use super::mounts::HostMount;
use super::own_paths::is_own_path;
use super::project::ComposeProject;
use super::service::ComposeService;
use super::shipping::is_read_folder;
use super::volumes::VolumeUse;
use crate::input::ARCHIVE_ROOT;
use crate::names::{is_within, make_name, parent_folder, shorten_name};
use crate::origins::VolumeSource;

pub(super) fn convert_folders(project: &ComposeProject<'_>, services: &mut [ComposeService]) {
    let absolute = adopt_absolute_paths(project, services);
    let names = choose_folders(project, services, &absolute);
    replace_by_volumes(services, &names);
}

/// Replaces the mounts of these paths by the volumes that are named for them.
pub(super) fn replace_by_volumes(services: &mut [ComposeService], names: &BTreeMap<String, String>) {
    for service in services {
        for mount in std::mem::take(&mut service.host_mounts) {
            let Some(name) = names.get(&mount.source) else {
                service.host_mounts.push(mount);
                continue;
            };
            service.volumes.push(VolumeUse {
                name: name.clone(),
                target: mount.target,
                read_only: mount.read_only,
                // A mounted folder hides what the image has there.
                no_copy: true,
                is_anonymous: false,
                was: None,
                may_start_empty: false,
                origin: mount.origin,
            });
        }
    }
}

/// Marks the absolute paths that are to be treated like paths beside the file, and returns them.
fn adopt_absolute_paths(project: &ComposeProject<'_>, services: &mut [ComposeService]) -> BTreeSet<String> {
    let context = project.context;
    let mut adopted = BTreeSet::new();
    let Some(root) = context.host.map(|_| context.find_start_folder()) else { return adopted };
    let mounts = services.iter_mut().flat_map(|service| &mut service.host_mounts);
    let mounts = Vec::from_iter(mounts.filter(|mount| !mount.is_relative && mount.source.starts_with('/')));
    let is_deployed = |path: &str| is_deployed_volume(project, &name_absolute_folder(path));
    // With --any-node, an absolute path is storage that the nodes share.
    let is_asked = (project.extension.wants_folders_as_volumes() || context.options.folders_as_volumes)
        && !context.options.allows_any_node;
    // An archive must not have a folder of the host copied into a volume.
    let is_wanted =
        !context.options.is_archive && (is_asked || mounts.iter().any(|mount| is_deployed(&mount.source)));
    for mount in mounts {
        // The absolute path of a deployed `./data` asks for the folder itself, in place of its volume.
        let is_reverted = is_deployed_volume(project, &name_folder(&root, &mount.source).1);
        if is_deployed(&mount.source) || (is_wanted && !is_reverted && is_own_path(project, &mount.source)) {
            mount.is_relative = true;
            adopted.insert(mount.source.clone());
        }
    }
    adopted
}

fn name_absolute_folder(path: &str) -> String {
    shorten_name(make_name(&format!("path{path}")))
}

/// Returns the name of the volume for each path that becomes one.
fn choose_folders(
    project: &ComposeProject<'_>,
    services: &[ComposeService],
    absolute: &BTreeSet<String>,
) -> BTreeMap<String, String> {
    let context = project.context;
    let mut names = BTreeMap::new();
    let Some(host) = context.host else { return names };
    let root = context.find_start_folder();
    let is_asked = project.extension.wants_folders_as_volumes() || context.options.folders_as_volumes;
    let mut seen = BTreeSet::new();
    for mount in services.iter().flat_map(|service| &service.host_mounts) {
        let path = &mount.source;
        let may_be_written =
            mount.is_declared_writable || (!mount.read_only && !is_read_folder(&mount.target));
        if !mount.is_relative || is_within(path, ARCHIVE_ROOT) {
            continue;
        }
        let (shown, name) = if absolute.contains(path) {
            (path.clone(), name_absolute_folder(path))
        } else {
            name_folder(&root, path)
        };
        let is_deployed = is_deployed_volume(project, &name);
        if !(may_be_written || is_deployed) || !seen.insert(path) {
            continue;
        }
        let source = VolumeSource::Folder(path.clone());
        let is_taken =
            *context.origins.borrow_mut().volumes.entry(name.clone()).or_insert(source.clone()) != source;
        if !is_asked && !is_deployed {
            continue;
        }
        let is_file = !host.is_missing(path) && matches!(host.pack_folder(path), Ok(None));
        if is_file {
            continue;
        }
        let taken = is_taken.then_some("another volume has the name that it would get");
        match taken.or_else(|| find_obstacle(&root, mount, services)) {
            // A declared volume that has this name is no reason to refuse.
            Some(why) if is_deployed && !is_taken => context.refuse(
                &mount.origin,
                format!("{shown} is deployed as a volume and the folder is outdated, but it cannot stay a volume, because {why}"),
                if absolute.contains(path) { "undo that change" } else { "undo that change, or write the folder's absolute path to use the folder anyway" },
            ),
            Some(why) => context.warn_about_data(&mount.origin, format!("stays a folder of this host, because {why}"), Some(&shown)),
            None => {
                let message = match is_asked {
                    true => "kept as volumes, so the folders are copied once and then no longer used",
                    false => "still kept as volumes, as they are deployed; the folders are outdated and not used",
                };
                context.warn_about_data(&mount.origin, message, Some(&shown));
                context.missing_folders.borrow_mut().remove(path);
                names.insert(path.clone(), name);
            }
        }
    }
    names
}

/// Returns the path as seen from the project's folder, and its volume's name. Neither depends on where the project lies.
pub(super) fn name_folder(root: &str, path: &str) -> (String, String) {
    let mut common = root;
    let mut ups = 0;
    while !is_within(path, common) {
        common = parent_folder(common);
        ups += 1;
    }
    let below = path.strip_prefix(common).unwrap_or(path).trim_start_matches('/');
    let start = if ups == 0 { "./".to_owned() } else { "../".repeat(ups) };
    (format!("{start}{below}"), make_name(&format!("folder-{}{below}", "up-".repeat(ups))))
}

pub(super) fn is_deployed_volume(project: &ComposeProject<'_>, name: &str) -> bool {
    let deployed = project.context.options.deployed.iter();
    let own = deployed.filter(|spec| spec.group.as_ref().is_some_and(|group| group.as_str() == project.name));
    own.flat_map(|spec| &spec.container_options().volumes).any(|volume| volume.name == name)
}

/// Every mount that reaches the folder has to become the same volume, or its containers would no longer see the same files.
pub(super) fn find_obstacle(
    root: &str,
    mount: &HostMount,
    services: &[ComposeService],
) -> Option<&'static str> {
    let path = &mount.source;
    if is_within(root, path) {
        return Some("it holds the project itself");
    }
    for service in services {
        for other in &service.host_mounts {
            // A mount of the whole host, as monitoring has it, is not there for this folder.
            let is_above = other.is_relative && is_within(path, &other.source);
            if other.source != *path && (is_above || is_within(&other.source, path)) {
                return Some("one mounted path lies inside another");
            }
            if other.source == *path && service.replicas.is_none() {
                return Some("a global service mounts it");
            }
        }
    }
    None
}
