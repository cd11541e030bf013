//! The screen of a place: its table, and below it the selected row in full with its actions. For a configuration,
//! its content takes the place of the row.

use quorate_paint::format;
use quorate_paint::surface::{indent_area, split_top};
use quorate_paint::theme::TextRole;
use quorate_view::ClusterView;
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::actions::configs::find_edit;
use crate::app::App;
use crate::canvas::Canvas;
use crate::commands::UiCommand;
use crate::places::Place;
use crate::places::from_view::find_builder;
use crate::rows::TableRow;
use crate::screens::draw_table_pane;
use crate::table_model::TableId;

const LABEL_WIDTH: usize = 14;

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView, place: Place) {
    let entry = place.entry();
    let id = TableId::Place(place);
    let Some(table) = app.tables.get(&id) else { return };
    let empty = match &table.fetched {
        _ if find_builder(place).is_some() => entry.empty.to_owned(),
        _ if app.past.is_some() => "This list is not recorded; it exists only in the present.".to_owned(),
        None => app
            .explain_detached()
            .map_or_else(|| "Loading".to_owned(), |why| format!("Not available: {why}.")),
        Some(Err(why)) => format::clean(&format!("Cannot be listed: {why}")),
        Some(Ok(_)) => entry.empty.to_owned(),
    };
    let row = table.current_row().filter(|_| !app.is_wide && area.height >= 12);
    let wanted = (entry.columns.len() as u16 + 2).min(area.height / 2);
    let height = row.map_or(area.height, |_| (app.count_rows(id) + 3).min(area.height - wanted));
    let (top, below) = split_top(area, height);
    let cut = if table.is_cut { format!(", only the first {}", table.total_rows) } else { String::new() };
    let title = format!("{}{cut}", entry.names[0].to_uppercase());
    draw_table_pane(canvas, top, app, &app.cell_context(view), id, &title, &empty);

    let Some(TableRow::Place(row)) = row else { return };
    let inner = indent_area(canvas.draw_rule(below, &format::clean(&row.title(&app.clock)), "", false), 2);
    let mut lines = Vec::new();
    let mut push = |label: &str, text: &str, role| {
        let parts =
            format::wrap_text(&format::clean(text), usize::from(inner.width).saturating_sub(LABEL_WIDTH));
        for (at, part) in parts.into_iter().enumerate() {
            let label = format!("{:LABEL_WIDTH$}", if at == 0 { label } else { "" });
            lines.push(Line::from(vec![
                canvas.styled_span(label, TextRole::Dim),
                canvas.styled_span(part, role),
            ]));
        }
    };
    let mut actions: Vec<&str> = entry.actions.iter().map(|(label, _)| *label).collect();
    actions.extend(find_edit(place, row).map(|(label, _)| label));
    push(&app.keymap.name_key(UiCommand::Actions), &actions.join("; "), TextRole::Key);
    match app.content_of(row) {
        Some(Ok(content)) => {
            // One line more than fits, so that the pane is marked as cut.
            let visible = content.lines().take(usize::from(inner.height) + 1);
            lines.extend(visible.map(|line| {
                let start = &line[..line.floor_char_boundary(4 * usize::from(inner.width))];
                Line::from(canvas.styled_span(format::clean(start), TextRole::Base))
            }));
        }
        answer => {
            if let Some(Err(why)) = answer {
                push("content", why, TextRole::Warning);
            }
            for (at, (title, _)) in entry.columns.iter().enumerate() {
                push(&title.to_lowercase(), &row.shown_text(at, &app.clock), TextRole::Base);
            }
        }
    }
    canvas.draw_cut_lines(inner, &lines, 0);
}
