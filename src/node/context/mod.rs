//! The state that the parts of a running node share. Each field has one writer; locks are held for moments and never
//! across an await.

mod listings;
mod loss_forecasts;
pub(super) mod node_reports;
pub(super) mod onlookers;
pub(super) mod raft_access;
pub(super) mod reach_state;
pub(super) mod replicated_state;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_core::command::NodeFacts;
use quorate_core::fencing::FenceLevels;
use quorate_core::ids::{BootId, NodeId, RaftId};
use quorate_core::job::WallClocks;
use quorate_core::lease::{Lease, LeaseAnswer, LeaseHolder, LeaseIssuer};
use quorate_core::observation::{NodeReport, Observed, RaftObserved};
use quorate_core::plan::SessionClock;
use quorate_core::plugin::PluginStatus;
use quorate_core::state::State;
use quorate_core::units::BootMs;
use quorate_core::view::{ClusterHistory, ClusterView, ViewBuilder};
use tokio::sync::{Notify, mpsc, watch};

use crate::host;
use crate::node::agents::cell::CellLeadership;
use crate::node::agents::part_server::AgentStreams;
use crate::node::context::node_reports::NodeReports;
use crate::node::context::replicated_state::{AppliedState, KvLog, RecentStateHashes, TableHashes};
use crate::node::effects::LocalWork;
use crate::node::identity::data_dir::Identity;
use crate::node::leader::lease_server::PendingLease;
use crate::node::leader::proposal_stream::LeaderQueue;
use crate::node::options::NodeOptions;
use crate::node::peers::client::PeerClients;
use crate::node::peers::protocol::HeartbeatHello;
use crate::node::reach;
use crate::raft::{RaftRole, RaftStatus};
use crate::trace_export::SpanExporter;
use crate::transport::{ClusterSecret, DatagramSocket, Dialer, LocalEpoch};

/// The shared state of a running node.
pub(super) struct NodeContext {
    pub(super) options: NodeOptions,
    pub(super) identity: Identity,
    /// The recovery epoch this node is in; peers of an earlier one are refused.
    pub(super) local_epoch: LocalEpoch,
    pub(super) raft_id: RaftId,
    /// This node's facts, without those that change while it runs.
    pub(super) static_facts: NodeFacts,
    /// How others fence this node, with what its agents say of the time they take.
    pub(super) own_fence_levels: Mutex<FenceLevels>,
    pub(super) boot: BootId,
    /// Drawn at random by this process.
    pub(super) process_nonce: u64,
    pub(super) secret: ClusterSecret,
    /// Set while State says that other hosts have to encrypt.
    pub(super) requires_tls: Arc<AtomicBool>,
    /// By name, once each was asked.
    pub(super) plugin_statuses: Mutex<std::collections::BTreeMap<String, PluginStatus>>,
    pub(super) span_exporter: Option<SpanExporter>,
    pub(super) raft: raft_access::RaftAccess,
    pub(super) raft_status: watch::Receiver<RaftStatus>,
    pub(super) applied: AppliedState,
    /// Changes of State that touch more than keys.
    pub(super) table_changes: watch::Receiver<TableHashes>,
    pub(super) kv_log: Arc<KvLog>,
    pub(super) state_hashes: RecentStateHashes,
    pub(super) views: watch::Sender<Arc<ClusterView>>,
    /// Held for as long as a view takes.
    pub(super) view_builder: Mutex<ViewBuilder>,
    pub(super) history: Mutex<ClusterHistory>,
    pub(super) loss_forecasts: Arc<tokio::sync::Mutex<loss_forecasts::LossForecasts>>,
    pub(super) onlookers: onlookers::Onlookers,
    pub(super) node_reports: Mutex<NodeReports>,
    /// As leader: told after each plan, so that watched nodes get what changed at once.
    pub(super) planned: watch::Sender<()>,
    pub(super) reach: Mutex<reach::ReachState>,
    pub(super) lease_holder: Mutex<LeaseHolder>,
    /// As leader: decides which nodes may get a lease. Made anew with each leadership.
    pub(super) lease_issuer: Mutex<LeaseIssuer>,
    /// As leader: the same for the sessions of programs. State and the time are read while it is held.
    pub(super) session_clock: Mutex<SessionClock>,
    /// As leader, while there are jobs.
    pub(super) wall_clocks: Mutex<WallClocks>,
    /// The number of the lease terms that the guard holds.
    pub(super) guard_terms: AtomicU64,
    /// When this node began to lead in its present term, if it leads: term and time.
    pub(super) leading_since: Mutex<Option<(u64, BootMs)>>,
    /// When this process began.
    pub(super) started_at: BootMs,
    /// The leader it follows, in which term, and since when.
    pub(super) following_since: Mutex<Option<(u64, u64, BootMs)>>,
    pub(super) local_work: LocalWork,
    pub(super) dialer: Dialer,
    /// For one-way probes. Without them a link that works in one direction looks like one that is down.
    pub(super) datagrams: Option<DatagramSocket>,
    pub(super) peer_clients: PeerClients,
    pub(super) leader_queue: LeaderQueue,
    pub(super) pending_leases: mpsc::Sender<PendingLease>,
    pub(super) agent_streams: AgentStreams,
    pub(super) cell: CellLeadership,
    /// Why this agent is out of touch with its leader, or this leader of a cell with its parent.
    pub(super) link_trouble: Mutex<Option<String>>,
    /// Wakes the control loop: something changed.
    pub(super) control_wakeup: Notify,
    /// Told by each pass that finds anything changed or not as it should be.
    pub(super) activity: Notify,
    /// Asks for an early heartbeat: something on this node changed that the leader should know.
    pub(super) early_heartbeat: Notify,
    /// Set when the node is to end.
    pub(super) stopping: watch::Sender<bool>,
    pub(super) listings: listings::UsedListings,
    pub(super) assets: Arc<super::assets::NodeAssets>,
    /// Set at the start, if the node's file has `gossip:`.
    pub(super) gossip: std::sync::OnceLock<crate::ports::LocalMember>,
}

