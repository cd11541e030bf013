//! Collects the nodes' records of problems, for the cockpit and the command line. Each node is called directly, so no
//! quorum is needed.

use std::time::Duration;

use futures::future::join_all;
use quorate_model::ids::NodeId;
use quorate_proto::GetTroubleRecordRequest;
use quorate_proto::error::ApiError;
use quorate_proto::view_service_client::ViewServiceClient;
use quorate_view::ClusterView;
use quorate_view::incidents::{IncidentList, TroubleRecord, fold_incidents, list_recording_nodes};
use tokio::time::timeout;
use tonic::Code;

use crate::node_channel::NodeChannel;
use crate::view_stream::MAX_VIEW_BYTES;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Fails only if no node gives its record.
pub async fn collect_incidents<F: Future<Output = Result<NodeChannel, ApiError>>>(
    view: &ClusterView,
    connect: impl Fn(NodeId) -> F,
) -> Result<IncidentList, ApiError> {
    let nodes = list_recording_nodes(view);
    let mut calls = Vec::new();
    for node in &nodes {
        calls.push(timeout(ANSWER_TIMEOUT, fetch_record(connect(node.clone()))));
    }
    let answers = join_all(calls).await;
    let mut records = Vec::new();
    let mut missing_nodes = Vec::new();
    let mut first_error = None;
    for (node, answer) in nodes.into_iter().zip(answers) {
        match answer.unwrap_or_else(|_| Err(ApiError::failed(format!("{node} does not answer"), "try again")))
        {
            Ok(record) => records.push(record),
            Err(error) => {
                first_error = first_error.or(Some(error));
                missing_nodes.push(node);
            }
        }
    }
    match first_error {
        Some(error) if records.is_empty() => Err(error),
        _ => Ok(fold_incidents(&records, missing_nodes)),
    }
}

async fn fetch_record(
    channel: impl Future<Output = Result<NodeChannel, ApiError>>,
) -> Result<TroubleRecord, ApiError> {
    let mut client = ViewServiceClient::new(channel.await?).max_decoding_message_size(MAX_VIEW_BYTES);
    let answer =
        client.get_trouble_record(GetTroubleRecordRequest {}).await.map_err(|status| {
            match status.code() {
                Code::Unimplemented => ApiError::failed(
                    "the node runs an older release, which records no incidents",
                    "upgrade it",
                ),
                _ => ApiError::from_status(&status),
            }
        })?;
    serde_json::from_slice(&answer.get_ref().json).map_err(|error| {
        ApiError::failed(
            format!("the node's record cannot be read: {error}"),
            "use the same release here and there",
        )
    })
}
