//! The lines below the list of releases: why one has failed, its choices, its stages and its changes.

use quorate_model::access::Role;
use quorate_model::ids::ServiceName;
use quorate_paint::format;
use quorate_paint::theme::TextRole;
use quorate_state::ReleaseFate;
use quorate_view::ClusterView;
use ratatui::text::{Line, Span};

use super::answers::{FileDiffLine, ListedRehearsal, ListedRelease, ReleaseList};
use super::stages::{StageRow, StageStanding, list_stages};
use super::state::ReleaseBrowser;
use crate::app::App;
use crate::commands::UiCommand;

const BAR_WIDTH: usize = 10;

fn span(app: &App, text: impl Into<String>, role: TextRole) -> Span<'static> {
    Span::styled(text.into(), app.theme.style_for(role))
}

pub(crate) fn wrap_lines(app: &App, text: &str, role: TextRole, width: usize) -> Vec<Line<'static>> {
    let parts = format::wrap_text(&format::clean(text), width);
    parts.into_iter().map(|part| Line::from(span(app, part, role))).collect()
}

/// Returns how far the selected release has come. Of one that was done, only the rehearsal remains.
pub(crate) fn progress_lines(
    app: &App,
    browser: &ReleaseBrowser,
    view: &ClusterView,
    width: usize,
) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    let selected = browser.selected().filter(|_| browser.marked_pair().is_none());
    let Some((list, release)) = browser.list.as_ref().zip(selected) else { return lines };
    if let Some(because) = &release.failure {
        let (lead, role) = match release.failed_service {
            Some(_) => ("Failed", TextRole::Critical),
            None => ("Given up", TextRole::Warning),
        };
        lines.extend(wrap_lines(app, &format!("{lead}: {because}"), role, width));
    }
    lines.extend(
        describe_remains(list, release).iter().flat_map(|it| wrap_lines(app, it, TextRole::Warning, width)),
    );
    if release.fate == Some(ReleaseFate::Held) {
        lines.extend(choice_lines(app, list, release, width));
    }
    // A rehearsal that no release has followed is newer than all of them.
    let unreleased = list.rehearsals.iter().filter(|it| it.release.is_none() && browser.cursor_row() == 0);
    let own = list.rehearsals.iter().filter(|it| it.release == Some(release.number));
    lines.extend(unreleased.chain(own).flat_map(|rehearsal| rehearsal_lines(app, rehearsal, width)));
    let stages = list_stages(list, release, view);
    let name_width = stages.iter().map(|stage| stage.name.len()).max().unwrap_or(0);
    lines.extend(stages.iter().map(|stage| stage_line(app, stage, name_width)));
    lines
}

/// The first stage of a release, with its findings below it.
fn rehearsal_lines(app: &App, rehearsal: &ListedRehearsal, width: usize) -> Vec<Line<'static>> {
    let glyphs = app.theme.glyphs;
    let (glyph, role) = match rehearsal {
        ListedRehearsal { is_running: true, .. } => (glyphs.arrow, TextRole::Notice),
        ListedRehearsal { has_failed: true, .. } => (glyphs.critical, TextRole::Critical),
        ListedRehearsal { has_warnings: true, .. } => (glyphs.warning, TextRole::Warning),
        ListedRehearsal { .. } => (glyphs.ok, TextRole::Ok),
    };
    let name = if rehearsal.release.is_some() { "rehearsal" } else { "rehearsal of the next release" };
    let mut lines = wrap_lines(app, &format!("{glyph} {name} {}", rehearsal.outcome), role, width);
    for finding in &rehearsal.findings {
        for mut line in wrap_lines(app, finding, TextRole::Base, width.saturating_sub(2)) {
            line.spans.insert(0, span(app, "  ", TextRole::Base));
            lines.push(line);
        }
    }
    lines
}

/// Says what a failed release has left behind, or what no longer runs of the current one.
fn describe_remains(list: &ReleaseList, release: &ListedRelease) -> Option<String> {
    if list.current == Some(release.number) && !list.departed.is_empty() {
        return Some(format!("Not running in this release now: {}.", list.departed.join(", ")));
    }
    let label = |step: &ServiceName| {
        let member = release.members.iter().find(|member| member.service == *step);
        member.map_or_else(|| step.to_string(), |member| member.label.clone())
    };
    match &Vec::from_iter(release.finished_steps.iter().map(label))[..] {
        [] => None,
        [step] => Some(format!("The step {step} has run, and its changes stay.")),
        steps => Some(format!("The steps {} have run, and their changes stay.", steps.join(", "))),
    }
}