/// A lock whose holder panicked still guards plain data.
pub(super) fn lock<T>(lock: &Mutex<T>) -> MutexGuard<'_, T> {
    lock.lock().unwrap_or_else(|broken| broken.into_inner())
}

impl NodeContext {
    pub(super) fn node_id(&self) -> &NodeId {
        &self.identity.node
    }

    pub(super) fn applied_state(&self) -> Arc<State> {
        self.applied.latest()
    }

    pub(super) fn current_lease(&self) -> Option<Lease> {
        lock(&self.lease_holder).lease().copied()
    }

    /// Does this node lead, as far as it knows?
    pub(super) fn is_leader(&self) -> bool {
        self.raft_status.borrow().role == RaftRole::Leader
    }

    /// Is this node none of its cluster any more?
    pub(super) fn has_left(&self, state: &State) -> bool {
        let is_leaving = state.nodes.get(self.node_id()).is_none_or(|record| record.leaving);
        lock(&self.node_reports).is_removed(is_leaving, self.now())
    }

    /// Raft's status as core's decisions take it.
    pub(super) fn observe_raft(&self, state: &State, now: BootMs) -> RaftObserved {
        let status = self.raft_status.borrow();
        let leading = status.role == RaftRole::Leader;
        let acked =
            if leading { status.quorum_ack_age(now) } else { lock(&self.node_reports).quorum_ack_age(now) };
        let since = lock(&self.leading_since).filter(|(term, _)| leading && *term == status.term);
        let followed = status.leader.filter(|_| !leading).map(|leader| (status.term, leader));
        let followed_since = {
            let mut following = lock(&self.following_since);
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
                .and_then(|id| state.node_by_raft_id(RaftId(id)))
                .map(|(node, _)| node.clone()),
            term: status.term,
            applied: state.revision,
            quorum_ack_age: acked,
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

    /// As an agent: did the leader speak just now?
    pub(super) fn is_linked(&self) -> bool {
        let patience = self.applied_state().cluster.settings.terms.suspect_after();
        let heard = self.raft_status.borrow().leader_heard;
        heard.is_some_and(|at| self.now().duration_since(at) < patience) && lock(&self.link_trouble).is_none()
    }

    pub(super) fn build_hello(&self) -> HeartbeatHello {
        HeartbeatHello {
            cluster: self.identity.cluster.clone(),
            node: self.identity.node.clone(),
            raft_id: self.raft_id,
            disk: self.identity.disk.clone(),
            machine: self.identity.machine.clone(),
            boot: self.boot.clone(),
            process_nonce: self.process_nonce,
        }
    }

    /// Renews the lease from the moment its heartbeat was sent, here and at the guard.
    pub(super) fn accept_lease(&self, answer: &LeaseAnswer) {
        let state = self.applied_state();
        let own = state.nodes.get(self.node_id()).map(|record| record.lease_standing());
        let renewal = lock(&self.lease_holder).accept_answer(answer, own, self.now());
        if let Some(renewal) = renewal {
            let lifts_deadlines = state.may_lift_deadlines(self.node_id(), answer.revision);
            self.local_work.renew_lease(renewal, answer.terms, lifts_deadlines);
        }
    }

    /// This node's next heartbeat, sent now.
    pub(super) fn next_heartbeat(&self) -> NodeReport {
        let state = self.applied_state();
        let own = state.nodes.get(self.node_id()).map(|record| record.lease_standing());
        let beat = lock(&self.lease_holder).next_heartbeat(own, self.now());
        NodeReport {
            heartbeat: beat.heartbeat,
            last_answered: beat.last_answered,
            ..self.build_report(&state)
        }
    }

    /// This node's report as of now, between heartbeats.
    pub(super) fn build_report(&self, state: &State) -> NodeReport {
        let own = state.nodes.get(self.node_id()).map(|record| record.lease_standing());
        let wants_rejoin = lock(&self.lease_holder).needs_rejoin(own);
        let mut seen = self.local_work.local_report();
        let lease_left = lock(&self.lease_holder).longest_time_left(self.now());
        seen.guard.answering &= !state.is_lease_of_lost_terms(self.node_id(), lease_left);
        NodeReport {
            node: self.node_id().clone(),
            boot: self.boot.clone(),
            lease_epoch: own.map_or_else(Default::default, |own| own.lease_epoch),
            wants_rejoin,
            heartbeat: 0,
            last_answered: 0,
            revision: state.revision,
            pid: std::process::id(),
            guard: seen.guard,
            usage: seen.usage,
            executors: seen.executors,
            slots: seen.slots.into(),
            transfers: seen.transfers,
            fencing: seen.fencing,
        }
    }

    /// Everything this node knows of the cluster at this moment.
    pub(super) fn observe_cluster(&self, state: &State, now: BootMs) -> Observed {
        let reach = lock(&self.reach).to_reachability();
        // Before `node_reports` is locked, which this locks too.
        let raft = self.observe_raft(state, now);
        let mut observed = lock(&self.node_reports).build_observed(self.node_id(), now, reach, raft);
        if observed.raft.leading && !observed.state_hashes.is_empty() {
            let revisions = observed.state_hashes.values().flatten().map(|reported| reported.revision);
            let own = self.state_hashes.at_revisions(revisions.collect::<BTreeSet<_>>().into_iter());
            observed.state_hashes.insert(self.node_id().clone(), own);
        }
        observed
    }

    pub(super) fn now(&self) -> BootMs {
        host::boot_now()
    }
}
