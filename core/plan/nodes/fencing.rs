//! Drives fencing: starts it for lost nodes that hold exclusive claims, tries each level's methods until the node reads
//! back as off, and powers the node on again if its configuration asks for that. This module only orders attempts; the
//! chosen node carries them out.
//!
//! Only an attempt that reports `ProvenOff` advances the proof. A node is declared lost before it is fenced, so that
//! its lease is not renewed, and it cannot rejoin while an attempt is in progress. An operation is tied to the lease
//! epoch of one loss, so it never proves anything about a node that has rejoined since.

use quorate_model::fencing::{FenceAction, FenceMethod};
use quorate_model::ids::{NodeId, OperationId, SlotId};
use quorate_model::observation::{FenceAttemptReport, FenceOutcome, ReceivedReport};
use quorate_state::command::{Command, OperationStep};
use quorate_state::plan_report::{FenceStatus, Subject, WaitCause};
use quorate_state::{FencePhase, FenceRecord, NodeRecord, Operation, OperationKind, OperationResult};

use crate::context::PlanContext;

/// The limit on attempts for one fencing, whatever its methods allow.
const MAX_ATTEMPTS: u32 = 50;
/// The number of characters of each method's output in the failure summary.
const MAX_OUTPUT_CHARS: usize = 160;

pub(crate) fn drive_fencing(ctx: &mut PlanContext<'_>) {
    for (node, record) in ctx.state.nodes.iter() {
        if record.is_lost() && record.proof().is_none() && !ctx.fences.contains_key(node) {
            fence_automatically(ctx, node);
            report_failed_fence(ctx, node);
        }
    }
    for (id, operation) in ctx.running_operations() {
        if let OperationKind::Fence(fence) = &operation.kind {
            drive_fence(ctx, id, operation, fence);
        }
    }
}

impl<'a> PlanContext<'a> {
    /// True if this lost node qualifies for automatic fencing. False once any fencing has begun for this loss, whether
    /// or not it has ended.
    pub(crate) fn will_fence_automatically(&self, node: &NodeId) -> bool {
        let Some(record) = self.node_record(node) else { return false };
        let tried = self.state.operations.values().any(|operation| {
            matches!(&operation.kind, OperationKind::Fence(fence)
                if fence.node == *node && fence.lease_epoch == record.lease_epoch)
        });
        // A recovery marks all nodes lost, so an operator decides which of them to fence.
        record.is_settled()
            && !tried
            && self.state.cluster.settings.fencing_auto
            && !record.facts.fencing.is_empty()
            && find_fence_reason(self, node).is_some()
    }

    /// The fencing attempt in progress against this node, and the node that makes the attempt. The target cannot rejoin
    /// until the attempt ends.
    pub(crate) fn running_fence_attempt(&self, node: &NodeId) -> Option<(OperationId, &'a NodeId)> {
        let (id, fence) = self.running_fence(node).filter(|(_, fence)| fence.phase == FencePhase::Running)?;
        let by = fence.by_node.as_ref().filter(|by| self.may_be_fencing(by))?;
        let ended = self.attempt_report(id, fence).is_some_and(|report| report.outcome.is_some());
        (!ended).then_some((id, by))
    }

    /// True if a node that was ordered to fence may still be doing so. A suspect node counts while it is still heard.
    fn may_be_fencing(&self, by: &NodeId) -> bool {
        self.is_alive(by) || (!self.is_lost(by) && self.heard_recently(by))
    }

    /// The newest failed fencing for this loss of the node, and why it failed.
    pub(crate) fn failed_fence(&self, node: &NodeId) -> Option<(OperationId, FenceStatus)> {
        let epoch = self.node_record(node)?.lease_epoch;
        self.state.operations.iter().rev().find_map(|(id, operation)| {
            let OperationKind::Fence(fence) = &operation.kind else { return None };
            let same = fence.node == *node && fence.lease_epoch == epoch;
            match &operation.ended.as_ref().filter(|_| same)?.result {
                OperationResult::Failed(why) => {
                    Some((*id, FenceStatus::LeftToOperator { node: node.clone(), why: why.clone() }))
                }
                OperationResult::Done
                | OperationResult::RolledBack(_)
                | OperationResult::Cancelled
                | OperationResult::Released(_) => None,
            }
        })
    }

