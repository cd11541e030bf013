//! Picks the nodes that a topic may be about. Each topic looks only at these, because the rows of a large cluster do not
//! fit into the processor's cache, and every walk over them costs as much as the rest of a new view.

use quorate_view::{ClusterView, NodeState, NodeView, Severity};

/// A topic that reads another field of a node has to add it here.
pub(crate) fn list_notable_nodes(view: &ClusterView) -> Vec<&NodeView> {
    // A node that is cut off, or whose state has diverged, can look sound in its own row.
    let takes_all = view.verdict.level == Severity::Critical || !view.links.verdicts.is_empty();
    let first_release = view.nodes.values().next().map(|node| &node.release);
    let is_notable = |node: &&NodeView| {
        takes_all
            || node.state != NodeState::Alive
            || !node.schedulable
            || node.drained
            || node.shutdown.is_some()
            || node.disk.is_some()
            || !node.host_alerts.is_empty()
            || node.parent_trouble.is_some()
            || node.plugins.values().any(|plugin| plugin.trouble.is_some())
            || view.cluster.backups.contains_key(&node.name)
            || Some(&node.release) != first_release
    };
    view.nodes.values().map(AsRef::as_ref).filter(is_notable).collect()
}
