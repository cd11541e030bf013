//! The contents of the dialog before a node is fenced: whether it is allowed and by which quorum, which instances lose
//! their node and where they would go, the evidence, what happens otherwise, and how to undo it. The planner is asked
//! for this, and the confirmed command is bound to the revision of its answer.

use quorate_core::ids::NodeId;
use quorate_core::view::WITHOUT_NEWEST_DATA;
use quorate_core::view::{ClusterView, EvidenceView, FenceTerms, NodeView, fence_terms};
use ratatui::text::{Line, Span};
use unicode_width::UnicodeWidthStr;

use super::Popup;
use super::dialog::Dialog;
use super::why::push_section;
use crate::app::App;
use crate::format;
use crate::msg::{CockpitRequest, DisplacedSlot, FenceForecast};
use crate::theme::{TextRole, Theme};

/// The planner is not asked more often.
const MIN_ASK_INTERVAL_MS: u64 = 1_000;
/// An answer older than this is asked for again even if no revision came: time alone changes it.
const MAX_ANSWER_AGE_MS: u64 = 5_000;
/// An open question to the planner is given up after this.
const ANSWER_TIMEOUT_MS: u64 = 20_000;
/// How many instances of each kind are named.
const MAX_NAMED: usize = 4;
/// Of what happens by itself so much is listed.
const MAX_FORECAST_LINES: usize = 8;
/// How the planner says that it did not look so far ahead: what was not planned to its end is not lost.
const NOT_FORESEEN: &str = "not foreseen";
/// From this width on, the displaced instances and the evidence are side by side.
const TWO_COLUMN_WIDTH: usize = 92;

/// The planner's part of the dialog.
#[derive(Debug, Clone)]
pub(crate) struct FenceQuestion {
    pub node: NodeId,
    /// The number of the open request to the planner, and when it was sent.
    open_request: Option<u64>,
    asked_ms: u64,
    answer: Option<Result<FenceForecast, String>>,
    answered_ms: u64,
}

/// Sends the first request to the planner.
pub(crate) fn ask_planner(app: &mut App, node: &NodeId) -> (FenceQuestion, CockpitRequest) {
    let id = app.next_request_id();
    let question = FenceQuestion {
        node: node.clone(),
        open_request: Some(id),
        asked_ms: app.now_ms,
        answer: None,
        answered_ms: 0,
    };
    (question, CockpitRequest::ForecastFence { id, node: node.clone() })
}

/// Asks the planner again once the cluster has changed. Not while the fencing is armed: what is confirmed must be what
/// is shown.
pub(crate) fn refresh_forecast(app: &mut App) -> Vec<CockpitRequest> {
    let (now, revision) = (app.now_ms, app.view.as_ref().map(|view| view.revision));
    let Some(Popup::Dialog(dialog)) = app.popups.last() else { return Vec::new() };
    let Some(question) = dialog.fence.as_ref().filter(|_| dialog.armed_left_ms(now).is_none()) else {
        return Vec::new();
    };
    let since = now.saturating_sub(question.asked_ms);
    let moved = match &question.answer {
        Some(Ok(answer)) => {
            Some(answer.revision) < revision || now.saturating_sub(question.answered_ms) > MAX_ANSWER_AGE_MS
        }
        Some(Err(_)) | None => true,
    };
    if since < MIN_ASK_INTERVAL_MS || !moved || (question.open_request.is_some() && since < ANSWER_TIMEOUT_MS)
    {
        return Vec::new();
    }
    let node = question.node.clone();
    let id = app.next_request_id();
    if let Some(Popup::Dialog(dialog)) = app.popups.last_mut()
        && let Some(question) = &mut dialog.fence
    {
        (question.open_request, question.asked_ms) = (Some(id), now);
    }
    vec![CockpitRequest::ForecastFence { id, node }]
}

/// Accepts the planner's answer, unless the dialog was armed meanwhile.
pub(crate) fn receive_forecast(app: &mut App, id: u64, outcome: Result<FenceForecast, String>) {
    let now = app.now_ms;
    let waits = |popup: &&mut Popup| matches!(popup, Popup::Dialog(dialog) if dialog.fence.as_ref().is_some_and(|question| question.open_request == Some(id)));
    let Some(Popup::Dialog(dialog)) = app.popups.iter_mut().find(waits) else { return };
    let armed = dialog.armed_left_ms(now).is_some();
    let Some(question) = &mut dialog.fence else { return };
    question.open_request = None;
    if armed {
        return;
    }
    if let Ok(answer) = &outcome {
        dialog.expected_revision = Some(answer.revision);
    }
    (question.answer, question.answered_ms) = (Some(outcome), now);
}

