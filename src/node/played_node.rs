//! A simulated node for benchmarks. It joins a real cluster and sends real heartbeats, but has no log and no address,
//! and runs nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use quorate_model::ids::{ClusterId, InstanceId, RaftId};
use quorate_model::observation::{Health, InstanceDetail, InstancePhase, InstanceReport, NodeReport};
use quorate_model::reach::ReachRow;
use quorate_model::units::WallMs;
use quorate_state::command::NodeAdmission;
use quorate_transport::{AddressOverrides, ClusterSecret, Dialer, TlsDialer};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::peer_level;
use crate::peers::client::{PeerClients, decode_packet, encode_packet, member_calls};
use crate::peers::protocol::{
    AdmissionReply, AdmissionRequest, FromLeader, HeartbeatHello, PeerRefusal, ToLeader,
};

/// Long, so that a busy leader does not cause a timeout.
const MAX_SILENCE: Duration = Duration::from_secs(60);
/// Larger messages cannot be lease answers, and are counted without being decoded.
const MAX_ANSWER_BYTES: usize = 256;

/// Returns the report of a simulated instance that has just started and is healthy.
pub fn play_instance(id: InstanceId, spec: u64, started_at: WallMs) -> InstanceReport {
    InstanceReport {
        spec,
        pid: Some(3),
        started_at,
        health: Health::Healthy,
        detail: InstanceDetail::Message("status 200".to_owned()),
        armed: true,
        ..InstanceReport::new(id, InstancePhase::Running)
    }
}

pub(crate) fn play_hello(cluster: ClusterId, raft_id: RaftId, admission: NodeAdmission) -> HeartbeatHello {
    let NodeAdmission { machine, disk, boot, facts, .. } = admission;
    let marks = Default::default();
    HeartbeatHello { cluster, node: facts.node, raft_id, disk, machine, boot, process_nonce: 1, marks }
}

/// The traffic on the heartbeat streams of simulated nodes.
#[derive(Debug, Default)]
pub struct HeartbeatTraffic {
    pub to_leader: AtomicU64,
    pub from_leader: AtomicU64,
}

/// A simulated node that a cluster has admitted.
pub struct PlayedNode {
    hello: HeartbeatHello,
    dialer: Dialer,
    leader: u64,
    heartbeat_interval: Duration,
}

impl PlayedNode {
    /// Joins the cluster whose leader listens for nodes at `address`.
    pub async fn join(
        address: &str,
        cluster: ClusterId,
        secret: ClusterSecret,
        admission: NodeAdmission,
    ) -> anyhow::Result<Self> {
        let clients =
            PeerClients::new(secret.clone(), AddressOverrides::default(), TlsDialer::new(secret.clone()));
        let request = AdmissionRequest { cluster: cluster.clone(), admission: admission.clone() };
        let reply = clients.urgent_calls(address)?.register(encode_packet(&request)).await?;
        let reply: Result<AdmissionReply, PeerRefusal> = decode_packet(reply.get_ref())?;
        let AdmissionReply { raft_id, members, settings, .. } =
            reply.map_err(|why| anyhow!("not admitted: {why:?}"))?;
        let (leader, endpoints) = members
            .iter()
            .find(|(_, endpoints)| endpoints.iter().any(|endpoint| endpoint.address() == address))
            .with_context(|| format!("no member listens at {address}"))?;
        let dialer = Dialer::new(cluster.clone(), raft_id.0, secret, MAX_SILENCE);
        dialer.set_endpoints(leader.0, endpoints);
        Ok(Self {
            hello: play_hello(cluster, raft_id, admission),
            dialer,
            leader: leader.0,
            heartbeat_interval: Duration::from_millis(settings.terms.heartbeat.0),
        })
    }

    /// Sends the result of `observe` with each heartbeat, like an unwatched node. Returns only on an error.
    pub async fn send_heartbeats(
        self,
        observe: impl Fn() -> (NodeReport, ReachRow),
        traffic: Arc<HeartbeatTraffic>,
    ) -> anyhow::Result<()> {
        let (up, packets) = mpsc::unbounded_channel();
        let mut request = tonic::Request::new(UnboundedReceiverStream::new(packets));
        peer_level::write_level(request.metadata_mut());
        let answer = member_calls(&self.dialer, self.leader).heartbeat(request).await?;
        let send = |message: ToLeader| {
            let packet = encode_packet(&message);
            traffic.to_leader.fetch_add(packet.body.len() as u64, Ordering::Relaxed);
            up.send(packet).context("the leader ended the stream")
        };
        send(ToLeader::Hello(Box::new(self.hello)))?;
        let level = peer_level::read_level(answer.metadata());
        if peer_level::can_omit_usage(answer.metadata()) {
            send(ToLeader::Watched(false))?;
        }
        let mut down = answer.into_inner();
        let mut beats = interval(self.heartbeat_interval);
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut heartbeat = 0;
        let mut last_answered = 0;
        loop {
            tokio::select! {
                _ = beats.tick() => {
                    heartbeat += 1;
                    let (report, row) = observe();
                    send(ToLeader::ReachRow(Arc::new(row)))?;
                    send(ToLeader::of_report(NodeReport { heartbeat, last_answered, ..report }, level))?;
                }
                packet = down.message() => {
                    let packet = packet?.context("the leader ended the stream")?;
                    traffic.from_leader.fetch_add(packet.body.len() as u64, Ordering::Relaxed);
                    match (packet.body.len() <= MAX_ANSWER_BYTES).then(|| decode_packet(&packet)).transpose()? {
                        Some(FromLeader::LeaseAnswer(answer)) => last_answered = answer.heartbeat,
                        Some(FromLeader::Refused(why)) => bail!("the leader refused a played node: {why}"),
                        _ => {}
                    }
                }
            }
        }
    }
}
