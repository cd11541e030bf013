//! Builds the view of a simulated cluster that one of its nodes would show.
//!
//! Nothing here affects decisions, except the reports that a leader forwards: the next leader starts with them.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_detect::detect;
use quorate_model::ids::{NodeId, Segment};
use quorate_model::lease::{Lease, LeaseHeartbeat};
use quorate_model::observation::{Observed, ReceivedReport};
use quorate_model::reach::{LinkFault, ReachRow, ReachRows, SentRows};
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_plan::Planner;
use quorate_state::State;
use quorate_state::plan_report::{Decision, Subject, Waiting};
use quorate_view::{ClusterKind, ClusterView, ViewInput, view};

use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::messages::SimEvent;
use crate::host::node_memory::SimNode;
use crate::network::SEGMENT_COUNT;

/// The time between two probes of each link, in microseconds of true time.
pub(crate) const PROBE_INTERVAL_US: u64 = 250_000;
/// The round-trip time reported for every probe, in microseconds.
const FIXED_RTT_US: u32 = 1_600;

pub(crate) fn sim_segments() -> Vec<Segment> {
    ["mgmt", "data"].into_iter().take(SEGMENT_COUNT).filter_map(|name| Segment::new(name).ok()).collect()
}

/// True if the host's node process runs.
pub(crate) fn can_answer(host: &SimHost) -> bool {
    host.is_running() && !host.node_frozen && host.node.is_some()
}

/// Lets every node probe every other on every segment, and exchange their rows.
pub(crate) fn probe_links(hosts: &mut [SimHost], ctx: &mut SimContext) {
    ctx.schedule_after(PROBE_INTERVAL_US, SimEvent::ProbeLinks);
    probe_all_links(hosts, ctx, true);
    for host in hosts.iter_mut().filter(|host| can_answer(host)) {
        update_own_row(host, ctx);
    }
}

/// Like [`probe_links`] for a world that nobody watches. Exchanging rows would take longer than simulating the world,
/// so [`gather_rows`] does that only for a view that is about to be built.
pub(crate) fn probe_without_rows(hosts: &mut [SimHost], ctx: &SimContext) {
    probe_all_links(hosts, ctx, false);
}

/// Gives the viewer its own row, and the row of each node whose messages reach it.
pub(crate) fn gather_rows(hosts: &mut [SimHost], ctx: &SimContext, viewer: usize) {
    let now = hosts[viewer].clock_at(ctx.now_us);
    let lease = lease_length(&hosts[viewer]);
    for from in 0..hosts.len() {
        let is_open =
            (0..SEGMENT_COUNT).any(|segment| ctx.network.is_open(from, viewer, segment, ctx.now_us));
        let row = (from == viewer || is_open && can_answer(&hosts[from]))
            .then(|| build_own_row(&mut hosts[from], ctx));
        if let Some((row, node)) = row.flatten().zip(hosts[viewer].node.as_mut()) {
            node.display_state.reach_rows.accept_row(row, Millis(0), true, now, lease);
        }
    }
}

fn probe_all_links(hosts: &mut [SimHost], ctx: &SimContext, with_rows: bool) {
    let segments = sim_segments();
    for from in 0..hosts.len() {
        for to in (0..hosts.len()).filter(|to| *to != from) {
            for (at, segment) in segments.iter().enumerate() {
                let forward_open = ctx.network.is_open(from, to, at, ctx.now_us);
                let return_open = ctx.network.is_open(to, from, at, ctx.now_us);
                probe_link(hosts, ctx, (from, to), segment, (forward_open, return_open), with_rows);
            }
        }
    }
}

fn probe_link(
    hosts: &mut [SimHost],
    ctx: &SimContext,
    (from, to): (usize, usize),
    segment: &Segment,
    (forward_open, return_open): (bool, bool),
    with_rows: bool,
) {
    let rows_of =
        |host: &SimHost, to: &NodeId| if with_rows { reach_rows_for(host, to, ctx) } else { Vec::new() };
    let up = can_answer(&hosts[to]);
    let name = hosts[from].name.clone();
    let other = hosts[to].name.clone();
    if !can_answer(&hosts[from]) {
        return;
    }
    if forward_open && up {
        let now = hosts[to].clock_at(ctx.now_us);
        let lease = lease_length(&hosts[to]);
        let rows = rows_of(&hosts[from], &other);
        if let Some(node) = hosts[to].node.as_mut() {
            node.display_state.link_monitor(&name, segment, now).record_contact(now);
            store_reach_rows(&mut node.display_state.reach_rows, rows, &name, now, lease);
        }
    }
    let rows = if forward_open && return_open && up { Some(rows_of(&hosts[to], &name)) } else { None };
    // A running host without a node process refuses the connection at once.
    let refused = forward_open && return_open && hosts[to].is_running() && hosts[to].node.is_none();
    let now = hosts[from].clock_at(ctx.now_us);
    let lease = lease_length(&hosts[from]);
    let Some(node) = hosts[from].node.as_mut() else { return };
    if !node.state.nodes.contains_key(&other) {
        return;
    }
    match rows {
        Some(rows) => {
            node.display_state.link_monitor(&other, segment, now).record_answer(now, FIXED_RTT_US);
            store_reach_rows(&mut node.display_state.reach_rows, rows, &other, now, lease);
        }
        None => {
            let fault = if refused { LinkFault::Refused } else { LinkFault::Silent };
            node.display_state.link_monitor(&other, segment, now).record_miss(now, fault);
        }
    }
}

fn lease_length(host: &SimHost) -> Millis {
    host.node.as_ref().map_or(Millis(0), |node| node.state.cluster.settings.terms.lease)
}

