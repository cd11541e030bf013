//! The log screen: the output of a service's instances, followed or paused, with search.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use quorate_paint::format;
use quorate_paint::program_style::styled_parts;
use quorate_paint::surface::split_top;
use quorate_paint::theme::TextRole;
use ratatui::layout::Rect;
use ratatui::style::{Modifier, Style};
use ratatui::text::{Line, Span};
use unicode_width::UnicodeWidthChar;

use crate::app::App;
use crate::canvas::Canvas;
use crate::commands::UiCommand;
use crate::log_lines::ShownLine;
use crate::log_pane::{LogPane, PagePurpose};
use crate::logs::levels::LineLevel;

/// The name of a service is shown before each line up to this width, however narrow the screen is.
const MIN_NAME_WIDTH: usize = 12;

const MAX_FAILING_PAGES: usize = 5;

/// Tell the services of one log apart. None of them is the colour of an error.
const WRITER_ROLES: [TextRole; 4] = [TextRole::Notice, TextRole::Ok, TextRole::Title, TextRole::Dim];

/// A character of a log line with its style.
type StyledChar = (char, Style);

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App) {
    let log = &app.logs;
    if log.target.is_empty() {
        let inner = canvas.draw_rule(area, "[6] LOGS", "", true);
        canvas.draw_text(
            inner,
            0,
            &app.keymap.fill_keys(
                "  No log is open. Press {services} to list the services, where {show-logs} opens a log.",
            ),
            TextRole::Dim,
        );
        return;
    }
    let name = canvas.labels.fit_text(&log.target, usize::from(area.width / 3));
    let kind = if log.behind_failures.is_some() { "FAILING REQUESTS" } else { "LOGS" };
    let title = format!("[6] {kind} {name}: {}", describe_state(app));
    let mut inner = canvas.draw_rule(area, &title, &describe_selection(app), true);
    if log.behind_failures.is_some() && !log.lines.is_empty() {
        inner = draw_failing_pages(canvas, inner, app);
    }
    if !log.unread.is_empty() {
        let unread = format::name_some(&log.unread);
        let text = format!("{} The output kept by {unread} was not read.", canvas.glyphs().warning);
        let text = canvas.labels.fit_text(&format::clean(&text), usize::from(inner.width));
        canvas.draw_text(inner, 0, &text, TextRole::Warning);
        inner = split_top(inner, 1).1;
    }
    if log.lines.is_empty() {
        canvas.draw_text(inner, 0, &app.keymap.fill_keys(explain_emptiness(log)), TextRole::Dim);
        return;
    }
    let height = usize::from(inner.height);
    let current = log.cursor();
    // The cursor is centred, so that the lines after it are visible.
    let has_cursor =
        !log.is_following() || log.behind_failures.is_some() || log.is_search_match(&log.lines[current]);
    let wrap = |at: usize| {
        let mut rows = lay_out_line(canvas, app, &log.lines[at], inner);
        if has_cursor && at == current {
            let mark = if log.is_marked(&log.lines[at]) { canvas.glyphs().marked } else { " " };
            rows[0].spans[0] =
                canvas.styled_span(format!("{}{mark}", canvas.glyphs().cursor), TextRole::Selected);
        }
        rows
    };
    let after: Vec<Line<'_>> = (current + 1..log.lines.len()).flat_map(wrap).take(height).collect();
    let most_below = (height / 2).min(height.saturating_sub(wrap(current).len()));
    let above = height - if has_cursor { after.len().min(most_below) } else { 0 };
    // Fill upwards from the current line, because long lines wrap and the current line must be shown whole.
    let mut rows: Vec<Line<'_>> =
        (0..=current).rev().flat_map(|at| wrap(at).into_iter().rev()).take(above).collect();
    rows.reverse();
    rows.extend(after);
    rows.truncate(height);
    canvas.rows_built += rows.len();
    canvas.draw_lines(inner, &rows, 0);
}

/// Sums the shown requests up by their pages, and returns the room below that.
fn draw_failing_pages(canvas: &mut Canvas<'_>, area: Rect, app: &App) -> Rect {
    let mut counts: BTreeMap<Vec<&str>, usize> = BTreeMap::new();
    for line in &app.logs.lines {
        // After the visitor's address, a request has its method, its page and its status.
        *counts.entry(line.output.text.split(' ').skip(1).take(3).collect()).or_default() += 1;
    }
    let mut pages = Vec::from_iter(counts);
    pages.sort_by_key(|(_, count)| Reverse(*count));
    pages.truncate(usize::from(area.height / 4).clamp(1, MAX_FAILING_PAGES));
    for (row, (page, count)) in (0..).zip(&pages) {
        canvas.draw_text(
            area,
            row,
            &format!("{count:>7} x {}", format::clean(&page.join(" "))),
            TextRole::Critical,
        );
    }
    let hint = app.keymap.fill_keys("{lines-of-moment} shows what the application wrote at that moment");
    canvas.draw_rule(split_top(area, pages.len() as u16).1, "requests", &hint, false)
}

