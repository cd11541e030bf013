//! The calls that this node serves to other nodes, besides Raft. Decodes packets, passes them to their handlers, and
//! encodes the answers. Callers are already authenticated.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use quorate_api::ports::SubmitError;
use quorate_copies::protocol::StateFolderRequest;
use quorate_host::cluster_time::cluster_now;
use quorate_host::ports::{Caller, InstanceLogStart};
use quorate_model::ids::{ClusterId, NodeId, RaftId};
use quorate_model::level::FeatureLevel;
use quorate_proto::CallResult;
use quorate_proto::cluster::Packet;
use quorate_proto::cluster::bulk_server::Bulk;
use quorate_proto::cluster::cluster_server::Cluster;
use quorate_proto::error::ErrorCode;
use quorate_state::command::{Actor, Command, NodeAdmission, Proposal};
use quorate_state::{Rejection, Reply};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::agents::leader_search;
use crate::context::NodeContext;
use crate::data::{live_migration, migration_tunnel, move_source, restore_rehearsal, standby_source};
use crate::effects::instance_logs;
use crate::leader::{lease_server, proposal_stream, proposals, sessions};
use crate::peers::client::{decode_packet, encode_packet};
use crate::peers::protocol::{
    AccessLogRequest, AdmissionReply, AdmissionRequest, EnrollmentReply, FromLeader, InstanceLogPiece,
    InstanceLogRequest, LogChunkReply, LogChunkRequest, PeerRefusal, ToLeader, decode_message,
};
use crate::reporting::trends::exchange;
use crate::{images, peer_level, reach};

const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);

const MAX_REPORT_BYTES: usize = 4 * 1024 * 1024;
/// The most concurrent output streams to other nodes.
const MAX_LOG_STREAMS: usize = 256;
static LOG_STREAM_PERMITS: Semaphore = Semaphore::const_new(MAX_LOG_STREAMS);

/// Serves the small, latency-sensitive calls.
pub(super) struct UrgentCallServer(pub(super) Arc<NodeContext>);

/// Serves the large, slow calls.
pub(super) struct BulkCallServer(pub(super) Arc<NodeContext>);

type PacketStream = Pin<Box<dyn Stream<Item = Result<Packet, Status>> + Send>>;

#[tonic::async_trait]
impl Cluster for UrgentCallServer {
    type HeartbeatStream = PacketStream;

    async fn heartbeat(&self, request: Request<Streaming<Packet>>) -> CallResult<PacketStream> {
        self.0.peers.epoch.check_caller(request.metadata())?;
        let level = peer_level::read_level(request.metadata());
        let mut packets = request.into_inner();
        let (up, from) = mpsc::channel::<ToLeader>(16);
        let (to, down) = mpsc::channel::<FromLeader>(16);
        tokio::spawn(lease_server::serve_heartbeat_stream(self.0.clone(), level, from, to));
        tokio::spawn(async move {
            while let Some(Ok(packet)) = packets.next().await {
                if packet.body.len() > MAX_REPORT_BYTES {
                    return;
                }
                let Ok(message) = decode_message::<ToLeader>(&packet.body) else { return };
                if up.send(message).await.is_err() {
                    return;
                }
            }
        });
        let mut response: Response<PacketStream> =
            Response::new(Box::pin(ReceiverStream::new(down).map(|down| Ok(encode_packet(&down)))));
        peer_level::write_level(response.metadata_mut());
        Ok(response)
    }

    async fn register(&self, request: Request<Packet>) -> CallResult<Packet> {
        let register: AdmissionRequest = decode_packet(request.get_ref())?;
        if let Err(refusal) =
            reach::address_announcement::check_still_member(&self.0.replica, request.metadata())
        {
            return Ok(Response::new(encode_packet(&Err::<AdmissionReply, _>(refusal))));
        }
        reach::address_announcement::note_new_address(&self.0, request.metadata(), &register);
        let AdmissionRequest { cluster, admission } = register;
        Ok(Response::new(encode_packet(&register_node(&self.0, &cluster, admission).await)))
    }

