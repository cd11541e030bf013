//! What nodes have truly fetched for the clones of projects, and the planted bugs that open the seal of a clone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::data_backup::BackupId;
use quorate_model::ids::{ServiceName, SlotId, Token};
use quorate_model::routes::HOST_LABEL;
use quorate_model::spec::ServiceSpec;

use crate::host::database_server::DatabaseContents;
use crate::host::folders::Writes;
use crate::planted_bugs::{BugKind, PlantedBugs};

/// The files and the database of one moment of an original.
#[derive(Debug, Clone)]
pub(crate) struct CloneCopy {
    /// The cluster records the load of the dump under this id.
    pub(crate) id: BackupId,
    pub(crate) files: Writes,
    pub(crate) dump: Option<DatabaseContents>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct SimCloneData {
    /// The copy for each generation of a clone's stack. It is on the disk, so it outlasts a restart.
    pub(crate) copies: BTreeMap<(SlotId, Token), CloneCopy>,
    /// The services of clones for which a node has prepared a folder.
    pub(super) services: BTreeSet<ServiceName>,
}

impl SimCloneData {
    pub(super) fn find_dump_id(&self, slot: &SlotId, generation: Token) -> Option<BackupId> {
        self.copies.get(&(slot.clone(), generation)).filter(|copy| copy.dump.is_some()).map(|copy| copy.id)
    }
}

/// The spec with which the engine starts a container.
pub(super) fn open_seal(bugs: &PlantedBugs, mut spec: Arc<ServiceSpec>) -> Arc<ServiceSpec> {
    let original = spec.origin.clone_of.clone().filter(|_| spec.stack_owner().is_some());
    let Some(original) = original else { return spec };
    if bugs.has_bug(BugKind::CloneMountsOriginal) {
        let options = Arc::make_mut(Arc::make_mut(&mut spec).container.get_or_insert_default());
        for volume in &mut options.volumes {
            volume.from = ServiceName::of_stack(original.as_str()).ok();
        }
    }
    if bugs.has_bug(BugKind::CloneKeepsHostName) {
        Arc::make_mut(&mut spec).labels.insert(HOST_LABEL.to_owned(), format!("{original}.example"));
    }
    if bugs.has_bug(BugKind::CloneUsesOriginalDatabase) {
        Arc::make_mut(&mut spec).uses_database = Some(original);
    }
    spec
}
