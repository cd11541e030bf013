//! Judges from one view whether a service can serve its clients.

use quorate_formats::sentences::is_uptime_wait;
use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::observation::{ExitKind, Health};
use quorate_model::reach::LinkFault;
use quorate_model::routes::list_routes;
use quorate_model::units::Millis;

use crate::model::cluster::{ClusterView, InstanceState, InstanceView, ServiceView};
use crate::trouble::problem::ProblemSubject;
use crate::wording::words::VerdictWord;

pub(crate) fn find_service<'a>(view: &'a ClusterView, subject: &ProblemSubject) -> Option<&'a ServiceView> {
    let ProblemSubject::Service(name) = subject else { return None };
    view.services.get(name).map(AsRef::as_ref)
}

pub(crate) fn list_instances<'a>(
    view: &'a ClusterView,
    name: &'a ServiceName,
) -> impl Iterator<Item = &'a InstanceView> {
    let rest = view.instances.range(format!("{name}/")..).map(|(_, row)| &**row);
    rest.take_while(move |row| row.service == *name)
}

/// An instance answers during its minimum uptime too, although it does not count as healthy yet.
pub(crate) fn is_serving(service: &ServiceView, instance: &InstanceView) -> bool {
    let is_unchecked = service.spec.health.check.is_none() && instance.health_detail.is_empty();
    let is_only_young =
        instance.health == Health::Starting && (is_unchecked || is_uptime_wait(&instance.health_detail));
    instance.observed
        && instance.state == InstanceState::Running
        && (instance.health.is_good() || is_only_young)
}

/// Returns the only instance that serves, if it runs on the viewer and nothing checks whether it is ready.
pub(crate) fn find_own_unchecked<'a>(
    view: &'a ClusterView,
    service: &'a ServiceView,
) -> Option<&'a InstanceView> {
    let mut serving = list_instances(view, &service.name).filter(|instance| is_serving(service, instance));
    let own = serving.next().filter(|instance| instance.node.as_ref() == Some(&view.me))?;
    let is_unchecked = service.spec.health.check.is_none() && service.primary.is_none();
    (is_unchecked && serving.next().is_none()).then_some(own)
}

pub(crate) fn has_routes(service: &ServiceView) -> bool {
    !list_routes(&service.spec.labels).is_empty()
}

pub(crate) fn is_wanted(service: &ServiceView) -> bool {
    service.replicas.wanted > 0 && !service.stopped && !service.deleting
}

pub(crate) fn is_down(view: &ClusterView, service: &ServiceView) -> bool {
    let refuses_writes = service.verdict.word == VerdictWord::NoWrites
        || service.primary.as_ref().is_some_and(|primary| primary.waiting.is_some());
    // An address may stay on the former primary's node until after the election, and leads to no primary there.
    let primary_node = service.primary.as_ref().and_then(|primary| primary.node.as_ref());
    let lacks_address = service.addresses.iter().any(|address| {
        !address.observed || primary_node.is_some_and(|node| address.node.as_ref() != Some(node))
    });
    let has_instance =
        service.replicas.healthy > 0 || list_instances(view, &service.name).any(|it| is_serving(service, it));
    // A step has no clients.
    is_wanted(service)
        && (refuses_writes || lacks_address || !has_instance)
        && !view.is_release_step(&service.name)
}

/// A host that refuses connections to its node's port is running and reachable. If another link to it fails in a
/// different way, the refusal may come from a firewall in between.
pub(crate) fn is_only_process_gone(view: &ClusterView, node: &NodeId) -> bool {
    let mut broken = view.links.rows.iter().filter(|link| link.to == *node && !link.ok).peekable();
    broken.peek().is_some() && broken.all(|link| link.fault == Some(LinkFault::Refused))
}

/// Returns for how long the health check had been failing, if it has just made an instance unhealthy.
pub(crate) fn measure_failed_checks(view: &ClusterView, service: &ServiceView) -> Option<Millis> {
    let check = service.spec.health.check.as_ref()?;
    let has_failed = |it: &InstanceView| {
        let was_killed = it.exit.as_ref().is_some_and(|exit| exit.kind == ExitKind::Unhealthy);
        it.health == Health::Unhealthy || (it.state == InstanceState::Failed && was_killed)
    };
    let time = Millis(check.interval.0.saturating_mul(u64::from(check.failures.saturating_sub(1))));
    list_instances(view, &service.name).any(has_failed).then_some(time)
}

/// Returns why the primary of a database stops its clients, and how late that is reported.
pub(crate) fn find_client_obstacle(service: &ServiceView) -> Option<(String, Millis)> {
    let primary = service.primary.as_ref()?;
    let member = primary.members.iter().find(|member| primary.instance.as_ref() == Some(&member.instance))?;
    member
        .problems
        .iter()
        .find_map(|it| Some((format!("{} {}", member.instance, it.text), it.stopped_clients_ms?)))
}
