//! What the cluster knows about the database in a project's backup.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupDatabase {
    /// The size that it had on the server, with its indexes. A restore needs about as much room there.
    pub bytes: u64,
    /// The major version of that server.
    pub major: u32,
}
