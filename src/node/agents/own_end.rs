//! This node as an agent. Its part replaces State, and its knowledge of the leader replaces Raft's status.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_model::lease::LeaseAnswer;
use quorate_model::names::NameMap;
use quorate_model::observation::{NodeData, NodeReport};
use quorate_raft::{RaftStanding, RaftStatus};
use quorate_state::State;
use tokio::sync::{Notify, watch};

use super::link::{LinkEnd, LinkEvent, LinkRoute, list_addresses, run_link};
use crate::context::NodeContext;
use crate::context::peers::Peers;
use crate::context::replica::Replica;
use crate::context::replicated_state::ReplicatedState;
use crate::peers::client::{classify_failure, encode_packet, member_calls};
use crate::peers::protocol::{
    HeartbeatHello, HostsReport, LeaderReply, LeaderRequest, PeerRefusal, ProposalResults, decode_message,
};
use quorate_identity::data_dir;

/// The values that an agent publishes instead of Raft.
pub(crate) struct AgentState {
    pub parts: ReplicatedState,
    pub status: watch::Sender<RaftStatus>,
    pub standing: watch::Sender<RaftStanding>,
}

struct OwnEnd {
    context: Arc<NodeContext>,
    published: AgentState,
    saved_addresses: Mutex<Vec<String>>,
}

/// Keeps this agent connected to the leader until the node ends.
pub(crate) async fn run_agent(context: Arc<NodeContext>, published: AgentState, addresses: Vec<String>) {
    let route = LinkRoute {
        cluster: context.this.identity.cluster.clone(),
        secret: context.peers.secret.clone(),
        address_overrides: context.options.address_overrides.clone(),
        dialer: context.peers.dialer.clone(),
        addresses,
    };
    let terms = context.options.config.settings.terms;
    let mut stopping = context.wakeups.stopping.subscribe();
    let end = OwnEnd { context, published, saved_addresses: Mutex::default() };
    tokio::select! {
        never = run_link(&route, &end, terms) => match never {},
        _ = stopping.wait_for(|stopping| *stopping) => {}
    }
}

impl OwnEnd {
    fn forget_trouble(&self) {
        if lock(&self.context.peers.link_trouble).take().is_some() {
            lock(&self.context.node_reports).unmark_removed();
            tracing::info!("the leader answers");
        }
    }

    /// Saves the cluster's current addresses. The nodes that this agent joined through may be gone at its next start.
    fn save_addresses(&self, part: &State) {
        let addresses = list_addresses(part);
        if addresses.is_empty()
            || std::mem::replace(&mut *lock(&self.saved_addresses), addresses.clone()) == addresses
        {
            return;
        }
        let root = self.context.options.data_dir.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = data_dir::save_cluster_addresses(&root, &addresses) {
                tracing::warn!("{error:#}");
            }
        });
    }
}

impl LinkEnd for OwnEnd {
    fn build_hello(&self) -> Option<HeartbeatHello> {
        Some(self.context.this.build_hello())
    }

    fn exchange_time(&self, report: HostsReport) -> Option<quorate_model::units::WallMs> {
        self.context.accept_hosts_report(report);
        Some(quorate_host::system::wall_now())
    }

    fn next_heartbeat(&self) -> Option<NodeReport> {
        Some(self.context.next_heartbeat())
    }

    fn early_heartbeat(&self) -> &Notify {
        &self.context.wakeups.early_heartbeat
    }

    fn accept_part(&self, part: &State) {
        let known = self.context.applied_state();
        if !part.is_as_new_as(&known) {
            return;
        }
        self.published.parts.replace_part(part.clone());
        if self.wants_names() && part.address_range.is_none() {
            self.accept_names(&NameMap { as_of: Some(part.current_token()), ..NameMap::default() });
        }
        if part.nodes.hash() != known.nodes.hash() {
            self.save_addresses(part);
        }
        if part.scope != known.scope {
            self.context.wakeups.control.notify_one();
        }
    }

    fn wants_names(&self) -> bool {
        self.context.names.owns_host
    }

    fn accept_names(&self, names: &NameMap) {
        if names.as_of.is_some() {
            self.context.names.map.send_replace(Arc::new(names.clone()));
            self.context.names.request_update();
        }
    }

    fn accept_answer(&self, answer: &LeaseAnswer) {
        self.forget_trouble();
        self.context.accept_lease(answer);
    }

    fn note_event(&self, event: LinkEvent<'_>) {
        match event {
            LinkEvent::Leader(hint) => {
                let term = hint.term;
                let leader = Some(hint.leader.0);
                self.published.status.send_modify(|status| (status.term, status.leader) = (term, leader));
                self.published.standing.send_if_modified(|standing| {
                    let next = RaftStanding { term, leader, ..RaftStanding::default() };
                    std::mem::replace(standing, next) != *standing
                });
            }
            LinkEvent::Trouble(why) => {
                if lock(&self.context.peers.link_trouble).replace(why.to_owned()).is_none() {
                    tracing::warn!(why, "this agent has no leader");
                }
            }
            LinkEvent::Traffic { received: 1.., .. } => {
                self.published.status.send_modify(|status| status.leader_heard = Some(boot_now()));
            }
            LinkEvent::Removed => lock(&self.context.node_reports).mark_removed(boot_now()),
            // The leader is reachable, so forward API calls again. The leader can explain why there is no lease.
            LinkEvent::NoLease => self.forget_trouble(),
            LinkEvent::Traffic { .. } => {}
        }
    }

    fn disk_trouble(&self) -> Option<quorate_model::disk::DiskTrouble> {
        self.context.disks.own()
    }

    fn deleted_data(&self) -> Option<Arc<NodeData>> {
        Some(self.context.local_work.deleted.latest())
    }
}

/// Sends proposals to the leader. An agent seldom proposes, so it opens a stream for each call.
pub(crate) async fn propose_by_leader(
    peers: &Peers,
    replica: &Replica,
    proposals: Vec<Bytes>,
) -> Result<ProposalResults, PeerRefusal> {
    let leader = replica.raft.other_leader().ok_or(PeerRefusal::NotLeader(None))?;
    let mut calls = {
        let _control = replica.raft.runtime().enter();
        member_calls(&peers.dialer, leader)
    };
    let request = futures::stream::iter([encode_packet(&LeaderRequest::Propose { id: 1, proposals })]);
    let answer = async { calls.relay(request).await?.into_inner().message().await };
    let packet = answer.await.map_err(|status| classify_failure("the leader", &status).to_string());
    let packet = packet.and_then(|packet| packet.ok_or_else(|| "the leader did not answer".to_owned()));
    match decode_message(&packet.map_err(PeerRefusal::OutcomeUnknown)?.body) {
        Ok(LeaderReply::Proposed { answers, .. }) => Ok(answers),
        _ => Err(PeerRefusal::OutcomeUnknown("the leader's answer cannot be read".to_owned())),
    }
}
