//! How a node can be fenced, for people and scripts: the fencing levels, which nodes could fence it now, missing tools,
//! the last test, the history, and anything that blocks fencing.

use quorate_model::fencing::FenceMethod;
use quorate_model::ids::NodeId;
use quorate_model::observation::{FenceTest, NodeVerdict};
use quorate_model::reach::PartitionSide;
use quorate_model::units::Millis;
use quorate_state::plan_report::{Subject, WaitCause, Waiting};
use quorate_state::{FenceRecord, NodeProof, NodeRecord, Operation, OperationKind};

use crate::context::ViewContext;
use crate::model::fencing::{FenceMethodView, FenceRunView, FenceTestView, FencingView, MissingToolView};
use crate::nodes::isolation_stops::does_silence_prove_end;
use crate::shown_decisions::find_wait_for_node;

/// The most missing tools that are listed for one method, at most one for each node.
const MAX_MISSING: usize = 16;

pub(crate) fn fencing_view(ctx: &ViewContext<'_>, node: &NodeId, record: &NodeRecord) -> FencingView {
    let of_node = |kind: &OperationKind| matches!(kind, OperationKind::Fence(fence) if fence.node == *node);
    let operations = ctx.state.operations.iter().rev().filter(|(_, known)| of_node(&known.kind));
    let operations: Vec<_> = operations.map(|(id, known)| (*id, known.ended.is_none())).collect();
    let lines = ctx.current_waits(&Subject::Node(node.clone()));
    let blocked = lines.iter().find_map(|line| match &line.cause {
        WaitCause::Fencing { operation: Some(_), under_way: false, detail } => Some(detail.to_string()),
        _ => None,
    });
    let levels = (0..).zip(&record.facts.fencing).map(|(level, methods)| {
        let methods = (0..).zip(methods);
        methods.map(|(at, method)| fence_method_view(ctx, node, (level, at), method)).collect()
    });
    FencingView {
        levels: levels.collect(),
        automatic: is_fenced_automatically(ctx, record),
        expected_ms: find_expected_fence(ctx, node, record).map(|left| left.0),
        exclusive: ctx.exclusive_slots(node).iter().map(ToString::to_string).collect(),
        operation: operations.iter().find(|(_, running)| *running).map(|(id, _)| *id),
        history: operations.into_iter().map(|(id, _)| id).collect(),
        waiting: blocked,
        attested: matches!(record.proof(), Some(NodeProof::Attested { .. })),
    }
}

fn is_fenced_automatically(ctx: &ViewContext<'_>, record: &NodeRecord) -> bool {
    ctx.state.cluster.settings.fencing_auto && !record.facts.fencing.is_empty()
}

/// Returns the time until a node is fenced automatically, if that will happen.
fn find_expected_fence(ctx: &ViewContext<'_>, node: &NodeId, record: &NodeRecord) -> Option<Millis> {
    if !is_fenced_automatically(ctx, record)
        || record.proof().is_some()
        || ctx.exclusive_slots(node).is_empty()
    {
        return None;
    }
    let left = match find_wait_for_node(ctx, node) {
        Some(wait) => wait.powered_off_in_ms?,
        // The decisions are bounded in number, and appear a moment after the trouble.
        None => {
            time_until_delay_ends(ctx, node, record).filter(|_| holds_claim_until_fence(ctx, node, record))?
        }
    };
    let is_running = |operation: &Operation| {
        operation.ended.is_none()
            && matches!(&operation.kind, OperationKind::Fence(fence) if fence.node == *node)
    };
    (!ctx.state.operations.values().any(is_running)).then_some(left)
}

/// True if silence will not have freed all exclusive instances of the node by the end of `fencing.delay`.
fn holds_claim_until_fence(ctx: &ViewContext<'_>, node: &NodeId, record: &NodeRecord) -> bool {
    let settings = &ctx.state.cluster.settings;
    let fenced_after = settings.terms.lease + settings.fencing_delay;
    ctx.state.claims_on_node(node).any(|(slot, claim)| {
        let is_freed = does_silence_prove_end(ctx, claim)
            && !ctx.state.may_not_know_its_deadlines(record)
            && record.silence_wait(settings.terms, claim) < fenced_after;
        !is_freed && ctx.state.calls_for_fence(slot, claim)
    })
}

fn is_fencing_delay(waiting: &Waiting) -> bool {
    matches!(waiting.cause, WaitCause::Fencing { operation: None, .. })
}

/// Returns what a node waits for. The leader counts `fencing.delay` down for as long as the node holds anything
/// exclusive, so that wait is left out if no fence will follow it.
pub(crate) fn list_node_waits(ctx: &ViewContext<'_>, node: &NodeId) -> Vec<Waiting> {
    let mut waits = ctx.current_waits(&Subject::Node(node.clone()));
    waits.retain_mut(|waiting| {
        if !is_fencing_delay(waiting) {
            return true;
        }
        waiting.left = ctx.state.nodes.get(node).and_then(|record| find_expected_fence(ctx, node, record));
        waiting.left.is_some()
    });
    waits
}

