//! The last lines of a deploy: where its services answer, and what the death of their node would mean.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::names::{NAME_SUFFIX, RANGE_SETTING, format_range};
use quorate_model::routes::{HOST_LABEL, list_routes};
use quorate_model::spec::{MaxLoss, PortMapping, ServiceSpec, Transport, Workload};
use quorate_model::text::clean_line;
use quorate_model::units::{Millis, WallMs};
use quorate_proto::cluster_service_client::ClusterServiceClient;
use quorate_proto::error::ApiError;
use quorate_proto::view_service_client::ViewServiceClient;
use quorate_proto::{ForecastLossRequest, GetSettingsRequest, ViewSelection, ViewTable};
use quorate_state::entrances::{is_loopback, is_only_on_node_address, offers_tcp};
use quorate_state::format_address;
use quorate_state::plan_report::JointLoss;
use quorate_status::fates::forecast_instance;
use quorate_view::{
    ClusterView, DataFate, DataView, InstanceState, LostInstance, NodeLoss, ProblemKind, ProblemSubject,
    ServiceView, describe_lost_writes,
};

use crate::client::{ApiClient, write_call};
use crate::data_list::KnownBackupGaps;
use crate::fetch::{fetch_local_table, fetch_selection, parse_answer};
use crate::output_format::{OutputFormat, print_note};
use crate::releases::fetch::{fetch_releases, find_releases, is_first_release};

/// The most services, endpoints of one service, and nodes that the summary looks at.
const MAX_SHOWN: usize = 4;
/// The forecast of a service with standbys says little before their first copy, which usually takes a moment.
const FIRST_COPY_WAIT: Duration = Duration::from_secs(8);
const NEW_FOR: Millis = Millis(600_000);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(12);

/// A deploy that the cluster has accepted.
pub(super) struct AcceptedDeploy {
    pub services: Vec<String>,
    pub project: Option<String>,
    pub revision: u64,
    /// True if advice has to use the keys of `x-quorate`.
    pub is_compose: bool,
    pub has_waited: bool,
    pub is_release: bool,
    pub known_gaps: KnownBackupGaps,
}

impl AcceptedDeploy {
    fn includes(&self, service: &ServiceName) -> bool {
        self.services.iter().any(|name| name == service.as_str())
    }
}

/// What the rows of the deployed services do not say about the ways to them.
#[derive(Default)]
struct Entrances {
    front: Option<ServiceSpec>,
    /// By the name of the service.
    stable_names: HashMap<String, String>,
    /// True after a project's first release. The later ones are frequent, and do not wait for other nodes' probes.
    is_routine: bool,
}

/// Prefers a front with certificates.
fn find_front(view: &ClusterView) -> Option<ServiceSpec> {
    let running = || view.services.values().filter(|it| !it.stopped && !it.deleting).map(|it| &*it.spec);
    running()
        .find(|spec| spec.health.certificate_port.is_some())
        .or_else(|| running().find(|spec| quorate_import::is_front(spec)))
        .cloned()
}

fn describe_route(spec: &ServiceSpec, front: Option<&ServiceSpec>) -> Option<String> {
    let route =
        list_routes(&spec.labels).into_iter().min_by_key(|it| (!it.has_name(), !it.path.is_empty()))?;
    let Some(front) = front else { return Some(format!("a front would route {route} to it")) };
    let scheme = if front.health.certificate_port.is_some() && route.has_name() { "https://" } else { "" };
    Some(format!("{} routes {scheme}{route} to it", front.name))
}

/// Whoever deploys a new service may not expect it to have data.
fn describe_restored_start(data: &DataView, deploy: &AcceptedDeploy) -> Option<String> {
    let backups = data.backups.as_ref()?;
    let (verb, backup) = match (&backups.restoring, &backups.started_from) {
        (Some(backup), _) => ("is starting", backup),
        (None, Some((backup, revision))) if *revision >= deploy.revision => ("started", backup),
        (None, _) => return None,
    };
    let name = ServiceName::find_stack_in(&data.instance).unwrap_or(&data.instance);
    Some(format!("{name} {verb} from {}.", backup.describe()))
}

