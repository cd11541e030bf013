//! Health over HTTP and as the standard gRPC service, for load balancers and orchestrators: no secret is needed, and
//! callers learn only whether the process lives and whether it can be used.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::node::context::NodeContext;
use crate::node::leader::proposals::describe_quorum;
use crate::raft::RaftRole;

type HealthReply = (StatusCode, String);

/// `/healthz` and `/readyz`.
pub(in crate::node) fn health_routes(context: Arc<NodeContext>) -> Router {
    Router::new().route("/healthz", get(healthz)).route("/readyz", get(readyz)).with_state(context)
}

async fn healthz(State(context): State<Arc<NodeContext>>) -> HealthReply {
    match context.raft_status.borrow().stopped.clone() {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("raft has stopped: {why}\n")),
    }
}

/// Ready: admitted, and a lease held, which takes a quorum.
async fn readyz(State(context): State<Arc<NodeContext>>) -> HealthReply {
    let now = context.now();
    if context.current_lease().is_some_and(|lease| lease.is_live(now)) {
        (StatusCode::OK, "ready\n".to_owned())
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, format!("no lease: {}\n", describe_quorum(&context)))
    }
}

/// Keeps the status of the standard health service up to date: serving until the node ends or Raft has stopped.
pub(in crate::node) async fn report_serving_status(
    context: Arc<NodeContext>,
    reporter: HealthReporter,
    services: Vec<&'static str>,
) {
    let (mut standing, mut stopping) = (context.raft.subscribe_standing(), context.stopping.subscribe());
    let mut reported = None;
    loop {
        let ended = *stopping.borrow_and_update();
        let serves = !ended && standing.borrow_and_update().role != RaftRole::Stopped;
        let status = if serves { ServingStatus::Serving } else { ServingStatus::NotServing };
        if reported.replace(serves) != Some(serves) {
            for service in std::iter::once(&"").chain(&services) {
                reporter.set_service_status(*service, status).await;
            }
        }
        let changed = tokio::select! {
            changed = standing.changed() => changed.is_ok(),
            changed = stopping.changed() => changed.is_ok(),
        };
        if ended || !changed {
            return;
        }
    }
}
