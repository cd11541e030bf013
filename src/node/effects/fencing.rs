//! This node's part in fencing others. Each order is carried out up to its report: the delay, a quorum round, a last
//! check whether it is still wanted, then the device. What a device would need is looked for in advance. What follows
//! from an outcome is decided by the planner.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::effect::{FenceNode, PowerAction};
use quorate_core::fencing::FenceTool;
use quorate_core::ids::NodeId;
use quorate_core::observation::{FenceAttemptReport, FenceOutcome, FenceTest};
use quorate_core::plan::{PendingFenceAttempt, explain_withheld_fence};
use quorate_core::state::State;
use quorate_core::units::Millis;
use tokio::time::{Instant, sleep};

use crate::fencing::{find_missing_tools, with_agent_timeouts};
use crate::host;
use crate::node::context::{NodeContext, lock};
use crate::node::leader::proposals;
use crate::ports::SubmitError;
use crate::ticks::aligned_interval;

/// Fencings that are remembered after they ended.
const MAX_FENCE_REPORTS: usize = 32;
/// How long the quorum round before a fencing may take.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// Between two checks for what methods need here.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// Tests that are remembered.
const MAX_FENCE_TESTS: usize = 64;

/// Fences a node as ordered, or reports why not.
pub(in crate::node) async fn fence_node(context: &Arc<NodeContext>, order: FenceNode) {
    let (operation, attempt, target) = (order.operation, order.attempt, order.target.clone());
    record_report(context, FenceAttemptReport { operation, attempt, outcome: None });
    tracing::warn!(%target, operation = operation.0, attempt, method = order.method.name, "fencing");
    let outcome = switch_power(context, &order).await;
    tracing::warn!(%target, operation = operation.0, attempt, ?outcome, "fencing ended");
    record_report(context, FenceAttemptReport { operation, attempt, outcome: Some(outcome) });
    context.early_heartbeat.notify_one();
}

async fn switch_power(context: &Arc<NodeContext>, order: &FenceNode) -> FenceOutcome {
    let FenceNode { target, method, power, .. } = order;
    sleep(Duration::from_millis(method.delay.0)).await;
    // Only the side with a quorum fences, as of a moment right before the device is used; and only what that quorum
    // still wants fenced then.
    let state = match proposals::read_linearizable(context, QUORUM_TIMEOUT).await {
        Ok(state) => state,
        Err(error) => return FenceOutcome::Withheld { why: error.to_string() },
    };
    if let Some(why) = call_off_reason(context, &state, order) {
        return FenceOutcome::Withheld { why };
    }
    match power {
        PowerAction::Off => crate::fencing::power_off(target, method).await,
        PowerAction::On => crate::fencing::power_on(target, method).await,
    }
}

/// Why this fencing is no longer to be done, if so.
fn call_off_reason(context: &NodeContext, state: &State, order: &FenceNode) -> Option<String> {
    let now = context.now();
    let heard = lock(&context.node_reports)
        .last_heard(&order.target)
        .map(|heard| now.duration_since(heard.received_at));
    let attempt = PendingFenceAttempt {
        operation: order.operation,
        number: order.attempt,
        target: &order.target,
        power: order.power,
        by: context.node_id(),
        heard_ago: heard,
    };
    explain_withheld_fence(state, &attempt)
}

fn record_report(context: &NodeContext, report: FenceAttemptReport) {
    let attempts = &mut lock(&context.local_work.fencing).attempts;
    attempts.retain(|old| (old.operation, old.attempt) != (report.operation, report.attempt));
    attempts.push(report);
    let surplus = attempts.len().saturating_sub(MAX_FENCE_REPORTS);
    attempts.drain(..surplus);
}

/// Checks for what the methods of other nodes need here, until the node ends. What this node's own agents say of the time
/// they take is told to the others with its methods.
pub(in crate::node) async fn survey_fence_tools(context: Arc<NodeContext>) {
    let mut every = aligned_interval(SURVEY_INTERVAL);
    while !*context.stopping.borrow() {
        every.tick().await;
        let own = with_agent_timeouts(context.options.config.fencing.clone()).await;
        if std::mem::replace(&mut *lock(&context.own_fence_levels), own.clone()) != own {
            context.control_wakeup.notify_one();
        }
        let missing = find_missing_tools(&needed_tools(&context)).await;
        {
            let fencing = &mut lock(&context.local_work.fencing);
            if fencing.missing == missing {
                continue;
            }
            for one in missing.iter().filter(|one| !fencing.missing.contains(one)) {
                let (why, remedy) = (&one.unavailable.why, &one.unavailable.remedy);
                tracing::warn!(why, remedy, "this node cannot fence others by every method");
            }
            fencing.missing = missing;
        }
        context.early_heartbeat.notify_one();
        context.control_wakeup.notify_one();
    }
}

fn needed_tools(context: &NodeContext) -> BTreeSet<FenceTool> {
    let state = context.applied_state();
    let others = state.nodes.iter().filter(|(node, _)| *node != context.node_id());
    others
        .flat_map(|(_, record)| record.facts.fencing.iter().flatten())
        .flat_map(|m| m.required_tools())
        .collect()
}

/// Asks every device of a node for the power state, from here. Nothing is switched.
pub(in crate::node) async fn test_fencing(
    context: &Arc<NodeContext>,
    target: &NodeId,
) -> Result<Vec<FenceTest>, SubmitError> {
    let refused = |because: String, remedy: &str| SubmitError::Refused { because, remedy: remedy.to_owned() };
    let state = context.applied_state();
    let Some(record) = state.nodes.get(target) else {
        return Err(refused(format!("no node {target:?}"), "see quorate nodes"));
    };
    if record.facts.fencing.is_empty() {
        let because = format!("{target} has no fence method");
        return Err(refused(because, "configure fencing.methods in its file"));
    }
    let mut tests = Vec::new();
    for (level, methods) in (0..).zip(&record.facts.fencing) {
        for (at, method) in (0..).zip(methods) {
            let began = Instant::now();
            let power = crate::fencing::test_method(target, method).await;
            let took = Millis(u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX));
            let target = target.clone();
            tests.push(FenceTest { target, level, method: at, at: host::wall_now(), took, power });
        }
    }
    let known = &mut lock(&context.local_work.fencing).tests;
    known.retain(|old| old.target != *target);
    known.extend(tests.iter().cloned());
    let surplus = known.len().saturating_sub(MAX_FENCE_TESTS);
    known.drain(..surplus);
    context.early_heartbeat.notify_one();
    Ok(tests)
}