/// Prints the summary on stderr, like the progress before it.
pub(super) async fn print_summary(client: &mut ApiClient, deploy: &AcceptedDeploy) {
    if client.output != OutputFormat::Table {
        return;
    }
    // The deploy has succeeded, so a failure to describe it must not change the exit code.
    match tokio::time::timeout(TIMEOUT, build_summary(client, deploy)).await {
        Ok(Ok(lines)) => lines.iter().for_each(|line| print_note(line)),
        Ok(Err(_)) | Err(_) => {
            print_note("The cluster did not say what the death of a node would mean; see `quorate what-if`.");
        }
    }
}

async fn has_names(client: &mut ApiClient) -> bool {
    let settings = write_call!(client, ClusterServiceClient::get_settings, GetSettingsRequest {});
    settings.is_ok_and(|settings| {
        settings.values.get(RANGE_SETTING).is_some_and(|range| *range != format_range(None))
    })
}

async fn build_summary(client: &mut ApiClient, deploy: &AcceptedDeploy) -> Result<Vec<String>, ApiError> {
    let mut entrances = Entrances::default();
    let releases = match &deploy.project {
        Some(project) if deploy.is_release => Some(fetch_releases(client, project).await?),
        Some(project) => find_releases(client, project).await?,
        None => None,
    };
    let released_at =
        releases.as_ref().and_then(|list| list.items.first()).map(|newest| WallMs(newest.at_ms));
    if let Some(list) = releases {
        entrances.is_routine =
            list.items.first().is_some_and(|newest| !is_first_release(&list, newest.number));
        entrances.stable_names = list.stable_names;
    }
    let view = fetch_deployed(client, deploy, entrances.is_routine).await?;
    let named = view.services.values().filter(|service| deploy.includes(&service.name));
    let services: Vec<&ServiceView> =
        named.filter(|service| service.replicas.wanted > 0).map(Arc::as_ref).collect();
    let is_running = services.iter().all(|service| is_running_newest(&view, service));
    let (routed, others): (Vec<&ServiceView>, Vec<&ServiceView>) =
        services.iter().copied().partition(|service| service.spec.labels.contains_key(HOST_LABEL));
    if !routed.is_empty() {
        entrances.front = find_front(&fetch_local_table(client, ViewTable::Services).await?.view);
    }
    if deploy.project.is_none() && has_names(client).await {
        for service in &services {
            let name = service.name.to_string();
            entrances.stable_names.insert(name.clone(), format!("{name}{NAME_SUFFIX}").to_ascii_lowercase());
        }
    }
    let ordered = routed.into_iter().chain(others);
    let mut lines =
        Vec::from_iter(ordered.filter_map(|service| describe_access(&view, service, is_running, &entrances)));
    if lines.len() > MAX_SHOWN {
        let more = lines.len() - MAX_SHOWN;
        lines.truncate(MAX_SHOWN);
        lines.push(format!("`quorate catalogue` lists {more} more."));
    }
    lines.extend(view.data.values().filter_map(|data| describe_restored_start(data, deploy)));
    lines.extend(describe_public_ports(services.iter().map(|service| &*service.spec), deploy.is_compose));
    lines.extend(deploy.known_gaps.describe_new(&view));
    let unprotected = view.cluster_problems.iter().filter(|problem| {
        problem.kind == ProblemKind::UnprotectedData
            && matches!(&problem.subject, ProblemSubject::Service(name) if deploy.includes(name))
    });
    lines.extend(unprotected.take(MAX_SHOWN).map(|problem| format!("{}.", clean_line(&problem.describe()))));
    // Nobody expects a failover from a single host.
    if view.standing.voters == 1 && fetch_local_table(client, ViewTable::Nodes).await?.view.nodes.len() == 1 {
        return Ok(lines);
    }
    let movable = Vec::from_iter(services.into_iter().filter(|service| !service.spec.is_on_every_node()));
    let stack = DeployedStack { view: &view, services: movable, is_compose: deploy.is_compose };
    if !is_running {
        lines.extend(stack.describe_unplaced());
        return Ok(lines);
    }
    // A forecast takes long, and would only repeat that of the previous release.
    if deploy.is_release && released_at.is_some_and(|at| is_protected_as_before(&view, &stack.services, at)) {
        return Ok(lines);
    }
    let mut losses = Vec::new();
    for node in stack.choose_nodes() {
        let request = ForecastLossRequest { subjects: vec![node.to_string()] };
        let answer = write_call!(client, ViewServiceClient::forecast_loss, request)?;
        let JointLoss { mut loss, .. } = parse_answer(&answer.json)?;
        loss.instances.retain(|instance| stack.find_service(instance).is_some());
        losses.push((node, loss));
    }
    let worst = losses.iter().min_by_key(|(_, loss)| {
        (loss.is_survived(), !loss.instances.iter().any(|instance| instance.leaves_data))
    });
    lines.extend(worst.map(|(node, loss)| stack.describe_death(node, loss)).unwrap_or_default());
    Ok(lines)
}

