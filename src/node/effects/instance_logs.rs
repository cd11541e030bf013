//! A slot's output, or an access log of the front in that slot. It is read locally or fetched from the node that has it, and followed to the next node when the
//! slot moves.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use quorate_api::ports::{InstanceLogPart, InstanceLogSelection, InstanceLogStream, SubmitError};
use quorate_host::lock::lock;
use quorate_host::ports::{InstanceLogChunk, InstanceLogQuery, InstanceLogStart};
use quorate_model::ids::{NodeId, ServiceName, SlotId, Token};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::assets::front::read_access_log;
use crate::context::NodeContext;
use crate::context::replica::Replica;
use crate::peers::client::encode_packet;
use crate::peers::protocol::{
    AccessLogRequest, InstanceLogPiece, InstanceLogRequest, LogChunkReply, LogChunkRequest, decode_message,
};

/// Below the size from which the allocator maps fresh pages for each buffer.
const READ_BYTES: usize = 240 * 1024;
/// A search drops its stream at the end of each block, so whatever was read ahead is wasted.
const CHUNKS_AHEAD: usize = 1;
const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// How long another node may take to open the stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// After this long without output, check whether the slot has moved to another node.
const QUIET_PERIOD: Duration = Duration::from_millis(500);

type LogChunks = BoxStream<'static, LogChunkReply>;

/// Streams a slot's output from the node that has it.
pub(crate) async fn stream_logs(
    context: &Arc<NodeContext>,
    selection: InstanceLogSelection,
) -> Result<InstanceLogStream, SubmitError> {
    let InstanceLogSelection { slot, node, from, follow, across_slots, access_of } = selection;
    let mut node = match node {
        Some(node) => node,
        None => find_log_node(context, &slot)?,
    };
    let mut request = LogChunkRequest { slot, from, follow };
    let chunks = match open_logs(context, &node, request.clone(), access_of.clone()).await {
        Err(error) if follow => {
            // The node may be lost. A follower then continues at the node that has the slot now.
            (request.slot, node, request.from) =
                find_next_output(context, &request.slot, &node, across_slots).ok_or(error)?;
            open_logs(context, &node, request.clone(), access_of.clone()).await?
        }
        opened => opened?,
    };
    let (send, receive) = mpsc::channel(CHUNKS_AHEAD);
    tokio::spawn(forward_logs(context.clone(), request, access_of, across_slots, node, chunks, send));
    Ok(Box::pin(ReceiverStream::new(receive)))
}

/// Forwards output. With `follow`, also from each node that the slot moves to, until the slot or the reader is gone.
async fn forward_logs(
    context: Arc<NodeContext>,
    mut request: LogChunkRequest,
    access_of: Option<ServiceName>,
    across_slots: bool,
    mut node: NodeId,
    chunks: LogChunks,
    send: mpsc::Sender<Result<InstanceLogPart, SubmitError>>,
) {
    let mut open = Some(chunks);
    let mut next = request.from;
    loop {
        let received = match &mut open {
            Some(chunks) if request.follow => timeout(QUIET_PERIOD, chunks.next()).await,
            Some(chunks) => Ok(chunks.next().await),
            None => {
                sleep(QUIET_PERIOD).await;
                Ok(None)
            }
        };
        match received {
            Ok(Some(Ok(InstanceLogChunk { start, bytes, end, notes }))) => {
                next = InstanceLogStart::Offset(end);
                let part = InstanceLogPart {
                    slot: request.slot.clone(),
                    node: node.clone(),
                    start,
                    bytes: Bytes::from(bytes),
                    notes,
                };
                if send.send(Ok(part)).await.is_err() {
                    return;
                }
                continue;
            }
            // A reader that has disconnected needs no error.
            Ok(Some(Err(because))) if !request.follow => {
                let remedy = "ask again".to_owned();
                return drop(send.send(Err(SubmitError::Refused { because, remedy })).await);
            }
            Ok(None) if !request.follow => return,
            // A follower waits for the node to return, or for the slot to move.
            Ok(_) => open = None,
            Err(_quiet) => {}
        }
        if let Some(moved) = find_next_output(&context, &request.slot, &node, across_slots) {
            (request.slot, node, next) = moved;
            open = None;
        }
        if send.is_closed() || !context.applied_state().slots.contains_key(&request.slot) {
            return;
        }
        if open.is_none() {
            let again = LogChunkRequest { from: next, ..request.clone() };
            open = open_logs(&context, &node, again, access_of.clone()).await.ok();
        }
    }
}

