//! Why something runs, stops or waits: the planner's answer with its evidence and what follows, and the commands that
//! may help, each with a key that works here.

use quorate_core::view::{Explanation as Answer, NodeState, OperationView, Severity};
use ratatui::layout::Rect;
use ratatui::text::Line;

use super::{Popup, scroll_by_key};
use crate::app::App;
use crate::canvas::{Canvas, centered_area, split_bottom};
use crate::commands::{self, BLOCKED, UiCommand, key_role};
use crate::format;
use crate::keymap::Chord;
use crate::loss_text;
use crate::mouse::ClickTarget;
use crate::msg::CockpitRequest;
use crate::rows::{RowSubject, instances, operations};
use crate::theme::{TextRole, Theme};
use crate::update;

/// The question on screen.
#[derive(Debug)]
pub(crate) struct WhyPopup {
    pub subject: RowSubject,
    pub scroll: usize,
}

pub(crate) fn open_answer(app: &mut App, subject: RowSubject) {
    app.popups.push(Popup::Why(WhyPopup { subject, scroll: 0 }));
}

/// What may help where something waits, the harmless first, each with what it costs.
const REMEDIES: [(UiCommand, &str); 10] = [
    (UiCommand::Start, "runs it again as it was"),
    (UiCommand::Uncordon, "lets instances be placed there again"),
    (UiCommand::Rollback, "replaces its instances with an earlier version"),
    (UiCommand::Edit, "change what it runs or needs; you see the plan first"),
    (UiCommand::Scale, "want fewer instances, or more"),
    (UiCommand::Cancel, "stops it, and undoes what can be undone"),
    (UiCommand::ChooseData, "lists the copies of its data; nothing is erased"),
    (UiCommand::Fence, "powers the whole node off; nothing runs twice"),
    (UiCommand::Attest, "your word: if you are wrong, a service runs twice"),
    (UiCommand::ShowLogs, "see what it printed"),
];

