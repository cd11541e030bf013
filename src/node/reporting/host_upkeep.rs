//! Samples the host's load, and gives memory that the node no longer needs back to the host.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::host;
use crate::host_usage::HostUsageSampler;
use crate::node::context::{NodeContext, lock};
use crate::ticks::aligned_interval;

/// Between two samples of the host's load.
const LOAD_INTERVAL: Duration = Duration::from_secs(4);
/// Between two times that freed memory is given back: a start, a snapshot or a copy needs much for a moment.
const MEMORY_INTERVAL: Duration = Duration::from_secs(30);

/// Samples the host's load until the node ends.
pub(in crate::node) async fn sample_usage(context: Arc<NodeContext>, mut probe: HostUsageSampler) {
    let mut every = aligned_interval(LOAD_INTERVAL);
    while !*context.stopping.borrow() {
        every.tick().await;
        match probe.sample() {
            Ok(usage) => *lock(&context.local_work.usage) = usage,
            Err(error) => tracing::warn!("{error:#}"),
        }
    }
}

/// Gives freed memory back until the node ends.
pub(in crate::node) async fn release_freed_memory(context: Arc<NodeContext>) {
    let mut stopping = context.stopping.subscribe();
    while timeout(MEMORY_INTERVAL, stopping.wait_for(|stopping| *stopping)).await.is_err() {
        // It takes the allocator's locks for some milliseconds: on no thread that others wait for.
        drop(tokio::task::spawn_blocking(host::release_memory).await);
    }
}
