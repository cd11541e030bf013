//! Recognises a writable folder that has its data under another path than at the last deploy. The cluster compares only
//! paths, so it would refuse that deploy.

use std::path::Path;

use quorate_model::spec::{Mount, ServiceSpec, Workload};

use super::project::ComposeProject;
use super::service::ComposeService;

fn list_writable_mounts(spec: &ServiceSpec) -> Vec<&Mount> {
    let Workload::Container(container) = &spec.workload else { return Vec::new() };
    container.mounts.iter().filter(|mount| !mount.read_only).collect()
}

/// The paths in the container whose folder was moved, or is reached through another link. A copy is not among them,
/// because it cannot be told from a fresh checkout.
pub(super) fn list_continued_paths(project: &ComposeProject<'_>, service: &ComposeService) -> Vec<String> {
    let options = project.context.options;
    let host = project.context.host.filter(|_| options.is_on_local_node);
    let Some((host, deployed)) = host.zip(project.find_deployed(&service.name)) else { return Vec::new() };
    if project.find_deployed_pin().as_ref() != Some(&options.local_node) {
        return Vec::new();
    }
    let has_files = |folder: &str| {
        host.list_names(folder).is_ok_and(|names| names.iter().any(|name| !name.starts_with('.')))
    };
    let is_continued = |old: &Mount| {
        service.host_mounts.iter().any(|new| {
            new.target == old.target
                && new.source != old.source
                && new.source.starts_with('/')
                && old.source.starts_with('/')
                && (host.is_same_file(&old.source, &new.source)
                    || (host.is_missing(&old.source) && has_files(&new.source)))
        })
    };
    let (continued, others): (Vec<&Mount>, Vec<&Mount>) =
        list_writable_mounts(deployed).into_iter().partition(|old| is_continued(old));
    // The permission for a path also covers the mounts below it.
    let volumes = deployed.container_options().volumes.iter().filter_map(|volume| volume.target.as_ref());
    let guarded = Vec::from_iter(others.iter().map(|mount| &mount.target).chain(volumes));
    let paths = continued.iter().map(|mount| mount.target.clone());
    paths
        .filter(|path| !path.contains(':') && !guarded.iter().any(|it| Path::new(it).starts_with(path)))
        .collect()
}
