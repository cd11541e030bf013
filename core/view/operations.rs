//! Operations as rows: how far, how fast, what blocks them, when they end at the latest.

use super::model::{BlockedView, NoteView, OperationKindView, OperationView};
use crate::ids::{OperationId, SlotId};
use crate::observation::{TransferOutcome, TransferReport};
use crate::plan_report::{Subject, WaitCause};
use crate::spec::ServiceSpec;
use crate::state::{
    FencePhase, FenceRecord, MigrationPhase, MigrationRecord, Operation, OperationKind, OperationResult,
    PASS_RUNNING, PASS_STOPPED, RolloutRecord, RolloutStage, slot_range,
};
use crate::units::{Millis, WallMs};
use crate::view::context::ViewContext;
use crate::view::{drains, messages};

pub(super) fn operation_view(
    sight: &ViewContext<'_>,
    id: OperationId,
    operation: &Operation,
) -> OperationView {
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
        blocked: list_blockers(sight, id, operation),
        result: operation.ended.as_ref().map(|end| end.result.describe()),
        by: operation.by.clone(),
        begun_at: operation.begun_at,
        ended_at: operation.ended.as_ref().map(|end| end.at),
        cancellable: running && !operation.cancelling && is_cancellable(&operation.kind),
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
            // What comes to the node after the drain is none of its business.
            let left = match running {
                true => drains::count_remaining(sight, &drain.node) as u64,
                false => u64::from(drain.total - drains::count_moved(sight.state, id, drain)),
            };
            let total = u64::from(drain.total).max(left);
            let worst = latest_drain_end(sight, operation, drain.max_in_flight, &drain.node);
            OperationView {
                target: drain.node.to_string(),
                done: total - left,
                total,
                worst_case_end: running.then_some(worst),
                ..blank
            }
        }
        OperationKind::Migration(migration) => migration_row(sight, id, operation, migration, blank),
        OperationKind::Rollout(rollout) => rollout_row(sight, operation, rollout, blank),
        OperationKind::Fence(fence) => fence_row(sight, operation, fence, blank),
    };
    if !running {
        row.phase = "ended".to_owned();
        (row.eta_ms, row.worst_case_end) = (None, None);
    } else if is_counted_in_instances(&operation.kind)
        && row.blocked.is_empty()
        && row.done > 0
        && row.total > row.done
    {
        let each = sight.wall_age(operation.begun_at).0 / row.done;
        row.eta_ms = Some(each.saturating_mul(row.total - row.done));
    }
    row
}

/// Does its progress count things that take about as long each? Phases do not.
fn is_counted_in_instances(kind: &OperationKind) -> bool {
    match kind {
        OperationKind::Drain(_) | OperationKind::Rollout(_) => true,
        OperationKind::Migration(_) | OperationKind::Fence(_) => false,
    }
}

fn is_cancellable(kind: &OperationKind) -> bool {
    match kind {
        OperationKind::Migration(migration) => {
            migration.phase != MigrationPhase::RollingBack && !migration.has_left_source()
        }
        OperationKind::Drain(_) | OperationKind::Rollout(_) | OperationKind::Fence(_) => true,
    }
}

/// What holds it up: its own lines of the report, and those of a drain's moves.
fn list_blockers(sight: &ViewContext<'_>, id: OperationId, operation: &Operation) -> Vec<BlockedView> {
    if operation.ended.is_some() {
        return Vec::new();
    }
    let what = match &operation.kind {
        OperationKind::Drain(drain) => drain.node.to_string(),
        OperationKind::Migration(migration) => migration.slot.to_string(),
        OperationKind::Rollout(rollout) => rollout.service.to_string(),
        OperationKind::Fence(fence) => fence.node.to_string(),
    };
    let waiting = sight.current_waits(&Subject::Operation(id));
    let mut blocked: Vec<BlockedView> = waiting
        .iter()
        .filter(|waiting| !matches!(waiting.cause, WaitCause::Fencing { under_way: true, .. }))
        .map(|waiting| BlockedView { what: what.clone(), why: describe_wait(operation, &waiting.cause) })
        .collect();
    if let OperationKind::Drain(drain) = &operation.kind {
        let slots: Vec<&SlotId> =
            sight.state.claims_on_node(&drain.node).map(|(slot, _)| slot).take(50).collect();
        let mut of_slots = Vec::new();
        for slot in slots {
            of_slots.extend(sight.current_slot_waits(slot).iter().map(|waiting| BlockedView {
                what: slot.to_string(),
                why: messages::describe_cause(&waiting.cause),
            }));
        }
        // The drain waits for what its instances wait for: told once, by the name of the instance.
        let is_told = |of_drain: &BlockedView| {
            of_slots.iter().any(|of_slot: &BlockedView| {
                of_slot.why == of_drain.why || of_drain.why.starts_with(&format!("{}: ", of_slot.what))
            })
        };
        blocked.retain(|of_drain| !is_told(of_drain));
        blocked.append(&mut of_slots);
    }
    blocked
}

