//! The Raft screen, as seen by the attached node: voters, leader and log progress.

use quorate_paint::format;
use quorate_paint::surface::{indent_area, split_top};
use quorate_paint::theme::TextRole;
use quorate_view::ClusterView;
use ratatui::layout::Rect;

use crate::app::App;
use crate::canvas::Canvas;
use crate::rows::nodes;

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let ctx = app.cell_context(view);
    let quorum_status = &view.standing;
    let log = &app.outlook.log;
    let inner = indent_area(canvas.draw_rule(area, &format!("[9] RAFT as {} sees it", view.me), "", true), 2);
    canvas.draw_text(
        inner,
        0,
        &format!(
            "term {}, recovery epoch {}; {}",
            quorum_status.term,
            view.cluster.epoch,
            quorum_status.sentence.split(';').next().unwrap_or_default()
        ),
        TextRole::Base,
    );
    let progress = match log.last {
        0 => format!("applied up to entry {}", view.revision),
        last => format!(
            "log up to entry {last}, committed {}, applied {}, in the snapshot {}",
            log.committed, log.applied, log.snapshot
        ),
    };
    canvas.draw_text(inner, 1, &progress, TextRole::Base);

    let backups = || view.cluster.backups.iter();
    let trouble = backups().find_map(|(node, it)| {
        Some((format!("backup of {node} {}", it.describe_trouble(view.at)?), TextRole::Warning))
    });
    let newest = backups().filter_map(|(_, it)| Some(it.newest.as_ref()?.at)).max();
    let newest =
        newest.map(|at| (format!("newest verified backup of {}", app.clock.date_time(at)), TextRole::Base));
    if let Some((text, role)) = trouble.or(newest) {
        canvas.draw_text(inner, 2, &format::clean(&text), role);
    }
    let names = app.names.nodes.width_within(usize::from(area.width / 4)).max(4);
    let line = |[node, state, role, id, weight, behind]: [&str; 6]| {
        format!("{node:names$}  {state:11}{role:17}{id:>4}{weight:>8}  {behind}")
    };
    let behind = if log.lag.is_empty() { "BEHIND (the leader knows)" } else { "ENTRIES BEHIND" };
    canvas.draw_text(inner, 3, &line(["NODE", "STATE", "ROLE", "ID", "WEIGHT", behind]), TextRole::Dim);
    let mut members: Vec<_> = view.nodes.values().filter(|node| !node.agent).collect();
    members.sort_by_key(|node| (!node.leader, !node.voter));
    for (row, node) in split_top(inner, 4).1.rows().zip(members.into_iter().skip(app.location.scroll)) {
        let state = nodes::state_cell(node, &ctx);
        let role = nodes::raft_cell(node, &ctx);
        let behind = log.lag.get(&node.name).map_or_else(|| "-".to_owned(), u64::to_string);
        let text = line([
            canvas.labels.fit_node(node.name.as_str(), names).as_str(),
            &state.text,
            &role.text,
            &node.raft_id.0.to_string(),
            &node.weight.to_string(),
            &behind,
        ]);
        canvas.draw_text(row, 0, &text, if state.role == TextRole::Ok { role.role } else { state.role });
    }
}
