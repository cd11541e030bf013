//! Artifacts and configurations on a node: taken from callers, copied between nodes, and given to instances.

mod copies;
mod instances;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use anyhow::ensure;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_core::asset::{Digest, Package};
use quorate_core::ids::{AssetName, NodeId, SlotId};
use tokio::sync::Notify;

pub(super) use self::copies::keep_copies;
pub(super) use self::instances::{prepare_start, remove_files, tend_instances};
pub(super) use self::transfer::answer_peer;
use super::context::NodeContext;
use super::handle::NodeHandle;
use crate::assets::chunk_store::ChunkStore;
use crate::assets::{archive, sealing};
use crate::layout::{DataLayout, parse_slot_dir_name};
use crate::ports::{AssetApi, HeldChunks};

pub(super) struct NodeAssets {
    store: ChunkStore,
    sent_bytes: AtomicU64,
    /// Why the last fetch failed that lacked this chunk.
    troubles: Mutex<BTreeMap<Digest, String>>,
    /// Held for one round of a fetch, so that two that need the same chunks share the work.
    fetch_turn: tokio::sync::Mutex<()>,
    found_damage: Notify,
    /// The slots whose files are being worked on.
    busy_slots: Mutex<BTreeSet<SlotId>>,
    slots_with_files: Mutex<BTreeSet<SlotId>>,
}

impl NodeAssets {
    pub(super) fn new(data_dir: &Path) -> Self {
        let unpacked =
            std::fs::read_dir(DataLayout::new(data_dir).unpacked_root()).into_iter().flatten().flatten();
        Self {
            store: ChunkStore::new(data_dir.join("chunks")),
            sent_bytes: AtomicU64::new(0),
            troubles: Mutex::default(),
            fetch_turn: tokio::sync::Mutex::default(),
            found_damage: Notify::new(),
            busy_slots: Mutex::default(),
            slots_with_files: Mutex::new(
                unpacked.filter_map(|entry| parse_slot_dir_name(entry.file_name().to_str()?)).collect(),
            ),
        }
    }
}

/// Does work that waits for the disk.
async fn with_store<T: Send + 'static>(
    context: &NodeContext,
    work: impl FnOnce(&ChunkStore) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let assets = context.assets.clone();
    tokio::task::spawn_blocking(move || work(&assets.store)).await?
}

async fn load_key(context: &NodeContext, key: Digest) -> anyhow::Result<Vec<u8>> {
    transfer::fetch_chunks(context, &[key], None).await?;
    with_store(context, move |store| Ok(store.read_chunk(&key)?)).await
}

impl AssetApi for NodeHandle {
    fn store_chunk(&self, bytes: Bytes) -> BoxFuture<'_, anyhow::Result<Digest>> {
        with_store(&self.0, move |store| Ok(store.write_chunk(&bytes, None)?)).boxed()
    }

    fn find_missing_chunks(&self, chunks: Vec<Digest>) -> BoxFuture<'_, anyhow::Result<Vec<Digest>>> {
        with_store(&self.0, move |store| Ok(store.claim_missing(&chunks))).boxed()
    }

    fn assemble_package(&self, chunks: Vec<Digest>) -> BoxFuture<'_, anyhow::Result<(Package, Vec<NodeId>)>> {
        let origin = self.0.node_id().clone();
        let inspect = move |store: &ChunkStore| {
            let missing = store.claim_missing(&chunks).len();
            ensure!(missing == 0, "{origin} lacks {missing} of its chunks; publish it again");
            let unpacked_bytes = archive::inspect_archive(|| store.join_chunks(&chunks))?;
            let (digest, bytes) = store.measure_joined(&chunks)?;
            Ok(Package { version: String::new(), digest, bytes, unpacked_bytes, chunks, origin })
        };
        async move {
            let package = with_store(&self.0, inspect).await?;
            let holders = transfer::make_second_copy(&self.0, &package.chunks).await?;
            Ok((package, holders))
        }
        .boxed()
    }

    fn survey_copies(&self, package: Arc<Package>) -> BoxFuture<'_, Vec<(NodeId, HeldChunks)>> {
        async move {
            let state = self.0.applied_state();
            let hosts = state.list_asset_holders().map(|(node, _)| node.clone()).collect();
            transfer::survey_nodes(&self.0, hosts, &package.chunks).await
        }
        .boxed()
    }

    fn seal_config(&self, name: AssetName, text: Bytes) -> BoxFuture<'_, anyhow::Result<(Digest, Vec<u8>)>> {
        async move {
            let state = self.0.applied_state();
            let own = state.configs.find_version(&name, 0).and_then(|(_, newest)| newest.content.sealed_by);
            for digest in own.into_iter().chain(copies::list_keys(&state)) {
                if let Ok(key) = load_key(&self.0, digest).await {
                    return Ok((digest, sealing::seal_config(&key, &name, &text)?));
                }
            }
            // The first secret, or the first since a snapshot was restored.
            let key: [u8; 32] = rand::random();
            let digest = self.store_chunk(Bytes::copy_from_slice(&key)).await?;
            transfer::make_second_copy(&self.0, &[digest]).await?;
            Ok((digest, sealing::seal_config(&key, &name, &text)?))
        }
        .boxed()
    }
}
