//! Copies chunks between nodes. Each node fetches in an order of its own and passes on whatever it has, so the first holder
//! is asked only for what nobody else has yet.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use futures::{StreamExt, stream};
use quorate_core::asset::{CHUNK_BYTES, Digest};
use quorate_core::ids::NodeId;
use rand::seq::SliceRandom;
use serde::{Deserialize, Serialize};

use super::with_store;
use crate::node::context::{NodeContext, lock};
use crate::node::peers::client::{decode_packet, encode_packet};
use crate::node::peers::proto::Packet;
use crate::ports::HeldChunks;

/// After so many, the others are asked again what they have.
const CHUNKS_PER_ROUND: usize = 32;
const CHUNKS_AT_ONCE: usize = 4;
const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

/// Known since level 7.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::node) enum ChunkRequest {
    /// Answered with [`HeldChunks`].
    Survey(Vec<Digest>),
    /// Answered with its bare bytes.
    Read(Digest),
    /// This one came damaged: look at yours.
    Check(Digest),
    /// Answered once all are on disk.
    Fetch(Vec<Digest>),
}

pub(in crate::node) async fn answer_peer(
    context: &NodeContext,
    request: ChunkRequest,
) -> anyhow::Result<Packet> {
    match request {
        ChunkRequest::Survey(chunks) => return Ok(encode_packet(&survey_own(context, chunks).await?)),
        ChunkRequest::Read(digest) => {
            let bytes = with_store(context, move |store| Ok(store.read_unchecked(&digest)?)).await?;
            context.assets.sent_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
            return Ok(Packet { body: bytes.into() });
        }
        ChunkRequest::Check(digest) => {
            if with_store(context, move |store| Ok(store.read_chunk(&digest)?)).await.is_err() {
                context.assets.found_damage.notify_one();
            }
        }
        ChunkRequest::Fetch(chunks) => {
            fetch_chunks(
                context,
                &with_store(context, move |store| Ok(store.claim_missing(&chunks))).await?,
                None,
            )
            .await?;
        }
    }
    Ok(Packet::default())
}

async fn survey_own(context: &NodeContext, chunks: Vec<Digest>) -> anyhow::Result<HeldChunks> {
    let assets = context.assets.clone();
    with_store(context, move |store| {
        let is_held: Vec<bool> = chunks.iter().map(|digest| store.has_chunk(digest)).collect();
        let trouble = chunks
            .iter()
            .zip(&is_held)
            .filter(|(_, is_held)| !**is_held)
            .find_map(|(digest, _)| lock(&assets.troubles).get(digest).cloned());
        Ok(HeldChunks {
            is_held,
            trouble: trouble.unwrap_or_default(),
            sent_bytes: assets.sent_bytes.load(Ordering::Relaxed),
            damaged: store.damaged.load(Ordering::Relaxed),
        })
    })
    .await
}

async fn call_peer(
    context: &NodeContext,
    node: &NodeId,
    request: ChunkRequest,
    within: Duration,
) -> anyhow::Result<Packet> {
    let address = context
        .applied_state()
        .nodes
        .get(node)
        .with_context(|| format!("{node} has left"))?
        .facts
        .api_address
        .clone();
    let mut calls = context.peer_clients.bulk_calls(&address)?;
    match tokio::time::timeout(within, calls.chunks(encode_packet(&request))).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) if status.code() == tonic::Code::FailedPrecondition => {
            bail!("{node}: {}", status.message())
        }
        Ok(Err(_)) | Err(_) => bail!("{node} does not answer at {address}"),
    }
}

/// A node that does not answer has an empty list.
pub(super) async fn survey_nodes(
    context: &NodeContext,
    nodes: Vec<NodeId>,
    chunks: &[Digest],
) -> Vec<(NodeId, HeldChunks)> {
    let surveys = nodes.into_iter().map(|node| async move {
        let held = match node == *context.node_id() {
            true => survey_own(context, chunks.to_vec()).await,
            false => call_peer(context, &node, ChunkRequest::Survey(chunks.to_vec()), SURVEY_TIMEOUT)
                .await
                .and_then(|answer| Ok(decode_packet(&answer)?)),
        };
        (
            node,
            held.unwrap_or_else(|error| HeldChunks { trouble: error.to_string(), ..HeldChunks::default() }),
        )
    });
    futures::future::join_all(surveys).await
}

/// The other nodes with a log that are not lost, in a random order.
fn list_peers(context: &NodeContext) -> Vec<NodeId> {
    let state = context.applied_state();
    let others = state.log_keepers().filter(|(node, record)| *node != context.node_id() && !record.is_lost());
    let mut peers: Vec<NodeId> = others.map(|(node, _)| node.clone()).collect();
    peers.shuffle(&mut rand::rng());
    peers
}

