//! What silent nodes have left behind: the services that have moved, and those that wait for their data.

use std::collections::BTreeSet;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_view::delta::changed_rows;
use quorate_view::{ClusterView, InstanceState, NodeState, ServiceView};

use crate::damage::Damage;
use crate::departures::Departures;
use crate::fitted_text::{FittedText, forms};
use crate::phrases::{count_noun, name_some, pick};
use crate::trouble::list_ailing_instances;

/// Fewer services than this that wait for their data are advised on one by one.
const MIN_MANY_WAITS: usize = 4;

/// What a loss has cost, once no service is down any more.
#[derive(Debug, Clone, Default)]
pub(crate) struct Aftermath {
    /// The services that have left a lost node, and are whole again.
    moved: Vec<ServiceName>,
    is_lossless: bool,
    /// The lost nodes that ran a front on their own address, to which DNS may still lead visitors.
    lost_fronts: Vec<NodeId>,
    /// True if no service is down, and no instance waits for proof that it has stopped.
    pub is_settled: bool,
}

impl Aftermath {
    pub fn of(view: &ClusterView, damage: &Damage, silent_nodes: usize) -> Self {
        let mut ailing = damage.degraded.iter().flat_map(|name| list_ailing_instances(view, name));
        if !damage.down.is_empty()
            || ailing.any(|it| it.state == InstanceState::RunningUnconfirmed && !it.outlives_lease)
        {
            return Self::default();
        }
        let mut departures = Departures::default();
        departures.follow_view(&changed_rows(None, &view.nodes), view);
        let departed: Vec<&ServiceView> =
            departures.list_services().filter_map(|name| view.services.get(name)).map(|it| &**it).collect();
        // A synchronous replica has every confirmed write, but only while no second node is gone.
        let keeps_writes = |service: &&ServiceView| match &service.primary {
            Some(primary) => primary.sync > 0 && silent_nodes == 1,
            None => service.spec.state.dir.is_none(),
        };
        let whole = departed.iter().filter(|it| it.replicas.healthy >= it.replicas.wanted.max(1));
        Self {
            moved: whole.map(|service| service.name.clone()).collect(),
            is_lossless: departures.is_complete()
                && !departed.is_empty()
                && departed.iter().all(keeps_writes),
            lost_fronts: list_lost_fronts(view),
            is_settled: true,
        }
    }

    pub fn word(&self) -> FittedText {
        let names = name_some(&self.moved, "and");
        let moved = if self.moved.is_empty() {
            FittedText::default()
        } else {
            forms!["{names} restarted elsewhere.", "{names} moved."]
        };
        if !self.lost_fronts.is_empty() {
            let hosts = name_some(&self.lost_fronts, "or");
            let visitors = forms![
                "Visitors whom DNS sends to {hosts} may be delayed or fail.",
                "Visits to {hosts} may fail."
            ];
            return if self.moved.is_empty() { visitors } else { moved.followed_by(&visitors) };
        }
        if self.is_lossless {
            moved.map(|moved| format!("{moved} Nothing is lost.")).or(forms!["Nothing is lost."])
        } else {
            moved
        }
    }
}

fn list_lost_fronts(view: &ClusterView) -> Vec<NodeId> {
    let fronts = view.services.values().filter(|service| {
        service.spec.health.certificate_port.is_some() && service.spec.is_on_every_node() && !service.stopped
    });
    let instances = fronts.flat_map(|front| list_ailing_instances(view, &front.name));
    let nodes = BTreeSet::from_iter(instances.filter_map(|instance| instance.node.clone()));
    nodes
        .into_iter()
        .filter(|node| view.nodes.get(node).is_some_and(|row| row.state >= NodeState::Lost))
        .collect()
}

/// So many services wait for their data that no single one stands for them.
#[derive(Debug, Clone)]
pub(crate) struct ManyDataWaits {
    services: usize,
    /// The nodes that have the data. Never empty.
    pub nodes: Vec<NodeId>,
    has_other_copies: bool,
}

impl ManyDataWaits {
    pub fn find(view: &ClusterView, damage: &Damage, silent: &BTreeSet<&NodeId>) -> Option<Self> {
        let mut services = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        let mut has_other_copies = false;
        let has_no_primary =
            |name: &&ServiceName| view.services.get(*name).is_some_and(|it| it.primary.is_none());
        for name in damage.down.iter().filter(has_no_primary) {
            for data in view.data_of(name).filter(|data| data.waits) {
                if let Some(node) = data.node.as_ref().filter(|node| silent.contains(node)) {
                    services.insert(name);
                    nodes.insert(node);
                    has_other_copies |= data.other_copies().next().is_some();
                }
            }
        }
        let nodes = nodes.into_iter().cloned().collect();
        (services.len() >= MIN_MANY_WAITS).then_some(Self {
            services: services.len(),
            nodes,
            has_other_copies,
        })
    }

    pub fn word(&self, damage: &Damage) -> FittedText {
        let count = self.services;
        let names = name_some(&self.nodes, "and");
        let which = if self.has_other_copies { "newest" } else { "only" };
        let down = damage.word_down();
        let others = damage.down.len().saturating_sub(count);
        let too = (others > 0).then(|| {
            format!("{} {} {down} too.", count_noun(others, "other service"), pick(others, "is", "are"))
        });
        forms![
            "{count} services are {down}: their {which} data are on {names}.",
            "{count} services are {down}: their data are out of reach.",
        ]
        .followed_by(&FittedText::new(too))
    }
}
