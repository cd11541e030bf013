//! Renewals of programs' sessions: passed on to the leader, which answers after a quorum round.

use std::time::Duration;

use quorate_core::session::SessionId;
use tokio::time::timeout;

use crate::node::context::{NodeContext, lock};
use crate::node::leader::proposals::describe_quorum;
use crate::node::peers::client::{decode_packet, encode_packet, leader_calls};
use crate::ports::SubmitError;

/// Long enough for an election.
const RENEW_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// False if the session has ended.
pub(in crate::node) async fn renew_session(
    context: &NodeContext,
    id: SessionId,
) -> Result<bool, SubmitError> {
    let mut standing = context.raft.subscribe_standing();
    let renewal = async {
        loop {
            let leader = standing.borrow_and_update().leader;
            let answer = tokio::select! {
                answer = ask_leader(context, leader, &id) => answer,
                Ok(()) = standing.changed() => continue,
            };
            match answer {
                Some(is_renewed) => return is_renewed,
                None => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    };
    timeout(RENEW_TIMEOUT, renewal).await.map_err(|_| SubmitError::NoQuorum { why: describe_quorum(context) })
}

async fn ask_leader(context: &NodeContext, leader: Option<u64>, id: &SessionId) -> Option<bool> {
    if leader? == context.raft_id.0 {
        return renew_as_leader(context, id).await;
    }
    let answer = leader_calls(&context.dialer, leader?).renew_session(encode_packet(id)).await.ok()?;
    decode_packet(answer.get_ref()).ok()?
}

/// `None` if this node does not lead a quorum.
pub(in crate::node) async fn renew_as_leader(context: &NodeContext, id: &SessionId) -> Option<bool> {
    let is_open = lock(&context.session_clock).note_renewal(&context.applied_state(), id, context.now());
    context.raft.read_index().await.ok()?;
    Some(is_open && context.applied_state().sessions.get(id).is_some_and(|session| !session.is_evicted))
}