fn describe_state(app: &App) -> String {
    let log = &app.logs;
    let place = match (log.wanted_page, &log.page, &log.end_reason) {
        (Some(PagePurpose::Search(..)), ..) => {
            let progress = match log.searched_bytes {
                0 => String::new(),
                bytes => format!(", {} read", format::byte_size(bytes)),
            };
            return app.keymap.fill_keys(&format!("searching the nodes{progress} ({{back}} cancels)"));
        }
        (Some(_), ..) => "reading".to_owned(),
        (None, Some(page), _) => match log.lines.get(log.cursor()).and_then(|line| line.at) {
            Some(at) if log.cursor() == 0 && !page.has_older && log.unread.is_empty() => {
                format!("begins {}", app.clock.date_time(at))
            }
            Some(at) => format!("at {}", app.clock.date_time(at)),
            None => "held".to_owned(),
        },
        (None, None, Some(why)) => return format!("ended: {why}"),
        (None, None, None) if log.is_following() => return "following".to_owned(),
        (None, None, None) => format!("held, {} below", format::count_noun(log.lines_below, "line")),
    };
    format!("{place} ({} follows)", app.keymap.name_key(UiCommand::Follow))
}

fn describe_selection(app: &App) -> String {
    let log = &app.logs;
    let mut parts = Vec::new();
    match (&log.page, format::clean(log.filter.words()).as_str()) {
        (Some(_), "") => {}
        (Some(_), filter) => parts.push(format!("lines with \"{filter}\"")),
        (None, "") => parts.push(format::count_noun(log.lines.len(), "line")),
        (None, filter) => {
            parts.push(format!("{} of {} lines with \"{filter}\"", log.lines.len(), log.count_kept()));
        }
    }
    match log.filter.level {
        LineLevel::Warning => parts.push("only warnings and errors".to_owned()),
        LineLevel::Error if log.behind_failures.is_none() => parts.push("only errors".to_owned()),
        LineLevel::Error | LineLevel::Info => {}
    }
    match [log.filter.since, log.filter.until].map(|at| at.map(|at| app.clock.clock_time(at))) {
        [Some(since), Some(until)] => parts.push(format!("{since} to {until}")),
        [Some(since), None] => parts.push(format!("since {since}")),
        [None, _] => {}
    }
    if !log.marked.is_empty() {
        parts.push(format!("{} marked", log.marked.len()));
    }
    if log.dropped > 0 && !log.has_pages() {
        parts.push(format!("{} older dropped", log.dropped));
    }
    if !log.search.is_empty() {
        parts.push(format!("search \"{}\"", format::clean(log.search.as_str())));
    }
    parts.extend(log.hidden_columns.map(|hidden| format!("not wrapped, from column {}", hidden + 1)));
    parts.join(", ")
}

fn explain_emptiness(log: &LogPane) -> &'static str {
    let has_unread_pages = log.page.is_none() && log.has_pages();
    match (log.filter.is_empty(), has_unread_pages) {
        _ if log.wanted_page.is_some() => "",
        _ if log.behind_failures.is_some() && log.filter.words().is_empty() => {
            "  no request has failed in the access logs that the fronts have kept"
        }
        (false, true) => "  no recent line passes the filter; {up} reads older ones",
        (false, false) => "  no line passes the filter",
        (true, _) if log.page.is_some() => "  no output was found",
        (true, _) if log.end_reason.is_some() => "  it wrote nothing",
        (true, _) => "  nothing yet",
    }
}

