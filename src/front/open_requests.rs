//! Lets a stopping front wait for the requests that are in progress.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quorate_host::lock::lock;
use tokio_util::sync::CancellationToken;

#[derive(Default)]
pub(crate) struct OpenRequests {
    /// Cancelled once the front takes no new connections. Streams then end.
    pub(crate) closing: CancellationToken,
    newest: Mutex<RequestBatch>,
    /// While the front is about to be replaced: the requests from before it learnt that.
    before_notice: Mutex<Option<Arc<RequestBatch>>>,
    arrivals: AtomicU64,
}

impl OpenRequests {
    pub(crate) fn add(&self) -> RequestInProgress {
        self.arrivals.fetch_add(1, Ordering::Relaxed);
        RequestInProgress(lock(&self.newest).0.clone())
    }

    pub(crate) fn set_notice(&self, has_notice: bool) {
        let mut earlier = lock(&self.before_notice);
        *earlier = has_notice
            .then(|| earlier.take().unwrap_or_else(|| Arc::new(std::mem::take(&mut *lock(&self.newest)))));
    }

    /// Returns the requests from before the notice, or from before now if there was none.
    pub(crate) fn find_earlier(&self) -> Arc<RequestBatch> {
        self.set_notice(true);
        lock(&self.before_notice).clone().unwrap_or_default()
    }

    /// True if each connection should be closed after its answer. An idle connection cannot be closed safely, because its
    /// client may be sending a request at that moment.
    pub(crate) fn closes_connections(&self) -> bool {
        lock(&self.before_notice).is_some()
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
pub(crate) struct RequestInProgress(Arc<CancellationToken>);

impl RequestInProgress {
    pub(crate) fn cut_short(&self) -> &CancellationToken {
        &self.0
    }
}
