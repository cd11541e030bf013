//! Renewals of programs' sessions. They are forwarded to the leader, which answers after a quorum round.

use std::time::Duration;

use quorate_api::ports::SubmitError;
use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_model::session::SessionId;
use tokio::time::timeout;

use crate::context::NodeContext;
use crate::context::leadership::Leadership;
use crate::context::replica::Replica;
use crate::leader::proposals::describe_quorum;
use crate::peers::client::{decode_packet, encode_packet, leader_calls};

/// Long enough for an election.
const RENEW_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Renews a session. Returns false if the session has ended.
pub(crate) async fn renew_session(context: &NodeContext, id: SessionId) -> Result<bool, SubmitError> {
    let mut raft_standing = context.replica.raft.subscribe_standing();
    let renewal = async {
        loop {
            let leader = raft_standing.borrow_and_update().leader;
            let answer = tokio::select! {
                answer = ask_leader(context, leader, &id) => answer,
                Ok(()) = raft_standing.changed() => continue,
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
    if leader? == context.this.raft_id.0 {
        return renew_as_leader(&context.leadership, &context.replica, id).await;
    }
    let answer = leader_calls(&context.peers.dialer, leader?).renew_session(encode_packet(id)).await.ok()?;
    decode_packet(answer.get_ref()).ok()?
}

/// Renews a session on the leader. Returns `None` if this node does not lead a quorum.
pub(crate) async fn renew_as_leader(
    leadership: &Leadership,
    replica: &Replica,
    id: &SessionId,
) -> Option<bool> {
    let is_open = lock(&leadership.session_clock).note_renewal(&replica.applied_state(), id, boot_now());
    replica.raft.read_index().await.ok()?;
    Some(is_open && replica.applied_state().sessions.get(id).is_some_and(|session| !session.is_evicted))
}
