//! The leader deletes the stored files of a deleted project, because they hold its passwords.

use std::sync::Arc;
use std::time::Duration;

use quorate_host::cluster_time::cluster_now;
use quorate_state::command::{Actor, AssetChange, Command, Proposal};
use quorate_view::list_orphaned_sources;

use crate::context::NodeContext;
use crate::leader::proposals;

const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// An election changes no table, so a new leader finds its work only after this time.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) async fn delete_orphaned_sources(context: Arc<NodeContext>) {
    let mut changes = context.replica.table_changes.clone();
    while !matches!(tokio::time::timeout(RETRY_INTERVAL, changes.changed()).await, Ok(Err(_))) {
        if !context.replica.is_leader() {
            continue;
        }
        let orphaned = list_orphaned_sources(&context.applied_state());
        let deletions = Vec::from_iter(orphaned.into_iter().map(|name| {
            Proposal::new(
                Actor::Planner,
                cluster_now(),
                Command::ChangeAsset(name, AssetChange::DeleteConfig),
            )
        }));
        if deletions.is_empty() {
            continue;
        }
        let outcomes = proposals::submit_all(&context, &deletions, SUBMIT_TIMEOUT).await;
        if !outcomes.iter().all(|outcome| outcome.as_ref().is_ok_and(|answer| answer.result.is_ok())) {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
