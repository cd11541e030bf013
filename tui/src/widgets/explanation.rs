//! Renders the answer to `why` as lines in sections: verdict, reasons, evidence and next steps.

use quorate_model::spec::MaxLoss;
use quorate_paint::format;
use quorate_paint::theme::{TextRole, Theme};
use quorate_view::{EvidenceKind, Explanation as Answer, OperationKindView, OperationView, explain_subject};
use ratatui::text::{Line, Span};

use crate::app::App;
use crate::loss_text;
use crate::one_host::is_one_host;
use crate::rows::{RowSubject, operations};
use crate::selection_text::explain_forecasts;
use crate::target::list_data;

/// Renders the explanation as lines, or a note if the subject does not exist.
pub(crate) fn answer_lines(app: &App, subject: &RowSubject, width: usize) -> Vec<Line<'static>> {
    render_answer(app, subject, width, false)
}

/// Like `answer_lines`, without what the home screen already says: the verdict, and the next steps beside a table of
/// choices.
pub(crate) fn reason_lines(app: &App, subject: &RowSubject, width: usize) -> Vec<Line<'static>> {
    render_answer(app, subject, width, true)
}

fn render_answer(app: &App, subject: &RowSubject, width: usize, is_brief: bool) -> Vec<Line<'static>> {
    let question = match subject {
        RowSubject::Node(node) => Some(format!("node {node}")),
        RowSubject::Service(service) => Some(format!("service {service}")),
        RowSubject::Instance(key) => Some(format!("instance {key}")),
        _ => None,
    };
    // The whole answer names suspects from other rows too.
    let whole =
        question.filter(|_| !is_brief).and_then(|question| explain_subject(app.view.as_ref()?, &question));
    let answer = match subject {
        _ if whole.is_some() => whole.as_deref(),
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
    let mut lines = match app.explain_if_well(subject) {
        // The panes of home have these sentences already.
        Some(_) if is_brief => Vec::new(),
        Some(facts) => {
            let mut lines = Vec::new();
            push_section(
                &mut lines,
                &app.theme,
                width,
                "",
                &[("It is healthy.".to_owned(), TextRole::Accent)],
            );
            push_section(&mut lines, &app.theme, width, "", &facts);
            push_section(&mut lines, &app.theme, width, "NEXT", &next_step_lines(answer, app.view_age_ms()));
            lines
        }
        None => explanation_lines(answer, app, width, is_brief),
    };
    if let Some(text) = describe_blocked_data(app, subject).filter(|_| !is_brief) {
        lines.insert(0, Line::styled(format!("  {text}"), app.theme.style_for(TextRole::Warning)));
    }
    if let (RowSubject::Node(_), Some(view)) = (subject, app.view.as_deref().filter(|view| is_one_host(view)))
    {
        let (mut texts, role) = app.word_host_loss(view);
        push_section(&mut lines, &app.theme, width, "", &[(texts.swap_remove(0), role)]);
    } else if let RowSubject::Node(node) = subject
        && let Some(view) = app.view.as_deref().filter(|view| view.standing.quorum)
    {
        let mut loss = if is_brief {
            loss_text::describe_loss_briefly(&app.outlook, node, view)
        } else {
            loss_text::describe_loss(&app.outlook, node)
        };
        loss.extend(app.queries.outlook_error.iter().map(|why| (format!("not known: {why}"), TextRole::Dim)));
        push_section(&mut lines, &app.theme, width, "IF IT DIED NOW", &loss);
    }
    if !is_brief {
        push_section(&mut lines, &app.theme, width, "FORECAST", &explain_forecasts(app, subject));
        if let RowSubject::Instance(key) = subject
            && let Some(pid) = app.find_instance(key).and_then(|instance| instance.pid)
        {
            push_section(&mut lines, &app.theme, width, "PROCESS", &[(format!("pid {pid}"), TextRole::Base)]);
        }
    }
    lines
}

/// Says where a blocked subject's data are, and whether it would start without them once there is evidence.
fn describe_blocked_data(app: &App, subject: &RowSubject) -> Option<String> {
    let spec = &app.service_under(subject).filter(|service| service.spec.state.dir.is_some())?.spec;
    if spec.declares_only_database() && list_data(app, subject).iter().all(|data| data.volumes.is_empty()) {
        return None;
    }
    let max_loss = spec.own_max_loss().or(app.view.as_ref()?.cluster.max_loss);
    let is_chosen = list_data(app, subject).iter().any(|data| data.choice.is_some());
    let waits = max_loss == Some(MaxLoss::Nothing) && !is_chosen;
    let has_standby =
        !is_chosen && list_data(app, subject).iter().any(|data| data.best_standby().is_some() && !data.waits);
    let fate = match (has_standby, waits) {
        (true, _) => "elsewhere it starts on a standby copy, while that is within state.max_loss",
        (false, true) => "even with evidence, it waits for them",
        (false, false) => "elsewhere it starts without them",
    };
    let blocking = app.blocking_nodes(subject);
    (!blocking.is_empty()).then(|| format!("Its data are on {}: {fate}.", format::name_some(&blocking)))
}

fn missing_lines(theme: &Theme) -> Vec<Line<'static>> {
    vec![Line::styled("it is not there any more; the events may say why", theme.style_for(TextRole::Dim))]
}

