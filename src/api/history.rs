//! Serves this node's recorded views. They were stored without secrets, so all callers get the same data.

use bytes::Bytes;
use futures::{Stream, StreamExt};
use quorate_history::{HistorySegment, NodeHistory};
use quorate_model::level::FeatureLevel;
use quorate_model::units::WallMs;
use quorate_proto::error::ApiError;
use quorate_proto::{GetPastRequest, HistoryPart};
use quorate_view::{HistoryStep, JsonAnswer};
use tokio::sync::Semaphore;
use tonic::Status;

use crate::ports::NodeApi;

const CHUNK_BYTES: usize = 256 * 1024;
/// Limits concurrent reads, because each needs a thread and the memory of a whole view.
static READ_TURNS: Semaphore = Semaphore::const_new(2);

async fn read_in_turn<T: Send + 'static>(
    read: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> Result<T, ApiError> {
    let turn = READ_TURNS.acquire().await;
    let done = tokio::task::spawn_blocking(move || (read(), turn).0).await;
    done.unwrap_or_else(|error| Err(error.into())).map_err(|error| ApiError::from_error(&error))
}

pub(super) async fn read_past(
    node_api: &dyn NodeApi,
    request: GetPastRequest,
    level: FeatureLevel,
) -> Result<Bytes, ApiError> {
    let step = match request.step {
        ..0 => HistoryStep::Back,
        0 => HistoryStep::At,
        1.. => HistoryStep::Forward,
    };
    let folder = node_api.history_folder();
    let find = move || {
        Ok(NodeHistory::open(&folder)?
            .find_view(WallMs(request.at_ms), step)?
            .map(|past| past.to_json(level).into()))
    };
    read_in_turn(find).await?.ok_or_else(|| {
        ApiError::not_found(
            format!("{} has recorded nothing", node_api.node_id()),
            "see history.max_mib in its file, and its log",
        )
    })
}

pub(super) async fn read_trouble_record(node_api: &dyn NodeApi) -> Result<Bytes, ApiError> {
    let record = node_api.trouble_record().await;
    read_in_turn(move || Ok(Bytes::from(serde_json::to_vec(&*record)?))).await
}

pub(super) async fn stream_history(
    node_api: &dyn NodeApi,
    since: WallMs,
) -> Result<impl Stream<Item = Result<HistoryPart, Status>> + use<>, ApiError> {
    let folder = node_api.history_folder();
    let segments =
        read_in_turn(move || Ok(NodeHistory::open(&folder)?.segments_since(since).to_vec())).await?;
    let parts =
        futures::stream::iter(segments).then(|segment| read_in_turn(move || Ok(split_segment(&segment))));
    Ok(parts.flat_map(|parts| {
        futures::stream::iter(
            parts.map_or_else(|error| vec![Err(error.into())], |parts| parts.into_iter().map(Ok).collect()),
        )
    }))
}

fn split_segment(segment: &HistorySegment) -> Vec<HistoryPart> {
    // Read the timestamps before the packed bytes, so that every timestamp has its view among those bytes.
    let head =
        HistoryPart { first_ms: Some(segment.first.0), news_ms: segment.read_news(), packed: Bytes::new() };
    let packed = segment.read_packed();
    let body = packed
        .chunks(CHUNK_BYTES)
        .map(|chunk| HistoryPart { packed: packed.slice_ref(chunk), ..HistoryPart::default() });
    (!packed.is_empty()).then_some(head).into_iter().chain(body).collect()
}
