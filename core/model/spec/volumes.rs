//! Volumes: folders in a state folder that containers mount at a path of their choice, and the rules for sharing one.
//!
//! Because a volume lies in a state folder, every rule about data applies to it unchanged. A shared volume has one
//! keeper, and its other users need that keeper on their node. So the data still have one slot and one generation.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::relation_rules::refuse;
use super::state::DEFAULT_STATE_DIR;
use super::{KeeperOrder, RelationError, RestartWhen, ServiceRole, ServiceSpec, Volume, Workload};
use crate::ids::{ServiceName, Token};
use crate::stack_volumes::{MountPoint, name_image_path};

/// The state folder of a keeper that has its claim on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeeperData {
    /// The keeper's `state.dir`.
    pub dir: String,
    /// The generation that the folder has to carry, if State has confirmed one.
    pub generation: Option<Token>,
}

impl Volume {
    pub(super) fn can_hold_snapshot(&self) -> bool {
        self.from.is_none() && self.target.is_some() && !self.read_only
    }

    /// The volume for a `VOLUME` of an image.
    pub fn of_image(target: &str) -> Self {
        Self { name: name_image_path(target), target: Some(target.to_owned()), ..Self::default() }
    }
}

impl ServiceSpec {
    /// The service that owns this container's volumes, if the container is in a stack.
    pub fn stack_owner(&self) -> Option<&ServiceName> {
        self.container_options().volumes_in.as_ref()
    }

    /// Each path at which the file mounts a volume, with that volume.
    pub fn list_mount_points(&self, owner: &ServiceName) -> Vec<(MountPoint, &str)> {
        let service = self.member_name().name_within(owner);
        let mounted =
            self.container_options().volumes.iter().filter_map(|it| Some((it.target.clone()?, &*it.name)));
        mounted.map(|(path, name)| (MountPoint { service: service.to_owned(), path }, name)).collect()
    }

    /// True if a `VOLUME` of the image at this path would become a volume, because nothing else is mounted there.
    pub fn may_get_image_volume(&self, path: &str) -> bool {
        let Workload::Container(container) = &self.workload else { return false };
        let options = self.container_options();
        let mounts = container.mounts.iter().map(|mount| mount.target.as_str());
        let volumes = options.volumes.iter().filter_map(|volume| volume.target.as_deref());
        let in_memory = options.tmpfs.iter().filter_map(|text| text.split(':').next());
        options.keep_image_volumes && mounts.chain(volumes).chain(in_memory).all(|target| target != path)
    }

    /// The volume that this service gets for a `VOLUME` of its image.
    pub fn build_image_volume(&self, path: &str) -> Volume {
        let own = Volume::of_image(path);
        let Some(owner) = self.stack_owner() else { return own };
        let at =
            MountPoint { service: self.member_name().name_within(owner).to_owned(), path: path.to_owned() };
        Volume { name: at.name_image_volume(), from: Some(owner.clone()), ..own }
    }

    pub fn uses_stack_volume(&self, volume: &str) -> bool {
        let is_of_image = MountPoint::of_image_volume(volume).is_some_and(|at| {
            self.may_get_image_volume(&at.path) && self.build_image_volume(&at.path).name == volume
        });
        is_of_image || self.borrowed_volumes().any(|(_, name)| name == volume)
    }

    /// True if this service writes to a volume that the other one uses, as it would if it were that service renamed.
    pub fn takes_volume_of(&self, other: &Self) -> bool {
        let mut written = self.container_options().volumes.iter().filter(|volume| !volume.read_only);
        self.name != other.name && written.any(|volume| other.uses_stack_volume(&volume.name))
    }

    /// An earlier version of this service, with its volumes where they are now.
    pub(super) fn keep_stack_of(&self, earlier: &Self) -> Self {
        let mut spec = earlier.clone();
        if let Some(owner) = self.stack_owner() {
            let options = Arc::make_mut(spec.container.get_or_insert_default());
            options.volumes_in = Some(owner.clone());
            options.volumes.retain(|volume| volume.target.is_some());
            options.volumes.iter_mut().for_each(|volume| volume.from = Some(owner.clone()));
            spec.state = self.state.clone();
        }
        spec
    }

