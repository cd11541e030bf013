//! Drives fencing: begins it for lost nodes that hold exclusive claims, tries the methods of each level until one reads
//! back as off, and switches the node on again where its file says so. Another module carries the attempts out.

use crate::command::{Command, OperationStep};
use crate::fencing::{FenceAction, FenceMethod};
use crate::ids::{NodeId, OperationId, SlotId};
use crate::observation::{FenceAttemptReport, FenceOutcome, ReceivedReport};
use crate::plan::context::PlanContext;
use crate::plan_report::{Subject, WaitCause};
use crate::state::{FencePhase, FenceRecord, NodeRecord, Operation, OperationKind, OperationResult};

/// The limit on attempts for one fencing, whatever its methods allow.
const MAX_ATTEMPTS: u32 = 50;
/// How much of one method's output fits into the sentence that names them all.
const MAX_OUTPUT_CHARS: usize = 160;

pub(super) fn drive_fencing(ctx: &mut PlanContext<'_>) {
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
    /// Will this lost node be fenced without being asked? Not once any fencing of this loss has begun, running or
    /// ended.
    pub(super) fn will_fence_automatically(&self, node: &NodeId) -> bool {
        let Some(record) = self.node_record(node) else { return false };
        let tried = self.state.operations.values().any(|operation| {
            matches!(&operation.kind, OperationKind::Fence(fence)
                if fence.node == *node && fence.lease_epoch == record.lease_epoch)
        });
        // After a recovery all nodes are lost at first: then an operator decides which to fence.
        record.is_settled()
            && !tried
            && self.state.cluster.settings.fencing_auto
            && !record.facts.fencing.is_empty()
    }

    /// The fencing attempt under way against this node, with the node that makes it. Until it ends the target cannot be
    /// let back in.
    pub(super) fn running_fence_attempt(&self, node: &NodeId) -> Option<(OperationId, &'a NodeId)> {
        let (id, fence) = self.running_fence(node).filter(|(_, fence)| fence.phase == FencePhase::Running)?;
        let by = fence.by_node.as_ref().filter(|by| self.may_be_fencing(by))?;
        let ended = self.attempt_report(id, fence).is_some_and(|report| report.outcome.is_some());
        (!ended).then_some((id, by))
    }

    /// Does a node that was told to fence another still do so? One that is in doubt does as long as it is heard.
    fn may_be_fencing(&self, by: &NodeId) -> bool {
        self.is_alive(by) || (!self.is_lost(by) && self.heard_recently(by))
    }

    /// The newest fencing of this loss of the node that ended without proof, and why.
    pub(super) fn failed_fence(&self, node: &NodeId) -> Option<(OperationId, String)> {
        let epoch = self.node_record(node)?.lease_epoch;
        self.state.operations.iter().rev().find_map(|(id, operation)| {
            let OperationKind::Fence(fence) = &operation.kind else { return None };
            let same = fence.node == *node && fence.lease_epoch == epoch;
            match &operation.ended.as_ref().filter(|_| same)?.result {
                OperationResult::Failed(why) => {
                    let remedy = format!(
                        "quorate fence {node} tries again, or if you know that it is dead: quorate attest \
                         {node} --dead --reason WHY"
                    );
                    Some((*id, format!("fencing {node} failed: {why}; {remedy}")))
                }
                OperationResult::Done
                | OperationResult::RolledBack(_)
                | OperationResult::Cancelled
                | OperationResult::Released(_) => None,
            }
        })
    }

    /// What its doer reports of the current attempt.
    fn attempt_report(&self, id: OperationId, fence: &FenceRecord) -> Option<&'a FenceAttemptReport> {
        let attempts = &self.last_contact(fence.by_node.as_ref()?)?.report.fencing.attempts;
        attempts.iter().find(|report| report.operation == id && report.attempt == fence.attempt)
    }

    /// The node that is to carry a method out: this leader if it has all that the method needs, else another that has.
    /// If none has, this leader, so that its attempt reports what is missing.
    fn choose_fencer(&self, target: &NodeId, method: &FenceMethod) -> Option<NodeId> {
        let me = &self.observed.me;
        let able = |node: &NodeId| {
            node != target && self.is_alive(node) && has_tools_for(self.last_contact(node), method)
        };
        // An agent does not hear whether the target answers again.
        let others = self.state.log_keepers().map(|(node, _)| node);
        let first = std::iter::once(me).chain(others).find(|node| able(node));
        first.or_else(|| Some(me).filter(|me| !self.is_lost(me) && *me != target)).cloned()
    }
}

