//! Announces this node's address after it has changed. The other nodes still dial the old address, so none reaches this
//! node, and it does not learn who leads. If all nodes have moved there is no leader to notify either. Each node then
//! updates its own dial table from the announcements.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_host::progress::print_progress;
use quorate_host::system;
use quorate_model::ids::{Endpoint, RaftId};
use quorate_model::units::Millis;
use quorate_proto::cluster::Packet;
use quorate_raft::RaftStatus;
use tokio::time::timeout;
use tonic::Request;
use tonic::metadata::MetadataMap;

use crate::context::NodeContext;
use crate::context::replica::Replica;
use crate::membership::join::ADDRESS_TIMEOUT;
use crate::peers::client::encode_packet;
use crate::peers::protocol::{AdmissionReply, AdmissionRequest, PeerRefusal, decode_message};
use crate::reporting::node_facts::build_admission;

/// The interval between rounds over all members. The first round waits this long too, so that a leader can call first.
const INTERVAL: Duration = Duration::from_secs(2);
/// A leader that was silent for this long counts as absent.
const LEADER_SILENCE: Millis = Millis(5_000);

/// The header with the Raft id of the node that announces its address.
const RAFT_ID_HEADER: &str = "quorate-raft-id";

/// The outcome of announcing to one address.
enum Told {
    /// The cluster knows the new address.
    Cluster,
    /// Only that node knows the new address; the cluster did not record it.
    Node,
    Nobody,
}

fn hears_leader(status: &RaftStatus) -> bool {
    status.leader_heard.is_some_and(|at| system::boot_now().duration_since(at) < LEADER_SILENCE)
}

/// Runs until Raft's membership has this node's address. To hear one leader is not enough, because the next one may be a
/// node that has missed the announcement.
pub(crate) async fn announce_new_address(context: Arc<NodeContext>) {
    let me = context.this.raft_id.0;
    let mut has_warned = false;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let members = {
            let status = context.replica.status.borrow();
            let known = status.members.endpoints.get(&me);
            let is_known = known.is_none_or(|known| *known == context.this.static_facts.endpoints);
            if is_known || *context.wakeups.stopping.borrow() {
                return;
            }
            if hears_leader(&status) {
                continue;
            }
            status.members.clone()
        };
        let others = members.endpoints.iter().filter(|(id, _)| **id != me);
        let mut addresses: Vec<String> =
            others.flat_map(|(_, endpoints)| endpoints).map(Endpoint::address).collect();
        if addresses.is_empty() {
            return;
        }
        addresses.extend(context.options.config.join.addresses.iter().map(ToString::to_string));
        addresses.sort();
        addresses.dedup();
        let outcomes = join_all(addresses.iter().map(|address| tell_address(&context, address))).await;
        if outcomes.iter().any(|outcome| matches!(outcome, Told::Cluster)) {
            tracing::info!("the others know this node's new address");
        } else if outcomes.iter().all(|outcome| matches!(outcome, Told::Nobody)) && !has_warned {
            has_warned = true;
            let node = context.node_id();
            let tried = addresses.join(", ");
            let said = format!(
                "{node} has a new address and finds no other node: nobody answers at {tried}. If they have moved \
                 too, start {node} with --join ADDRESS as well"
            );
            tracing::warn!("{said}");
            // An operator who starts a node by hand watches the terminal, not the log.
            print_progress(&said);
        }
    }
}

async fn tell_address(context: &NodeContext, address: &str) -> Told {
    let admission = build_admission(context, context.this.static_facts.clone());
    let cluster = context.this.identity.cluster.clone();
    let mut request = Request::new(encode_packet(&AdmissionRequest { cluster, admission }));
    request.metadata_mut().insert(RAFT_ID_HEADER, context.this.raft_id.0.into());
    let Ok(mut client) = context.peers.clients.urgent_calls(address) else { return Told::Nobody };
    let Ok(Ok(answer)) = timeout(ADDRESS_TIMEOUT, client.register(request)).await else {
        return Told::Nobody;
    };
    let Packet { body } = answer.into_inner();
    match decode_message::<Result<AdmissionReply, PeerRefusal>>(&body) {
        Ok(Ok(_)) => Told::Cluster,
        Ok(Err(why)) => {
            tracing::debug!(address, ?why, "the new address was not taken");
            Told::Node
        }
        Err(_) => Told::Nobody,
    }
}

fn read_raft_id(metadata: &MetadataMap) -> Option<u64> {
    metadata.get(RAFT_ID_HEADER)?.to_str().ok()?.parse().ok()
}

/// Refuses the announcement of a node that was removed meanwhile. Accepting it would admit the node again, under a Raft
/// id that its data directory does not have.
pub(crate) fn check_still_member(replica: &Replica, metadata: &MetadataMap) -> Result<(), PeerRefusal> {
    let state = replica.applied_state();
    match read_raft_id(metadata) {
        Some(id) if id < state.cluster.next_raft_id && state.node_by_raft_id(RaftId(id)).is_none() => {
            Err(PeerRefusal::Refused {
                because: "this node has left the cluster".to_owned(),
                remedy: "let it join again with a new token".to_owned(),
            })
        }
        _ => Ok(()),
    }
}

/// Handles another member's announcement, by redirecting the dialer if there is no leader. With a leader, the cluster
/// decides.
pub(crate) fn note_new_address(context: &NodeContext, metadata: &MetadataMap, request: &AdmissionRequest) {
    let Some(id) = read_raft_id(metadata) else { return };
    if context.applied_state().is_doubted_boot(&request.admission.facts.node, &request.admission.boot) {
        return;
    }
    let status = context.replica.status.borrow();
    let has_leader = hears_leader(&status);
    let is_other_member = id != context.this.raft_id.0 && request.cluster == context.this.identity.cluster;
    if let Some(outdated) = status.members.endpoints.get(&id).filter(|_| is_other_member && !has_leader) {
        context.peers.dialer.redirect_peer(id, outdated, &request.admission.facts.endpoints);
    }
}
