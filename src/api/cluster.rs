//! ClusterService: settings, Raft, join tokens, and what became of a write whose answer was lost.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use quorate_core::access::TokenPurpose;
use quorate_core::command::Command;
use quorate_core::ids::{ClientId, Epoch, NodeId, RaftId};
use quorate_core::level::FeatureLevel;
use quorate_core::state::State;
use quorate_core::units::Millis;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::error::{ApiError, ErrorCode};
use super::proto::cluster_service_server::ClusterService;
use super::proto::{
    AgreeRequest, AgreeResponse, FinishUpgradeRequest, GetOutcomeRequest, GetSettingsRequest,
    JoinTokenRequest, JoinTokenResponse, RaftStatusRequest, RaftStatusResponse, SaveSnapshotRequest,
    SetGroupRequest, SetSettingsRequest, Settings, SilenceRequest, SnapshotPart, TestReceiversRequest,
    TestReceiversResponse, TransferLeaderRequest, WriteResponse,
};
use super::{access, read, settings, write};
use crate::ports::{NodeApi, RaftView, RecoveryAgreement};
use crate::snapshot_file::SnapshotHeader;

/// Serves settings, Raft's status, join tokens and snapshots.
pub(super) struct ClusterApi {
    pub(super) port: Arc<dyn NodeApi>,
    /// One snapshot at a time: each takes the memory of a whole State.
    pub(super) save_permit: Arc<Semaphore>,
}

impl ClusterApi {
    pub(super) fn new(port: Arc<dyn NodeApi>) -> Self {
        Self { port, save_permit: Arc::new(Semaphore::new(1)) }
    }
}

/// How much of a snapshot one message carries.
const CHUNK_BYTES: usize = 256 * 1024;

/// Raft's status as `quorate raft status -o json` prints it.
#[derive(Serialize, JsonSchema)]
pub(super) struct RaftJson {
    node: String,
    role: String,
    epoch: u64,
    accepting_proposals: bool,
    term: u64,
    leader: Option<String>,
    last_log: u64,
    last_log_term: u64,
    committed: u64,
    applied: u64,
    snapshot: u64,
    quorum_ack_age_ms: Option<u64>,
    members: Vec<MemberJson>,
}

#[derive(Serialize, JsonSchema)]
struct MemberJson {
    raft_id: u64,
    node: Option<String>,
    voter: bool,
    witness: bool,
    weight: u32,
    lag: Option<u64>,
    endpoints: Vec<String>,
}

fn build_raft_status(port: &dyn NodeApi) -> RaftStatusResponse {
    let RaftView {
        role,
        epoch,
        term,
        leader,
        last_log,
        last_log_term,
        committed,
        applied,
        snapshot,
        quorum_ack_age_ms,
        members,
    } = port.raft_view();
    let state = port.applied_state();
    let accepting = port.watch_views().borrow().standing.accepting_proposals;
    let names = |voter: bool| {
        let members = members.iter().filter(|member| member.voter == voter);
        members.map(|member| member_name(&state, member.raft_id)).collect::<Vec<_>>()
    };
    let (voters, learners) = (names(true), names(false));
    let leader = leader.map(|id| member_name(&state, id));
    let json = read::to_json(&RaftJson {
        node: port.node_id().to_string(),
        role: role.clone(),
        epoch: epoch.0,
        accepting_proposals: accepting,
        term,
        leader: leader.clone(),
        last_log,
        last_log_term,
        committed,
        applied,
        snapshot,
        quorum_ack_age_ms,
        members: members
            .iter()
            .map(|member| MemberJson {
                raft_id: member.raft_id.0,
                node: member.node.as_ref().map(ToString::to_string),
                voter: member.voter,
                witness: member.witness,
                weight: member.weight,
                lag: member.lag,
                endpoints: member.endpoints.iter().map(ToString::to_string).collect(),
            })
            .collect(),
    });
    RaftStatusResponse {
        node: port.node_id().to_string(),
        role,
        term,
        leader: leader.unwrap_or_default(),
        last_log,
        committed,
        applied,
        voters,
        learners,
        quorum_ack_age_ms,
        json,
    }
}

fn member_name(state: &State, id: RaftId) -> String {
    state.node_by_raft_id(id).map_or_else(|| format!("raft {id}"), |(name, _)| name.to_string())
}

#[tonic::async_trait]
impl ClusterService for ClusterApi {
    async fn get_settings(&self, _: Request<GetSettingsRequest>) -> Result<Response<Settings>, Status> {
        let state = self.port.applied_state();
        let values = settings::list_settings(&state).collect();
        Ok(Response::new(Settings { values, revision: state.revision.0 }))
    }

    async fn set_settings(
        &self,
        request: Request<SetSettingsRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let command = settings::settings_command(request.get_ref())?;
        write::submit_for_response(&*self.port, request.into_inner().options, command).await
    }

    async fn set_group(&self, request: Request<SetGroupRequest>) -> Result<Response<WriteResponse>, Status> {
        let state = self.port.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
        let command = settings::group_command(&state, request.get_ref())?;
        write::submit_for_response(
            &*self.port,
            Some(write::bind_to_state(request.into_inner().options, &state)),
            command,
        )
        .await
    }

    async fn silence(&self, request: Request<SilenceRequest>) -> Result<Response<WriteResponse>, Status> {
        let SilenceRequest { key, for_ms, comment, options } = request.into_inner();
        let command = Command::Silence {
            key: format!("{:.200}", key.trim()),
            span: Millis(for_ms),
            reason: format!("{comment:.250}"),
        };
        write::submit_for_response(&*self.port, options, command).await
    }

