//! Exports the spans of operations that end while this node leads.

use std::sync::Arc;

use quorate_view::operation_spans;

use crate::context::NodeContext;

/// Runs until the node ends.
pub(crate) async fn trace_operations(context: Arc<NodeContext>) {
    let Some(exporter) = &context.span_exporter else { return };
    let mut changes = context.replica.table_changes.clone();
    let mut before = context.applied_state();
    while changes.changed().await.is_ok() {
        let state = context.applied_state();
        // A node that has had no lease yet may still be replaying its log.
        if context.replica.is_leader() && context.leases.current().is_some() {
            operation_spans(&before, &state).into_iter().for_each(|span| exporter.export_span(span));
        }
        before = state;
    }
}