/// Why this cannot be confirmed, whatever is typed.
pub(crate) fn explain_refusal(app: &App, dialog: &Dialog) -> Option<String> {
    let question = dialog.fence.as_ref()?;
    let Some((view, node)) = app.view.as_ref().and_then(|view| Some((view, view.nodes.get(&question.node)?)))
    else {
        return Some(format!("{} is not part of the cluster any more", question.node));
    };
    let terms = fence_terms(view, node);
    match &question.answer {
        _ if !terms.allowed => Some(format!("not allowed: {}", terms.allowance)),
        None => Some("the planner has not answered yet what it leads to".to_owned()),
        Some(Err(why)) => Some(format!("not known what it leads to: {why}")),
        Some(Ok(_)) => None,
    }
}

/// All of it in lines.
pub(crate) fn question_lines(app: &App, question: &FenceQuestion, width: usize) -> Vec<Line<'static>> {
    let theme = &app.theme;
    let mut out = Vec::new();
    let Some((view, node)) = app.view.as_ref().and_then(|view| Some((view, view.nodes.get(&question.node)?)))
    else {
        push_section(
            &mut out,
            theme,
            width,
            "",
            &[("it is not part of the cluster any more".into(), TextRole::Critical)],
        );
        return out;
    };
    let terms = fence_terms(view, node);
    let (word, role) =
        if terms.allowed { ("ALLOWED", TextRole::Ok) } else { ("NOT ALLOWED", TextRole::Critical) };
    push_section(&mut out, theme, width, "", &[(clean_text(&format!("{word}: {}", terms.allowance)), role)]);
    push_section(&mut out, theme, width, "", &method_lines(&terms));
    push_section(
        &mut out,
        theme,
        width,
        "",
        &[(clean_text(&format!("UNDO: {}", terms.undo)), TextRole::Base)],
    );
    let age = app.view_age_ms();
    if width >= TWO_COLUMN_WIDTH {
        let column = width / 2;
        let mut left = Vec::new();
        push_section(&mut left, theme, column - 2, "BLAST RADIUS", &impact_lines(question, node));
        let mut right = Vec::new();
        push_section(&mut right, theme, width - column, "BECAUSE", &reason_lines(&terms));
        let heading = if node.why.evidence.is_empty() { "" } else { "EVIDENCE by other ways, one suffices" };
        push_section(
            &mut right,
            theme,
            width - column,
            heading,
            &evidence_lines(view, node, age, width - column),
        );
        out.extend(join_columns(left, right, column));
        push_section(&mut out, theme, width, "IF YOU DO NOTHING", &forecast_lines(app, question));
    } else {
        push_section(&mut out, theme, width, "BLAST RADIUS", &impact_lines(question, node));
        // On a small screen the first reason; all of them with w.
        push_section(
            &mut out,
            theme,
            width,
            "",
            &reason_lines(&terms).into_iter().take(2).collect::<Vec<_>>(),
        );
        let heading = if node.why.evidence.is_empty() { "" } else { "EVIDENCE by other ways, one suffices" };
        push_section(&mut out, theme, width, heading, &evidence_lines(view, node, age, width));
        push_section(&mut out, theme, width, "IF YOU DO NOTHING", &forecast_lines(app, question));
    }
    if let Some(Ok(answer)) = &question.answer {
        let lines =
            |texts: &[String], role| texts.iter().map(|text| (clean_text(text), role)).collect::<Vec<_>>();
        push_section(
            &mut out,
            theme,
            width,
            "WILL BE DONE, in order",
            &lines(&answer.actions, TextRole::Base),
        );
        push_section(&mut out, theme, width, "AND WILL WAIT", &lines(&answer.waiting, TextRole::Warning));
    }
    out
}

/// Makes text from outside, such as a fence agent's output, harmless to show.
fn clean_text(text: &str) -> String {
    format::clean(text)
}

