//! Asks the guard to omit the slots of jobs from its reports between their runs. The guard keeps their tokens and
//! folders.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_reconcile::list_idle_slots;

use crate::context::NodeContext;

const INTERVAL: Duration = Duration::from_millis(200);
const AGENT_REVEAL_GAP: Duration = Duration::from_secs(60);

pub(crate) async fn hide_idle_slots(context: Arc<NodeContext>) {
    let guard = &context.local_work.guard;
    let mut changes = context.replica.table_changes.clone();
    let mut seen_jobs = context.applied_state().jobs.clone();
    let mut may_hide_deleted = true;
    // A job leaves an agent's part as soon as its slots are hidden, which looks the same as if it were deleted.
    let reveal_gap = if context.options.config.agent { AGENT_REVEAL_GAP } else { Duration::ZERO };
    let mut revealed_at = None;
    while context.local_work.instances.is_some() {
        let state = context.applied_state();
        // The folders of a deleted job are removed once its slots are reported.
        may_hide_deleted |= state.jobs.changed_keys(&seen_jobs).any(|job| !state.jobs.contains_key(job));
        seen_jobs = state.jobs.clone();
        if may_hide_deleted && revealed_at.is_none_or(|at: Instant| at.elapsed() >= reveal_gap) {
            may_hide_deleted = guard.reveal_slots().await.is_err();
            revealed_at = (!may_hide_deleted).then(Instant::now);
        }
        let idle = if state.jobs.is_empty() {
            Vec::new()
        } else {
            list_idle_slots(&state, &context.build_report(&state))
        };
        drop(state);
        if !idle.is_empty()
            && let Err(error) = guard.hide_slots(idle).await
        {
            tracing::debug!(%error, "idle slots stay in the reports");
        }
        tokio::time::sleep(INTERVAL).await;
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(AGENT_REVEAL_GAP), if may_hide_deleted => {}
        }
    }
}
