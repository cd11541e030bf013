//! Folds the problems of a view into alerts, one for each key, for notifications, `/metrics` and the command line.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_model::named::Names;
use quorate_model::units::WallMs;
use quorate_state::event::Severity;
use quorate_state::incident::ALL_ALERTS;
use schemars::JsonSchema;
use serde::Serialize;

use crate::model::cluster::ClusterView;
use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};
use crate::trouble::problems::{QUORUM_ALERT, find_problems};

/// The problems that have the same key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Alert {
    /// Such as `quorum`, `node/n2` or `service/web`.
    pub key: String,
    /// Warning or critical.
    pub level: Severity,
    /// What is wrong.
    pub text: String,
    /// The key of the silence that covers this alert, if any.
    pub silenced_by: Option<String>,
    /// When the first of its problems began, if that is known.
    pub since: Option<WallMs>,
    /// True if nobody is notified of any of its problems.
    pub quiet: bool,
    /// Most severe first.
    pub problems: Vec<Problem>,
}

/// Returns the key of a silence that covers an alert: a prefix of the alert's key, the key itself, the key for all
/// alerts, or the key of the alert's node or project.
pub fn find_silence(view: &ClusterView, alert: &str) -> Option<String> {
    let wider = match alert.split('/').collect::<Vec<_>>()[..] {
        ["backup" | "plugin", node, ..] => Some(format!("node/{node}")),
        ["service" | "job", name, ..] => {
            name.parse().ok().and_then(|name| view.find_deployed(&name)?.group.as_ref()?.silence_key())
        }
        [QUORUM_ALERT] if view.standing.others_may_decide => Some(format!("node/{}", view.me)),
        _ => None,
    };
    let prefixes = alert.match_indices('/').map(|(at, _)| &alert[..at]);
    prefixes
        .chain([alert, ALL_ALERTS])
        .chain(wider.as_deref())
        .find(|key| view.cluster.silences.contains_key(*key))
        .map(str::to_owned)
}

/// Returns the current alerts, most severe first.
pub fn find_alerts(view: &ClusterView) -> Vec<Alert> {
    let mut positions = BTreeMap::new();
    let mut groups: Vec<Vec<Problem>> = Vec::new();
    for problem in find_problems(view) {
        let position = *positions.entry(problem.key.clone()).or_insert(groups.len());
        match groups.get_mut(position) {
            Some(group) => group.push(problem),
            None => groups.push(vec![problem]),
        }
    }
    let mut alerts = Vec::from_iter(groups.into_iter().filter_map(|problems| fold_problems(view, problems)));
    alerts.sort_by_key(|alert| Reverse(alert.level));
    alerts
}

fn fold_problems(view: &ClusterView, problems: Vec<Problem>) -> Option<Alert> {
    let worst = problems.first()?;
    let mut text = Vec::from_iter(problems.iter().map(Problem::describe)).join(". ");
    if let ProblemSubject::Service(name) | ProblemSubject::Job(name) = &worst.subject
        && worst.kind != ProblemKind::FailedDeploy
        && let Some(runbook) = view.find_deployments(name).and_then(|(spec, _)| spec.runbook.as_ref())
    {
        text += &format!("; its runbook says: {runbook}");
    }
    // A failed probe of a service without visitors is a warning, until it has lasted for long enough to be an outage.
    let told = view.cluster.incident.as_ref().and_then(|incident| incident.told.get(&worst.key));
    let is_told_as_down = told == Some(&Severity::Critical)
        && problems.iter().any(|problem| problem.kind == ProblemKind::NoAnswer);
    Some(Alert {
        key: worst.key.clone(),
        level: if is_told_as_down { Severity::Critical } else { worst.level },
        text,
        silenced_by: find_silence(view, &worst.key),
        since: problems.iter().filter_map(|problem| problem.since).min(),
        quiet: !is_told_as_down && problems.iter().all(|problem| problem.quiet),
        problems,
    })
}
