//! Folds the services that need attention by their cause, so that one dead node is one row and not 152.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::spec::{ExecutorKind, Priority};
use quorate_view::{
    ClusterView, Health, InstanceState, InstanceView, NodeState, NodeView, ServiceView, Severity, VerdictWord,
};

use crate::fitted_text::{FittedText, forms};
use crate::phrases::{count_noun, pick};
use crate::service_index::ServiceIndex;

/// A service is judged by this many of its instances, so that a very large one does not slow every view.
const MAX_EXAMINED: usize = 256;

/// Fewer services than this that fail on one node probably have causes of their own.
const MIN_SHARED_FAILURES: usize = 3;

/// Services that need attention for the same reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trouble {
    pub cause: TroubleCause,
    /// The level of the worst service.
    pub level: Severity,
    /// The highest priority among the services of that level.
    pub priority: Priority,
    /// Never empty. The worst comes first: by level, then by priority, then by name.
    pub services: Vec<ServiceName>,
    /// How many of the services are down. These come first; the others still serve, or are starting.
    pub down: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum TroubleCause {
    /// The viewer has no quorum, so it does not know how the services are.
    NoQuorum,
    /// The node that has their instances or their data is suspect, lost or fenced.
    SilentNode(NodeId),
    /// The node is alive, but the engine that runs the instances is unavailable.
    StoppedEngine(NodeId, ExecutorKind),
    /// The node is alive, but cannot tell whether the instances run.
    SilentGuard(NodeId),
    /// Several services fail on this node, and the view does not show why.
    FailingOn(NodeId),
    /// No node fits their instances.
    NoRoom,
    /// Their instances are being started again.
    Restarting,
    /// The service has a cause of its own, and is alone in its trouble.
    Service(ServiceName),
}

impl TroubleCause {
    pub fn node(&self) -> Option<&NodeId> {
        match self {
            Self::SilentNode(node)
            | Self::StoppedEngine(node, _)
            | Self::SilentGuard(node)
            | Self::FailingOn(node) => Some(node),
            Self::NoQuorum | Self::NoRoom | Self::Restarting | Self::Service(_) => None,
        }
    }
}

impl Trouble {
    /// Such as `152 services are down on n2: its guard does not answer`. It has no full stop.
    pub fn sentence(&self) -> FittedText {
        let count = self.services.len();
        let counted = count_noun(count, "service");
        let named = match &self.services[..] {
            [only] => only.to_string(),
            _ => counted.clone(),
        };
        let is = pick(count, "is", "are");
        let state = match self.down {
            0 => "degraded",
            down if down == count => "down",
            _ => "down or degraded",
        };
        let on_node = |node: &NodeId, cause: &str| {
            forms![
                "{named} {is} {state} on {node}: {cause}",
                "{named} {is} {state} on {node}",
                "{counted} {is} {state} on one node",
            ]
        };
        match &self.cause {
            TroubleCause::NoQuorum => {
                forms![
                    "{named} cannot be judged without a quorum",
                    "{counted} cannot be judged without a quorum"
                ]
            }
            TroubleCause::SilentNode(node) => on_node(node, "the node does not answer"),
            TroubleCause::StoppedEngine(node, engine) => {
                on_node(node, &format!("{engine} is unavailable there"))
            }
            TroubleCause::SilentGuard(node) => on_node(node, "its guard or engine does not answer"),
            TroubleCause::FailingOn(node) => on_node(node, "their instances fail there"),
            TroubleCause::NoRoom => {
                forms!["{named} {is} {state}: no node fits", "{counted} {is} {state}: no node fits"]
            }
            TroubleCause::Restarting => forms!["{named} {is} restarting", "{counted} {is} restarting"],
            TroubleCause::Service(_) => forms!["{named} {is} {state}", "{counted} {is} {state}"],
        }
    }
}

/// Returns the troubles of a view, the worst first.
pub(crate) fn fold_troubles(view: &ClusterView, index: &ServiceIndex) -> Vec<Trouble> {
    let mut by_cause: BTreeMap<TroubleCause, Vec<&ServiceView>> = BTreeMap::new();
    for service in index.list_notable().filter(|service| service.verdict.level >= Severity::Warning) {
        by_cause.entry(find_cause(view, service)).or_default().push(service);
    }
    let mut troubles = Vec::new();
    for (cause, services) in by_cause {
        if matches!(cause, TroubleCause::FailingOn(_)) && services.len() < MIN_SHARED_FAILURES {
            let alone =
                |service: &ServiceView| fold(TroubleCause::Service(service.name.clone()), vec![service]);
            troubles.extend(services.into_iter().filter_map(alone));
        } else {
            troubles.extend(fold(cause, services));
        }
    }
    troubles.sort_by_key(|trouble| Reverse((trouble.level, trouble.priority, trouble.services.len())));
    troubles
}