/// Does a node miss nothing that this method needs, as far as it has said?
pub(super) fn has_tools_for(heard: Option<&ReceivedReport>, method: &FenceMethod) -> bool {
    let missing = heard.map_or(&[][..], |heard| &heard.report.fencing.missing);
    !method.required_tools().into_iter().any(|tool| missing.iter().any(|it| it.tool == tool))
}

fn fence_automatically(ctx: &mut PlanContext<'_>, node: &NodeId) {
    if ctx.heard_recently(node) || !ctx.will_fence_automatically(node) {
        return;
    }
    let Some(slot) = exclusive_slot_on(ctx, node) else { return };
    let lost_for = ctx.silent_for(node) - ctx.state.cluster.settings.terms.lease;
    let delay = ctx.state.cluster.settings.fencing_delay;
    if lost_for < delay {
        let detail = format!("{node} is fenced after fencing.delay {delay}");
        let cause = WaitCause::Fencing { operation: None, under_way: false, detail };
        ctx.report_waiting(Subject::Node(node.clone()), cause, Some(delay - lost_for));
        return;
    }
    let reason = format!("{node} is lost and holds {slot}, which is exclusive");
    ctx.push_command(Command::Fence { node: node.clone(), reason });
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

/// How far a fencing is, for people.
pub(super) fn describe_fence(ctx: &PlanContext<'_>, fence: &FenceRecord) -> String {
    let node = &fence.node;
    let levels = ctx.node_record(node).map_or(&[][..], |record| &record.facts.fencing);
    let level = levels.get(fence.level as usize);
    let by_what = match level.and_then(|level| level.get(fence.method as usize)) {
        Some(method) => format!(" by {} (level {} of {})", method.name, fence.level + 1, levels.len()),
        None => String::new(),
    };
    match (fence.phase, &fence.by_node) {
        (FencePhase::Requested, _) => format!("fencing of {node} is requested"),
        (FencePhase::Running, Some(by)) => {
            format!("{by} fences {node}{by_what}, attempt {}", fence.attempt)
        }
        (FencePhase::Running, None) => format!("fencing of {node} goes on after attempt {}", fence.attempt),
        (FencePhase::Proven, Some(by)) => format!("{node} was read back as off; {by} switches it on again"),
        (FencePhase::Proven, None) => format!("{node} was read back as off"),
        (FencePhase::Failed, _) => format!("fencing of {node} failed: {}", fence.output),
        (FencePhase::Released, _) => format!("fencing of {node} is not needed any more"),
    }
}

fn drive_fence(ctx: &mut PlanContext<'_>, id: OperationId, operation: &Operation, fence: &FenceRecord) {
    let node = &fence.node;
    // The node's return ends the wait.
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
    // Waiting would keep all work off the node, and switch it off whenever another one comes, perhaps days later.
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

/// Is there another node that could come to lead?
fn has_successor(ctx: &PlanContext<'_>) -> bool {
    let mut others = ctx.state.log_keepers().filter(|(node, _)| **node != ctx.observed.me);
    others.any(|(node, record)| !record.is_lost() || ctx.heard_recently(node))
}

fn report_fence_waiting(ctx: &mut PlanContext<'_>, id: OperationId, fence: &FenceRecord, detail: String) {
    report_fence(ctx, id, fence, false, detail);
}

/// Reports how far the attempt under way is.
fn report_fence_progress(ctx: &mut PlanContext<'_>, id: OperationId, fence: &FenceRecord) {
    report_fence(ctx, id, fence, true, describe_fence(ctx, fence));
}

fn report_fence(
    ctx: &mut PlanContext<'_>,
    id: OperationId,
    fence: &FenceRecord,
    under_way: bool,
    detail: String,
) {
    let cause = WaitCause::Fencing { operation: Some(id), under_way, detail };
    ctx.report_waiting(Subject::Operation(id), cause.clone(), None);
    ctx.report_waiting(Subject::Node(fence.node.clone()), cause, None);
}

/// Why the next attempt cannot be made yet.
fn explain_fence_delay(ctx: &PlanContext<'_>, fence: &FenceRecord, record: &NodeRecord) -> Option<String> {
    let node = &fence.node;
    if *node == ctx.observed.me {
        return Some(format!("{node} leads: another node leads first, then it is fenced"));
    }
    if !record.is_lost() {
        return Some(format!("{node} is committed lost first"));
    }
    if !fence.forced && ctx.heard_recently(node) && !is_attempt_running(fence) {
        return Some(format!("{node} is heard again: letting it back in ends this"));
    }
    None
}

/// Has an attempt been ordered whose end is not recorded?
pub(super) fn is_attempt_running(fence: &FenceRecord) -> bool {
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
            report_fence_waiting(ctx, id, fence, format!("held back: {why}"));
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
    let known = record.facts.fencing.get(level as usize).and_then(|level| level.get(method as usize));
    match known.and_then(|known| ctx.choose_fencer(&fence.node, known)) {
        Some(by) => {
            let attempt = fence.attempt + 1;
            ctx.advance_operation(id, operation, OperationStep::FenceAttempt { by, attempt, level, method });
        }
        None => {
            let me = &ctx.observed.me;
            let doing = format!("{me} leads and may not fence before it is let back in or hands over");
            report_fence_waiting(ctx, id, fence, doing);
        }
    }
}

/// Level and method of the next attempt: the same again while it has tries left, else the next level.
fn next_attempt(operation: &Operation, fence: &FenceRecord, record: &NodeRecord) -> Option<(u32, u32)> {
    let levels = &record.facts.fencing;
    let (level, method) = (fence.level, fence.method);
    let known = levels.get(level as usize)?.get(method as usize);
    if known.is_some_and(|known| {
        count_failures(operation, AttemptedMethod::Off(level, method)) < known.attempts.max(1)
    }) {
        return Some((level, method));
    }
    let next = level + 1;
    (!levels.get(next as usize)?.is_empty()).then_some((next, 0))
}

/// Why nothing proved the node off: the last output of every method.
fn describe_failure(operation: &Operation, fence: &FenceRecord, record: &NodeRecord) -> String {
    if record.facts.fencing.is_empty() {
        return format!("{} has no fence method", fence.node);
    }
    let mut said: Vec<((u32, u32), &str)> = Vec::new();
    let mut at = None;
    for note in &operation.history {
        match &note.step {
            OperationStep::FenceAttempt { level, method, .. } => at = Some((*level, *method)),
            OperationStep::FenceFailed { output } => {
                if let Some(at) = at {
                    said.retain(|(known, _)| *known != at);
                    said.push((at, output));
                }
            }
            _ => {}
        }
    }
    let cut = |text: &str| text.chars().take(MAX_OUTPUT_CHARS).collect::<String>();
    let lines: Vec<String> = said.into_iter().map(|(_, text)| cut(text)).collect();
    let lines = if lines.is_empty() { String::new() } else { format!(" ({})", lines.join(" | ")) };
    format!("no level read {} back as off{lines}", fence.node)
}

/// Switches the node on again by those methods of the proven level that are to, then ends the operation.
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

/// What an attempt used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AttemptedMethod {
    Off(u32, u32),
    On(u32),
}

/// How often a method failed; attempts cut short by a lost leader do not count.
fn count_failures(operation: &Operation, wanted: AttemptedMethod) -> u32 {
    let mut at = None;
    let mut failed = 0;
    for note in &operation.history {
        match &note.step {
            OperationStep::FenceAttempt { level, method, .. } => {
                at = Some(AttemptedMethod::Off(*level, *method));
            }
            OperationStep::PowerOn { method, .. } => at = Some(AttemptedMethod::On(*method)),
            OperationStep::FenceFailed { .. } if at == Some(wanted) => failed += 1,
            _ => {}
        }
    }
    failed
}
