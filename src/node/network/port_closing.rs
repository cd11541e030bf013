//! Keeps the private ports of this node's instances closed to the public side, and open to the other nodes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_host::lock::lock;
use quorate_host::own_address::{choose_listen_address, is_private, list_choices};
use quorate_host::ticks::next_tick;
use quorate_model::ids::InstanceId;
use quorate_model::observation::{InstancePhase, Unavailable};
use quorate_names::{PortClosure, PrivateTable};
use quorate_state::State;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep_until, timeout};

use crate::context::NodeContext;

/// How soon a new node or a flushed table is noticed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LOOKUP_INTERVAL: Duration = Duration::from_secs(30);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

fn list_node_hosts(state: &State) -> BTreeSet<String> {
    let endpoints = state.nodes.values().flat_map(|node| &node.facts.endpoints);
    endpoints.map(|endpoint| endpoint.host.clone()).collect()
}

fn find_advertised_host(context: &NodeContext) -> &str {
    context.this.static_facts.endpoints.first().map_or("", |endpoint| endpoint.host.as_str())
}

fn list_node_addresses(context: &NodeContext, state: &State, earlier: &PortClosure) -> BTreeSet<IpAddr> {
    let mut addresses = BTreeSet::new();
    let mut is_complete = state.nodes.get(context.node_id()).is_some();
    let resolved = lock(&context.names.resolved_nodes);
    for host in list_node_hosts(state) {
        match (host.parse::<IpAddr>(), resolved.get(&host)) {
            (Ok(address), _) => _ = addresses.insert(address),
            (Err(_), Some(found)) => addresses.extend(found.iter().copied()),
            (Err(_), None) => is_complete = false,
        }
    }
    // An agent's State lacks most other agents, but its map has those that run a front or another server.
    if context.options.config.agent {
        let map = context.names.map.borrow().clone();
        let ports = map.entries.values().flat_map(|entry| &entry.backends).flat_map(|backend| &backend.ports);
        addresses.extend(ports.map(|port| IpAddr::V4(*port.target.ip())));
    }
    if !is_complete {
        addresses.extend(earlier.nodes.iter().copied());
    }
    addresses
}

fn plan_closure(context: &NodeContext, earlier: &PortClosure) -> PortClosure {
    let state = context.applied_state();
    let local = choose_listen_address(find_advertised_host(context), context.local_address);
    let mut running = BTreeSet::new();
    if let Some(instances) = &context.local_work.instances {
        for report in instances.list_slots().into_values() {
            let instance =
                report.instance.filter(|instance| !matches!(instance.phase, InstancePhase::Exited(_)));
            running.extend(instance.map(|instance| instance.id.clone()));
        }
    }
    // An instance may outlive its claim or the node's address, and a node that restarts may not know its claims yet.
    let is_uninformed = state.nodes.get(context.node_id()).is_none();
    let kept = earlier.ports.iter().filter(|(id, _)| is_uninformed || running.contains(id));
    let mut ports = BTreeSet::from_iter(kept.cloned());
    let mut opened = BTreeSet::new();
    for (slot, claim) in state.claims_on_node(context.node_id()) {
        let Some(service) = state.services.get(&slot.service) else { continue };
        let id = InstanceId { slot: slot.clone(), token: claim.token };
        let closed =
            service.spec_of(claim.version).list_closed_ports(state.ports_of(slot, claim.token), local);
        if closed.is_empty() {
            // A deploy can open the port of a process without restarting it.
            opened.insert(id.clone());
        }
        ports.extend(closed.into_iter().map(|port| (id.clone(), port)));
    }
    ports.retain(|(id, _)| !opened.contains(id));
    PortClosure { ports, nodes: list_node_addresses(context, &state, earlier), failure: None }
}

fn has_public_address(context: &NodeContext) -> bool {
    let own = list_choices().into_iter().map(|(_, address)| address);
    own.chain(find_advertised_host(context).parse::<IpAddr>().ok()).any(|address| !is_private(address))
}

/// Returns once the ports of all claims on this node are closed, or the failure is reported.
pub(crate) async fn close_ports(context: &NodeContext) {
    if !context.names.owns_host {
        return;
    }
    let mut table = context.names.private_table.lock().await;
    let wanted = plan_closure(context, table.closure());
    table.update(&context.options.data_dir, wanted).await;
    let failure = table.closure().failure.as_ref().filter(|_| has_public_address(context));
    *lock(&context.names.open_ports_fault) = failure.map(|failure| {
        Arc::new(Unavailable {
            why: format!(
                "the node cannot close the ports of databases and back ends to the public side: {failure}"
            ),
            remedy:
                "install the package nftables and run the node as root, or reboot if the kernel was upgraded"
                    .to_owned(),
        })
    });
}

async fn resolve_host(host: String) -> Option<(String, Vec<IpAddr>)> {
    let found = timeout(LOOKUP_TIMEOUT, lookup_host(format!("{host}:0"))).await.ok()?.ok()?;
    Some((host, found.map(|address| address.ip()).collect()))
}

pub(crate) async fn keep_ports_closed(context: Arc<NodeContext>) {
    if !context.names.owns_host {
        if context.options.config.keeps_names == Some(false)
            && let Err(error) = PrivateTable::give_back(&context.options.data_dir).await
        {
            tracing::warn!("the table of private ports was not removed from this host: {error:#}");
        }
        return;
    }
    let mut looked_up = BTreeSet::new();
    let mut looked_up_at = Instant::now();
    loop {
        close_ports(&context).await;
        let mut names = list_node_hosts(&context.applied_state());
        names.retain(|host| host.parse::<IpAddr>().is_err());
        if names == looked_up && looked_up_at.elapsed() < LOOKUP_INTERVAL {
            sleep_until(next_tick(CHECK_INTERVAL)).await;
            continue;
        }
        let lookups = Vec::from_iter(names.iter().cloned().map(resolve_host));
        let answers = join_all(lookups).await;
        // A name keeps its last addresses while the resolver fails.
        lock(&context.names.resolved_nodes).extend(answers.into_iter().flatten());
        looked_up = names;
        looked_up_at = Instant::now();
    }
}
