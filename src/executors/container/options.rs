//! Translates the options of a container into the engine's host configuration.

use bollard::models::{DeviceMapping, HostConfig, Mount, ResourcesUlimits};
use quorate_model::spec::{NO_NEW_PRIVILEGES, ServiceSpec};

use crate::container::create_request::non_empty_list;

/// A key that is not used stays unset, so that the engine's own default applies.
pub(super) fn translate_options(spec: &ServiceSpec) -> HostConfig {
    let options = spec.container_options();
    let ulimits = options.ulimits.iter().map(|(name, (soft, hard))| ResourcesUlimits {
        name: Some(name.clone()),
        soft: Some(*soft),
        hard: Some(*hard),
    });
    let tmpfs = options.tmpfs.iter().map(|text| {
        let (path, mount_options) = text.split_once(':').unwrap_or((text, ""));
        (path.to_owned(), mount_options.to_owned())
    });
    let devices = options.devices.iter().map(|text| {
        let mut parts = text.split(':').map(str::to_owned);
        DeviceMapping {
            path_on_host: parts.next(),
            path_in_container: parts.next(),
            cgroup_permissions: parts.next(),
        }
    });
    let mut security = options.security_opt.clone();
    if spec.origin.restricted {
        // Otherwise a set-user-id program in the image would make an operator's container root after all.
        security.retain(|option| !option.starts_with(NO_NEW_PRIVILEGES));
        security.push(NO_NEW_PRIVILEGES.to_owned());
    }
    HostConfig {
        cap_add: non_empty_list(&options.cap_add),
        cap_drop: non_empty_list(&options.cap_drop),
        ulimits: non_empty_list(&ulimits.collect::<Vec<_>>()),
        tmpfs: (!options.tmpfs.is_empty()).then(|| tmpfs.collect()),
        extra_hosts: non_empty_list(&options.extra_hosts),
        init: options.init.then_some(true),
        readonly_rootfs: options.read_only.then_some(true),
        shm_size: options.shm_size.and_then(|bytes| i64::try_from(bytes).ok()),
        sysctls: (!options.sysctls.is_empty()).then(|| options.sysctls.clone().into_iter().collect()),
        dns: non_empty_list(&options.dns),
        devices: non_empty_list(&devices.collect::<Vec<_>>()),
        group_add: non_empty_list(&options.group_add),
        security_opt: non_empty_list(&security),
        pid_mode: options.host_pids.then(|| "host".to_owned()),
        privileged: options.privileged.then_some(true),
        ..HostConfig::default()
    }
}

pub(super) fn set_propagation(mut mounts: Vec<Mount>, spec: &ServiceSpec) -> Vec<Mount> {
    let modes = &spec.container_options().propagation;
    for mount in &mut mounts {
        if let Some(mode) = mount.target.as_ref().and_then(|target| modes.get(target)) {
            mount.bind_options.get_or_insert_default().propagation = mode.parse().ok();
        }
    }
    mounts
}