/// Where the output continues, if the instance has left this slot or node.
fn find_next_output(
    context: &NodeContext,
    slot: &SlotId,
    node: &NodeId,
    across_slots: bool,
) -> Option<(SlotId, NodeId, InstanceLogStart)> {
    let successor = context.applied_state().find_successor_slot(slot).filter(|_| across_slots);
    let next_slot = successor.unwrap_or_else(|| slot.clone());
    let (next_node, token) = find_claim(&context.replica, &next_slot)?;
    (next_slot != *slot || next_node != *node).then_some((next_slot, next_node, InstanceLogStart::Run(token)))
}

/// Begins to read a slot's output at a node.
async fn open_logs(
    context: &Arc<NodeContext>,
    node: &NodeId,
    request: LogChunkRequest,
    access_of: Option<ServiceName>,
) -> Result<LogChunks, SubmitError> {
    if node == context.node_id() {
        return Ok(Box::pin(ReceiverStream::new(stream_local_logs(context.clone(), request, access_of))));
    }
    let slot = request.slot.clone();
    let refused = |why: String| SubmitError::Refused {
        because: format!("the output of {slot} is on {node}: {why}"),
        remedy: "ask again when that node is reached".to_owned(),
    };
    let state = context.applied_state();
    let record = state.nodes.get(node).ok_or_else(|| SubmitError::Refused {
        because: format!("{node} is not a node of this cluster, so no output of {slot} can be read there"),
        remedy: "see `quorate nodes`".to_owned(),
    })?;
    if record.facts.is_cell() {
        return Err(SubmitError::Refused {
            because: format!("the output of {slot} is in the cell {node}"),
            remedy: format!("on a node of that cell: quorate logs {}", quorate_state::delegated_name(&slot)),
        });
    }
    let mut client = context
        .peers
        .clients
        .bulk_calls(&record.facts.api_address)
        .map_err(|error| refused(error.to_string()))?;
    let opened = match access_of.clone() {
        Some(service) => {
            let request = AccessLogRequest { log: request.clone(), service };
            timeout(OPEN_TIMEOUT, client.access_log(encode_packet(&request))).await
        }
        None => timeout(OPEN_TIMEOUT, client.logs(encode_packet(&request))).await,
    };
    match opened {
        Err(_) => return Err(refused("it did not answer in time".to_owned())),
        Ok(Ok(stream)) => {
            let chunks = stream.into_inner().map(|packet| {
                let packet = packet.map_err(|status| status.message().to_owned())?;
                decode_message::<LogChunkReply>(&packet.body).map_err(|error| error.to_string())?
            });
            return Ok(Box::pin(chunks));
        }
        Ok(Err(status)) if status.code() == Code::Unimplemented => {}
        Ok(Err(status)) => return Err(refused(format!("it did not answer: {}", status.message()))),
    }
    if access_of.is_some() {
        return Err(SubmitError::Refused {
            because: format!("{node} runs an older release, which keeps no access log"),
            remedy: format!("upgrade {node}, and run: quorate restart {}", slot.service),
        });
    }
    // A node of release 0.1 knows no times and no offsets.
    let tail = match request.from {
        InstanceLogStart::Oldest | InstanceLogStart::Run(_) => 0,
        InstanceLogStart::LastLines(lines) => lines,
        InstanceLogStart::Since(_) | InstanceLogStart::Offset(_) => {
            return Err(SubmitError::Refused {
                because: format!("{node} runs an older release, which does not know when output was written"),
                remedy: format!("upgrade {node}, or ask for a number of lines"),
            });
        }
    };
    let old = InstanceLogRequest { slot: request.slot, tail, follow: request.follow };
    let stream = match timeout(OPEN_TIMEOUT, client.output(encode_packet(&old))).await {
        Ok(Ok(stream)) => stream.into_inner(),
        Ok(Err(status)) => return Err(refused(format!("it did not answer: {}", status.message()))),
        Err(_) => return Err(refused("it did not answer in time".to_owned())),
    };
    let chunks = stream.map(|packet| {
        let packet = packet.map_err(|status| status.message().to_owned())?;
        let piece = decode_message::<InstanceLogPiece>(&packet.body).map_err(|error| error.to_string())?;
        Ok(InstanceLogChunk { bytes: piece?, ..InstanceLogChunk::default() })
    });
    Ok(Box::pin(chunks))
}

