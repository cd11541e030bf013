//! Adds the versions of a project's database to the row of its stack.

use quorate_model::ids::SlotId;
use quorate_state::{CopyDatabase, State};

use crate::model::data::{DataCopyView, DataView};
use crate::model::database_versions::{DatabaseVersionsView, ReplacedDatabaseView};

impl DataView {
    /// True if `--keep` would erase databases that restores have replaced.
    pub fn would_erase_databases(&self) -> bool {
        self.choice.is_none()
            && !self.is_reverted()
            && self
                .database_versions
                .as_ref()
                .is_some_and(|it| !it.awaits_exchange && !it.replaced.is_empty())
    }

    /// True if the choice of this copy also brings a replaced database back.
    pub(crate) fn returns_database_with(&self, copy: &DataCopyView) -> bool {
        let mut replaced = self.database_versions.iter().flat_map(|versions| &versions.replaced);
        replaced.any(|database| database.copy == Some(copy.name()))
    }

    /// True if the database that belongs to this copy is gone.
    pub fn lacks_database_for(&self, copy: &DataCopyView) -> bool {
        self.database_versions
            .as_ref()
            .is_some_and(|versions| versions.unusable_copies.contains(&copy.name()))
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
    row.database_versions = Some(versions);
    row
}
