//! What in a view is worth waking somebody if it lasts. Planned work is not, nor what becomes of a drained node.

use std::cmp::Reverse;

use schemars::JsonSchema;
use serde::Serialize;

use super::headline::{DIVERGED_PREFIX, alarm_part, has_left_cluster, links_part, recovery_part};
use super::{ClusterView, LinkVerdictView, NodeState, Severity};
use crate::ids::NodeId;
use crate::incident::ALL_ALERTS;

/// One thing that is wrong now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Alert {
    /// Such as `quorum`, `node/n2` or `service/web`.
    pub key: String,
    /// Warning or critical.
    pub level: Severity,
    /// What is wrong.
    pub text: String,
    /// The key of the silence that covers it.
    pub silenced_by: Option<String>,
}

/// The event of a broken invariant stays, and nothing ends it.
const ALARM_SPAN_MS: u64 = 3_600_000;

/// The key of a silence that covers an alert: its own, a beginning of it, that of its node, or that for all.
pub(super) fn find_silence(view: &ClusterView, alert: &str) -> Option<String> {
    let node = match alert.split('/').collect::<Vec<_>>()[..] {
        ["backup" | "plugin", node, ..] => Some(format!("node/{node}")),
        ["quorum"] if view.standing.others_may_decide => Some(format!("node/{}", view.me)),
        _ => None,
    };
    let beginnings = alert.match_indices('/').map(|(at, _)| &alert[..at]);
    beginnings
        .chain([alert, ALL_ALERTS])
        .chain(node.as_deref())
        .find(|key| view.cluster.silences.contains_key(*key))
        .map(str::to_owned)
}

/// The worst first. Without a quorum nothing else is known for sure, so that is the only one.
pub fn find_alerts(view: &ClusterView) -> Vec<Alert> {
    let mut alerts = Vec::new();
    let mut add = |key: &str, level, text| {
        let silenced_by = find_silence(view, key);
        alerts.push(Alert { key: key.to_owned(), level, text, silenced_by });
    };
    let is_drained = |node: &NodeId| view.nodes.get(node).is_some_and(|node| node.drained);
    if !view.standing.quorum || has_left_cluster(view) {
        let is_excused = is_drained(&view.me) && view.standing.others_may_decide;
        if !is_excused && !has_left_cluster(view) && !view.nodes.is_empty() {
            add("quorum", Severity::Critical, format!("{} has no quorum", view.me));
        }
        return alerts;
    }
    let is_unplanned = |verdict: &LinkVerdictView| {
        let sides_at_work = verdict.sides.iter().filter(|side| !side.iter().all(is_drained)).count();
        // Flapping tells of outages that are over, and each of them has counted while it lasted.
        !verdict.kind.starts_with("node_")
            && verdict.kind != "flapping"
            && sides_at_work >= verdict.sides.len().min(2)
    };
    let links = links_part(view).filter(|_| view.links.verdicts.iter().any(is_unplanned));
    let is_recent = |text: &str| {
        view.events.iter().any(|it| it.text == text && view.at.0.saturating_sub(it.at.0) < ALARM_SPAN_MS)
    };
    let alarm = alarm_part(view).filter(|part| is_recent(&part.sentence));
    for (key, part) in [("links", links), ("recovery", recovery_part(view)), ("state", alarm)] {
        if let Some(part) = part {
            add(key, part.level, part.sentence);
        }
    }
    for node in view.nodes.values().filter(|node| !node.drained) {
        let name = &node.name;
        if node.state != NodeState::Alive {
            add(
                &format!("node/{name}"),
                Severity::Warning,
                format!(
                    "{name} is {}",
                    if node.state == NodeState::Suspect { "hardly heard" } else { "lost" }
                ),
            );
            continue;
        }
        if let Some(why) = node.why.because.iter().find(|why| why.contains(DIVERGED_PREFIX)) {
            add(&format!("node/{name}"), Severity::Critical, why.clone());
        }
        if let Some(why) = view.cluster.backups.get(name).and_then(|it| it.describe_trouble(view.at)) {
            add(&format!("backup/{name}"), Severity::Warning, format!("backup of {name} {why}"));
        }
        if let Some(why) = &node.parent_trouble {
            add("parent", Severity::Warning, format!("this cell is out of touch with its parent: {why}"));
        }
        for (plugin, why) in
            node.plugins.iter().filter_map(|(plugin, it)| Some((plugin, it.trouble.as_ref()?)))
        {
            add(&format!("plugin/{name}/{plugin}"), Severity::Warning, format!("on {name}, {why}"));
        }
    }
    let services = view.services.values().map(|it| ("service", &it.spec, it.verdict.level, &it.why));
    let jobs = view.jobs.values().map(|it| ("job", &it.spec, it.verdict.level, &it.why));
    for (kind, spec, level, why) in
        services.chain(jobs).filter(|(_, _, level, _)| *level >= Severity::Warning)
    {
        let runbook =
            spec.runbook.as_ref().map(|text| format!("; its runbook says: {text}")).unwrap_or_default();
        add(&format!("{kind}/{}", spec.name), level, format!("{}{runbook}", why.verdict));
    }
    alerts.sort_by_key(|alert| Reverse(alert.level));
    alerts
}
