//! The node's interface for the bytes of artifacts and the keys of secrets, which are never written to the Raft log.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use quorate_history::snapshot_extras::SnapshotKeys;
use quorate_model::asset::{ConfigBody, Digest, Package};
use quorate_model::ids::{AssetName, NodeId};
use quorate_model::spec::ServiceSpec;
use quorate_state::State;
use serde::{Deserialize, Serialize};

/// Which of the requested chunks one node holds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HeldChunks {
    /// One flag for each requested chunk, in order.
    pub is_held: Vec<bool>,
    /// Why the node could not fetch the missing chunks, if it has tried.
    pub trouble: String,
    /// The bytes sent to other nodes since this node started.
    pub sent_bytes: u64,
    /// The number of damaged chunks discarded since this node started.
    pub damaged: u64,
}

/// Services with their images recorded, and notes for the operator.
pub type PinnedSpecs = (Vec<Arc<ServiceSpec>>, Vec<String>);

/// A node's chunk store, and its access to the stores of other nodes.
pub trait AssetApi: Send + Sync {
    /// Stores a chunk of an artifact that is about to be published.
    fn store_chunk(&self, bytes: Bytes) -> BoxFuture<'_, anyhow::Result<Digest>>;
    /// Returns the chunks that are not stored on this node.
    fn find_missing_chunks(&self, chunks: Vec<Digest>) -> BoxFuture<'_, anyhow::Result<Vec<Digest>>>;
    /// Verifies the archive that the stored chunks form, and replicates it to a second node. Returns the package and
    /// the nodes that hold it.
    fn assemble_package(&self, chunks: Vec<Digest>) -> BoxFuture<'_, anyhow::Result<(Package, Vec<NodeId>)>>;
    /// Asks every node that may hold the package which of its chunks it has.
    fn survey_copies(&self, package: Arc<Package>) -> BoxFuture<'_, Vec<(NodeId, HeldChunks)>>;
    /// Records in each container's spec which image its tag names, and returns notes about those that it cannot
    /// resolve. With `pull`, the tags of deployed services are resolved again.
    fn pin_images<'a>(
        &'a self,
        state: &'a State,
        specs: Vec<Arc<ServiceSpec>>,
        pull: bool,
    ) -> BoxFuture<'a, PinnedSpecs>;
    /// Encrypts a secret. Returns the digest of the chunk that holds the key, and the ciphertext.
    fn seal_config(&self, name: AssetName, text: Bytes) -> BoxFuture<'_, anyhow::Result<(Digest, Vec<u8>)>>;
    /// Returns the content of a configuration, decrypted if it is a secret. It must not reach a client.
    fn open_config(&self, name: AssetName, body: Arc<ConfigBody>) -> BoxFuture<'_, anyhow::Result<Vec<u8>>>;
    /// Returns the key of the cluster's CA, and those keys of this State's secrets that some node has.
    fn export_keys(&self, state: Arc<State>) -> BoxFuture<'_, anyhow::Result<SnapshotKeys>>;
    /// Reads these chunks one at a time, from this node or another. Skips those that no node has.
    fn export_chunks(&self, chunks: Vec<Digest>) -> BoxStream<'static, (Digest, Bytes)>;
}
