//! Derives alerts from a view: conditions that should notify an operator if they persist. Planned work raises no alert,
//! and neither does the failure of a drained node or the shutdown of a host. This one list of alerts serves
//! notifications, `/metrics` and the command line.

use std::cmp::Reverse;

use quorate_formats::sentences::read_divergence;
use quorate_model::event_kinds::{DeployCause, EventKind};
use quorate_model::ids::NodeId;
use quorate_model::reach::LinkVerdictKind;
use quorate_state::incident::ALL_ALERTS;
use schemars::JsonSchema;
use serde::Serialize;

use super::headline::{has_left_cluster, links_part, recovery_part};
use super::rollouts::describe_failed_deploy;
use super::{ClusterView, HostAlert, LinkVerdictView, NodeState, NodeView, Severity};

/// A problem that exists now.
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
}

/// The key of the alert of a node that has no quorum.
pub(super) const QUORUM_ALERT: &str = "quorum";

/// How long a broken invariant or a failed deploy counts as an alert. Both stay in State, and nothing may come to clear
/// them.
const ALARM_SPAN_MS: u64 = 3_600_000;

/// Returns the key of a silence that covers an alert: a prefix of the alert's key, the key itself, the key for all
/// alerts, or the key of the alert's node.
pub(super) fn find_silence(view: &ClusterView, alert: &str) -> Option<String> {
    let node = match alert.split('/').collect::<Vec<_>>()[..] {
        ["backup" | "plugin", node, ..] => Some(format!("node/{node}")),
        [QUORUM_ALERT] if view.standing.others_may_decide => Some(format!("node/{}", view.me)),
        _ => None,
    };
    let prefixes = alert.match_indices('/').map(|(at, _)| &alert[..at]);
    prefixes
        .chain([alert, ALL_ALERTS])
        .chain(node.as_deref())
        .find(|key| view.cluster.silences.contains_key(*key))
        .map(str::to_owned)
}

impl ClusterView {
    /// Returns the viewer's alert about repeated elections or expired leases, which it knows even without a quorum.
    pub fn find_own_strain_alert(&self) -> Option<&HostAlert> {
        self.nodes.get(&self.me)?.host_alerts.iter().find(|alert| alert.strain_cause().is_some())
    }
}

fn is_planned_away(node: &NodeView) -> bool {
    node.drained || node.shutdown.is_some()
}

/// Returns the current alerts, most severe first. Without a quorum nothing else is certain, so the only possible alerts
/// are the missing quorum and the disk problems or delays that may have caused it.
pub fn find_alerts(view: &ClusterView) -> Vec<Alert> {
    let mut alerts = Vec::new();
    let mut add = |key: &str, level, text| {
        let silenced_by = find_silence(view, key);
        alerts.push(Alert { key: key.to_owned(), level, text, silenced_by });
    };
    if !has_left_cluster(view) {
        crate::disks::list_alerts(view).for_each(|(key, level, text)| add(&key, level, text));
    }
    let is_away = |node: &NodeId| view.nodes.get(node).is_some_and(|node| is_planned_away(node));
    if !view.standing.quorum || has_left_cluster(view) {
        let is_excused = is_away(&view.me) && view.standing.others_may_decide;
        if !is_excused && !has_left_cluster(view) && !view.nodes.is_empty() {
            add(QUORUM_ALERT, Severity::Critical, format!("{} has no quorum", view.me));
            if let Some(alert) = view.find_own_strain_alert() {
                add(&format!("node/{}/{}", view.me, alert.kind), alert.level, alert.text.clone());
            }
        }
        alerts.sort_by_key(|alert| Reverse(alert.level));
        return alerts;
    }
    let is_unplanned = |verdict: &LinkVerdictView| {
        let sides_at_work = verdict.sides.iter().filter(|side| !side.iter().all(is_away)).count();
        // Flapping describes past outages, each of which raised its own alert while it lasted.
        !verdict.kind.is_about_one_node()
            && verdict.kind != LinkVerdictKind::Flapping
            && sides_at_work >= verdict.sides.len().min(2)
    };
    let links = links_part(view).filter(|_| view.links.verdicts.iter().any(is_unplanned));
    for (key, part) in [("links", links), ("recovery", recovery_part(view))] {
        if let Some(part) = part {
            add(key, part.level, part.sentence);
        }
    }
    if let Some(alarm) = view.events.iter().rev().find(|event| event.kind() == EventKind::Alarm) {
        let mut repeats = view.events.iter().filter(|event| event.text == alarm.text);
        if repeats.any(|event| view.at.0.saturating_sub(event.at.0) < ALARM_SPAN_MS) {
            add("state", Severity::Critical, alarm.text.clone());
        }
    }
    // Also for a drained node: it still votes, and a snapshot or clone is most often made during maintenance.
    for node in view.nodes.values() {
        for alert in &node.host_alerts {
            add(&format!("node/{}/{}", node.name, alert.kind), alert.level, alert.text.clone());
        }
    }
    for node in view.nodes.values().filter(|node| !is_planned_away(node)) {
        let name = &node.name;
        if node.state != NodeState::Alive {
            add(
                &format!("node/{name}"),
                Severity::Warning,
                format!("{name} is {}", if node.state == NodeState::Suspect { "suspect" } else { "lost" }),
            );
            continue;
        }
        if let Some(why) = node.why.because.iter().find(|why| read_divergence(why).is_some()) {
            add(&format!("node/{name}"), Severity::Critical, why.clone());
        }
        if let Some(why) = view.cluster.backups.get(name).and_then(|it| it.describe_trouble(view.at)) {
            add(&format!("backup/{name}"), Severity::Warning, format!("backup of {name} {why}"));
        }
        if let Some(why) = &node.parent_trouble {
            add("parent", Severity::Warning, format!("this cell cannot reach its parent: {why}"));
        }
        for (plugin, why) in
            node.plugins.iter().filter_map(|(plugin, it)| Some((plugin, it.trouble.as_ref()?)))
        {
            add(&format!("plugin/{name}/{plugin}"), Severity::Warning, format!("on {name}, {why}"));
        }
    }
    for data in view.data.values() {
        if let Some(why) = data.backups.as_ref().and_then(|backups| backups.describe_trouble(view.at)) {
            let instance = &data.instance;
            add(
                &format!("service/{instance}/backup"),
                Severity::Warning,
                format!("backup of {instance} {why}"),
            );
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
    for service in view.services.values().filter(|service| service.verdict.level == Severity::Notice) {
        // Scaling adds a deployment, which must not raise the alert of an old failure again.
        let rollback = service.versions.iter().find(|version| version.cause != DeployCause::Scale);
        let is_recent = rollback.is_some_and(|it| view.at.0.saturating_sub(it.at.0) < ALARM_SPAN_MS);
        if let Some(text) = describe_failed_deploy(service).filter(|_| is_recent) {
            add(&format!("service/{}", service.name), Severity::Warning, text);
        }
    }
    alerts.sort_by_key(|alert| Reverse(alert.level));
    alerts
}
