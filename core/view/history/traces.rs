//! Converts operations to trace spans. Ids are derived from the cluster id and the operation's number, so every node
//! computes the same trace without any trace context in the log. OpenTelemetry's SDK draws its ids itself, so spans are
//! written directly as OTLP JSON instead.

use quorate_model::effect::Effect;
use quorate_model::ids::{OperationId, SlotId};
use quorate_model::units::WallMs;
use quorate_state::{Operation, OperationKind, OperationResult, State};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceSpan {
    /// The trace id of the operation, or of its parent drain.
    pub trace: u128,
    /// The span id, unique within the trace.
    pub id: u64,
    pub parent: Option<u64>,
    /// Such as `start web/0`.
    pub name: String,
    pub start: WallMs,
    pub end: WallMs,
    /// Attributes by which the span can be searched.
    pub attributes: Vec<(&'static str, String)>,
    pub error: Option<String>,
}

fn operation_span_id(operation: OperationId) -> u64 {
    xxh3_64(&operation.0.to_be_bytes())
}

/// Creates a child span of an operation. The caller sets the end time.
fn child_span(state: &State, operation: OperationId, name: String, start: WallMs) -> TraceSpan {
    let root = state.operations.get(&operation).and_then(|it| it.kind.parent_drain()).unwrap_or(operation);
    TraceSpan {
        trace: xxh3_128(format!("{} {root}", state.cluster.id).as_bytes()),
        id: xxh3_64(format!("{operation} {} {name}", start.0).as_bytes()),
        parent: Some(operation_span_id(operation)),
        name,
        start,
        end: start,
        attributes: vec![("quorate.operation", operation.to_string())],
        error: None,
    }
}

/// Creates the span of the request that began an operation, which lasts until the request is committed.
pub fn request_span(state: &State, operation: OperationId, start: WallMs) -> TraceSpan {
    child_span(state, operation, "request".to_owned(), start)
}

/// Creates the span of an effect that begins now, if the effect is part of an operation.
pub fn effect_span(state: &State, effect: &Effect, now: WallMs) -> Option<TraceSpan> {
    let find_operation = |slot: &SlotId| {
        let concerns_slot = |kind: &OperationKind| match kind {
            OperationKind::Migration(migration) => migration.slot == *slot,
            OperationKind::Rollout(rollout) => rollout.service == slot.service,
            OperationKind::Drain(_) | OperationKind::Fence(_) => false,
        };
        state
            .operations
            .iter()
            .rev()
            .find(|(_, it)| it.ended.is_none() && concerns_slot(&it.kind))
            .map(|(id, _)| *id)
    };
    let (operation, name) = match effect {
        Effect::Start(start) => (find_operation(&start.id.slot)?, format!("start {}", start.id.slot)),
        Effect::Stop(stop) => (find_operation(&stop.slot)?, format!("stop {}", stop.slot)),
        Effect::Fetch(fetch) => (fetch.operation, format!("copy state of {}", fetch.slot)),
        Effect::Fence(fence) => (fence.operation, format!("call fence device of {}", fence.target)),
        Effect::RenewLease { .. }
        | Effect::DeleteFolder { .. }
        | Effect::CancelTransfer { .. }
        | Effect::OrderMember(_)
        | Effect::HoldPatience(..)
        | Effect::PrepareData(_)
        | Effect::DropStaging { .. } => return None,
    };
    Some(child_span(state, operation, name, now))
}

/// Returns the spans of the operations that ended between two States, including their steps.
pub fn operation_spans(before: &State, state: &State) -> Vec<TraceSpan> {
    let was_over = |id: &&OperationId| before.operations.get(id).is_some_and(|it| it.ended.is_some());
    let changed = state.operations.changed_keys(&before.operations).filter(|id| !was_over(id));
    changed.filter_map(|id| ended_spans(state, *id, state.operations.get(id)?)).flatten().collect()
}

fn ended_spans(state: &State, id: OperationId, operation: &Operation) -> Option<Vec<TraceSpan>> {
    let ended = operation.ended.as_ref()?;
    let name = match &operation.kind {
        OperationKind::Drain(drain) => format!("drain {}", drain.node),
        OperationKind::Migration(migration) => format!("migrate {}", migration.slot),
        OperationKind::Rollout(rollout) => format!("roll out {}", rollout.service),
        OperationKind::Fence(fence) => format!("fence {}", fence.node),
    };
    let mut whole = TraceSpan {
        id: operation_span_id(id),
        parent: operation.kind.parent_drain().map(operation_span_id),
        end: ended.at,
        error: matches!(ended.result, OperationResult::RolledBack(_) | OperationResult::Failed(_))
            .then(|| ended.result.describe()),
        ..child_span(state, id, name, operation.begun_at)
    };
    whole
        .attributes
        .extend([("quorate.by", operation.by.clone()), ("quorate.result", ended.result.describe())]);
    let ends = operation.history.iter().skip(1).map(|note| note.at).chain([ended.at]);
    let steps = operation
        .history
        .iter()
        .zip(ends)
        .map(|(note, end)| TraceSpan { end, ..child_span(state, id, note.step.describe(), note.at) });
    Some(std::iter::once(whole).chain(steps).collect())
}
