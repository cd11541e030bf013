//! Fencing without a quorum, which the survivor of two nodes may do on an operator's order. It changes no State, since
//! nothing can be committed. It is recorded in this node's audit file, and the answer names the operator's next step.

use std::sync::Arc;
use std::time::Duration;

use quorate_api::ports::{FenceWithoutQuorum, FenceWithoutQuorumResult, SubmitError};
use quorate_host::system;
use quorate_host::system::boot_now;
use quorate_model::fencing::{FenceLevels, FenceMethod};
use quorate_model::ids::NodeId;
use quorate_model::observation::FenceOutcome;
use quorate_plan::heard_by;
use serde_json::json;
use tokio::time::sleep;

use crate::config_path::shell_word;
use crate::context::NodeContext;
use crate::leader::proposals;
use crate::recovery::audit_log;

/// How long to look for a quorum before it counts as lost.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// Fences a node that this node cannot reach. Refused if this side has a quorum, or still hears that node.
pub(crate) async fn fence_without_quorum(
    context: &Arc<NodeContext>,
    order: FenceWithoutQuorum,
) -> Result<FenceWithoutQuorumResult, SubmitError> {
    let levels = check_order(context, &order).await?;
    let context = context.clone();
    // Once started, this runs to completion even if the caller disconnects.
    let done = tokio::spawn(async move { run_fence_levels(&context, &order, &levels).await }).await;
    done.unwrap_or_else(|error| Err(SubmitError::OutcomeUnknown { why: error.to_string(), request: None }))
}

fn refused_error(because: String, remedy: String) -> SubmitError {
    SubmitError::Refused { because, remedy }
}

async fn check_order(
    context: &Arc<NodeContext>,
    order: &FenceWithoutQuorum,
) -> Result<FenceLevels, SubmitError> {
    let node = &order.node;
    if order.confirmed_name != node.as_str() {
        let remedy = format!("type it out: --confirm {node}");
        return Err(refused_error(
            format!("{:?} is not the name of the node to fence", order.confirmed_name),
            remedy,
        ));
    }
    if node == context.node_id() {
        return Err(refused_error(format!("{node} cannot fence itself"), "ask another node".to_owned()));
    }
    let state = context.applied_state();
    let Some(record) = state.nodes.get(node) else {
        return Err(refused_error(format!("no node {node:?}"), "see quorate nodes --local".to_owned()));
    };
    if record.facts.fencing.is_empty() {
        let remedy = format!("switch it off by hand, then {}", describe_recovery_step(context, node));
        return Err(refused_error(format!("{node} has no fence method"), remedy));
    }
    if proposals::read_linearizable(context, QUORUM_TIMEOUT).await.is_ok() {
        let remedy = format!("quorate fence {node} --reason WHY");
        return Err(refused_error("this side has a quorum".to_owned(), remedy));
    }
    let observed = context.observe_cluster(&state, boot_now());
    if let Some(by) = heard_by(&observed, &state, node) {
        let remedy = format!("it is not gone: look at {node}, or stop it there");
        return Err(refused_error(format!("{by} hears {node}"), remedy));
    }
    Ok(record.facts.fencing.clone())
}

async fn run_fence_levels(
    context: &Arc<NodeContext>,
    order: &FenceWithoutQuorum,
    levels: &FenceLevels,
) -> Result<FenceWithoutQuorumResult, SubmitError> {
    let node = &order.node;
    write_audit_record(context, order, "begun", &[])?;
    tracing::warn!(target = %node, by = order.by, reason = order.reason, "fencing without a quorum");
    let mut said = Vec::new();
    let mut proven = false;
    for level in levels {
        if switch_off_by_level(node, level, &mut said).await {
            proven = true;
            break;
        }
    }
    tracing::warn!(target = %node, proven, ?said, "fencing without a quorum ended");
    write_audit_record(context, order, if proven { "proven_off" } else { "failed" }, &said)?;
    Ok(FenceWithoutQuorumResult {
        proven,
        method_outputs: said,
        next_step: describe_next_step(context, node, proven),
    })
}

/// All methods of a level have to succeed, each within its attempts.
async fn switch_off_by_level(node: &NodeId, level: &[FenceMethod], outputs: &mut Vec<String>) -> bool {
    for method in level {
        let mut is_off = false;
        for _ in 0..method.attempts.max(1) {
            sleep(Duration::from_millis(method.delay.0)).await;
            match quorate_fencing::power_off(node, method).await {
                FenceOutcome::ProvenOff { output } => {
                    outputs.push(output);
                    is_off = true;
                    break;
                }
                FenceOutcome::Failed { output }
                | FenceOutcome::SwitchedOn { output }
                | FenceOutcome::Withheld { why: output } => outputs.push(output),
            }
        }
        if !is_off {
            return false;
        }
    }
    true
}

/// Names the command that previews a forced quorum of this node and the other nodes with a log that are heard.
fn describe_recovery_step(context: &NodeContext, fenced: &NodeId) -> String {
    let state = context.applied_state();
    let observed = context.observe_cluster(&state, boot_now());
    let survives = |node: &&NodeId| {
        *node == context.node_id() || (*node != fenced && heard_by(&observed, &state, node).is_some())
    };
    let nodes = state.log_keepers().map(|(node, _)| node);
    let survivors: Vec<&str> = nodes.filter(survives).map(NodeId::as_str).collect();
    format!(
        "continue without it, on the host of {}: quorate raft recover --survivors {} --data-dir {}",
        context.node_id(),
        survivors.join(","),
        shell_word(&context.options.data_dir)
    )
}

fn describe_next_step(context: &NodeContext, node: &NodeId, proven: bool) -> String {
    if proven {
        format!("{node} was read back as off: leave it off, then {}", describe_recovery_step(context, node))
    } else {
        format!("{node} is not proven off: switch it off by hand and look at it before anything else")
    }
}

fn write_audit_record(
    context: &NodeContext,
    order: &FenceWithoutQuorum,
    outcome: &str,
    outputs: &[String],
) -> Result<(), SubmitError> {
    let state = context.applied_state();
    let record = json!({
        "at_ms": system::wall_now().0,
        "action": "fence_without_quorum",
        "outcome": outcome,
        "node": order.node,
        "by": order.by,
        "from": order.from,
        "reason": order.reason,
        "epoch": state.cluster.epoch,
        "revision": state.revision,
        "said": outputs,
    });
    audit_log::append_record(&context.options.data_dir, &record).map_err(|error| {
        refused_error(
            format!("it cannot be audited: {error:#}"),
            "make room on this node's disk first".to_owned(),
        )
    })
}