fn fold(cause: TroubleCause, mut services: Vec<&ServiceView>) -> Option<Trouble> {
    // The sort is stable, and the services come in the order of their names.
    services.sort_by_key(|service| Reverse((service.verdict.level, service.priority)));
    let worst = services.first()?;
    Some(Trouble {
        cause,
        level: worst.verdict.level,
        priority: worst.priority,
        down: services.iter().filter(|service| is_down(service)).count(),
        services: services.iter().map(|service| service.name.clone()).collect(),
    })
}

pub(crate) fn runs_twice(service: &ServiceView) -> bool {
    service.replicas.healthy > 0 && service.problems.iter().any(|problem| problem.kind.is_double_run())
}

pub(crate) fn is_down(service: &ServiceView) -> bool {
    service.verdict.level == Severity::Critical && !service.serves_in_part()
}

/// Lists the instances of a service that are not in order.
pub(crate) fn list_ailing_instances<'a>(
    view: &'a ClusterView,
    service: &ServiceName,
) -> impl Iterator<Item = &'a InstanceView> + use<'a> {
    let prefix = format!("{service}/");
    let rows = view.instances.range(prefix.clone()..).take_while(move |(key, _)| key.starts_with(&prefix));
    rows.take(MAX_EXAMINED).map(|(_, instance)| &**instance).filter(|instance| {
        let is_healthy =
            instance.observed && instance.state == InstanceState::Running && instance.health.is_good();
        !is_healthy && !instance.finished.as_ref().is_some_and(|finished| finished.well)
    })
}

fn find_cause(view: &ClusterView, service: &ServiceView) -> TroubleCause {
    let own = || TroubleCause::Service(service.name.clone());
    if !view.standing.quorum {
        return TroubleCause::NoQuorum;
    }
    // Among the consequences of a lost node, a second copy would read as an outage that can be waited out.
    if runs_twice(service) {
        return own();
    }
    let is_silent = |name: &&NodeId| view.nodes.get(*name).is_some_and(|node| node.state != NodeState::Alive);
    let mut needed_nodes =
        view.data_of(&service.name).filter(|data| data.waits).filter_map(|data| data.node.as_ref());
    if let Some(node) = needed_nodes.find(is_silent) {
        return TroubleCause::SilentNode(node.clone());
    }
    if service.verdict.word == VerdictWord::Displaced {
        return own();
    }
    let causes =
        list_ailing_instances(view, &service.name).filter_map(|it| find_instance_cause(view, service, it));
    // An instance that fails on a sound node says more than the row that a lost node has left behind.
    let telling = causes.min_by_key(|cause| match cause {
        TroubleCause::StoppedEngine(..) | TroubleCause::SilentGuard(_) => 0,
        TroubleCause::FailingOn(_) => 1,
        TroubleCause::SilentNode(_) => 2,
        TroubleCause::NoRoom => 3,
        TroubleCause::NoQuorum | TroubleCause::Restarting | TroubleCause::Service(_) => 4,
    });
    let standbys = view.data_of(&service.name).flat_map(|data| &data.standbys).map(|standby| &standby.node);
    let silent_node = service.nodes.iter().chain(standbys).find(is_silent);
    telling.or_else(|| silent_node.cloned().map(TroubleCause::SilentNode)).unwrap_or_else(own)
}

fn find_instance_cause(
    view: &ClusterView,
    service: &ServiceView,
    instance: &InstanceView,
) -> Option<TroubleCause> {
    let Some(node) = instance.node.as_ref().and_then(|name| view.nodes.get(name)) else {
        // An address needs no room. It waits for an instance of its service, or for a network.
        let lacks_room = service.spec.origin.address_of.is_none()
            && instance.waiting.iter().any(quorate_view::WaitingView::fits_nowhere);
        return lacks_room.then_some(TroubleCause::NoRoom);
    };
    let name = node.name.clone();
    if node.state != NodeState::Alive {
        return Some(TroubleCause::SilentNode(name));
    }
    if lacks_engine(node, service.executor) {
        return Some(TroubleCause::StoppedEngine(name, service.executor));
    }
    match instance.state {
        InstanceState::Unknown => Some(TroubleCause::SilentGuard(name)),
        InstanceState::Failed => Some(TroubleCause::FailingOn(name)),
        // A pause has its own remedy, which would be lost among the failures on the node.
        InstanceState::Running if instance.pause_reason.is_some() => None,
        InstanceState::Running if instance.health == Health::Unhealthy => Some(TroubleCause::FailingOn(name)),
        InstanceState::Starting | InstanceState::Running if instance.restarts > 0 => {
            Some(TroubleCause::FailingOn(name))
        }
        // A service that is critical has more to it than a start that will end by itself.
        InstanceState::Starting | InstanceState::Running => (instance.observed
            && service.verdict.level < Severity::Critical)
            .then_some(TroubleCause::Restarting),
        InstanceState::Waiting
        | InstanceState::RunningUnconfirmed
        | InstanceState::Stopping
        | InstanceState::Stopped => None,
    }
}

fn lacks_engine(node: &NodeView, engine: ExecutorKind) -> bool {
    node.executors.iter().any(|fact| fact.kind == engine && fact.unavailable.is_some())
}
