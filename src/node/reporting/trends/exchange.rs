//! Passes the blocks and marks of graphs between nodes.
//!
//! A node offers each node with a log the blocks that it has gained since its last offer, and sends those that are
//! wanted. It offers the blocks of other hosts too, so a new node gets the records of hosts that no longer exist.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use quorate_history::trends::{TrendSaving, TrendStore};
use quorate_host::lock::lock;
use quorate_model::ids::NodeId;
use quorate_model::level::FeatureLevel;
use quorate_proto::cluster::Packet;
use quorate_state::NodeRecord;
use quorate_trends::{TrendBlock, TrendBlockId, TrendMark, TrendMarks};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::context::NodeContext;
use crate::peers::client::{BulkCalls, decode_packet, encode_packet};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// A message takes no further block once it has this size.
const BATCH_BYTES: usize = 256 << 10;
/// How long a query waits for the newest blocks of other nodes. Later replies serve the next query.
const QUERY_WAIT: Duration = Duration::from_millis(60);
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// The load of further hosts is up to a minute old in an answer.
const MAX_ASKED_NODES: usize = 16;

#[derive(Serialize, Deserialize)]
enum TrendCall {
    /// `generation` is that of the caller's own store.
    Offer {
        from: NodeId,
        generation: u64,
        blocks: Vec<TrendBlockId>,
    },
    Blocks(Vec<Bytes>),
    Marks(Vec<TrendMark>),
    AskNewest,
}

#[derive(Default, Serialize, Deserialize)]
struct TrendCallReply {
    /// After an offer: the generation of the receiver's store, and the blocks that it lacks.
    generation: u64,
    wanted: Vec<TrendBlockId>,
    newest: Option<Bytes>,
}

pub(crate) async fn answer_call(context: &NodeContext, packet: &Packet) -> Result<Packet, Status> {
    let board = &context.local_work.trends;
    let mut reply = TrendCallReply::default();
    let stopping = || Status::unavailable("this node is stopping");
    match decode_packet::<TrendCall>(packet)? {
        TrendCall::Offer { from, generation, blocks } => {
            if context.applied_state().nodes.get(&from).is_some_and(NodeRecord::keeps_log) {
                lock(&board.generations).insert(from, generation);
            }
            let selected =
                board.use_store(move |store| (store.generation(), store.select_wanted(blocks))).await;
            (reply.generation, reply.wanted) = selected.ok_or_else(stopping)?;
        }
        TrendCall::Blocks(blocks) => {
            board.use_store(move |store| accept_blocks(store, &blocks)).await.ok_or_else(stopping)?;
        }
        TrendCall::Marks(marks) => {
            board.use_store(move |store| store.add_marks(marks)).await.ok_or_else(stopping)?;
        }
        TrendCall::AskNewest => {
            reply.newest = lock(&board.newest).as_ref().map(|block| Bytes::copy_from_slice(&block.bytes));
        }
    }
    Ok(encode_packet(&reply))
}

fn accept_blocks(store: &TrendStore, blocks: &[Bytes]) {
    if store.add_blocks(blocks.iter().filter_map(|bytes| TrendBlock::decode(bytes))) {
        // The sampler saves again within a minute, and reports a failure.
        let _ = store.save(TrendSaving::Everything);
    }
}

/// True if the node's release knows these calls. A cell is a whole cluster, with graphs of its own.
fn has_trends(record: &NodeRecord) -> bool {
    record.facts.cell.is_none() && FeatureLevel::of_release(&record.facts.release) >= FeatureLevel::V0_13
}

fn connect(context: &NodeContext, node: &NodeId) -> Option<BulkCalls> {
    let state = context.applied_state();
    let address = &state.nodes.get(node).filter(|record| has_trends(record))?.facts.api_address;
    if context.options.config.agent {
        // This connection closes after its use, so that many agents do not use up those of a voter's port.
        context.peers.clients.own_peer_channel(address).map(BulkCalls::new).ok()
    } else {
        context.peers.clients.bulk_calls(address).ok()
    }
}

async fn call(client: &mut BulkCalls, message: TrendCall) -> Option<TrendCallReply> {
    let reply = timeout(CALL_TIMEOUT, client.exchange_trends(encode_packet(&message))).await.ok()?;
    let reply = reply.inspect_err(|status| tracing::debug!(%status, "graphs cannot be exchanged")).ok()?;
    decode_packet(reply.get_ref()).ok()
}

