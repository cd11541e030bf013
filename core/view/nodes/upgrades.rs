//! The releases that a cluster runs, and the next step of an upgrade: one node at a time, the leader last.

use std::collections::BTreeMap;

use quorate_model::ids::NodeId;
use quorate_model::level::{FeatureLevel, parse_version};
use serde::{Deserialize, Serialize};

use crate::model::cluster::{ClusterView, NodeState, NodeView};
use crate::wording::phrases::join_with_and;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeStatus {
    /// True if nodes run different releases.
    pub mixed: bool,
    /// The newest release that any node runs.
    pub newest: String,
    /// The oldest release that can still join. Older releases cannot read what the cluster already uses.
    pub oldest_allowed: String,
    /// The nodes that run an older release than the newest, in the order in which to upgrade them.
    pub behind: Vec<NodeId>,
    /// True if all nodes run the newest release, but the cluster's feature level has not been raised yet.
    pub can_finish: bool,
    /// What to do next, in a sentence.
    pub next: String,
}

pub fn upgrade_status(view: &ClusterView) -> UpgradeStatus {
    let newest = view.nodes.values().max_by_key(|node| parse_version(&node.release));
    let newest = newest.map(|node| node.release.clone()).unwrap_or_default();
    let is_behind = |node: &&&NodeView| parse_version(&node.release) < parse_version(&newest);
    let nodes: Vec<&NodeView> = view.nodes.values().map(AsRef::as_ref).collect();
    let mut behind: Vec<&NodeView> = nodes.iter().filter(is_behind).copied().collect();
    behind.sort_by_key(|node| (node.leader, node.name.clone()));
    let can_finish = behind.is_empty() && FeatureLevel::of_release(&newest) > view.cluster.level;
    let away: Vec<&NodeId> =
        nodes.iter().filter(|node| node.state != NodeState::Alive).map(|node| &node.name).collect();
    let how =
        format!("Install {newest} there, and restart Quorate unless the package does. Services keep running");
    let next = match behind.first() {
        Some(_) if away.iter().any(|node| view.awaits_rejoin(node)) => {
            "first rejoin or remove the nodes that the recovery left behind; see `quorate why cluster`"
                .to_owned()
        }
        Some(_) if !away.is_empty() => {
            format!("wait until {} is back before you upgrade another node", join_with_and(away))
        }
        Some(node) if node.leader => {
            format!("upgrade {}: it leads, so it comes last. {how}", node.name)
        }
        Some(node) => {
            format!("upgrade {}: it runs {}. {how}", node.name, node.release)
        }
        None if can_finish => format!(
            "every node runs {newest}. A node can still go back to {} until you use a new feature; \
             to rule that out now, run `quorate version --finish-upgrade`",
            view.cluster.level.first_release()
        ),
        None => format!("every node runs {newest}, and no upgrade is in progress"),
    };
    UpgradeStatus {
        mixed: !behind.is_empty(),
        newest,
        oldest_allowed: view.cluster.level.first_release(),
        behind: behind.into_iter().map(|node| node.name.clone()).collect(),
        can_finish,
        next,
    }
}

/// Describes mixed releases for the headline. Returns `None` if all nodes run the same release.
pub(crate) fn describe_mixed_releases(view: &ClusterView) -> Option<String> {
    let mut releases = view.nodes.values().map(|node| &node.release);
    let first = releases.next()?;
    if releases.all(|release| release == first) {
        return None;
    }
    let mut nodes: BTreeMap<&str, Vec<&NodeId>> = BTreeMap::new();
    for node in view.nodes.values() {
        nodes.entry(&node.release).or_default().push(&node.name);
    }
    let run = |nodes: &[&NodeId]| if nodes.len() == 1 { "runs" } else { "run" };
    let each =
        nodes.iter().map(|(release, nodes)| format!("{} {} {release}", join_with_and(nodes), run(nodes)));
    Some(format!("Mixed releases: {}", join_with_and(each)))
}
