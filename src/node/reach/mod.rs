//! Finds out which links to the other nodes work. Every node is probed on every segment over a separate connection, and
//! so are arbiters. Each probe carries its sender's reachability rows. `detect` draws the conclusions.

pub(super) mod address_announcement;
pub(super) mod address_sync;
mod arbiter;
mod large_packets;
mod one_way_probe;
mod probe;
mod probe_server;
mod protocol;
mod strain_meter;
pub(super) mod unit_watch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_host::ticks::next_tick;
use quorate_model::ids::{Endpoint, NodeId, RaftId, Segment};
use quorate_model::units::Millis;
use quorate_state::State;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::context::NodeContext;
use crate::context::this_node::ThisNode;
pub(super) use crate::reach::probe_server::answer_probes;

/// The shortest and the longest time between two probes of a link, as long as there are few links.
const MIN_INTERVAL: Duration = Duration::from_millis(50);
const MAX_INTERVAL: Duration = Duration::from_millis(500);
/// With many links, the probe interval grows by this much per link, which limits the cost of probing.
const TIME_PER_LINK: Duration = Duration::from_millis(10);
/// How many nodes get large pings from this one. Up to five nodes, that covers every link.
const LARGE_PING_PEERS: usize = 4;

/// One link: a node and one of its addresses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct LinkTarget {
    node: NodeId,
    raft_id: RaftId,
    endpoint: Endpoint,
}

impl LinkTarget {
    fn build_hello(&self, context: &NodeContext) -> protocol::Ping {
        protocol::Ping::Hello {
            cluster: context.this.identity.cluster.clone(),
            from: context.node_id().clone(),
            raft_id: context.this.raft_id,
            to: self.raft_id,
            segment: self.endpoint.segment.clone(),
        }
    }
}

async fn watch_link(context: Arc<NodeContext>, target: LinkTarget) {
    let small = probe::probe_link(context.clone(), target.clone());
    if quorate_state::entrances::is_loopback(&target.endpoint.host) {
        small.await;
    } else {
        tokio::join!(small, large_packets::probe_large_packets(context, target));
    }
}

/// True if the node is among those that follow this one by name, the first following the last.
fn is_near_in_ring(context: &NodeContext, node: &NodeId) -> bool {
    let state = context.applied_state();
    let names = || state.log_keepers().map(|(name, _)| name);
    let following = names().filter(|name| *name > context.node_id()).chain(names());
    following.take(LARGE_PING_PEERS).any(|name| name == node)
}

/// Probes until the node ends.
pub(super) async fn probe_links(context: Arc<NodeContext>) {
    let mut tasks: BTreeMap<LinkTarget, JoinHandle<()>> = BTreeMap::new();
    for arbiter in &context.options.config.arbiters {
        tokio::spawn(arbiter::probe_arbiter(context.clone(), arbiter.clone()));
    }
    if let Some(datagrams) = context.peers.datagrams.clone() {
        tokio::spawn(one_way_probe::receive_datagrams(context.clone(), datagrams));
    }
    let mut strain_meter = strain_meter::StrainMeter::default();
    let mut due = Instant::now();
    while !*context.wakeups.stopping.borrow() {
        let interval = probe_interval(&context);
        sleep_until(due).await;
        let late = due.elapsed();
        due = next_tick(interval);
        let state = context.applied_state();
        let targets = link_targets(&context.this, &state);
        let round_trip_us =
            |target: &LinkTarget| lock(&context.peers.reach).rtt_us(&target.node, &target.endpoint.segment);
        let nearest_us = targets.iter().filter_map(round_trip_us).min().unwrap_or(0);
        strain_meter.sample(&context, late, Millis(u64::from(nearest_us / 1_000)));
        tasks.retain(|target, task| {
            let wanted = targets.contains(target);
            if !wanted {
                task.abort();
            }
            wanted
        });
        for target in targets {
            tasks
                .entry(target)
                .or_insert_with_key(|target| tokio::spawn(watch_link(context.clone(), target.clone())));
        }
        update_reach(&context, &state, late);
        let paths = lock(&context.peers.reach).list_path_troubles();
        let mut report = lock(&context.peers.probes);
        if report.paths != paths {
            Arc::make_mut(&mut report).paths = paths;
        }
    }
    for task in tasks.into_values() {
        task.abort();
    }
}

/// The time from one probe of a link to the next.
fn probe_interval(context: &NodeContext) -> Duration {
    let heartbeat = Duration::from_millis(context.applied_state().cluster.settings.terms.heartbeat.0);
    let link_count = u32::try_from(lock(&context.peers.reach).link_count()).unwrap_or(u32::MAX);
    (heartbeat / 2).clamp(MIN_INTERVAL, MAX_INTERVAL).max(TIME_PER_LINK * link_count)
}

/// Returns a link to every other node with a log, on every segment shared with this node. If they share no segment, all
/// of the other node's segments are used.
fn link_targets(this_node: &ThisNode, state: &State) -> Vec<LinkTarget> {
    let own: Vec<&Segment> =
        this_node.static_facts.endpoints.iter().map(|endpoint| &endpoint.segment).collect();
    let others = state.log_keepers().filter(|(node, _)| *node != this_node.node_id());
    let of = |(node, record): (&NodeId, &quorate_state::NodeRecord)| {
        let all = &record.facts.endpoints;
        let shared = all.iter().any(|endpoint| own.contains(&&endpoint.segment));
        let taken = all.iter().filter(|endpoint| !shared || own.contains(&&endpoint.segment));
        let target = |endpoint: &Endpoint| LinkTarget {
            node: node.clone(),
            raft_id: record.raft_id,
            endpoint: endpoint.clone(),
        };
        taken.map(target).collect::<Vec<_>>()
    };
    others.flat_map(of).collect()
}

/// Forgets removed nodes, records how late this node's timer fired, and rebuilds its own row when due.
fn update_reach(context: &NodeContext, state: &State, late: Duration) {
    let now = boot_now();
    let terms = state.cluster.settings.terms;
    let (leader, term) = {
        let status = context.replica.status.borrow();
        let leader =
            status.leader.and_then(|id| state.node_by_raft_id(RaftId(id))).map(|(node, _)| node.clone());
        (leader, status.term)
    };
    let lease_left = context.leases.current().map_or(Millis(0), |lease| lease.time_left(now));
    let mut reach = lock(&context.peers.reach);
    reach.retain_nodes(|node| state.nodes.contains_key(node));
    reach.record_delay(Millis(late.as_millis() as u64), now, terms);
    let header = crate::context::reach_state::RowHeader {
        from: context.node_id(),
        boot: &context.this.boot,
        leader,
        term,
        lease_left,
    };
    if reach.refresh_own_row(header, now, terms) {
        drop(reach);
        context.wakeups.control.notify_one();
    }
}
