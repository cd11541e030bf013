//! What restores have done to a project's database, as people and scripts see it. Scripts rely on the field names.

use quorate_model::ids::{ServiceName, SlotId};
use quorate_model::units::WallMs;
use quorate_state::plan_report::format_bytes;
use quorate_state::{CopyDatabase, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::data::{DataCopyView, DataView};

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
                "{server} keeps the replaced database {}{size}{}",
                replaced.version,
                files.unwrap_or_default()
            )
        });
        wait.into_iter().chain(replaced).collect()
    }
}

impl DataView {
    pub fn find_database_versions(&self) -> Option<&DatabaseVersionsView> {
        self.backups.as_ref()?.database_versions.as_ref()
    }

    /// True if the database that belongs to this copy is gone.
    pub fn lacks_database_for(&self, copy: &DataCopyView) -> bool {
        self.find_database_versions().is_some_and(|versions| versions.unusable_copies.contains(&copy.name()))
    }
}

/// Completes the row of a stack whose database has had more than one version.
pub(crate) fn add_database_versions(state: &State, slot: &SlotId, mut row: DataView) -> DataView {
    let database =
        state.find_stack_database(slot).filter(|_| state.database_versions.contains_key(&slot.service));
    let Some(database) = database else { return row };
    let list_copies = |wanted: CopyDatabase| {
        let has_it = |copy: &&DataCopyView| {
            copy.generation.parse().is_ok_and(|it| state.find_copy_database(slot, &copy.node, it) == wanted)
        };
        Vec::from_iter(row.other_copies().filter(has_it).map(DataCopyView::name))
    };
    let replaced = state.list_replaced_databases(slot).iter().map(|replaced| ReplacedDatabaseView {
        version: replaced.version.to_string(),
        at: replaced.at,
        bytes: replaced.bytes,
        copy: list_copies(CopyDatabase::Returns(replaced.version)).into_iter().next(),
    });
    let pending = state.data.get(slot).and_then(|data| data.pending.as_ref());
    let loaded = state.find_database_load(slot).map(|load| load.version);
    let versions = DatabaseVersionsView {
        server: database.server.clone(),
        awaits_exchange: state.is_database_unsettled(slot)
            || pending.is_some_and(|it| state.choose_live_version(slot, it.generation, loaded).is_some()),
        replaced: replaced.collect(),
        unusable_copies: list_copies(CopyDatabase::Erased),
    };
    if let Some(backups) = &mut row.backups {
        backups.database_versions = Some(versions);
    }
    row
}
