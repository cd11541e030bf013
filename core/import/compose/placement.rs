//! Keeps the services of a project on one node, since their network does not span nodes. They follow the owner of
//! their volumes. In a project without one they follow one of themselves, the root.

use quorate_model::spec::{ServiceRole, ServiceSpec};

use super::host_ties::{HostTie, list_deployed_ties};
use super::project::ComposeProject;
use super::published_ports::list_published_ports;
use super::service::ComposeService;
use crate::context::SourceKey;
use crate::deployed::find_pinned_node;
use crate::draft::ServiceDraft;

/// The most ties that a note names.
const MAX_NAMED_TIES: usize = 4;

impl ComposeProject<'_> {
    pub(super) fn list_deployed(&self) -> impl Iterator<Item = &ServiceSpec> {
        let is_own =
            |spec: &&ServiceSpec| spec.group.as_ref().is_some_and(|group| group.as_str() == self.name);
        self.context.options.deployed.iter().filter(is_own)
    }

    /// Finds a service in the cluster by its name in the file.
    pub(super) fn find_deployed(&self, service: &str) -> Option<&ServiceSpec> {
        let name = self.qualify(service);
        self.list_deployed().find(|spec| spec.name.as_str() == name)
    }

    pub(super) fn find_deployed_pin(&self) -> Option<String> {
        self.list_deployed().filter(|spec| !spec.is_on_every_node()).find_map(find_pinned_node)
    }
}

pub(super) fn place_services(
    project: &ComposeProject<'_>,
    services: &mut [ComposeService],
    owner: Option<&mut ServiceDraft>,
) {
    let options = project.context.options;
    if let Some(node) = &options.node {
        services
            .iter_mut()
            .map(|service| &mut service.draft)
            .chain(owner)
            .for_each(|draft| draft.pin_to_node(node));
        if let Some(at) = project.extension.find_copies() {
            project.context.note(
                at,
                format!("with --node, the project runs only on {node}, so no other node keeps a copy"),
            );
        }
        return services.iter().for_each(|service| check_replicas(project, service));
    }
    let mut placed = Vec::from_iter(services.iter_mut().filter(|service| service.replicas.is_some()));
    let root = find_root(project, &placed);
    if let Some(node) = choose_pin(project, &placed, owner.is_some() || root.is_some()) {
        if let Some(owner) = owner {
            owner.pin_to_node(&node);
        }
        for service in &mut placed {
            service.draft.pin_to_node(&node);
            check_replicas(project, service);
        }
    } else if owner.is_some() {
        placed.iter().for_each(|service| check_replicas(project, service));
    } else if let Some(root) = root {
        let root = placed.remove(root);
        for service in placed.iter_mut().filter(|service| !root.earlier.contains(&service.name)) {
            service.draft.set_text("placement.with", &project.qualify(&root.name));
            check_replicas(project, service);
        }
    }
}

/// Returns the only node on which the project may run, and tells the user why.
fn choose_pin(
    project: &ComposeProject<'_>,
    placed: &[&mut ComposeService],
    has_root: bool,
) -> Option<String> {
    let options = project.context.options;
    let first = placed.first()?.draft.origin();
    let mut ties = Vec::from_iter(placed.iter().flat_map(|service| &service.host_ties));
    let is_cause = |tie: &HostTie| !matches!(tie, HostTie::ShippablePath(_));
    if ties.iter().any(|(tie, _)| is_cause(tie)) {
        ties.retain(|(tie, _)| is_cause(tie));
    }
    if let Some((_, at)) = ties.first().filter(|_| !options.allows_any_node) {
        let (causes, remedy) = describe_ties(&ties);
        let reason = format!("it depends on that host for {causes}");
        let remedy = format!("{remedy}; if every node has the same, use --any-node");
        report_pin(project, at, &options.local_node, &reason, &remedy);
        return Some(options.local_node.clone());
    }
    if !has_root && placed.len() > 1 && placed.iter().any(|service| !service.is_job) {
        let node = project.find_deployed_pin().unwrap_or_else(|| options.local_node.clone());
        let reason = "its services can follow only one that starts first, has one replica and keeps running";
        report_pin(project, &first, &node, reason, "give one such service restart: always");
        return Some(node);
    }
    let node = find_chosen_pin(project, placed)?;
    report_pin(project, &first, &node, "it is deployed that way", "use --any-node");
    Some(node)
}

