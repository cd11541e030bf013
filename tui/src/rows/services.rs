//! The columns of services.

use std::cmp::Reverse;

use quorate_model::spec::Priority;
use quorate_paint::format;
use quorate_paint::theme::TextRole;
use quorate_status::TroubleCause;
use quorate_view::{ServiceView, Severity, VerdictWord};

use crate::folds::{FoldReason, GroupEntry, ServiceFold};
use crate::rows::cells::{
    Cell, CellContext, Column, STALE_DATA_MS, ascending_key, descending_key, level_cell, number_column,
    text_column, text_key,
};

pub(crate) const COLUMNS: &[Column<ServiceView>] = &[
    text_column("STATE", 11, 0, state_cell, |s| descending_key(alert_level(s) as u64)),
    text_column(
        "SERVICE",
        12,
        0,
        |s, _| Cell::new(s.name.to_string(), TextRole::Title),
        |s| text_key(&s.name),
    ),
    text_column("PRIORITY", 8, 0, |s, _| priority_cell(s.priority), |s| descending_key(s.priority as u64)),
    number_column("INSTANCES", 9, 0, instances_cell, |s| descending_key(u64::from(s.replicas.wanted))),
    text_column("EXCLUSIVE", 9, 5, exclusive_cell, |s| ascending_key(u64::from(!s.exclusive))),
    text_column("EXECUTOR", 8, 6, |s, _| Cell::plain(s.executor.to_string()), |s| text_key(s.executor)),
    text_column("GROUP", 8, 7, |s, _| Cell::plain(group_text(s)), |s| text_key(group_text(s))),
    number_column("VER", 4, 4, |s, _| Cell::plain(s.version.to_string()), |s| descending_key(s.version.0)),
    text_column("NODES", 12, 1, |s, _| Cell::plain(nodes_text(s)), |s| text_key(nodes_text(s))),
    text_column("WHY", 0, 0, why_cell, |s| text_key(&s.verdict.sentence)),
];

pub(crate) fn alert_level(s: &ServiceView) -> Severity {
    s.verdict.level
}

/// Without a quorum every service is unknown, which is no trouble of the helper's own.
pub(crate) fn is_quiet_helper(s: &ServiceView) -> bool {
    s.is_helper() && (alert_level(s) < Severity::Warning || s.verdict.word == VerdictWord::Unknown)
}

/// Sorts by severity, then by priority. Planned work does not reorder rows.
pub(crate) fn default_order(s: &ServiceView) -> Reverse<(Severity, Priority)> {
    Reverse((alert_level(s).max(Severity::Notice), s.priority))
}

pub(crate) fn priority_cell(priority: Priority) -> Cell {
    Cell::new(priority.to_string(), TextRole::for_priority(priority))
}

/// True if the service's state is unknown only for lack of a quorum: all its instances are healthy on the viewing node.
pub(crate) fn is_seen_running(s: &ServiceView, ctx: &CellContext<'_>) -> bool {
    s.verdict.word == VerdictWord::Unknown
        && ctx.age_ms < STALE_DATA_MS
        && s.nodes == std::slice::from_ref(&ctx.view.me)
        && s.replicas.healthy >= s.replicas.wanted.max(1)
}

pub(crate) fn state_cell(s: &ServiceView, ctx: &CellContext<'_>) -> Cell {
    if is_seen_running(s, ctx) {
        return level_cell("running", alert_level(s), true, ctx);
    }
    level_cell(s.verdict.word.as_str(), alert_level(s), ctx.certain, ctx)
}

fn instances_cell(s: &ServiceView, _: &CellContext<'_>) -> Cell {
    let r = s.replicas;
    let role = if r.healthy >= r.wanted { TextRole::Base } else { TextRole::Warning };
    Cell::new(format!("{}/{}", r.healthy, r.wanted), role)
}

fn group_text(s: &ServiceView) -> String {
    s.group.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string)
}

