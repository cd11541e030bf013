//! The editor for specs: the text on one side; on the other its errors, what would change, and what the planner would
//! do. A dialog has to be confirmed before anything is submitted.

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use quorate_core::spec::{self, KeyDoc, ServiceSpec, SpecDefaults, SpecErrors};
use quorate_core::view::{ClusterView, Severity};
use ratatui::layout::Rect;
use ratatui::style::{Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::Widget;
use tui_textarea::TextArea;

use super::{Popup, completion::complete_key, why::push_section};
use crate::actions;
use crate::app::App;
use crate::canvas::{Canvas, split_bottom, split_left, split_top};
use crate::format;
use crate::keymap::Chord;
use crate::msg::{CockpitRequest, PlanPreview};
use crate::rows::{level_glyph, level_role};
use crate::theme::{TextRole, Theme};
use crate::widgets::yaml_colours::colour_yaml;

/// The planner is asked once typing has paused this long.
const TYPING_PAUSE_MS: u64 = 300;
/// The parser's own limit is far higher; nobody types this much.
const MAX_BYTES: usize = 256 * 1024;

/// Marks the cell into which the terminal's own cursor goes; it is never painted.
const CURSOR_MARK: Modifier = Modifier::RAPID_BLINK;
const KEY_HINTS: &str = "tab completes  ctrl-z undo  ctrl-y redo  ctrl-a select all  ctrl-n to error";

/// What a new service starts from.
pub(crate) const TEMPLATE: &str = "\
name: hello
priority: normal          # critical | high | normal | low
replicas: 1
exclusive: true           # an instance never runs twice
spec:
  command: [sleep, \"1000000\"]
resources: {cpu: 0.1, memory_mib: 32}
restart: {policy: always}
";

/// What a new job starts from.
pub(crate) const JOB_TEMPLATE: &str = "\
job: greet
schedule: \"30 2 * * *\"    # minute hour day month weekday
time_zone: UTC
timeout: 10m
spec:
  command: [echo, good morning]
";

/// The spec being written.
#[derive(Debug)]
pub(crate) struct Editor {
    pub title: String,
    area: TextArea<'static>,
    original: String,
    pub parsed: Result<Vec<ServiceSpec>, SpecErrors>,
    /// When it last changed, until the planner was asked.
    changed_ms: Option<u64>,
    /// The open request to the planner.
    pub open_request: Option<u64>,
    pub plan: Option<Result<PlanPreview, String>>,
    discard_armed: bool,
}

impl Editor {
    pub fn new(
        title: impl Into<String>,
        text: &str,
        now_ms: u64,
        defaults: &SpecDefaults,
        theme: &Theme,
    ) -> Editor {
        let mut area = TextArea::new(text.lines().map(str::to_owned).collect());
        area.set_max_histories(200);
        area.set_tab_length(2);
        area.set_style(theme.style_for(TextRole::Base));
        area.set_line_number_style(theme.style_for(TextRole::Dim));
        area.set_cursor_line_style(Style::new());
        area.set_cursor_style(Style::new().add_modifier(CURSOR_MARK));
        area.set_selection_style(theme.style_for(TextRole::Selected));
        Editor {
            title: title.into(),
            area,
            original: text.to_owned(),
            parsed: spec::parse_services(text, defaults),
            changed_ms: Some(now_ms),
            open_request: None,
            plan: None,
            discard_armed: false,
        }
    }

    pub fn text(&self) -> String {
        let mut text = self.area.lines().join("\n");
        text.push('\n');
        text
    }

    pub fn has_changes(&self) -> bool {
        self.text().trim_end() != self.original.trim_end()
    }

    pub fn paste(&mut self, text: &str, now_ms: u64, defaults: &SpecDefaults) {
        let text: String = text.replace("\r\n", "\n").replace('\r', "\n");
        if self.text().len() + text.len() <= MAX_BYTES {
            self.area.insert_str(text);
            self.check_text(now_ms, defaults);
        }
    }

    fn check_text(&mut self, now_ms: u64, defaults: &SpecDefaults) {
        self.parsed = spec::parse_services(&self.text(), defaults);
        self.changed_ms = Some(now_ms);
        self.plan = None;
        self.open_request = None;
        self.discard_armed = false;
    }

    /// Is the planner still to be asked?
    pub fn needs_plan(&self) -> bool {
        self.changed_ms.is_some()
    }

    /// After a pause, the text to ask the planner about.
    pub fn take_due_text(&mut self, now_ms: u64) -> Option<String> {
        let since = self.changed_ms?;
        if now_ms < since + TYPING_PAUSE_MS {
            return None;
        }
        self.changed_ms = None;
        self.parsed.is_ok().then(|| self.text())
    }

    fn possible_keys(&self) -> Option<(String, Vec<&'static KeyDoc>)> {
        let cursor = self.area.cursor();
        complete_key(self.area.lines(), cursor.0, cursor.1)
    }

    /// Says whether the text changed.
    fn edit_text(&mut self, key: KeyEvent) -> bool {
        let ctrl = key.modifiers.contains(KeyModifiers::CONTROL);
        match key.code {
            KeyCode::Char('z') if ctrl => self.area.undo(),
            KeyCode::Char('y') if ctrl => self.area.redo(),
            KeyCode::Tab => match self.possible_keys().and_then(|(begun, keys)| {
                keys.first()?.name().strip_prefix(&begun).filter(|_| !begun.is_empty())
            }) {
                Some(rest) => self.area.insert_str(format!("{rest}: ")),
                None => self.area.input(key),
            },
            _ => self.area.input(key),
        }
    }

    fn jump_to_error(&mut self) {
        if let Err(errors) = &self.parsed
            && let Some(error) = errors.0.first()
        {
            let (row, column) = (error.line.saturating_sub(1), error.column.saturating_sub(1));
            let clamp = |n: u32| u16::try_from(n).unwrap_or(u16::MAX);
            self.area.move_cursor(tui_textarea::CursorMove::Jump(clamp(row), clamp(column)));
        }
    }
}

pub(crate) fn on_key(app: &mut App, mut editor: Box<Editor>, key: KeyEvent) -> Vec<CockpitRequest> {
    let ctrl = key.modifiers.contains(KeyModifiers::CONTROL);
    match key.code {
        KeyCode::Esc if editor.discard_armed || !editor.has_changes() => return Vec::new(),
        KeyCode::Esc => {
            editor.discard_armed = true;
            app.show_notice(
                Severity::Warning,
                "the text was changed: esc again discards it, any other key goes on",
            );
        }
        KeyCode::Char('s') if ctrl => return submit_spec(app, editor, Chord::from(key)),
        KeyCode::Char('a') if ctrl => editor.area.select_all(),
        KeyCode::Char('n') if ctrl => editor.jump_to_error(),
        _ => {
            editor.discard_armed = false;
            let room =
                editor.text().len() < MAX_BYTES || matches!(key.code, KeyCode::Backspace | KeyCode::Delete);
            if room && editor.edit_text(key) {
                editor.check_text(app.now_ms, &app.spec_defaults());
            }
        }
    }
    app.popups.push(Popup::Editor(editor));
    Vec::new()
}

fn submit_spec(app: &mut App, editor: Box<Editor>, chord: Chord) -> Vec<CockpitRequest> {
    let dialog = match &editor.parsed {
        Ok(specs) => actions::build_deploy_dialog(app, specs, editor.plan.as_ref(), chord),
        Err(errors) => {
            let first = errors.0.first().map(ToString::to_string).unwrap_or_default();
            app.show_notice(Severity::Warning, format!("not a service yet: {first}"));
            None
        }
    };
    app.popups.push(Popup::Editor(editor));
    app.popups.extend(dialog.map(|dialog| Popup::Dialog(Box::new(dialog))));
    Vec::new()
}

/// What would change against the services as they stand.
pub(crate) fn describe_changes(specs: &[ServiceSpec], view: Option<&ClusterView>) -> Vec<(String, TextRole)> {
    let mut out = Vec::new();
    for spec in specs {
        let Some((old, versions)) = view.and_then(|view| view.find_deployments(&spec.name)) else {
            out.push((
                format!(
                    "+ {}: new, {}, {}",
                    spec.name,
                    spec.job.as_ref().map_or_else(
                        || format::count_noun(spec.replicas as usize, "instance"),
                        |job| job.describe_triggers()
                    ),
                    spec.priority
                ),
                TextRole::Ok,
            ));
            continue;
        };
        let fields = spec::diff_services(old, spec);
        if fields.is_empty() {
            out.push((format!("  {}: no change", spec.name), TextRole::Dim));
        }
        let mut causes = versions.iter().map(|version| version.cause.as_str());
        let scaled = causes.find(|cause| *cause != "restart") == Some("scale");
        for change in fields {
            let show = |value: &Option<String>| value.clone().unwrap_or_else(|| "nothing".into());
            let by_hand = if scaled && change.path == "replicas" { " (it was scaled by hand)" } else { "" };
            let (old, new) = (show(&change.old), show(&change.new));
            out.push((
                format!("~ {} {}: {old} -> {new}{by_hand}", spec.name, change.path),
                TextRole::Warning,
            ));
        }
    }
    out
}

/// The planner's answer as lines.
pub(crate) fn plan_lines(
    plan: Option<&Result<PlanPreview, String>>,
    theme: &Theme,
) -> Vec<(String, TextRole)> {
    match plan {
        None => vec![("asking the planner".into(), TextRole::Dim)],
        Some(Err(why)) => vec![(format!("no plan: {why}"), TextRole::Warning)],
        Some(Ok(preview)) if preview.lines.is_empty() => vec![("nothing to do".into(), TextRole::Dim)],
        Some(Ok(preview)) => preview
            .lines
            .iter()
            .map(|line| {
                (format!("{} {}", level_glyph(line.level, theme.glyphs), line.text), level_role(line.level))
            })
            .collect(),
    }
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, editor: &Editor) {
    let title = format!("{}   ctrl-s deploys, esc leaves", editor.title);
    let (inner, hints) = split_bottom(canvas.draw_box(area, &title, TextRole::Accent), 1);
    canvas.draw_text(hints, 0, KEY_HINTS, TextRole::Dim);
    let (text, side) = if inner.width >= 96 {
        split_left(inner, inner.width * 11 / 20, 2)
    } else {
        split_top(inner, inner.height * 3 / 5)
    };
    draw_text(canvas, text, editor);
    let width = usize::from(side.width);
    let mut lines: Vec<Line<'static>> = Vec::new();
    match &editor.parsed {
        Err(errors) => {
            let items: Vec<_> = errors.0.iter().map(|e| (e.to_string(), TextRole::Critical)).collect();
            push_section(&mut lines, canvas.theme, width, &format::count_noun(items.len(), "error"), &items);
        }
        Ok(specs) => {
            push_section(
                &mut lines,
                canvas.theme,
                width,
                "CHANGES",
                &describe_changes(specs, app.view.as_deref()),
            );
            push_section(
                &mut lines,
                canvas.theme,
                width,
                "PLAN",
                &plan_lines(editor.plan.as_ref(), canvas.theme),
            );
        }
    }
    if let Some((begun, keys)) = editor.possible_keys() {
        let describe = |doc: &KeyDoc| {
            format::fit_width(
                &format!("{}: {}", doc.name(), doc.meaning),
                width.saturating_sub(4),
                canvas.glyphs().cut,
            )
        };
        let keys: Vec<_> = keys.into_iter().map(|doc| (describe(doc), TextRole::Notice)).collect();
        // Half a key is no error yet.
        if !begun.is_empty() && !keys.is_empty() {
            lines.clear();
        }
        push_section(
            &mut lines,
            canvas.theme,
            width,
            if begun.is_empty() { "KEYS HERE" } else { "TAB TAKES THE FIRST" },
            &keys,
        );
    }
    canvas.draw_lines(side, &lines, 0);
}

fn draw_text(canvas: &mut Canvas<'_>, area: Rect, editor: &Editor) {
    let area = area.intersection(canvas.buf.area);
    if area.is_empty() {
        return;
    }
    editor.area.render(area, canvas.buf);
    colour_yaml(canvas, area);
    canvas.cursor = area.positions().find(|at| canvas.buf[*at].modifier.contains(CURSOR_MARK));
    canvas.buf.set_style(area, Style::new().remove_modifier(CURSOR_MARK));
    if let Err(errors) = &editor.parsed {
        mark_errors(canvas, area, editor, errors);
    }
}

/// The numbers of lines with an error are marked, where they can be seen.
fn mark_errors(canvas: &mut Canvas<'_>, area: Rect, editor: &Editor, errors: &SpecErrors) {
    let (top, _) = editor.area.scroll_offset();
    let numbers = editor.area.line_number_width().min(area.width);
    for error in &errors.0 {
        let row =
            error.line.saturating_sub(1).checked_sub(u32::from(top)).and_then(|row| u16::try_from(row).ok());
        if let Some(row) = row.filter(|row| *row < area.height) {
            canvas.restyle_area(
                Rect { y: area.y + row, height: 1, width: numbers, ..area },
                TextRole::Critical,
            );
        }
    }
}
