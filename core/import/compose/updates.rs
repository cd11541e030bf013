//! Decides how a release replaces each service, and whether a failure takes the service back.

use quorate_model::spec::{OnFailure, RestartWhen};
use quorate_model::units::Millis;

use super::project::ComposeProject;
use super::published_ports::list_published_ports;
use super::service::ComposeService;
use super::update_config::UpdateConfig;
use crate::draft::yaml_plain;

/// Must be called once the ports, addresses and volumes are written.
pub(super) fn write_updates(project: &ComposeProject<'_>, services: &mut [ComposeService]) {
    if !project.context.options.has_releases() {
        return;
    }
    let has_data = services.iter().any(writes_data);
    for service in services {
        if let Some(config) = service.update.take().or_else(|| has_data.then(UpdateConfig::default)) {
            write_update(project, service, &config);
        }
        if let Some(uptime) = choose_min_uptime(project, service) {
            service.draft.set_text("health.min_uptime", uptime);
        }
    }
}

/// Returns `None` if only its uptime shows that the container works. The node's longer default then stands in for a check.
fn choose_min_uptime(project: &ComposeProject<'_>, service: &ComposeService) -> Option<&'static str> {
    let draft = &service.draft;
    let is_routed = draft.has("labels.host");
    // A node waits for the first answer of a container that overlaps and has a host name.
    if !(draft.has("health.exec") || (draft.has("update.order") && is_routed)) {
        return None;
    }
    // An unchanged file must not make a release.
    let deployed = project.find_deployed(&service.name).and_then(|spec| spec.health.min_uptime);
    // A check may pass before the program has loaded, but a node also waits until a routed port is open.
    Some(if is_routed && deployed != Some(Millis(1_000)) { "500ms" } else { "1s" })
}

fn writes_data(service: &ComposeService) -> bool {
    !service.written_paths.is_empty() || service.volumes.iter().any(|volume| !volume.read_only)
}

fn write_update(project: &ComposeProject<'_>, service: &mut ComposeService, config: &UpdateConfig) {
    if let Some(at) = &config.start_first {
        match find_overlap_obstacle(project, service) {
            Some((why, remedy)) => {
                project.context.note(at, format!("the old container stops first, because {why}; {remedy}"));
            }
            None => service.draft.set_text("update.order", "overlap"),
        }
    }
    // The new version may have converted its files, so that the earlier one cannot read them. Only a cluster that
    // inspects the files can do without the key.
    let is_held =
        writes_data(service) && config.start_first.is_none() && !project.context.options.inspects_data();
    let draft = &mut service.draft;
    if let Some(choice) = config.on_failure.or(is_held.then_some(OnFailure::Hold)) {
        draft.set_text("update.on_failure", choice.name());
    }
    if let Some(count) = config.parallelism {
        draft.set("update.parallel", yaml_plain(count), draft.origin());
    }
    // The defaults of a service file would add their wait for each service of a release.
    draft.set("update.canary", yaml_plain(0), draft.origin());
    draft.set("update.healthy_for", yaml_plain(config.monitor.unwrap_or_default()), draft.origin());
}

/// Why two containers of this service cannot run side by side, and the remedy.
fn find_overlap_obstacle(
    project: &ComposeProject<'_>,
    service: &ComposeService,
) -> Option<(&'static str, &'static str)> {
    let draft = &service.draft;
    let has_own_data = !draft.has("spec.volumes_in")
        && project.find_deployed(&service.name).is_some_and(|spec| spec.state.dir.is_some());
    if service.replicas.is_none() {
        Some(("a global service has one container on each node", "remove mode: global, or remove order"))
    } else if service.restart != Some(RestartWhen::Always) {
        Some((
            "a second one would repeat a task",
            "if it is a server, write restart: always, or condition: any under restart_policy",
        ))
    } else if service.networks.mode.as_deref() == Some("host") {
        Some((
            "two cannot share the ports of the host's network",
            "replace network_mode by host and port under x-quorate",
        ))
    } else if list_published_ports(draft).iter().any(|port| port.host.is_some()) {
        Some((
            "two cannot share a fixed port of the host",
            "list the container's port under expose instead; a public site also needs host under x-quorate",
        ))
    } else if draft.has("address") {
        Some((
            "two cannot hold one floating address",
            "give the address to a front, and write host under x-quorate",
        ))
    } else if has_own_data {
        Some(("a second one would lack the data in the VOLUME of its image", "list that path under volumes"))
    } else {
        None
    }
}