/// The node of a deployed project that nothing in its files ties there, as after a deploy with `--node`.
fn find_chosen_pin(project: &ComposeProject<'_>, placed: &[&mut ComposeService]) -> Option<String> {
    if project.context.options.allows_any_node || project.extension.asks_for_failover() {
        return None;
    }
    let mut deployed = placed.iter().filter_map(|service| project.find_deployed(&service.name));
    let node = find_pinned_node(deployed.next()?)?;
    let is_from_file = placed.iter().any(|service| service.draft.has("placement.constraints"));
    let was_chosen = deployed.all(|spec| find_pinned_node(spec).as_ref() == Some(&node))
        && project.list_deployed().all(|spec| list_deployed_ties(spec).is_empty());
    (was_chosen && !is_from_file).then_some(node)
}

/// Returns the causes as a list, and what would remove them.
fn describe_ties(ties: &[&(HostTie, SourceKey)]) -> (String, String) {
    let mut causes = Vec::new();
    let mut remedies = Vec::new();
    for (tie, _) in ties {
        let cause = tie.describe();
        if !causes.contains(&cause) {
            causes.push(cause);
        }
        if !remedies.contains(&tie.remedy()) {
            remedies.push(tie.remedy());
        }
    }
    let more = causes.len().saturating_sub(MAX_NAMED_TIES);
    causes.truncate(MAX_NAMED_TIES);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    (causes.join(", ") + &more, remedies.join(", "))
}

/// No other node could keep a standby copy for a pinned project, so a file that asks for one is refused.
fn report_pin(project: &ComposeProject<'_>, at: &SourceKey, node: &str, reason: &str, remedy: &str) {
    let context = project.context;
    if project.extension.find_copies().is_some() {
        let message =
            format!("x-quorate asks for copies, but the project could run only on {node}, because {reason}");
        context.refuse(at, message, remedy);
    } else {
        let fact = format!("the project runs only on {node} and does not fail over, because {reason}");
        context.note(at, format!("{fact}; to change that, {remedy}"));
    }
}

/// Checks a service whose instances all run on one node.
fn check_replicas(project: &ComposeProject<'_>, service: &ComposeService) {
    let Some(replicas @ 2..) = service.replicas else { return };
    if let Some(port) = list_published_ports(&service.draft).into_iter().find(|port| port.host.is_some()) {
        project.context.refuse(
            port.origin,
            format!("{replicas} replicas cannot share this port: the project's network does not span nodes, so they run on one"),
            "use one replica, or list the container's port under expose instead; a public site also needs host under x-quorate",
        );
    }
}

/// Finds the service that the others follow. It cannot wait for a service that follows it. It may wait for steps, which
/// then run anywhere: they end before any server of the project starts.
fn find_root(project: &ComposeProject<'_>, services: &[&mut ComposeService]) -> Option<usize> {
    let is_first = |service: &ComposeService| {
        services
            .iter()
            .all(|other| other.role != ServiceRole::Server || !service.earlier.contains(&other.name))
    };
    // A new root would be placed on any node, and the running services would restart to follow it.
    let rank = |service: &ComposeService| {
        let deployed = project.find_deployed(&service.name);
        let is_followed = deployed.is_some_and(|own| {
            own.relations().with.is_none()
                && project.list_deployed().any(|other| other.relations().is_with(&own.name))
        });
        (!is_followed, deployed.is_none(), !service.earlier.is_empty())
    };
    let candidates = services.iter().enumerate().filter(|(_, it)| it.can_have_companions() && is_first(it));
    candidates.min_by_key(|(_, it)| rank(it)).map(|(at, _)| at)
}
