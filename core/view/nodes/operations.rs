//! Builds the rows of operations: progress, rate, blockers and worst-case end.

use std::cmp::Reverse;
use std::mem::discriminant;

use quorate_model::ids::{NodeId, OperationId, SlotId};
use quorate_model::observation::{TransferOutcome, TransferReport};
use quorate_model::spec::{ExecutorKind, ServiceSpec, Workload};
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::OperationStep;
use quorate_state::plan_report::{Refusal, Subject, WaitCause, Waiting, format_bytes};
use quorate_state::{
    FencePhase, FenceRecord, MigrationPhase, MigrationRecord, Operation, OperationKind, OperationResult,
    PASS_RUNNING, PASS_STOPPED, RolloutRecord, RolloutStage, slot_range,
};

use crate::context::ViewContext;
use crate::model::cluster::{BlockedView, NoteView, OperationKindView, OperationView};
use crate::nodes::drains;
use crate::wording::phrases::round_to_seconds;

pub(crate) fn operation_view(ctx: &ViewContext<'_>, id: OperationId, operation: &Operation) -> OperationView {
    let running = operation.ended.is_none();
    let blank = OperationView {
        id,
        kind: OperationKindView::Drain,
        target: String::new(),
        to: None,
        parent: operation.kind.parent_drain(),
        phase: if operation.cancelling { "cancelling".to_owned() } else { "running".to_owned() },
        done: 0,
        total: 0,
        bytes: 0,
        bytes_total: 0,
        rate: 0,
        eta_ms: None,
        worst_case_end: None,
        blocked: list_blockers(ctx, id, operation),
        result: operation.ended.as_ref().map(|end| end.result.describe()),
        outcome: operation.ended.as_ref().map(|end| end.result.outcome().0),
        by: operation.by.clone(),
        begun_at: operation.begun_at,
        ended_at: operation.ended.as_ref().map(|end| end.at),
        cancellable: running && !operation.cancelling && is_cancellable(ctx, &operation.kind),
        reason: operation.reason.clone(),
        history: operation
            .history
            .iter()
            .map(|note| NoteView { at: note.at, text: note.step.describe() })
            .collect(),
        fence: None,
    };
    let mut row = match &operation.kind {
        OperationKind::Drain(drain) => {
            // Once the drain has ended, instances that are placed on the node later must not count.
            let left = match running {
                true => drains::list_remaining(ctx, &drain.node)
                    .into_iter()
                    .filter(|slot| ctx.state.moves_by_itself(slot))
                    .count() as u64,
                false => u64::from(drain.total - drains::count_moved(ctx.state, id, drain)),
            };
            let total = u64::from(drain.total).max(left);
            let has_limit = running
                && drains::list_remaining(ctx, &drain.node).into_iter().all(|slot| has_time_limit(ctx, slot));
            let worst = has_limit.then(|| latest_drain_end(ctx, operation, drain.max_in_flight, &drain.node));
            OperationView {
                target: drain.node.to_string(),
                done: total - left,
                total,
                worst_case_end: worst,
                ..blank
            }
        }
        OperationKind::Migration(migration) => migration_row(ctx, id, operation, migration, blank),
        OperationKind::Rollout(rollout) => rollout_row(ctx, operation, rollout, blank),
        OperationKind::Fence(fence) => fence_row(ctx, operation, fence, blank),
    };
    if !running {
        row.phase = "ended".to_owned();
        (row.eta_ms, row.worst_case_end) = (None, None);
    } else if is_counted_in_instances(&operation.kind)
        && row.blocked.is_empty()
        && row.done > 0
        && row.total > row.done
    {
        let each = ctx.wall_age(operation.begun_at).0 / row.done;
        row.eta_ms = Some(each.saturating_mul(row.total - row.done));
    }
    row
}

/// True if progress counts units of similar duration, which allows an estimate. Phases vary too much.
fn is_counted_in_instances(kind: &OperationKind) -> bool {
    match kind {
        OperationKind::Drain(_) | OperationKind::Rollout(_) => true,
        OperationKind::Migration(_) | OperationKind::Fence(_) => false,
    }
}

fn is_cancellable(ctx: &ViewContext<'_>, kind: &OperationKind) -> bool {
    match kind {
        OperationKind::Migration(migration) => {
            migration.phase != MigrationPhase::RollingBack && !migration.has_left_source()
        }
        // A restart or a rollback has no version to go back to.
        OperationKind::Rollout(rollout) => {
            ctx.state.rollouts.get(&rollout.service).is_none_or(|progress| progress.previous.is_some())
        }
        OperationKind::Drain(_) | OperationKind::Fence(_) => true,
    }
}