/// The wait of an operation in words. The copy of a state folder names its pass.
fn describe_wait(operation: &Operation, cause: &WaitCause) -> String {
    let text = messages::describe_cause(cause);
    let (OperationKind::Migration(migration), WaitCause::Copying { .. }) = (&operation.kind, cause) else {
        return text;
    };
    match migration.active_copy().filter(|_| migration.live.is_none()) {
        Some((_, PASS_RUNNING)) => format!("pass 1 of 2: {text}"),
        Some((_, PASS_STOPPED)) => format!("pass 2 of 2, while it is stopped: {text}"),
        Some(_) => format!("copying back: {text}"),
        None => text,
    }
}

fn migration_row(
    sight: &ViewContext<'_>,
    id: OperationId,
    operation: &Operation,
    migration: &MigrationRecord,
    blank: OperationView,
) -> OperationView {
    let copy = running_transfer(sight, id, migration);
    let (done, total) = copy.map_or((0, 0), |copy| (copy.bytes_done, copy.bytes_total));
    let since = operation.history.last().map_or(operation.begun_at, |note| note.at);
    let elapsed = sight.wall_age(since).0;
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
        worst_case_end: Some(WallMs(operation.begun_at.0.saturating_add(max_move_time(sight, migration).0))),
        ..blank
    }
}

/// The copy under way, as the node that fetches it reports. A complete one counts until State has its bytes, so that
/// progress never falls back.
fn running_transfer<'a>(
    sight: &ViewContext<'a>,
    id: OperationId,
    migration: &MigrationRecord,
) -> Option<&'a TransferReport> {
    let (fetches, _) = migration.active_copy()?;
    let heard = sight.last_report(fetches)?;
    heard
        .report
        .transfers
        .iter()
        .filter(|copy| !matches!(copy.outcome, Some(TransferOutcome::Failed(_))))
        .find(|copy| copy.operation == id && copy.pass == migration.passes + 1)
}

fn rollout_row(
    sight: &ViewContext<'_>,
    operation: &Operation,
    rollout: &RolloutRecord,
    blank: OperationView,
) -> OperationView {
    let older = sight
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
        // What came later may have replaced the rest.
        Some(_) => (total - older).min(total.saturating_sub(1)),
    };
    let progress = sight.state.rollouts.get(&rollout.service).filter(|it| it.stage != RolloutStage::Done);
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
    sight: &ViewContext<'_>,
    operation: &Operation,
    fence: &FenceRecord,
    blank: OperationView,
) -> OperationView {
    let levels = sight.state.nodes.get(&fence.node).map_or(&[][..], |record| &record.facts.fencing);
    let longest: u64 = levels.iter().flatten().map(|method| method.max_total_time().0).sum();
    // All methods of one level have to prove it: those before the current one have.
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
        fence: Some(super::fencing::fence_run_view(sight, operation, fence)),
        ..blank
    }
}

/// Stop, start and judge at the target, then all of it once more on the way back.
fn max_move_time(sight: &ViewContext<'_>, migration: &MigrationRecord) -> Millis {
    let spec = sight.service_of(&migration.slot).map(|service| &service.spec);
    spec.map_or(Millis(0), |spec| Millis(max_one_way_time(spec).0.saturating_mul(2)))
}

pub(super) fn max_one_way_time(spec: &ServiceSpec) -> Millis {
    const MARGIN: Millis = Millis(10_000);
    spec.linger_time() + spec.stop.grace + spec.max_start_time() + MARGIN
}

fn latest_drain_end(
    sight: &ViewContext<'_>,
    operation: &Operation,
    lanes: u32,
    node: &crate::ids::NodeId,
) -> WallMs {
    let spans = sight.state.claims_on_node(node).filter_map(|(slot, _)| sight.service_of(slot));
    let spans: Vec<_> =
        spans.map(|service| (&service.spec.name, max_one_way_time(&service.spec).0 * 2)).collect();
    let (mut serial, mut parallel, mut longest) = (0_u64, 0_u64, 0);
    // The instances of one service move one after the other, however many moves are allowed.
    for of_service in spans.chunk_by(|one, next| one.0 == next.0) {
        match of_service {
            [(_, span)] => (parallel, longest) = (parallel + span, longest.max(*span)),
            _ => serial += of_service.iter().map(|(_, span)| span).sum::<u64>(),
        }
    }
    let start = sight.input.at.max(operation.begun_at);
    WallMs(start.0.saturating_add(serial + longest + (parallel - longest) / u64::from(lanes.max(1))))
}