/// Gets the running minute of other hosts, as far as they reply at once.
pub(super) async fn fetch_newest(context: &Arc<NodeContext>) {
    let mut asked_at = context.local_work.trends.asked_at.lock().await;
    if context.options.config.agent || asked_at.is_some_and(|at| at.elapsed() < ASK_INTERVAL) {
        return;
    }
    *asked_at = Some(Instant::now());
    let state = context.applied_state();
    let mut calls = Vec::new();
    for (node, record) in state.nodes.iter() {
        if calls.len() < MAX_ASKED_NODES && node != context.node_id() && !record.is_lost() {
            calls.push(context.local_work.runtime.spawn(fetch_newest_of(context.clone(), node.clone())));
        }
    }
    let _ = timeout(QUERY_WAIT, join_all(calls)).await;
}

async fn fetch_newest_of(context: Arc<NodeContext>, node: NodeId) -> Option<()> {
    let mut client = connect(&context, &node)?;
    let newest = timeout(ASK_INTERVAL, call(&mut client, TrendCall::AskNewest)).await.ok()??.newest?;
    context.local_work.trends.use_store(move |store| accept_blocks(store, &[newest])).await
}

/// Wakes one task for each other node with a log, so that a silent node holds up no other.
#[derive(Default)]
pub(super) struct TrendSenders {
    wakeups: BTreeMap<NodeId, mpsc::Sender<()>>,
    generations: BTreeMap<NodeId, u64>,
}

impl TrendSenders {
    /// A node that is new, has restarted or has lost blocks gets an offer even if none is due.
    pub(super) fn send_to_keepers(&mut self, context: &Arc<NodeContext>, is_due: bool) {
        let state = context.applied_state();
        let is_keeper = |node: &NodeId| state.nodes.get(node).is_some_and(NodeRecord::keeps_log);
        let mut generations = lock(&context.local_work.trends.generations);
        generations.retain(|node, _| is_keeper(node));
        self.wakeups.retain(|node, _| is_keeper(node));
        for (node, _) in state.log_keepers().filter(|(node, _)| *node != context.node_id()) {
            let wakeup = self.wakeups.entry(node.clone()).or_insert_with(|| {
                let (wakeup, woken) = mpsc::channel(1);
                tokio::spawn(keep_sending(context.clone(), node.clone(), woken));
                wakeup
            });
            if is_due || generations.get(node) != self.generations.get(node) {
                // If the channel is full, the task will run again anyway.
                let _ = wakeup.try_send(());
            }
        }
        self.generations.clone_from(&generations);
    }
}

/// What one generation of another node's store has been offered.
#[derive(Default)]
struct OfferedTrends {
    generation: u64,
    cursor: u64,
    marks: Arc<TrendMarks>,
}

async fn keep_sending(context: Arc<NodeContext>, node: NodeId, mut woken: mpsc::Receiver<()>) {
    let mut offered = OfferedTrends::default();
    while !woken.is_closed() {
        let is_sent = send_news(&context, &node, &mut offered).await.is_some();
        tokio::select! {
            _ = woken.recv() => {}
            () = sleep(RETRY_PAUSE), if !is_sent => {}
        }
    }
}

async fn send_news(context: &NodeContext, node: &NodeId, offered: &mut OfferedTrends) -> Option<()> {
    let board = &context.local_work.trends;
    let mut client = connect(context, node)?;
    let (mut wanted, next_cursor) = loop {
        let cursor = offered.cursor;
        let (generation, (blocks, next_cursor)) =
            board.use_store(move |store| (store.generation(), store.list_added(cursor))).await?;
        let reply =
            call(&mut client, TrendCall::Offer { from: context.node_id().clone(), generation, blocks })
                .await?;
        if reply.generation != offered.generation {
            *offered = OfferedTrends { generation: reply.generation, ..OfferedTrends::default() };
        }
        if cursor == offered.cursor {
            break (reply.wanted.into_iter(), next_cursor);
        }
    };
    while !wanted.as_slice().is_empty() {
        let (batch, rest) = board.use_store(move |store| (read_batch(store, &mut wanted), wanted)).await?;
        wanted = rest;
        call(&mut client, TrendCall::Blocks(batch.ok()?)).await?;
    }
    offered.cursor = next_cursor;
    let marks = board.use_store(TrendStore::marks).await?;
    if marks != offered.marks {
        call(&mut client, TrendCall::Marks(marks.0.clone())).await?;
        offered.marks = marks;
    }
    Some(())
}

fn read_batch(store: &TrendStore, wanted: &mut impl Iterator<Item = TrendBlockId>) -> io::Result<Vec<Bytes>> {
    let mut batch = Vec::new();
    let mut size = 0;
    for id in wanted {
        let Some(block) = store.read_block(id)? else { continue };
        size += block.bytes.len();
        batch.push(Bytes::copy_from_slice(&block.bytes));
        if size >= BATCH_BYTES {
            break;
        }
    }
    Ok(batch)
}
