//! Submits the attestation that a node is dead.
//!
//! A node is lost one lease after its last heartbeat, but it may have answered a probe up to one interval later. Until that
//! answer is a lease old too, the leader refuses the attestation, and tells the operator that the node is not dead.

use std::time::Duration;

use quorate_api::ports::SubmitError;
use quorate_model::ids::NodeId;
use quorate_state::command::Proposal;
use quorate_state::{Answer, NodeRecord};
use tokio::time::{Instant, sleep};

use super::proposals;
use crate::context::NodeContext;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Repeats an attestation of a lost node until such an answer would have aged. The leader checks each attempt anew.
pub(crate) async fn submit_attestation(
    context: &NodeContext,
    node: &NodeId,
    proposal: &Proposal,
    within: Duration,
) -> Result<Answer, SubmitError> {
    let began = Instant::now();
    let heartbeat = Duration::from_millis(context.applied_state().cluster.settings.terms.heartbeat.0);
    let patience = (heartbeat * 2).min(within / 2);
    loop {
        let answer = proposals::submit(context, proposal, within.saturating_sub(began.elapsed())).await?;
        let is_lost = context.applied_state().nodes.get(node).is_some_and(NodeRecord::is_lost);
        if answer.result.is_ok() || !is_lost || began.elapsed() >= patience {
            return Ok(answer);
        }
        sleep(POLL_INTERVAL).await;
    }
}
