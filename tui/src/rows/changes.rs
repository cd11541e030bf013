//! The columns of changes: operator actions and failures.

use quorate_paint::theme::TextRole;
use quorate_status::format_time_taken;
use quorate_view::{ChangeView, Severity};

use crate::rows::cells::{
    Cell, CellContext, Column, descending_key, level_glyph, level_role, text_column, text_key,
};

pub(crate) const COLUMNS: &[Column<ChangeView>] = &[
    text_column("TIME", 9, 0, time_cell, |c| descending_key(c.at.0)),
    text_column("BY", 6, 0, author_cell, |c| text_key(c.by.as_deref().unwrap_or_default())),
    text_column("CHANGE", 28, 0, change_cell, |c| text_key(&c.what)),
    text_column(
        "TOOK",
        6,
        1,
        |c, _| Cell::new(c.took_ms.map(format_time_taken).unwrap_or_default(), TextRole::Dim),
        |c| descending_key(c.took_ms.unwrap_or(0)),
    ),
    text_column("OUTCOME", 0, 0, |c, _| Cell::new(&*c.outcome, TextRole::Dim), |c| text_key(&c.outcome)),
];

fn time_cell(c: &ChangeView, ctx: &CellContext<'_>) -> Cell {
    Cell::new(ctx.clock.past_time(c.at, ctx.view.at), TextRole::Dim)
}

fn author_cell(c: &ChangeView, _: &CellContext<'_>) -> Cell {
    c.by.as_ref().map_or_else(|| Cell::new("-", TextRole::Dim), |by| Cell::new(by, TextRole::Notice))
}

fn change_cell(c: &ChangeView, ctx: &CellContext<'_>) -> Cell {
    // The events of a project leave its name to their subject, for which this table has no column.
    let what = match c.subject.strip_prefix("project ") {
        Some(project) if !c.what.split([' ', ',', ':']).any(|word| word == project) => {
            format!("{project}: {}", c.what)
        }
        _ => c.what.clone(),
    };
    match c.level {
        Severity::Ok => Cell::plain(what),
        level => Cell::new(format!("{} {what}", level_glyph(level, ctx.glyphs)), level_role(level)),
    }
}