/// Names the instance that wrote a line. The title names the service or its group, so a long name is not repeated.
fn label_writer(canvas: &Canvas<'_>, log: &LogPane, slot: &str, width: u16) -> (String, TextRole) {
    let room = usize::from(width / 5).max(MIN_NAME_WIDTH);
    let Some((service, ordinal)) = slot.split_once('/') else {
        return (canvas.labels.shorten_names(slot, room), TextRole::Dim);
    };
    // The requests of a service stand beside its instances, whose numbers are shorter.
    let ordinal =
        format!("{ordinal:<width$}", width = if log.requests_of.is_empty() { 0 } else { "requests".len() });
    if log.sources.len() <= 1 {
        let slot = format!("{service}/{ordinal}");
        return (if service.len() > room { format!("/{ordinal}") } else { slot }, TextRole::Dim);
    }
    let prefix = format!("{}-", log.target);
    let longest = log.sources.iter().map(String::len).max().unwrap_or(0);
    let can_drop_prefix =
        longest <= room + prefix.len() && log.sources.iter().all(|it| it.starts_with(&prefix));
    let (name, name_width) = match service.strip_prefix(&prefix) {
        Some(rest) if can_drop_prefix => (rest.to_owned(), longest - prefix.len()),
        _ => (canvas.labels.fit_service(service, room), longest.min(room)),
    };
    let number = log.sources.iter().position(|source| source == service).unwrap_or(0);
    (format!("{name:>name_width$}/{ordinal}"), WRITER_ROLES[number % WRITER_ROLES.len()])
}

