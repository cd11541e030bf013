//! Gives private ports to what a file does not publish on purpose: the port behind `host`, and those under `expose`. A
//! deployed service keeps the ports that it has.

use quorate_model::document::yaml_text;
use quorate_model::level::FeatureLevel;
use quorate_model::routes::HOST_LABEL;
use quorate_model::spec::{ServiceSpec, Transport};

use super::extension_keys::list_scalars;
use super::project::ComposeProject;
use super::published_ports::{PublishedPort, list_published_ports};
use super::service::ComposeService;

fn listens_on_all(project: &ComposeProject<'_>, service: &str) -> bool {
    let field = project.extension.find_own(service, "listen").or(project.extension.top.get("listen"));
    field.is_some_and(|field| list_scalars(&field.to_yaml_value()).iter().any(|value| value == "all"))
}

fn uses_host_port(spec: &ServiceSpec, number: u16) -> bool {
    spec.list_host_ports(&[]).iter().any(|(_, port)| port.host == number && port.transport == Transport::Tcp)
}

/// True if no node has this port free.
fn is_taken_by_front(project: &ComposeProject<'_>, port: &PublishedPort) -> bool {
    port.is_tcp
        && project.context.options.deployed.iter().any(|spec| {
            spec.health.certificate_port.is_some()
                && spec.is_on_every_node()
                && spec.placement.constraints.is_empty()
                && port.host.is_some_and(|number| uses_host_port(spec, number))
        })
}

/// Explains why a service will find no node.
pub(super) fn note_taken_ports(project: &ComposeProject<'_>, service: &ComposeService) {
    for port in list_published_ports(&service.draft) {
        if is_taken_by_front(project, &port) {
            project.context.note(
                port.origin,
                "the front has this port on every node; choose another, or add host under x-quorate",
            );
        }
    }
}

fn stays_published(project: &ComposeProject<'_>, service: &ComposeService, port: &PublishedPort) -> bool {
    let extension = &project.extension;
    let number = port.host.unwrap_or(0);
    let is_deployed = project.find_deployed(&service.name).is_some_and(|spec| {
        let mut ports = spec.workload.host_ports().into_iter();
        spec.labels.contains_key(HOST_LABEL)
            && ports.any(|old| old.host == number && (port.address.is_none() || old.address.is_some()))
    });
    match port.address {
        Some(address) if !address.is_loopback() => true,
        _ if is_taken_by_front(project, port) => false,
        Some(_) => is_deployed && !(extension.asks_for_failover() && project.find_deployed_pin().is_some()),
        None => {
            let has_address = service.draft.has("address") || extension.top.contains_key("address");
            port.host.is_none() || is_deployed || has_address || listens_on_all(project, &service.name)
        }
    }
}

/// Removes the host ports that would bypass the front, collide with it, or tie the project to one host.
pub(super) fn withdraw_routed_port(project: &ComposeProject<'_>, service: &mut ComposeService, routed: u16) {
    for port in list_published_ports(&service.draft).into_iter().rev() {
        if port.is_tcp && port.container == routed && !stays_published(project, service, &port) {
            service.draft.remove_item("spec.ports", port.index);
            project
                .context
                .note(port.origin, "replaced by an automatic port, because the front serves this one");
        } else if is_taken_by_front(project, &port) {
            service.draft.remove_item("spec.ports", port.index);
            project.context.note(port.origin, "dropped, because the front answers on this port");
        }
    }
}

pub(super) fn write_exposed_ports(project: &ComposeProject<'_>, service: &mut ComposeService) {
    if service.is_job || service.networks.mode.as_deref().is_some_and(|mode| mode != "bridge") {
        return;
    }
    let published = list_published_ports(&service.draft);
    let deployed = project.find_deployed(&service.name).map(|spec| spec.workload.host_ports());
    for number in project.extension.exposed.get(&service.name).into_iter().flatten() {
        if published.iter().any(|port| port.is_tcp && port.container == *number) {
            continue;
        }
        let origin = service.draft.origin();
        if listens_on_all(project, &service.name) {
            project
                .context
                .note(origin, "expose gives no port, because listen: all would open it to everyone");
        } else if project.context.options.level.is_some_and(|level| level < FeatureLevel::V0_12) {
            project.context.note(origin, "expose gives no port until the cluster's upgrade is finished");
        } else if deployed.as_ref().is_some_and(|ports| ports.iter().all(|port| port.container != *number)) {
            let message = format!(
                "expose adds no port to a deployed service; to reach it from other projects, add \"{number}\" to ports"
            );
            project.context.note(origin, message);
        } else {
            service.draft.push_once("spec.ports", yaml_text(format!("auto:{number}")), origin);
        }
    }
}
