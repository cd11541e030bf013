//! Health over HTTP and as the standard gRPC service, for load balancers and orchestrators: no secret is needed, and
//! callers learn only whether the process lives and whether it can be used.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use quorate_host::system::boot_now;
use quorate_raft::RaftRole;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::context::NodeContext;
use crate::leader::proposals::describe_quorum;

type HealthReply = (StatusCode, String);

/// `/healthz` and `/readyz`.
pub(crate) fn health_routes(context: Arc<NodeContext>) -> Router {
    Router::new().route("/healthz", get(healthz)).route("/readyz", get(readyz)).with_state(context)
}

async fn healthz(State(context): State<Arc<NodeContext>>) -> HealthReply {
    let Some(trouble) = context.find_raft_stop().or_else(|| context.disks.own()) else {
        return (StatusCode::OK, "ok\n".to_owned());
    };
    let text = trouble.describe_with_remedy(context.node_id());
    match trouble.is_serious() {
        true => (StatusCode::SERVICE_UNAVAILABLE, format!("{text}\n")),
        false => (StatusCode::OK, format!("ok\nwarning: {text}\n")),
    }
}

/// A node is ready if it holds a live lease, which requires admission and a quorum.
async fn readyz(State(context): State<Arc<NodeContext>>) -> HealthReply {
    let now = boot_now();
    if let Some(trouble) = context.find_raft_stop() {
        // Such a node may still hold a lease, but it refuses reads and writes.
        (StatusCode::SERVICE_UNAVAILABLE, trouble.describe_with_remedy(context.node_id()) + "\n")
    } else if context.leases.current().is_some_and(|lease| lease.is_live(now)) {
        (StatusCode::OK, "ready\n".to_owned())
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, format!("no lease: {}\n", describe_quorum(&context)))
    }
}

/// Keeps the status of the standard health service up to date: serving until the node ends or Raft has stopped.
pub(crate) async fn report_serving_status(
    context: Arc<NodeContext>,
    reporter: HealthReporter,
    services: Vec<&'static str>,
) {
    let mut standing = context.replica.raft.subscribe_standing();
    let mut stopping = context.wakeups.stopping.subscribe();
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
