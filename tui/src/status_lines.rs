//! Draws the three status lines: what happened, what it costs, and what to press. Only the first word and the advised
//! keys have colour.

use quorate_paint::format;
use quorate_paint::theme::TextRole;
use quorate_status::{FittedText, NARROWEST_LINE, RemedyInput, StatusLines};
use quorate_view::{ClusterView, Severity};
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};

use crate::app::App;
use crate::canvas::Canvas;
use crate::msg::ClusterConnection;
use crate::rows::{level_glyph, level_role};

/// The columns before the text: a space, the glyph, a space, a word of up to 11 columns, and a space.
const GUTTER: usize = 15;
/// The columns before the second and third line on a screen that has no room for the gutter.
const NARROW_GUTTER: usize = 3;

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let (status, inputs) = app.word_status(view);
    let status = describe_lost_connection(app, view, &status).unwrap_or(status);
    let glyphs = canvas.glyphs();
    // A check mark promises health, which old data cannot do.
    let (head, head_role) = if status.level == Severity::Ok && !app.is_certain(view) {
        (format!(" {} {}? ", glyphs.notice, status.word), TextRole::Inferred)
    } else {
        (format!(" {} {} ", level_glyph(status.level, glyphs), status.word), level_role(status.level))
    };
    let width = usize::from(area.width).saturating_sub(1);
    let gutter = if width >= GUTTER + NARROWEST_LINE { GUTTER } else { NARROW_GUTTER };
    let head = format!("{head:<gutter$}");
    let labels = canvas.labels;
    let happened = labels.fit_sentence(&status.happened, width.saturating_sub(head.chars().count()));
    let room = width.saturating_sub(gutter);
    let arrow = if status.advice.is_empty() { " " } else { glyphs.arrow };
    // A command that the operator is to type needs its names in full.
    let has_only_keys = !inputs.is_empty() && inputs.iter().all(|input| matches!(input, RemedyInput::Key(_)));
    let advice = if has_only_keys && !status.advice.is_empty() {
        labels.fit_sentence(&status.advice, room)
    } else if has_free_line(&status) {
        format::first_fitting(&app.word_since_yesterday(), room as u16).to_owned()
    } else {
        status.advice.fit(room).to_owned()
    };
    let rows = [
        (canvas.styled_span(head, head_role), happened),
        (Span::raw(" ".repeat(gutter)), labels.fit_sentence(&status.cost, room)),
        (canvas.styled_span(format!("{:>gutter$}", format!("{arrow} ")), TextRole::Dim), advice),
    ];
    for (row, (lead, text)) in (0..).zip(rows) {
        let mut spans = vec![lead];
        spans.extend(highlight_inputs(canvas, &format::clean(&text), &inputs));
        canvas.draw_line(area, row, &Line::from(spans));
    }
}

/// True if all is calm and there is nothing to press, so that the third line can sum up the last day.
pub(crate) fn has_free_line(status: &StatusLines) -> bool {
    status.level == Severity::Ok && status.advice.is_empty()
}

/// Returns the lines that replace those of a view whose node no longer answers. Its advice may be wrong by now.
fn describe_lost_connection(app: &App, view: &ClusterView, last: &StatusLines) -> Option<StatusLines> {
    let (from, happened, advice) = match &app.connection {
        _ if app.past.is_some() => return None,
        ClusterConnection::Attached { .. } | ClusterConnection::Connecting { .. } => return None,
        ClusterConnection::Lost { from, why } => {
            (from, format!("Lost {from}: {why}"), FittedText::new([why.clone()]))
        }
        ClusterConnection::Switching { from, to } => {
            (from, format!("Lost {from}; asking {to}"), FittedText::default())
        }
    };
    let age = format::time_span(app.data_age_ms(view));
    let old = format!("What you see is {age} old");
    let is_whole = happened.chars().count() <= usize::from(app.size.0).saturating_sub(GUTTER + 1);
    Some(StatusLines {
        level: Severity::Critical,
        word: "NO CONTACT",
        happened: FittedText::new([happened, format!("Lost {from}")]),
        cost: FittedText::new([format!("{old}. The last known state is {}.", last.word), format!("{old}.")]),
        // A reason that is too long for the first line gets the third.
        advice: if is_whole { FittedText::default() } else { advice },
    })
}

/// Splits a line into spans, in which each key or typed command that the line asks for has the style of a key.
fn highlight_inputs(canvas: &Canvas<'_>, text: &str, inputs: &[RemedyInput]) -> Vec<Span<'static>> {
    let mut found: Vec<_> = inputs.iter().filter_map(|input| find_input(text, input)).collect();
    found.sort_unstable();
    let mut spans = Vec::new();
    let mut done = 0;
    for (start, end) in found {
        if start >= done {
            spans.push(canvas.styled_span(&text[done..start], TextRole::Base));
            spans.push(canvas.styled_span(&text[start..end], TextRole::Key));
            done = end;
        }
    }
    spans.push(canvas.styled_span(&text[done..], TextRole::Base));
    spans
}

/// Returns the bytes at which a line names an input. A key such as `a` is also a word, so this looks for the whole
/// instruction, which may begin a sentence.
fn find_input(text: &str, input: &RemedyInput) -> Option<(usize, usize)> {
    let instruction = input.to_instruction();
    let tail = instruction.get(1..)?;
    let mut ends = text.match_indices(tail).map(|(at, _)| at + tail.len());
    let end = ends.find(|end| !text[*end..].starts_with(char::is_alphanumeric))?;
    let start = end.checked_sub(input.as_str().len())?;
    text.is_char_boundary(start).then_some((start, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_in_its_instruction_and_not_as_a_word() {
        let key = |name: &str| RemedyInput::Key(name.to_owned());
        assert_eq!(find_input("Press a to start a service", &key("a")), Some((6, 7)));
        assert_eq!(find_input("A node is lost: press A", &key("A")), Some((22, 23)));
        assert_eq!(find_input("Press enter", &key("e")), None);
    }
}
