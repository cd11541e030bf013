//! The leader's task that ends clones and proves backups, as `quorate_plan::plan_clones` decides.

use std::sync::Arc;
use std::time::Duration;

use quorate_host::cluster_time::cluster_now;
use quorate_host::system::boot_now;
use quorate_plan::{has_clone_work, plan_clones};
use quorate_state::command::{Actor, Proposal};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::proposals::submit_all;
use crate::context::NodeContext;

const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// Without a clone, only a schedule can make work, and that counts in minutes.
const IDLE_INTERVAL: Duration = Duration::from_secs(15);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until the node ends.
pub(crate) async fn tend_clones(context: Arc<NodeContext>) {
    let mut table_changes = context.replica.table_changes.clone();
    loop {
        let seen = *table_changes.borrow_and_update();
        let state = context.applied_state();
        let (has_work, has_clones) = (has_clone_work(&state), !state.project_clones.is_empty());
        if has_work && context.replica.is_leader() {
            let observed = context.observe_cluster(&state, boot_now());
            let commands = spawn_blocking(move || plan_clones(&state, &observed, cluster_now()))
                .await
                .unwrap_or_default();
            let proposals = Vec::from_iter(
                commands.into_iter().map(|it| Proposal::new(Actor::Planner, cluster_now(), it)),
            );
            if !proposals.is_empty() {
                // The next round decides again on whatever was not accepted.
                submit_all(&context, &proposals, WRITE_TIMEOUT).await;
            }
        } else {
            drop(state);
        }
        sleep(ROUND_INTERVAL).await;
        if !has_clones {
            tokio::select! {
                changed = table_changes.wait_for(|now| *now != seen) => if changed.is_err() { return },
                () = sleep(IDLE_INTERVAL), if has_work => {}
            }
        }
    }
}
