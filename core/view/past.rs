//! Views of earlier moments: how one is asked for, which are worth a stop, and what differs between two.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::model::ClusterView;
use crate::sorted::join_sorted;
use crate::units::WallMs;

/// Which recorded view is meant, beside a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryStep {
    /// The last one until that time; the oldest, if there is none.
    At,
    /// The last one with news before it; else the oldest.
    Back,
    /// The first one with news after it; else the newest.
    Forward,
}

/// A recorded view. Programs rely on the field names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastView {
    /// Its own time says when it was recorded.
    pub view: Arc<ClusterView>,
    /// How far back the history goes.
    pub oldest: WallMs,
    /// Was nothing recorded after it?
    pub is_newest: bool,
}

/// Has something happened between two views, beyond ages and loads?
pub fn has_news(old: &ClusterView, new: &ClusterView) -> bool {
    fn summarize(view: &ClusterView) -> impl PartialEq {
        let nodes: Vec<_> = view.nodes.values().map(|node| node.state).collect();
        let services: Vec<_> = view.services.values().map(|service| service.replicas).collect();
        let standing = (view.standing.quorum, &view.standing.leader, view.links.sides.len());
        (&view.verdict.word, standing, view.events.last(), view.sightings.last(), nodes, services)
    }
    summarize(old) != summarize(new)
}

/// One thing that differs between two views.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ViewDifference {
    /// Such as `node n2`.
    pub subject: String,
    /// `None` if it was not there.
    pub before: Option<String>,
    /// `None` if it is gone.
    pub after: Option<String>,
}

/// What differs in the cluster, its nodes, services and instances.
pub fn compare_views(old: &ClusterView, new: &ClusterView) -> Vec<ViewDifference> {
    let (old, new) = (list_facts(old), list_facts(new));
    let changed = join_sorted(&old, &new).filter(|(_, before, after)| before != after);
    changed
        .map(|((_, subject), before, after)| ViewDifference {
            subject: subject.clone(),
            before: before.cloned(),
            after: after.cloned(),
        })
        .collect()
}

/// By rank and subject.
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
