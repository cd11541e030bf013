//! Follows a change of the cluster's secret as State has it: takes the new one, then uses it, and says so each time. Each
//! step is on disk before it counts, so a node that restarts in the middle goes on from there.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::command::{Actor, Command, Proposal};
use quorate_core::state::{SecretChange, SecretPhase};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::host;
use crate::node::context::NodeContext;
use crate::node::identity::data_dir;
use crate::node::leader::proposals;
use crate::transport::{ClusterCa, open_secret, secret_digest};

/// How long saying so may take before it is said again.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Follows every change until the node ends.
pub(super) async fn follow_secret_changes(
    context: Arc<NodeContext>,
    mut changes: watch::Receiver<Option<SecretChange>>,
) {
    // An agent that has no part yet does not know that no change is under way.
    let mut tables = context.table_changes.clone();
    while context.options.config.agent && context.applied_state().nodes.is_empty() {
        if tables.changed().await.is_err() {
            return;
        }
    }
    loop {
        let change = changes.borrow_and_update().clone();
        let done = match take_step(&context, change.as_ref()) {
            Ok(()) => {
                super::gossip::follow_secret(&context);
                confirm_step(&context, change.as_ref()).await
            }
            Err(error) => {
                tracing::error!("the change of the cluster's secret is not followed: {error:#}");
                false
            }
        };
        let more = match done {
            true => changes.changed().await,
            false => {
                sleep(RETRY_DELAY).await;
                Ok(())
            }
        };
        if more.is_err() {
            return;
        }
    }
}

/// Does what the present phase asks for, unless it is done.
fn take_step(context: &NodeContext, change: Option<&SecretChange>) -> anyhow::Result<()> {
    let (secret, root) = (&context.secret, &context.options.data_dir);
    let current = secret.text();
    let Some(change) = change else {
        if data_dir::load_other_secret(root)?.is_some() {
            data_dir::save_secrets(root, &current, None)?;
            secret.change(&current, None)?;
            tracing::info!("the old secret of the cluster is not taken any more");
        }
        return Ok(());
    };
    if secret_digest(&current) == change.digest {
        return Ok(());
    }
    let new = open_secret(secret, &change.sealed)?;
    let (use_now, take_too) = match change.phase {
        SecretPhase::Accepting => (&current, &new),
        SecretPhase::Switching | SecretPhase::Switched => (&new, &current),
    };
    if data_dir::load_other_secret(root)?.as_ref() != Some(take_too) {
        data_dir::save_secrets(root, use_now, Some(take_too))?;
        secret.change(use_now, Some(take_too))?;
        data_dir::save_ca_certificate(root, &ClusterCa::from_secret(secret)?.to_pem())?;
        tracing::info!(phase = ?change.phase, "the cluster's secret is being changed");
    }
    Ok(())
}

/// Has the cluster been told, if it waits for that?
async fn confirm_step(context: &NodeContext, change: Option<&SecretChange>) -> bool {
    let Some(change) = change.filter(|change| change.phase < SecretPhase::Switched) else { return true };
    if change.ready.contains(context.node_id()) {
        return true;
    }
    let (node, begun, phase) = (context.node_id().clone(), change.begun, change.phase);
    let proposal = Proposal {
        request_id: None,
        actor: Actor::Node(node.clone()),
        proposed_at: host::wall_now(),
        expected_revision: None,
        command: Command::ConfirmSecret { node, begun, phase },
    };
    let told = timeout(CONFIRM_TIMEOUT, proposals::submit(context, &proposal, CONFIRM_TIMEOUT)).await;
    // A refusal says that it is further already.
    matches!(told, Ok(Ok(_)))
}
