//! Finds the services whose code can reach the host. Keeping their keys is not enough, so their code has to stay too.

use quorate_model::spec::{Mount, NO_NEW_PRIVILEGES, ServiceSpec, Workload};

use crate::names::is_within;

/// The places of applications' data, each with the fewest parts that a mounted path there needs.
const DATA_FOLDERS: [(&str, usize); 8] = [
    ("/data", 2),
    ("/home", 3),
    ("/media", 2),
    ("/mnt", 2),
    ("/opt", 3),
    ("/root", 3),
    ("/srv", 2),
    ("/var/www", 3),
];
const PUBLIC_PATHS: [&str; 4] = ["/etc/localtime", "/etc/ssl/certs", "/etc/timezone", "/usr/share/zoneinfo"];
/// These act only inside the container.
const HARMLESS_CAPABILITIES: &str =
    "CHOWN DAC_OVERRIDE FOWNER FSETID IPC_LOCK KILL NET_BIND_SERVICE SETGID SETPCAP SETUID SYS_CHROOT";

pub(super) fn list_mounts(spec: &ServiceSpec) -> &[Mount] {
    match &spec.workload {
        Workload::Container(container) => &container.mounts,
        Workload::Process(_) | Workload::Unit(_) | Workload::Machine(_) => &[],
    }
}

fn is_plain_data(mount: &Mount) -> bool {
    let path = mount.source.as_str();
    let is_in_data_folder = DATA_FOLDERS
        .iter()
        .any(|(folder, parts)| is_within(path, folder) && path.matches('/').count() >= *parts);
    !path.starts_with('/')
        || (mount.read_only && PUBLIC_PATHS.iter().any(|public| is_within(path, public)))
        || (is_in_data_folder && !path.contains("/.") && !path.contains(".sock"))
}

fn find_direct_access(spec: &ServiceSpec) -> Option<&'static str> {
    let Workload::Container(container) = &spec.workload else {
        return spec.stack.is_none().then_some("executor");
    };
    let options = spec.container_options();
    let is_harmless = |name: &String| HARMLESS_CAPABILITIES.split(' ').any(|known| known == name.as_str());
    let keys = [
        ("spec.privileged", options.privileged),
        ("spec.pid", options.host_pids),
        ("spec.devices", !options.devices.is_empty()),
        ("spec.cap_add", !options.cap_add.iter().all(is_harmless)),
        ("spec.security_opt", options.security_opt.iter().any(|option| option != NO_NEW_PRIVILEGES)),
        ("spec.propagation", !options.propagation.is_empty()),
        ("spec.network", container.network.as_deref() == Some("host")),
        ("spec.mounts", !container.mounts.iter().all(is_plain_data)),
    ];
    keys.into_iter().find(|(_, is_set)| *is_set).map(|(key, _)| key)
}

/// The key by which a service reaches the host, or writes the files of a service that does.
pub(super) fn find_host_access(deployed: &[ServiceSpec], spec: &ServiceSpec) -> Option<&'static str> {
    find_direct_access(spec).or_else(|| deployed.iter().find_map(|other| find_access_through(other, spec)))
}

fn find_access_through(other: &ServiceSpec, spec: &ServiceSpec) -> Option<&'static str> {
    let has_access = find_direct_access(other).is_some();
    for written in list_mounts(spec).iter().filter(|mount| !mount.read_only) {
        // It could replace an inner source by a link, which the engine follows as root.
        let mut inner = list_mounts(other).iter().filter(|mount| is_within(&mount.source, &written.source));
        if inner.any(|mount| has_access || mount.source != written.source) {
            return Some("spec.mounts");
        }
    }
    (has_access && other.group == spec.group && spec.takes_volume_of(other)).then_some("spec.volumes")
}

/// The contents of stored files and the sources of a build are compared elsewhere.
pub(super) fn is_same_program(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let mut configs = old.assets.configs.clone();
    for config in &mut configs {
        config.version = 0;
    }
    old.workload == new.workload
        && old.container_options() == new.container_options()
        && old.health.check == new.health.check
        && old.job == new.job
        && configs == new.assets.configs
}
