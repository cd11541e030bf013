//! `x-quorate`: what a project or one of its services asks of the cluster. Compose ignores the key, so the file still works
//! there. Most values are passed on as they are, and the parser of service files checks them.

use std::cmp::Reverse;

use quorate_model::document::{Field, YamlValue, yaml_text};
use quorate_model::routes::{Route, TAKEOVER_LABEL};
use quorate_model::spec::MAX_PAGE_BYTES;

use super::extension_keys::{
    CLONE_COMMAND_KEYS, CLONE_REACH_KEY, EXTENSION, PAGE_KEY, ROUTE_KEYS, TIMEOUT_KEY, list_addresses,
    list_scalars,
};
use super::keys::read_text;
use super::private_ports::{note_taken_ports, withdraw_routed_port, write_exposed_ports};
use super::project::ComposeProject;
use super::published_ports::{PublishedPort, list_published_ports};
use super::service::ComposeService;
use crate::context::{ImportContext, SourceKey};

const MAX_HOSTS: usize = 16;

/// Writes `address`, `host` and the ports of `expose`.
pub(super) fn write_access_keys(project: &ComposeProject<'_>, services: &mut [ComposeService]) {
    let extension = &project.extension;
    let holder = extension.top.get("address").and_then(|field| choose_holder(project, services, field));
    let routed = extension.top.get("host").and_then(|field| find_only_publisher(services, field));
    if let Some(port) = extension.top.get("port").filter(|_| !extension.top.contains_key("host")) {
        refuse_lone_port(project.context, port);
    }
    for (at, service) in services.iter_mut().enumerate() {
        let find = |key: &str, chosen: Option<usize>| {
            extension.find_own(&service.name, key).or(extension.top.get(key).filter(|_| chosen == Some(at)))
        };
        let address = find("address", holder);
        let host = find("host", routed);
        let port = find("port", routed);
        if let Some(field) = address {
            service.draft.set("address", field.to_yaml_value(), field);
        }
        if let Some(field) = host.and(find(TAKEOVER_LABEL, Some(at))) {
            service.draft.set(&format!("labels.{TAKEOVER_LABEL}"), field.to_yaml_value(), field);
        }
        for key in ROUTE_KEYS {
            // The project's value applies to every service with a host name.
            match (host, find(key, host.and(Some(at)))) {
                _ if key == TIMEOUT_KEY && service.is_job => {}
                (None, Some(field)) if key == TIMEOUT_KEY => {
                    project.context.note(field, "dropped, because the service has no schedule and no host");
                }
                (Some(_), Some(field)) if key == PAGE_KEY && !field.is_scalar() => {
                    if let Some(page) = read_page(project.context, field) {
                        service.draft.set(&format!("route.{key}"), page, field);
                    }
                }
                (Some(_), Some(field)) => {
                    service.draft.set(&format!("route.{key}"), field.to_yaml_value(), field);
                }
                (None, Some(field)) if !service.is_job => {
                    project.context.refuse(
                        field,
                        "this applies to the requests for a host name",
                        "add host, or remove this key",
                    );
                }
                _ => {}
            }
        }
        match (host, port) {
            (Some(host), port) => _ = write_host(project, service, host, port),
            (None, Some(port)) => refuse_lone_port(project.context, port),
            (None, None) => {}
        }
        note_taken_ports(project, service);
        write_exposed_ports(project, service);
    }
}

/// Reads `{file: PATH}`. Unlike a text in the Compose file, the page may then have a `$`.
fn read_page(context: &ImportContext<'_>, field: &Field<'_>) -> Option<YamlValue> {
    let keys = field.parse_fields(&["file"])?;
    let file = keys.get("file").or_else(|| keys.report_missing("file", "write file: maintenance.html"))?;
    let at = SourceKey::from(&file);
    let path = context.resolve_path(&at, &read_text(&file)?)?;
    let page = context.read_text(&at, &path, true)?.text;
    if page.len() > MAX_PAGE_BYTES {
        let message = format!("{path} has {} bytes; at most {MAX_PAGE_BYTES} are allowed", page.len());
        return context.fail(at, message, "load its images and fonts from another site");
    }
    Some(yaml_text(page))
}

fn refuse_lone_port(context: &ImportContext<'_>, port: &Field<'_>) {
    context.refuse(port, "port says where requests for a host name go", "add host, or remove port");
}