/// Returns the rows of an output line, prefixed with its instance if the log covers a whole service.
fn lay_out_line(canvas: &Canvas<'_>, app: &App, line: &ShownLine, area: Rect) -> Vec<Line<'static>> {
    let log = &app.logs;
    let role = match line.level {
        LineLevel::Error => TextRole::Critical,
        LineLevel::Warning => TextRole::Warning,
        LineLevel::Info if line.stderr => TextRole::Warning,
        LineLevel::Info => TextRole::Base,
    };
    let glyphs = canvas.glyphs();
    let sign = match line.level {
        LineLevel::Error => glyphs.critical,
        LineLevel::Warning => glyphs.warning,
        LineLevel::Info if line.stderr => "!",
        LineLevel::Info => " ",
    };
    let mark = if log.is_marked(line) { glyphs.marked } else { " " };
    let mut head = vec![canvas.styled_span(format!("{sign}{mark}"), role)];
    head.extend(
        line.at.map(|at| canvas.styled_span(format!("{} ", app.clock.clock_time(at)), TextRole::Dim)),
    );
    if (!log.target.contains('/') || !log.requests_of.is_empty()) && log.behind_failures.is_none() {
        let (label, role) = label_writer(canvas, log, &line.slot, area.width);
        head.push(canvas.styled_span(format!("{label} "), role));
    }
    let indent = head.iter().map(Span::width).sum::<usize>();
    let room = usize::from(area.width).saturating_sub(indent).max(1);
    // In a list of nothing but failures, the colour would tell nothing.
    let role = if log.behind_failures.is_some() { TextRole::Base } else { role };
    let parts = styled_parts(&line.output, canvas.style_for(role), canvas.theme.color_depth());
    let shown = String::from_iter(parts.iter().map(|(text, _)| &**text));
    let mut found = Vec::from_iter(log.search.find_all(&shown));
    if found.is_empty() {
        found.extend(log.filter.list_wanted().flat_map(|word| word.find_all(&shown)));
        found.sort_by_key(|range| range.end);
    }
    let highlight = canvas.style_for(TextRole::Accent).add_modifier(Modifier::REVERSED);
    let styles = parts.iter().flat_map(|(text, style)| text.chars().map(move |_| *style));
    let chars = shown.char_indices().zip(styles).map(|((at, c), style)| {
        let next = found.get(found.partition_point(|range| range.end <= at));
        (c, if next.is_some_and(|range| range.contains(&at)) { highlight } else { style })
    });
    if let Some(hidden) = log.hidden_columns {
        head.extend(to_spans(&cut_row(chars, hidden, room)));
        return vec![Line::from(head)];
    }
    let chars: Vec<StyledChar> = chars.collect();
    let ranges = break_rows(&chars, room);
    // One huge line must leave room for the lines around it.
    let is_trace = shown.contains('\n');
    let max_rows =
        if is_trace { usize::from(area.height).saturating_sub(2) } else { usize::from(area.height) * 2 / 3 };
    let has_match = |row: &Range<usize>| chars[row.clone()].iter().any(|(_, style)| *style == highlight);
    let (shown, later) =
        choose_rows(ranges.len(), max_rows.max(3), is_trace, ranges.iter().position(has_match));
    let last_rows = later.len();
    let blank = || vec![Span::raw(" ".repeat(indent))];
    let mut rows = Vec::new();
    for range in &ranges[..shown] {
        let mut spans = std::mem::replace(&mut head, blank());
        spans.extend(to_spans(&chars[range.clone()]));
        rows.push(Line::from(spans));
    }
    if shown < ranges.len() {
        let rest = format::count_noun(ranges.len() - shown - last_rows, "more row");
        let way = if last_rows > 0 { "{copy-lines} copies them all" } else { "{wrap} scrolls sideways" };
        let note = format!("{} {rest}; {}", canvas.glyphs().cut, app.keymap.fill_keys(way));
        head.push(canvas.styled_span(note, TextRole::Dim));
        rows.push(Line::from(head));
    }
    for range in &ranges[later] {
        rows.push(Line::from([blank(), to_spans(&chars[range.clone()])].concat()));
    }
    rows
}

/// Chooses the rows of an entry that is too tall: how many of its first ones, and which after the note on the rest. Those
/// are the rows around a match, or else the end of a stack trace, which may name the exception.
fn choose_rows(
    count: usize,
    most: usize,
    is_trace: bool,
    first_match: Option<usize>,
) -> (usize, Range<usize>) {
    if count <= most {
        return (count, 0..0);
    }
    let later = (most - 1) / 2;
    let first = most - 1 - later;
    match first_match.filter(|row| *row >= first) {
        Some(row) => {
            let start = row.saturating_sub(later / 2).clamp(first, count - later);
            (first, start..start + later)
        }
        None if is_trace => (first, count - later..count),
        None => (most - 1, 0..0),
    }
}

/// Returns the part of a line that is visible without wrapping, and a little more, so that it is drawn as cut.
fn cut_row(chars: impl Iterator<Item = StyledChar>, hidden: usize, room: usize) -> Vec<StyledChar> {
    let mut row = Vec::new();
    let mut column = 0;
    for (c, style) in chars {
        let shown = if c == '\n' { '|' } else { c };
        if column >= hidden {
            row.push((shown, style));
        }
        column += shown.width().unwrap_or(0);
        if column > hidden + room && shown != ' ' {
            break;
        }
    }
    row
}

/// Breaks a line into at least one row of at most `room` columns: at its own line breaks, between words, and inside a
/// word that is longer than a row.
fn break_rows(chars: &[StyledChar], room: usize) -> Vec<Range<usize>> {
    let width = |range: Range<usize>| chars[range].iter().map(|(c, _)| c.width().unwrap_or(0)).sum::<usize>();
    let mut rows = Vec::new();
    let mut start = 0;
    let mut used = 0;
    // The last space in this row that follows a word.
    let mut last_gap = None;
    for (at, (c, _)) in chars.iter().enumerate() {
        let wide = c.width().unwrap_or(0);
        if *c == '\n' || (*c == ' ' && used + wide > room) {
            rows.push(start..at);
            (start, used, last_gap) = (at + 1, 0, None);
            continue;
        }
        if *c == ' ' && at > start && chars[at - 1].0 != ' ' {
            last_gap = Some(at);
        }
        if used + wide > room && at > start {
            let gap = last_gap.take();
            rows.push(start..gap.unwrap_or(at));
            start = gap.map_or(at, |gap| gap + 1);
            used = width(start..at);
        }
        used += wide;
    }
    if start < chars.len() || rows.is_empty() {
        rows.push(start..chars.len());
    }
    rows
}

fn to_spans(chars: &[StyledChar]) -> Vec<Span<'static>> {
    let runs = chars.chunk_by(|left, right| left.1 == right.1);
    runs.map(|run| Span::styled(run.iter().map(|(c, _)| *c).collect::<String>(), run[0].1)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wrap(text: &str, room: usize) -> Vec<String> {
        let chars: Vec<StyledChar> = text.chars().map(|c| (c, Style::new())).collect();
        break_rows(&chars, room).into_iter().map(|row| chars[row].iter().map(|(c, _)| *c).collect()).collect()
    }

    #[test]
    fn rows_break_between_words_and_keep_their_indentation() {
        assert_eq!(wrap("one two three four", 9), ["one two", "three", "four"]);
        assert_eq!(wrap("one two three", 7), ["one two", "three"]);
        assert_eq!(wrap("failed\n  at main", 20), ["failed", "  at main"]);
        assert_eq!(wrap("a bcdefgh", 3), ["a", "bcd", "efg", "h"]);
        assert_eq!(wrap("日本語", 3), ["日", "本", "語"]);
        assert_eq!(wrap("", 3), [""]);
    }
}
