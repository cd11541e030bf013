//! Tells the others where this node is reached after it was given another address. They still dial the old one, so
//! nobody reaches it, and it does not learn who leads. Where all have moved there is no leader to be told either: each
//! then notes by itself where the others say that they are.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_core::ids::{Endpoint, RaftId};
use quorate_core::units::Millis;
use tokio::time::timeout;
use tonic::Request;
use tonic::metadata::MetadataMap;

use crate::host;
use crate::node::context::NodeContext;
use crate::node::identity::join::ADDRESS_TIMEOUT;
use crate::node::peers::client::encode_packet;
use crate::node::peers::proto::Packet;
use crate::node::peers::protocol::{AdmissionReply, AdmissionRequest, PeerRefusal, decode_message};
use crate::node::reporting::node_facts::build_admission;
use crate::output_format::print_progress;

/// Between two rounds over all members; the first is late enough for a leader to have called.
const INTERVAL: Duration = Duration::from_secs(2);
/// A leader that was silent for so long is not waited for.
const LEADER_SILENCE: Millis = Millis(5_000);

/// The number in Raft of a node that says where it is reached.
const RAFT_ID_HEADER: &str = "quorate-raft-id";

/// What came of telling one address.
enum Told {
    /// The cluster knows the new address.
    Cluster,
    /// That node does; it knows no leader.
    Node,
    Nobody,
}

/// Runs until a leader is heard.
pub(in crate::node) async fn announce_new_address(context: Arc<NodeContext>) {
    let me = context.raft_id.0;
    let mut has_warned = false;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let members = {
            let status = context.raft_status.borrow();
            let known = status.members.endpoints.get(&me);
            let is_known = known.is_none_or(|known| *known == context.static_facts.endpoints);
            if is_known || status.leader_heard.is_some() || *context.stopping.borrow() {
                return;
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
        let told = join_all(addresses.iter().map(|address| tell_address(&context, address))).await;
        if told.iter().any(|told| matches!(told, Told::Cluster)) {
            tracing::info!("the others know this node's new address");
        } else if told.iter().all(|told| matches!(told, Told::Nobody)) && !has_warned {
            has_warned = true;
            let node = context.node_id();
            let tried = addresses.join(", ");
            let said = format!(
                "{node} has a new address and finds no other node: nobody answers at {tried}. If they have moved \
                 too, start {node} with --join ADDRESS as well"
            );
            tracing::warn!("{said}");
            // Whoever starts a node by hand looks at the terminal, not into its log.
            print_progress(&said);
        }
    }
}

async fn tell_address(context: &NodeContext, address: &str) -> Told {
    let admission = build_admission(context, context.static_facts.clone());
    let cluster = context.identity.cluster.clone();
    let mut request = Request::new(encode_packet(&AdmissionRequest { cluster, admission }));
    request.metadata_mut().insert(RAFT_ID_HEADER, context.raft_id.0.into());
    let Ok(mut client) = context.peer_clients.urgent_calls(address) else { return Told::Nobody };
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

/// Refuses the new address of a node that was removed before it could tell it: that would admit it again, under a number
/// that its data do not have.
pub(in crate::node) fn check_still_member(
    context: &NodeContext,
    metadata: &MetadataMap,
) -> Result<(), PeerRefusal> {
    let state = context.applied_state();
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

/// Another member says where it is reached. With a leader the cluster decides whether that is so.
pub(in crate::node) fn note_new_address(
    context: &NodeContext,
    metadata: &MetadataMap,
    request: &AdmissionRequest,
) {
    let Some(id) = read_raft_id(metadata) else { return };
    let status = context.raft_status.borrow();
    let has_leader =
        status.leader_heard.is_some_and(|at| host::boot_now().duration_since(at) < LEADER_SILENCE);
    let is_other_member = id != context.raft_id.0 && request.cluster == context.identity.cluster;
    if let Some(outdated) = status.members.endpoints.get(&id).filter(|_| is_other_member && !has_leader) {
        context.dialer.redirect_peer(id, outdated, &request.admission.facts.endpoints);
    }
}
