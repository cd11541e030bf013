//! Passes a request for another leader on to the present one, by its API, which every release has.

use std::time::Duration;

use quorate_core::ids::{NodeId, RaftId};
use tokio::time::timeout;

use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto::TransferLeaderRequest;
use crate::api::proto::cluster_service_client::ClusterServiceClient;
use crate::node::context::NodeContext;
use crate::ports::SubmitError;

const CALL_TIMEOUT: Duration = Duration::from_secs(15);
const NEWS_TIMEOUT: Duration = Duration::from_secs(1);

pub(in crate::node) async fn ask_leader_to_hand_over(
    context: &NodeContext,
    leader_address: &str,
    to: &NodeId,
    raft_id: RaftId,
) -> Result<(), SubmitError> {
    let unknown = |why: String| SubmitError::OutcomeUnknown {
        why: format!("the leader was asked: {why}"),
        request: None,
    };
    let channel =
        context.peer_clients.peer_channel(leader_address).map_err(|error| unknown(error.to_string()))?;
    let answer = timeout(
        CALL_TIMEOUT,
        ClusterServiceClient::new(channel).transfer_leader(TransferLeaderRequest { node: to.to_string() }),
    )
    .await;
    answer.map_err(|error| unknown(error.to_string()))?.map_err(|status| {
        match ApiError::from_status(&status) {
            ApiError { code: ErrorCode::Rejected, message, remedy, .. } => {
                SubmitError::Refused { because: message.trim_start_matches("rejected: ").to_owned(), remedy }
            }
            other => unknown(other.message),
        }
    })?;
    // This node's answer is to name the new one.
    drop(
        timeout(NEWS_TIMEOUT, context.raft.subscribe_standing().wait_for(|it| it.leader == Some(raft_id.0)))
            .await,
    );
    Ok(())
}
