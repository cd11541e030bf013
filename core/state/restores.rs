//! Which node has downloaded a chosen backup, and what restores have left of the data that they replaced.

use std::collections::BTreeSet;

use quorate_model::ids::{NodeId, ServiceName, SlotId, Token};

use crate::{RestoreStage, SlotRestore, State};

impl State {
    /// The progress of the restore that has not stopped the instance yet.
    pub fn find_restore_progress(&self, slot: &SlotId) -> Option<&SlotRestore> {
        self.find_open_restore(slot).and(self.restores.get(slot))
    }

    /// True if a restore waits for a backup of the data that it will erase.
    pub fn awaits_backup_for_restore(&self, slot: &SlotId) -> bool {
        let is_running = self.find_open_restore(slot).is_some() && self.has_data_in_place(slot);
        (is_running || self.awaits_last_backup(slot))
            && self.restores.get(slot).is_some_and(|restore| restore.stage == RestoreStage::BackingUp)
            && self.backup_requests.contains_key(slot)
    }

    /// The generation that is being prepared for a restore, on the node where that restore has stopped the instance.
    pub fn find_restoring_generation(&self, slot: &SlotId) -> Option<Token> {
        let pending = self.data.get(slot)?.pending.as_ref()?;
        let is_of_choice = self.restores.get(slot)?.choice.is_some_and(|choice| choice <= pending.generation);
        (is_of_choice
            && self.find_download_node(slot) == Some(&pending.node)
            && !self.is_database(&slot.service))
        .then_some(pending.generation)
    }

    /// True from the stop for a restore that has to erase the data until their last backup is safe. Nothing changes them
    /// meanwhile.
    pub fn awaits_last_backup(&self, slot: &SlotId) -> bool {
        self.find_restoring_generation(slot).is_some()
            && self.restores.get(slot).is_some_and(|restore| {
                restore.may_erase
                    && matches!(restore.stage, RestoreStage::ReadyToErase | RestoreStage::BackingUp)
            })
    }

    /// Why the download for a restore has failed, if the data are erased and the instance cannot return to them.
    pub fn find_restore_failure(&self, slot: &SlotId) -> Option<&String> {
        let restore = self.find_restoring_generation(slot).and(self.restores.get(slot))?;
        restore.delay.as_ref().filter(|_| restore.stage == RestoreStage::Stalled)
    }

    /// The node that has made the chosen backup ready while the instance still ran.
    pub fn find_download_node(&self, slot: &SlotId) -> Option<&NodeId> {
        // The choice of a copy has the same token if it is in the entry that answers the restore.
        let choice = self.data.get(slot)?.choice.as_ref().filter(|choice| choice.copy.is_none())?;
        self.restores.get(slot).filter(|restore| restore.choice == Some(choice.token))?;
        self.data_home(slot).map(|home| &home.node)
    }

    /// The volumes that the latest restore exchanges, if it leaves the others where they are.
    pub fn find_swapped_volumes(&self, slot: &SlotId) -> Option<&BTreeSet<String>> {
        let scope = self.restores.get(slot).and(self.find_restore_scope(slot))?;
        Some(&scope.volumes).filter(|volumes| !volumes.is_empty())
    }

    /// True if the node with the slot's newest data was told to erase them for a restore.
    pub fn is_erased_for_restore(&self, slot: &SlotId) -> bool {
        self.data_home(slot).is_some_and(|home| {
            self.find_remaining_volumes(slot, &home.node, home.marked_generation())
                .is_some_and(BTreeSet::is_empty)
        })
    }

    /// True if the folders at the top of the service's state folder are volumes, which can be replaced one by one.
    pub fn has_volume_folders(&self, name: &ServiceName) -> bool {
        let spec = self.services.get(name).map(|service| &service.spec);
        self.stacks.contains_key(name)
            || spec.is_some_and(|spec| spec.state.from_image || spec.own_volumes().next().is_some())
    }

    /// True if a standby keeps the last copy of this volume when it is emptied. An unused one is erased on purpose.
    pub fn is_volume_guarded(&self, name: &ServiceName, volume: &str) -> bool {
        !self.stacks.contains_key(name) || !self.list_volume_users(name, volume).is_empty()
    }

    /// The only volumes that this copy has, or `None` if it is whole. An erased copy has none.
    pub fn find_remaining_volumes(
        &self,
        slot: &SlotId,
        node: &NodeId,
        generation: Token,
    ) -> Option<&BTreeSet<String>> {
        let mut copies = self.restores.get(slot)?.reduced.iter();
        copies.find(|copy| copy.node == *node && copy.generation == generation).map(|copy| &copy.volumes)
    }
}