/// Lists what blocks an operation: its own waits and, for a drain, the waits of the instances on the node.
fn list_blockers(ctx: &ViewContext<'_>, id: OperationId, operation: &Operation) -> Vec<BlockedView> {
    if operation.ended.is_some() {
        return Vec::new();
    }
    let what = match &operation.kind {
        OperationKind::Drain(drain) => drain.node.to_string(),
        OperationKind::Migration(migration) => migration.slot.to_string(),
        OperationKind::Rollout(rollout) => rollout.service.to_string(),
        OperationKind::Fence(fence) => fence.node.to_string(),
    };
    let waiting = ctx.current_waits(&Subject::Operation(id));
    let mut blocked: Vec<BlockedView> = waiting
        .iter()
        .filter(|waiting| !matches!(waiting.cause, WaitCause::Fencing { under_way: true, .. }))
        .map(|waiting| BlockedView {
            what: what.clone(),
            why: describe_wait(ctx, operation, &waiting.cause),
            main_refusal: None,
        })
        .collect();
    if let OperationKind::Drain(drain) = &operation.kind {
        let slots: Vec<&SlotId> =
            ctx.state.claims_on_node(&drain.node).map(|(slot, _)| slot).take(50).collect();
        let mut of_slots = Vec::new();
        for slot in slots {
            of_slots.extend(ctx.current_slot_waits(slot).iter().map(|waiting| BlockedView {
                what: slot.to_string(),
                why: waiting.cause.to_string(),
                main_refusal: find_main_refusal(&waiting.cause, &drain.node),
            }));
        }
        // A drain repeats the waits of its instances. List each wait once, under the instance's name.
        let is_listed = |of_drain: &BlockedView| {
            of_slots.iter().any(|of_slot: &BlockedView| {
                of_slot.why == of_drain.why || of_drain.why.starts_with(&format!("{}: ", of_slot.what))
            })
        };
        blocked.retain(|of_drain| !is_listed(of_drain));
        blocked.append(&mut of_slots);
    }
    blocked
}

/// Returns the most frequent reason why the nodes other than the drained one do not fit; of equals, the first.
fn find_main_refusal(cause: &WaitCause, drained: &NodeId) -> Option<String> {
    let WaitCause::NoNodeFits { refusals } = cause else { return None };
    let others = || refusals.iter().filter(|(node, _)| node != drained);
    let mut kinds: Vec<(&NodeId, &Refusal, usize)> = Vec::new();
    for (node, refusal) in others() {
        match kinds.iter_mut().find(|(_, known, _)| discriminant(*known) == discriminant(refusal)) {
            Some((.., count)) => *count += 1,
            None => kinds.push((node, refusal, 1)),
        }
    }
    let Some((node, refusal, _)) = kinds.into_iter().min_by_key(|(.., count)| Reverse(*count)) else {
        return Some("there is no other node".to_owned());
    };
    let words = refusal.to_string();
    let is_general =
        matches!(refusal, Refusal::Constraint(..)) && others().all(|(_, it)| it.to_string() == words);
    Some(if is_general { words } else { format!("{node} does not fit ({words})") })
}

/// Describes an operation's wait. For a copy of a state folder, the text names the pass.
fn describe_wait(ctx: &ViewContext<'_>, operation: &Operation, cause: &WaitCause) -> String {
    let text = cause.to_string();
    let (OperationKind::Migration(migration), WaitCause::Copying { .. }) = (&operation.kind, cause) else {
        return text;
    };
    match migration.active_copy().filter(|_| migration.live.is_none()) {
        Some((_, PASS_RUNNING)) => format!("pass 1 of 2: {text}"),
        Some((_, PASS_STOPPED)) => {
            format!("pass 2 of 2, while it is stopped: {text}{}", describe_downtime(ctx, operation))
        }
        Some(_) => format!("copying back: {text}"),
        None => text,
    }
}

/// Says how long ago the instance of a migration was told to stop, such as `; down for 3 s`.
fn describe_downtime(ctx: &ViewContext<'_>, operation: &Operation) -> String {
    let stop = operation.history.iter().rfind(|note| note.step == OperationStep::Switchover);
    let down = stop.map(|note| round_to_seconds(ctx.wall_age(note.at))).filter(|down| down.0 >= 1_000);
    down.map(|down| format!("; down for {}", down.format_rounded())).unwrap_or_default()
}

