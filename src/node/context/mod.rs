//! The state that the tasks of a running node share, in groups by owner. A function that needs only one or two groups
//! takes those, not the whole context. Nothing in this folder imports the tasks that use it.
//!
//! # Locks
//!
//! A `std` mutex or a `watch` borrow is never held across an await. Work that has to exclude others while it awaits
//! uses a `tokio` lock.
//!
//! Only `observe_raft` holds two locks in this file. It borrows `replica.status` first. Under that borrow it locks
//! `node_reports`, `leadership.since` and `replica.following_since`, one at a time. So a caller of `observe_raft` or
//! `observe_cluster` must hold none of these four.

pub(super) mod deleted_store;
pub(super) mod disks;
mod front_ports;
pub(super) mod leader_queue;
pub(super) mod leadership;
pub(super) mod leases;
pub(super) mod listings;
pub(super) mod local_work;
pub(super) mod loss_forecasts;
pub(super) mod names;
pub(super) mod node_reports;
pub(super) mod onlookers;
pub(super) mod peers;
pub(super) mod raft_access;
pub(super) mod reach_state;
pub(super) mod receivers;
pub(super) mod replica;
pub(super) mod replicated_state;
pub(super) mod seal_board;
pub(crate) mod standby_work;
pub(super) mod state_folders;
pub(super) mod supply_board;
pub(super) mod this_node;
pub(super) mod traffic_board;
pub(super) mod trend_board;
pub(crate) mod trial_board;
pub(super) mod views;
pub(super) mod wakeups;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use quorate_assets::node_assets::NodeAssets;
use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_model::ids::{NodeId, RaftId, ServiceName};
use quorate_model::lease::LeaseAnswer;
use quorate_model::observation::{NodeReport, Observed, RaftObserved};
use quorate_model::project_clone::findings::FindingsByClone;
use quorate_model::units::BootMs;
use quorate_raft::RaftRole;
use quorate_state::State;
use quorate_state::catalogue::Listing;
use tokio::sync::watch;

use crate::context::leadership::Leadership;
use crate::context::leases::Leases;
use crate::context::local_work::LocalWork;
use crate::context::node_reports::NodeReports;
use crate::context::peers::Peers;
use crate::context::replica::Replica;
use crate::context::this_node::ThisNode;
use crate::context::views::Views;
use crate::context::wakeups::Wakeups;
use crate::options::NodeOptions;
use crate::peers::protocol::HostsReport;
use crate::reporting::trace_export::SpanExporter;

pub(super) struct NodeContext {
    pub(super) options: NodeOptions,
    /// The address of this host at which traffic for the node's first address arrives.
    pub(crate) local_address: std::net::IpAddr,
    pub(super) this: ThisNode,
    pub(super) replica: Replica,
    pub(super) leases: Leases,
    pub(super) leadership: Leadership,
    pub(super) views: Views,
    pub(super) names: names::NameBoard,
    pub(super) seal: seal_board::SealBoard,
    pub(super) peers: Peers,
    pub(super) wakeups: Wakeups,
    pub(super) disks: disks::Disks,
    pub(super) span_exporter: Option<SpanExporter>,
    pub(super) node_reports: Mutex<NodeReports>,
    /// What this node has found out about the clones that it runs.
    pub(super) clone_findings: Mutex<FindingsByClone>,
    pub(super) local_work: LocalWork,
    pub(super) assets: Arc<NodeAssets>,
}

impl NodeContext {
    pub(super) fn node_id(&self) -> &NodeId {
        self.this.node_id()
    }

    pub(super) fn applied_state(&self) -> Arc<State> {
        self.replica.applied_state()
    }

    /// True if this node was removed from the cluster.
    pub(super) fn has_left(&self, state: &State) -> bool {
        let is_leaving = state.nodes.get(self.node_id()).is_none_or(|record| record.leaving);
        lock(&self.node_reports).is_removed(is_leaving, boot_now())
    }

    /// Returns Raft's status in the form that core's decisions take.
    pub(super) fn observe_raft(&self, state: &State, now: BootMs) -> RaftObserved {
        let named_leader = self.find_leader_without_raft();
        let status = self.replica.status.borrow();
        let leading = status.role == RaftRole::Leader;
        let quorum_ack_age = if leading {
            status.established_quorum_age(now)
        } else {
            lock(&self.node_reports).quorum_ack_age(now)
        };
        let since = lock(&self.leadership.since).filter(|(term, _)| leading && *term == status.term);
        let followed = status.leader.filter(|_| !leading).map(|leader| (status.term, leader));
        let followed_since = {
            let mut following = lock(&self.replica.following_since);
            if following.map(|(term, leader, _)| (term, leader)) != followed {
                *following = followed.map(|(term, leader)| (term, leader, now));
            }
            following.map(|(.., at)| at)
        };
        let members = &status.members;
        let voters = members.deciding_voters();
        RaftObserved {
            leading,
            leading_since: since.map(|(_, at)| at),
            followed_since,
            leader: status
                .leader
                .or(named_leader)
                .and_then(|id| state.node_by_raft_id(RaftId(id)))
                .map(|(node, _)| node.clone()),
            term: status.term,
            applied: state.revision,
            quorum_ack_age,
            is_catching_up: status.is_catching_up(),
            voters: voters.iter().copied().map(RaftId).collect(),
            learners: members
                .endpoints
                .keys()
                .filter(|id| !voters.contains(id))
                .copied()
                .map(RaftId)
                .collect(),
            lag: status.lag.iter().map(|(id, lag)| (RaftId(*id), *lag)).collect(),
        }
    }

