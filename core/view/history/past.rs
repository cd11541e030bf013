//! Recorded views: how to select one, which ones contain news, and how two views differ.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::sorted::join_sorted;
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

use crate::model::cluster::ClusterView;

/// Selects a recorded view relative to a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryStep {
    /// The last view at or before the time, or else the oldest view.
    At,
    /// The last view with news before the time, or else the oldest view.
    Back,
    /// The first view with news after the time, or else the newest view.
    Forward,
}

/// A recorded view. Programs rely on the field names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastView {
    /// The view. Its `at` field is the time of recording.
    pub view: Arc<ClusterView>,
    /// How far back the history goes.
    pub oldest: WallMs,
    /// True if no later view was recorded.
    pub is_newest: bool,
}

/// True if two views differ in more than ages and loads.
pub fn has_news(old: &ClusterView, new: &ClusterView) -> bool {
    fn summarize(view: &ClusterView) -> impl PartialEq {
        let nodes: Vec<_> = view.nodes.values().map(|node| node.state).collect();
        let services: Vec<_> = view.services.values().map(|service| service.replicas).collect();
        let quorum_status = (view.standing.quorum, &view.standing.leader, view.links.sides.len());
        (&view.verdict.word, quorum_status, view.events.last(), view.sightings.last(), nodes, services)
    }
    summarize(old) != summarize(new) || old.problem_log.open != new.problem_log.open
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ViewDifference {
    /// Such as `node n2`.
    pub subject: String,
    /// The earlier state; `None` if the subject did not exist.
    pub before: Option<String>,
    /// The later state; `None` if the subject no longer exists.
    pub after: Option<String>,
}

/// Lists the differences in the cluster, its nodes, services and instances.
pub fn compare_views(old: &ClusterView, new: &ClusterView) -> Vec<ViewDifference> {
    let old = list_facts(old);
    let new = list_facts(new);
    let changed = join_sorted(&old, &new).filter(|(_, before, after)| before != after);
    changed
        .map(|((_, subject), before, after)| ViewDifference {
            subject: subject.clone(),
            before: before.cloned(),
            after: after.cloned(),
        })
        .collect()
}

/// Summarises each subject in a view, keyed by sort rank and subject.
fn list_facts(view: &ClusterView) -> BTreeMap<(u8, String), String> {
    fn name_of(state: impl Serialize) -> String {
        serde_json::to_string(&state).unwrap_or_default().replace('"', "")
    }
    let leader = view.standing.leader.as_ref().filter(|_| view.standing.quorum);
    let leader = leader.map_or_else(|| "no quorum".to_owned(), |leader| format!("leader {leader}"));
    let mut facts = BTreeMap::from([((0, "cluster".to_owned()), format!("{}, {leader}", view.verdict.word))]);
    for node in view.nodes.values() {
        let closed = if node.schedulable { "" } else { ", takes nothing new" };
        facts.insert((1, format!("node {}", node.name)), format!("{}{closed}", name_of(node.state)));
    }
    for it in view.services.values() {
        let fact = format!(
            "{}, {}/{}, version {}",
            it.verdict.word, it.replicas.healthy, it.replicas.wanted, it.version
        );
        facts.insert((2, format!("service {}", it.name)), fact);
    }
    for it in view.instances.values() {
        let place = it.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        let pid = it.pid.map(|pid| format!(", pid {pid}")).unwrap_or_default();
        let fact = format!("{}{place}{pid}", name_of(it.state));
        facts.entry((3, it.slot.clone())).and_modify(|other| *other += &format!("; {fact}")).or_insert(fact);
    }
    facts
}
