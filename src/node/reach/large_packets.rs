//! Finds a path that silently drops packets of full size. Heartbeats are small, so such a path looks sound until the first
//! large write ends the quorum. The large pings have a connection of their own, and never mark a link as down.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use quorate_host::lock::lock;
use quorate_host::ticks::next_tick;
use quorate_proto::cluster::Packet;
use quorate_proto::cluster::cluster_client::ClusterClient;
use quorate_transport::ProbeSocket;
use tokio::sync::mpsc;
use tokio::time::{sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::LinkTarget;
use crate::context::NodeContext;
use crate::peers::client::encode_packet;
use crate::peers::protocol::{decode_message, encode_message};
use crate::reach::protocol::{Ping, Pong};

const INTERVAL: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The smallest that IPv4 promises, those of the usual tunnels, and Ethernet's.
const USUAL_MTUS: [u16; 8] = [576, 1_000, 1_200, 1_280, 1_380, 1_420, 1_450, 1_500];
const JUMBO_MTU: u32 = 9_216;

struct LargePings {
    socket: ProbeSocket,
    pings: mpsc::Sender<Packet>,
    pongs: Streaming<Packet>,
}

impl LargePings {
    /// Succeeds once the first large ping is answered.
    async fn open(context: &NodeContext, target: &LinkTarget, socket: ProbeSocket) -> Option<Self> {
        let mut client =
            ClusterClient::new(context.peers.dialer.probe_channel(&target.endpoint, socket.clone()));
        let (pings, queued) = mpsc::channel(2);
        pings.try_send(encode_packet(&target.build_hello(context))).ok()?;
        let answer = timeout(ANSWER_TIMEOUT, client.reach(ReceiverStream::new(queued))).await.ok()?.ok()?;
        Self { socket, pings, pongs: answer.into_inner() }.ping().await
    }

    async fn ping(mut self) -> Option<Self> {
        let mut body = encode_message(&Ping::Ping { number: 0, rows: Vec::new() });
        // Every release ignores the bytes after a message.
        body.resize(body.len() + self.socket.read_counters()?.mtu.min(JUMBO_MTU) as usize, 0);
        self.pings.try_send(Packet { body: body.into() }).ok()?;
        let packet = timeout(ANSWER_TIMEOUT, self.pongs.next()).await.ok()??.ok()?;
        matches!(decode_message(&packet.body), Ok(Pong::Pong { .. })).then_some(self)
    }
}

/// Probes until the task is aborted.
pub(super) async fn probe_large_packets(context: Arc<NodeContext>, target: LinkTarget) {
    let mut session: Option<LargePings> = None;
    let mut working_mtu = None;
    loop {
        sleep_until(next_tick(INTERVAL)).await;
        if !super::is_near_in_ring(&context, &target.node) {
            session = None;
            working_mtu = None;
        } else {
            session = match session {
                Some(open) => open.ping().await,
                None => LargePings::open(&context, &target, ProbeSocket::default()).await,
            };
            working_mtu = match session {
                Some(_) => None,
                None => find_working_mtu(&context, &target, working_mtu).await,
            };
        }
        lock(&context.peers.reach).set_working_mtu(&target.node, &target.endpoint.segment, working_mtu);
    }
}

/// Returns `None` unless the size is to blame: small packets have to pass each time, and full ones never.
async fn find_working_mtu(context: &NodeContext, target: &LinkTarget, known: Option<u16>) -> Option<u16> {
    let try_mtu = |mtu| LargePings::open(context, target, ProbeSocket::with_mtu(mtu));
    if let Some(mtu) = known
        && try_mtu(mtu).await.is_some()
    {
        return known;
    }
    let mut working = None;
    for mtu in USUAL_MTUS {
        if try_mtu(mtu).await.is_none() {
            break;
        }
        working = Some(mtu);
    }
    let working = working?;
    for _ in 0..3 {
        if LargePings::open(context, target, ProbeSocket::default()).await.is_some() {
            return None;
        }
        try_mtu(working).await?;
    }
    Some(working)
}
