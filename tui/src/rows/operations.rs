//! The columns of operations: progress, blockers and expected end.

use quorate_model::event_kinds::{DeployCause, OperationOutcome};
use quorate_model::ids::{ServiceName, Version};
use quorate_paint::clock::LocalClock;
use quorate_paint::format;
use quorate_paint::theme::TextRole;
use quorate_status::format_time_taken;
use quorate_view::{
    ClusterView, MigrationPhase, OperationKindView, OperationView, RolloutStage, ServiceView, Severity,
    operator_name,
};

use crate::rows::cells::{
    Cell, CellContext, Column, ascending_key, descending_key, number_column, text_column, text_key,
};

pub(crate) const COLUMNS: &[Column<OperationView>] = &[
    number_column("ID", 3, 7, |o, _| Cell::new(o.id.to_string(), TextRole::Dim), |o| descending_key(o.id.0)),
    // KIND and PHASE are as wide as their longest value, so that no other column comes and goes while an operation advances.
    text_column("KIND", 11, 0, kind_cell, |o| ascending_key(o.kind as u64)),
    text_column("TARGET", 10, 0, target_cell, |o| text_key(&o.target)),
    text_column("PHASE", 14, 0, phase_cell, |o| text_key(&o.phase)),
    text_column("PROGRESS", 17, 1, progress_cell, |o| ascending_key(percent_done(o).unwrap_or(0))),
    number_column("RATE", 7, 4, rate_cell, |o| descending_key(o.rate)),
    number_column("LEFT", 6, 2, time_left_cell, |o| ascending_key(o.eta_ms.unwrap_or(u64::MAX))),
    text_column(
        "BEGUN",
        9,
        6,
        |o, ctx| Cell::new(ctx.clock.clock_time(o.begun_at), TextRole::Dim),
        |o| descending_key(o.begun_at.0),
    ),
    number_column("TOOK", 6, 2, time_taken_cell, |o| {
        descending_key(o.ended_at.map_or(0, |end| end.0.saturating_sub(o.begun_at.0)))
    }),
    text_column("BY", 5, 5, |o, _| Cell::new(operator_name(&o.by), TextRole::Dim), |o| text_key(&o.by)),
    text_column("NOTE", 0, 0, note_cell, |o| text_key(note_text(o, &LocalClock::default()))),
];

pub(crate) fn kind_name(kind: OperationKindView) -> &'static str {
    match kind {
        OperationKindView::Drain => "drain",
        OperationKindView::Migration => "migration",
        OperationKindView::Rollout => "rollout",
        OperationKindView::Fence => "fence",
        OperationKindView::Other => "other",
    }
}

pub(crate) fn is_running(o: &OperationView) -> bool {
    o.result.is_none()
}

/// True if the operation is waiting for something other than its own next step.
fn is_held_up(o: &OperationView, view: &ClusterView) -> bool {
    let is_moving = |o: &OperationView| is_running(o) && !o.is_in_phase(MigrationPhase::Planned);
    is_running(o)
        && !o.blocked.is_empty()
        && match o.kind {
            OperationKindView::Migration => !is_moving(o),
            OperationKindView::Drain => {
                !view.operations.values().any(|child| child.parent == Some(o.id) && is_moving(child))
            }
            // A canary is watched until it passes or fails, whatever its health is meanwhile.
            OperationKindView::Rollout => service_of(o, view).is_some_and(|service| {
                let is_canary = service.rollout.as_ref().is_some_and(|it| it.stage == RolloutStage::Canary);
                service.verdict.level >= Severity::Warning && !is_canary
            }),
            OperationKindView::Fence | OperationKindView::Other => true,
        }
}

fn service_of<'a>(o: &OperationView, view: &'a ClusterView) -> Option<&'a ServiceView> {
    view.services.get(&o.target.parse::<ServiceName>().ok()?).map(AsRef::as_ref)
}

