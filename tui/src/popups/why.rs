//! The `why` popup: why something runs, stops or waits, with the evidence, the next steps, and the commands that may
//! help.

use quorate_view::{NodeState, Severity};
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::app::App;
use crate::canvas::{Canvas, ClickTarget, centered_area, split_bottom};
use crate::commands::{BLOCKED, UiCommand, key_role};
use crate::dispatch::run_command;
use crate::keymap::{Chord, scroll_by_key};
use crate::msg::CockpitRequest;
use crate::popup_state::{Popup, WhyPopup};
use crate::rows::{RowSubject, instances};
use crate::target::list_data;
use crate::theme::TextRole;
use crate::widgets::explanation::answer_lines;
use crate::{commands, format};

/// The commands that may help, roughly the most harmless first, each with its consequence.
const REMEDIES: [(UiCommand, &str); 10] = [
    (UiCommand::Start, "runs it again as it was"),
    (UiCommand::Uncordon, "lets instances be placed there again"),
    (UiCommand::Rollback, "replaces its instances with an earlier version"),
    (UiCommand::Edit, "change what it runs or needs; you see the plan first"),
    (UiCommand::Scale, "changes the number of instances"),
    (UiCommand::Cancel, "stops it, and undoes what can be undone"),
    (UiCommand::ChooseData, "lists the copies of its data; nothing is erased"),
    (UiCommand::Fence, "powers the whole node off; nothing runs twice"),
    (UiCommand::Attest, "declares it dead; if you are wrong, a service runs twice"),
    (UiCommand::ShowLogs, "see what it printed"),
];

/// Returns the remedies that apply to a subject, each with its consequence.
fn available_remedies(app: &App, subject: &RowSubject) -> Vec<(UiCommand, &'static str)> {
    let context = app.command_context_of(subject);
    let well = is_healthy(app, subject);
    let is_about_data = list_data(app, subject).iter().any(|data| data.is_unsettled());
    let offered = REMEDIES.into_iter().filter(|(cmd, _)| {
        let helps = match cmd {
            UiCommand::Fence | UiCommand::Attest => !well,
            UiCommand::ChooseData => is_about_data,
            // Changing the spec neither unblocks an instance nor brings back its data.
            UiCommand::Edit | UiCommand::Scale | UiCommand::Rollback => {
                !well && context & BLOCKED == 0 && !is_about_data
            }
            UiCommand::ShowLogs => {
                context & BLOCKED == 0
                    && app
                        .instances_under(subject)
                        .iter()
                        .any(|it| it.node.is_some() || it.finished.is_some())
            }
            _ => true,
        };
        helps && commands::entry_of(*cmd).is_available_in(context) && app.can_run_on(*cmd, subject)
    });
    offered.collect()
}

/// True if the subject needs no remedy.
fn is_healthy(app: &App, subject: &RowSubject) -> bool {
    match subject {
        RowSubject::Node(name) => app.find_node(name).is_some_and(|node| node.state == NodeState::Alive),
        RowSubject::Service(name) => {
            app.find_service(name).is_some_and(|service| service.verdict.level < Severity::Warning)
        }
        RowSubject::Instance(key) => app
            .find_instance(key)
            .is_some_and(|instance| instances::alert_level(instance) < Severity::Warning),
        RowSubject::Job(name, _) => {
            app.find_job(name).is_some_and(|job| job.verdict.level < Severity::Warning)
        }
        RowSubject::Operation(_) | RowSubject::Nothing => true,
    }
}

