//! Hands the operations that end under this leader to the collector of traces.

use std::sync::Arc;

use quorate_core::view::operation_spans;

use crate::node::context::NodeContext;

/// Runs until the node ends.
pub(in crate::node) async fn trace_operations(context: Arc<NodeContext>) {
    let Some(exporter) = &context.span_exporter else { return };
    let (mut changes, mut before) = (context.table_changes.clone(), context.applied_state());
    while changes.changed().await.is_ok() {
        let state = context.applied_state();
        // Without a lease it may be replaying its log.
        if context.is_leader() && context.current_lease().is_some() {
            operation_spans(&before, &state).into_iter().for_each(|span| exporter.export_span(span));
        }
        before = state;
    }
}