/// True if these services are a stack without problems, whose standby has a copy and whose owner is older than the release.
fn is_protected_as_before(view: &ClusterView, services: &[&ServiceView], released_at: WallMs) -> bool {
    let Some(owner) = services.iter().find(|service| service.spec.stack.is_some()) else { return false };
    let mut standbys = view.data_of(&owner.name).flat_map(|data| &data.standbys);
    owner.versions.first().is_some_and(|newest| newest.at < released_at)
        && standbys.any(|standby| standby.taken_at.is_some())
        && services.iter().all(|service| service.problems.is_empty())
}

async fn fetch_deployed(
    client: &mut ApiClient,
    deploy: &AcceptedDeploy,
    is_routine: bool,
) -> Result<ClusterView, ApiError> {
    let began = Instant::now();
    loop {
        let view = fetch_selection(client, false, ViewSelection::of_services(&deploy.services)).await?.view;
        let is_copying = |data: &DataView| {
            // A standby's first attempt often fails because an instance is still starting, and is soon repeated.
            let is_expected =
                (data.standby_trouble.is_none() && view.standing.voters > 1) || !data.standbys.is_empty();
            deploy.includes(&data.service) && is_expected && lacks_first_copy(&view, data)
        };
        let is_early = view.revision.0 < deploy.revision
            || (deploy.has_waited
                && !is_routine
                && view.services.values().any(|row| deploy.includes(&row.name) && awaits_probes(&view, row)))
            || (deploy.has_waited && view.data.values().any(|data| is_copying(data)));
        if !is_early || began.elapsed() >= FIRST_COPY_WAIT {
            return Ok(view);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn is_only_on_loopback(service: &ServiceView) -> bool {
    let mut hosts = service.endpoints.iter().filter_map(|endpoint| endpoint.rsplit_once(':'));
    hosts.all(|(host, _)| is_loopback(host.trim_matches(['[', ']'])))
}

/// True if other nodes should soon say whether they get an answer.
fn awaits_probes(view: &ClusterView, service: &ServiceView) -> bool {
    // Nodes report the answers of only the newest services.
    let is_new = service.versions.first().is_some_and(|newest| view.at.duration_since(newest.at) < NEW_FOR);
    is_new
        && !service.answers
        && service.problems.is_empty()
        && offers_tcp(&service.spec)
        && !is_only_on_loopback(service)
}

fn lacks_first_copy(view: &ClusterView, data: &DataView) -> bool {
    data.node.is_some()
        && view.services.get(&data.service).is_some_and(|service| service.spec.state.standby.is_some())
        && data.standbys.iter().all(|standby| standby.taken_at.is_none())
}

fn is_running_newest(view: &ClusterView, service: &ServiceView) -> bool {
    let own = view.instances.values().filter(|instance| instance.service == service.name);
    let states = own.map(|it| {
        (if it.finished.is_some() { InstanceState::Running } else { it.state }, it.version == service.version)
    });
    has_enough_running(states, service.replicas.wanted)
}

/// Takes each instance's state, and whether its version is the newest. A dead node's instance is listed but not wanted.
fn has_enough_running(states: impl Iterator<Item = (InstanceState, bool)>, wanted: u32) -> bool {
    let running = Vec::from_iter(states.filter(|(state, _)| *state == InstanceState::Running));
    running.len() >= wanted as usize && running.iter().all(|(_, is_newest)| *is_newest)
}

fn is_on_all_addresses(port: &PortMapping) -> bool {
    matches!(port.address.as_deref(), None | Some("0.0.0.0" | "::"))
}

/// An endpoint names only the node's address, from which a reader would conclude that the port is private.
fn describe_public_ports<'a>(
    specs: impl Iterator<Item = &'a ServiceSpec>,
    is_compose: bool,
) -> Option<String> {
    let mut open = Vec::new();
    // A port behind a floating address cannot be private.
    for spec in specs.filter(|spec| spec.addresses.is_empty()) {
        let Workload::Container(container) = &spec.workload else { continue };
        let mut ports = container.ports.iter().filter(|port| is_on_all_addresses(port));
        if ports.any(|port| spec.listen.is_none_or(|listen| !listen.closes(port, &[]))) {
            open.push(spec.name.as_str());
        }
    }
    let place = if is_compose { " under x-quorate" } else { "" };
    (!open.is_empty()).then(|| {
        format!(
            "Ports of {} are also open on any public address of the host, and Docker bypasses ufw. To close them, add \
             listen: private{place}, and check with `quorate doctor`.",
            open.join(", ")
        )
    })
}

/// The service's own floating address or, for a container, that of a service which always shares its node.
fn find_floating_address(view: &ClusterView, spec: &ServiceSpec) -> Option<String> {
    let find_root = |first: &ServiceSpec| {
        let mut root = first;
        while let Some(next) = root.relations().with.as_ref().and_then(|name| view.services.get(name)) {
            root = &next.spec;
        }
        (root.replicas == 1 && !root.is_on_every_node()).then(|| root.name.clone())
    };
    if let Some(own) = spec.addresses.first() {
        return Some(own.ip.to_string());
    }
    let root = find_root(spec).filter(|_| matches!(spec.workload, Workload::Container(_)))?;
    let mut neighbours = view.list_specs().filter(|other| find_root(other).as_ref() == Some(&root));
    neighbours.find_map(|other| other.held_addresses().first()).map(|address| address.ip.to_string())
}

fn describe_access(
    view: &ClusterView,
    service: &ServiceView,
    is_running: bool,
    entrances: &Entrances,
) -> Option<String> {
    let spec = &*service.spec;
    let floating = find_floating_address(view, spec);
    let ports = Vec::from_iter(spec.list_host_ports(&[]).into_iter().map(|(_, port)| port));
    let name = &service.name;
    let Some(main) = spec.find_offered_port() else {
        return spec.addresses.first().map(|address| format!("{name} has the address {}.", address.ip));
    };
    let is_open = ports.first().is_none_or(is_on_all_addresses) && !is_only_on_node_address(spec);
    let is_udp = ports.first().is_some_and(|port| port.transport == Transport::Udp);
    let is_local = ports.first().is_some_and(|port| port.address.as_deref().is_some_and(is_loopback));
    let dialled = ports.first().map(|port| port.container).filter(|port| *port > 0).unwrap_or(80);
    let stable = entrances.stable_names.get(name.as_str()).map(|stable| format!("{stable}:{dialled}"));
    // Only the name follows a primary: the other endpoints are those of its replicas.
    let is_found_by_name = spec.has_primary() && floating.is_none() && !is_only_on_loopback(service);
    let place = match floating {
        Some(ip) if main > 0 && is_open => format!("at {}", format_address(&ip, main)),
        _ if is_found_by_name && stable.is_some() => format!("at {}", stable.as_deref().unwrap_or_default()),
        _ if is_running && service.endpoints.len() > MAX_SHOWN => {
            format!("at {} and {} more", service.endpoints[0], service.endpoints.len() - 1)
        }
        _ if is_running && !service.endpoints.is_empty() => match &service.nodes[..] {
            [node] => format!("at {} on {node}", service.endpoints.join(", ")),
            _ => format!("at {}", service.endpoints.join(", ")),
        },
        _ if main > 0 => format!("on port {main} of its node"),
        _ => format!("on a port that `quorate catalogue {name}` shows"),
    };
    // On loopback, the health check takes the same way as a client.
    let is_checked = is_only_on_loopback(service) && spec.health.check.is_some() && spec.addresses.is_empty();
    let has_answered = is_running && (service.answers || is_checked);
    let mut line = format!("{name} {} {place}", if has_answered { "answers" } else { "should answer" });
    if is_udp {
        line.push_str(" (UDP)");
    }
    let others = Vec::from_iter(ports.iter().skip(1).filter(|port| port.host > 0));
    if !others.is_empty() {
        let shown = Vec::from_iter(others.iter().take(MAX_SHOWN).map(|port| port.describe_host_port()));
        line.push_str(&format!(", and also on {}", shown.join(", ")));
    }
    if others.len() > MAX_SHOWN {
        line.push_str(&format!(" and {} more", others.len() - MAX_SHOWN));
    }
    if is_local && stable.is_some() {
        line.push_str("; its name in the cluster does not reach a port on loopback");
    } else if let Some(stable) = stable.filter(|_| !is_found_by_name) {
        line.push_str(&format!("; its name in the cluster is {stable}"));
    }
    if let Some(route) = describe_route(spec, entrances.front.as_ref()) {
        line.push_str(&format!("; {route}"));
    }
    let is_doubtful = !entrances.is_routine || !service.problems.is_empty();
    if is_running && !has_answered && is_doubtful && offers_tcp(spec) && !is_only_on_loopback(service) {
        line.push_str(&format!(". No other node has confirmed that; see `quorate why {name}`"));
    }
    Some(line + ".")
}

fn is_pinned(spec: &ServiceSpec) -> bool {
    spec.placement.constraints.iter().any(|constraint| constraint.attribute == "node" && constraint.equal)
}

/// The services of the deploy that would have to start elsewhere.
struct DeployedStack<'a> {
    view: &'a ClusterView,
    services: Vec<&'a ServiceView>,
    is_compose: bool,
}

impl DeployedStack<'_> {
    fn find_service(&self, instance: &LostInstance) -> Option<&ServiceView> {
        let (name, _) = instance.slot.split_once('/')?;
        self.services.iter().copied().find(|service| service.name.as_str() == name)
    }

    /// Prefers the nodes with data, whose death is the most likely to hurt.
    fn choose_nodes(&self) -> Vec<NodeId> {
        let mut services = self.services.clone();
        services.sort_by_key(|service| service.spec.state.dir.is_none());
        let mut seen = BTreeSet::new();
        let nodes = services.into_iter().flat_map(|service| service.nodes.iter().cloned());
        nodes.filter(|node| seen.insert(node.clone())).take(MAX_SHOWN).collect()
    }

    /// True if clients would have to find a service again after a failover.
    fn lacks_address(&self) -> bool {
        let specs = Vec::from_iter(self.services.iter().map(|service| &*service.spec));
        specs.iter().any(|spec| spec.find_offered_port().is_some())
            && specs.iter().all(|spec| spec.addresses.is_empty() && !spec.labels.contains_key("host"))
    }

    /// Names the keys that would let this service start without its node.
    fn advise_on_data(&self, spec: &ServiceSpec) -> String {
        let name = &spec.name;
        match (&spec.state.standby, self.is_compose) {
            (Some(_), true) => {
                "To fail over, allow a greater loss under x-quorate, such as max_loss: 5m.".to_owned()
            }
            (Some(_), false) => format!("To fail over, raise state.max_loss of {name}, for example to 5m."),
            (None, true) => {
                let address = if self.lacks_address() { ", address: FREE_IP" } else { "" };
                format!(
                    "To fail over, add this line to the Compose file: x-quorate: {{copies: 1, max_loss: 5m{address}}}"
                )
            }
            (None, false) => format!("To fail over, add copies: 1 and max_loss: 5m under state of {name}."),
        }
    }

    /// There is no forecast until the instances run, but the file already shows who would wait.
    fn describe_unplaced(&self) -> Vec<String> {
        let mut specs = self.services.iter().map(|service| &*service.spec);
        if let Some(spec) = specs.clone().find(|spec| is_pinned(spec)) {
            return vec![format!("{} may run on only one node, and will not fail over.", spec.name)];
        }
        let would_wait = |spec: &&ServiceSpec| {
            spec.state.dir.is_some()
                && !spec.has_primary()
                && !spec.declares_only_database()
                && spec.state.standby.is_none()
                && spec.own_max_loss().or(self.view.cluster.max_loss) == Some(MaxLoss::Nothing)
        };
        match specs.find(would_wait) {
            Some(spec) => vec![
                format!("If its node dies, {} will wait for its data until that node is back.", spec.name),
                self.advise_on_data(spec),
            ],
            None if self.services.iter().any(|service| service.spec.state.dir.is_some()) => {
                vec![
                    "Once the instances run, `quorate what-if` shows what the death of a node would mean."
                        .to_owned(),
                ]
            }
            None => Vec::new(),
        }
    }

    fn describe_death(&self, node: &NodeId, loss: &NodeLoss) -> Vec<String> {
        if loss.costs_quorum {
            return vec![format!(
                "If {node} dies, nothing starts elsewhere, because a failover needs a majority of the voters; see `quorate nodes`."
            )];
        }
        let stuck = Vec::from_iter(loss.instances.iter().filter(|instance| !instance.is_replaced()));
        // The companions of a service that waits for its data stay down only because of that service.
        let waiting = stuck.iter().find(|instance| instance.data == Some(DataFate::Waits));
        match waiting.or(stuck.first()) {
            Some(instance) => self.describe_outage(node, instance),
            None => self.describe_failover(node, &loss.instances),
        }
    }

    fn describe_outage(&self, node: &NodeId, instance: &LostInstance) -> Vec<String> {
        let slot = &instance.slot;
        let Some(spec) = self.find_service(instance).map(|service| &*service.spec) else { return Vec::new() };
        if is_pinned(spec) {
            return vec![format!(
                "If {node} dies, {slot} stays down until {node} is back, because it may run only there."
            )];
        }
        let mut lines = vec![forecast_instance(instance, node)];
        let mut problems = self.services.iter().flat_map(|service| &service.problems);
        if let Some(problem) = problems.find(|problem| problem.kind == ProblemKind::UnfitStandby) {
            lines.push(format!("{}.", problem.describe()));
            return lines;
        }
        // The members of a service with a primary are protected by its replicas, not by standby copies.
        if instance.data == Some(DataFate::Waits) && !spec.has_primary() {
            let data = self.view.data.get(slot);
            lines.push(match data.and_then(|data| data.standby_trouble.as_ref()) {
                Some(trouble) => format!("It is not protected: {trouble}."),
                None if data.is_some_and(|data| lacks_first_copy(self.view, data)) => {
                    format!(
                        "Its first standby copy is not complete yet; `quorate state {slot}` shows when it is."
                    )
                }
                None => self.advise_on_data(spec),
            });
        }
        lines
    }

    fn describe_failover(&self, node: &NodeId, instances: &[LostInstance]) -> Vec<String> {
        let is_special = |instance: &&LostInstance| {
            instance.member.is_some() || (instance.leaves_data && instance.bounded_loss().is_none())
        };
        let mut lines = match (instances, instances.iter().find(is_special)) {
            ([], _) => return Vec::new(),
            (_, Some(instance)) | ([instance], None) => vec![forecast_instance(instance, node)],
            (_, None) => vec![describe_joint_start(node, instances)],
        };
        if self.is_compose && self.lacks_address() {
            lines.push(
                "Its address then changes. To keep one, add address: FREE_IP under x-quorate.".to_owned(),
            );
        }
        lines
    }
}

