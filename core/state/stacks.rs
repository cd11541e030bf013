//! Queries about stacks: their members, who uses which volume, and what a conversion or a restore needs.

use std::collections::BTreeSet;

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::named::Names;
use quorate_model::spec::{ServiceSpec, StackSpec};
use quorate_model::stack_volumes::{
    FoundVolumes, MountPoint, RestoreScope, VolumeLedger, find_volume_of_folder, name_instance_folder,
};

use crate::{Claim, FormerFolder, ReleaseTurn, ServiceRecord, StackRecord, State, slot_range};

impl Names for State {
    fn find_deployed(&self, name: &ServiceName) -> Option<&ServiceSpec> {
        self.services.get(name).map(|service| &*service.spec)
    }

    fn list_deployed(&self) -> impl Iterator<Item = &ServiceSpec> {
        self.services.values().map(|service| &*service.spec)
    }
}

impl State {
    pub fn find_stack_spec(&self, owner: &ServiceName) -> Option<&StackSpec> {
        self.services.get(owner)?.spec.stack.as_deref()
    }

    /// The service that has the data which an operator means by this name of a stack or of one of its services.
    pub fn find_stack_owner(&self, name: &ServiceName) -> Option<ServiceName> {
        self.resolve_owner(name).cloned()
    }

    pub fn list_stack_members(&self, owner: &ServiceName) -> Vec<&ServiceRecord> {
        let mut members = self.list_possible_users(owner);
        members.retain(|member| member.spec.stack_owner() == Some(owner));
        members
    }

    /// True for a member that the newest file of its stack no longer has.
    pub fn has_left_stack(&self, spec: &ServiceSpec) -> bool {
        let Some(owner) = spec.stack_owner() else { return false };
        self.stacks
            .get(owner)
            .is_some_and(|it| !it.ledger.services.contains(spec.member_name().name_within(owner)))
    }

    /// The services that mount this volume, in a version that runs or may start.
    pub fn list_volume_users(&self, owner: &ServiceName, volume: &str) -> Vec<&ServiceName> {
        let uses =
            |member: &&ServiceRecord| self.list_live_specs(member).any(|spec| spec.uses_stack_volume(volume));
        self.list_stack_members(owner).into_iter().filter(uses).map(|member| &member.spec.name).collect()
    }

