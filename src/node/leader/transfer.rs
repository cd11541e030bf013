//! An operator's request to transfer leadership. Writes stop until the successor leads, so a transfer begins only if the
//! successor can take over at once. A follower forwards the request by the public API, which every release has.

use std::time::Duration;

use quorate_api::ports::SubmitError;
use quorate_model::ids::{NodeId, RaftId};
use quorate_proto::TransferLeaderRequest;
use quorate_proto::cluster_service_client::ClusterServiceClient;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_raft::{ChangeError, NotLeading, RaftStatus};
use quorate_state::NodeRecord;
use tokio::time::timeout;

use crate::context::NodeContext;
use crate::context::peers::Peers;
use crate::context::replica::Replica;
use crate::leader::proposals;

const CALL_TIMEOUT: Duration = Duration::from_secs(15);
const NEWS_TIMEOUT: Duration = Duration::from_secs(1);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

fn refused(because: String, remedy: &str) -> SubmitError {
    SubmitError::Refused { because, remedy: remedy.to_owned() }
}

/// Makes this voter the leader. Does nothing if it is the leader already.
pub(crate) async fn transfer_leadership(context: &NodeContext, to: &NodeId) -> Result<(), SubmitError> {
    let state = proposals::read_linearizable(context, QUORUM_TIMEOUT).await?;
    let record =
        state.nodes.get(to).ok_or_else(|| refused(format!("no node {to}"), "see `quorate nodes`"))?;
    let id = record.raft_id.0;
    let (leader, is_voter) = {
        let status = context.replica.status.borrow();
        (status.leader, status.members.voters.contains(&id))
    };
    if leader == Some(id) {
        return Ok(());
    }
    if let Some(why) = explain_unfit(record, is_voter) {
        let remedy = "the leader is unchanged; `quorate raft status` lists the voters";
        return Err(refused(format!("{to} {why}"), remedy));
    }
    if let Some(trouble) = context.disks.list(context.node_id()).remove(to).filter(|it| it.is_serious()) {
        return Err(refused(trouble.describe(to), &format!("the leader is unchanged; {}", trouble.remedy)));
    }
    let other_leader = leader.filter(|leader| *leader != context.this.raft_id.0);
    if let Some((_, leader)) = other_leader.and_then(|leader| state.node_by_raft_id(RaftId(leader))) {
        let address = &leader.facts.api_address;
        return ask_leader_to_hand_over(&context.peers, &context.replica, address, to, record.raft_id).await;
    }
    let outcome = async {
        let raft = context.replica.raft.member()?;
        raft.check_caught_up(id).await?;
        raft.transfer_leader(id).await
    };
    outcome.await.map_err(|error| match error {
        ChangeError::NotLeading(NotLeading::NoQuorum | NotLeading::NotLeader { .. }) => {
            SubmitError::NoQuorum { why: proposals::describe_quorum(context) }
        }
        ChangeError::Busy => refused(error.to_string(), "try again in a moment"),
        ChangeError::Refused { .. } => refused(
            format!("{to} does not answer, or its log is behind"),
            "the leader is unchanged; `quorate raft status` shows how many entries each voter lacks",
        ),
        ChangeError::Unknown => SubmitError::OutcomeUnknown { why: error.to_string(), request: None },
        ChangeError::NotLeading(NotLeading::Shutdown) => SubmitError::Stopping,
    })
}

/// Explains why a node cannot lead, or would hand leadership back at once.
fn explain_unfit(record: &NodeRecord, is_voter: bool) -> Option<&'static str> {
    let reasons = [
        (!record.keeps_log(), "is an agent, which has no log"),
        (record.is_lost(), "is lost"),
        (!is_voter, "is not a voter"),
        (record.leaving, "is leaving the cluster"),
        (record.witness, "is a witness, which leads only while no other voter can"),
    ];
    reasons.into_iter().find(|(applies, _)| *applies).map(|(_, why)| why)
}

async fn ask_leader_to_hand_over(
    peers: &Peers,
    replica: &Replica,
    leader_address: &str,
    to: &NodeId,
    raft_id: RaftId,
) -> Result<(), SubmitError> {
    let unknown = |why: String| SubmitError::OutcomeUnknown { why, request: None };
    let channel = peers.clients.peer_channel(leader_address).map_err(|error| unknown(error.to_string()))?;
    let answer = timeout(
        CALL_TIMEOUT,
        ClusterServiceClient::new(channel).transfer_leader(TransferLeaderRequest { node: to.to_string() }),
    )
    .await;
    answer.map_err(|error| unknown(error.to_string()))?.map_err(|status| {
        let error = ApiError::from_status(&status);
        if error.code == ErrorCode::Unknown {
            return unknown(ChangeError::Unknown.to_string());
        }
        if error.code != ErrorCode::Rejected {
            return unknown(error.message);
        }
        let because = error.reason().unwrap_or(&error.message).to_owned();
        SubmitError::Refused { because, remedy: error.remedy }
    })?;
    // This node's own answer has to name the new leader. That one knows at first nothing of what the others lack.
    let is_settled = |it: &RaftStatus| it.leader == Some(raft_id.0) && it.lag.values().all(|lag| *lag == 0);
    drop(timeout(NEWS_TIMEOUT, replica.status.clone().wait_for(is_settled)).await);
    Ok(())
}