    /// True if this agent heard from the leader recently and its link reports no trouble.
    pub(super) fn is_linked(&self) -> bool {
        let patience = self.applied_state().cluster.settings.terms.suspect_after();
        let heard = self.replica.status.borrow().leader_heard;
        heard.is_some_and(|at| boot_now().duration_since(at) < patience)
            && lock(&self.peers.link_trouble).is_none()
    }

    /// Renews the lease, here and at the guard. The lease counts from when the heartbeat was sent, so a delayed answer
    /// cannot extend it.
    pub(super) fn accept_lease(&self, answer: &LeaseAnswer) {
        let state = self.applied_state();
        let lease_standing = state.nodes.get(self.node_id()).map(|record| record.lease_standing());
        let renewal = lock(&self.leases.holder).accept_answer(answer, lease_standing, boot_now());
        if let Some(renewal) = renewal {
            let lifts_deadlines = state.may_lift_deadlines(self.node_id(), answer.revision);
            self.local_work.renew_lease(renewal, answer.terms, lifts_deadlines);
        }
    }

    /// Takes the cluster's time and the problems of hosts from the leader.
    pub(super) fn accept_hosts_report(&self, report: HostsReport) {
        if let Some(agreed) = report.time {
            quorate_host::cluster_time::correct_cluster_time(agreed);
        }
        lock(&self.node_reports).set_hosts_report(report, boot_now());
    }

    /// Builds this node's next heartbeat and records now as its send time.
    pub(super) fn next_heartbeat(&self) -> NodeReport {
        let state = self.applied_state();
        let lease_standing = state.nodes.get(self.node_id()).map(|record| record.lease_standing());
        let beat = lock(&self.leases.holder).next_heartbeat(lease_standing, boot_now());
        NodeReport {
            heartbeat: beat.heartbeat,
            last_answered: beat.last_answered,
            ..self.build_report(&state)
        }
    }

    /// Builds this node's current report, without counting it as a heartbeat.
    pub(super) fn build_report(&self, state: &State) -> NodeReport {
        let lease_standing = state.nodes.get(self.node_id()).map(|record| record.lease_standing());
        let wants_rejoin = lock(&self.leases.holder).needs_rejoin(lease_standing);
        let mut local = self.local_work.local_report(self.node_id().clone(), self.this.boot.clone());
        if self.local_work.instances.is_some() {
            let trials = lock(&self.local_work.trials);
            trials.pages.withhold_unproven(state, self.node_id(), &mut local.slots);
            local.trials = Some(trials.build_report().into());
        }
        let lease_left = lock(&self.leases.holder).longest_time_left(boot_now());
        local.guard.answering &= !state.is_lease_of_lost_terms(self.node_id(), lease_left);
        NodeReport {
            lease_epoch: lease_standing.map_or_else(Default::default, |standing| standing.lease_epoch),
            wants_rejoin,
            revision: state.revision,
            pid: std::process::id(),
            strain: *lock(&self.leases.strain),
            room: lock(&self.disks.room).clone(),
            broken_names: lock(&self.names.open_ports_fault)
                .clone()
                .or_else(|| lock(&self.names.fault).clone()),
            network_health: self.names.owns_host.then(|| lock(&self.names.health).clone().into()),
            probes: Some(lock(&self.peers.probes).clone()),
            clones: Arc::new(lock(&self.clone_findings).clone()),
            ..local
        }
    }

    /// Returns everything that this node currently knows about the cluster.
    pub(super) fn observe_cluster(&self, state: &State, now: BootMs) -> Observed {
        let reach = lock(&self.peers.reach).to_reachability();
        // `observe_raft` may lock `node_reports` itself, so it has to run before that lock is taken here.
        let raft = self.observe_raft(state, now);
        let disks = self.disks.list(self.node_id());
        let mut observed = lock(&self.node_reports).build_observed(self.node_id(), now, reach, raft, disks);
        if observed.raft.leading && !observed.state_hashes.is_empty() {
            let revisions = observed.state_hashes.values().flatten().map(|reported| reported.revision);
            let own = self.replica.state_hashes.at_revisions(revisions.collect::<BTreeSet<_>>().into_iter());
            observed.state_hashes.insert(self.node_id().clone(), own);
        }
        observed
    }

    pub(crate) async fn watch_listing(&self, service: ServiceName) -> watch::Receiver<Arc<Listing>> {
        if let Some(changes) = self.views.listings.subscribe(&service) {
            return changes;
        }
        self.refresh_reports().await;
        let state = self.applied_state();
        let first =
            self.open_catalogue(&state, &self.observe_cluster(&state, boot_now())).list_service(&service);
        let changes = self.views.listings.insert(service, first);
        self.wakeups.control.notify_one();
        changes
    }

    /// True if a client watches this node's view or a listing, or made a one-off read recently. The host's names count too.
    pub(crate) fn is_watched(&self) -> bool {
        self.views.latest.receiver_count() > 0
            || self.views.onlookers.has_recent_look()
            || !self.views.listings.is_empty()
            || self.names.is_in_use()
    }

    /// Waits briefly for the reports that the leader held back while nobody watched this node.
    pub(crate) async fn refresh_reports(&self) {
        self.views.onlookers.refresh(&self.wakeups.early_heartbeat).await;
    }
}
