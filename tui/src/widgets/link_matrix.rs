//! Compact drawings of connectivity: the sides of a partition, and a matrix of nodes. Information that is not current
//! or not observed by this node is dim and has a question mark.

use quorate_model::ids::NodeId;
use quorate_paint::format;
use quorate_paint::theme::TextRole;
use quorate_view::{ClusterView, LinkRow, SideView};
use ratatui::text::{Line, Span};
use unicode_width::UnicodeWidthStr;

use crate::canvas::Canvas;
use crate::rows::links::{format_rtt, is_current};
use crate::split::side_has_quorum;

/// Wide enough for `down 0:59?`.
const CELL: usize = 11;
/// Wide enough for `down?`.
const MIN_CELL: usize = 6;
/// The most nodes in a matrix; the table of links covers the rest.
const MAX_NODES: usize = 40;

/// Renders a heading, and a line for each side with its voters, quorum and leader.
pub(crate) fn side_lines(
    canvas: &Canvas<'_>,
    view: &ClusterView,
    age_ms: u64,
    width: u16,
) -> Vec<Line<'static>> {
    let names = |side: &SideView| {
        let names: Vec<&str> = side.nodes.iter().map(NodeId::as_str).collect();
        names.join(" ")
    };
    let list = &view.links.sides;
    let wide = list.iter().map(|side| names(side).width()).max().unwrap_or_default().clamp(5, 40);
    let heading = format!(" SIDE  {:wide$}  VOTERS  QUORUM  LEADER", "NODES");
    let mut out = vec![Line::from(canvas.styled_span(heading, TextRole::Dim))];
    for side in list {
        let has_quorum = side_has_quorum(side);
        let me = if side.mine { " me" } else { "" };
        let doubt = if side.observed { "" } else { "?" };
        let mut nodes = names(side);
        if nodes.width() > wide {
            nodes = canvas.labels.fit_node_list(&nodes, wide);
        }
        let quorum = if has_quorum { format!("YES{doubt}") } else { "no".to_owned() };
        let leader = match &side.leader {
            // Never show the role alone: a leader without a quorum decides nothing.
            Some(leader) if !has_quorum => format!("none (was {leader})"),
            Some(leader) => format!("{leader}{doubt}"),
            None => "none".to_owned(),
        };
        let heard = side.heard_ms.map(|ms| ms + age_ms).filter(|ms| !side.mine && *ms >= format::FRESH_MS);
        let heard = heard.map_or_else(String::new, |ms| format!(", heard {} ago", format::time_ago(ms)));
        let term = side.term.filter(|_| has_quorum && side.leader.is_some());
        let term = term.map_or_else(String::new, |term| format!(", term {term}"));
        // The fixed columns (side, voters and quorum) and the gaps take 23 cells.
        let room = usize::from(width).saturating_sub(wide + 23);
        let leader = canvas.labels.fit_text(&leader, room.saturating_sub(3));
        let leader = format::fit_width(&format!("{leader}{heard}{term}"), room, canvas.glyphs().cut);
        let base = if side.observed { TextRole::Base } else { TextRole::Inferred };
        let (mark, role) = if has_quorum {
            (canvas.glyphs().ok, if side.observed { TextRole::Ok } else { TextRole::Inferred })
        } else {
            (canvas.glyphs().critical, TextRole::Critical)
        };
        out.push(Line::from(vec![
            canvas.styled_span(format!(" {:<5} ", format!("{}{me}", side.name)), TextRole::Title),
            canvas.styled_span(
                format!("{nodes:wide$}  {:>6}  ", format!("{}/{}", side.voters, side.voters_total)),
                base,
            ),
            canvas.styled_span(format!("{:<6}  ", format!("{mark} {quorum}")), role),
            canvas.styled_span(leader, base),
        ]));
    }
    out
}

/// Returns the nodes in the matrix. Agents are excluded, because they send no probes.
pub(crate) fn list_probed(view: &ClusterView) -> impl Iterator<Item = &NodeId> {
    view.nodes.iter().filter(|(_, node)| !node.agent).map(|(name, _)| name)
}

/// The columns that a matrix of all nodes takes.
pub(crate) fn matrix_width(view: &ClusterView) -> u16 {
    u16::try_from(name_width(view) + 4 + CELL * list_probed(view).count().min(MAX_NODES)).unwrap_or(u16::MAX)
}