    /// The folder that holds the service's own volumes. It is a state folder unless all of them come from the image.
    pub fn volumes_dir(&self) -> &str {
        self.state.dir.as_deref().unwrap_or(DEFAULT_STATE_DIR)
    }

    /// True if the container gets its whole state folder. One with volumes must not reach the folder above them.
    pub fn mounts_whole_state(&self) -> bool {
        self.state.dir.is_some()
            && self.own_volumes().next().is_none()
            && !self.container_options().keep_image_volumes
    }

    /// The volume in which `state.snapshot` writes, because a container with volumes does not see its state folder.
    pub fn find_snapshot_volume(&self) -> Option<&Volume> {
        let mut volumes = self.container_options().volumes.iter();
        volumes.find(|it| it.from.as_ref() == self.stack_owner() && it.target.is_some() && !it.read_only)
    }

    /// The volumes in the service's own state folder.
    pub fn own_volumes(&self) -> impl Iterator<Item = &Volume> {
        self.container_options().volumes.iter().filter(|volume| volume.from.is_none())
    }

    /// The volumes of other services that this one mounts: the keeper, and the volume's name.
    pub fn borrowed_volumes(&self) -> impl Iterator<Item = (&ServiceName, &str)> {
        self.container_options()
            .volumes
            .iter()
            .filter_map(|volume| Some((volume.from.as_ref()?, &*volume.name)))
    }

    /// True if the service mounts a volume of this keeper for writing.
    pub fn writes_to_volumes_of(&self, keeper: &ServiceName) -> bool {
        let volumes = &self.container_options().volumes;
        // Any container of a stack may have a `VOLUME` there.
        self.stack_owner() == Some(keeper)
            || volumes.iter().any(|volume| volume.from.as_ref() == Some(keeper) && !volume.read_only)
    }

    /// The keeper whose volumes this step uses without waiting for the keeper to be healthy.
    pub fn find_unawaited_keeper(&self) -> Option<&ServiceName> {
        let relations = self.relations();
        relations.with.as_ref().filter(|_| relations.starts != KeeperOrder::After)
    }

    /// True if this keeper starts only after the step has finished.
    pub fn starts_before(&self, keeper: &ServiceName) -> bool {
        self.relations().starts == KeeperOrder::Before && self.relations().is_with(keeper)
    }

    /// True if the service gets a state folder once a node finds a `VOLUME` in its image. Work that runs only once does
    /// not: it often borrows a server's image for a client program, and would then wait for an empty folder.
    pub fn may_adopt_image_volumes(&self) -> bool {
        let runs_once = self.restart.when == RestartWhen::Never && self.allows_either_role();
        self.container_options().keep_image_volumes
            && self.state.dir.is_none()
            && self.job.is_none()
            && self.stack_owner().is_none()
            && !runs_once
    }

    /// The service with the state folder that holds the volumes of its image. Its instances run the same as before.
    #[must_use]
    pub fn with_image_state(&self) -> Self {
        let mut spec = self.clone();
        spec.state.dir = Some(DEFAULT_STATE_DIR.to_owned());
        spec.state.from_image = true;
        spec
    }

    /// True if the instances run only beside that service, and stop before it does.
    pub fn is_tied_to(&self, keeper: &ServiceName) -> bool {
        self.relations().is_with(keeper) && self.relations().needs.contains(keeper)
    }
}

/// A shared volume moves as a part of its keeper's data. No write is lost only if every other user stops before the last
/// pass of the copy, and starts only where the keeper runs on the newest data. `needs` and `placement.with` ensure both.
pub(super) fn check_borrowed_volumes<'a>(
    spec: &ServiceSpec,
    find: &dyn Fn(&ServiceName) -> Option<&'a ServiceSpec>,
) -> Result<(), RelationError> {
    if let Some(owner) = spec.stack_owner() {
        return find_conflict_in_member(spec, owner).map_or(Ok(()), |(why, remedy)| {
            refuse(spec, format!("{} has its volumes in {owner}, {why}", spec.name), remedy)
        });
    }
    for (keeper, volume) in spec.borrowed_volumes() {
        let conflict = find_conflict_in_user(spec, keeper)
            .or_else(|| find_conflict_in_keeper(spec, find(keeper)?, volume));
        if let Some((why, remedy)) = conflict {
            return refuse(
                spec,
                format!("{} mounts the volume {volume} of {keeper}, {why}", spec.name),
                remedy,
            );
        }
    }
    check_keeper_order(spec, find)
}

