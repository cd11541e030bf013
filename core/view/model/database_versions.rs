//! What restores have done to a project's database, as people and scripts see it. Scripts rely on the field names.

use quorate_model::ids::ServiceName;
use quorate_model::units::WallMs;
use quorate_state::plan_report::format_bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The versions of a project's database other than the live one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DatabaseVersionsView {
    /// The service that has the database.
    pub server: ServiceName,
    /// True if the project's next start waits until the server has exchanged the database.
    pub awaits_exchange: bool,
    /// The server keeps these until `--keep`. The oldest comes first.
    pub replaced: Vec<ReplacedDatabaseView>,
    /// The copies of the files that cannot be chosen, because their database is gone. Each is `NODE@GENERATION`.
    pub unusable_copies: Vec<String>,
}

/// A database that lies beside the live one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplacedDatabaseView {
    /// What `--use-database` takes.
    pub version: String,
    /// When it was replaced or found.
    pub at: WallMs,
    /// Its size; absent until the server has reported it.
    pub bytes: Option<u64>,
    /// The copy of the files that it returns with, as `NODE@GENERATION`.
    pub copy: Option<String>,
}

impl DatabaseVersionsView {
    /// The reasons that `why` gives.
    pub(crate) fn describe(&self, instance: &str) -> Vec<String> {
        let server = &self.server;
        let wait = self
            .awaits_exchange
            .then(|| format!("{instance} starts once {server} has exchanged its database"));
        let replaced = self.replaced.iter().map(|replaced| {
            let size = replaced.bytes.map(|bytes| format!(" ({})", format_bytes(bytes))).unwrap_or_default();
            let files = replaced.copy.as_ref().map(|copy| format!(", which returns with the copy {copy}"));
            format!(
                "{server} keeps a replaced database{size} under the name {}{}",
                replaced.version,
                files.unwrap_or_default()
            )
        });
        wait.into_iter().chain(replaced).collect()
    }
}