    /// The fencing node's report of the current attempt.
    fn attempt_report(&self, id: OperationId, fence: &FenceRecord) -> Option<&'a FenceAttemptReport> {
        let attempts = &self.last_contact(fence.by_node.as_ref()?)?.report.fencing.attempts;
        attempts.iter().find(|report| report.operation == id && report.attempt == fence.attempt)
    }

    /// Chooses the node that runs a fence method: the leader if it has the required tools, else another node that has
    /// them. If no node has them, the leader is chosen so that its attempt reports what is missing.
    fn choose_fencer(&self, target: &NodeId, method: &FenceMethod) -> Option<NodeId> {
        let me = &self.observed.me;
        // A node that cannot write keeps its lease, but would never apply the entry that orders the attempt.
        let can_write = |node: &NodeId| self.observed.disks.get(node).is_none_or(|it| !it.is_unwritable());
        let can_fence = |node: &NodeId| {
            node != target
                && self.is_alive(node)
                && can_write(node)
                && has_tools_for(self.last_contact(node), method)
        };
        // Agents are excluded: they cannot tell whether the target is answering again.
        let others = self.state.log_keepers().map(|(node, _)| node);
        let first = std::iter::once(me).chain(others).find(|node| can_fence(node));
        first.or_else(|| Some(me).filter(|me| !self.is_lost(me) && *me != target)).cloned()
    }
}

/// True unless the node has reported that it lacks a tool that this method needs.
pub(crate) fn has_tools_for(received: Option<&ReceivedReport>, method: &FenceMethod) -> bool {
    let missing = received.map_or(&[][..], |received| &received.report.fencing.missing);
    !method.required_tools().into_iter().any(|tool| missing.iter().any(|it| it.tool == tool))
}

fn fence_automatically(ctx: &mut PlanContext<'_>, node: &NodeId) {
    if ctx.heard_recently(node) || !ctx.will_fence_automatically(node) {
        return;
    }
    let Some(slot) = find_fence_reason(ctx, node) else { return };
    let lost_for = ctx.silent_for(node) - ctx.state.cluster.settings.terms.lease;
    let delay = ctx.state.cluster.settings.fencing_delay;
    if lost_for < delay {
        let detail = FenceStatus::Delayed(node.clone(), delay);
        let cause = WaitCause::Fencing { operation: None, under_way: false, detail };
        ctx.report_waiting(Subject::Node(node.clone()), cause, Some(delay - lost_for));
        return;
    }
    let reason = format!("{node} is lost and holds {slot}, which is exclusive");
    ctx.push_command(Command::Fence { node: node.clone(), reason });
}

/// A slot that could fail over once the node is fenced.
fn find_fence_reason<'a>(ctx: &PlanContext<'a>, node: &NodeId) -> Option<&'a SlotId> {
    let mut claims = ctx.state.claims_on_node(node);
    claims.find(|(slot, claim)| ctx.state.calls_for_fence(slot, claim)).map(|(slot, _)| slot)
}

fn exclusive_slot_on<'a>(ctx: &PlanContext<'a>, node: &NodeId) -> Option<&'a SlotId> {
    let exclusive = |slot: &&SlotId| ctx.service_record(&slot.service).is_some_and(|s| s.exclusive);
    ctx.state.claims_on_node(node).map(|(slot, _)| slot).find(exclusive)
}

/// Reports a failed fencing for as long as something waits for it.
fn report_failed_fence(ctx: &mut PlanContext<'_>, node: &NodeId) {
    if ctx.rejoining.contains(node) || exclusive_slot_on(ctx, node).is_none() {
        return;
    }
    if let Some((operation, detail)) = ctx.failed_fence(node) {
        let cause = WaitCause::Fencing { operation: Some(operation), under_way: false, detail };
        ctx.report_waiting(Subject::Node(node.clone()), cause, None);
    }
}