/// Describes the copy that a migration is making, such as `copying, pass 1 of 2: 133 MiB of 300 MiB`. Each pass counts
/// its own bytes, so they are never more than the size of the state.
pub(crate) fn describe_copy(ctx: &ViewContext<'_>, id: OperationId) -> Option<String> {
    let operation = ctx.state.operations.get(&id)?;
    let OperationKind::Migration(migration) = &operation.kind else { return None };
    let copy = running_transfer(ctx, id, migration).filter(|copy| copy.bytes_total > 0)?;
    let bytes = format!("{} of {}", format_bytes(copy.bytes_done), format_bytes(copy.bytes_total));
    Some(match copy.pass {
        _ if migration.live.is_some() || migration.moves_only_data() => format!("copying: {bytes}"),
        PASS_RUNNING => format!("copying, pass 1 of 2: {bytes}"),
        PASS_STOPPED => format!("copying, pass 2 of 2: {bytes}{}", describe_downtime(ctx, operation)),
        _ => format!("copying back: {bytes}"),
    })
}

/// Says what an operation is doing, as the next step of a subject that waits for it.
pub(crate) fn describe_progress(ctx: &ViewContext<'_>, id: OperationId) -> String {
    match describe_copy(ctx, id) {
        Some(copy) => format!("operation {id} is {copy}"),
        None => format!("operation {id} continues"),
    }
}

fn migration_row(
    ctx: &ViewContext<'_>,
    id: OperationId,
    operation: &Operation,
    migration: &MigrationRecord,
    blank: OperationView,
) -> OperationView {
    let copy = running_transfer(ctx, id, migration);
    let (done, total) = copy.map_or((0, 0), |copy| (copy.bytes_done, copy.bytes_total));
    let since = operation.history.last().map_or(operation.begun_at, |note| note.at);
    let elapsed = ctx.wall_age(since).0;
    let rate = done.saturating_mul(1_000).checked_div(elapsed).unwrap_or(0);
    // The second pass skips what is unchanged, so its total is only an upper bound.
    let is_total_known = migration.phase != MigrationPhase::Switchover;
    let eta =
        (is_total_known && rate > 0 && total > done).then(|| (total - done).saturating_mul(1_000) / rate);
    OperationView {
        kind: OperationKindView::Migration,
        target: migration.slot.to_string(),
        to: migration.target.clone().or_else(|| migration.wanted_target.clone()),
        phase: migration.phase.name().to_owned(),
        done: match migration.phase {
            MigrationPhase::Planned => 0,
            MigrationPhase::Preparing => 1,
            MigrationPhase::Copying => 2,
            MigrationPhase::Switchover => 3,
            MigrationPhase::Verifying | MigrationPhase::RollingBack => 4,
            MigrationPhase::Done | MigrationPhase::RolledBack => 5,
        },
        total: 5,
        bytes: migration.bytes.saturating_add(done),
        bytes_total: migration.bytes.saturating_add(total),
        rate,
        eta_ms: eta,
        worst_case_end: latest_migration_end(ctx, operation, migration),
        ..blank
    }
}

/// Returns the current copy, as reported by the fetching node. A completed copy counts until State includes its bytes,
/// so that the progress never decreases.
fn running_transfer<'a>(
    ctx: &ViewContext<'a>,
    id: OperationId,
    migration: &MigrationRecord,
) -> Option<&'a TransferReport> {
    let (fetches, _) = migration.active_copy()?;
    let heard = ctx.last_report(fetches)?;
    heard
        .report
        .transfers
        .iter()
        .filter(|copy| !matches!(copy.outcome, Some(TransferOutcome::Failed(_))))
        .find(|copy| copy.operation == id && copy.pass == migration.passes + 1)
}

fn rollout_row(
    ctx: &ViewContext<'_>,
    operation: &Operation,
    rollout: &RolloutRecord,
    blank: OperationView,
) -> OperationView {
    let older = ctx
        .state
        .slots
        .range(slot_range(&rollout.service))
        .flat_map(|(_, slot)| &slot.claims)
        .filter(|claim| claim.version < rollout.version)
        .count() as u64;
    let total = u64::from(rollout.total).max(older);
    let done = match operation.ended.as_ref().map(|end| &end.result) {
        None => total - older,
        Some(OperationResult::Done) => total,
        // The rollout did not succeed, so never show it as complete, even if a later one replaced the rest.
        Some(_) => (total - older).min(total.saturating_sub(1)),
    };
    let progress = ctx.state.rollouts.get(&rollout.service).filter(|it| it.stage != RolloutStage::Done);
    OperationView {
        phase: progress
            .map_or("running", |it| if it.is_paused { "paused" } else { it.stage.name() })
            .to_owned(),
        kind: OperationKindView::Rollout,
        target: rollout.service.to_string(),
        done,
        total,
        ..blank
    }
}

