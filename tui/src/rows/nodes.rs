//! The columns of nodes.

use quorate_formats::verdicts::is_of_sound_node;
use quorate_paint::format;
use quorate_paint::graph::share_role;
use quorate_paint::theme::{Glyphs, TextRole};
use quorate_view::{NodeState, NodeView, Severity};

use crate::rows::cells::{
    Cell, CellContext, Column, SortKey, ascending_key, descending_key, level_cell, number_column,
    text_column, text_key,
};

pub(crate) const COLUMNS: &[Column<NodeView>] = &[
    text_column("STATE", 10, 0, condition_cell, |n| descending_key(alert_level(n) as u64)),
    text_column("NODE", 6, 0, name_cell, |n| text_key(&n.name)),
    text_column("RAFT", 7, 1, raft_cell, |n| descending_key(u64::from(n.leader) * 2 + u64::from(n.voter))),
    number_column("LAST SEEN", 9, 4, heard_cell, |n| descending_key(n.heard_ms.unwrap_or(u64::MAX))),
    number_column("LEASE", 6, 6, lease_cell, |n| ascending_key(n.lease_left_ms)),
    number_column(
        "INSTANCES",
        9,
        2,
        |n, _| Cell::plain(n.instances.to_string()),
        |n| descending_key(u64::from(n.instances)),
    ),
    text_column(
        "CPU",
        12,
        3,
        |n, ctx| share_cell(n, cpu_percent(n), ctx),
        |n| descending_key(cpu_percent(n)),
    ),
    text_column(
        "MEMORY",
        12,
        3,
        |n, ctx| share_cell(n, memory_percent(n), ctx),
        |n| descending_key(memory_percent(n)),
    ),
    text_column(
        "RESERVED",
        18,
        7,
        |n, _| Cell::plain(format_reserved(n)),
        |n| descending_key(n.resources.reserved.memory.0),
    ),
    number_column("DISK", 5, 8, disk_cell, |n| descending_key(disk_percent(n))),
    number_column("LOAD", 5, 9, load_cell, |n| descending_key(u64::from(n.resources.usage.load_centi))),
    text_column("SCHEDULABLE", 11, 5, schedulable_cell, |n| ascending_key(u64::from(n.schedulable))),
    text_column("WHY", 0, 0, why_cell, |n| text_key(&n.why.verdict)),
];

pub(crate) fn state_name(n: &NodeView) -> &'static str {
    if let Some(shutdown) = n.shutdown.filter(|_| n.state != NodeState::Suspect) {
        return shutdown.name();
    }
    match n.state {
        NodeState::Alive if n.isolated => "isolated",
        NodeState::Alive if n.witness => "witness",
        NodeState::Alive if n.drained => "drained",
        NodeState::Alive if !n.schedulable => "cordoned",
        NodeState::Alive => "alive",
        NodeState::Suspect => "suspect",
        NodeState::Lost => "lost",
        NodeState::Fenced => "dead",
    }
}

/// Names a node's state, or the problem with its disk if the node is otherwise well.
pub(crate) fn condition_name(n: &NodeView) -> &'static str {
    match &n.disk {
        Some(trouble) if n.state == NodeState::Alive && !n.isolated => {
            quorate_view::name_disk_trouble(trouble)
        }
        _ => state_name(n),
    }
}

pub(crate) fn alert_level(n: &NodeView) -> Severity {
    let of_state = match n.state {
        NodeState::Alive | NodeState::Lost if n.shutdown.is_some() => Severity::Notice,
        NodeState::Alive if n.isolated => Severity::Critical,
        NodeState::Alive if n.schedulable || n.witness => Severity::Ok,
        NodeState::Alive => Severity::Notice,
        NodeState::Suspect => Severity::Warning,
        NodeState::Lost | NodeState::Fenced => Severity::Critical,
    };
    n.disk.as_ref().map_or(of_state, |trouble| of_state.max(quorate_view::disk_severity(trouble)))
}

/// Worst first.
pub(crate) fn default_order(n: &NodeView) -> (SortKey, SortKey) {
    (descending_key(alert_level(n).max(Severity::Notice) as u64), text_key(&n.name))
}

pub(crate) fn state_cell(n: &NodeView, ctx: &CellContext<'_>) -> Cell {
    // Lost and fenced are committed to the log, so they are certain even without a recent report.
    let certain = n.observed || matches!(n.state, NodeState::Lost | NodeState::Fenced);
    level_cell(state_name(n), alert_level(n), certain, ctx)
}

/// Like [`state_cell`], but points to the disk if that is the node's only problem. The full name does not fit.
fn condition_cell(n: &NodeView, ctx: &CellContext<'_>) -> Cell {
    if condition_name(n) == state_name(n) {
        return state_cell(n, ctx);
    }
    level_cell("disk", alert_level(n), n.observed, ctx)
}

fn name_cell(n: &NodeView, ctx: &CellContext<'_>) -> Cell {
    let me = if n.name == ctx.view.me { " me" } else { "" };
    Cell::new(format!("{}{me}", n.name), TextRole::Title)
}

