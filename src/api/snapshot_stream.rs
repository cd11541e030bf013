//! The parts in which a snapshot is sent: its header, State, the chunks of artifacts, and what it lacks.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, future};
use quorate_history::snapshot_extras::{
    ArtifactPlace, SnapshotExtras, SnapshotKeys, describe_missing, list_artifact_chunks,
};
use quorate_history::snapshot_file::SnapshotHeader;
use quorate_proto::{SaveSnapshotRequest, SnapshotPart};
use quorate_state::State;

use crate::ports::NodeApi;

/// The number of bytes of State in one message.
const BODY_BYTES: usize = 256 * 1024;

/// Returns the parts of a snapshot of `state`. A chunk is read only when the client is ready for it.
pub(super) async fn stream_snapshot(
    node_api: &dyn NodeApi,
    state: Arc<State>,
    request: SaveSnapshotRequest,
) -> anyhow::Result<BoxStream<'static, SnapshotPart>> {
    let keys = match request.with_keys {
        true => Some(node_api.assets().export_keys(state.clone()).await?),
        false => None,
    };
    let held = keys.as_ref().map(SnapshotKeys::secret_digests).unwrap_or_default();
    let chunks =
        if request.with_artifacts { Vec::from_iter(list_artifact_chunks(&state)) } else { Vec::new() };
    let extras = SnapshotExtras { keys, artifacts: (!chunks.is_empty()).then_some(ArtifactPlace::Attached) };
    let node = node_api.node_id().clone();
    let encoded = state.clone();
    let encode = move || SnapshotHeader::of_state(&encoded, &node, quorate_host::system::wall_now());
    let (header, body) = tokio::task::spawn_blocking(encode).await?;
    let first = SnapshotPart {
        header: serde_json::to_vec(&header)?.into(),
        extras: serde_json::to_vec(&extras)?.into(),
        ..SnapshotPart::default()
    };
    let bodies = stream::unfold(Bytes::from(body), |mut rest| {
        let body = rest.split_to(rest.len().min(BODY_BYTES));
        future::ready((!body.is_empty()).then(|| (SnapshotPart { body, ..SnapshotPart::default() }, rest)))
    });
    let chunks = node_api.assets().export_chunks(chunks);
    let rest = stream::unfold(Some((chunks, held, state)), move |progress| async move {
        let (mut chunks, mut held, state) = progress?;
        if let Some((digest, chunk)) = chunks.next().await {
            held.insert(digest);
            return Some((SnapshotPart { chunk, ..SnapshotPart::default() }, Some((chunks, held, state))));
        }
        let missing = request.with_missing.then(|| describe_missing(&state, &held, request.with_keys))?;
        Some((SnapshotPart { missing, ..SnapshotPart::default() }, None))
    });
    Ok(stream::iter([first]).chain(bodies).chain(rest).boxed())
}