/// Returns the node and token of the slot's newest claim.
fn find_claim(replica: &Replica, slot: &SlotId) -> Option<(NodeId, Token)> {
    let state = replica.applied_state();
    let claim = state.slots.get(slot)?.claims.last()?;
    Some((claim.node.clone(), claim.token))
}

/// The node that has a slot's output: where it runs, or where it last ran.
fn find_log_node(context: &NodeContext, slot: &SlotId) -> Result<NodeId, SubmitError> {
    let state = context.applied_state();
    let ended = || state.slots.get(slot)?.last_ended.as_ref().map(|ended| ended.node.clone());
    let reported = || {
        let node_reports = lock(&context.node_reports);
        state.nodes.keys().find(|node| node_reports.has_reported_slot(node, slot)).cloned()
    };
    let claimed = find_claim(&context.replica, slot).map(|(node, _)| node);
    claimed.or_else(ended).or_else(reported).ok_or_else(|| SubmitError::Refused {
        because: format!("{slot} has never run"),
        remedy: "see `quorate logs` for what there is".to_owned(),
    })
}

/// Reads a slot's output here, and follows it if asked, until the reader leaves.
pub(crate) fn stream_local_logs(
    context: Arc<NodeContext>,
    request: LogChunkRequest,
    access_of: Option<ServiceName>,
) -> mpsc::Receiver<LogChunkReply> {
    let (send, receive) = mpsc::channel(CHUNKS_AHEAD);
    tokio::spawn(async move {
        let mut from = request.from;
        while !send.is_closed() {
            let Some(instances) = &context.local_work.instances else { break };
            let query = InstanceLogQuery { from, max_bytes: READ_BYTES };
            let read = match access_of.clone() {
                Some(service) => {
                    let folder = context.local_work.layout.instance_dir(&request.slot);
                    let read =
                        tokio::task::spawn_blocking(move || read_access_log(&folder, &service, query)).await;
                    read.unwrap_or_else(|error| Err(error.into())).map_err(|error| error.to_string())
                }
                None => {
                    instances.read_logs(request.slot.clone(), query).await.map_err(|error| error.to_string())
                }
            };
            let mut chunk = match read {
                Ok(chunk) => chunk,
                Err(error) => {
                    // A reader that has disconnected needs no error.
                    drop(send.send(Err(error)).await);
                    break;
                }
            };
            // A chunk that was only the cut line is not the end of the output.
            let has_output = !chunk.bytes.is_empty();
            if from == InstanceLogStart::Oldest && access_of.is_none() {
                drop_cut_line(&mut chunk);
            }
            from = InstanceLogStart::Offset(chunk.end);
            if has_output {
                if send.send(Ok(chunk)).await.is_err() {
                    break;
                }
            } else if request.follow {
                sleep(POLL_INTERVAL).await;
            } else {
                break;
            }
        }
    });
    receive
}

/// Drops the oldest retained line, whose beginning was lost to log rotation. Does nothing if no output was rotated
/// away.
fn drop_cut_line(chunk: &mut InstanceLogChunk) {
    if chunk.start > 0
        && let Some(end) = chunk.bytes.iter().position(|byte| *byte == b'\n')
    {
        chunk.bytes.drain(..=end);
        chunk.start += end as u64 + 1;
    }
}