/// The rows that one node sends another.
fn reach_rows_for(host: &SimHost, to: &NodeId, ctx: &SimContext) -> Vec<(Arc<ReachRow>, Millis)> {
    let now = host.clock_at(ctx.now_us);
    host.node.as_ref().map_or_else(Vec::new, |node| {
        node.display_state.reach_rows.take_unsent(&mut SentRows::default(), to, now)
    })
}

fn store_reach_rows(
    known: &mut ReachRows,
    rows: Vec<(Arc<ReachRow>, Millis)>,
    by: &NodeId,
    now: BootMs,
    lease_length: Millis,
) {
    for (row, age) in rows {
        let direct = row.from == *by;
        known.accept_row(Arc::unwrap_or_clone(row), age, direct, now, lease_length);
    }
}

fn update_own_row(host: &mut SimHost, ctx: &SimContext) {
    let lease = lease_length(host);
    if let Some((row, node)) = build_own_row(host, ctx).zip(host.node.as_mut()) {
        let now = row.made_at;
        node.display_state.reach_rows.accept_row(row, Millis(0), true, now, lease);
    }
}

fn build_own_row(host: &mut SimHost, ctx: &SimContext) -> Option<ReachRow> {
    let now = host.clock_at(ctx.now_us);
    let boot = host.boot_id();
    let from = host.name.clone();
    let term = host.disk.log.term;
    let node = host.node.as_mut()?;
    let known = node.state.nodes.clone();
    node.display_state.link_monitors.retain(|(to, _), _| known.contains_key(to));
    node.display_state.reach_rows.retain(|of| known.contains_key(of));
    let tried = node.display_state.link_monitors.iter().filter(|(_, monitor)| monitor.has_verdict());
    Some(ReachRow {
        from,
        boot,
        made_at: now,
        links: tried.map(|((to, segment), monitor)| monitor.link_report(to, segment, now)).collect(),
        arbiters: Vec::new(),
        leader: known_leader(node),
        term,
        lease_left: node
            .lease_holder
            .lease()
            .filter(|lease| !lease.expired)
            .map_or(Millis(0), |l| now.duration_until(l.valid_until)),
    })
}

fn known_leader(node: &SimNode) -> Option<NodeId> {
    node.replica.leader.and_then(|id| node.state.node_by_raft_id(id)).map(|(name, _)| name.clone())
}

/// What this node's screen would show; `None` while its process does not run.
pub(crate) fn build_view(
    host: &SimHost,
    ctx: &SimContext,
    previous: Option<&ClusterView>,
) -> Option<ClusterView> {
    let known = NodeKnowledge::of_host(host, ctx)?;
    Some(known.build_view(&known.list_decisions(), previous))
}

pub(crate) struct NodeKnowledge<'a> {
    pub(crate) state: &'a State,
    pub(crate) observed: Observed,
    pub(crate) waiting: Arc<BTreeMap<Subject, Vec<Waiting>>>,
    waiting_age: Millis,
    lease: Option<&'a Lease>,
    at: WallMs,
}

impl<'a> NodeKnowledge<'a> {
    /// `None` while the host's node process does not run.
    pub(crate) fn of_host(host: &'a SimHost, ctx: &SimContext) -> Option<Self> {
        let node = host.node.as_ref()?;
        let now = host.clock_at(ctx.now_us);
        let mut observed = node.observe_cluster(host, now);
        let mut waiting = Arc::new(BTreeMap::new());
        let mut waiting_age = now.duration_since(BootMs(0));
        if let Some(memory) = &node.leader_memory {
            waiting = Arc::new(memory.plan.waiting.clone());
            waiting_age = memory.planned_at.map_or(Millis(0), |at| now.duration_since(at));
        } else if let Some((received_at, report)) = &node.display_state.leader_report {
            waiting = report.waiting.clone();
            waiting_age = now.duration_since(*received_at);
            observed.raft.quorum_ack_age = report.quorum_ack_age.map(|age| age + waiting_age);
            observed.nodes.extend(report.reports_received_at(*received_at));
            observed.deleted_data = report.folders.clone();
        }
        let standing = node.state.nodes.get(&host.name).map(|record| record.lease_standing());
        let own = node.build_report(
            host,
            ctx,
            LeaseHeartbeat {
                heartbeat: 0,
                last_answered: 0,
                lease_epoch: standing.map_or_else(Default::default, |own| own.lease_epoch),
                wants_rejoin: node.lease_holder.needs_rejoin(standing),
            },
        );
        let known = observed.nodes.get(&host.name).and_then(|heard| heard.answered_at);
        let own =
            ReceivedReport { received_at: now, answered_at: known, answer_advanced_at: now, report: own };
        observed.nodes.insert(host.name.clone(), own);
        observed.reach = node.display_state.reach_rows.to_reachability(Millis(0));
        let at = host.wall_clock_at(ctx.now_us);
        Some(Self {
            state: &node.state,
            observed,
            waiting,
            waiting_age,
            lease: node.lease_holder.lease(),
            at,
        })
    }

    pub(crate) fn list_decisions(&self) -> Vec<Decision> {
        Planner::default().list_decisions(self.state, &self.observed, &detect(&self.observed, self.state))
    }

    pub(crate) fn build_view(&self, decisions: &[Decision], previous: Option<&ClusterView>) -> ClusterView {
        view(&ViewInput {
            state: self.state,
            observed: &self.observed,
            verdicts: &detect(&self.observed, self.state),
            waiting: &self.waiting,
            waiting_age: self.waiting_age,
            decisions,
            removed: false,
            lease: self.lease,
            at: self.at,
            kind: ClusterKind::Sim,
            previous,
        })
    }
}