    /// The versions of a service that run or may start.
    pub(crate) fn list_live_specs<'a>(
        &'a self,
        service: &'a ServiceRecord,
    ) -> impl Iterator<Item = &'a ServiceSpec> {
        let name = &service.spec.name;
        let running = self.claims_of(name).map(|(_, claim)| claim.version);
        let versions = running.chain(self.kept_version(&self.first_replica(service)));
        versions.map(|version| service.spec_of(version)).chain([&service.spec]).map(|spec| &**spec)
    }

    /// True if `former` has left the project's file, and `successor` is in that file and writes to the data of `former`.
    /// That is how a renaming looks, and a database must not run under both its names.
    fn is_replaced_by(&self, former: &ServiceRecord, successor: &ServiceRecord) -> bool {
        // A new service takes no place before its turn in a release, so a wrong tag stops nothing.
        let name = &successor.spec.name;
        let is_unborn = self.claims_of(name).next().is_none()
            && self
                .find_member_change(name)
                .is_some_and(|(.., it)| it.turn == ReleaseTurn::Waiting && !it.keeps_serving);
        let takes_data = |new: &ServiceSpec, old: &ServiceSpec| {
            (new.stack_owner().is_some() && new.takes_volume_of(old))
                || (self.level >= FeatureLevel::V0_14 && self.find_contested_data(new, old).is_some())
        };
        self.has_left_file(&former.spec)
            && !is_unborn
            && !successor.spec.is_one_off()
            && !self.has_left_file(&successor.spec)
            && self
                .list_live_specs(successor)
                .any(|new| self.list_live_specs(former).any(|old| takes_data(new, old)))
    }

    /// The services whose place this one could take, or that could take its place.
    pub(crate) fn list_fellows(&self, spec: &ServiceSpec) -> Vec<&ServiceRecord> {
        match (spec.stack_owner(), &spec.group) {
            (Some(owner), _) => self.list_stack_members(owner),
            (None, Some(project)) if self.level >= FeatureLevel::V0_14 && spec.writes_shareable_data() => {
                self.list_project_services(project)
            }
            (None, _) => Vec::new(),
        }
    }

    /// The member that has taken the place of this one, which therefore gets no grant. A member that has left the file
    /// and shares no volume has none: it runs until it is deleted, like an orphan under Compose.
    pub fn find_replacing_member(&self, former: &ServiceRecord) -> Option<&ServiceName> {
        if !self.has_left_file(&former.spec) {
            return None;
        }
        let mut members = self.list_fellows(&former.spec).into_iter();
        members.find(|other| self.is_replaced_by(former, other)).map(|other| &other.spec.name)
    }

    /// A member whose place this one has taken, and that may still run. This one gets no grant until it has stopped.
    pub fn find_replaced_writer(&self, successor: &ServiceRecord) -> Option<&ServiceName> {
        let members = self.list_fellows(&successor.spec).into_iter();
        let replaced = members.filter(|other| self.is_replaced_by(other, successor));
        replaced.map(|other| &other.spec.name).find(|other| self.claims_of(other).next().is_some())
    }

    /// The ledger after a node has found these volumes. One that is in use and missing stays, so that nothing starts without it.
    pub fn build_ledger_with(&self, owner: &ServiceName, found: &FoundVolumes) -> Option<VolumeLedger> {
        let mut ledger = self.stacks.get(owner)?.ledger.clone();
        ledger.record_found(found);
        ledger.volumes.retain(|name, kept| {
            found.contains_key(name) || (!kept.is_erasing && !self.list_volume_users(owner, name).is_empty())
        });
        Some(ledger)
    }

    /// The state folders that these services have, or left when they were deleted.
    pub fn list_own_folders(&self, services: &[ServiceName]) -> Vec<FormerFolder> {
        let mut folders = Vec::new();
        for name in services {
            let spec = self.services.get(name).map(|service| &service.spec);
            let current = self
                .data
                .range(slot_range(name))
                .filter_map(|(slot, data)| Some((slot, data.home.as_ref()?)));
            let left = self.former_data.range(slot_range(name));
            let left = left.filter(|(slot, home)| {
                self.data_home(slot).is_none()
                    && !self.is_purged(slot, home.generation)
                    && self.nodes.get(&home.node).is_some_and(|node| node.disk == home.disk)
            });
            folders.extend(current.chain(left).map(|(slot, home)| FormerFolder {
                slot: slot.clone(),
                dir:
                    spec.map_or(quorate_model::spec::DEFAULT_STATE_DIR, |spec| spec.volumes_dir()).to_owned(),
                home: home.clone(),
                volumes: spec.iter().flat_map(|spec| spec.own_volumes()).map(|it| it.name.clone()).collect(),
            }));
        }
        folders
    }

    /// The node with the folders that this stack has yet to gather.
    pub(crate) fn find_conversion_node(&self, slot: &SlotId) -> Option<&NodeId> {
        let stack = self.stacks.get(&slot.service).filter(|stack| stack.is_converting)?;
        stack.former_folders.first().map(|folder| &folder.home.node)
    }

    pub fn find_restore_scope(&self, slot: &SlotId) -> Option<&RestoreScope> {
        self.stacks.get(&slot.service)?.restore.as_ref().map(|(_, scope)| scope)
    }

    /// The only node that can put this stack's next folder together, because it has some of the volumes for it.
    pub fn find_gathering_node(&self, slot: &SlotId) -> Option<&NodeId> {
        if self.data.get(slot)?.choice.is_none() {
            return self.find_conversion_node(slot);
        }
        self.find_chosen_backup(slot)?;
        self.find_restore_scope(slot).filter(|scope| !scope.volumes.is_empty())?;
        self.data_home(slot).map(|home| &home.node)
    }

    /// An instance that may still write to data which this service is about to take over from it.
    pub fn find_earlier_writer(&self, spec: &ServiceSpec) -> Option<(&SlotId, &Claim)> {
        if let Some(stack) = &spec.stack {
            self.stacks.get(&spec.name).filter(|record| record.is_converting)?;
            return stack.services.iter().flat_map(|name| self.claims_of(name)).next();
        }
        let members = self.list_stack_members(spec.stack_owner()?).into_iter();
        let replaced = members.filter(|old| {
            old.wanted_count() == 0 && self.has_left_stack(&old.spec) && spec.takes_volume_of(&old.spec)
        });
        replaced.flat_map(|old| self.claims_of(&old.spec.name)).next()
    }

    /// The name in a stack for a folder from the state folder of `former`. It is added to the names that are `taken`.
    pub fn name_gathered_folder(
        &self,
        owner: &ServiceName,
        former: &SlotId,
        name: &str,
        taken: &mut BTreeSet<String>,
    ) -> Result<String, String> {
        let stack = self.stacks.get(owner).ok_or("the stack is gone")?;
        let service = former.service.name_within(owner);
        let keeper = stack.former_folders.iter().find(|folder| folder.volumes.contains(name));
        let known = stack.ledger.volumes.get(name);
        let plain = name_instance_folder(name, former.ordinal);
        // The others are an image's volumes, or were left behind by an earlier version of the service.
        let keeps_name = match keeper {
            _ if former.service == *owner => true,
            Some(keeper) => keeper.slot.service == former.service,
            None if name.starts_with("image-") => {
                known.is_some_and(|it| it.mounts.iter().any(|at| at.service == service))
            }
            None => known.is_some() || !taken.contains(&plain),
        };
        let new = if keeps_name { plain } else { format!("{service}.{plain}") };
        if !taken.insert(new.clone()) {
            return Err(format!(
                "{former} and another service both have a volume {name}; erase the outdated one with `quorate delete SERVICE --purge`"
            ));
        }
        Ok(new)
    }

    /// Checks that a backup with these volumes leaves no path empty that had data. Without a scope, it is a first start.
    pub fn check_restored_volumes(
        &self,
        owner: &ServiceName,
        scope: Option<&RestoreScope>,
        offered: &BTreeSet<String>,
    ) -> Result<(), String> {
        let Some(StackRecord { ledger, .. }) = self.stacks.get(owner) else { return Ok(()) };
        let is_used = |name: &str| !self.list_volume_users(owner, name).is_empty();
        let mut lacking = ledger.volumes.iter().filter(|(name, _)| !offered.contains(*name) && is_used(name));
        let Some(scope) = scope else {
            // Nothing says here where the volumes were mounted. The name of an image's volume does, so its start is checked.
            let new = lacking.find(|(name, _)| !ledger.may_start_empty.contains(*name));
            let unused =
                offered.iter().find(|name| !is_used(name) && MountPoint::of_image_volume(name).is_none());
            return new.zip(unused).map_or(Ok(()), |((new, _), unused)| {
                Err(format!(
                    "its data have a volume {unused} that nothing mounts, and no volume {new}; under the volume {new}, \
                     write x-quorate: {{was: {unused}}} if it was renamed, or else x-quorate: {{empty: true}}"
                ))
            });
        };
        let missing = if scope.volumes.is_empty() {
            // From a restore until the node's next report, it is unknown which volumes have data.
            let is_known = ledger.volumes.values().any(|kept| kept.has_data);
            lacking.find(|(_, kept)| kept.has_data || !is_known).map(|(name, _)| name)
        } else {
            // The other names are paths of own folders.
            scope.volumes.difference(offered).find(|name| find_volume_of_folder(name) == Some(name.as_str()))
        };
        match missing {
            Some(name) if !scope.allows_empty => Err(format!(
                "the backup has no volume {name}; name the volumes to restore with --volume, or add --allow-empty"
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Says what the deploy of this spec does to the data of a stack's services, if it converts them.
    pub(crate) fn note_on_conversion(&self, spec: &ServiceSpec) -> Option<String> {
        let stack = spec.stack.as_ref().filter(|_| !self.stacks.contains_key(&spec.name))?;
        let folders = self.list_own_folders(&stack.services);
        let node = &folders.first()?.home.node;
        let slots = Vec::from_iter(folders.iter().map(|folder| folder.slot.to_string())).join(", ");
        let finality = if self.level < FeatureLevel::V0_12 {
            ". Afterwards, no node can go back to release 0.11"
        } else {
            ""
        };
        Some(format!(
            "this converts {} into a stack that owns its volumes: all its services stop while {node} copies the data of \
             {slots} into one folder. The old folders are kept like deleted data, and the old backups can still be restored{finality}",
            spec.name.stack_name()
        ))
    }
}
