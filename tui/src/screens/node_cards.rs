//! The nodes screen: cards with load and instances, and the links beside them. Falls back to a table for many nodes.

use quorate_paint::format;
use quorate_paint::graph;
use quorate_paint::graph::LoadKind;
use quorate_paint::surface::{split_bottom, split_left, split_top};
use quorate_paint::theme::TextRole;
use quorate_view::{ClusterView, NodeView, Severity};
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};

use crate::app::App;
use crate::canvas::{Canvas, ClickTarget};
use crate::rows::instances::is_quiet_helper;
use crate::rows::{CellContext, TableRow, level_role, nodes};
use crate::screens::draw_table_with_details;
use crate::table_model::TableId;
use crate::widgets::{board_cells, details, link_matrix, table};

const MIN_CARD_HEIGHT: u16 = 5;
const MAX_CARD_HEIGHT: u16 = 10;
const MIN_CARD_WIDTH: u16 = 60;
/// The extra rows for the card of a node that has a problem.
const TROUBLE_HEIGHT: u16 = 2;

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let Some(model) = app.tables.get(&TableId::Nodes) else { return };
    let ctx = &app.cell_context(view);
    let count = model.rows.len() as u16;
    if app.is_wide || count == 0 || count * MIN_CARD_HEIGHT >= area.height || area.width < MIN_CARD_WIDTH {
        return draw_table_with_details(
            canvas,
            area,
            app,
            ctx,
            TableId::Nodes,
            "[2] NODES",
            "no node is known",
        );
    }
    let beside = link_matrix::matrix_width(view).max(area.width / 3).min(area.width - MIN_CARD_WIDTH);
    let has_links = beside >= 40 && !app.has_one_host();
    let (cards, side) = split_left(area, area.width - if has_links { beside } else { 0 }, 1);
    let title = format!("[2] NODES, {}", graph::describe_span(&app.outlook));
    let mut rest = canvas.draw_rule(cards, &title, &table::describe_table(model, ctx), true);

    let listed =
        || model.rows.iter().filter_map(|row| if let TableRow::Node(node) = row { Some(node) } else { None });
    let troubled = listed().filter(|node| nodes::alert_level(node) > Severity::Ok).count() as u16;
    let extra = TROUBLE_HEIGHT.min((rest.height - count * MIN_CARD_HEIGHT) / troubled.max(1));
    let height = ((rest.height - troubled * extra) / count).min(MAX_CARD_HEIGHT);
    // The graphs of the only host have the room that a short explanation leaves.
    let height = if app.has_one_host() { height.max(rest.height * 2 / 3) } else { height };
    for (at, node) in listed().enumerate() {
        let level = nodes::alert_level(node);
        let (card, below) = split_top(rest, height + if level > Severity::Ok { extra } else { 0 });
        let signs = [
            (at == model.cursor, canvas.glyphs().cursor),
            (model.marked.contains(node.name.as_str()), canvas.glyphs().marked),
        ];
        let signs: String =
            signs.iter().filter(|(is_shown, _)| *is_shown).flat_map(|(_, sign)| [*sign, " "]).collect();
        let border = if level > Severity::Ok { level_role(level) } else { TextRole::Rule };
        let name = canvas.labels.fit_node(node.name.as_str(), usize::from(card.width / 2));
        let title = format!("{signs}{name}  {}", details::summarize_node(node, ctx));
        let inner = canvas.draw_box(
            card,
            &title,
            if at == model.cursor && level < Severity::Warning { TextRole::Accent } else { border },
        );
        draw_card(canvas, inner, app, node, ctx);
        canvas.on_click(card, ClickTarget::Row { table: TableId::Nodes, at, top: 0 });
        canvas.rows_built += 1;
        rest = below;
    }

    let (links, below) = split_top(side, (view.nodes.len() as u16 + 3).min(side.height / 2));
    let inner = canvas.draw_rule(links, "[7] LINKS, round trips in ms", "", false);
    let lines = link_matrix::matrix_lines(canvas, view, None, ctx.age_ms, (inner.width, inner.height));
    canvas.draw_lines(inner, &lines, 0);
    details::draw_reasons(canvas, if side.is_empty() { rest } else { below }, app);
}

fn draw_card(canvas: &mut Canvas<'_>, area: Rect, app: &App, node: &NodeView, ctx: &CellContext<'_>) {
    let trouble = details::describe_trouble(node, ctx);
    let (top, rest) = split_top(area, (trouble.len() as u16).min(TROUBLE_HEIGHT));
    for (row, (text, role)) in top.rows().zip(trouble) {
        canvas.draw_text(row, 0, &format::clean(&text), role);
    }
    let (bars, bottom) = split_bottom(rest, 1);
    let graphs =
        [LoadKind::Cpu, LoadKind::Memory, LoadKind::Network].map(|kind| app.graph_load(kind, &[node]));
    graph::draw_labelled(canvas, bars, &graphs);
    let listed = || {
        let instances = app.board.keys_on(&node.name).filter_map(|key| app.find_instance(key));
        instances.filter(|instance| !is_quiet_helper(instance, ctx.view))
    };
    // A few instances are all named, so their count must not include the helpers.
    let most = usize::from(area.width / 5);
    let count = if node.instances as usize <= most { listed().count() } else { node.instances as usize };
    let mut spans = vec![canvas.styled_span(format::count_noun(count, "instance"), TextRole::Dim)];
    for instance in listed().take(most) {
        let (text, role) = board_cells::instance_label(&instance.slot, " ", instance, ctx);
        if spans.iter().map(Span::width).sum::<usize>() + text.len() + 4 > usize::from(area.width) {
            spans.push(canvas.styled_span(format!(" {}", canvas.glyphs().cut), TextRole::Dim));
            break;
        }
        spans.push(canvas.styled_span(format!("  {text}"), role));
    }
    canvas.draw_line(bottom, 0, &Line::from(spans));
}
