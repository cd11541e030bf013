//! Asks the network regularly who answers for each floating address, and checks a new address before it is deployed.

use std::sync::Arc;
use std::time::Duration;

use quorate_host::lock::lock;
use quorate_host::network::may_add_addresses;
use quorate_host::ticks::next_tick;
use quorate_model::address::{KnownNetworks, ProbeHistory};

use crate::assets::load_stored_config;
use crate::context::NodeContext;

const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// Each question is a broadcast, so the interval grows by one step for this many nodes that ask.
const NODES_PER_INTERVAL: usize = 8;

pub(crate) async fn watch_addresses(context: Arc<NodeContext>) {
    let Some(instances) = context.local_work.instances.as_ref().filter(|_| may_add_addresses()) else {
        return;
    };
    let weak = Arc::downgrade(&context);
    instances.read_secrets_with(Box::new(move |name| {
        let node = weak.upgrade().ok_or_else(|| anyhow::anyhow!("the node is stopping"));
        Box::pin(async move { load_stored_config(&*node?, &name, 0).await })
    }));
    let mut history = ProbeHistory::default();
    loop {
        let state = context.applied_state();
        let watched = {
            let reports = lock(&context.node_reports);
            state.list_watched_addresses(|node| reports.last_heard(node).map(|heard| &heard.report))
        };
        let askers =
            if watched.is_empty() { 1 } else { state.nodes.values().filter(|it| it.keeps_log()).count() };
        drop(state);
        instances.probe_addresses(watched, &mut history).await;
        tokio::time::sleep_until(next_tick(
            ROUND_INTERVAL * askers.div_ceil(NODES_PER_INTERVAL).max(1) as u32,
        ))
        .await;
    }
}

/// The networks of the nodes, and the addresses of the services.
pub(crate) fn list_known_networks(context: &NodeContext) -> KnownNetworks {
    let state = context.applied_state();
    let reports = lock(&context.node_reports);
    let heard = state.nodes.keys().filter_map(|node| reports.last_heard(node));
    let subnets = heard.flat_map(|received| received.report.list_networks()).cloned().collect();
    drop(reports);
    let deployed =
        state.services.values().flat_map(|service| &service.spec.addresses).map(|it| it.ip).collect();
    KnownNetworks { subnets, deployed }
}
