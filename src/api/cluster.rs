//! ClusterService: settings, Raft, join tokens, snapshots, and the outcome of a write whose response was lost.

use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use quorate_model::access::TokenPurpose;
use quorate_model::ids::{ClientId, Epoch, NodeId, RaftId};
use quorate_model::level::FeatureLevel;
use quorate_model::named::Names;
use quorate_model::units::Millis;
use quorate_proto::cluster_service_server::ClusterService;
use quorate_proto::error::ApiError;
use quorate_proto::{
    AgreeRequest, AgreeResponse, CallResult, FinishUpgradeRequest, GetOutcomeRequest, GetSettingsRequest,
    JoinTokenRequest, JoinTokenResponse, RaftStatusRequest, RaftStatusResponse, SaveSnapshotRequest,
    SeparateValuesRequest, Settings, SilenceRequest, SnapshotPart, TestReceiversRequest,
    TestReceiversResponse, TransferLeaderRequest, change_handlers,
};
use quorate_state::State;
use quorate_state::command::Command;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::{access, read, settings, write};
use crate::changes::submit_change;
use crate::ports::{NodeApi, RaftView, RecoveryAgreement};
use crate::snapshot_stream::stream_snapshot;
use crate::write::WriteResult;

/// Serves settings, Raft's status, join tokens and snapshots.
pub(super) struct ClusterApi {
    pub(super) node_api: Arc<dyn NodeApi>,
    /// Allows one snapshot at a time, because each needs as much memory as the whole State.
    pub(super) save_permit: Arc<Semaphore>,
}

impl ClusterApi {
    pub(super) fn new(node_api: Arc<dyn NodeApi>) -> Self {
        Self { node_api, save_permit: Arc::new(Semaphore::new(1)) }
    }
}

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

