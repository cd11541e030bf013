//! An agent's API port. It knows too little to answer, so it passes each call on to the leader as it came, with the caller's
//! own credentials.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, Response, StatusCode};
use quorate_core::ids::RaftId;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::service::Routes;
use tower::ServiceExt;

use crate::api::AGENT_HEADER;
use crate::api::error::ApiError;
use crate::node::context::NodeContext;
use crate::node::leader::proposals::describe_quorum;
use crate::ports::SubmitError;

/// How long a call waits for an agent that has just started, or whose leader is just changing.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(1_500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Takes every call for which no service is added.
pub(in crate::node) fn build_routes(context: Arc<NodeContext>) -> Routes {
    Router::new().fallback(move |request: Request<Body>| pass_on(context.clone(), request)).into()
}

/// In the place of REST and metrics.
pub(in crate::node) fn build_http_router() -> Router {
    let text =
        "this is an agent, which has /healthz and /readyz; REST and metrics are on the nodes with a log\n";
    Router::new().fallback(move || async move { (StatusCode::MISDIRECTED_REQUEST, text) })
}

fn find_leader_address(context: &NodeContext) -> Option<String> {
    let (state, leader) = (context.applied_state(), context.raft.other_leader()?);
    let address = state.node_by_raft_id(RaftId(leader))?.1.facts.api_address.clone();
    // Whoever had it leave from here waits to see that done.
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
    let Some(channel) = address.and_then(|address| context.peer_clients.bare_channel(&address).ok()) else {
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
