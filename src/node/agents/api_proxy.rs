//! An agent's API port. An agent knows too little to answer, so it forwards each call to the leader unchanged, with the
//! caller's own credentials.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, Response, StatusCode};
use quorate_api::ports::SubmitError;
use quorate_model::ids::RaftId;
use quorate_proto::AGENT_HEADER;
use quorate_proto::error::ApiError;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::service::Routes;
use tower::ServiceExt;

use crate::context::NodeContext;
use crate::leader::proposals::describe_quorum;
use crate::peers::client::PeerClients;

/// How long a call waits for a leader, when the agent has just started or the leader is changing.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(1_500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Builds routes that forward every call for which no other service is added.
pub(crate) fn build_routes(context: Arc<NodeContext>) -> Routes {
    Router::new().fallback(move |request: Request<Body>| pass_on(context.clone(), request)).into()
}

/// Builds the router that replaces REST and metrics on an agent.
pub(crate) fn build_http_router() -> Router {
    let text =
        "this is an agent, which has /healthz and /readyz; REST and metrics are on the nodes with a log\n";
    Router::new().fallback(move || async move { (StatusCode::MISDIRECTED_REQUEST, text) })
}

fn find_leader_address(context: &NodeContext) -> Option<String> {
    let state = context.applied_state();
    let leader = context.replica.raft.other_leader()?;
    let address = state.node_by_raft_id(RaftId(leader))?.1.facts.api_address.clone();
    // Forward after leaving too: an operator who ordered the leave through this agent is waiting for its result.
    (context.is_linked() || context.has_left(&state)).then_some(address)
}

async fn pass_on(context: Arc<NodeContext>, request: Request<Body>) -> Response<Body> {
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let address = loop {
        match find_leader_address(&context) {
            None if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            found => break found,
        }
    };
    let is_exec = request.uri().path().starts_with("/quorate.v1.ExecService/");
    let connect = if is_exec { PeerClients::own_bare_channel } else { PeerClients::bare_channel };
    let Some(channel) = address.and_then(|address| connect(&context.peers.clients, &address).ok()) else {
        return Status::from(ApiError::from(SubmitError::NoQuorum { why: describe_quorum(&context) }))
            .into_http();
    };
    match channel.oneshot(request.map(tonic::body::Body::new)).await {
        Ok(mut answer) => {
            if let Ok(name) = context.node_id().as_str().parse() {
                answer.headers_mut().insert(AGENT_HEADER, name);
            }
            answer.map(Body::new)
        }
        Err(error) => {
            Status::unavailable(format!("agent {} lost its way to the leader: {error}", context.node_id()))
                .into_http()
        }
    }
}