fn choice_lines(app: &App, list: &ReleaseList, release: &ListedRelease, width: usize) -> Vec<Line<'static>> {
    let way_back = list.find_before(release.number);
    let reason = match (way_back, &list.irreversible) {
        (None, _) => "Not rolled back, because there is no earlier release to return to.".to_owned(),
        (_, Some(service)) => {
            format!("Not rolled back, because the new version of {service} may have changed data.")
        }
        (_, None) => "Not rolled back, because the rollback was refused.".to_owned(),
    };
    let back = way_back.filter(|_| list.irreversible.is_some()).map(|number| {
        (UiCommand::Rollback, format!("go back to release {number}; the data stay as they are"))
    });
    let choices = back.into_iter().chain([(UiCommand::Deploy, "deploy a corrected file".to_owned())]);
    let mut lines = wrap_lines(app, &reason, TextRole::Base, width);
    for (cmd, words) in choices.filter(|(cmd, _)| app.explain_denial(*cmd).is_none()) {
        let key = span(app, app.keymap.name_key(cmd) + " ", TextRole::Key);
        lines.push(Line::from(vec![key, span(app, words, TextRole::Base)]));
    }
    lines
}

fn stage_line(app: &App, stage: &StageRow, name_width: usize) -> Line<'static> {
    let glyphs = app.theme.glyphs;
    let (glyph, role) = match stage.standing {
        StageStanding::Idle => (glyphs.dot, TextRole::Dim),
        StageStanding::Active => (glyphs.arrow, TextRole::Notice),
        StageStanding::Done => (glyphs.ok, TextRole::Ok),
        StageStanding::Failed => (glyphs.critical, TextRole::Critical),
    };
    let mut spans = vec![
        span(app, glyph, role),
        span(app, format!(" {:<name_width$}  ", stage.name), TextRole::Base),
        span(app, format!("{:<11}", stage.word), role),
    ];
    if let Some((healthy, wanted)) = stage.progress {
        let filled = BAR_WIDTH * healthy / wanted.max(1);
        spans.push(span(app, glyphs.full.repeat(filled), role));
        let rest = format!("{} {healthy} of {wanted} healthy", glyphs.empty.repeat(BAR_WIDTH - filled));
        spans.push(span(app, rest, TextRole::Dim));
    }
    Line::from(spans)
}

pub(crate) fn change_lines(app: &App, browser: &ReleaseBrowser, width: usize) -> Vec<Line<'static>> {
    let Some((from, to)) = browser.compared_pair() else {
        return wrap_lines(app, "There is no earlier release to compare with.", TextRole::Dim, width);
    };
    let changes = match browser.shown_comparison() {
        None => return Vec::new(),
        Some(Err(why)) => return wrap_lines(app, why, TextRole::Warning, width),
        Some(Ok(comparison)) => &comparison.changes,
    };
    let lead = if changes.is_empty() { "No changes" } else { "Changes" };
    let limit = if app.role == Some(Role::Viewer) { " that a viewer may see" } else { "" };
    let mut lines =
        wrap_lines(app, &format!("{lead} from release {from} to {to}{limit}"), TextRole::Title, width);
    let name_width = changes.iter().map(|(service, _)| service.len()).max().unwrap_or(0) + 2;
    for of_service in changes.chunk_by(|one, other| one.0 == other.0) {
        let mut name = format::clean(&of_service[0].0);
        for (_, text) in of_service {
            for mut line in wrap_lines(app, text, TextRole::Base, width.saturating_sub(name_width)) {
                line.spans.insert(0, span(app, format!("{name:<name_width$}"), TextRole::Accent));
                lines.push(line);
                name.clear();
            }
        }
    }
    lines
}

pub(crate) fn file_lines(app: &App, browser: &ReleaseBrowser) -> Vec<Line<'static>> {
    let Some(Ok(comparison)) = browser.shown_comparison() else { return Vec::new() };
    let lines = comparison.file.iter().map(|line| {
        let (sign, text, role) = match line {
            FileDiffLine::Heading(service) => ("@", service, TextRole::Accent),
            FileDiffLine::Same(text) => (" ", text, TextRole::Dim),
            FileDiffLine::Removed(text) => ("-", text, TextRole::Critical),
            FileDiffLine::Added(text) => ("+", text, TextRole::Ok),
        };
        Line::from(span(app, format!("{sign} {}", format::clean(text)), role))
    });
    lines.collect()
}
