//! Lets a stopping front wait for the requests that are in progress.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quorate_host::lock::lock;
use tokio_util::sync::CancellationToken;

#[derive(Default)]
pub(crate) struct OpenRequests {
    /// Cancelled once the front takes no new connections. Streams then end, and so does each connection after its answer.
    pub(crate) closing: CancellationToken,
    newest: Mutex<RequestBatch>,
    arrivals: AtomicU64,
}

impl OpenRequests {
    pub(crate) fn add(&self) -> OpenRequest {
        self.arrivals.fetch_add(1, Ordering::Relaxed);
        OpenRequest(lock(&self.newest).0.clone())
    }

    /// Returns the requests that have arrived since the last call. Later ones form a new batch.
    pub(crate) fn take_batch(&self) -> RequestBatch {
        std::mem::take(&mut lock(&self.newest))
    }

    pub(crate) fn count_arrivals(&self) -> u64 {
        self.arrivals.load(Ordering::Relaxed)
    }

    /// True if no request of the newest batch is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        lock(&self.newest).has_ended()
    }
}

#[derive(Default)]
pub(crate) struct RequestBatch(Arc<CancellationToken>);

impl RequestBatch {
    pub(crate) fn has_ended(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    pub(crate) fn cut_short(&self) {
        self.0.cancel();
    }
}

/// A request is in progress until this is dropped.
pub(crate) struct OpenRequest(Arc<CancellationToken>);

impl OpenRequest {
    pub(crate) fn cut_short(&self) -> &CancellationToken {
        &self.0
    }
}
