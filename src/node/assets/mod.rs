//! Artifacts and configurations on a node: received from clients, copied between nodes, and placed for instances.

mod api;
mod copies;
mod export;
mod file_follower;
pub(crate) mod front;
mod instances;
mod orphaned_sources;
mod rendered;
mod template_values;
mod transfer;

use quorate_assets::chunk_store::ChunkStore;
use quorate_model::asset::Digest;

pub(super) use self::copies::{keep_copies, list_keys};
pub(super) use self::export::{ChunkReader, export_keys};
pub(super) use self::front::read_demo_visitors;
pub(super) use self::instances::{
    load_stored_config, prepare_start, remove_files, stage_artifact, tend_instances,
};
pub(super) use self::orphaned_sources::delete_orphaned_sources;
pub(super) use self::transfer::answer_peer;
use super::context::NodeContext;

/// Runs work that blocks on the disk, on a blocking thread.
async fn with_store<T: Send + 'static>(
    context: &NodeContext,
    work: impl FnOnce(&ChunkStore) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let assets = context.assets.clone();
    tokio::task::spawn_blocking(move || work(&assets.store)).await?
}

pub(super) async fn load_key(context: &NodeContext, key: Digest) -> anyhow::Result<Vec<u8>> {
    transfer::fetch_chunks(context, &[key], None).await?;
    with_store(context, move |store| Ok(store.read_chunk(&key)?)).await
}