/// The ways out for a subject, each with what it costs.
fn available_remedies(app: &App, subject: &RowSubject) -> Vec<(UiCommand, &'static str)> {
    let (context, well) = (app.command_context_of(subject), is_healthy(app, subject));
    let is_about_data = crate::actions::list_data(app, subject).iter().any(|data| data.is_unsettled());
    let offered = REMEDIES.into_iter().filter(|(cmd, _)| {
        let helps = match cmd {
            UiCommand::Fence | UiCommand::Attest => !well,
            UiCommand::ChooseData => is_about_data,
            // Another spec frees nothing that is blocked, and brings back no data.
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

/// Is there nothing to get out of?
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
        // What follows is about the subject of this answer, and comes back to it.
        app.popups.push(Popup::Why(why));
        return update::run_command(app, cmd, Chord::ENTER);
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
        Some(format!(", or just wait: {node} is fenced by itself in {}", format::time_span(left + 999)))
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

/// The answer as lines; empty subjects and vanished ones say so.
pub(crate) fn answer_lines(app: &App, subject: &RowSubject, width: usize) -> Vec<Line<'static>> {
    let answer = match subject {
        RowSubject::Node(node) => app.find_node(node).map(|n| &*n.why),
        RowSubject::Service(service) => app.find_service(service).map(|s| &*s.why),
        RowSubject::Job(name, _) => app.find_job(name).map(|job| &*job.why),
        RowSubject::Instance(key) => app.find_instance(key).map(|i| &*i.why),
        RowSubject::Operation(id) => {
            return app
                .find_operation(*id)
                .map_or_else(|| missing_lines(&app.theme), |o| operation_lines(o, app, width));
        }
        RowSubject::Nothing => None,
    };
    let Some(answer) = answer else { return missing_lines(&app.theme) };
    let mut lines = explanation_lines(answer, &app.theme, app.view_age_ms(), width);
    let blocking = app.blocking_nodes(subject);
    if !blocking.is_empty()
        && app.service_under(subject).is_some_and(|service| service.spec.state_dir.is_some())
    {
        let text =
            format!("  Its data are on {}: elsewhere it starts without them.", format::name_some(&blocking));
        lines.insert(0, Line::styled(text, app.theme.style_for(TextRole::Warning)));
    }
    if let RowSubject::Node(node) = subject
        && app.view.as_ref().is_some_and(|view| view.standing.quorum)
    {
        let mut loss = loss_text::describe_loss(&app.outlook, node);
        loss.extend(app.queries.outlook_error.iter().map(|why| (format!("not known: {why}"), TextRole::Dim)));
        push_section(&mut lines, &app.theme, width, "IF IT DIED NOW", &loss);
    }
    lines
}

fn missing_lines(theme: &Theme) -> Vec<Line<'static>> {
    vec![Line::styled("it is not there any more; the events may say why", theme.style_for(TextRole::Dim))]
}

/// Adds a heading and its wrapped items.
pub(crate) fn push_section(
    out: &mut Vec<Line<'static>>,
    theme: &Theme,
    width: usize,
    heading: &str,
    items: &[(String, TextRole)],
) {
    if items.is_empty() {
        return;
    }
    if !heading.is_empty() {
        out.push(Line::styled(heading.to_owned(), theme.style_for(TextRole::Title)));
    }
    for (text, role) in items {
        for (at, part) in
            format::wrap_text(&format::clean(text), width.saturating_sub(4)).into_iter().enumerate()
        {
            let inset = if at == 0 { "  " } else { "    " };
            out.push(Line::styled(format!("{inset}{part}"), theme.style_for(*role)));
        }
    }
}

/// The ticked list of evidence.
pub(crate) fn evidence_lines(answer: &Answer, age_ms: u64) -> Vec<(String, TextRole)> {
    let line = |e: &quorate_core::view::EvidenceView| {
        let (tick, role) = if e.holds { ("[x]", TextRole::Ok) } else { ("[ ]", TextRole::Base) };
        let left = e.left_ms.map(|ms| format!(", {} to go", format::time_left(ms.saturating_sub(age_ms))));
        (format!("{tick} {}: {}{}", e.kind.replace('_', " "), e.detail, left.unwrap_or_default()), role)
    };
    answer.evidence.iter().map(line).collect()
}

/// What happens next by itself, with the time left.
pub(crate) fn next_step_lines(answer: &Answer, age_ms: u64) -> Vec<(String, TextRole)> {
    let line = |n: &quorate_core::view::NextStepView| {
        let when = n.when_ms.map_or_else(String::new, |ms| match ms.saturating_sub(age_ms) {
            0 => " now".to_owned(),
            ms => format!(" in {}", format::time_left(ms)),
        });
        let condition = n.condition.as_ref().map_or_else(String::new, |c| format!(", if {c}"));
        (format!("{}{when}{condition}", n.what), TextRole::Notice)
    };
    answer.next.iter().map(line).collect()
}

fn explanation_lines(answer: &Answer, theme: &Theme, age_ms: u64, width: usize) -> Vec<Line<'static>> {
    let mut out = Vec::new();
    push_section(&mut out, theme, width, "", &[(answer.verdict.clone(), TextRole::Accent)]);
    let because: Vec<_> = answer.because.iter().map(|b| (format!("- {b}"), TextRole::Base)).collect();
    push_section(&mut out, theme, width, "BECAUSE", &because);
    let ticks = evidence_lines(answer, age_ms);
    push_section(&mut out, theme, width, "EVIDENCE that would let it start elsewhere (one suffices)", &ticks);
    push_section(&mut out, theme, width, "NEXT", &next_step_lines(answer, age_ms));
    out
}

fn operation_lines(o: &OperationView, app: &App, width: usize) -> Vec<Line<'static>> {
    let mut out = Vec::new();
    let theme = &app.theme;
    let what = format!("{} of {}: {}", operations::kind_name(o.kind), o.target, operations::phase_name(o));
    push_section(&mut out, theme, width, "", &[(what, TextRole::Accent)]);
    let mut facts =
        vec![(format!("asked for by {} at {}", o.by, format::date_time(o.begun_at)), TextRole::Base)];
    if let Some(to) = &o.to {
        facts.push((format!("to {to}"), TextRole::Base));
    }
    if o.total > 0 && o.result.is_none() {
        facts.push((format!("{} of {} done", o.done, o.total), TextRole::Base));
    }
    if o.bytes_total > 0 && o.result.is_none() {
        let (done, all) = (format::byte_size(o.bytes), format::byte_size(o.bytes_total));
        facts.push((format!("{done} of {all} copied at {}/s", format::byte_size(o.rate)), TextRole::Base));
    }
    push_section(&mut out, theme, width, "", &facts);
    let blocked: Vec<_> =
        o.blocked.iter().map(|b| (format!("- {}: {}", b.what, b.why), TextRole::Warning)).collect();
    push_section(&mut out, theme, width, "WAITS", &blocked);
    let mut steps: Vec<_> = o
        .history
        .iter()
        .map(|note| (format!("{} {}", format::clock_time(note.at), note.text), TextRole::Dim))
        .collect();
    let mut next = Vec::new();
    match (&o.result, o.eta_ms) {
        (Some(result), _) => steps.push((format!("it ended: {result}"), TextRole::Base)),
        (None, Some(ms)) => {
            next.push((
                format!("done in about {}", format::time_left(ms.saturating_sub(app.view_age_ms()))),
                TextRole::Notice,
            ));
        }
        (None, None) => {}
    }
    if let Some(end) = o.worst_case_end.filter(|_| o.result.is_none()) {
        next.push((format!("at the latest {}", format::clock_time(end)), TextRole::Notice));
    }
    push_section(&mut out, theme, width, "NEXT", &next);
    push_section(&mut out, theme, width, "STEPS", &steps);
    out
}
