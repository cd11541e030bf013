//! The releases of a project: their list, and below it the selected one with its output, or a comparison of two.

use quorate_model::ids::GroupName;
use quorate_paint::format;
use quorate_paint::surface::{indent_area, split_left, split_top};
use quorate_paint::theme::TextRole;
use quorate_state::ReleaseFate;
use quorate_view::{ClusterView, VerdictWord, operator_name};
use ratatui::layout::Rect;
use ratatui::text::Line;
use unicode_width::UnicodeWidthStr;

use crate::app::App;
use crate::canvas::{Canvas, ClickTarget};
use crate::location::Pane;
use crate::releases::answers::ListedRelease;
use crate::releases::state::{ReleaseBrowser, ReleaseOutput};
use crate::releases::text::{change_lines, file_lines, progress_lines, wrap_lines};

/// From this width, the output or the file stands beside the details.
const TWO_PANES_WIDTH: u16 = 120;
const HEADERS: [&str; 6] = ["NO.", "STATE", "WHEN", "BY", "COMMIT", "CHANGES"];
/// The columns of the cursor and the mark.
const MARGIN: u16 = 3;
const MIN_OUTPUT_ROWS: u16 = 4;

/// The text below the list.
struct ReleaseDetails {
    lines: Vec<Line<'static>>,
    /// How many of the lines tell the progress.
    progress_rows: usize,
    /// The difference of the files, if that has a pane of its own.
    file: Vec<Line<'static>>,
}

impl ReleaseDetails {
    fn of(app: &App, browser: &ReleaseBrowser, view: &ClusterView, width: u16) -> Self {
        let is_wide = width >= TWO_PANES_WIDTH;
        let pane_width = if is_wide { width / 2 } else { width };
        let text_width = usize::from(pane_width.saturating_sub(MARGIN + 1));
        let mut lines = progress_lines(app, browser, view, text_width);
        let progress_rows = lines.len();
        lines.extend((progress_rows > 0).then(Line::default));
        lines.extend(change_lines(app, browser, text_width));
        let mut file = file_lines(app, browser);
        if !file.is_empty() && (!is_wide || browser.shown_output().is_some()) {
            lines.push(Line::default());
            lines.extend(wrap_lines(app, "Service file", TextRole::Title, text_width));
            lines.append(&mut file);
        }
        Self { lines, progress_rows, file }
    }
}

pub(crate) fn count_text_lines(app: &App, view: &ClusterView) -> usize {
    let details = app.shown_releases().map(|browser| ReleaseDetails::of(app, browser, view, app.size.0));
    details.map_or(0, |details| details.lines.len().max(details.file.len()))
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView, project: &GroupName) {
    let title = format!("RELEASES of {project}");
    let browser = app.shown_releases().filter(|_| app.explain_missing_releases().is_none());
    let Some((browser, selected)) = browser.and_then(|it| Some((it, it.selected()?))) else {
        let inner = indent_area(canvas.draw_rule(area, &title, "", true), MARGIN);
        let lines = wrap_lines(app, &explain_empty_list(app), TextRole::Dim, usize::from(inner.width));
        return canvas.draw_lines(inner, &lines, 0);
    };
    let is_on_list = app.focused_pane() == Pane::Releases;
    // On a low screen, an unfinished release needs the room for its stages and its output.
    let most = match (is_on_list, selected.is_unfinished()) {
        (false, _) => 3,
        (true, true) if area.height < 24 => 4,
        (true, _) => (area.height * 2 / 5).max(3),
    };
    let (top, below) = split_top(area, (browser.items().len() + 2).min(usize::from(most)) as u16);
    let note = match &browser.error {
        Some(why) => format!("not up to date: {}", format::clean(why)),
        None => format!("{} of {}", browser.cursor_row() + 1, browser.items().len()),
    };
    let note = format::fit_width(&note, usize::from(area.width / 2), canvas.glyphs().cut);
    let inner = canvas.draw_rule(top, &title, &note, is_on_list);
    draw_list(canvas, inner, app, view, browser);
    let title = match browser.marked_pair() {
        Some((from, to)) => format!("releases {from} and {to}"),
        // The hint to select a second release needs the room.
        None if !browser.marked.is_empty() => format!("release {}", selected.number),
        None => format!(
            "release {}, by {} at {}",
            selected.number,
            format::clean(operator_name(&selected.by)),
            app.clock.date_time(selected.at)
        ),
    };
    let below = split_top(below, u16::from(area.height >= 24)).1;
    draw_details(canvas, below, app, view, browser, &title);
}