fn method_lines(terms: &FenceTerms) -> Vec<(String, TextRole)> {
    let line = |(at, level): (usize, &String)| {
        let lead = if at == 0 { "by" } else { "else by" };
        (clean_text(&format!("{lead} {level}, then read back")), TextRole::Base)
    };
    terms.methods.iter().enumerate().map(line).collect()
}

fn impact_lines(question: &FenceQuestion, node: &NodeView) -> Vec<(String, TextRole)> {
    let answer = match &question.answer {
        None => return vec![("asking the planner what it leads to".into(), TextRole::Dim)],
        Some(Err(why)) => return vec![(clean_text(why), TextRole::Critical)],
        Some(Ok(answer)) => answer,
    };
    let all = answer.displaced.len();
    let lose = if all == 1 { "loses its node" } else { "lose their node" };
    let mut out = vec![(format!("{} {lose}", format::count_noun(all, "instance")), TextRole::Base)];
    let critical = |loss: &&DisplacedSlot| loss.priority == "critical";
    let homeless = |loss: &&DisplacedSlot| loss.new_node.is_none();
    let named = |loss: &DisplacedSlot| match &loss.new_node {
        Some(to) if loss.because.contains(WITHOUT_NEWEST_DATA) => {
            format!("{} -> {to}: {}", loss.slot, loss.because)
        }
        Some(to) => format!("{} -> {to} (fits)", loss.slot),
        None if loss.because.starts_with(NOT_FORESEEN) => format!("{}: {}", loss.slot, loss.because),
        None => format!("{} -> NOWHERE: {}", loss.slot, loss.because),
    };
    let mut list = |what: &str, role: TextRole, losses: Vec<&DisplacedSlot>| {
        for loss in losses.iter().take(MAX_NAMED) {
            let role = if loss.new_node.is_none() { TextRole::Critical } else { role };
            out.push((clean_text(&format!("{what}: {}", named(loss))), role));
        }
        if losses.len() > MAX_NAMED {
            out.push((format!("and {} more {what}", losses.len() - MAX_NAMED), role));
        }
    };
    list("critical", TextRole::Warning, answer.displaced.iter().filter(critical).collect());
    let rest = || answer.displaced.iter().filter(|loss| !critical(loss));
    list("exclusive", TextRole::Base, rest().filter(|loss| loss.exclusive).collect());
    list("no place", TextRole::Critical, rest().filter(|loss| !loss.exclusive).filter(homeless).collect());
    let others = rest().filter(|loss| !loss.exclusive && loss.new_node.is_some()).count();
    if others > 0 {
        out.push((format!("{} replaced elsewhere", format::count_noun(others, "other")), TextRole::Base));
    }
    let state: Vec<&str> =
        answer.displaced.iter().filter(|loss| loss.local_state).map(|loss| loss.slot.as_str()).collect();
    if !state.is_empty() {
        let more = state.len().saturating_sub(MAX_NAMED);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        let names = state[..state.len().min(MAX_NAMED)].join(" ");
        out.push((format!("data not replicated: {names}{more}"), TextRole::Warning));
    }
    let costs = answer.quorum.contains("NO QUORUM");
    out.push((clean_text(&answer.quorum), if costs { TextRole::Critical } else { TextRole::Base }));
    if node.leader {
        out.push(("it leads: another will be elected".into(), TextRole::Warning));
    }
    out
}

fn reason_lines(terms: &FenceTerms) -> Vec<(String, TextRole)> {
    let alive = terms.because.first().is_some_and(|first| first.contains(" is ALIVE"));
    let role = |at: usize| if at == 0 && alive { TextRole::Critical } else { TextRole::Base };
    terms.because.iter().enumerate().map(|(at, text)| (clean_text(text), role(at))).collect()
}

