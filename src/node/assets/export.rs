//! Reads artifacts and keys for a snapshot. A chunk that is not on this node is read from another one and not stored
//! here, because a node may be a witness, or not among the keepers of an old version.

use std::io::ErrorKind;
use std::sync::Arc;

use bytes::Bytes;
use quorate_assets::chunk_store::digest_bytes;
use quorate_history::snapshot_extras::SnapshotKeys;
use quorate_model::asset::Digest;
use quorate_model::ids::NodeId;
use quorate_state::State;

use super::copies::list_keys;
use super::transfer::{CHUNK_TIMEOUT, ChunkRequest, call_peer, list_peers, survey_nodes};
use super::with_store;
use crate::context::NodeContext;

/// Reads chunks from wherever they are in the cluster.
pub(crate) struct ChunkReader {
    context: Arc<NodeContext>,
    /// The other nodes that have answered so far. A silent node costs one timeout, not one for each chunk.
    peers: Vec<NodeId>,
}

impl ChunkReader {
    pub(crate) fn new(context: &Arc<NodeContext>) -> Self {
        Self { context: context.clone(), peers: list_peers(&context.replica, &context.this) }
    }

    /// Returns the verified chunk, or `None` if no node that answers has it.
    pub(crate) async fn read(&mut self, digest: Digest) -> Option<Bytes> {
        let context = &*self.context;
        match with_store(context, move |store| Ok(store.read_chunk(&digest))).await {
            Ok(Ok(bytes)) => return Some(bytes.into()),
            Ok(Err(error)) if error.kind() == ErrorKind::InvalidData => {
                context.assets.found_damage.notify_one();
            }
            Ok(Err(_)) | Err(_) => {}
        }
        let mut surveys = survey_nodes(context, std::mem::take(&mut self.peers), &[digest]).await;
        surveys.retain(|(_, held)| !held.is_held.is_empty());
        self.peers = surveys.iter().map(|(node, _)| node.clone()).collect();
        for (node, held) in surveys {
            if held.is_held.contains(&true)
                && let Ok(answer) = call_peer(
                    &context.peers,
                    &context.replica,
                    &node,
                    ChunkRequest::Read(digest),
                    CHUNK_TIMEOUT,
                )
                .await
                && digest_bytes(&answer.body) == digest
            {
                return Some(answer.body);
            }
        }
        None
    }
}

/// Returns the key of the cluster's CA, and those keys of this State's secrets that some node has.
pub(crate) async fn export_keys(context: &Arc<NodeContext>, state: &State) -> anyhow::Result<SnapshotKeys> {
    let mut reader = ChunkReader::new(context);
    let mut secrets = Vec::new();
    for digest in list_keys(state) {
        secrets.extend(reader.read(digest).await.and_then(|key| <[u8; 32]>::try_from(&key[..]).ok()));
    }
    Ok(SnapshotKeys::new(&quorate_transport::export_ca_keys(&context.peers.secret)?, &secrets))
}