    async fn enroll(&self, request: Request<Packet>) -> CallResult<Packet> {
        // A caller that used the cluster's secret does not need to enroll, and has no token to use up.
        let Some(caller) = Caller::current() else {
            return Err(Status::unauthenticated(ErrorCode::Denied.with_reason("this takes a join token")));
        };
        let AdmissionRequest { cluster, admission } = decode_packet(request.get_ref())?;
        let node = admission.facts.node.clone();
        let command = Command::AdmitByToken { digest: caller.digest, admission };
        let reply = admit_node(&self.0, &cluster, node, command).await;
        let secret = self.0.peers.secret.text();
        Ok(Response::new(encode_packet(&reply.map(|admission| EnrollmentReply { admission, secret }))))
    }

    async fn renew_session(&self, request: Request<Packet>) -> CallResult<Packet> {
        self.0.peers.epoch.check_caller(request.metadata())?;
        Ok(Response::new(encode_packet(
            &sessions::renew_as_leader(
                &self.0.leadership,
                &self.0.replica,
                &decode_packet(request.get_ref())?,
            )
            .await,
        )))
    }

    async fn find_leader(&self, request: Request<Packet>) -> CallResult<Packet> {
        let answer = leader_search::answer_question(&self.0, decode_packet(request.get_ref())?).await;
        Ok(Response::new(encode_packet(&answer)))
    }

    type RelayStream = ReceiverStream<Result<Packet, Status>>;

    async fn relay(&self, request: Request<Streaming<Packet>>) -> CallResult<Self::RelayStream> {
        self.0.peers.epoch.check_caller(request.metadata())?;
        let (answers, out) = mpsc::channel(16);
        tokio::spawn(proposal_stream::serve_leader_requests(self.0.clone(), request.into_inner(), answers));
        Ok(Response::new(ReceiverStream::new(out)))
    }

    type ReachStream = PacketStream;

    async fn reach(&self, request: Request<Streaming<Packet>>) -> CallResult<PacketStream> {
        self.0.peers.epoch.check_probe(request.metadata())?;
        Ok(Response::new(Box::pin(reach::answer_probes(self.0.clone(), request.into_inner()))))
    }
}

/// Admits a node through the leader.
pub(super) async fn register_node(
    context: &NodeContext,
    cluster: &ClusterId,
    admission: NodeAdmission,
) -> Result<AdmissionReply, PeerRefusal> {
    let node = admission.facts.node.clone();
    admit_node(context, cluster, node, Command::AdmitNode(admission)).await
}