fn build_raft_status(node_api: &dyn NodeApi) -> RaftStatusResponse {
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
    } = node_api.raft_view();
    let state = node_api.applied_state();
    let accepting = node_api.watch_views().borrow().standing.accepting_proposals;
    let names = |voter: bool| {
        let members = members.iter().filter(|member| member.voter == voter);
        members.map(|member| member_name(&state, member.raft_id)).collect::<Vec<_>>()
    };
    let voters = names(true);
    let learners = names(false);
    let leader = leader.map(|id| member_name(&state, id));
    let json = read::to_json(&RaftJson {
        node: node_api.node_id().to_string(),
        role: role.as_str().to_owned(),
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
        node: node_api.node_id().to_string(),
        role: role.as_str().to_owned(),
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
    change_handlers!(ClusterService, |api, change| submit_change(&*api.node_api, change));

    async fn get_settings(&self, _: Request<GetSettingsRequest>) -> CallResult<Settings> {
        let state = self.node_api.applied_state();
        let values = settings::list_settings(&state).collect();
        Ok(Response::new(Settings { values, revision: state.revision.0 }))
    }

    async fn silence(&self, request: Request<SilenceRequest>) -> WriteResult {
        let SilenceRequest { key, for_ms, comment, options } = request.into_inner();
        let name = format!("{:.200}", key.trim());
        let state = self.node_api.applied_state();
        let key = crate::lookup::find_silence_key(&state, &name)?;
        let command = Command::Silence { key, span: Millis(for_ms), reason: format!("{comment:.250}") };
        let mut response = write::submit_for_response(&*self.node_api, options, command).await?;
        response.get_mut().notes.extend(state.note_left_out(&name, &[]));
        Ok(response)
    }

    async fn test_receivers(&self, _: Request<TestReceiversRequest>) -> CallResult<TestReceiversResponse> {
        let outcomes = self.node_api.test_receivers().await.into_iter();
        let errors = outcomes.map(|(name, outcome)| (name, outcome.err().unwrap_or_default())).collect();
        Ok(Response::new(TestReceiversResponse { node: self.node_api.node_id().to_string(), errors }))
    }

    async fn finish_upgrade(&self, request: Request<FinishUpgradeRequest>) -> WriteResult {
        let command = Command::RaiseLevel { to: FeatureLevel::NEWEST };
        write::submit_for_response(&*self.node_api, request.into_inner().options, command).await
    }

    async fn separate_values(&self, request: Request<SeparateValuesRequest>) -> WriteResult {
        Ok(Response::new(
            crate::earlier_values::separate_project(&*self.node_api, request.into_inner()).await?,
        ))
    }

    async fn raft_status(&self, _: Request<RaftStatusRequest>) -> CallResult<RaftStatusResponse> {
        Ok(Response::new(build_raft_status(&*self.node_api)))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> CallResult<RaftStatusResponse> {
        let to = request.into_inner().node.parse().map_err(ApiError::from)?;
        self.node_api.transfer_leader(to).await.map_err(ApiError::from)?;
        Ok(Response::new(build_raft_status(&*self.node_api)))
    }

    async fn create_join_token(&self, request: Request<JoinTokenRequest>) -> CallResult<JoinTokenResponse> {
        let JoinTokenRequest { valid_ms, joins, options } = request.into_inner();
        let token = if valid_ms.is_none() && joins.is_none() {
            self.node_api.join_token(None)
        } else {
            let purpose = TokenPurpose::Joining(joins);
            let (credential, ..) =
                access::create_token(&*self.node_api, None, purpose, valid_ms, options).await?;
            self.node_api.join_token(Some(&credential))
        };
        let state = self.node_api.applied_state();
        let address = state
            .nodes
            .get(self.node_api.node_id())
            .and_then(|node| node.facts.endpoints.first())
            .map_or_else(|| "ADDRESS".to_owned(), |endpoint| endpoint.address());
        let command = format!("quorate node --config FILE --join {address} --token {token}");
        Ok(Response::new(JoinTokenResponse { token, command }))
    }

    async fn agree_to_recovery(&self, request: Request<AgreeRequest>) -> CallResult<AgreeResponse> {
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
            by: write::name_operator(&options.operator),
            from: options.from,
        };
        self.node_api.agree_to_recovery(agreement).await.map_err(ApiError::from)?;
        Ok(Response::new(AgreeResponse { epoch }))
    }

    type SaveSnapshotStream = Pin<Box<dyn Stream<Item = Result<SnapshotPart, Status>> + Send>>;

    async fn save_snapshot(
        &self,
        request: Request<SaveSnapshotRequest>,
    ) -> CallResult<Self::SaveSnapshotStream> {
        let permit = self.save_permit.clone().try_acquire_owned().map_err(|_| {
            ApiError::rejected(
                "another snapshot is being saved from this node",
                "wait until it finishes, or ask another node",
            )
        })?;
        let state = self.node_api.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
        let parts = stream_snapshot(&*self.node_api, state, request.into_inner()).await;
        let parts = parts.map_err(|error| ApiError::from_error(&error))?.inspect(move |_| {
            let _held = &permit;
        });
        Ok(Response::new(Box::pin(parts.map(Ok))))
    }

    async fn get_outcome(&self, request: Request<GetOutcomeRequest>) -> WriteResult {
        let id = request
            .into_inner()
            .request
            .ok_or_else(|| ApiError::usage("no request id given", "give client and sequence"))?;
        let state = self.node_api.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
        let client = state.clients.get(&ClientId(id.client.clone()));
        let answer = client.and_then(|client| client.answers.get(id.sequence)).ok_or_else(|| {
            ApiError::not_found(
                format!("no answer to request {}:{} is remembered", id.client, id.sequence),
                "it was never applied, or so long ago that it was forgotten",
            )
        })?;
        match &answer.result {
            Ok(_) => Ok(Response::new(write::answer_to_proto(answer))),
            Err(rejection) => Err(write::rejection_error(rejection, answer.revision).into()),
        }
    }
}
