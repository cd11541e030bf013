//! Finds out which links to the other nodes work: every node is probed on every segment over a connection of its own,
//! arbiters too, and each probe carries what its sender knows of all the others. Judges nothing.

pub(super) mod address_announcement;
pub(super) mod address_sync;
mod arbiter;
mod one_way_probe;
mod probe;
mod probe_server;
mod protocol;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::ids::{Endpoint, NodeId, RaftId, Segment};
use quorate_core::state::State;
use quorate_core::units::Millis;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

pub(super) use crate::node::context::reach_state::ReachState;
pub(super) use crate::node::reach::probe_server::answer_probes;

use crate::node::context::{NodeContext, lock};
use crate::ticks::next_tick;

/// The shortest and the longest time between two probes of a link, as long as there are few links.
const MIN_INTERVAL: Duration = Duration::from_millis(50);
const MAX_INTERVAL: Duration = Duration::from_millis(500);
/// Where there are many links, each gets so much time: that limits what probing costs.
const TIME_PER_LINK: Duration = Duration::from_millis(10);

/// One link: a node and one of its addresses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct LinkTarget {
    node: NodeId,
    raft_id: RaftId,
    endpoint: Endpoint,
}

/// Probes until the node ends.
pub(super) async fn probe_links(context: Arc<NodeContext>) {
    let mut tasks: BTreeMap<LinkTarget, JoinHandle<()>> = BTreeMap::new();
    for arbiter in &context.options.config.arbiters {
        tokio::spawn(arbiter::probe_arbiter(context.clone(), arbiter.clone()));
    }
    if let Some(datagrams) = context.datagrams.clone() {
        tokio::spawn(one_way_probe::receive_datagrams(context.clone(), datagrams));
    }
    let mut due = Instant::now();
    while !*context.stopping.borrow() {
        let interval = probe_interval(&context);
        sleep_until(due).await;
        let late = due.elapsed();
        due = next_tick(interval);
        let state = context.applied_state();
        let targets = link_targets(&context, &state);
        tasks.retain(|target, task| {
            let wanted = targets.contains(target);
            if !wanted {
                task.abort();
            }
            wanted
        });
        for target in targets {
            tasks.entry(target).or_insert_with_key(|target| {
                tokio::spawn(probe::probe_link(context.clone(), target.clone()))
            });
        }
        update_reach(&context, &state, late);
    }
    for task in tasks.into_values() {
        task.abort();
    }
}

/// The time from one probe of a link to the next.
fn probe_interval(context: &NodeContext) -> Duration {
    let heartbeat = Duration::from_millis(context.applied_state().cluster.settings.terms.heartbeat.0);
    let ways = u32::try_from(lock(&context.reach).link_count()).unwrap_or(u32::MAX);
    (heartbeat / 2).clamp(MIN_INTERVAL, MAX_INTERVAL).max(TIME_PER_LINK * ways)
}

/// Every other node with a log, on every segment that it shares with this one; on all of its own where they share none.
fn link_targets(context: &NodeContext, state: &State) -> Vec<LinkTarget> {
    let own: Vec<&Segment> =
        context.static_facts.endpoints.iter().map(|endpoint| &endpoint.segment).collect();
    let others = state.log_keepers().filter(|(node, _)| *node != context.node_id());
    let of = |(node, record): (&NodeId, &quorate_core::state::NodeRecord)| {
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

/// Forgets nodes that are gone, notes how late this node runs, and makes its own row anew when that is due.
fn update_reach(context: &NodeContext, state: &State, late: Duration) {
    let now = context.now();
    let terms = state.cluster.settings.terms;
    let (leader, term) = {
        let status = context.raft_status.borrow();
        let leader =
            status.leader.and_then(|id| state.node_by_raft_id(RaftId(id))).map(|(node, _)| node.clone());
        (leader, status.term)
    };
    let lease_left = context.current_lease().map_or(Millis(0), |lease| lease.time_left(now));
    let mut known = lock(&context.reach);
    known.retain_nodes(|node| state.nodes.contains_key(node));
    known.record_delay(Millis(late.as_millis() as u64), now, terms);
    let about = crate::node::context::reach_state::RowHeader {
        from: context.node_id(),
        boot: &context.boot,
        leader,
        term,
        lease_left,
    };
    if known.refresh_own_row(about, now, terms) {
        drop(known);
        context.control_wakeup.notify_one();
    }
}
