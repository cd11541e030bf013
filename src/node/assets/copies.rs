//! Fetches the chunks that are assigned to this node, and removes other chunks once their keepers have them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::asset::{Digest, Package};
use quorate_state::State;

use super::transfer::{fetch_chunks, list_missing, survey_nodes};
use super::with_store;
use crate::context::NodeContext;
use crate::leader::proposals::read_linearizable;

/// How long a chunk that State does not name is kept, since a publication may be in progress.
const UNNAMED_AGE: Duration = Duration::from_secs(3_600);
const INTERVAL: Duration = Duration::from_secs(600);
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The chunks that hold the keys of secrets.
pub(crate) fn list_keys(state: &State) -> BTreeSet<Digest> {
    let of_passwords = state.project_databases.values().flat_map(|record| record.list_keys());
    state.configs.values().filter_map(|version| version.content.sealed_by).chain(of_passwords).collect()
}

pub(crate) async fn keep_copies(context: Arc<NodeContext>) {
    let mut changes = context.replica.table_changes.clone();
    let mut failures = 0_u32;
    let inputs = |state: &State| {
        (
            (!state.configs.is_empty() || !state.project_databases.is_empty()).then(|| {
                (state.configs.hash(), state.project_databases.hash(), state.holds_assets(context.node_id()))
            }),
            (!state.artifacts.is_empty())
                .then(|| [state.artifacts.hash(), state.nodes.hash(), state.services.hash()]),
        )
    };
    loop {
        let seen = inputs(&context.applied_state());
        failures = if fetch_assigned(&context).await { 0 } else { failures.saturating_add(1) };
        let change = async {
            while inputs(&context.applied_state()) == seen {
                changes.changed().await.ok()?;
            }
            Some(())
        };
        if context.options.data_dir.join("chunks").exists()
            && let Err(error) = remove_unassigned(&context).await
        {
            tracing::debug!(%error, "unused chunks stay for now");
        }
        tokio::select! {
            changed = change => if changed.is_none() { return },
            () = context.assets.found_damage.notified() => {}
            () = tokio::time::sleep(if failures == 0 { INTERVAL } else { RETRY_DELAY * failures.min(30) }) => {}
        }
    }
}

/// Returns true if all assigned chunks are here now. `quorate artifacts` shows why some are not.
async fn fetch_assigned(context: &NodeContext) -> bool {
    let state = context.applied_state();
    let mut is_whole = !state.holds_assets(context.node_id())
        || fetch_chunks(context, &Vec::from_iter(list_keys(&state)), None).await.is_ok();
    for (package, is_assigned) in state.assign_packages(context.node_id()) {
        is_whole &=
            !is_assigned || fetch_chunks(context, &package.chunks, Some(&package.origin)).await.is_ok();
    }
    is_whole
}

async fn remove_unassigned(context: &NodeContext) -> anyhow::Result<()> {
    // A stale State, as after a restart, would not name the chunks published since.
    let state = if context.options.config.agent {
        anyhow::ensure!(context.is_linked(), "this agent has no leader");
        context.applied_state()
    } else {
        read_linearizable(context, RETRY_DELAY).await?
    };
    let mut needed = list_keys(&state);
    for (package, is_assigned) in state.assign_packages(context.node_id()) {
        if is_assigned || is_needed_here(context, &state, &package).await? {
            needed.extend(&package.chunks);
        }
    }
    with_store(context, move |store| {
        store.remove_unused(UNNAMED_AGE, |digest| needed.contains(digest));
        Ok(())
    })
    .await
}

/// True if this node has chunks of the package, and fewer than two keepers exist or one of them may lack a chunk.
async fn is_needed_here(context: &NodeContext, state: &State, package: &Package) -> anyhow::Result<bool> {
    if list_missing(context, &package.chunks).await?.len() == package.chunks.len() {
        return Ok(false);
    }
    let keepers =
        survey_nodes(context, state.choose_keepers(package).into_iter().cloned().collect(), &package.chunks)
            .await;
    Ok(keepers.len() < 2
        || keepers.iter().any(|(_, held)| held.is_held.is_empty() || held.is_held.contains(&false)))
}