async fn admit_node(
    context: &NodeContext,
    cluster: &ClusterId,
    node: NodeId,
    command: Command,
) -> Result<AdmissionReply, PeerRefusal> {
    let refused = |because: String, remedy: &str| PeerRefusal::Refused { because, remedy: remedy.to_owned() };
    if cluster != &context.this.identity.cluster {
        return Err(refused(
            format!("this is cluster {}, the join token is of {cluster}", context.this.identity.cluster),
            "use a token of this cluster",
        ));
    }
    // The founder assumes Raft id 1, so no other node may be admitted before it.
    if context.applied_state().nodes.is_empty() {
        return Err(PeerRefusal::NoQuorum("the cluster is still being made".to_owned()));
    }
    let (keeps_log, level) = match &command {
        Command::AdmitNode(admission) | Command::AdmitByToken { admission, .. } => {
            (!admission.facts.is_agent, FeatureLevel::of_release(&admission.facts.release))
        }
        _ => (true, FeatureLevel::NEWEST),
    };
    let proposal = Proposal::new(Actor::Node(node), cluster_now(), command);
    let answer =
        proposals::submit(context, &proposal, REGISTER_TIMEOUT).await.map_err(|error| match error {
            SubmitError::NoQuorum { why } => PeerRefusal::NoQuorum(why),
            SubmitError::OutcomeUnknown { why, .. } => PeerRefusal::OutcomeUnknown(why),
            SubmitError::TooLarge { limit } => PeerRefusal::TooLarge(limit as u64),
            SubmitError::Stopping => PeerRefusal::Stopping,
            SubmitError::Refused { because, remedy } => PeerRefusal::Refused { because, remedy },
        })?;
    let raft_id = match answer.result {
        Ok(Reply::Admitted(raft_id)) => raft_id,
        Ok(other) => {
            return Err(refused(format!("admission was answered with {other:?}"), "upgrade this node"));
        }
        // A joining node tries again after a rejection, but waiting does not help a release that is too old.
        Err(Rejection::Refused { because, remedy }) if level < context.applied_state().level => {
            return Err(PeerRefusal::Refused { because, remedy: remedy.to_string() });
        }
        Err(rejection) => return Err(PeerRefusal::Rejected(rejection)),
    };
    let state = context.applied_state();
    let members = if context.options.config.agent {
        state.log_keepers().map(|(_, record)| (record.raft_id, record.facts.endpoints.clone())).collect()
    } else {
        let members = &context.replica.status.borrow().members;
        members.endpoints.iter().map(|(id, endpoints)| (RaftId(*id), endpoints.clone())).collect()
    };
    let settings = state.cluster.settings.clone();
    let warning = state.fault_tolerance().filter(|_| keeps_log);
    Ok(AdmissionReply { raft_id, members, settings, warning, epoch: context.peers.epoch.current() })
}

#[tonic::async_trait]
impl Bulk for BulkCallServer {
    type StateFolderStream = PacketStream;
    type StandbyCopyStream = PacketStream;
    type StateChangesStream = PacketStream;
    type OutputStream = PacketStream;
    type LogsStream = PacketStream;
    type AccessLogStream = PacketStream;
    type MachineStream = PacketStream;
    type DoorStream = PacketStream;
    type ImageStream = PacketStream;

    async fn state_folder(&self, request: Request<Packet>) -> CallResult<PacketStream> {
        self.0.peers.epoch.check_caller(request.metadata())?;
        let request: StateFolderRequest = decode_packet(request.get_ref())?;
        let pieces = move_source::serve_state_folder(&self.0, request)?;
        Ok(Response::new(Box::pin(ReceiverStream::new(pieces).map(|piece| Ok(encode_packet(&piece?))))))
    }

    async fn state_changes(&self, request: Request<Streaming<Packet>>) -> CallResult<PacketStream> {
        self.0.peers.epoch.check_caller(request.metadata())?;
        let pieces = move_source::serve_state_changes(&self.0, request.into_inner()).await?;
        Ok(Response::new(Box::pin(ReceiverStream::new(pieces).map(|piece| Ok(encode_packet(&piece?))))))
    }

    async fn standby_copy(&self, request: Request<Streaming<Packet>>) -> CallResult<PacketStream> {
        self.0.peers.epoch.check_caller(request.metadata())?;
        Ok(Response::new(Box::pin(standby_source::serve_copy(self.0.clone(), request.into_inner()).await?)))
    }

    async fn chunks(&self, request: Request<Packet>) -> CallResult<Packet> {
        let answer = super::assets::answer_peer(&self.0, decode_packet(request.get_ref())?).await;
        answer.map(Response::new).map_err(|error| Status::failed_precondition(format!("{error:#}")))
    }

    async fn find_image(&self, request: Request<Packet>) -> CallResult<Packet> {
        images::answer_question(&self.0, request.get_ref()).await.map(Response::new)
    }

    async fn image(&self, request: Request<Packet>) -> CallResult<PacketStream> {
        images::serve_archive(&self.0, request.get_ref()).await.map(Response::new)
    }

