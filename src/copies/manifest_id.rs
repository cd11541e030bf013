//! Names a manifest, so that two nodes which both have it need not exchange it.

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ManifestId(pub [u8; 32]);

impl ManifestId {
    pub fn of_whole(manifest: &[u8]) -> Self {
        let mut hash = Context::new(&SHA256);
        hash.update(manifest);
        Self::of_hash(hash)
    }

    /// The id of this manifest with one more patch.
    pub fn after(self, patch: &[u8]) -> Self {
        let mut hash = Context::new(&SHA256);
        hash.update(&self.0);
        hash.update(patch);
        Self::of_hash(hash)
    }

    pub(crate) fn of_hash(hash: Context) -> Self {
        let mut id = [0; 32];
        id.copy_from_slice(hash.finish().as_ref());
        Self(id)
    }
}
