//! Shows a host that is shutting down, or has shut down and is expected back. Neither is a failure.

use quorate_model::ids::NodeId;
use quorate_state::{EXPECTED_RETURN, NodeRecord, NodeStanding};

use crate::context::ViewContext;
use crate::model::shutdowns::ShutdownView;

/// Returns `None` for a node that was lost during its shutdown, or that has stayed away for longer than a reboot takes.
pub(crate) fn find_shutdown(ctx: &ViewContext<'_>, node: &NodeId) -> Option<ShutdownView> {
    let record = ctx.state.nodes.get(node)?;
    match &record.standing {
        NodeStanding::Alive => record.shutdown_phase().map(|_| ShutdownView::InProgress),
        NodeStanding::Lost { at, .. } => (ctx.state.has_shut_down(node)
            && ctx.wall_age(*at) < EXPECTED_RETURN)
            .then_some(ShutdownView::Complete),
    }
}

/// The reasons that `why` gives for a node that has shut down, in place of those for a lost node.
pub(crate) fn explain_shut_down(ctx: &ViewContext<'_>, node: &NodeId, record: &NodeRecord) -> Option<String> {
    let NodeStanding::Lost { at, .. } = &record.standing else { return None };
    let age = ctx.wall_age(*at).format_rounded();
    ctx.state.has_shut_down(node).then(|| match find_shutdown(ctx, node) {
        Some(_) => format!(
            "{node} stopped all its instances in order {age} ago; it will count as lost if it is not back after \
             {EXPECTED_RETURN}"
        ),
        None => format!(
            "its host shut down {age} ago, and has not come back; to remove it for good: quorate leave {node}"
        ),
    })
}
