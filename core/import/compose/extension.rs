//! `x-quorate`: what a project or one of its services asks of the cluster. Compose ignores the key, so the file still works
//! there. Most values are passed on as they are, and the parser of service files checks them.

use std::cmp::Reverse;

use quorate_model::document::{Field, yaml_text};
use quorate_model::spec::RestartWhen;

use super::extension_keys::{EXTENSION, is_false, is_zero, list_addresses, list_scalars};
use super::keys::read_text;
use super::project::ComposeProject;
use super::published_ports::{PublishedPort, list_published_ports};
use super::service::ComposeService;
use crate::context::ImportContext;
use crate::draft::yaml_plain;

/// The keys that go under `state`.
const DATA_KEYS: [&str; 6] = ["copies", "max_loss", "every", "pause", "backup", "snapshot"];
const MAX_HOSTS: usize = 16;

/// Writes `address` and `host`.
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
        match (host, port) {
            (Some(host), port) => _ = write_host(project, service, host, port),
            (None, Some(port)) => refuse_lone_port(project.context, port),
            (None, None) => {}
        }
    }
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
        if ports.is_empty() && service.networks.mode.as_deref() != Some("host") {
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
            "add ports such as \"80:8080\" to a service, without an address such as 127.0.0.1",
        )
    })
}

fn find_only_publisher(services: &[ComposeService], field: &Field<'_>) -> Option<usize> {
    let publishers = Vec::from_iter((0..services.len()).filter(|at| services[*at].draft.has("spec.ports")));
    match publishers[..] {
        [only] => Some(only),
        [] if services.len() == 1 => Some(0),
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
    if !names.chars().all(|c| c.is_ascii_alphanumeric() || ".-_*, ".contains(c)) {
        return host.report_error(
            "this is not a host name",
            "write it without a scheme, port or path, as in shop.example",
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
    let is_reachable = |port: &&PublishedPort| {
        port.container == wanted && port.address.is_none_or(|address| !address.is_loopback())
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

/// Writes the keys of `state`. None of them replaces an instance.
pub(super) fn write_data_keys(project: &ComposeProject<'_>, services: &mut [ComposeService]) {
    let extension = &project.extension;
    for service in services {
        check_keys_of_sharer(project, service);
        let has_volumes = service.draft.has("state.dir");
        let runs_once = service.is_step() && service.restart == Some(RestartWhen::Never);
        let declines_copies = extension.find_own(&service.name, "copies").is_some_and(is_zero);
        // A service on every node can have neither copies nor backups.
        let may_have_data = service.replicas.is_some() && (has_volumes || !runs_once);
        let has_snapshot = extension.find_own(&service.name, "snapshot").is_some();
        let inherits = |key: &str| {
            may_have_data && !(has_snapshot && key == "pause") && (!declines_copies || key == "backup")
        };
        let fields = DATA_KEYS.map(|key| {
            extension.find_own(&service.name, key).or(extension.top.get(key).filter(|_| inherits(key)))
        });
        for (key, field) in DATA_KEYS.into_iter().zip(fields) {
            // `backup: false` turns the project's backup off for one service.
            let is_off = |field: &&Field<'_>| key == "backup" && is_false(field);
            let Some(field) = field.filter(|field| !is_off(field)) else { continue };
            service.draft.set(&format!("state.{key}"), field.to_yaml_value(), field);
            if !has_volumes {
                // Only a node knows whether the image has a VOLUME.
                service.draft.set("state.from_image", yaml_plain(true), field);
            }
        }
        if let [Some(copies), None, ..] = fields
            && !is_zero(copies)
        {
            service.draft.set_text("state.max_loss", "0s");
            let remedy = "to fail over by itself, add how much it may lose, such as max_loss: 5m";
            project
                .context
                .note(copies, format!("without max_loss, the project waits for a dead node; {remedy}"));
        }
    }
}

/// Writes the keys that a service file has too. The project's value applies to every service that has none of its own.
pub(super) fn write_plain_keys(project: &ComposeProject<'_>, services: &mut [ComposeService]) {
    let extension = &project.extension;
    for service in services {
        for key in ["on_isolation", "listen"] {
            if let Some(field) = extension.find_own(&service.name, key).or(extension.top.get(key)) {
                service.draft.set(key, field.to_yaml_value(), field);
            }
        }
    }
}

/// A shared volume is copied and backed up only as its keeper's keys say, whichever service the file has them in.
fn check_keys_of_sharer(project: &ComposeProject<'_>, service: &ComposeService) {
    let Some(keeper) = &service.keeper else { return };
    let extension = &project.extension;
    for key in DATA_KEYS {
        let Some(own) = extension.find_own(&service.name, key) else { continue };
        let of_keeper = extension.services.get(keeper).and_then(|keys| keys.get(key));
        let applied = of_keeper.or(extension.top.get(key));
        let asks_for_protection = matches!(key, "copies" | "backup") && !is_zero(own) && !is_false(own);
        let values = list_scalars(&own.to_yaml_value());
        if applied.is_none() && asks_for_protection {
            project.context.refuse(
                own,
                format!(
                    "{} shares a volume that {keeper} keeps, and this key would not cover that volume",
                    service.name
                ),
                format!("set {key} under {EXTENSION} of {keeper}, or at the top of the file"),
            );
        } else if applied.is_none_or(|field| list_scalars(&field.to_yaml_value()) != values) {
            project
                .context
                .note(own, format!("the volumes that {keeper} keeps follow the keys of {keeper} instead"));
        }
    }
}