fn check_keeper_order<'a>(
    spec: &ServiceSpec,
    find: &dyn Fn(&ServiceName) -> Option<&'a ServiceSpec>,
) -> Result<(), RelationError> {
    let name = &spec.name;
    if spec.relations().starts == KeeperOrder::After {
        return Ok(());
    }
    let Some((keeper, _)) = spec.borrowed_volumes().next() else {
        return refuse(
            spec,
            format!("{name} has the key starts, but mounts no volume of another service"),
            "remove starts",
        );
    };
    if spec.role() == ServiceRole::Server {
        let because = format!("{name} keeps running, and only a step can start without waiting for {keeper}");
        return refuse(spec, because, "remove starts, or write restart: on_failure and no health check");
    }
    if spec.relations().after.contains(keeper) {
        let because = format!("{name} cannot both start after {keeper} and start without waiting for it");
        return refuse(spec, because, format!("remove either starts, or {keeper} from after"));
    }
    if !spec.starts_before(keeper) {
        return Ok(());
    }
    let mut seen = BTreeSet::new();
    let mut next: Vec<&ServiceSpec> = spec.relations().prerequisites().filter_map(find).collect();
    while let Some(other) = next.pop() {
        if other.name == *keeper || !seen.insert(&other.name) {
            continue;
        }
        if other.find_unawaited_keeper() != Some(keeper)
            && other.relations().prerequisites().any(|it| it == keeper)
        {
            let because =
                format!("{name} could never start: it waits for {}, which waits for {keeper}", other.name);
            return refuse(spec, because, "write starts: with_keeper, or remove one of these relations");
        }
        next.extend(other.relations().prerequisites().filter_map(find));
    }
    Ok(())
}

fn find_conflict_in_member(spec: &ServiceSpec, owner: &ServiceName) -> Option<(&'static str, String)> {
    if spec.state.dir.is_some() || spec.state.from_image {
        Some(("so it has no state folder", format!("move state to {owner}")))
    } else if spec.group.as_ref().is_none_or(|group| group.as_str() != owner.stack_name()) {
        Some(("which is not the stack of its group", format!("write group: {}", owner.stack_name())))
    } else if spec.job.as_ref().is_some_and(|policy| policy.workers.is_some()) {
        Some(("which external workers cannot reach", "remove workers".to_owned()))
    } else {
        find_conflict_in_user(spec, owner)
    }
}

fn find_conflict_in_user(spec: &ServiceSpec, keeper: &ServiceName) -> Option<(&'static str, String)> {
    if *keeper == spec.name {
        Some(("which is the same service", "remove from".to_owned()))
    } else if spec.job.is_some() && spec.stack_owner().is_none() {
        Some((
            "but a job is not stopped before the data move",
            format!("let the job reach {keeper} over the network"),
        ))
    } else if spec.borrowed_volumes().any(|(other, _)| other != keeper) {
        Some(("and also a volume of another service", "let one service keep all shared volumes".to_owned()))
    } else if !spec.is_tied_to(keeper) {
        Some((
            "so it has to stop and move with that service",
            format!("write needs: [{keeper}] and placement: {{with: {keeper}}}"),
        ))
    } else {
        None
    }
}

fn find_conflict_in_keeper(
    spec: &ServiceSpec,
    keeper: &ServiceSpec,
    volume: &str,
) -> Option<(&'static str, String)> {
    let name = &keeper.name;
    if keeper.stack.is_some() {
        Some(("which is a stack", format!("write spec.volumes_in: {name}")))
    } else if keeper.workload.executor_kind() != spec.workload.executor_kind() {
        Some(("which has another executor", "give both the same executor".to_owned()))
    } else if !keeper.own_volumes().any(|own| own.name == volume) {
        Some(("which keeps no such volume", format!("list {volume} in spec.volumes of {name}")))
    } else if keeper.replicas > 1
        || keeper.is_on_every_node()
        || keeper.exclusive == Some(false)
        || keeper.keep_on_isolation
    {
        Some((
            "which therefore has to be one exclusive instance",
            "let a service with one instance keep the volume".to_owned(),
        ))
    } else {
        None
    }
}
