//! Which folders of the host go into a stack's backups, and who else uses them.

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::own_folders::{
    FolderOmission, HostMountCover, OwnFolder, RESTORE_HOLDER, belongs_to_host, find_path_below,
    holds_no_data, is_named_like_socket, lies_in,
};
use quorate_model::spec::{Mount, ServiceSpec, Workload};
use quorate_model::stack_volumes::RestoreScope;

use crate::State;

fn list_host_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    let mounts: &[Mount] =
        if let Workload::Container(container) = &spec.workload { &container.mounts } else { &[] };
    mounts.iter().filter(|mount| mount.source.starts_with('/'))
}

/// A container that may write to the whole host is trusted like the host's own programs.
fn writes_above(mount: &Mount, path: &str) -> bool {
    !mount.read_only && mount.source != "/" && mount.source != path && lies_in(path, &mount.source)
}

impl State {
    /// The folders that go into the slot's backups. None of them lies in another.
    pub fn list_backed_up_folders(&self, slot: &SlotId) -> Vec<OwnFolder> {
        let owner = self.services.get(&slot.service).filter(|service| !service.deleting);
        owner.map(|service| self.list_backed_up_folders_of(&service.spec)).unwrap_or_default()
    }

    /// The same for the spec of a stack, which need not be deployed.
    pub fn list_backed_up_folders_of(&self, owner: &ServiceSpec) -> Vec<OwnFolder> {
        let Some(stack) = &owner.stack else { return Vec::new() };
        let included = stack.folders.iter().filter(|folder| !stack.excludes_path(&folder.path));
        included.filter(|folder| self.find_folder_omission(owner, folder).is_none()).cloned().collect()
    }

    fn find_folder_omission(&self, owner: &ServiceSpec, folder: &OwnFolder) -> Option<FolderOmission> {
        let Some(policy) = self.backup_policy_of(owner) else { return Some(FolderOmission::NoBackups) };
        // The node reads and replaces these paths as root, whatever its rules for operators allow.
        if owner.origin.restricted {
            return Some(FolderOmission::Restricted);
        }
        lies_in(&policy.repository, &folder.path).then_some(FolderOmission::HoldsRepository)
    }

    /// The sources of writable mounts that count as backed up because they lie in one of the slot's folders.
    pub fn list_nested_mounts(&self, slot: &SlotId) -> Vec<String> {
        let mut sources = Vec::new();
        for member in self.list_stack_members(&slot.service) {
            let covered = list_host_mounts(&member.spec).filter(|mount| {
                !mount.read_only
                    && matches!(
                        self.judge_host_mount(&member.spec, &mount.source),
                        HostMountCover::BackedUp(_)
                    )
            });
            sources.extend(covered.map(|mount| mount.source.clone()));
        }
        sources
    }

    /// The paths in this folder that its backups leave out, relative to it.
    pub fn list_folder_excludes(&self, slot: &SlotId, folder: &OwnFolder) -> Vec<String> {
        let excluded =
            self.find_stack_spec(&slot.service).into_iter().flat_map(|stack| &stack.excluded_paths);
        let below = excluded.filter_map(|path| find_path_below(path, &folder.path));
        below.chain([RESTORE_HOLDER]).map(str::to_owned).collect()
    }

    /// Says whether backups have what a container with this spec writes to the source of one of its mounts.
    pub fn judge_host_mount(&self, spec: &ServiceSpec, host_path: &str) -> HostMountCover {
        let owner = spec.stack_owner().and_then(|owner| self.services.get(owner));
        self.judge_host_mount_in(owner.map(|service| &*service.spec), host_path)
    }

    /// The same, given the spec of the container's stack, which need not be deployed.
    pub fn judge_host_mount_in(&self, owner: Option<&ServiceSpec>, host_path: &str) -> HostMountCover {
        if let Some(owner) = owner
            && let Some(stack) = &owner.stack
            && !is_named_like_socket(host_path)
        {
            if stack.excludes_path(host_path) {
                return HostMountCover::Excluded;
            }
            if let Some(folder) = stack.folders.iter().find(|folder| lies_in(host_path, &folder.path)) {
                let omission = self.find_folder_omission(owner, folder);
                return omission.map_or_else(
                    || HostMountCover::BackedUp(owner.name.first_slot()),
                    HostMountCover::LeftOut,
                );
            }
        }
        // An external volume is excluded by its name, like any other volume.
        let policy = owner.and_then(|owner| self.backup_policy_of(owner));
        if policy.is_some_and(|policy| policy.exclude.iter().any(|name| name == host_path)) {
            return HostMountCover::Excluded;
        }
        if holds_no_data(host_path) {
            return HostMountCover::NoData;
        }
        HostMountCover::LeftOut(match owner {
            _ if !host_path.starts_with('/') => FolderOmission::EngineVolume,
            _ if belongs_to_host(host_path) => FolderOmission::OfHost,
            None => FolderOmission::NotInStack,
            Some(owner) if owner.placement.constraints.is_empty() => FolderOmission::SharedByNodes,
            Some(_) => FolderOmission::Undeclared,
        })
    }

