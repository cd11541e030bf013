//! What the API asks of a node about the bytes of artifacts and secrets, which never enter the log.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_core::asset::{Digest, Package};
use quorate_core::ids::{AssetName, NodeId};
use serde::{Deserialize, Serialize};

/// What one node holds of the chunks it was asked for.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HeldChunks {
    /// For each, in order.
    pub is_held: Vec<bool>,
    /// Why it could not get the others, if it has tried.
    pub trouble: String,
    /// To other nodes, since it started.
    pub sent_bytes: u64,
    /// The chunks that it has thrown away since.
    pub damaged: u64,
}

/// The chunks of a node, and its way to those of the others.
pub trait AssetApi: Send + Sync {
    /// Keeps a chunk for a publication to come.
    fn store_chunk(&self, bytes: Bytes) -> BoxFuture<'_, anyhow::Result<Digest>>;
    /// Those that have yet to be stored here.
    fn find_missing_chunks(&self, chunks: Vec<Digest>) -> BoxFuture<'_, anyhow::Result<Vec<Digest>>>;
    /// Checks the archive that stored chunks make, and has a second node copy it. Returns it with its holders.
    fn assemble_package(&self, chunks: Vec<Digest>) -> BoxFuture<'_, anyhow::Result<(Package, Vec<NodeId>)>>;
    /// Asks every node that may hold it.
    fn survey_copies(&self, package: Arc<Package>) -> BoxFuture<'_, Vec<(NodeId, HeldChunks)>>;
    /// The chunk of the key, and the sealed text.
    fn seal_config(&self, name: AssetName, text: Bytes) -> BoxFuture<'_, anyhow::Result<(Digest, Vec<u8>)>>;
}