/// Words the start of several instances that need no operator as one sentence.
fn describe_joint_start(node: &NodeId, instances: &[LostInstance]) -> String {
    let targets = BTreeSet::from_iter(instances.iter().filter_map(|instance| instance.to.as_ref()));
    let place = match Vec::from_iter(targets)[..] {
        [only] => only.to_string(),
        _ => "other nodes".to_owned(),
    };
    let time = instances.iter().filter_map(|instance| instance.back_in_ms).max();
    let time = time
        .map(|time| format!(" in about {}", Millis(time.0.div_ceil(1_000).max(1) * 1_000).format_rounded()));
    let loss = instances.iter().filter_map(LostInstance::bounded_loss).max();
    let loss = loss.map(|loss| format!(", and lose {}", describe_lost_writes(Some(loss))));
    let owners =
        Vec::from_iter(instances.iter().filter_map(|instance| instance.slot.strip_suffix(".stack/0")));
    if let ([stack], Some(loss)) = (&owners[..], &loss) {
        let time = time.unwrap_or_default();
        return format!(
            "If {node} dies, the services of {stack} start from a standby copy on {place}{time}{loss}."
        );
    }
    format!(
        "If {node} dies, its {} instances start again on {place}{}{}.",
        instances.len(),
        time.unwrap_or_default(),
        loss.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_services};

    use super::*;

    #[test]
    fn a_route_is_an_https_address_if_a_front_has_certificates() {
        let text = "name: web\nlabels: {host: '* shop.example'}\nspec: {command: [a]}\n---\n\
                    name: front\nspec: {command: [a], ports: {https: 443}}\n\
                    health: {tcp: {port: https}, certificate_port: https}";
        let specs = parse_services(text, &SpecDefaults::default()).unwrap();
        assert_eq!(
            describe_route(&specs[0], specs.get(1)).unwrap(),
            "front routes https://shop.example to it"
        );
        assert_eq!(describe_route(&specs[0], None).unwrap(), "a front would route shop.example to it");
    }

    #[test]
    fn an_instance_on_a_dead_node_is_not_awaited() {
        let new = (InstanceState::Running, true);
        let states = [new, new, (InstanceState::RunningUnconfirmed, false)];
        assert!(has_enough_running(states.into_iter(), 2));
        assert!(!has_enough_running(states.into_iter(), 3));
        assert!(!has_enough_running([new, (InstanceState::Running, false)].into_iter(), 1));
    }

    #[test]
    fn only_a_port_on_all_addresses_is_called_public() {
        for (listen, port, is_public) in
            [("auto", "8090:80", true), ("private", "8090:80", false), ("all", "127.0.0.1:8090:80", false)]
        {
            let text = format!(
                "name: web\nexecutor: docker\nlisten: {listen}\nspec: {{image: a, ports: ['{port}']}}"
            );
            let specs = parse_services(&text, &SpecDefaults::default()).unwrap();
            assert_eq!(describe_public_ports(specs.iter(), true).is_some(), is_public, "{text}");
        }
    }
}
