//! A box with text to read: the output of a command, or a row in full.

use quorate_paint::chord::{Chord, scroll_by_key};
use quorate_paint::format;
use quorate_paint::placement::{largest_area, place_box};
use quorate_paint::theme::TextRole;
use ratatui::layout::Rect;
use ratatui::text::Line;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use crate::app::App;
use crate::canvas::Canvas;
use crate::msg::CockpitRequest;
use crate::popup_state::{Output, Popup};

/// The most rows that are shown; copying takes the whole text.
const MAX_ROWS: usize = 2_000;

pub(crate) fn on_key(app: &mut App, mut output: Output, chord: Chord) -> Vec<CockpitRequest> {
    // The operator may still be typing for a program that has failed, so no text closes an error.
    if chord.is_key("esc") || (chord.is_any_of(&["q", "enter"]) && !matches!(output.answer, Some(Err(_)))) {
        return Vec::new();
    }
    let page = usize::from(largest_area(Rect::new(0, 0, app.size.0, app.size.1)).height.saturating_sub(2));
    let rows = list_rows(&output, app.size.0).len();
    output.scroll = scroll_by_key(output.scroll, chord, page, rows).unwrap_or(output.scroll);
    let copied = output.answer.clone().and_then(Result::ok).filter(|_| chord.is_key("y"));
    app.popups.push(Popup::Output(output));
    copied.map_or_else(Vec::new, |text| crate::dispatch::copy_text(app, "text", text))
}

/// Breaks the text into rows. Spaces are kept, because the text may be a table or a file.
fn list_rows(output: &Output, screen_width: u16) -> Vec<(String, TextRole)> {
    let width = usize::from(screen_width.saturating_sub(6)).max(2);
    let (text, base) = match &output.answer {
        None => ("running", TextRole::Dim),
        Some(Ok(text)) if text.trim().is_empty() => ("done, without output", TextRole::Dim),
        Some(Ok(text)) => (text.as_str(), TextRole::Base),
        Some(Err(why)) => (why.as_str(), TextRole::Warning),
    };
    let is_diff = text.contains("\n@@ ");
    let mut rows = Vec::new();
    for line in text.lines() {
        let role = match line.chars().next() {
            Some('+') if is_diff => TextRole::Ok,
            Some('-') if is_diff => TextRole::Critical,
            _ => base,
        };
        let mut row = String::new();
        let mut used = 0;
        for c in format::clean(&line.replace('\t', "    ")).chars() {
            used += c.width().unwrap_or(0);
            if used > width {
                // The begun word moves to the next row, unless it is very long.
                let start =
                    row.rfind(' ').map(|at| at + 1).filter(|at| c != ' ' && row.len() - at < width / 2);
                let word = row.split_off(start.unwrap_or(row.len()));
                rows.push((std::mem::replace(&mut row, word), role));
                used = row.width() + c.width().unwrap_or(0);
            }
            row.push(c);
        }
        rows.push((row, role));
        if rows.len() > MAX_ROWS {
            rows.truncate(MAX_ROWS);
            rows.push(("The rest is not shown.".to_owned(), TextRole::Warning));
            break;
        }
    }
    rows
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, output: &Output) {
    let rows = list_rows(output, area.width);
    let lines: Vec<Line<'_>> =
        rows.into_iter().map(|(text, role)| canvas.styled_span(text, role).into()).collect();
    let height = (lines.len() as u16 + 2).min(largest_area(area).height);
    let more = lines.len().saturating_sub(output.scroll + usize::from(height.saturating_sub(2)));
    let more = if more > 0 { format!("j/k scroll ({more} more), ") } else { String::new() };
    let copy = if matches!(output.answer, Some(Err(_))) { "" } else { "y copies, " };
    let title = format!("{}   {more}{copy}esc closes", format::clean(&output.title));
    let width = lines.iter().map(Line::width).max().unwrap_or(0).max(title.len().min(200) + 2) as u16 + 4;
    let inner = canvas.draw_box(
        place_box(area, width.min(area.width.saturating_sub(2)), height),
        &title,
        TextRole::Accent,
    );
    canvas.draw_lines(inner, &lines, output.scroll);
}