    async fn test_receivers(
        &self,
        _: Request<TestReceiversRequest>,
    ) -> Result<Response<TestReceiversResponse>, Status> {
        let outcomes = self.port.test_receivers().await.into_iter();
        let errors = outcomes.map(|(name, outcome)| (name, outcome.err().unwrap_or_default())).collect();
        Ok(Response::new(TestReceiversResponse { node: self.port.node_id().to_string(), errors }))
    }

    async fn finish_upgrade(
        &self,
        request: Request<FinishUpgradeRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let command = Command::RaiseLevel { to: FeatureLevel::NEWEST };
        write::submit_for_response(&*self.port, request.into_inner().options, command).await
    }

    async fn raft_status(
        &self,
        _: Request<RaftStatusRequest>,
    ) -> Result<Response<RaftStatusResponse>, Status> {
        Ok(Response::new(build_raft_status(&*self.port)))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<RaftStatusResponse>, Status> {
        let to = request.into_inner().node.parse().map_err(ApiError::from)?;
        self.port.transfer_leader(to).await.map_err(ApiError::from)?;
        Ok(Response::new(build_raft_status(&*self.port)))
    }

    async fn create_join_token(
        &self,
        request: Request<JoinTokenRequest>,
    ) -> Result<Response<JoinTokenResponse>, Status> {
        let JoinTokenRequest { valid_ms, joins, options } = request.into_inner();
        let token = if valid_ms.is_none() && joins.is_none() {
            self.port.join_token(None)
        } else {
            let purpose = TokenPurpose::Joining(joins);
            let (credential, ..) =
                access::create_token(&*self.port, None, purpose, valid_ms, options).await?;
            self.port.join_token(Some(&credential))
        };
        let state = self.port.applied_state();
        let address = state
            .nodes
            .get(self.port.node_id())
            .and_then(|node| node.facts.endpoints.first())
            .map_or_else(|| "ADDRESS".to_owned(), |endpoint| format!("{}:{}", endpoint.host, endpoint.port));
        let command = format!("quorate node --config FILE --join {address} --token {token}");
        Ok(Response::new(JoinTokenResponse { token, command }))
    }

    async fn agree_to_recovery(
        &self,
        request: Request<AgreeRequest>,
    ) -> Result<Response<AgreeResponse>, Status> {
        let AgreeRequest { confirm, reason, epoch, begun_by, term, index, survivors, options } =
            request.into_inner();
        let options = options.unwrap_or_default();
        let name = |text: &String| text.parse::<NodeId>().map_err(ApiError::from);
        let agreement = RecoveryAgreement {
            confirmed_name: confirm,
            reason,
            epoch: Epoch(epoch),
            begun_by: name(&begun_by)?,
            last_log_position: (term, index),
            survivors: survivors.iter().map(name).collect::<Result<_, _>>()?,
            by: if options.operator.is_empty() { "unnamed".to_owned() } else { options.operator },
            from: options.from,
        };
        self.port.agree_to_recovery(agreement).await.map_err(ApiError::from)?;
        Ok(Response::new(AgreeResponse { epoch }))
    }

    type SaveSnapshotStream = Pin<Box<dyn Stream<Item = Result<SnapshotPart, Status>> + Send>>;

    async fn save_snapshot(
        &self,
        _: Request<SaveSnapshotRequest>,
    ) -> Result<Response<Self::SaveSnapshotStream>, Status> {
        let place = self.save_permit.clone().try_acquire_owned().map_err(|_| {
            ApiError::new(
                ErrorCode::Rejected,
                "another snapshot is being saved from this node",
                "wait for its end, or ask another node",
            )
        })?;
        let state = self.port.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
        let node = self.port.node_id().clone();
        let made = tokio::task::spawn_blocking(move || {
            let (header, body) = SnapshotHeader::of_state(&state, &node, crate::host::wall_now());
            serde_json::to_vec(&header).map(|header| (header, Bytes::from(body)))
        });
        let made = made.await.map_err(|error| ApiError::from_error(&error.into()))?;
        let (header, body) = made.map_err(|error| ApiError::from_error(&error.into()))?;
        let first = SnapshotPart { header: header.into(), body: Bytes::new() };
        let parts = futures::stream::unfold((body, place), |(mut body, place)| async move {
            if body.is_empty() {
                return None;
            }
            let part = body.split_to(body.len().min(CHUNK_BYTES));
            Some((Ok(SnapshotPart { header: Bytes::new(), body: part }), (body, place)))
        });
        Ok(Response::new(Box::pin(futures::stream::iter([Ok(first)]).chain(parts))))
    }

    async fn get_outcome(
        &self,
        request: Request<GetOutcomeRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let asked = request.into_inner().request.ok_or_else(|| {
            ApiError::new(ErrorCode::Usage, "no request id given", "give client and sequence")
        })?;
        let state = self.port.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
        let client = state.clients.get(&ClientId(asked.client.clone()));
        let answer = client.and_then(|client| client.answers.get(asked.sequence)).ok_or_else(|| {
            ApiError::new(
                ErrorCode::NotFound,
                format!("no answer to request {}:{} is remembered", asked.client, asked.sequence),
                "it was never applied, or so long ago that it was forgotten",
            )
        })?;
        match &answer.result {
            Ok(_) => Ok(Response::new(write::answer_to_proto(answer))),
            Err(rejection) => Err(ApiError::from_rejection(rejection, answer.revision).into()),
        }
    }
}