/// The services share a node, so the address reaches the published ports of all of them. It goes to the one that clients
/// most probably use, because adding it restarts that service, and a restart of that service removes it for a moment.
fn choose_holder(
    project: &ComposeProject<'_>,
    services: &[ComposeService],
    field: &Field<'_>,
) -> Option<usize> {
    let addresses = list_addresses(&field.to_yaml_value());
    let rank = |(at, service): (usize, &ComposeService)| {
        let mut ports = list_published_ports(&service.draft);
        ports.retain(|port| port.address.is_none_or(|address| addresses.contains(&address)));
        if service.is_job || (ports.is_empty() && service.networks.mode.as_deref() != Some("host")) {
            return None;
        }
        let merits = [
            ports.iter().any(|port| port.address.is_some()),
            project.find_deployed(&service.name).is_some_and(|spec| !spec.addresses.is_empty()),
            service.can_have_companions(),
            ports.iter().any(|port| matches!(port.host, Some(80 | 443))),
        ];
        Some((Reverse(service.replicas == Some(0)), merits, at))
    };
    let best = services.iter().enumerate().filter_map(rank).max();
    best.map(|(_, _, at)| at).or_else(|| {
        field.report_error(
            "no service publishes a port that this address would reach",
            "remove this key, or publish on this address the one port that its clients need, as ADDRESS:80:8080",
        )
    })
}

fn find_only_publisher(services: &[ComposeService], field: &Field<'_>) -> Option<usize> {
    let publishers = Vec::from_iter((0..services.len()).filter(|at| services[*at].draft.has("spec.ports")));
    match publishers[..] {
        [only] => Some(only),
        [] if services.iter().filter(|it| !it.is_job).count() == 1 => {
            services.iter().position(|it| !it.is_job)
        }
        _ => field.report_error(
            format!(
                "{} services publish ports, so it is not clear which one has this name",
                publishers.len()
            ),
            format!("move host to {EXTENSION} of that service"),
        ),
    }
}

/// A front sends requests to a service's first port, so the port that is meant is published and listed first.
fn write_host(
    project: &ComposeProject<'_>,
    service: &mut ComposeService,
    host: &Field<'_>,
    port: Option<&Field<'_>>,
) -> Option<()> {
    let names = Vec::from_iter(host.parse_list(MAX_HOSTS)?.iter().filter_map(read_text)).join(", ");
    if !names.split([',', ' ']).all(|word| {
        Route::parse(word).is_some() || word.chars().all(|c| c.is_ascii_alphanumeric() || ".-_*".contains(c))
    }) {
        return host.report_error(
            "this is not a host name",
            "write it without a scheme or port, as in shop.example or shop.example/api",
        );
    }
    if matches!(service.networks.mode.as_deref(), Some("host" | "none")) {
        return host.report_error(
            "a front needs a published port, and this network_mode has none",
            "remove network_mode",
        );
    }
    let mut published = list_published_ports(&service.draft);
    published.retain(|port| port.is_tcp);
    let exposed = project.extension.exposed.get(&service.name).cloned().unwrap_or_default();
    let wanted = match port {
        Some(field) => field.parse_whole(1..=u16::MAX)?,
        None => guess_http_port(&published, exposed).or_else(|| {
            host.report_error(
                "it is not clear which port of the container serves this name",
                "name it beside host, such as port: 8080",
            )
        })?,
    };
    withdraw_routed_port(project, service, wanted);
    let published = list_published_ports(&service.draft);
    let is_reachable = |port: &&PublishedPort| {
        port.is_tcp && port.container == wanted && port.address.is_none_or(|address| !address.is_loopback())
    };
    let index = published.iter().find(is_reachable).map(|port| port.index).unwrap_or_else(|| {
        service.draft.push("spec.ports", yaml_text(format!("auto:{wanted}")), host);
        service.draft.count_items("spec.ports") - 1
    });
    service.draft.move_item_first("spec.ports", index);
    service.draft.set("labels.host", yaml_text(names), host);
    Some(())
}

fn guess_http_port(published: &[PublishedPort], exposed: Vec<u16>) -> Option<u16> {
    let mut ports =
        if published.is_empty() { exposed } else { published.iter().map(|port| port.container).collect() };
    ports.dedup();
    match ports[..] {
        [only] => Some(only),
        _ => ports.contains(&80).then_some(80),
    }
}

/// Writes the keys that a service file has too. The project's value applies to every service that has none of its own.
pub(super) fn write_plain_keys(project: &ComposeProject<'_>, services: &mut [ComposeService]) {
    let extension = &project.extension;
    for service in services.iter_mut() {
        let own = CLONE_COMMAND_KEYS.map(|key| (key, extension.find_own(&service.name, key)));
        for (key, field) in own.into_iter().chain([(CLONE_REACH_KEY, extension.top.get(CLONE_REACH_KEY))]) {
            if let Some(field) = field {
                service.draft.set(key, field.to_yaml_value(), field);
            }
        }
    }
    for service in services.iter_mut().filter(|service| !service.is_job) {
        // These are services of the cluster, which Compose would refuse in `depends_on`.
        if let Some(field) = extension.find_own(&service.name, "after").or(extension.top.get("after")) {
            for name in list_scalars(&field.to_yaml_value()) {
                service.draft.push_once("after", yaml_text(name), field);
            }
        }
        for key in ["on_isolation", "exclusive", "listen"] {
            if let Some(field) = extension.find_own(&service.name, key).or(extension.top.get(key)) {
                service.draft.set(key, field.to_yaml_value(), field);
            }
        }
    }
}
