//! Asks the engine to label mounted files for SELinux.
//!
//! A confined container may not use a folder of the host that has the host's own label. Both engines relabel only what a
//! request lists under `Binds` with `z` or `Z`; `Mounts` has no such option.

use bollard::models::{HostConfig, Mount};
use quorate_model::spec::{Relabel, ServiceSpec, Workload};

use crate::container::create_request::non_empty_list;

/// Returns the host configuration with these mounts. Those that need a label become binds.
pub(super) fn label_mounts(
    mounts: Vec<Mount>,
    spec: &ServiceSpec,
    has_selinux: bool,
    base: HostConfig,
) -> HostConfig {
    let mut binds = Vec::new();
    let mut plain = Vec::new();
    for mount in mounts {
        match choose_label(&mount, spec, has_selinux).and_then(|label| format_bind(&mount, label)) {
            Some(bind) => binds.push(bind),
            None => plain.push(mount),
        }
    }
    HostConfig { binds: non_empty_list(&binds), mounts: non_empty_list(&plain), ..base }
}

/// The node's own folders get the shared label, because other containers share volumes and fill them. A path that the
/// service names keeps its label unless the file asks otherwise: relabeling it could lock the host's own programs out.
fn choose_label(mount: &Mount, spec: &ServiceSpec, has_selinux: bool) -> Option<Relabel> {
    let target = mount.target.as_deref()?;
    let is_named = matches!(&spec.workload, Workload::Container(container)
        if container.mounts.iter().any(|named| named.target == target));
    // The node adds configurations and the artifact to the mounts of its copy of the spec.
    let is_asset = target.starts_with("/quorate/")
        || spec.assets.configs.iter().any(|config| config.path.as_deref() == Some(target));
    if is_named && !is_asset {
        return spec.container_options().mount_options.get(target)?.selinux;
    }
    has_selinux.then_some(Relabel::Shared)
}

/// Formats a mount as `SOURCE:TARGET:OPTIONS`, unless a path contains a colon.
pub(super) fn format_bind(mount: &Mount, label: Relabel) -> Option<String> {
    let source = mount.source.as_deref()?;
    let target = mount.target.as_deref()?;
    if source.contains(':') || target.contains(':') {
        return None;
    }
    let access = if mount.read_only == Some(true) { "ro" } else { "rw" };
    let propagation = mount.bind_options.as_ref().and_then(|options| options.propagation);
    let propagation = propagation.map(|mode| format!(",{mode}")).unwrap_or_default();
    Some(format!("{source}:{target}:{access},{}{propagation}", label.letter()))
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_service};

    use super::*;
    use crate::container::create_request::build_mount;

    /// The binds of the request, and the targets of its other mounts.
    fn request(has_selinux: bool) -> (Vec<String>, Vec<String>) {
        let text = "name: web\nexecutor: podman\nconfigs: [{name: site, path: /etc/site.conf}]\n\
                    spec: {image: web, volumes: ['data:/data'], mounts: ['/srv/a:/a', '/srv/b:/b:ro,Z']}";
        let mut spec = parse_service(text, &SpecDefaults::default()).unwrap();
        let Workload::Container(container) = &mut spec.workload else { panic!("no container") };
        let (source, target) = ("/node/config.0".to_owned(), "/etc/site.conf".to_owned());
        container.mounts.push(quorate_model::spec::Mount { source, target, read_only: true });
        let named =
            container.mounts.iter().map(|it| build_mount(it.source.clone(), &it.target, it.read_only));
        let mounts = named.chain([build_mount("/node/volumes/data".to_owned(), "/data", false)]).collect();
        let host = label_mounts(mounts, &spec, has_selinux, HostConfig::default());
        (host.binds.unwrap(), host.mounts.unwrap().into_iter().filter_map(|mount| mount.target).collect())
    }

    #[test]
    fn under_selinux_the_folders_of_the_node_are_labeled_and_those_of_the_host_only_on_request() {
        let (binds, mounts) = request(true);
        assert_eq!(
            binds,
            ["/srv/b:/b:ro,Z", "/node/config.0:/etc/site.conf:ro,z", "/node/volumes/data:/data:rw,z"]
        );
        assert_eq!(mounts, ["/a"]);
    }

    #[test]
    fn without_selinux_only_a_mount_that_asks_for_a_label_is_a_bind() {
        let (binds, mounts) = request(false);
        assert_eq!(binds, ["/srv/b:/b:ro,Z"]);
        assert_eq!(mounts, ["/a", "/etc/site.conf", "/data"]);
    }
}
