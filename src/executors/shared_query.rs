//! Lets callers that wait at the same time share one query. Each start and stop asks the guard for all instances, so
//! separate queries would cost the square of their number.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;

#[derive(Default)]
pub(super) struct SharedQuery {
    calls: AtomicU64,
    /// Held during a query, so that an older result never replaces a newer one.
    latest: Mutex<FinishedQuery>,
}

#[derive(Default)]
struct FinishedQuery {
    /// The number of calls that were made before the query began.
    covered_calls: u64,
    has_succeeded: bool,
}

impl SharedQuery {
    /// Returns the outcome of a query that began after this call. An earlier one could miss what the caller has just done.
    pub(super) async fn run(&self, query: impl Future<Output = bool>) -> bool {
        let call = self.calls.fetch_add(1, Ordering::SeqCst) + 1;
        let mut latest = self.latest.lock().await;
        if latest.covered_calls < call {
            let covered_calls = self.calls.load(Ordering::SeqCst);
            let has_succeeded = query.await;
            *latest = FinishedQuery { covered_calls, has_succeeded };
        }
        latest.has_succeeded
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn callers_that_arrive_during_a_query_share_the_next_one() {
        let shared = SharedQuery::default();
        let queries = AtomicU64::new(0);
        let fail_at_first = || async {
            tokio::task::yield_now().await;
            queries.fetch_add(1, Ordering::SeqCst) > 0
        };
        let outcomes = join_all((0..4).map(|_| shared.run(fail_at_first()))).await;
        assert_eq!(outcomes, [false, true, true, true]);
        assert_eq!(queries.load(Ordering::SeqCst), 2);
    }
}
