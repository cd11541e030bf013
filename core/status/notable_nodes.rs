//! Picks the nodes that a topic may be about. Each topic looks only at these, because the rows of a large cluster do not
//! fit into the processor's cache, and every walk over them costs as much as the rest of a new view.

use quorate_view::{ClusterView, NodeState, NodeView};

/// A topic that reads another field of a node has to add it here.
pub(crate) fn list_notable_nodes(view: &ClusterView) -> Vec<&NodeView> {
    // A node that is cut off can look sound in its own row.
    let takes_all = !view.links.verdicts.is_empty();
    let first_release = view.nodes.values().next().map(|node| &node.release);
    let is_notable = |node: &&NodeView| {
        takes_all
            || node.state != NodeState::Alive
            || !node.schedulable
            || node.drained
            || node.shutdown.is_some()
            || Some(&node.release) != first_release
    };
    view.nodes.values().map(AsRef::as_ref).filter(is_notable).collect()
}
