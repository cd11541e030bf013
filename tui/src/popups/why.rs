//! The `why` popup: the choices that an operator has, why something runs, stops or waits, the evidence, the next steps,
//! and the commands that may help.

use quorate_paint::chord::{Chord, scroll_by_key};
use quorate_paint::format;
use quorate_paint::placement::{place_box, text_box_width};
use quorate_paint::surface::split_bottom;
use quorate_paint::theme::TextRole;
use quorate_state::plan_report::{ChoiceAction, Decision};
use quorate_status::{Remedy, RemedyInput, decisions};
use quorate_view::{ClusterView, NodeState, Severity};
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::app::App;
use crate::canvas::{Canvas, ClickTarget};
use crate::commands;
use crate::commands::{BLOCKED, UiCommand, key_role};
use crate::dispatch::run_on_subject;
use crate::msg::CockpitRequest;
use crate::popup_state::{Popup, WhyPopup};
use crate::popups::choices::{titled_lines, word_table};
use crate::rows::{RowSubject, instances};
use crate::target::list_data;
use crate::widgets::explanation::answer_lines;

/// The commands that may help, roughly the most harmless first, each with its consequence.
const REMEDIES: [(UiCommand, &str); 12] = [
    (UiCommand::Start, "runs it again as it was"),
    (UiCommand::Uncordon, "ends any drain, and allows new instances there"),
    (UiCommand::Rollback, "replaces its instances with an earlier version"),
    (UiCommand::Edit, "changes its spec; you see the plan first"),
    (UiCommand::Scale, "changes the number of instances"),
    (UiCommand::Cancel, "stops it, and undoes what can be undone"),
    (UiCommand::Stop, "stops all its instances, and keeps its definition"),
    (UiCommand::ChooseData, "lists the copies of its data; nothing is erased"),
    (UiCommand::Switchover, "lists the members that could become the primary"),
    (UiCommand::Fence, "powers the whole node off; nothing runs twice"),
    (UiCommand::Attest, "declares it dead; if it is not, a service runs twice"),
    (UiCommand::ShowLogs, "shows what it printed"),
];

/// A command that the popup offers. Its subject need not be the popup's: a drain is stuck because of a service.
struct OfferedWay {
    cmd: UiCommand,
    subject: RowSubject,
    consequence: &'static str,
}

fn find_decision<'a>(app: &'a App, subject: &RowSubject) -> Option<&'a Decision> {
    find_for_subject(app.view.as_deref()?, subject)
}

/// Lists the commands that take the choices of the subject's decision, and those that help the subject itself.
fn list_ways(app: &App, subject: &RowSubject) -> Vec<OfferedWay> {
    let decision = find_decision(app, subject);
    let decided = decision.map(|decision| list_decided(app, decision, subject)).unwrap_or_default();
    let mut ways = Vec::new();
    for (cmd, consequence) in REMEDIES {
        let mut subjects: Vec<RowSubject> =
            decided.iter().filter(|(other, _)| *other == cmd).map(|(_, subject)| subject.clone()).collect();
        subjects.dedup();
        if subjects.is_empty() && may_help(app, cmd, subject, decision) {
            subjects.push(subject.clone());
        }
        ways.extend(subjects.into_iter().map(|subject| OfferedWay { cmd, subject, consequence }));
    }
    ways
}

/// Lists the commands of a decision, each with its subject.
fn list_decided(app: &App, decision: &Decision, own: &RowSubject) -> Vec<(UiCommand, RowSubject)> {
    let mut decided: Vec<_> =
        decision.choices.iter().filter_map(|choice| find_choice_command(app, &choice.action, own)).collect();
    // A service that is in the way of a drain can be edited instead of stopped. The planner cannot foresee an edit.
    let stopped = decided.iter().filter(|(cmd, _)| *cmd == UiCommand::Stop);
    let edits: Vec<_> = stopped.map(|(_, service)| (UiCommand::Edit, service.clone())).take(1).collect();
    decided.extend(edits);
    decided
}