/// Has another node take what is here, if there is one to run anything. Returns who holds it then.
pub(super) async fn make_second_copy(
    context: &NodeContext,
    chunks: &[Digest],
) -> anyhow::Result<Vec<NodeId>> {
    with_store(context, |store| Ok(store.sync_names()?)).await?;
    let (state, me, mut failures) = (context.applied_state(), context.node_id().clone(), Vec::new());
    let hosts = list_peers(context).into_iter().filter(|node| state.holds_assets(node));
    for node in hosts {
        let copy = async {
            for round in chunks.chunks(CHUNKS_PER_ROUND) {
                call_peer(context, &node, ChunkRequest::Fetch(round.to_vec()), CHUNK_TIMEOUT).await?;
            }
            anyhow::Ok(())
        };
        match copy.await {
            Ok(()) => return Ok(vec![me, node]),
            Err(error) => failures.push(error.to_string()),
        }
    }
    if failures.is_empty() {
        Ok(vec![me])
    } else {
        Err(anyhow!("no second node takes a copy ({})", failures[..failures.len().min(5)].join("; ")))
    }
}

pub(super) async fn list_missing(context: &NodeContext, chunks: &[Digest]) -> anyhow::Result<Vec<Digest>> {
    let chunks = BTreeSet::from_iter(chunks.iter().copied());
    with_store(context, move |store| {
        Ok(chunks.into_iter().filter(|digest| !store.has_chunk(digest)).collect())
    })
    .await
}

/// Gets those that are not here, from `origin` last. What came stays, also if not all do.
pub(super) async fn fetch_chunks(
    context: &NodeContext,
    chunks: &[Digest],
    origin: Option<&NodeId>,
) -> anyhow::Result<()> {
    let mut missing = list_missing(context, chunks).await?;
    if missing.is_empty() {
        return Ok(());
    }
    missing.shuffle(&mut rand::rng());
    let outcome = fetch_in_rounds(context, &missing, origin).await;
    let still_missing = list_missing(context, &missing).await?;
    let mut troubles = lock(&context.assets.troubles);
    missing.iter().for_each(|digest| drop(troubles.remove(digest)));
    troubles
        .extend(still_missing.first().copied().zip(outcome.as_ref().err().map(|error| format!("{error:#}"))));
    outcome
}

async fn fetch_in_rounds(
    context: &NodeContext,
    missing: &[Digest],
    origin: Option<&NodeId>,
) -> anyhow::Result<()> {
    let bytes = (missing.len() * CHUNK_BYTES) as u64;
    with_store(context, move |store| Ok(store.check_room(bytes)?)).await?;
    let (mut peers, mut failure) = (list_peers(context), None);
    for round in missing.chunks(CHUNKS_PER_ROUND) {
        let _turn = context.assets.fetch_turn.lock().await;
        let round = list_missing(context, round).await?;
        if round.is_empty() {
            continue;
        }
        let mut surveys = survey_nodes(context, peers, &round).await;
        surveys.retain(|(_, held)| held.is_held.len() == round.len());
        let mut fetches = Vec::new();
        for (at, digest) in round.into_iter().enumerate() {
            let mut holders: Vec<NodeId> =
                surveys.iter().filter(|(_, held)| held.is_held[at]).map(|(node, _)| node.clone()).collect();
            holders.sort_by_cached_key(|node| (Some(node) == origin, rand::random::<u32>()));
            fetches.push(fetch_chunk(context, digest, holders));
        }
        let outcomes: Vec<_> = stream::iter(fetches).buffer_unordered(CHUNKS_AT_ONCE).collect().await;
        failure = failure.or(outcomes.into_iter().find_map(Result::err));
        peers = surveys.into_iter().map(|(node, _)| node).collect();
    }
    with_store(context, |store| Ok(store.sync_names()?)).await?;
    failure.map_or(Ok(()), Err)
}

async fn fetch_chunk(context: &NodeContext, digest: Digest, holders: Vec<NodeId>) -> anyhow::Result<()> {
    for node in holders {
        let Ok(answer) = call_peer(context, &node, ChunkRequest::Read(digest), CHUNK_TIMEOUT).await else {
            continue;
        };
        match with_store(context, move |store| Ok(store.write_chunk(&answer.body, Some(digest)))).await? {
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                drop(call_peer(context, &node, ChunkRequest::Check(digest), SURVEY_TIMEOUT).await);
            }
            written => return Ok(written.map(drop)?),
        }
    }
    bail!("a part of it is on no node that answers")
}
