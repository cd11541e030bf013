//! Sends spans to an OpenTelemetry collector, as OTLP JSON over HTTP. If the collector is slow or gone, spans are
//! dropped and nothing blocks.

use std::time::Duration;

use quorate_host::system::wall_now;
use quorate_model::config::HttpTarget;
use quorate_model::ids::NodeId;
use quorate_view::TraceSpan;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::reporting::http_client::post_json;

const MAX_WAITING: usize = 4_096;
const MAX_BATCH: usize = 512;
const BATCH_INTERVAL: Duration = Duration::from_millis(500);
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Exports the spans of one node.
pub struct SpanExporter(mpsc::Sender<TraceSpan>);

impl SpanExporter {
    /// Starts a task on this runtime, which sends spans until the exporter is dropped.
    pub fn start_on(runtime: &tokio::runtime::Handle, collector: HttpTarget, node: NodeId) -> Self {
        let (sender, mut waiting) = mpsc::channel(MAX_WAITING);
        runtime.spawn(async move {
            let mut batch = Vec::new();
            let mut has_failed = false;
            while waiting.recv_many(&mut batch, MAX_BATCH).await > 0 {
                let sent =
                    post_json(&collector, encode_batch(&node, &std::mem::take(&mut batch)), SEND_TIMEOUT)
                        .await;
                if let (Err(why), false) = (&sent, has_failed) {
                    tracing::warn!(
                        "traces are lost: traces.endpoint, which has to take OTLP over HTTP: {why}"
                    );
                }
                has_failed = sent.is_err();
                tokio::time::sleep(BATCH_INTERVAL).await;
            }
        });
        Self(sender)
    }

    /// Queues a completed span.
    pub fn export_span(&self, span: TraceSpan) {
        let _ = self.0.try_send(span);
    }

    /// Ends a span now and queues it.
    pub fn end_span(&self, span: TraceSpan, error: Option<String>) {
        self.export_span(TraceSpan { end: wall_now(), error, ..span });
    }
}

fn encode_attribute(key: &str, value: &str) -> Value {
    json!({"key": key, "value": {"stringValue": value}})
}

fn encode_batch(node: &NodeId, spans: &[TraceSpan]) -> String {
    const KIND_INTERNAL: u8 = 1;
    const STATUS_ERROR: u8 = 2;
    let encode_span = |span: &TraceSpan| {
        json!({
            "traceId": format!("{:032x}", span.trace),
            "spanId": format!("{:016x}", span.id),
            "parentSpanId": span.parent.map(|id| format!("{id:016x}")).unwrap_or_default(),
            "name": span.name,
            "kind": KIND_INTERNAL,
            "startTimeUnixNano": span.start.0.saturating_mul(1_000_000).to_string(),
            // The two may come from the clocks of different hosts.
            "endTimeUnixNano": span.end.max(span.start).0.saturating_mul(1_000_000).to_string(),
            "attributes": Value::from_iter(span.attributes.iter().map(|(key, value)| encode_attribute(key, value))),
            "status": span.error.as_ref().map_or(json!({}), |why| json!({"code": STATUS_ERROR, "message": why})),
        })
    };
    let resource = [
        ("service.name", "quorate"),
        ("service.instance.id", node.as_str()),
        ("service.version", env!("CARGO_PKG_VERSION")),
    ];
    json!({"resourceSpans": [{
        "resource": {"attributes": resource.map(|(key, value)| encode_attribute(key, value))},
        "scopeSpans": [{"scope": {"name": "quorate"}, "spans": Value::from_iter(spans.iter().map(encode_span))}],
    }]}).to_string()
}
