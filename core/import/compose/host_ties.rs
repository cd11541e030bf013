//! Finds what ties a service to one particular host: its files, networks and devices, and ports that only it can offer.

use core::net::IpAddr;

use quorate_model::spec::{ServiceSpec, Workload};

use super::extension_keys::list_addresses;
use super::mounts::is_system_path;
use super::project::ComposeProject;
use super::published_ports::list_published_ports;
use super::service::ComposeService;

/// Devices that are the same on every host.
const COMMON_DEVICES: [&str; 6] =
    ["/dev/net/tun", "/dev/fuse", "/dev/kmsg", "/dev/null", "/dev/random", "/dev/urandom"];
const GATEWAY: &str = "host-gateway";

#[derive(Clone, PartialEq, Eq)]
pub(super) enum HostTie {
    /// A path or an external volume, with the reason why it is not shipped if that is worth saying.
    Mount(String, Option<String>),
    /// A path that would be shipped if the project had no other tie, and were not deployed with this mount.
    ShippablePath(String),
    Network(String),
    /// Ports that are published on only this address.
    Address(IpAddr),
    Device(String),
    /// A name in `extra_hosts` for the host itself.
    Gateway,
}

impl HostTie {
    pub fn describe(&self) -> String {
        match self {
            Self::Mount(volume, _) if !volume.starts_with('/') => format!("the external volume {volume}"),
            Self::Mount(path, Some(reason)) => format!("{path} ({reason})"),
            Self::Mount(path, None) | Self::ShippablePath(path) => path.clone(),
            Self::Network(name) => format!("the external network {name}"),
            Self::Address(address) => format!("a port on {address}"),
            Self::Device(path) => format!("the device {path}"),
            Self::Gateway => GATEWAY.to_owned(),
        }
    }

    /// No remedy may let anybody reach more than before. A port that merely loses its address is open to everyone.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Mount(path, None) if path.starts_with('/') => {
                "keep data in named volumes, or in the project's own folders with --folders-as-volumes"
            }
            Self::Mount(_, None) => "replace external: true by name: VOLUME",
            Self::Mount(_, Some(_)) => "resolve what the brackets say (for data, see --folders-as-volumes)",
            Self::ShippablePath(_) => "add copies under x-quorate, which ships the files",
            Self::Network(_) => {
                "replace the shared network by ports under expose (only a public site needs host under x-quorate)"
            }
            Self::Address(_) => {
                "remove that entry of ports, and list the container's port under expose, which keeps it private"
            }
            Self::Device(_) => "remove the device",
            Self::Gateway => "remove host-gateway",
        }
    }
}

fn tie_of_device(text: &str) -> Option<HostTie> {
    let path = text.split(':').next().filter(|path| !COMMON_DEVICES.contains(path))?;
    Some(HostTie::Device(path.to_owned()))
}

fn tie_of_host_entry(text: &str) -> Option<HostTie> {
    text.ends_with(GATEWAY).then_some(HostTie::Gateway)
}

pub(super) fn list_deployed_ties(spec: &ServiceSpec) -> Vec<HostTie> {
    let Workload::Container(container) = &spec.workload else { return Vec::new() };
    let options = spec.container_options();
    let mounts = container.mounts.iter().filter(|mount| !is_system_path(&mount.source));
    let mut ties = Vec::from_iter(mounts.map(|mount| HostTie::Mount(mount.source.clone(), None)));
    let network = container
        .network
        .clone()
        .filter(|name| !["bridge", "default", "host", "none"].contains(&name.as_str()));
    ties.extend(network.map(HostTie::Network));
    let addresses = container.ports.iter().filter_map(|port| port.address.as_ref()?.parse::<IpAddr>().ok());
    ties.extend(addresses.filter(|address| !address.is_unspecified()).map(HostTie::Address));
    ties.extend(options.devices.iter().filter_map(|text| tie_of_device(text)));
    ties.extend(options.extra_hosts.iter().filter_map(|text| tie_of_host_entry(text)));
    ties
}

/// Adds the ties of ports, devices and `extra_hosts`.
pub(super) fn add_key_ties(project: &ComposeProject<'_>, services: &mut [ComposeService]) {
    let options = project.context.options;
    // An unchanged file must not move a project that runs on another node than this one.
    let stays_free = project.find_deployed_pin().is_none()
        && !project.extension.asks_for_failover()
        && !options.allows_any_node
        && options.node.is_none();
    for service in services.iter_mut().filter(|service| service.replicas.is_some()) {
        let draft = &service.draft;
        // A single instance gets its floating addresses before it starts, so it can listen on one of them.
        let floating = draft.find_value("address").filter(|_| service.replicas == Some(1));
        let floating = floating.map(list_addresses).unwrap_or_default();
        let mut ties = Vec::new();
        for port in list_published_ports(draft) {
            let fixed = port.address.filter(|address| !floating.contains(address));
            ties.extend(fixed.map(|address| (HostTie::Address(address), port.origin)));
        }
        for (text, origin) in draft.list_texts("spec.devices") {
            ties.extend(tie_of_device(&text).map(|tie| (tie, origin)));
        }
        for (text, origin) in draft.list_texts("spec.extra_hosts") {
            ties.extend(tie_of_host_entry(&text).map(|tie| (tie, origin)));
        }
        let deployed = project.find_deployed(&service.name).map(list_deployed_ties).unwrap_or_default();
        for (tie, origin) in ties {
            if stays_free && deployed.contains(&tie) {
                let message = "the project may run on any node, as it is deployed; use --node to keep it on one, \
                               since these differ from host to host";
                project.context.warn_about_data(origin, message, Some(&tie.describe()));
            } else {
                service.host_ties.push((tie, origin));
            }
        }
    }
}