pub(crate) fn on_key(app: &mut App, mut why: WhyPopup, chord: Chord) -> Vec<CockpitRequest> {
    let remedies = available_remedies(app, &why.subject);
    let numbered = chord.line_number().and_then(|at| remedies.get(at));
    if let Some(&(cmd, _)) =
        numbered.or(remedies.iter().find(|(cmd, _)| app.keymap.single_key(*cmd) == Some(chord)))
    {
        // Keep this popup open, so that the command applies to its subject and returns here.
        app.popups.push(Popup::Why(why));
        return run_command(app, cmd, Chord::ENTER);
    }
    let area = popup_area(app.size);
    let width = usize::from(area.width.saturating_sub(4));
    let lines = answer_lines(app, &why.subject, width).len() + remedies.len() + 1;
    if let Some(scroll) = scroll_by_key(why.scroll, chord, usize::from(area.height.saturating_sub(3)), lines)
    {
        why.scroll = scroll;
        app.popups.push(Popup::Why(why));
    } else if !chord.is_any_of(&["esc", "q", "w", "p", "enter"]) {
        app.show_notice(Severity::Notice, format!("{chord} does nothing in this answer; esc closes it"));
        app.popups.push(Popup::Why(why));
    }
    Vec::new()
}

fn popup_area(size: (u16, u16)) -> Rect {
    let screen = Rect { x: 0, y: 0, width: size.0, height: size.1 };
    centered_area(screen, 100.min(size.0.saturating_sub(2)), 30.min(size.1.saturating_sub(2)))
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, why: &WhyPopup) {
    let full = popup_area(app.size).intersection(area);
    let lines = answer_lines(app, &why.subject, usize::from(full.width.saturating_sub(4)));
    let remedies = available_remedies(app, &why.subject);
    let foot_height = remedies.len() as u16 + u16::from(!remedies.is_empty()) + 1;
    let height = full.height.min(lines.len().min(1_000) as u16 + foot_height + 2);
    let inner = canvas.draw_box(
        centered_area(full, full.width, height),
        &popup_title(app, &why.subject),
        TextRole::Accent,
    );
    let (text, foot) = split_bottom(inner, foot_height);
    canvas.draw_lines(text, &lines, why.scroll);
    let (ways, keys) = split_bottom(foot, 1);
    let mut blocking = app
        .target_nodes(&why.subject)
        .into_iter()
        .filter(|_| app.view.as_ref().is_some_and(|view| view.standing.quorum));
    let wait = blocking.find_map(|node| {
        let left = app.find_node(&node)?.fencing.expected_ms?.saturating_sub(app.view_age_ms());
        Some(format!(", or just wait: {node} will be fenced in {}", format::time_span(left + 999)))
    });
    canvas.draw_text(ways, 0, &format!("WHAT YOU CAN DO{}", wait.unwrap_or_default()), TextRole::Title);
    for (row, (number, (cmd, cost))) in ways.rows().skip(1).zip((1..).zip(remedies)) {
        let line = Line::from(vec![
            canvas.styled_span(format!("  {number}  {} ", app.keymap.name_key(cmd)), key_role(cmd)),
            canvas.styled_span(format!("{:<10}  ", app.command_label(cmd, &why.subject)), TextRole::Title),
            canvas.styled_span(cost, TextRole::Dim),
        ]);
        canvas.draw_buttons(row, [(line, Some(ClickTarget::Command(cmd)))]);
    }
    let more = lines.len().saturating_sub(why.scroll + usize::from(text.height));
    let scroll = if more > 0 {
        format!("j/k scroll ({})   ", format::count_noun(more, "more line"))
    } else {
        String::new()
    };
    canvas.draw_text(keys, 0, &format!("{scroll}esc closes"), TextRole::Dim);
}

fn popup_title(app: &App, subject: &RowSubject) -> String {
    match subject {
        RowSubject::Node(node) => format!("WHY node {node}"),
        RowSubject::Service(service) | RowSubject::Job(service, _) => format!("WHY {service}"),
        RowSubject::Instance(key) => {
            app.find_instance(key).map_or_else(|| "WHY".into(), |i| format!("WHY {}", i.slot))
        }
        RowSubject::Operation(id) => format!("WHY operation {id}"),
        RowSubject::Nothing => "WHY".into(),
    }
}