fn exclusive_cell(s: &ServiceView, _: &CellContext<'_>) -> Cell {
    if s.exclusive { Cell::plain("yes") } else { Cell::new("-", TextRole::Dim) }
}

pub(crate) fn nodes_text(s: &ServiceView) -> String {
    let names: Vec<&str> = s.nodes.iter().map(|node| node.as_str()).collect();
    if names.is_empty() { "-".to_owned() } else { names.join(" ") }
}

fn why_cell(s: &ServiceView, _: &CellContext<'_>) -> Cell {
    // For a healthy service, the other columns already say everything.
    if alert_level(s) == Severity::Ok && s.verdict.word == VerdictWord::Healthy {
        let node = s.primary.as_ref().and_then(|primary| primary.node.as_ref());
        return Cell::new(node.map(|node| format!("primary on {node}")).unwrap_or_default(), TextRole::Dim);
    }
    Cell::new(
        &*s.verdict.sentence,
        if alert_level(s) > Severity::Notice { TextRole::Base } else { TextRole::Dim },
    )
}

/// Returns the cell of a row that stands for several services.
pub(crate) fn fold_cell(fold: &ServiceFold, column: usize, ctx: &CellContext<'_>) -> Cell {
    let trouble = match &fold.reason {
        FoldReason::Group(group) => return group_cell(fold, group, column, ctx),
        FoldReason::Trouble { trouble, .. } => trouble,
    };
    match COLUMNS[column].header.title {
        "STATE" if trouble.cause == TroubleCause::NoQuorum => {
            level_cell("unknown", trouble.level, false, ctx)
        }
        "STATE" => {
            level_cell(if trouble.down > 0 { "down" } else { "degraded" }, trouble.level, ctx.certain, ctx)
        }
        "SERVICE" => Cell::new(
            format!("{}{}", fold.sign(ctx.glyphs), format::count_noun(fold.services.len(), "service")),
            TextRole::Accent,
        ),
        "PRIORITY" => priority_cell(fold.highest_priority()),
        "INSTANCES" => Cell::new(format!("{}/{}", fold.healthy, fold.wanted), TextRole::Warning),
        "WHY" => Cell::plain(trouble.sentence().richest()),
        _ => Cell::plain(""),
    }
}

fn group_cell(fold: &ServiceFold, group: &GroupEntry, column: usize, ctx: &CellContext<'_>) -> Cell {
    let title = COLUMNS[column].header.title;
    if let Some(clone) = ctx.view.find_clone(group.name.as_str()).filter(|_| title == "WHY") {
        return Cell::plain(clone.summarize(ctx.view.at));
    }
    match (title, &group.owner) {
        ("STATE", _) => state_cell(&group.telling, ctx),
        ("SERVICE", _) => Cell::new(group.name.to_string(), TextRole::Accent),
        ("PRIORITY", _) => priority_cell(fold.highest_priority()),
        ("INSTANCES", _) => {
            let role = if fold.healthy < fold.wanted { TextRole::Warning } else { TextRole::Base };
            Cell::new(format!("{}/{}", fold.healthy, fold.wanted), role)
        }
        ("NODES", Some(owner)) => Cell::plain(nodes_text(owner)),
        ("WHY", Some(owner)) if alert_level(owner) > Severity::Ok => why_cell(owner, ctx),
        ("WHY", owner) => {
            let kind = if owner.is_some() { "stack" } else { "group" };
            Cell::new(
                format!("{kind} of {}", format::count_noun(fold.services.len(), "service")),
                TextRole::Dim,
            )
        }
        _ => Cell::plain(""),
    }
}

/// Returns a priority in at most four letters, for narrow places. Capitals mark the high ones without colour.
pub(crate) fn short_priority(priority: Priority) -> &'static str {
    match priority {
        Priority::Critical => "CRIT",
        Priority::High => "HIGH",
        Priority::Normal => "norm",
        Priority::Low => "low",
    }
}
