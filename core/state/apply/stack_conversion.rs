//! Converts services with state folders of their own into a stack.
//!
//! One entry stops all of them and records their folders. The stack is granted only on the node with those folders, once
//! every old instance is proven stopped, and the node copies them into the stack's first generation. The originals are
//! only read, so the copy can be repeated after any crash. They are forgotten when that generation is confirmed.

use std::sync::Arc;

use quorate_model::ids::ServiceName;
use quorate_model::spec::{ServiceSpec, StackSpec};

use super::{EntryApplier, refused};
use crate::{
    Act, FormerFolder, OperationResult, Rejection, RolloutProgress, RolloutStage, SlotData, StackRecord,
    advise, slot_range,
};

impl EntryApplier<'_> {
    /// The first record of a stack, with what its services have had so far.
    pub(super) fn begin_stack(
        &mut self,
        spec: &ServiceSpec,
        stack: &StackSpec,
        deployed: &[Arc<ServiceSpec>],
    ) -> Result<StackRecord, Rejection> {
        let owner = &spec.name;
        let mut record = StackRecord {
            former_folders: self.state.list_own_folders(&stack.services),
            ..StackRecord::default()
        };
        for old in
            self.state.services.values().map(|service| &service.spec).filter(|old| old.group == spec.group)
        {
            let name = &old.name;
            let has_volumes = !old.container_options().volumes.is_empty()
                || (old.state.from_image && self.state.data_home(&name.first_slot()).is_some());
            if deployed.iter().any(|new| new.name == *name && new.stack_owner().is_some()) {
                self.check_at_rest(name)?;
                for (at, volume) in old.list_mount_points(owner) {
                    record.ledger.volumes.entry(volume.to_owned()).or_default().mounts.insert(at);
                }
            } else if has_volumes && deployed.iter().all(|new| new.name != *name) {
                return Err(refused(
                    format!(
                        "{name} has volumes and is not in this deploy, which converts {} into a stack",
                        owner.stack_name()
                    ),
                    advise!(
                        "deploy once with that service, or first run `{delete}`",
                        delete = Act::Delete(name.clone())
                    ),
                ));
            }
        }
        let Some(first) = record.former_folders.first() else { return Ok(StackRecord::default()) };
        let node = &first.home.node;
        if let Some(other) = record.former_folders.iter().find(|other| other.home.node != *node) {
            return Err(refused(
                format!(
                    "the data of {} are on {node}, but those of {} are on {}",
                    first.slot, other.slot, other.home.node
                ),
                advise!(
                    "a stack has them on one node, so first run `{migrate}`",
                    migrate = Act::Migrate(other.slot.clone(), Some(node.clone()))
                ),
            ));
        }
        if self.state.nodes.get(node).is_none_or(|record| record.is_lost() || record.cordoned) {
            return Err(refused(
                format!("the data of {} are on {node}, which takes no new instances", first.slot),
                self.avoid_purge(
                    advise!(
                        "{back} or uncordon it",
                        back = self.advise_return(node),
                        uncordon = Act::Uncordon(node.clone())
                    ),
                    advise!(
                        "{back} or uncordon it, or give the data up with `{purge}`",
                        back = self.advise_return(node),
                        uncordon = Act::Uncordon(node.clone()),
                        purge = Act::Purge(first.slot.service.clone())
                    ),
                ),
            ));
        }
        for volume in record.former_folders.iter().flat_map(|folder| &folder.volumes) {
            record.ledger.volumes.entry(volume.clone()).or_default().has_data = true;
        }
        record.is_converting = true;
        // With a record, an operator can choose other data even before the first grant.
        self.state.data.insert(owner.first_slot(), SlotData::default());
        Ok(record)
    }

    fn check_at_rest(&self, name: &ServiceName) -> Result<(), Rejection> {
        for (slot, _) in self.state.slots.range(slot_range(name)) {
            let is_unsettled = |data: &SlotData| {
                data.pending.is_some() || data.choice.is_some() || !data.displaced.is_empty()
            };
            if self.migration_of(slot).is_some()
                || self.state.find_open_restore(slot).is_some()
                || self.state.data.get(slot).is_some_and(is_unsettled)
            {
                return Err(refused(
                    format!(
                        "{slot} cannot join a stack while it moves, or while a decision about its data is open"
                    ),
                    format!("see `quorate state {slot}`"),
                ));
            }
        }
        self.check_not_held(name)
    }

    /// Only a stack's first start gathers the folders of its services.
    pub(super) fn check_may_join(
        &self,
        spec: &ServiceSpec,
        owner: &ServiceName,
        stack: &StackRecord,
    ) -> Result<(), Rejection> {
        let name = &spec.name;
        if self.state.has_left_stack(spec) {
            return Err(refused(
                format!("{name} is not among the services of {owner}"),
                advise!("add it to the stack's file, or run `{delete}`", delete = Act::Delete(name.clone())),
            ));
        }
        let is_gathered = |own: &FormerFolder| {
            stack.is_converting && stack.former_folders.iter().any(|it| it.slot == own.slot)
        };
        if self.state.list_own_folders(std::slice::from_ref(name)).iter().all(is_gathered) {
            return Ok(());
        }
        Err(refused(
            format!("{name} has data of its own, and would start without them in {owner}"),
            self.avoid_purge(
                "give it another name",
                advise!(
                    "give it another name, or erase them with `{purge}`",
                    purge = Act::Purge(name.clone())
                ),
            ),
        ))
    }

    /// Stops a service that has just joined a stack. A rollout could start the old version again, on its old folder.
    pub(super) fn replace_at_once(&mut self, name: &ServiceName) -> Result<(), Rejection> {
        const BECAUSE: &str = "it becomes a part of its stack";
        self.end_rollouts(name, &OperationResult::Released(BECAUSE.to_owned()));
        let progress = RolloutProgress { stage: RolloutStage::Done, ..RolloutProgress::default() };
        self.state.rollouts.insert(name.clone(), progress);
        let running = self.state.claims_of(name).filter(|(_, claim)| claim.stop.is_none());
        for (slot, token) in Vec::from_iter(running.map(|(slot, claim)| (slot.clone(), claim.token))) {
            self.stop_claim(&slot, token, BECAUSE)?;
        }
        Ok(())
    }

    pub(super) fn forget_former_folders(&mut self, folders: &[FormerFolder]) {
        for FormerFolder { slot, .. } in folders {
            self.state.data.remove(slot);
            self.state.standbys.remove(slot);
            self.state.data_backups.remove(slot);
            self.state.backup_moments.remove(slot);
            self.state.former_data.remove(slot);
        }
    }
}