pub(crate) fn find_fence_status(ctx: &PlanContext<'_>, fence: &FenceRecord) -> FenceStatus {
    let node = fence.node.clone();
    let attempt = fence.attempt;
    let levels = ctx.node_record(&node).map_or(&[][..], |record| &record.facts.fencing);
    let method = levels.get(fence.level as usize).and_then(|level| level.get(fence.method as usize));
    match (fence.phase, fence.by_node.clone(), method) {
        (FencePhase::Requested, ..) => FenceStatus::Requested(node),
        (FencePhase::Running, Some(by), Some(method)) => {
            let method = method.name.clone();
            FenceStatus::Attempt { by, node, attempt, method, level: fence.level + 1, levels: levels.len() }
        }
        (FencePhase::Running, Some(by), None) => FenceStatus::AttemptOfRemovedMethod { by, node, attempt },
        (FencePhase::Running, None, _) => FenceStatus::BetweenAttempts(node, attempt),
        (FencePhase::Proven, Some(by), _) => FenceStatus::SwitchingOn { by, node },
        (FencePhase::Proven, None, _) => FenceStatus::Off(node),
        (FencePhase::Failed, ..) => FenceStatus::Failed { node, output: fence.output.clone() },
        (FencePhase::Released, ..) => FenceStatus::Released(node),
    }
}

fn drive_fence(ctx: &mut PlanContext<'_>, id: OperationId, operation: &Operation, fence: &FenceRecord) {
    let node = &fence.node;
    // The rejoin ends this operation.
    if ctx.rejoining.contains(node) {
        return;
    }
    let fail = |ctx: &mut PlanContext<'_>, because: String| {
        ctx.advance_operation(id, operation, OperationStep::Fail { because });
    };
    let proven = fence.phase == FencePhase::Proven;
    let Some(record) = ctx.node_record(node).filter(|record| record.lease_epoch == fence.lease_epoch) else {
        return match proven {
            true => ctx.advance_operation(id, operation, OperationStep::Finish),
            false => fail(ctx, format!("{node} was let back in or removed meanwhile")),
        };
    };
    if proven {
        return restore_power(ctx, id, operation, fence, record);
    }
    if record.proof().is_some() && !is_attempt_running(fence) {
        return fail(ctx, format!("{node} is attested dead: nothing is left to do"));
    }
    // Fail instead of waiting for a successor. Waiting would keep all work off the node, and power it off whenever
    // another node joins, perhaps days later.
    if fence.forced && *node == ctx.observed.me && !is_attempt_running(fence) && !has_successor(ctx) {
        let because =
            format!("{node} leads, and no other node is left to lead; let one join, then fence {node} again");
        return fail(ctx, because);
    }
    if let Some(why) = explain_fence_delay(ctx, fence, record) {
        return report_fence_waiting(ctx, id, fence, why);
    }
    if is_attempt_running(fence) {
        apply_attempt_outcome(ctx, id, operation, fence, record);
    } else {
        start_attempt(ctx, id, operation, fence, record);
    }
}

/// True if another node could become the leader.
fn has_successor(ctx: &PlanContext<'_>) -> bool {
    let mut others = ctx.state.log_keepers().filter(|(node, _)| **node != ctx.observed.me);
    others.any(|(node, record)| !record.is_lost() || ctx.heard_recently(node))
}

fn report_fence_waiting(
    ctx: &mut PlanContext<'_>,
    id: OperationId,
    fence: &FenceRecord,
    detail: FenceStatus,
) {
    report_fence(ctx, id, fence, false, detail);
}

fn report_fence_progress(ctx: &mut PlanContext<'_>, id: OperationId, fence: &FenceRecord) {
    report_fence(ctx, id, fence, true, find_fence_status(ctx, fence));
}

fn report_fence(
    ctx: &mut PlanContext<'_>,
    id: OperationId,
    fence: &FenceRecord,
    under_way: bool,
    detail: FenceStatus,
) {
    let cause = WaitCause::Fencing { operation: Some(id), under_way, detail };
    ctx.report_waiting(Subject::Operation(id), cause.clone(), None);
    ctx.report_waiting(Subject::Node(fence.node.clone()), cause, None);
}

