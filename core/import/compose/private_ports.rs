//! Gives private ports to what a file does not publish on purpose: the port behind `host`, and those under `expose`. A
//! deployed service keeps the ports that it has, and so does a file in a cluster without a front.

use quorate_model::document::yaml_text;
use quorate_model::level::FeatureLevel;
use quorate_model::routes::HOST_LABEL;
use quorate_model::spec::{Listen, ServiceSpec, Transport};

use super::extension_keys::list_scalars;
use super::project::ComposeProject;
use super::published_ports::{PublishedPort, list_published_ports};
use super::service::ComposeService;

fn listens_on_all(project: &ComposeProject<'_>, service: &str) -> bool {
    let field = project.extension.find_own(service, "listen").or(project.extension.top.get("listen"));
    field.is_some_and(|field| list_scalars(&field.to_yaml_value()).iter().any(|value| value == "all"))
}

/// True if the cluster would open a new automatic port to everyone, because a service without `listen` keeps its value.
fn inherits_open_ports(project: &ComposeProject<'_>, service: &str) -> bool {
    let field = project.extension.find_own(service, "listen").or(project.extension.top.get("listen"));
    field.is_none()
        && project.find_deployed(service).is_some_and(|spec| match spec.listen {
            Some(listen) => listen == Listen::All,
            None => spec.workload.host_ports().iter().any(|port| Listen::Auto.closes(port, &[])),
        })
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
                "the front has this port on every node; choose another, or for a public site add host under x-quorate",
            );
        }
    }
}

/// True for a proxy that routes by the label `host`. One without certificates is known by its template.
pub fn is_front(spec: &ServiceSpec) -> bool {
    let templates = spec.assets.configs.iter().filter(|config| config.is_template);
    spec.health.certificate_port.is_some()
        || templates.filter_map(|config| config.text.as_ref()).any(|text| text.contains("labels.host"))
}

/// What becomes of a port that the file publishes, and that a front would route to.
enum RoutedPortFate {
    Published,
    /// Nothing else would lead to the service.
    PublishedWithoutFront,
    Private(&'static str),
}

fn judge_routed_port(
    project: &ComposeProject<'_>,
    service: &ComposeService,
    port: &PublishedPort,
) -> RoutedPortFate {
    use RoutedPortFate::{Private, Published, PublishedWithoutFront};
    let extension = &project.extension;
    let options = project.context.options;
    let routed = project.find_deployed(&service.name).filter(|spec| spec.labels.contains_key(HOST_LABEL));
    let mut deployed = routed.map(|spec| spec.workload.host_ports()).unwrap_or_default();
    let number = port.host.unwrap_or(0);
    let is_deployed =
        deployed.iter().any(|old| old.host == number && (port.address.is_none() || old.address.is_some()));
    let stays = match port.address {
        Some(address) if !address.is_loopback() => true,
        _ if is_taken_by_front(project, port) => false,
        Some(_) => is_deployed && !(extension.asks_for_failover() && project.find_deployed_pin().is_some()),
        None => {
            let has_address = service.draft.has("address") || extension.top.contains_key("address");
            port.host.is_none() || is_deployed || has_address || listens_on_all(project, &service.name)
        }
    };
    deployed.retain(|old| old.container == port.container);
    if stays {
        Published
    } else if options.deployed.iter().any(is_front) {
        Private("the front serves this one")
    } else if service.draft.has("route.basic_auth") || service.draft.has("route.caddy") {
        Private("it would bypass the restrictions that a front applies")
    } else if port.address.is_some() && extension.asks_for_failover() {
        Private("it would tie the project to one host")
    } else if options.level.is_none() {
        Private("a front would serve this one; only a deploy to a cluster without a front publishes it")
    } else if !deployed.is_empty() && deployed.iter().all(|old| old.host == 0) {
        Private("the service is deployed with one")
    } else {
        PublishedWithoutFront
    }
}

/// Removes the host ports that would bypass the front, collide with it, or tie the project to one host.
pub(super) fn withdraw_routed_port(project: &ComposeProject<'_>, service: &mut ComposeService, routed: u16) {
    for port in list_published_ports(&service.draft).into_iter().rev() {
        let fate = if port.is_tcp && port.container == routed {
            judge_routed_port(project, service, &port)
        } else {
            RoutedPortFate::Published
        };
        let note = match fate {
            RoutedPortFate::Private(why) => {
                service.draft.remove_item("spec.ports", port.index);
                format!("replaced by an automatic port, because {why}")
            }
            RoutedPortFate::Published if is_taken_by_front(project, &port) => {
                service.draft.remove_item("spec.ports", port.index);
                "dropped, because the front answers on this port".to_owned()
            }
            RoutedPortFate::Published => continue,
            RoutedPortFate::PublishedWithoutFront => format!(
                "published as written, because the cluster has no front. It stays open once there is one, so that \
                 visitors can bypass the front; to keep it private, write expose: [{routed}] instead"
            ),
        };
        project.context.note(port.origin, note);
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
        } else if inherits_open_ports(project, &service.name)
            && !deployed.iter().flatten().any(|port| port.container == *number && port.address.is_none())
        {
            let message = "expose gives no port, because the service is deployed with automatic ports open to everyone; \
                           to close them, write listen: auto under x-quorate";
            project.context.note(origin, message);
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
