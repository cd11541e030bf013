//! The links screen: the sides, the detector's verdicts, a matrix for each segment if there is room, and a table of all
//! directed pairs.

use std::collections::BTreeSet;

use quorate_model::ids::NodeId;
use quorate_paint::format;
use quorate_paint::surface::split_top;
use quorate_paint::theme::TextRole;
use quorate_view::{ClusterView, LinkVerdictKind, LinkVerdictView};
use ratatui::layout::Rect;
use ratatui::text::Line;

use super::draw_table_pane;
use crate::app::App;
use crate::canvas::Canvas;
use crate::table_model::TableId;
use crate::widgets::link_matrix;

/// The minimum height of the table of pairs.
const MIN_TABLE_ROWS: u16 = 7;

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let age = app.view_age_ms();
    let mut rest = area;
    let sides = link_matrix::side_lines(canvas, view, age, area.width);
    rest = draw_section(canvas, rest, "SIDES", &sides);
    let verdicts = verdict_lines(canvas, view, age, usize::from(area.width));
    rest = draw_section(canvas, rest, "NETWORK", &verdicts);
    for segment in &view.links.segments {
        let tall =
            u16::try_from(link_matrix::list_probed(view).count()).unwrap_or(u16::MAX).saturating_add(2);
        if tall + MIN_TABLE_ROWS > rest.height {
            break;
        }
        let lines = link_matrix::matrix_lines(canvas, view, Some(segment), age, (rest.width, tall - 1));
        rest = draw_section(
            canvas,
            rest,
            &format!("SEGMENT {segment}: round trips in ms{}", foresee_failure(view, segment)),
            &lines,
        );
    }
    let arbiters = arbiter_lines(canvas, view, age);
    if !arbiters.is_empty() {
        rest = draw_section(canvas, rest, "ARBITERS: other hosts that should answer", &arbiters);
    }
    let left_out = match view.links.left_out {
        0 => String::new(),
        n => format!(", {n} that work are left out"),
    };
    let title = format!("[7] LINKS: what is down first{left_out}");
    draw_table_pane(
        canvas,
        rest,
        app,
        &app.cell_context(view),
        TableId::Links,
        &title,
        "no link is known yet",
    );
}

/// Draws a titled section, shortened if necessary to leave the table its rows. Returns the remaining area.
fn draw_section(canvas: &mut Canvas<'_>, area: Rect, title: &str, lines: &[Line<'_>]) -> Rect {
    let height = (lines.len() as u16).saturating_add(1).min(area.height.saturating_sub(MIN_TABLE_ROWS));
    if height < 2 {
        return area;
    }
    let (here, rest) = split_top(area, height);
    let inner = canvas.draw_rule(here, title, "", false);
    canvas.draw_lines(inner, lines, 0);
    rest
}

fn verdict_lines(canvas: &Canvas<'_>, view: &ClusterView, age_ms: u64, width: usize) -> Vec<Line<'static>> {
    let mut out = Vec::new();
    for problem in view.list_path_problems() {
        let text = format::fit_width(&format!(" {}", problem.cause), width, canvas.glyphs().cut);
        out.push(Line::from(canvas.styled_span(text, TextRole::Warning)));
    }
    if view.links.verdicts.is_empty() && out.is_empty() {
        out.push(Line::from(canvas.styled_span(" nothing is wrong between the nodes", TextRole::Dim)));
    }
    for verdict in &view.links.verdicts {
        let text = format::fit_width(
            &format!(" {}", describe_verdict(verdict, view, age_ms)),
            width,
            canvas.glyphs().cut,
        );
        out.push(Line::from(canvas.styled_span(text, TextRole::Warning)));
        for evidence in &verdict.evidence {
            for part in
                format::wrap_text(&format::clean(evidence), width.saturating_sub(4)).into_iter().take(2)
            {
                out.push(Line::from(canvas.styled_span(format!("   {part}"), TextRole::Base)));
            }
        }
    }
    out
}

/// Describes a verdict with its sides, its age and the nodes that support it.
pub(crate) fn describe_verdict(verdict: &LinkVerdictView, view: &ClusterView, age_ms: u64) -> String {
    if verdict.kind.is_about_one_node()
        && let Some([node]) = verdict.sides.last().map(Vec::as_slice)
    {
        let state = if verdict.kind == LinkVerdictKind::NodeDown { "down" } else { "suspect" };
        // Use the same age as the node's own row.
        let since = view.nodes.get(node).and_then(|node| node.heard_ms).unwrap_or(verdict.since_ms);
        let witnesses = match verdict.accusers.as_slice() {
            [] => String::new(),
            [one] => format!(" (says {one})"),
            all => format!(" ({} agree)", format::name_some(all)),
        };
        return format!("{node} is {state} for {}{witnesses}", format::time_span(since + age_ms));
    }
    let list = |nodes: &[NodeId]| nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(" ");
    let sides: Vec<String> = verdict.sides.iter().map(|side| list(side)).collect();
    let segment = verdict.segment.as_ref().map_or_else(String::new, |name| format!(" on {name}"));
    let since = format::time_span(verdict.since_ms.saturating_add(age_ms));
    let kind = verdict.kind.as_str().replace('_', " ").to_uppercase();
    let accusers = match verdict.accusers.len() {
        0 => String::new(),
        _ => format!(" (seen by {})", format::name_some(&verdict.accusers)),
    };
    format!("{kind}{segment} for {since}: {}{accusers}", sides.join(" against "))
}

fn arbiter_lines(canvas: &Canvas<'_>, view: &ClusterView, age_ms: u64) -> Vec<Line<'static>> {
    let row = |arbiter: &quorate_view::ArbiterRow| {
        let doubt = if arbiter.observed { "" } else { "?" };
        let word = if arbiter.ok { "answers" } else { "SILENT" };
        let age = match arbiter.age_ms + age_ms {
            ms if ms < format::FRESH_MS => String::new(),
            ms => format!(" (reported {})", format::time_ago(ms)),
        };
        let role = match (arbiter.ok, arbiter.observed) {
            (false, _) => TextRole::Critical,
            (true, true) => TextRole::Ok,
            (true, false) => TextRole::Inferred,
        };
        Line::from(
            canvas.styled_span(format!(" {} from {}: {word}{doubt}{age}", arbiter.name, arbiter.from), role),
        )
    };
    view.links.arbiters.iter().map(row).collect()
}

/// Describes which connections would be lost if this segment failed, based on the links that work now.
fn foresee_failure(view: &ClusterView, segment: &str) -> String {
    let pairs = |is_on_it: bool| -> BTreeSet<(&NodeId, &NodeId)> {
        view.links
            .rows
            .iter()
            .filter(|row| row.ok && (row.segment == segment) == is_on_it)
            .map(|row| (&row.from, &row.to))
            .collect()
    };
    let here = pairs(true);
    let elsewhere = pairs(false);
    let cut: Vec<String> = here.difference(&elsewhere).map(|(from, to)| format!("{from} to {to}")).collect();
    match cut.len() {
        _ if here.is_empty() || view.links.left_out > 0 => String::new(),
        0 => "; if it failed, all nodes would still be connected".to_owned(),
        _ if elsewhere.is_empty() => "; if it failed, every node would be alone".to_owned(),
        _ => format!("; if it failed, no link would be left from {}", format::name_some(&cut)),
    }
}