/// Why the next attempt cannot be made yet.
fn explain_fence_delay(
    ctx: &PlanContext<'_>,
    fence: &FenceRecord,
    record: &NodeRecord,
) -> Option<FenceStatus> {
    let node = &fence.node;
    if *node == ctx.observed.me {
        return Some(FenceStatus::TargetLeads(node.clone()));
    }
    if !record.is_lost() {
        return Some(FenceStatus::TargetNotLost(node.clone()));
    }
    if !fence.forced && ctx.heard_recently(node) && !is_attempt_running(fence) {
        return Some(FenceStatus::TargetHeard(node.clone()));
    }
    None
}

/// True if an attempt has been ordered and its outcome is not recorded yet.
pub(crate) fn is_attempt_running(fence: &FenceRecord) -> bool {
    fence.phase == FencePhase::Running && fence.by_node.is_some()
}

fn apply_attempt_outcome(
    ctx: &mut PlanContext<'_>,
    id: OperationId,
    operation: &Operation,
    fence: &FenceRecord,
    record: &NodeRecord,
) {
    let by = fence.by_node.as_ref();
    match ctx.attempt_report(id, fence).and_then(|report| report.outcome.as_ref()) {
        Some(FenceOutcome::ProvenOff { output }) => {
            ctx.advance_operation(id, operation, OperationStep::FenceProven { output: output.clone() });
        }
        Some(FenceOutcome::Failed { output } | FenceOutcome::SwitchedOn { output }) => {
            ctx.advance_operation(id, operation, OperationStep::FenceFailed { output: output.clone() });
        }
        Some(FenceOutcome::Withheld { why }) if !fence.forced && ctx.heard_recently(&fence.node) => {
            report_fence_waiting(ctx, id, fence, FenceStatus::Withheld(why.clone()));
        }
        Some(FenceOutcome::Withheld { .. }) => start_attempt(ctx, id, operation, fence, record),
        None => match by.filter(|by| ctx.may_be_fencing(by)) {
            Some(_) => report_fence_progress(ctx, id, fence),
            None => start_attempt(ctx, id, operation, fence, record),
        },
    }
}

fn start_attempt(
    ctx: &mut PlanContext<'_>,
    id: OperationId,
    operation: &Operation,
    fence: &FenceRecord,
    record: &NodeRecord,
) {
    if operation.cancelling {
        return ctx.advance_operation(id, operation, OperationStep::Fail { because: "cancelled".to_owned() });
    }
    let Some((level, method)) =
        next_attempt(operation, fence, record).filter(|_| fence.attempt < MAX_ATTEMPTS)
    else {
        let because = describe_failure(operation, fence, record);
        return ctx.advance_operation(id, operation, OperationStep::Fail { because });
    };
    let fence_method = record.facts.fencing.get(level as usize).and_then(|level| level.get(method as usize));
    match fence_method.and_then(|fence_method| ctx.choose_fencer(&fence.node, fence_method)) {
        Some(by) => {
            let attempt = fence.attempt + 1;
            ctx.advance_operation(id, operation, OperationStep::FenceAttempt { by, attempt, level, method });
        }
        None => {
            let leader = ctx.observed.me.clone();
            report_fence_waiting(ctx, id, fence, FenceStatus::NoFencer { leader });
        }
    }
}

/// The level and method of the next attempt: the same method while it has attempts left, then the next level.
fn next_attempt(operation: &Operation, fence: &FenceRecord, record: &NodeRecord) -> Option<(u32, u32)> {
    let levels = &record.facts.fencing;
    let level = fence.level;
    let method = fence.method;
    let known = levels.get(level as usize)?.get(method as usize);
    if known.is_some_and(|known| {
        count_failures(operation, AttemptedMethod::Off(level, method)) < known.attempts.max(1)
    }) {
        return Some((level, method));
    }
    let next = level + 1;
    (!levels.get(next as usize)?.is_empty()).then_some((next, 0))
}

/// True if the current method has failed before, and no further level is left.
pub(crate) fn is_likely_to_fail(operation: &Operation, fence: &FenceRecord, record: &NodeRecord) -> bool {
    count_failures(operation, AttemptedMethod::Off(fence.level, fence.method)) > 0
        && record.facts.fencing.get(fence.level as usize + 1).is_none_or(Vec::is_empty)
}

