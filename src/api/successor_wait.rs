//! Holds a deploy back while its service is between two instances, so that the deploy gets a rollout and a rollback.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_model::spec::ServiceSpec;

use crate::ports::NodeApi;

/// A successor may have no place at all, and then this deploy may be the repair.
const MAX_WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) async fn await_successors(node_api: &dyn NodeApi, specs: &[Arc<ServiceSpec>]) {
    let deadline = Instant::now() + MAX_WAIT;
    let would_miss_rollout = || {
        let state = node_api.applied_state();
        specs.iter().any(|spec| state.would_miss_rollout(spec))
    };
    while would_miss_rollout() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
