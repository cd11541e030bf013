//! The situation as plain text, to be pasted into an incident channel.

use quorate_paint::clock::LocalClock;
use quorate_paint::format;
use quorate_status::{ShellVoice, StatusLines};
use quorate_view::{ClusterView, Severity};

use crate::app::App;
use crate::rows::{nodes, operations};

/// The names that a cluster and a login have unless somebody chose one.
const UNNAMED_CLUSTER: &str = "quorate";
const UNNAMED_CONTEXT: &str = "default";

/// Returns the name of the operator's login, or else what the names of all nodes begin with, such as `prod`.
pub(crate) fn name_cluster<'a>(app: &'a App, view: &'a ClusterView) -> &'a str {
    let shared = app.names.nodes.shared_prefix();
    match app.settings.context.as_deref() {
        Some(context) if context != UNNAMED_CONTEXT => context,
        _ if view.cluster.name == UNNAMED_CLUSTER && !shared.is_empty() => shared,
        _ => &view.cluster.name,
    }
}

/// Returns the status lines in full, for text that has no limit on its width.
pub(crate) fn spell_out_status(status: &StatusLines) -> Vec<String> {
    let first = format!("{}: {}", status.word, status.happened.richest());
    let others = [&status.cost, &status.advice].into_iter().filter(|text| !text.is_empty());
    [first].into_iter().chain(others.map(|text| text.richest().to_owned())).collect()
}

/// Summarises the status, the viewing node, the verdict, the countdowns, unhealthy nodes and services, and running
/// operations. The readers have no cockpit, so the advice names command lines.
pub(crate) fn summarize_cluster(app: &App) -> Option<String> {
    let view = app.view.as_deref()?;
    let mut out =
        spell_out_status(&app.situation.word_lines(view, app.current_outlook(view), 0, &ShellVoice));
    out.extend([
        format!(
            "{} as {} sees it, {} revision {}",
            name_cluster(app, view),
            view.me,
            format::date_time(view.at),
            view.revision
        ),
        format!("{}: {}", view.verdict.word, view.verdict.sentence),
        view.standing.sentence.clone(),
    ]);
    for c in view.countdowns.iter().take(20) {
        let when = match c.in_ms {
            _ if c.done => "done".into(),
            None => "waits".into(),
            Some(ms) => format!("in {}", format::time_left(ms)),
        };
        out.push(format!("- {when}: {} {} ({}); {}", c.subject, c.action, c.why, c.then));
    }
    for n in view.nodes.values().filter(|n| nodes::alert_level(n) > Severity::Ok).take(20) {
        out.push(format!("node {} {}: {}", n.name, nodes::state_name(n), n.why.verdict));
    }
    for s in view.services.values().filter(|s| s.verdict.level > Severity::Ok).take(20) {
        out.push(format!("service {} ({}) {}: {}", s.name, s.priority, s.verdict.word, s.verdict.sentence));
    }
    for o in view.operations.values().filter(|o| operations::is_running(o)).take(20) {
        out.push(format!(
            "{} {} {}: {}",
            operations::kind_name(o.kind),
            o.target,
            o.phase,
            operations::note_text(o, &LocalClock::default())
        ));
    }
    Some(out.join("\n") + "\n")
}

/// Returns the summary in lines that fit into a box on the screen.
pub(crate) fn explain_cluster(app: &App) -> Option<String> {
    let width = usize::from(app.size.0.saturating_sub(6)).min(110);
    Some(format::wrap_text(&summarize_cluster(app)?, width).join("\n"))
}