/// Explains why fencing failed, with the last output of every method.
fn describe_failure(operation: &Operation, fence: &FenceRecord, record: &NodeRecord) -> String {
    if record.facts.fencing.is_empty() {
        return format!("{} has no fence method", fence.node);
    }
    let mut outputs: Vec<((u32, u32), &str)> = Vec::new();
    let mut current_method = None;
    for note in &operation.history {
        match &note.step {
            OperationStep::FenceAttempt { level, method, .. } => current_method = Some((*level, *method)),
            OperationStep::FenceFailed { output } => {
                if let Some(current_method) = current_method {
                    outputs.retain(|(known, _)| *known != current_method);
                    outputs.push((current_method, output));
                }
            }
            _ => {}
        }
    }
    let cut = |text: &str| text.chars().take(MAX_OUTPUT_CHARS).collect::<String>();
    let lines: Vec<String> = outputs.into_iter().map(|(_, text)| cut(text)).collect();
    let lines = if lines.is_empty() { String::new() } else { format!(" ({})", lines.join(" | ")) };
    format!("no level read {} back as off{lines}", fence.node)
}

/// Powers the node on again with each method of the proven level whose action is `reboot`, then ends the operation.
fn restore_power(
    ctx: &mut PlanContext<'_>,
    id: OperationId,
    operation: &Operation,
    fence: &FenceRecord,
    record: &NodeRecord,
) {
    let by = fence.by_node.as_ref();
    let step = match ctx
        .attempt_report(id, fence)
        .and_then(|report| report.outcome.as_ref())
        .filter(|_| by.is_some())
    {
        Some(FenceOutcome::SwitchedOn { output } | FenceOutcome::ProvenOff { output }) => {
            OperationStep::PoweredOn { output: output.clone() }
        }
        Some(FenceOutcome::Failed { output } | FenceOutcome::Withheld { why: output }) => {
            OperationStep::FenceFailed { output: output.clone() }
        }
        None if by.is_some_and(|by| ctx.may_be_fencing(by)) => {
            return report_fence_progress(ctx, id, fence);
        }
        // Old voters that boot together may form a second cluster.
        None if ctx.state.awaits_rejoin(&fence.node) => OperationStep::Finish,
        None => match next_power_on(operation, fence, record).filter(|_| fence.attempt < MAX_ATTEMPTS) {
            None => OperationStep::Finish,
            Some((method, known)) => match ctx.choose_fencer(&fence.node, known) {
                Some(by) => OperationStep::PowerOn { by, attempt: fence.attempt + 1, method },
                None => OperationStep::Finish,
            },
        },
    };
    ctx.advance_operation(id, operation, step);
}

fn next_power_on<'a>(
    operation: &Operation,
    fence: &FenceRecord,
    record: &'a NodeRecord,
) -> Option<(u32, &'a FenceMethod)> {
    let methods = record.facts.fencing.get(fence.level as usize)?;
    (fence.method..).zip(methods.get(fence.method as usize..)?).find(|(at, method)| {
        method.action == FenceAction::Reboot
            && count_failures(operation, AttemptedMethod::On(*at)) < method.attempts.max(1)
    })
}

/// The method that an attempt used: level and method for power-off, method for power-on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AttemptedMethod {
    Off(u32, u32),
    On(u32),
}

/// How often a method failed. Attempts that were abandoned without an outcome do not count.
fn count_failures(operation: &Operation, wanted: AttemptedMethod) -> u32 {
    let mut current_method = None;
    let mut failed = 0;
    for note in &operation.history {
        match &note.step {
            OperationStep::FenceAttempt { level, method, .. } => {
                current_method = Some(AttemptedMethod::Off(*level, *method));
            }
            OperationStep::PowerOn { method, .. } => current_method = Some(AttemptedMethod::On(*method)),
            OperationStep::FenceFailed { .. } if current_method == Some(wanted) => failed += 1,
            _ => {}
        }
    }
    failed
}