fn explain_empty_list(app: &App) -> String {
    let browser = app.shown_releases();
    match app.explain_missing_releases().or_else(|| browser?.error.clone()) {
        Some(why) => format!("The releases cannot be listed: {why}"),
        None if browser.is_some_and(|it| it.list.is_some()) => {
            "No release is recorded yet. The next deploy that changes the project records one.".to_owned()
        }
        None => "Asking for the releases.".to_owned(),
    }
}

/// The sign and the words for a release. Only one that really runs gets the check mark.
fn describe_state(
    app: &App,
    view: &ClusterView,
    browser: &ReleaseBrowser,
    release: &ListedRelease,
) -> (&'static str, &'static str, TextRole) {
    let glyphs = app.theme.glyphs;
    let is_down = || {
        let mut members =
            view.services.values().filter(|it| it.group.is_some() && it.group == browser.project);
        members.any(|service| service.verdict.word == VerdictWord::Down)
    };
    match (browser.list.as_ref().filter(|list| list.current == Some(release.number)), release.fate) {
        (Some(list), _) if list.has_all_departed => (" ", "last good", TextRole::Base),
        (Some(list), _) if !list.departed.is_empty() => (glyphs.notice, "runs in part", TextRole::Notice),
        (Some(_), _) if !app.is_certain(view) => ("?", "current", TextRole::Inferred),
        (Some(_), _) if is_down() => (glyphs.critical, "current, down", TextRole::Critical),
        (Some(_), _) => (glyphs.ok, "current", TextRole::Ok),
        (None, Some(ReleaseFate::Running)) => (glyphs.arrow, "running", TextRole::Notice),
        (None, Some(ReleaseFate::Held)) => (glyphs.critical, "failed, not rolled back", TextRole::Critical),
        (None, Some(ReleaseFate::TakenBack)) => (glyphs.warning, "rolled back", TextRole::Warning),
        (None, Some(ReleaseFate::Done)) => (" ", "done", TextRole::Dim),
        (None, Some(ReleaseFate::Replaced)) => (" ", "replaced", TextRole::Dim),
        (None, None) => (" ", "unknown", TextRole::Dim),
    }
}

fn list_cells(
    app: &App,
    view: &ClusterView,
    browser: &ReleaseBrowser,
    release: &ListedRelease,
) -> [(String, TextRole); 5] {
    let glyphs = app.theme.glyphs;
    let (glyph, state, role) = describe_state(app, view, browser, release);
    let age = match view.at.0.saturating_sub(release.at.0) / 60_000 {
        0 => "just now".to_owned(),
        minutes @ 1..60 => format!("{minutes} min ago"),
        minutes @ 60..2_880 => format!("{} h ago", minutes / 60),
        minutes => format!("{} d ago", minutes / 1_440),
    };
    let fit = |text: &str| format::fit_width(&format::clean(text), usize::from(app.size.0 / 8), glyphs.cut);
    [
        (format!("{:>3}", release.number), TextRole::Title),
        (format!("{glyph} {state}"), role),
        (age, TextRole::Base),
        (fit(operator_name(&release.by)), TextRole::Base),
        (fit(release.commit.as_deref().unwrap_or_default()), TextRole::Dim),
    ]
}