/// Shows a node's Raft role. A leader without a recent quorum acknowledgement is marked as doubtful.
pub(crate) fn raft_cell(n: &NodeView, ctx: &CellContext<'_>) -> Cell {
    if n.leader {
        return match n.quorum_ack_age_ms.map(|ms| ms + ctx.age_ms) {
            Some(ms) if n.observed && ctx.view.standing.quorum && ms < format::FRESH_MS => {
                Cell::new("leader", TextRole::Accent)
            }
            Some(ms) if ms < format::FRESH_MS => Cell::new("leader?", TextRole::Inferred),
            Some(ms) => Cell::new(format!("leader? ack {}", format::time_span(ms)), TextRole::Inferred),
            None => Cell::new("leader? no ack", TextRole::Inferred),
        };
    }
    let word = match (n.voter, n.witness) {
        (true, true) => "witness",
        (true, false) => "voter",
        (false, true) => "witness, new",
        (false, false) if n.cell => "cell",
        (false, false) if n.agent => "agent",
        (false, false) => "learner",
    };
    Cell::plain(word)
}

fn heard_cell(n: &NodeView, ctx: &CellContext<'_>) -> Cell {
    match n.heard_ms.map(|ms| ms + ctx.age_ms) {
        None => Cell::new("never", TextRole::Warning),
        Some(ms) if ms < format::FRESH_MS => Cell::new("now", TextRole::Dim),
        Some(ms) => Cell::new(format::time_span(ms), TextRole::Warning),
    }
}

fn lease_cell(n: &NodeView, ctx: &CellContext<'_>) -> Cell {
    match n.lease_left_ms.saturating_sub(ctx.age_ms) {
        0 => Cell::new("none", TextRole::Warning),
        _ if n.state == NodeState::Alive => Cell::new("held", TextRole::Dim),
        ms => Cell::new(format::time_left(ms), TextRole::Warning),
    }
}

pub(crate) fn cpu_percent(n: &NodeView) -> u64 {
    let u = &n.resources.usage;
    format::percent_of(u64::from(u.cpu_used.0), u64::from(u.cpu_total.0))
}

pub(crate) fn memory_percent(n: &NodeView) -> u64 {
    format::percent_of(n.resources.usage.memory_used.0, n.resources.usage.memory_total.0)
}

pub(crate) fn disk_percent(n: &NodeView) -> u64 {
    match quorate_view::find_tightest_disk(&n.file_systems) {
        Some(disk) => disk.used_percent.into(),
        None => format::percent_of(n.resources.usage.disk_used.0, n.resources.usage.disk_total.0),
    }
}

/// A bar with its percentage.
pub(crate) fn format_gauge(share: u64, width: usize, glyphs: Glyphs) -> String {
    let filled = (share.min(100) as usize * width + 50) / 100;
    format!("{}{} {share:>3}%", glyphs.full.repeat(filled), glyphs.empty.repeat(width - filled))
}

fn share_cell(n: &NodeView, share: u64, ctx: &CellContext<'_>) -> Cell {
    match n.state {
        NodeState::Alive | NodeState::Suspect => {
            Cell::new(format_gauge(share, 7, ctx.glyphs), share_role(share))
        }
        // The last usage of a lost node is stale.
        NodeState::Lost | NodeState::Fenced => Cell::new("-", TextRole::Dim),
    }
}

pub(crate) fn format_reserved(n: &NodeView) -> String {
    let r = n.resources.reserved;
    let c = n.resources.capacity;
    let cpu = format!("{}/{}c", format::cpu_cores(r.cpu), format::cpu_cores(c.cpu));
    format!("{cpu} {}/{}", format::memory_size(r.memory), format::memory_size(c.memory))
}

fn disk_cell(n: &NodeView, _: &CellContext<'_>) -> Cell {
    let share = disk_percent(n);
    Cell::new(format!("{share}%"), share_role(share))
}

fn load_cell(n: &NodeView, _: &CellContext<'_>) -> Cell {
    Cell::plain(format!("{:.1}", f64::from(n.resources.usage.load_centi) / 100.0))
}

pub(crate) fn schedulable_cell(n: &NodeView, ctx: &CellContext<'_>) -> Cell {
    match (n.schedulable, n.drained) {
        // An isolated node starts nothing. Without a certain view, another node's status is only a guess.
        _ if n.isolated => Cell::new("no", TextRole::Warning),
        (true, _) if !ctx.certain => Cell::new("yes?", TextRole::Inferred),
        (true, _) => Cell::new("yes", TextRole::Dim),
        (false, true) => Cell::new("drained", TextRole::Notice),
        (false, false) if n.state == NodeState::Alive && n.shutdown.is_none() => {
            Cell::new("cordoned", TextRole::Notice)
        }
        (false, false) => Cell::new("no", TextRole::Dim),
    }
}

fn why_cell(n: &NodeView, _: &CellContext<'_>) -> Cell {
    // For a healthy node, the other columns already say everything.
    if is_of_sound_node(&n.why.verdict) {
        return Cell::new("", TextRole::Dim);
    }
    Cell::new(&*n.why.verdict, if alert_level(n) > Severity::Notice { TextRole::Base } else { TextRole::Dim })
}
