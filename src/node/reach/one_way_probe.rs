//! A datagram beside each ping, once pings go unanswered. It shows that a link works in its direction, where a lost ping
//! shows only that it does not work in both. It never makes a link good or bad, it only tells more of a bad one.

use std::sync::Arc;

use quorate_core::ids::{BootId, ClusterId, NodeId, RaftId, Segment};
use quorate_core::units::BootMs;
use serde::{Deserialize, Serialize};

use crate::node::context::{NodeContext, lock};
use crate::node::peers::protocol::decode_message;
use crate::transport::DatagramSocket;

/// The content of the datagram.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OneWayProbe {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The sender's name.
    pub from: NodeId,
    /// The sender's raft id.
    pub raft_id: RaftId,
    /// The boot of the sender's host.
    pub boot: BootId,
    /// When it was sent, on the sender's clock: an old one that arrives again says nothing.
    pub sent_at: BootMs,
    /// The raft id of the node it is meant for.
    pub to: RaftId,
    /// The segment it was sent over.
    pub segment: Segment,
}

/// Takes in datagrams until the node ends.
pub(super) async fn receive_datagrams(context: Arc<NodeContext>, datagrams: DatagramSocket) {
    let mut stopping = context.stopping.subscribe();
    loop {
        let body = tokio::select! {
            body = datagrams.receive() => body,
            _ = stopping.wait_for(|stopping| *stopping) => return,
        };
        match body {
            Ok(body) => receive_probe(&context, &body),
            Err(error) => tracing::debug!(%error, "no datagram"),
        }
    }
}

fn receive_probe(context: &NodeContext, body: &[u8]) {
    let Ok(OneWayProbe { cluster, from, raft_id, boot, sent_at: at, to, segment }) =
        decode_message::<OneWayProbe>(body)
    else {
        return;
    };
    let state = context.applied_state();
    let Some(record) = state.nodes.get(&from) else { return };
    // The node's present boot is known from its connections.
    let present = record.raft_id == raft_id && record.boot == boot;
    if cluster == context.identity.cluster && to == context.raft_id && present {
        lock(&context.reach).record_datagram(&from, &segment, (boot, at), context.now());
    }
}
