//! Has a node look at once whether its host has something, for a command that would fail without it.

use std::time::Duration;

use quorate_model::ids::NodeId;
use quorate_model::spec::ContainerEngine;
use quorate_proto::cluster::Packet;
use quorate_state::Prerequisite;
use tokio::time::timeout;
use tonic::Status;

use super::prerequisites::is_met;
use crate::context::NodeContext;
use crate::peers::client::{BulkCalls, decode_packet, encode_packet};

/// Longer than a node waits for a file system that does not answer.
const TIME_LIMIT: Duration = Duration::from_secs(7);

async fn look_here(context: &NodeContext, engine: ContainerEngine, wanted: &Prerequisite) -> Option<bool> {
    let store = context.local_work.image_store(engine)?;
    is_met(store, wanted).await.ok()
}

/// Returns `None` if the node cannot tell, does not answer, or runs an older release.
pub(crate) async fn look_on_node(
    context: &NodeContext,
    node: NodeId,
    engine: ContainerEngine,
    wanted: Prerequisite,
) -> Option<bool> {
    if node == *context.node_id() {
        return timeout(TIME_LIMIT, look_here(context, engine, &wanted)).await.ok()?;
    }
    let address = context.applied_state().nodes.get(&node)?.facts.api_address.clone();
    let mut client = BulkCalls::new(context.peers.clients.own_peer_channel(&address).ok()?);
    let answer = timeout(TIME_LIMIT, client.look_for(encode_packet(&(engine, wanted)))).await.ok()?.ok()?;
    decode_packet(answer.get_ref()).ok()?
}

pub(crate) async fn answer_look(context: &NodeContext, packet: &Packet) -> Result<Packet, Status> {
    let (engine, wanted): (ContainerEngine, Prerequisite) = decode_packet(packet)?;
    Ok(encode_packet(&look_here(context, engine, &wanted).await))
}
