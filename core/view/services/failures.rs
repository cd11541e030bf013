//! Finds the instances that fail again and again, and the change to a service that came just before its failures.
//!
//! State records at most one end a minute for each slot, with a count, so the node's report supplies the latest ones.

use std::sync::Arc;

use quorate_model::event_kinds::DeployCause;
use quorate_model::ids::SlotId;
use quorate_model::observation::{ExitKind, Health, InstancePhase, RunEnd};
use quorate_model::units::{Millis, WallMs};
use quorate_state::event::{Event, Severity};
use quorate_state::{OperationKind, ServiceRecord, SlotRuns, State, slot_range};

use crate::context::{FailureEvents, ViewContext};
use crate::history::change_log::describe_deployment;
use crate::model::cluster::{InstanceState, InstanceView, ServiceView};
use crate::model::data::DataView;
use crate::trouble::problem::{Problem, ProblemKind};
use crate::trouble::repeats::{LONGEST_GAP, Series};
use crate::wording::phrases::{format_clock, format_count, operator_name};

/// A change is suspected of failures that begin within this time, unless there were some within this time before it.
const SUSPECT_WITHIN: Millis = Millis(600_000);

fn is_failure(end: &RunEnd) -> bool {
    !end.is_success() && !matches!(end, RunEnd::Exited(reason) if reason.was_ended_by_host())
}

fn index_failures(state: &State) -> FailureEvents {
    let mut events = FailureEvents::new();
    for record in &state.events {
        if let Event::RunEnded { slot, end, .. } = &record.event
            && is_failure(end)
        {
            events.entry(slot.clone()).or_default().push(record.clone());
        }
    }
    events
}

pub(crate) fn find_failure_problems(
    ctx: &ViewContext<'_>,
    row: &ServiceView,
    instances: &[Arc<InstanceView>],
    _: &[Arc<DataView>],
) -> Vec<Problem> {
    let Some(service) = ctx.state.services.get(&row.name) else { return Vec::new() };
    let repeats = find_repeated_exits(ctx, service);
    let fails = |it: &Arc<InstanceView>| {
        it.observed
            && (it.state == InstanceState::Failed
                || it.health == Health::Unhealthy
                || (it.restarts > 0 && !it.health.is_good()))
    };
    let is_failing =
        repeats.is_some() || (row.verdict.level >= Severity::Warning && instances.iter().any(fails));
    let change = if is_failing { find_suspect_change(ctx, service) } else { None };
    repeats.into_iter().chain(change).collect()
}

/// The same advice serves for one failure and for a series, so that a notification does not depend on when it is sent.
pub(crate) fn advise_on_failure(slot: &str, kind: Option<ExitKind>) -> String {
    if kind == Some(ExitKind::OutOfMemory) {
        "raise that limit, or find out why the program needs more memory".to_owned()
    } else {
        format!("read its output: quorate logs {slot}")
    }
}

fn find_repeated_exits(ctx: &ViewContext<'_>, service: &ServiceRecord) -> Option<Problem> {
    let name = &service.spec.name;
    let recent = ctx.state.runs.range(slot_range(name)).filter(|(slot, runs)| {
        ctx.wall_age(runs.at) < LONGEST_GAP + LONGEST_GAP
            && runs.version == service.version
            && is_failure(&runs.end)
            && ctx.state.is_wanted_by(service, slot)
    });
    let failing = recent.filter_map(|(slot, runs)| {
        let (failures, end) = list_failures(ctx, service, slot, runs);
        Some((slot, Series::find_ongoing(&failures, ctx.input.at)?, end))
    });
    let failing: Vec<_> = failing.collect();
    let (slot, series, end) = failing.iter().rev().max_by_key(|(_, series, _)| series.count)?;
    let others = match failing.len() - 1 {
        0 => String::new(),
        more => format!(" ({} too)", format_count(more, "other instance fails", "other instances fail")),
    };
    let kind = if let RunEnd::Exited(reason) = end { Some(reason.kind) } else { None };
    let limit = service.spec.workload.limits().memory.filter(|_| kind == Some(ExitKind::OutOfMemory));
    let limit = limit.map(|limit| format!(" of {limit}")).unwrap_or_default();
    let remedy = advise_on_failure(&slot.to_string(), kind);
    let cause = format!("{slot} has failed {series}{others}; last time it {end}{limit}");
    let problem = Problem::of_service(name, ProblemKind::RepeatedExits, cause);
    Some(problem.with_remedy(remedy).with_count(series.count).with_start(series.first))
}

