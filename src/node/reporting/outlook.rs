//! Records the history that the cockpit draws, and answers its queries for that history and for loss forecasts.

use std::sync::Arc;
use std::time::Duration;

use quorate_api::ports::SubmitError;
use quorate_detect::detect;
use quorate_host::cluster_time::cluster_now;
use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_host::ticks::aligned_interval;
use quorate_model::units::BootMs;
use quorate_view::{MorningFacts, Outlook, OutlookQuery, SAMPLE_INTERVAL};

use crate::context::NodeContext;

/// With more slots than this, a sample is slow enough to need a blocking thread.
const MAX_INLINE_SLOTS: usize = 200;

/// Takes samples until the node ends.
pub(crate) async fn record_history(context: Arc<NodeContext>) {
    let mut ticker = aligned_interval(Duration::from_millis(SAMPLE_INTERVAL.0));
    while !*context.wakeups.stopping.borrow() {
        let late = ticker.tick().await.elapsed();
        let state = context.applied_state();
        let context = context.clone();
        let is_small = state.slots.len() <= MAX_INLINE_SLOTS;
        let record = move || {
            let observed = context.observe_cluster(&state, boot_now());
            let due = BootMs(observed.now.0.saturating_sub(late.as_millis() as u64));
            lock(&context.views.history).record_sample(due, &state, &observed, &detect(&observed, &state));
        };
        if is_small {
            record();
        } else {
            drop(tokio::task::spawn_blocking(record).await);
        }
    }
}

/// Answers a query of the cockpit. Queries run one at a time.
pub(crate) async fn build_outlook(
    context: Arc<NodeContext>,
    query: OutlookQuery,
) -> Result<Outlook, SubmitError> {
    let mut forecasts = context.views.loss_forecasts.clone().lock_owned().await;
    let build = move || {
        let state = context.applied_state();
        let observed = context.observe_cluster(&state, boot_now());
        let verdicts = detect(&observed, &state);
        if state.slots.len() <= MAX_INLINE_SLOTS {
            lock(&context.views.history).complete_sample(&state, &observed, &verdicts);
        }
        let mut outlook = lock(&context.views.history).look_back(&query);
        forecasts.complete_outlook(&mut outlook, &query, &state, &observed, &verdicts);
        outlook.morning =
            MorningFacts::gather(&state, &observed, &query.services, &query.nodes, cluster_now());
        outlook
    };
    tokio::task::spawn_blocking(build).await.map_err(|_| SubmitError::Stopping)
}
