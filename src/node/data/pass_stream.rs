//! Asks the source of a move for one pass, and reads its pieces.

use anyhow::{Context, anyhow};
use bytes::Bytes;
use quorate_copies::manifest::split_manifest;
use quorate_copies::protocol::{StateChangesRequest, StateFolderRequest, StatePiece};
use quorate_model::effect::FetchState;
use quorate_model::ids::NodeId;
use quorate_proto::cluster::Packet;
use quorate_state::PASS_RUNNING;
use tokio::time::timeout;
use tonic::{Code, Status, Streaming};

use super::state_transfer::{STALL_TIMEOUT, request_timeout};
use crate::context::NodeContext;
use crate::peers::client::{BulkCalls, encode_packet};
use crate::peers::protocol::decode_message;

pub(super) struct PassStream {
    source: NodeId,
    packets: Streaming<Packet>,
}

impl PassStream {
    /// Asks for what differs from the folder with this manifest. Only a first pass ends with a manifest of its own.
    pub(super) async fn open(
        context: &NodeContext,
        fetch: &FetchState,
        state_dir: &str,
        manifest: &Bytes,
    ) -> anyhow::Result<Self> {
        let source = fetch.from.clone();
        let state = context.applied_state();
        let record = state.nodes.get(&source).with_context(|| format!("{source} is not known"))?;
        let client = context.peers.clients.bulk_calls(&record.facts.api_address)?;
        let folder = StateFolderRequest {
            operation: fetch.operation,
            slot: fetch.slot.clone(),
            state_dir: state_dir.to_owned(),
            knows_entries: true,
        };
        let request = request_state(client, folder, manifest, fetch.pass == PASS_RUNNING);
        let answer = timeout(request_timeout(manifest), request).await.context("no answer in time")?;
        let packets = answer.map_err(|status| anyhow!("{source}: {}", status.message()))?;
        Ok(Self { source, packets })
    }

    /// Returns `None` once the source has ended the stream without an error.
    pub(super) async fn next_piece(&mut self) -> anyhow::Result<Option<StatePiece>> {
        let next = timeout(STALL_TIMEOUT, self.packets.message()).await.context("the copy stalled")?;
        let next = next.map_err(|status| anyhow!("{}: {}", self.source, status.message()))?;
        let Some(packet) = next else { return Ok(None) };
        Ok(Some(decode_message(&packet.body)?))
    }
}

/// Asks for the changes since the pass with this manifest, or for everything if the other node cannot compare.
async fn request_state(
    mut client: BulkCalls,
    folder: StateFolderRequest,
    manifest: &Bytes,
    wants_manifest: bool,
) -> Result<Streaming<Packet>, Status> {
    let whole = encode_packet(&folder);
    let mut requests: Vec<_> = split_manifest(manifest).map(StateChangesRequest::Manifest).collect();
    requests.push(StateChangesRequest::Send { folder, wants_manifest, knows_steps: true });
    let packets: Vec<_> = requests.iter().map(encode_packet).collect();
    let answer = match client.state_changes(futures::stream::iter(packets)).await {
        Err(status) if status.code() == Code::Unimplemented => client.state_folder(whole).await,
        answer => answer,
    };
    Ok(answer?.into_inner())
}