/// Each kind in a few words, as many in a line as fit; what has a time counts it down.
fn evidence_lines(view: &ClusterView, node: &NodeView, age_ms: u64, width: usize) -> Vec<(String, TextRole)> {
    let short = |item: &EvidenceView| match (item.kind.as_str(), item.left_ms) {
        (_, _) if item.holds => format!("{}: {}", item.kind.replace('_', " "), item.detail),
        ("silence", Some(ms)) => {
            let left = format::time_left(ms.saturating_sub(age_ms));
            let armed = if node.armed { ", was armed" } else { "" };
            format!("silence: {left} to go{armed}")
        }
        ("fenced", _) => match crate::rows::fencing::running_fence(node, view) {
            Some(operation) => {
                format!("fenced: {}", crate::rows::fencing::describe_progress(operation, age_ms))
            }
            None if node.fencing.waiting.is_some() => "fenced: FAILED".to_owned(),
            None => "fenced: not yet".to_owned(),
        },
        ("stop_acknowledged", _) => "stop acknowledged".to_owned(),
        ("rebooted", _) => "rebooted, empty".to_owned(),
        ("attested", _) => "attested by you".to_owned(),
        (kind, _) => format!("{}: {}", kind.replace('_', " "), item.detail),
    };
    let mut out: Vec<(String, TextRole)> = Vec::new();
    for item in &node.why.evidence {
        let (tick, role) = if item.holds { ("[x]", TextRole::Ok) } else { ("[ ]", TextRole::Base) };
        let text = clean_text(&format!("{tick} {}", short(item)));
        match out.last_mut() {
            Some((line, same)) if *same == role && line.width() + text.width() + 6 <= width => {
                line.push_str(&format!("  {text}"));
            }
            _ => out.push((text, role)),
        }
    }
    out
}

/// What concerns the node or what runs there; the rest of the cluster goes on as well.
fn forecast_lines(app: &App, question: &FenceQuestion) -> Vec<(String, TextRole)> {
    let Some(Ok(answer)) = &question.answer else { return vec![("not known yet".into(), TextRole::Dim)] };
    let age = app.now_ms.saturating_sub(question.answered_ms);
    let concerns = |text: &str| {
        let mut parts = text.split(|c: char| c.is_whitespace() || matches!(c, ',' | ':' | ';' | '(' | ')'));
        parts.any(|word| {
            word == question.node.as_str() || answer.displaced.iter().any(|loss| loss.slot == word)
        })
    };
    // That a slot is free says nothing where the next line says where it starts.
    let starts = |slot: &str| {
        answer.if_not_fenced.iter().any(|line| line.what.starts_with(&format!("{slot} starts on ")))
    };
    let freed =
        |what: &str| what.split_once(" is free to start elsewhere").is_some_and(|(slot, _)| starts(slot));
    let is_relevant = |what: &str| concerns(what) && !freed(what);
    let list: Vec<_> = answer.if_not_fenced.iter().filter(|line| is_relevant(&line.what)).collect();
    let mut out: Vec<(String, TextRole)> = list
        .iter()
        .take(MAX_FORECAST_LINES)
        .map(|line| match line.after_ms.map(|ms| ms.saturating_sub(age)) {
            Some(0) => (clean_text(&format!("now: {}", line.what)), TextRole::Notice),
            Some(ms) => {
                (clean_text(&format!("in {}: {}", format::time_left(ms), line.what)), TextRole::Notice)
            }
            None => (clean_text(&line.what), TextRole::Warning),
        })
        .collect();
    if list.len() > MAX_FORECAST_LINES {
        out.push((format!("and {} more", list.len() - MAX_FORECAST_LINES), TextRole::Dim));
    }
    out
}

/// Two columns as one.
fn join_columns(left: Vec<Line<'static>>, right: Vec<Line<'static>>, column: usize) -> Vec<Line<'static>> {
    let rows = left.len().max(right.len());
    let mut sides = (left.into_iter(), right.into_iter());
    let row = |_| {
        let mut spans = styled_spans(sides.0.next());
        let used: usize = spans.iter().map(Span::width).sum();
        spans.push(Span::raw(" ".repeat(column.saturating_sub(used))));
        spans.extend(styled_spans(sides.1.next()));
        Line::from(spans)
    };
    (0..rows).map(row).collect()
}

/// A line's spans, each with the style that it had from its line.
fn styled_spans(line: Option<Line<'static>>) -> Vec<Span<'static>> {
    let Some(line) = line else { return Vec::new() };
    let style = line.style;
    line.spans.into_iter().map(|span| Span::styled(span.content, style.patch(span.style))).collect()
}

/// What the title names it by.
pub(crate) fn dialog_title(node: &NodeView, named: &str, theme: &Theme) -> String {
    let names = crate::rows::fencing::describe_levels(&node.fencing);
    let by = if names.is_empty() { String::new() } else { format!(" by {names}") };
    format::fit_width(&format!("FENCE {named}: power off{by}"), 90, theme.glyphs.cut)
}