fn fence_row(
    ctx: &ViewContext<'_>,
    operation: &Operation,
    fence: &FenceRecord,
    blank: OperationView,
) -> OperationView {
    let levels = ctx.state.nodes.get(&fence.node).map_or(&[][..], |record| &record.facts.fencing);
    let longest: u64 = levels.iter().flatten().map(|method| method.max_total_time().0).sum();
    // Every method of a level must succeed, and those before the current method already have.
    let total = levels.get(fence.level as usize).map_or(1, |level| level.len().max(1) as u64);
    let done = if fence.phase == FencePhase::Proven { total } else { u64::from(fence.method).min(total) };
    OperationView {
        kind: OperationKindView::Fence,
        target: fence.node.to_string(),
        to: fence.by_node.clone(),
        phase: fence.phase.name().to_owned(),
        done,
        total,
        worst_case_end: Some(WallMs(operation.begun_at.0.saturating_add(longest))),
        fence: Some(crate::nodes::fencing::fence_run_view(ctx, operation, fence)),
        ..blank
    }
}

/// True if timeouts bound the move of this slot. None bounds a copy of data or memory, or a wait for room or an operator.
/// Only the node knows how long the check of an image may take.
fn has_time_limit(ctx: &ViewContext<'_>, slot: &SlotId) -> bool {
    let copies = |spec: &ServiceSpec| {
        spec.state.dir.is_some() || spec.workload.executor_kind() == ExecutorKind::Libvirt
    };
    let is_checked_by_image = |spec: &ServiceSpec| {
        matches!(spec.workload, Workload::Container(_))
            && spec.health.check.is_none()
            && !spec.container_options().no_healthcheck
    };
    let is_open_ended =
        |waiting: &Waiting| matches!(waiting.cause, WaitCause::NoNodeFits { .. } | WaitCause::Operator(_));
    ctx.service_of(slot).is_some_and(|service| !copies(&service.spec) && !is_checked_by_image(&service.spec))
        && !ctx.current_slot_waits(slot).iter().any(is_open_ended)
}

/// Returns the worst-case end of a migration: stop, start and health check, and the same again to roll back.
fn latest_migration_end(
    ctx: &ViewContext<'_>,
    operation: &Operation,
    migration: &MigrationRecord,
) -> Option<WallMs> {
    if !has_time_limit(ctx, &migration.slot) {
        return None;
    }
    // The timeouts begin with the switchover, and nothing limits the wait for a target before it.
    let switchover = operation.history.iter().find(|note| note.step == OperationStep::Switchover)?;
    let one_way = max_one_way_time(&ctx.service_of(&migration.slot)?.spec);
    Some(switchover.at + one_way + one_way).filter(|end| *end > ctx.input.at)
}

pub(crate) fn max_one_way_time(spec: &ServiceSpec) -> Millis {
    const MARGIN: Millis = Millis(10_000);
    spec.linger_time() + spec.planned_grace() + spec.hooks.max_time_after() + spec.max_start_time() + MARGIN
}

fn latest_drain_end(
    ctx: &ViewContext<'_>,
    operation: &Operation,
    max_in_flight: u32,
    node: &NodeId,
) -> WallMs {
    let spans = ctx.state.claims_on_node(node).filter_map(|(slot, _)| ctx.service_of(slot));
    let spans: Vec<_> =
        spans.map(|service| (&service.spec.name, max_one_way_time(&service.spec).0 * 2)).collect();
    let mut serial = 0_u64;
    let mut parallel = 0_u64;
    let mut longest = 0;
    // The instances of one service move one after the other, however many moves are allowed.
    for of_service in spans.chunk_by(|one, next| one.0 == next.0) {
        match of_service {
            [(_, span)] => (parallel, longest) = (parallel + span, longest.max(*span)),
            _ => serial += of_service.iter().map(|(_, span)| span).sum::<u64>(),
        }
    }
    let start = ctx.input.at.max(operation.begun_at);
    WallMs(start.0.saturating_add(serial + longest + (parallel - longest) / u64::from(max_in_flight.max(1))))
}