fn name_width(view: &ClusterView) -> usize {
    list_probed(view).map(|name| name.as_str().width() + 3).max().unwrap_or_default().clamp(8, 16)
}

/// Renders the link matrix for one segment, or for all segments combined. Nodes that do not fit are omitted.
pub(crate) fn matrix_lines(
    canvas: &Canvas<'_>,
    view: &ClusterView,
    segment: Option<&str>,
    age_ms: u64,
    (width, height): (u16, u16),
) -> Vec<Line<'static>> {
    let names: Vec<&NodeId> = list_probed(view).take(MAX_NODES).collect();
    let lead = name_width(view);
    let room = usize::from(width).saturating_sub(lead + 2);
    // Narrow the cells before omitting a node.
    let cell = (room / names.len().max(1)).clamp(MIN_CELL, CELL);
    let room = room / cell;
    let shown = names.len().min(room);
    let mut heading = vec![canvas.styled_span(format!(" {:lead$} ", "from to"), TextRole::Dim)];
    for to in &names[..shown] {
        heading.push(canvas.styled_span(
            format!("{:cell$}", canvas.labels.fit_node(to.as_str(), cell - 1)),
            TextRole::Title,
        ));
    }
    if shown < names.len() {
        heading.push(canvas.styled_span(format!("+{}", names.len() - shown), TextRole::Dim));
    }
    let mut out = vec![Line::from(heading)];
    for from in names.iter().take(usize::from(height).saturating_sub(1)) {
        let me = if **from == view.me { " me" } else { "" };
        let name = canvas.labels.fit_node(from.as_str(), lead - " me".len()) + me;
        let mut spans = vec![canvas.styled_span(format!(" {name:lead$} "), TextRole::Title)];
        let rows: Vec<&LinkRow> = view
            .links
            .rows
            .iter()
            .filter(|row| row.from == **from && segment.is_none_or(|name| row.segment == name))
            .collect();
        let own_links = view.links.rows.iter().filter(|row| row.observed && row.to == **from);
        let is_unreached = own_links.map(|row| row.ok).max() == Some(false);
        spans.extend(
            names[..shown]
                .iter()
                .map(|to| matrix_cell(canvas, is_unreached, &rows, age_ms, (from, to), cell)),
        );
        out.push(Line::from(spans));
    }
    out
}

fn matrix_cell(
    canvas: &Canvas<'_>,
    is_unreached: bool,
    rows: &[&LinkRow],
    age_ms: u64,
    (from, to): (&NodeId, &NodeId),
    cell: usize,
) -> Span<'static> {
    let of = |row: &&LinkRow| row.to == *to;
    let ways: Vec<&LinkRow> = rows.iter().copied().filter(of).collect();
    let good = ways.iter().filter(|row| row.ok).count();
    let has_news = ways.iter().any(|row| is_current(row));
    let seen = has_news && !is_unreached;
    let doubt = if seen { "" } else { "?" };
    let (text, role) = if from == to {
        (".".to_owned(), TextRole::Dim)
    } else if ways.is_empty() {
        ("?".to_owned(), TextRole::Inferred)
    } else if is_unreached && !has_news {
        // The last report of a silent node says nothing about its links now.
        ("-".to_owned(), TextRole::Inferred)
    } else if good == 0 {
        let since = ways.iter().filter_map(|row| row.down_ms).min();
        let since = since.map_or_else(String::new, |ms| format!(" {}", format::time_span(ms + age_ms)));
        (format!("down{since}{doubt}"), TextRole::Critical)
    } else if good < ways.len() {
        (format!("{good} of {}{doubt}", ways.len()), TextRole::Warning)
    } else {
        let best = ways
            .iter()
            .filter_map(|row| row.rtt_ms)
            .min()
            .map_or_else(String::new, |ms| format!(" {}", format_rtt(ms)));
        (format!("ok{best}{doubt}"), if seen { TextRole::Ok } else { TextRole::Inferred })
    };
    let text = if text.len() < cell {
        text
    } else {
        format!("{}{doubt}", text.split(' ').next().filter(|word| word.len() > 1).unwrap_or("some"))
    };
    canvas.styled_span(format!("{:cell$}", format::fit_width(&text, cell - 1, canvas.glyphs().cut)), role)
}