fn find_choice_command(
    app: &App,
    choice: &ChoiceAction,
    own: &RowSubject,
) -> Option<(UiCommand, RowSubject)> {
    let (cmd, subject) = app.find_remedy_command(&Remedy::of_choice(choice)?)?;
    // The dialog names what the node blocks if it is opened on that service or instance.
    let is_blocking = matches!(cmd, UiCommand::Fence | UiCommand::Attest)
        && app.target_nodes(own) == app.target_nodes(&subject);
    Some((cmd, if is_blocking { own.clone() } else { subject }))
}

/// True if a command may help the subject, although no decision offers it.
fn may_help(app: &App, cmd: UiCommand, subject: &RowSubject, decision: Option<&Decision>) -> bool {
    let context = app.command_context_of(subject);
    let is_about_data = || list_data(app, subject).iter().any(|data| data.is_unsettled());
    let helps = match cmd {
        UiCommand::Stop | UiCommand::Switchover => false,
        // A decision offers the fence if it helps.
        UiCommand::Fence => decision.is_none() && !is_healthy(app, subject),
        UiCommand::Attest => {
            let offers_fence = |decision: &Decision| {
                decision.choices.iter().any(|choice| matches!(choice.action, ChoiceAction::Fence { .. }))
            };
            decision.is_none_or(offers_fence) && !is_healthy(app, subject)
        }
        UiCommand::ChooseData => is_about_data(),
        // Changing the spec neither unblocks an instance nor brings back its data.
        UiCommand::Edit | UiCommand::Scale | UiCommand::Rollback => {
            !is_healthy(app, subject) && context & BLOCKED == 0 && !is_about_data()
        }
        UiCommand::ShowLogs => {
            context & BLOCKED == 0
                && app.instances_under(subject).iter().any(|it| it.node.is_some() || it.finished.is_some())
        }
        _ => true,
    };
    helps && commands::entry_of(cmd).is_available_in(context) && app.can_run_on(cmd, subject)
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
    let ways = list_ways(app, &why.subject);
    let numbered = chord.line_number().filter(|at| *at < ways.len());
    if let Some(at) = numbered.or(ways.iter().position(|way| app.keymap.single_key(way.cmd) == Some(chord))) {
        app.popups.push(Popup::Why(why));
        return choose_way(app, at);
    }
    let (area, lines) = lay_out(app, &why.subject, &ways, Rect::new(0, 0, app.size.0, app.size.1));
    let page = area.height.saturating_sub(foot_height(&ways) + 2);
    if let Some(scroll) = scroll_by_key(why.scroll, chord, usize::from(page), lines.len()) {
        why.scroll = scroll;
        app.popups.push(Popup::Why(why));
    } else if !chord.is_any_of(&["esc", "q", "w", "p", "enter"]) {
        app.show_notice(Severity::Notice, format!("{chord} does nothing in this answer; esc closes it"));
        app.popups.push(Popup::Why(why));
    }
    Vec::new()
}

/// Runs a command that the topmost popup offers. The popup stays open, so that a cancelled dialog returns to it.
pub(crate) fn choose_way(app: &mut App, at: usize) -> Vec<CockpitRequest> {
    let Some(Popup::Why(why)) = app.popups.last() else { return Vec::new() };
    let Some(way) = list_ways(app, &why.subject).into_iter().nth(at) else { return Vec::new() };
    run_on_subject(app, way.cmd, way.subject)
}

/// Returns what runs a way out: its key or, if an earlier one has the same key, its number.
fn name_input(app: &App, ways: &[OfferedWay], at: usize) -> String {
    let is_first = ways.iter().position(|way| way.cmd == ways[at].cmd) == Some(at);
    let key = app.keymap.single_key(ways[at].cmd).filter(|_| is_first);
    key.map_or_else(|| (at + 1).to_string(), |key| key.to_string())
}

fn foot_height(ways: &[OfferedWay]) -> u16 {
    ways.len() as u16 + u16::from(!ways.is_empty()) + 1
}

