//! A survivor's part in a forced quorum. On an operator's order it enters a later recovery epoch, which another
//! survivor begins from the longest log.
//!
//! # Safety
//!
//! A forced quorum must not leave two clusters that both decide, or drop entries needlessly.
//!
//! - The old quorum may still exist. A node that reaches one refuses.
//! - The lost majority may return. The new epoch is stored on disk, and from then on this node takes no part in a
//!   quorum of an earlier epoch.
//! - Two recoveries may race. A node agrees only to an epoch above its current one, so to each epoch at most once.
//! - This node's log may be longer than the one that the new epoch begins with. It then refuses. The check is repeated
//!   after the epoch is entered, since entries can arrive until then.

use std::sync::Arc;
use std::time::Duration;

use quorate_api::ports::{RecoveryAgreement, SubmitError};
use quorate_host::system;
use serde_json::json;

use crate::context::NodeContext;
use crate::context::replica::Replica;
use crate::context::this_node::ThisNode;
use crate::leader::proposals;
use crate::recovery::audit_log;

/// How long to look for a quorum before it counts as lost.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

fn refused_error(because: String, remedy: impl Into<String>) -> SubmitError {
    SubmitError::Refused { because, remedy: remedy.into() }
}

/// Agrees to the new epoch, or says why not. Once the agreement is on disk it cannot be taken back.
pub(crate) async fn agree_to_recovery(
    context: &Arc<NodeContext>,
    agreement: RecoveryAgreement,
) -> Result<(), SubmitError> {
    check_agreement(context, &agreement)?;
    if proposals::read_linearizable(context, QUORUM_TIMEOUT).await.is_ok() {
        return Err(refused_error(
            format!("{} reaches a quorum: nothing is to be recovered", context.node_id()),
            "start the node that was stopped: it catches up by itself",
        ));
    }
    let context = context.clone();
    // Once started, this runs to completion even if the caller disconnects.
    let done = tokio::task::spawn_blocking(move || enter_epoch(&context, &agreement)).await;
    done.unwrap_or_else(|error| Err(SubmitError::OutcomeUnknown { why: error.to_string(), request: None }))
}

fn check_agreement(context: &NodeContext, agreement: &RecoveryAgreement) -> Result<(), SubmitError> {
    let state = context.applied_state();
    let me = context.node_id();
    let name = &state.cluster.name;
    if agreement.confirmed_name != *name {
        let remedy = format!("if it is the one you mean: --confirm {name}");
        return Err(refused_error(
            format!("{me} is of cluster {name:?}, not {:?}", agreement.confirmed_name),
            remedy,
        ));
    }
    if agreement.reason.trim().is_empty() {
        return Err(refused_error("a recovery needs a reason".to_owned(), "say why with --reason"));
    }
    if !agreement.survivors.contains(me) {
        return Err(refused_error(format!("{me} is not among the survivors"), "name it too"));
    }
    let mine = context.peers.epoch.current();
    if agreement.epoch <= mine {
        let because = format!("{me} has agreed to epoch {mine} already, and this is {}", agreement.epoch);
        return Err(refused_error(because, "run the command again: it takes the next epoch"));
    }
    check_log_length(&context.replica, &context.this, agreement)
}

/// Refuses if this node's log is longer than the log that the new epoch begins with, so that no entry is lost
/// needlessly.
fn check_log_length(
    replica: &Replica,
    this_node: &ThisNode,
    agreement: &RecoveryAgreement,
) -> Result<(), SubmitError> {
    let me = this_node.node_id();
    let first = &agreement.begun_by;
    if replica.raft.member().is_ok_and(|raft| raft.last_log_position() > agreement.last_log_position) {
        return Err(refused_error(
            format!("the log of {me} is longer than that of {first}: going on from there would lose its end"),
            format!("run it on the host of {me}, while {first} is running"),
        ));
    }
    Ok(())
}

fn enter_epoch(context: &NodeContext, agreement: &RecoveryAgreement) -> Result<(), SubmitError> {
    let RecoveryAgreement { reason, epoch, begun_by, last_log_position: last, survivors, by, from, .. } =
        agreement;
    let record = json!({
        "at_ms": system::wall_now().0,
        "action": "agree_to_recovery",
        "by": by,
        "from": from,
        "reason": reason,
        "epoch": epoch,
        "begun_by": begun_by,
        "survivors": survivors,
        "last": {"term": last.0, "index": last.1},
    });
    let no_room = |what: String| refused_error(what, "make room on this node's disk first");
    audit_log::append_record(&context.options.data_dir, &record)
        .map_err(|error| no_room(format!("it cannot be audited: {error:#}")))?;
    tracing::warn!(by, reason, epoch = epoch.0, begun_by = %begun_by, "going on without the lost majority");
    context
        .peers
        .epoch
        .enter(*epoch)
        .map_err(|error| no_room(format!("the epoch cannot be kept: {error}")))?;
    // Entries may have arrived since the first check, from nodes that are now left behind.
    check_log_length(&context.replica, &context.this, agreement)
}