/// Returns when a slot has failed and how often, oldest first, and how it failed last. A change to the service may be the
/// repair, so it begins a new count. So does a planned move, because some programs fail once at each start.
fn list_failures(
    ctx: &ViewContext<'_>,
    service: &ServiceRecord,
    slot: &SlotId,
    runs: &SlotRuns,
) -> (Vec<(WallMs, u32)>, RunEnd) {
    let claim = ctx.state.slots.get(slot).and_then(|record| record.claims.last());
    let was_replaced_for_failing = !runs.failing_nodes.is_empty() || service.spec.has_primary();
    let placed_at = claim.filter(|_| !was_replaced_for_failing).map(|claim| claim.granted_at);
    let start = placed_at.max(service.last_change().map(|change| change.at));
    let mut failures = Vec::new();
    let mut counted = None;
    let events = ctx.failure_events.get_or_init(|| index_failures(ctx.state)).get(slot);
    for record in events.into_iter().flatten().filter(|record| Some(record.at) >= start) {
        let Event::RunEnded { times, since, .. } = record.event else { continue };
        // An event counts all ends of its kind since the first.
        let new = match counted.replace((since, times)) {
            Some((same_since, earlier)) if same_since == since => times.saturating_sub(earlier),
            _ => 1,
        };
        failures.push((record.at, new));
    }
    let report =
        claim.filter(|claim| claim.token == runs.token).and_then(|claim| ctx.instance_report(slot, claim));
    let newest = report.and_then(|report| match &report.phase {
        InstancePhase::Exited(reason) => Some((
            report.restarts,
            RunEnd::Exited(reason.clone()),
            report.started_at + report.last_run_length,
        )),
        InstancePhase::StartFailed(why) => {
            Some((report.restarts, RunEnd::StartFailed(why.clone()), report.started_at))
        }
        _ => Some((
            report.restarts.checked_sub(1)?,
            RunEnd::Exited(report.last_exit.clone()?),
            report.started_at,
        )),
    });
    match (newest, failures.last()) {
        (Some((run, end, at)), Some(&(recorded_at, _))) if run > runs.run && is_failure(&end) => {
            // Both times are by the clock of the instance's node, which may be wrong.
            failures.push((recorded_at + at.duration_since(runs.at), run - runs.run));
            (failures, end)
        }
        _ => (failures, runs.end.clone()),
    }
}

fn find_suspect_change(ctx: &ViewContext<'_>, service: &ServiceRecord) -> Option<Problem> {
    let name = &service.spec.name;
    let change = service
        .last_change()
        .filter(|change| matches!(change.cause, DeployCause::Deploy | DeployCause::Config))?;
    // Without a version to go back to, nothing was changed that an operator could undo.
    let is_first = service.versions.last().is_some_and(|first| first == change)
        || service.versions.iter().all(|known| service.spec.rolled_back_to(&known.spec) == *service.spec);
    // A rollout names the version that fails by itself.
    if is_first
        || crate::releases::projects::find_revocable_change(ctx.state, name).is_some()
        || ctx.state.running_rollout(name).is_some()
        || ctx.state.find_rollout_failure(service).is_some()
    {
        return None;
    }
    let events = ctx.failure_events.get_or_init(|| index_failures(ctx.state));
    let recorded = ctx.state.runs.range(slot_range(name)).filter_map(|(slot, _)| events.get(slot)).flatten();
    let times = recorded.map(|record| record.at).filter(|at| *at + SUSPECT_WITHIN > change.at);
    let first = times.min();
    let began = first.unwrap_or(ctx.input.at);
    if began < change.at || began > change.at + SUSPECT_WITHIN {
        return None;
    }
    // If the service worked until it was moved, the new host is the likelier cause.
    let was_moved = ctx.state.operations.values().any(|operation| {
        matches!(&operation.kind, OperationKind::Migration(it) if it.slot.service == *name)
            && operation.begun_at > change.at
            && first.is_some_and(|first| operation.begun_at < first)
    });
    if was_moved || ctx.state.is_lone_rollback_contested(name) {
        return None;
    }
    let what = describe_deployment(ctx.state, name, change.version, change.cause, change.at);
    // An instance that only fails its health check has no recorded end, so it may have failed before the change too.
    let order = if first.is_some() { "it began to fail after" } else { "it fails, and" };
    let cause = format!("{order} {} {what} at {}", operator_name(&change.by), format_clock(change.at));
    let problem = Problem::of_service(name, ProblemKind::SuspectChange, cause);
    Some(problem.with_remedy(format!("to undo that change: quorate rollback {name}")))
}