/// Returns the version that was restored if this rollout was cancelled by redeploying the previous spec.
fn restored_version(o: &OperationView, view: &ClusterView) -> Option<Version> {
    let versions = &service_of(o, view)
        .filter(|_| o.kind == OperationKindView::Rollout && o.outcome() == Some(OperationOutcome::Released))?
        .versions;
    let next = versions
        .iter()
        .find(|version| Some(version.at) == o.ended_at && version.cause != DeployCause::Restart)?;
    versions
        .iter()
        .find(|version| version.at < o.begun_at)
        .filter(|before| before.spec == next.spec)
        .map(|before| before.version)
}

/// Its phase, or how it ended.
pub(crate) fn phase_name(o: &OperationView) -> &str {
    match o.outcome() {
        None => &o.phase,
        Some(OperationOutcome::Done) => "done",
        Some(OperationOutcome::RolledBack) => "rolled back",
        Some(OperationOutcome::Failed) => "failed",
        Some(OperationOutcome::Cancelled) => "cancelled",
        Some(OperationOutcome::Released) => "stopped",
        Some(OperationOutcome::Other) => "ended",
    }
}

fn time_taken_cell(o: &OperationView, ctx: &CellContext<'_>) -> Cell {
    match o.ended_at {
        Some(end) => Cell::new(format_time_taken(end.0.saturating_sub(o.begun_at.0)), TextRole::Dim),
        None => Cell::plain(format::time_span(ctx.view.at.0.saturating_sub(o.begun_at.0))),
    }
}

pub(crate) fn alert_level(o: &OperationView) -> Severity {
    match o.outcome() {
        None => Severity::Notice,
        Some(OperationOutcome::Done) => Severity::Ok,
        Some(OperationOutcome::Failed) => Severity::Critical,
        Some(_) => Severity::Warning,
    }
}

/// Running before ended, newest first, each child right after its parent.
pub(crate) fn default_order(o: &OperationView, parent_runs: bool) -> (bool, std::cmp::Reverse<u64>, u64) {
    let family = o.parent.map_or(o.id.0, |parent| parent.0);
    let child = if o.parent.is_some() { o.id.0 } else { 0 };
    (!(is_running(o) || parent_runs), std::cmp::Reverse(family), child)
}

/// How much is done, in percent, where that is known.
pub(crate) fn percent_done(o: &OperationView) -> Option<u64> {
    if let Some(outcome) = o.outcome() {
        // The progress of an abandoned operation is not recorded.
        (outcome == OperationOutcome::Done).then_some(100)
    } else if o.kind == OperationKindView::Migration
        && (o.is_in_phase(MigrationPhase::Copying) || o.bytes_total > 0)
    {
        Some(percent_moved(o))
    } else if o.total > 0 {
        Some(format::percent_of(o.done, o.total).min(100))
    } else {
        None
    }
}

/// The progress of a migration with state, which only moves forward. The first pass takes most of the time; the bytes
/// of the second are not known before it ends.
fn percent_moved(o: &OperationView) -> u64 {
    if o.is_in_phase(MigrationPhase::Copying) {
        if o.bytes_total == 0 { 0 } else { format::percent_of(o.bytes, o.bytes_total).min(90) }
    } else if o.is_in_phase(MigrationPhase::Switchover) {
        90
    } else {
        95
    }
}

fn kind_cell(o: &OperationView, ctx: &CellContext<'_>) -> Cell {
    let inset = if o.parent.is_some() { format!("{} ", ctx.glyphs.child) } else { String::new() };
    Cell::new(format!("{inset}{}", kind_name(o.kind)), TextRole::Title)
}

fn target_cell(o: &OperationView, _: &CellContext<'_>) -> Cell {
    Cell::plain(match (&o.to, o.kind) {
        (None, _) => o.target.clone(),
        (Some(executor), OperationKindView::Fence) => format!("{}, by {executor}", o.target),
        (Some(to), _) => format!("{} > {to}", o.target),
    })
}