/// Returns the time until `fencing.delay` ends for a node. A side with a quorum uses the detector's verdict or the
/// planner's wait. A side without a quorum estimates when the other side will act, from the expiry of the node's lease.
fn time_until_delay_ends(ctx: &ViewContext<'_>, node: &NodeId, record: &NodeRecord) -> Option<Millis> {
    let settings = &ctx.state.cluster.settings;
    if ctx.can_decide() {
        return match ctx.node_verdict(node) {
            Some(NodeVerdict::Suspect { lost_in, .. }) => Some(*lost_in + settings.fencing_delay),
            Some(NodeVerdict::Alive | NodeVerdict::Lost { .. }) | None => {
                ctx.current_waits(&Subject::Node(node.clone())).into_iter().find(is_fencing_delay)?.left
            }
        };
    }
    let mine = |side: &PartitionSide| side.mine && side.nodes.contains(node);
    let sides = &ctx.input.verdicts.sides;
    if record.is_lost() || !sides.iter().any(mine) || !sides.iter().any(|side| !side.mine && side.majority) {
        return None;
    }
    Some(ctx.input.observed.now.duration_until(ctx.lease_end(node)? + settings.fencing_delay))
}

/// Describes the progress of a running or ended fence operation.
pub(crate) fn fence_run_view(
    ctx: &ViewContext<'_>,
    operation: &Operation,
    fence: &FenceRecord,
) -> FenceRunView {
    let levels = ctx.state.nodes.get(&fence.node).map_or(&[][..], |record| &record.facts.fencing);
    let method = levels.get(fence.level as usize).and_then(|level| level.get(fence.method as usize));
    let acting_node = fence.by_node.as_ref().filter(|_| operation.ended.is_none());
    // The attempt began with the last history entry. The time is the leader's wall clock, used only for display.
    let begun = operation.history.last().map_or(operation.begun_at, |note| note.at);
    let longest = method.map(FenceMethod::max_attempt_time).filter(|_| acting_node.is_some());
    FenceRunView {
        by: fence.by_node.clone(),
        method: method.map(|method| method.name.clone()).unwrap_or_default(),
        level: fence.level + 1,
        levels: levels.len() as u32,
        attempt: fence.attempt,
        left_ms: longest.map(|longest| longest.0.saturating_sub(ctx.wall_age(begun).0)),
        output: fence.output.clone(),
        forced: fence.forced,
    }
}

fn fence_method_view(
    ctx: &ViewContext<'_>,
    target: &NodeId,
    place: (u32, u32),
    method: &FenceMethod,
) -> FenceMethodView {
    let needs = method.required_tools();
    let mut able = Vec::new();
    let mut missing = Vec::new();
    for (node, heard) in &ctx.input.observed.nodes {
        if node == target || !ctx.is_seen(node) || ctx.state.nodes.get(node).is_none_or(NodeRecord::is_lost) {
            continue;
        }
        match heard.report.fencing.missing.iter().find(|missing| needs.contains(&missing.tool)) {
            None => able.push(node.clone()),
            Some(one) if missing.len() < MAX_MISSING => missing.push(MissingToolView {
                node: node.clone(),
                why: one.unavailable.why.clone(),
                remedy: one.unavailable.remedy.clone(),
            }),
            Some(_) => {}
        }
    }
    FenceMethodView {
        name: method.name.clone(),
        kind: method.device.kind().to_owned(),
        device: method.device.short_name(),
        action: method.action,
        timeout_ms: method.call_timeout().0,
        attempts: method.attempts,
        delay_ms: method.delay.0,
        able,
        missing,
        last_test: newest_test(ctx, target, place),
    }
}

/// Explains which fence methods no reachable node can use, with the remedy, or that the node has no method.
pub(crate) fn explain_unusable_methods(
    ctx: &ViewContext<'_>,
    node: &NodeId,
    record: &NodeRecord,
) -> Vec<String> {
    if record.facts.fencing.is_empty() {
        return match ctx.state.nodes.len() {
            0 | 1 => Vec::new(),
            _ => vec![
                "it has no fence method: its exclusive instances wait until it returns, its guard must have stopped them, or you attest that it is dead"
                    .to_owned(),
            ],
        };
    }
    let methods = fencing_view(ctx, node, record).levels.into_iter().flatten();
    let unusable = methods.filter(|method| method.able.is_empty());
    unusable
        .filter_map(|method| {
            let one = method.missing.first()?;
            Some(format!("no node can fence it by {}: {}; {}", method.name, one.why, one.remedy))
        })
        .collect()
}

/// Returns the newest test of a method by any node.
fn newest_test(ctx: &ViewContext<'_>, target: &NodeId, (level, method): (u32, u32)) -> Option<FenceTestView> {
    let of_it = |test: &&FenceTest| test.target == *target && (test.level, test.method) == (level, method);
    let reports = ctx.input.observed.nodes.iter();
    let tests = reports
        .flat_map(|(by, heard)| heard.report.fencing.tests.iter().filter(of_it).map(move |test| (by, test)));
    tests.max_by_key(|(_, test)| test.at).map(|(by, test)| FenceTestView {
        by: by.clone(),
        at: test.at,
        took_ms: test.took.0,
        power: test.power.clone().ok(),
        error: test.power.clone().err(),
    })
}
