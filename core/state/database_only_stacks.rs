//! Stacks that exist only for their project's database.
//!
//! The database lies with its server, so such a stack's folder is empty and may begin again on any node. It stops being one
//! as soon as a node has found a `VOLUME` of an image in it, even an empty one: a node that is cut off could not report the
//! first file.

use quorate_model::data::DataSource;
use quorate_model::ids::{ServiceName, SlotId};
use quorate_model::stack_volumes::{FoundVolumes, MountPoint};

use crate::{PendingData, StackRecord, State};

impl State {
    /// True if the stack has started, and has no file that a start on another node would leave behind.
    pub fn has_only_database(&self, owner: &ServiceName) -> bool {
        let Some(spec) = self.services.get(owner).map(|service| &service.spec) else { return false };
        let is_empty = |record: &StackRecord| {
            record.ledger.volumes.is_empty()
                && record.image_paths.is_empty()
                && record.former_folders.is_empty()
                && !record.is_converting
        };
        spec.declares_only_database()
            && self.stacks.get(owner).is_some_and(is_empty)
            && self.data_home(&owner.first_slot()).is_some()
    }

    /// True if this generation continues the project as it is, although its folder is a new one.
    pub fn continues_without_files(&self, slot: &SlotId, pending: &PendingData) -> bool {
        pending.chosen_by.is_none()
            && matches!(pending.source, DataSource::Empty | DataSource::Local { .. })
            && self.has_only_database(&slot.service)
    }

    /// True if a node has found the first `VOLUME` of a stack that had only its database.
    pub fn is_first_image_volume(&self, owner: &ServiceName, found: &FoundVolumes) -> bool {
        self.has_only_database(owner) && found.keys().any(|name| MountPoint::of_image_volume(name).is_some())
    }
}