    /// The folders that a restore with this scope replaces. A staging copy leaves alone what another project writes to,
    /// because it may be deployed from production's directory.
    pub fn list_folders_to_restore(&self, slot: &SlotId, scope: &RestoreScope) -> Vec<OwnFolder> {
        let is_copy = self.backup_policy(slot).is_some_and(|policy| policy.from.is_some());
        let mut folders = self.list_backed_up_folders(slot);
        folders.retain(|folder| {
            (scope.volumes.is_empty() || scope.volumes.iter().any(|written| folder.is_called(written)))
                && !(is_copy && self.is_folder_of_others(slot, folder))
        });
        folders
    }

    /// Says where a restore has left the former content of the stack's folders, if it concerns any.
    pub(crate) fn note_on_replaced_folders(&self, slot: &SlotId) -> Option<String> {
        let folders =
            self.list_folders_to_restore(slot, &self.find_restore_scope(slot).cloned().unwrap_or_default());
        let first = &folders.first()?.path;
        // A backup may be older than the folders' backups, and then replaces none of them.
        if self.level >= FeatureLevel::V0_14 {
            return Some(format!(
                "if the restore has replaced a folder of the host, its former content is in own-folders in the node's \
                 data directory, or else in {RESTORE_HOLDER} at the folder"
            ));
        }
        let more = if folders.len() > 1 { " and the other folders" } else { "" };
        Some(format!(
            "what the restore has replaced in {first}{more} is put aside in own-folders in the node's data directory, \
             or else in {RESTORE_HOLDER} at the folder"
        ))
    }

    fn is_folder_of_others(&self, slot: &SlotId, folder: &OwnFolder) -> bool {
        let Some(own) = self.services.get(&slot.service) else { return false };
        let others = self.services.values().filter(|other| other.spec.group != own.spec.group);
        let beside =
            others.filter(|other| other.spec.placement.constraints == own.spec.placement.constraints);
        beside
            .flat_map(|other| list_host_mounts(&other.spec))
            .any(|mount| !mount.read_only && lies_in(&mount.source, &folder.path))
    }

    /// True if a container may create or replace this entry, on some node.
    pub fn is_below_writable_mount(&self, path: &str) -> bool {
        self.services
            .values()
            .flat_map(|service| list_host_mounts(&service.spec))
            .any(|mount| writes_above(mount, path))
    }

    /// True if an instance on this node may write to the folder that holds this entry.
    pub fn has_writer_above(&self, node: &NodeId, path: &str) -> bool {
        self.list_claimed_mounts(node).iter().any(|(_, mount)| writes_above(mount, path))
    }

    /// The mounts of host paths that the instances on this node have, each with its service.
    fn list_claimed_mounts(&self, node: &NodeId) -> Vec<(&ServiceSpec, &Mount)> {
        let mut mounts = Vec::new();
        for (slot, claim) in self.claims_on_node(node) {
            if let Some(service) = self.services.get(&slot.service) {
                let spec: &ServiceSpec = service.spec_of(claim.version);
                mounts.extend(list_host_mounts(spec).map(|mount| (spec, mount)));
            }
        }
        mounts
    }

    /// A service outside the stack that would go on using the replaced content of this path, or may write there meanwhile.
    pub fn find_outside_user(&self, slot: &SlotId, node: &NodeId, path: &str) -> Option<&ServiceName> {
        let mut mounts = self.list_claimed_mounts(node).into_iter();
        let found = mounts.find(|(spec, mount)| {
            spec.stack_owner() != Some(&slot.service)
                && (lies_in(&mount.source, path) || writes_above(mount, path))
        });
        found.map(|(spec, _)| &spec.name)
    }
}