/// Adds a text that takes the whole width.
pub(crate) fn push_wrapped(
    out: &mut Vec<Line<'static>>,
    theme: &Theme,
    width: usize,
    text: &str,
    role: TextRole,
) {
    let parts = format::wrap_text(&format::clean(text), width);
    out.extend(parts.into_iter().map(|part| Line::styled(part, theme.style_for(role))));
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

/// Adds items with their heading at the left of the first; a long heading has a line of its own.
pub(crate) fn push_labelled(
    out: &mut Vec<Line<'static>>,
    app: &App,
    width: usize,
    mut heading: &str,
    items: &[(String, TextRole)],
) {
    const LABEL_WIDTH: usize = 12;
    let mut lines = Vec::new();
    push_section(&mut lines, &app.theme, width.saturating_sub(LABEL_WIDTH), "", items);
    let label = |text: &str| Span::styled(format!("{text:LABEL_WIDTH$}"), app.theme.style_for(TextRole::Dim));
    if heading.len() > LABEL_WIDTH && !items.is_empty() {
        out.push(label(std::mem::take(&mut heading)).into());
    }
    out.extend(lines.into_iter().map(|line| {
        Line::from(vec![label(std::mem::take(&mut heading)), Span::styled(line.to_string(), line.style)])
    }));
}

fn evidence_lines(answer: &Answer, age_ms: u64) -> Vec<(String, TextRole)> {
    let line = |e: &quorate_view::EvidenceView| {
        let (tick, role) = if e.holds { ("[x]", TextRole::Ok) } else { ("[ ]", TextRole::Base) };
        let left = e.left_ms.map(|ms| format!(", {} to go", format::time_left(ms.saturating_sub(age_ms))));
        let kind = e.kind.as_str().replace('_', " ");
        // An open item must not read as if it had happened.
        let kind = match e.kind {
            EvidenceKind::Fenced | EvidenceKind::Rebooted | EvidenceKind::Attested if !e.holds => {
                format!("not {kind}")
            }
            EvidenceKind::StopAcknowledged if !e.holds => "no stop acknowledged".to_owned(),
            _ => kind,
        };
        (format!("{tick} {kind}: {}{}", e.detail, left.unwrap_or_default()), role)
    };
    answer.evidence.iter().map(line).collect()
}

/// Renders the next steps, each with its remaining time.
pub(crate) fn next_step_lines(answer: &Answer, age_ms: u64) -> Vec<(String, TextRole)> {
    let line = |n: &quorate_view::NextStepView| {
        let when = n.when_ms.map_or_else(String::new, |ms| match ms.saturating_sub(age_ms) {
            0 => " now".to_owned(),
            ms => format!(" in {}", format::time_left(ms)),
        });
        let condition = n.condition.as_ref().map_or_else(String::new, |c| format!(", if {c}"));
        (format!("{}{when}{condition}", n.what), TextRole::Notice)
    };
    answer.next.iter().map(line).collect()
}

fn explanation_lines(answer: &Answer, app: &App, width: usize, is_brief: bool) -> Vec<Line<'static>> {
    let theme = &app.theme;
    let age_ms = app.view_age_ms();
    let mut out = Vec::new();
    if !is_brief {
        push_section(&mut out, theme, width, "", &[(answer.verdict.clone(), TextRole::Accent)]);
    }
    let because: Vec<_> = answer.because.iter().map(|b| (format!("- {b}"), TextRole::Base)).collect();
    push_section(&mut out, theme, width, "BECAUSE", &because);
    let ticks = evidence_lines(answer, age_ms);
    push_section(&mut out, theme, width, "EVIDENCE that would let it start elsewhere (one suffices)", &ticks);
    if !(is_brief && app.has_decision()) {
        push_section(&mut out, theme, width, "NEXT", &next_step_lines(answer, age_ms));
    }
    out
}

fn operation_lines(o: &OperationView, app: &App, width: usize) -> Vec<Line<'static>> {
    let mut out = Vec::new();
    let theme = &app.theme;
    let what = format!("{} of {}: {}", operations::kind_name(o.kind), o.target, operations::phase_name(o));
    push_section(&mut out, theme, width, "", &[(what, TextRole::Accent)]);
    let mut facts =
        vec![(format!("asked for by {} at {}", o.by, app.clock.date_time(o.begun_at)), TextRole::Base)];
    if let Some(to) = &o.to {
        let relation = if o.kind == OperationKindView::Fence { "carried out by" } else { "to" };
        facts.push((format!("{relation} {to}"), TextRole::Base));
    }
    if o.total > 0 && o.result.is_none() {
        facts.push((format!("{} of {} done", o.done, o.total), TextRole::Base));
    }
    if o.bytes_total > 0 && o.result.is_none() {
        let done = format::byte_size(o.bytes);
        let all = format::byte_size(o.bytes_total);
        facts.push((format!("{done} of {all} copied at {}/s", format::byte_size(o.rate)), TextRole::Base));
    }
    push_section(&mut out, theme, width, "", &facts);
    let blocked: Vec<_> =
        o.blocked.iter().map(|b| (format!("- {}: {}", b.what, b.why), TextRole::Warning)).collect();
    push_section(&mut out, theme, width, "WAITS", &blocked);
    let mut steps: Vec<_> = o
        .history
        .iter()
        .map(|note| (format!("{} {}", app.clock.clock_time(note.at), note.describe()), TextRole::Dim))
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
        next.push((format!("at the latest {}", app.clock.clock_time(end)), TextRole::Notice));
    }
    push_section(&mut out, theme, width, "NEXT", &next);
    push_section(&mut out, theme, width, "STEPS", &steps);
    out
}