fn draw_list(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView, browser: &ReleaseBrowser) {
    let releases = browser.items();
    let rows = Vec::from_iter(releases.iter().map(|it| list_cells(app, view, browser, it)));
    let mut rest = indent_area(area, MARGIN);
    let mut columns = Vec::new();
    for (at, header) in HEADERS.iter().enumerate() {
        // The last column has no cells here, and takes the remaining room.
        let widest = rows.iter().filter_map(|cells| cells.get(at)).map(|(text, _)| text.width()).max();
        if widest == Some(0) {
            columns.push(Rect::default());
            continue;
        }
        let column;
        (column, rest) = split_left(rest, widest.map_or(rest.width, |it| it.max(header.len()) as u16), 2);
        canvas.draw_text(column, 0, header, TextRole::Dim);
        columns.push(column);
    }
    let room = usize::from(area.height.saturating_sub(1));
    let cursor = browser.cursor_row();
    let top = cursor.saturating_sub(room / 2).min(rows.len().saturating_sub(room));
    let glyphs = canvas.glyphs();
    for (y, (at, release)) in (1..area.height).zip(releases.iter().enumerate().skip(top)) {
        let pointer = if at == cursor { glyphs.cursor } else { " " };
        let mark = if browser.marked.contains(&release.number) { glyphs.marked } else { " " };
        canvas.draw_text(area, y, &format!(" {pointer}{mark}"), TextRole::Accent);
        for (column, (text, role)) in columns.iter().zip(&rows[at]) {
            canvas.draw_text(*column, y, text, *role);
        }
        let last = columns[HEADERS.len() - 1];
        let summary = format::clean(format::first_fitting(&release.summaries, last.width));
        canvas.draw_text(last, y, &summary, TextRole::Base);
        let row = Rect { y: area.y + y, height: 1, ..area };
        canvas.on_click(row, ClickTarget::Release(at));
        if at == cursor && app.focused_pane() == Pane::Releases {
            canvas.restyle_area(row, TextRole::Selected);
        }
    }
}

fn draw_details(
    canvas: &mut Canvas<'_>,
    area: Rect,
    app: &App,
    view: &ClusterView,
    browser: &ReleaseBrowser,
    title: &str,
) {
    let details = ReleaseDetails::of(app, browser, view, area.width);
    let is_focused = app.focused_pane() != Pane::Releases;
    let output = browser.shown_output();
    let (main, side) = if area.width >= TWO_PANES_WIDTH && (output.is_some() || !details.file.is_empty()) {
        split_left(area, area.width / 2, 1)
    } else if output.is_some() && !is_focused {
        let wanted =
            if details.progress_rows > 0 { details.progress_rows + 1 } else { usize::from(area.height / 2) };
        split_top(area, wanted.min(usize::from(area.height.saturating_sub(MIN_OUTPUT_ROWS))) as u16)
    } else {
        split_top(area, area.height)
    };
    let hint = if browser.marked.len() == 1 { "select the release to compare with" } else { "" };
    let inner = canvas.draw_rule(main, title, hint, is_focused);
    draw_scrolled(canvas, inner, &details.lines, app.location.scroll);
    if let Some(output) = output {
        draw_output(canvas, side, app, output);
    } else {
        let inner = canvas.draw_rule(side, "service file", "", is_focused);
        draw_scrolled(canvas, inner, &details.file, app.location.scroll);
    }
}

fn draw_scrolled(canvas: &mut Canvas<'_>, area: Rect, lines: &[Line<'_>], scroll: usize) {
    let skip = if lines.len() > usize::from(area.height) { scroll.min(lines.len() - 1) } else { 0 };
    canvas.draw_cut_lines(indent_area(area, MARGIN), lines, skip);
}

fn draw_output(canvas: &mut Canvas<'_>, area: Rect, app: &App, output: &ReleaseOutput) {
    let inner =
        indent_area(canvas.draw_rule(area, &format!("output of {}", output.service), "", false), MARGIN);
    let width = usize::from(inner.width);
    let height = usize::from(inner.height);
    let last = output.lines.iter().skip(output.lines.len().saturating_sub(height));
    let mut lines = Vec::new();
    for text in last.map(|line| format::clean(&line.output.text)) {
        // Wrapping drops the indentation, so only long lines are wrapped.
        if text.width() > width {
            lines.extend(wrap_lines(app, &text, TextRole::Base, width));
        } else {
            lines.push(Line::from(canvas.styled_span(text, TextRole::Base)));
        }
    }
    if lines.is_empty() {
        let text = match &output.end_reason {
            Some(why) => format!("None of the last lines is from this release ({why})."),
            None => "No output yet.".to_owned(),
        };
        lines = wrap_lines(app, &text, TextRole::Dim, width);
    }
    canvas.draw_lines(inner, &lines, lines.len().saturating_sub(height));
}
