//! A survivor's part in a forced quorum: when its operator says so it leaves its recovery epoch for a later one, which
//! another survivor begins from the longest log. From then on it has no part in any earlier quorum.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;

use crate::host;
use crate::node::context::NodeContext;
use crate::node::leader::proposals;
use crate::node::recovery::audit_log;
use crate::ports::{RecoveryAgreement, SubmitError};

/// How long a quorum is looked for before it is believed gone.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

fn refused_error(because: String, remedy: impl Into<String>) -> SubmitError {
    SubmitError::Refused { because, remedy: remedy.into() }
}

/// Agrees to the new epoch, or says why not. Once the agreement is on disk it cannot be taken back.
pub(in crate::node) async fn agree_to_recovery(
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
    // Once begun it goes on to its end, whether or not the caller waits.
    let done = tokio::task::spawn_blocking(move || enter_epoch(&context, &agreement)).await;
    done.unwrap_or_else(|error| Err(SubmitError::OutcomeUnknown { why: error.to_string(), request: None }))
}

fn check_agreement(context: &NodeContext, agreement: &RecoveryAgreement) -> Result<(), SubmitError> {
    let (state, me) = (context.applied_state(), context.node_id());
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
    let mine = context.local_epoch.current();
    if agreement.epoch <= mine {
        let because = format!("{me} has agreed to epoch {mine} already, and this is {}", agreement.epoch);
        return Err(refused_error(because, "look again: quorate raft recover takes the next one"));
    }
    check_log_length(context, agreement)
}

/// Refuses if this node's log goes further than the one that the new epoch begins with: nothing is lost without need.
fn check_log_length(context: &NodeContext, agreement: &RecoveryAgreement) -> Result<(), SubmitError> {
    let (me, first) = (context.node_id(), &agreement.begun_by);
    if context.raft.member().is_ok_and(|raft| raft.last_log_position() > agreement.last_log_position) {
        return Err(refused_error(
            format!("the log of {me} is longer than that of {first}: going on from there would lose its end"),
            format!("run it on the data of {me}, with {me} stopped and {first} running"),
        ));
    }
    Ok(())
}

fn enter_epoch(context: &NodeContext, agreement: &RecoveryAgreement) -> Result<(), SubmitError> {
    let RecoveryAgreement { reason, epoch, begun_by, last_log_position: last, survivors, by, from, .. } =
        agreement;
    let record = json!({
        "at_ms": host::wall_now().0,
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
        .local_epoch
        .enter(*epoch)
        .map_err(|error| no_room(format!("the epoch cannot be kept: {error}")))?;
    // Entries may have come meanwhile from nodes that are left behind now.
    check_log_length(context, agreement)
}
