//! Records the history that the cockpit draws, and answers its questions about that and about the loss of nodes.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::detect::detect;
use quorate_core::units::BootMs;
use quorate_core::view::{Outlook, OutlookQuery, SAMPLE_INTERVAL};

use crate::node::context::{NodeContext, lock};
use crate::ports::SubmitError;
use crate::ticks::aligned_interval;

/// With more slots than this, a sample takes too long for a thread that others wait for.
const MAX_INLINE_SLOTS: usize = 200;

/// Takes samples until the node ends.
pub(in crate::node) async fn record_history(context: Arc<NodeContext>) {
    let mut every = aligned_interval(Duration::from_millis(SAMPLE_INTERVAL.0));
    while !*context.stopping.borrow() {
        let late = every.tick().await.elapsed();
        let (context, state) = (context.clone(), context.applied_state());
        let is_small = state.slots.len() <= MAX_INLINE_SLOTS;
        let record = move || {
            let observed = context.observe_cluster(&state, context.now());
            let due = BootMs(observed.now.0.saturating_sub(late.as_millis() as u64));
            lock(&context.history).record_sample(due, &state, &observed, &detect(&observed, &state));
        };
        if is_small {
            record();
        } else {
            drop(tokio::task::spawn_blocking(record).await);
        }
    }
}

/// Questions take turns.
pub(in crate::node) async fn build_outlook(
    context: Arc<NodeContext>,
    query: OutlookQuery,
) -> Result<Outlook, SubmitError> {
    let mut forecasts = context.loss_forecasts.clone().lock_owned().await;
    let build = move || {
        let state = context.applied_state();
        let observed = context.observe_cluster(&state, context.now());
        let verdicts = detect(&observed, &state);
        if state.slots.len() <= MAX_INLINE_SLOTS {
            lock(&context.history).complete_sample(&state, &observed, &verdicts);
        }
        let mut outlook = lock(&context.history).look_back(&query);
        forecasts.complete_outlook(&mut outlook, &query.nodes, &state, &observed, &verdicts);
        outlook
    };
    tokio::task::spawn_blocking(build).await.map_err(|_| SubmitError::Stopping)
}