/// Returns the popup's box, and the lines that scroll in it.
fn lay_out(app: &App, subject: &RowSubject, ways: &[OfferedWay], screen: Rect) -> (Rect, Vec<Line<'static>>) {
    let width = text_box_width(screen.width);
    let inside = usize::from(width.saturating_sub(4));
    let mut lines = Vec::new();
    if let Some(decision) = find_decision(app, subject) {
        let mut table = word_table(app, decision).with_worst_cases(decision, app.view_age_ms());
        for row in &mut table.rows {
            let at = find_choice_command(app, &row.choice, subject).and_then(|(cmd, target)| {
                ways.iter().position(|way| way.cmd == cmd && way.subject == target)
            });
            row.input = at.map(|at| RemedyInput::Key(name_input(app, ways, at)));
        }
        lines = titled_lines(app, &table, None, inside);
        lines.push(Line::default());
    }
    lines.extend(answer_lines(app, subject, inside));
    let height = lines.len().min(1_000) as u16 + foot_height(ways) + 2;
    (place_box(screen, width, height), lines)
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, screen: Rect, app: &App, why: &WhyPopup) {
    let ways = list_ways(app, &why.subject);
    let (area, lines) = lay_out(app, &why.subject, &ways, screen);
    let inner = canvas.draw_box(area, &popup_title(app, &why.subject), TextRole::Accent);
    let (text, foot) = split_bottom(inner, foot_height(&ways));
    canvas.draw_lines(text, &lines, why.scroll);
    let (list, keys) = split_bottom(foot, 1);
    let wait = describe_wait(app, &why.subject).unwrap_or_default();
    canvas.draw_text(list, 0, &format!("WHAT YOU CAN DO{wait}"), TextRole::Title);
    let labels: Vec<String> = ways.iter().map(|way| label_way(app, way, &why.subject)).collect();
    let label_width = labels.iter().map(String::len).max().unwrap_or(0);
    for (row, (at, way)) in list.rows().skip(1).zip(ways.iter().enumerate()) {
        let line = Line::from(vec![
            canvas.styled_span(format!("  {}  {} ", at + 1, name_input(app, &ways, at)), key_role(way.cmd)),
            canvas.styled_span(format!("{:<label_width$}  ", labels[at]), TextRole::Title),
            canvas.styled_span(way.consequence, TextRole::Dim),
        ]);
        canvas.draw_buttons(row, [(line, Some(ClickTarget::Choice(at)))]);
    }
    let more = lines.len().saturating_sub(why.scroll + usize::from(text.height));
    let scroll = if more > 0 {
        format!("j/k scroll ({})   ", format::count_noun(more, "more line"))
    } else {
        String::new()
    };
    canvas.draw_text(keys, 0, &format!("{scroll}esc closes"), TextRole::Dim);
}

/// Names the command, and its service if that is not the popup's subject.
fn label_way(app: &App, way: &OfferedWay, own: &RowSubject) -> String {
    let label = app.command_label(way.cmd, &way.subject);
    match app.service_under(&way.subject).filter(|_| way.subject != *own) {
        Some(service) => format!("{label} {}", service.name),
        None => label,
    }
}

/// Says when the blocking node is fenced automatically, unless a table of choices says what waiting leads to.
fn describe_wait(app: &App, subject: &RowSubject) -> Option<String> {
    if !app.view.as_ref()?.standing.quorum || find_decision(app, subject).is_some() {
        return None;
    }
    app.target_nodes(subject).into_iter().find_map(|node| {
        let left = app.find_node(&node)?.fencing.expected_ms?.saturating_sub(app.view_age_ms());
        Some(format!(", or just wait: {node} will be fenced in {}", format::time_span(left + 999)))
    })
}

fn popup_title(app: &App, subject: &RowSubject) -> String {
    match subject {
        RowSubject::Node(node) => format!("WHY node {node}"),
        RowSubject::Service(service) | RowSubject::Job(service, _) => format!("WHY {}", service.stack_name()),
        RowSubject::Instance(key) => {
            app.find_instance(key).map_or_else(|| "WHY".into(), |i| format!("WHY {}", i.slot))
        }
        RowSubject::Operation(id) => format!("WHY operation {id}"),
        RowSubject::Nothing => "WHY".into(),
    }
}

fn find_for_subject<'a>(view: &'a ClusterView, subject: &RowSubject) -> Option<&'a Decision> {
    match subject {
        RowSubject::Node(name) => decisions::find_for_node(view, name),
        RowSubject::Service(name) | RowSubject::Job(name, _) => decisions::find_for_service(view, name),
        RowSubject::Instance(key) => decisions::find_for_instance(view, view.instances.get(key)?),
        RowSubject::Operation(id) => decisions::find_for_operation(view, *id),
        RowSubject::Nothing => None,
    }
}
