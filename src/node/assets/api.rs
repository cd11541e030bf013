//! Serves the bytes of artifacts and secrets to the API.

use std::sync::Arc;

use anyhow::ensure;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use quorate_api::ports::{AssetApi, HeldChunks, PinnedSpecs};
use quorate_assets::chunk_store::ChunkStore;
use quorate_assets::{archive, sealing};
use quorate_history::snapshot_extras::SnapshotKeys;
use quorate_model::asset::{ConfigBody, Digest, Package};
use quorate_model::ids::{AssetName, NodeId};
use quorate_model::spec::ServiceSpec;
use quorate_state::State;

use super::{ChunkReader, copies, export_keys, load_key, transfer, with_store};
use crate::handle::NodeHandle;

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
            let unpacked_bytes = archive::inspect_archive(store.join_chunks(&chunks))?;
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

    fn pin_images<'a>(
        &'a self,
        state: &'a State,
        specs: Vec<Arc<ServiceSpec>>,
        pull: bool,
    ) -> BoxFuture<'a, PinnedSpecs> {
        crate::images::pin_images(&self.0, state, specs, pull).boxed()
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
            // The first secret, or the first since a snapshot without keys was restored.
            let key: [u8; 32] = rand::random();
            let digest = self.store_chunk(Bytes::copy_from_slice(&key)).await?;
            transfer::make_second_copy(&self.0, &[digest]).await?;
            Ok((digest, sealing::seal_config(&key, &name, &text)?))
        }
        .boxed()
    }

    fn open_config(&self, name: AssetName, body: Arc<ConfigBody>) -> BoxFuture<'_, anyhow::Result<Vec<u8>>> {
        async move {
            let Some(key) = body.sealed_by else { return Ok(body.bytes.clone()) };
            sealing::open_config(&load_key(&self.0, key).await?, &name, &body.bytes)
        }
        .boxed()
    }

    fn export_keys(&self, state: Arc<State>) -> BoxFuture<'_, anyhow::Result<SnapshotKeys>> {
        async move { export_keys(&self.0, &state).await }.boxed()
    }

    fn export_chunks(&self, chunks: Vec<Digest>) -> BoxStream<'static, (Digest, Bytes)> {
        let start = (ChunkReader::new(&self.0), chunks.into_iter());
        let found = stream::unfold(start, |(mut reader, mut left)| async move {
            loop {
                let digest = left.next()?;
                if let Some(bytes) = reader.read(digest).await {
                    return Some(((digest, bytes), (reader, left)));
                }
            }
        });
        found.boxed()
    }
}
