//! The situation as plain text, to be pasted into an incident channel.

use quorate_view::{ClusterView, Severity};

use crate::format;
use crate::rows::{nodes, operations};

/// Summarises the viewing node, the verdict, the countdowns, unhealthy nodes and services, and running operations.
pub(crate) fn summarize_cluster(view: &ClusterView) -> String {
    let mut out = vec![
        format!(
            "{} as {} sees it, {} revision {}",
            view.cluster.name,
            view.me,
            format::date_time(view.at),
            view.revision
        ),
        format!("{}: {}", view.verdict.word, view.verdict.sentence),
        view.standing.sentence.clone(),
    ];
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
            operations::note_text(o)
        ));
    }
    out.join("\n") + "\n"
}

/// Returns the summary in lines that fit into a box on a screen of this width.
pub(crate) fn explain_cluster(view: &ClusterView, screen_width: u16) -> String {
    format::wrap_text(&summarize_cluster(view), usize::from(screen_width.saturating_sub(6)).min(110))
        .join("\n")
}
