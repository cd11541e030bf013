//! Tells the absolute paths that hold a project's own files from those of the host, such as a media library or
//! `/var/log`. Only the former may become volumes, since the host no longer sees what is written to a volume.

use quorate_model::spec::Workload;

use super::project::ComposeProject;
use crate::names::is_within;

/// What these folders hold belongs to the host's own programs, whatever it is called.
const HOST_FOLDERS: [&str; 13] = [
    "/boot",
    "/dev",
    "/etc",
    "/lib",
    "/proc",
    "/run",
    "/sys",
    "/tmp",
    "/usr",
    "/var/lib/docker",
    "/var/log",
    "/var/run",
    "/var/spool",
];
/// Words in the usual names of a folder with one subfolder for each container, as in `/mnt/user/appdata/plex`.
const COLLECTIONS: [&str; 3] = ["appdata", "docker", "volumes"];

fn list_words(name: &str) -> Vec<String> {
    let words = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    words.map(str::to_ascii_lowercase).collect()
}

/// True if the path is named after the project or lies in such a collection, and no other project mounts it.
pub(super) fn is_own_path(project: &ComposeProject<'_>, path: &str) -> bool {
    if !path.starts_with('/') || HOST_FOLDERS.iter().any(|folder| is_within(path, folder)) {
        return false;
    }
    let folders = Vec::from_iter(path.split('/').map(list_words));
    let name = list_words(&project.name);
    let has_name = folders.iter().any(|words| words.starts_with(&name));
    let is_collected =
        folders.iter().rev().skip(1).flatten().any(|word| COLLECTIONS.contains(&word.as_str()));
    (has_name || is_collected) && !is_mounted_elsewhere(project, path)
}

fn is_mounted_elsewhere(project: &ComposeProject<'_>, path: &str) -> bool {
    let deployed = project.context.options.deployed.iter();
    let mut others =
        deployed.filter(|spec| spec.group.as_ref().is_none_or(|group| group.as_str() != project.name));
    others.any(|spec| match &spec.workload {
        Workload::Container(container) => container.mounts.iter().any(|mount| is_within(&mount.source, path)),
        Workload::Process(_) | Workload::Unit(_) | Workload::Machine(_) => false,
    })
}