fn phase_cell(o: &OperationView, ctx: &CellContext<'_>) -> Cell {
    match restored_version(o, ctx.view) {
        Some(_) => super::level_cell("cancelled", Severity::Notice, true, ctx),
        None if is_held_up(o, ctx.view) => super::level_cell("BLOCKED", Severity::Warning, true, ctx),
        None => super::level_cell(phase_name(o), alert_level(o), true, ctx),
    }
}

fn progress_cell(o: &OperationView, ctx: &CellContext<'_>) -> Cell {
    let Some(share) = percent_done(o) else { return Cell::new("-", TextRole::Dim) };
    let bar = super::nodes::format_gauge(share, 8, ctx.glyphs);
    let counted = o.total > 1 && o.kind != OperationKindView::Migration;
    let steps = if counted { format!(" {}/{}", o.done, o.total) } else { String::new() };
    Cell::new(format!("{bar}{steps}"), if is_running(o) { TextRole::Notice } else { TextRole::Dim })
}

fn rate_cell(o: &OperationView, _: &CellContext<'_>) -> Cell {
    if o.rate == 0 || !is_running(o) {
        Cell::new("-", TextRole::Dim)
    } else {
        Cell::plain(format!("{}/s", format::byte_size(o.rate)))
    }
}

fn time_left_cell(o: &OperationView, ctx: &CellContext<'_>) -> Cell {
    match o.eta_ms.filter(|_| is_running(o)) {
        Some(ms) => Cell::plain(format::time_left(ms.saturating_sub(ctx.age_ms))),
        None => Cell::new("-", TextRole::Dim),
    }
}

pub(crate) fn note_text(o: &OperationView, clock: &LocalClock) -> String {
    if !is_running(o) {
        let copied = (o.bytes > 0).then(|| format!("{} transferred", format::byte_size(o.bytes)));
        return o.end_reason().map(str::to_owned).or(copied).unwrap_or_default();
    }
    // The full reason lists every node, and would be cut off before its point.
    match o.blocked.first().map(|b| (&b.what, b.main_refusal.as_ref().unwrap_or(&b.why))) {
        Some((what, why)) if o.blocked.len() > 1 => {
            format!("{what}: {why} (and {} more)", o.blocked.len() - 1)
        }
        Some((what, why)) if *what == o.target => why.clone(),
        Some((what, why)) => format!("{what}: {why}"),
        None => o.worst_case_end.map_or_else(String::new, |at| format!("ends by {}", clock.clock_time(at))),
    }
}

fn note_cell(o: &OperationView, ctx: &CellContext<'_>) -> Cell {
    let text = restored_version(o, ctx.view)
        .map_or_else(|| note_text(o, &ctx.clock), |version| format!("back to the spec of version {version}"));
    Cell::new(text, if is_held_up(o, ctx.view) { TextRole::Warning } else { TextRole::Dim })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_progress_of_a_migration_only_moves_forward() {
        let steps = [
            ("planned", 0, 0, 0),
            ("copying", 2, 0, 0),
            ("copying", 2, 100, 300),
            ("copying", 2, 300, 300),
            ("switchover", 3, 300, 300),
            ("switchover", 3, 301, 600),
            ("verifying", 4, 301, 301),
        ];
        let shown = steps.map(|(phase, done, bytes, bytes_total)| {
            percent_done(&OperationView {
                id: quorate_model::ids::OperationId(1),
                kind: OperationKindView::Migration,
                target: "db/0".to_owned(),
                to: None,
                parent: None,
                phase: phase.to_owned(),
                done,
                total: 5,
                bytes,
                bytes_total,
                rate: 0,
                eta_ms: None,
                worst_case_end: None,
                blocked: Vec::new(),
                result: None,
                outcome: None,
                by: String::new(),
                begun_at: quorate_model::units::WallMs(0),
                ended_at: None,
                cancellable: true,
                reason: String::new(),
                history: Vec::new(),
                fence: None,
            })
        });
        assert_eq!(shown, [0, 0, 33, 90, 90, 90, 95].map(Some));
    }
}