    async fn exchange_trends(&self, request: Request<Packet>) -> CallResult<Packet> {
        exchange::answer_call(&self.0, request.get_ref()).await.map(Response::new)
    }

    async fn rehearse_restore(&self, request: Request<Packet>) -> CallResult<Packet> {
        restore_rehearsal::answer_call(self.0.clone(), request.get_ref()).await.map(Response::new)
    }

    async fn look_for(&self, request: Request<Packet>) -> CallResult<Packet> {
        crate::supplies::answer_look(&self.0, request.get_ref()).await.map(Response::new)
    }

    async fn order_database(&self, request: Request<Packet>) -> CallResult<Packet> {
        self.0.peers.epoch.check_caller(request.metadata())?;
        crate::data::database_orders::answer_call(&self.0, request.get_ref()).await.map(Response::new)
    }

    async fn request_clone_page(&self, request: Request<Packet>) -> CallResult<Packet> {
        crate::clone_trials::pages::answer_call(&self.0, request.get_ref()).await.map(Response::new)
    }

    async fn old_secret(&self, _: Request<Packet>) -> CallResult<Packet> {
        Ok(Response::new(encode_packet(&self.0.peers.secret.old_text())))
    }

    async fn machine(&self, request: Request<Packet>) -> CallResult<PacketStream> {
        self.0.peers.epoch.check_caller(request.metadata())?;
        let statuses =
            live_migration::serve_machine(self.0.clone(), decode_packet(request.get_ref())?).await?;
        Ok(Response::new(Box::pin(ReceiverStream::new(statuses).map(|status| Ok(encode_packet(&status))))))
    }

    async fn door(&self, request: Request<Streaming<Packet>>) -> CallResult<PacketStream> {
        self.0.peers.epoch.check_caller(request.metadata())?;
        Ok(Response::new(Box::pin(
            migration_tunnel::open_tunnel(&self.0.local_work, request.into_inner()).await?,
        )))
    }

    async fn output(&self, request: Request<Packet>) -> CallResult<PacketStream> {
        let InstanceLogRequest { slot, tail, follow } = decode_packet(request.get_ref())?;
        let from = InstanceLogStart::from_tail(tail);
        let chunks = self.serve_logs(LogChunkRequest { slot, from, follow }, None)?;
        let pieces = chunks.map(|chunk| -> InstanceLogPiece { Ok(chunk?.bytes) });
        Ok(Response::new(Box::pin(pieces.map(|piece| Ok(encode_packet(&piece))))))
    }

    async fn logs(&self, request: Request<Packet>) -> CallResult<PacketStream> {
        let chunks = self.serve_logs(decode_packet(request.get_ref())?, None)?;
        Ok(Response::new(Box::pin(chunks.map(|chunk| Ok(encode_packet(&chunk))))))
    }

    async fn access_log(&self, request: Request<Packet>) -> CallResult<PacketStream> {
        let AccessLogRequest { log, service } = decode_packet(request.get_ref())?;
        let chunks = self.serve_logs(log, Some(service))?;
        Ok(Response::new(Box::pin(chunks.map(|chunk| Ok(encode_packet(&chunk))))))
    }
}

impl BulkCallServer {
    /// Streams the output of a local slot to another node.
    fn serve_logs(
        &self,
        request: LogChunkRequest,
        access_of: Option<quorate_model::ids::ServiceName>,
    ) -> Result<impl Stream<Item = LogChunkReply> + Send + use<>, Status> {
        let permit = LOG_STREAM_PERMITS.try_acquire().map_err(|_| {
            Status::resource_exhausted(format!("{MAX_LOG_STREAMS} outputs are already read from here"))
        })?;
        let chunks =
            ReceiverStream::new(instance_logs::stream_local_logs(self.0.clone(), request, access_of));
        Ok(chunks.inspect(move |_| {
            let _held = &permit;
        }))
    }
}
