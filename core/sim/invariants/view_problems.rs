//! Checks that the verdict in JSON, the status lines and the alerts agree on whether there is a problem.

use quorate_status::{ShellVoice, Situation};
use quorate_view::{ClusterView, ProblemKind, Severity, find_alerts};

use crate::ground_truth::CheckResult;

pub(super) fn check_agreement(view: &ClusterView) -> CheckResult {
    let verdict = serde_json::json!(view.verdict);
    let lines = Situation::of(view).word_lines(view, None, 0, &ShellVoice);
    let mut alerts = find_alerts(view);
    // That kind repeats the verdict of another release, so it would agree with anything.
    alerts.retain(|alert| alert.problems.iter().any(|problem| problem.kind != ProblemKind::Unspecified));
    let has_problem = !alerts.is_empty();
    let warns =
        [verdict["level"] == "warning" || verdict["level"] == "critical", lines.level >= Severity::Warning];
    let has_wrong_word = if has_problem {
        verdict["word"] == "healthy" || lines.word == "HEALTHY"
    } else {
        verdict["word"] == "degraded" || lines.word == "DEGRADED"
    };
    if warns == [has_problem; 2] && !has_wrong_word {
        return Ok(());
    }
    let keys: Vec<&str> = alerts.iter().map(|alert| alert.key.as_str()).collect();
    Err(format!(
        "the verdict is {verdict}, the lines say {} ({:?}), and the alerts are {keys:?}",
        lines.word, lines.level
    ))
}
