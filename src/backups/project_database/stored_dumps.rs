//! How a repository holds the dumps of a project's database.
//!
//! restic cannot put a stream and folders into one snapshot. So a dump is a snapshot of its own, which is no backup by
//! itself, and the snapshot of the files names it. That one is made last, so every backup has a whole dump. They are linked
//! by a name in their tags, because `restic copy` and `restic tag` change the ids of snapshots.

use quorate_model::project_database::backup::BackupDatabase;
use serde::{Deserialize, Serialize};

/// The one file in the snapshot of a dump, in the custom format of `pg_dump`.
pub(super) const DUMP_FILE: &str = "database.dump";

/// The dump that belongs to a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DatabaseDump {
    pub(crate) name: String,
    /// restic's whole id; `None` if the repository has lost the dump.
    pub(crate) snapshot: Option<String>,
    pub(crate) database: BackupDatabase,
    /// The length of the dump.
    pub(crate) bytes: u64,
    /// The major version of the `pg_dump` that has written it. An older `pg_restore` may not read it.
    pub(crate) written_by: u32,
}

/// The snapshot of a dump.
#[derive(Debug, Clone)]
pub(crate) struct StoredDump {
    pub(crate) snapshot: String,
    pub(crate) name: String,
    pub(crate) cluster: String,
}

fn find_tag<'a>(tags: &'a [String], key: &str) -> Option<&'a str> {
    tags.iter().find_map(|tag| tag.strip_prefix(key)?.strip_prefix('='))
}

impl DatabaseDump {
    /// The text to append to the tags of the backup.
    pub(crate) fn build_tags(&self) -> String {
        let Self { name, database: BackupDatabase { bytes: on_server, major }, bytes, written_by, .. } = self;
        format!(
            ",database={name},database-bytes={on_server},postgres={major},dump-bytes={bytes},pg-dump={written_by}"
        )
    }

    /// Reads the tags of a backup. A damaged number must not make it pass for one without a database.
    pub(crate) fn read(tags: &[String], stored: &[StoredDump]) -> Option<Self> {
        let name = find_tag(tags, "database")?;
        let size = |key| find_tag(tags, key).and_then(|text| text.parse().ok()).unwrap_or(0);
        let version = |key| find_tag(tags, key).and_then(|text| text.parse().ok()).unwrap_or(0);
        Some(Self {
            name: name.to_owned(),
            snapshot: stored.iter().find(|dump| dump.name == name).map(|dump| dump.snapshot.clone()),
            database: BackupDatabase { bytes: size("database-bytes"), major: version("postgres") },
            bytes: size("dump-bytes"),
            written_by: version("pg-dump"),
        })
    }
}

impl StoredDump {
    pub(super) fn build_tags(name: &str, cluster: &str) -> String {
        format!("dump={name},dumped-by={cluster}")
    }

    /// Returns `None` for any other snapshot.
    pub(crate) fn read(snapshot: &str, tags: &[String]) -> Option<Self> {
        Some(Self {
            snapshot: Some(snapshot).filter(|id| id.bytes().all(|it| it.is_ascii_hexdigit()))?.to_owned(),
            name: find_tag(tags, "dump")?.to_owned(),
            cluster: find_tag(tags, "dumped-by")?.to_owned(),
        })
    }
}
