//! This node as an agent: its parts take the place of State, and what it knows of the leader takes the place of Raft's status.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate_core::lease::LeaseAnswer;
use quorate_core::observation::{DeletedData, NodeReport};
use quorate_core::state::State;
use tokio::sync::{Notify, watch};

use super::link::{LinkEnd, LinkEvent, LinkRoute, list_addresses, run_link};
use crate::node::context::replicated_state::ReplicatedState;
use crate::node::context::{NodeContext, lock};
use crate::node::identity::data_dir;
use crate::node::peers::client::{classify_failure, encode_packet, member_calls};
use crate::node::peers::protocol::{
    HeartbeatHello, LeaderReply, LeaderRequest, PeerRefusal, ProposalResults, decode_message,
};
use crate::raft::{RaftStanding, RaftStatus};

/// What an agent publishes in the place of Raft.
pub(in crate::node) struct AgentState {
    pub parts: ReplicatedState,
    pub status: watch::Sender<RaftStatus>,
    pub standing: watch::Sender<RaftStanding>,
}

struct OwnEnd {
    context: Arc<NodeContext>,
    published: AgentState,
    saved_addresses: Mutex<Vec<String>>,
}

/// Keeps this agent in touch with the leader until the node ends.
pub(in crate::node) async fn run_agent(
    context: Arc<NodeContext>,
    published: AgentState,
    addresses: Vec<String>,
) {
    let route = LinkRoute {
        cluster: context.identity.cluster.clone(),
        secret: context.secret.clone(),
        address_overrides: context.options.address_overrides.clone(),
        dialer: context.dialer.clone(),
        addresses,
    };
    let (terms, mut stopping) = (context.options.config.settings.terms, context.stopping.subscribe());
    let end = OwnEnd { context, published, saved_addresses: Mutex::default() };
    tokio::select! {
        never = run_link(&route, &end, terms) => match never {},
        _ = stopping.wait_for(|stopping| *stopping) => {}
    }
}

impl OwnEnd {
    fn forget_trouble(&self) {
        if lock(&self.context.link_trouble).take().is_some() {
            lock(&self.context.node_reports).unmark_removed();
            tracing::info!("the leader answers");
        }
    }

    /// The nodes that it joined by may be gone when it starts next.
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
        Some(self.context.build_hello())
    }

    fn next_heartbeat(&self) -> Option<NodeReport> {
        Some(self.context.next_heartbeat())
    }

    fn early_heartbeat(&self) -> &Notify {
        &self.context.early_heartbeat
    }

    fn accept_part(&self, part: &State) {
        let known = self.context.applied_state();
        if !part.is_as_new_as(&known) {
            return;
        }
        self.published.parts.replace_part(part.clone());
        if part.nodes.hash() != known.nodes.hash() {
            self.save_addresses(part);
        }
        if part.scope != known.scope {
            self.context.control_wakeup.notify_one();
        }
    }

    fn accept_answer(&self, answer: &LeaseAnswer) {
        self.forget_trouble();
        self.context.accept_lease(answer);
    }

    fn note_event(&self, event: LinkEvent<'_>) {
        match event {
            LinkEvent::Leader(hint) => {
                let (term, leader) = (hint.term, Some(hint.leader.0));
                self.published.status.send_modify(|status| (status.term, status.leader) = (term, leader));
                self.published.standing.send_if_modified(|standing| {
                    let next = RaftStanding { term, leader, ..RaftStanding::default() };
                    std::mem::replace(standing, next) != *standing
                });
            }
            LinkEvent::Trouble(why) => {
                if lock(&self.context.link_trouble).replace(why.to_owned()).is_none() {
                    tracing::warn!(why, "this agent has no leader");
                }
            }
            LinkEvent::Traffic { received: 1.., .. } => {
                self.published.status.send_modify(|status| status.leader_heard = Some(self.context.now()));
            }
            LinkEvent::Removed => lock(&self.context.node_reports).mark_removed(self.context.now()),
            // Calls are passed on again: it is the leader who knows why.
            LinkEvent::NoLease => self.forget_trouble(),
            LinkEvent::Traffic { .. } => {}
        }
    }

    fn deleted_data(&self) -> Option<Arc<DeletedData>> {
        Some(self.context.local_work.deleted.latest())
    }
}

/// Has the leader propose these. An agent seldom does, so it keeps no stream for that.
pub(in crate::node) async fn propose_by_leader(
    context: &NodeContext,
    proposals: Vec<Bytes>,
) -> Result<ProposalResults, PeerRefusal> {
    let leader = context.raft.other_leader().ok_or(PeerRefusal::NotLeader(None))?;
    let mut calls = {
        let _control = context.raft.runtime().enter();
        member_calls(&context.dialer, leader)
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
