//! Follows the data of each path through the later versions of a container, so that a rollback mounts the newest ones.
//!
//! A path keeps the place that it was last written in. Where two places may each have writes that the other lacks, the
//! rollback is refused.

use std::sync::Arc;

use super::paths::{PathMount, Storage, find_cover, is_copied_folder, list_mounts, name_image_data};
use super::way_back::clear_path;
use crate::ids::ServiceName;
use crate::spec::{ContainerOptions, Mount, ServiceSpec, Volume, Workload};
use crate::stack_volumes::VolumeLedger;

/// What a later version has done with its mounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountUse {
    /// It has written nothing, or the version before it has never stopped serving.
    Untouched,
    /// It may have written, but was never healthy.
    Failed,
    Healthy,
    /// Its release is done, so even a mount at a path that had no data is kept.
    Released,
}

/// A mount that a rollback takes over from a later version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptMount {
    pub service: ServiceName,
    pub path: String,
    pub newest: Storage,
    /// What the earlier version had at that path.
    pub abandoned: Option<Storage>,
    volume: Option<Volume>,
}

/// A path for which no place is known to have all data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountConflict {
    pub service: ServiceName,
    pub path: String,
    pub earlier: Storage,
    pub later: Storage,
}

impl MountConflict {
    pub fn describe(&self) -> String {
        let Self { service, path, earlier, later } = self;
        format!("{service} would return to {earlier} for {path}, while newer data may be in {later}")
    }

    pub fn advise(&self) -> String {
        format!(
            "deploy the earlier file with the mount that has the right data; in a Compose file, confirm another mount \
             with x-quorate: {{empty: [{}]}} under the service",
            self.path
        )
    }
}

/// The versions that came after the one to which a container returns.
pub struct MountHistory<'a> {
    /// Oldest first.
    pub later: &'a [(ServiceSpec, MountUse)],
    /// Only a stack has one.
    pub ledger: Option<&'a VolumeLedger>,
    /// True for data that another service has taken over. They are still the newest, and return to their earlier writer.
    pub has_passed_on: &'a dyn Fn(&Storage) -> bool,
}

/// Where the data of one earlier mount are, and the later version that has put them there.
struct Trace<'a> {
    mount: PathMount,
    moved_by: Option<(&'a ServiceSpec, PathMount)>,
}

impl<'a> MountHistory<'a> {
    /// Gives `spec`, which is the earlier version, the mounts with the newest data.
    pub fn keep_newest(&self, spec: &mut ServiceSpec) -> Result<Vec<KeptMount>, MountConflict> {
        let earlier = spec.clone();
        let mut kept = Vec::new();
        for mount in list_mounts(&earlier).into_iter().filter(PathMount::may_have_data) {
            let Trace { mount: newest, moved_by } = self.follow(&earlier, &mount)?;
            let Some((later, source)) = moved_by else { continue };
            if newest.storage != mount.storage && self.exists(&newest.storage) {
                let taken = take_mount(spec, &mount.path, later, &source, Some(mount.storage.clone()));
                kept.push(taken.ok_or_else(|| build_conflict(&earlier, &mount, &newest.storage))?);
            }
        }
        self.keep_added_mounts(spec, &mut kept)?;
        // If the mount is all that a failed version has changed, keeping it would undo nothing.
        if let Some((last, MountUse::Failed)) = self.later.last()
            && let Some(only) = kept.iter().find(|it| !last.has_moved_data_at(&it.path))
            && spec.instance_part() == last.instance_part()
        {
            return only.to_conflict().map_or(Ok(kept.clone()), Err);
        }
        Ok(kept)
    }

    fn exists(&self, storage: &Storage) -> bool {
        let (Storage::Volume(name), Some(ledger)) = (storage, self.ledger) else { return true };
        ledger.volumes.get(name).is_some_and(|kept| !kept.is_erasing)
    }

    /// The volume in which this version keeps what its image declares at the path, if that has data.
    fn find_image_mount(&self, spec: &ServiceSpec, path: &str) -> Option<PathMount> {
        let name = match self.ledger {
            Some(_) => spec.build_image_volume(path).name,
            None => name_image_data(spec, path),
        };
        let has_data = match self.ledger {
            Some(ledger) => ledger.volumes.get(&name).is_some_and(|kept| kept.has_data && !kept.is_erasing),
            None => spec.state.from_image && spec.state.dir.is_some() && spec.may_start_empty_at(path),
        };
        (has_data && spec.may_get_image_volume(path)).then(|| PathMount {
            path: path.to_owned(),
            storage: Storage::Volume(name),
            is_writable: true,
        })
    }

    fn follow(&self, earlier: &ServiceSpec, first: &PathMount) -> Result<Trace<'a>, MountConflict> {
        let mut trace = Trace { mount: first.clone(), moved_by: None };
        let mut before = list_mounts(earlier);
        let last = self.later.last().map(|(spec, _)| list_mounts(spec)).unwrap_or_default();
        for (spec, usage) in self.later {
            if (self.has_passed_on)(&trace.mount.storage) {
                break;
            }
            let mut mounts = list_mounts(spec);
            mounts.extend(self.find_image_mount(spec, &trace.mount.path));
            let step = VersionStep { before: &before, mounts: &mounts, last: &last };
            let is_proven = matches!(usage, MountUse::Healthy | MountUse::Released);
            match step.judge(spec, &trace.mount) {
                PathChange::Nothing => {}
                PathChange::OtherPath(path) => trace.mount.path = path,
                PathChange::Replaced(mount) => {
                    match self.is_newer(spec, *usage, &trace.mount.storage, &mount) {
                        Some(true) => trace = Trace { mount: mount.clone(), moved_by: Some((spec, mount)) },
                        Some(false) => {}
                        None => return Err(build_conflict(earlier, first, &mount.storage)),
                    }
                }
                PathChange::Unclear(other) if is_proven => {
                    return Err(build_conflict(earlier, first, &other));
                }
                PathChange::Unclear(_) => {}
            }
            if *usage != MountUse::Untouched {
                before = mounts;
            }
        }
        Ok(trace)
    }

    /// Whether the mount that has replaced `old` in this version has the newest data. `None` if nobody can tell.
    fn is_newer(&self, spec: &ServiceSpec, usage: MountUse, old: &Storage, new: &PathMount) -> Option<bool> {
        let is_copied = find_volume(spec, new).is_some_and(is_copied_folder);
        let is_given_up = matches!((old, self.ledger), (Storage::Volume(name), Some(ledger)) if ledger.may_start_empty.contains(name));
        match usage {
            _ if spec.has_moved_data_at(&new.path) => Some(true),
            MountUse::Untouched => Some(false),
            MountUse::Healthy | MountUse::Released => Some(true),
            // Nobody can fill a new volume before its first start, so it has nothing but the failed attempt.
            MountUse::Failed if matches!(new.storage, Storage::Volume(_)) => Some(is_copied),
            MountUse::Failed => (spec.may_start_empty_at(&new.path) || is_given_up).then_some(true),
        }
    }

    /// Keeps what the last version mounts at paths for which the earlier one lists nothing.
    fn keep_added_mounts(
        &self,
        spec: &mut ServiceSpec,
        kept: &mut Vec<KeptMount>,
    ) -> Result<(), MountConflict> {
        // A version that has failed or never started leaves the mounts of the one before it in force.
        let proven =
            self.later.iter().rposition(|(_, it)| matches!(it, MountUse::Healthy | MountUse::Released));
        let released = self.later.iter().rposition(|(_, it)| *it == MountUse::Released);
        for (later, usage) in &self.later[released.or(proven).unwrap_or(0)..] {
            for added in list_mounts(later).into_iter().filter(PathMount::may_have_data) {
                let mounts = list_mounts(spec);
                let cover = find_cover(&mounts, &added.path);
                let is_reached = mounts.iter().any(|own| own.storage == added.storage)
                    || cover.is_some_and(|own| own.locate(&added.path) == added.storage)
                    || matches!(&added.storage, Storage::Volume(name) if spec.uses_stack_volume(name));
                let is_taken =
                    cover.is_some_and(|own| own.is_at(&added.path) && own.storage != Storage::Memory);
                if is_reached || is_taken || !self.exists(&added.storage) {
                    continue;
                }
                let of_image = self.find_image_mount(spec, &added.path).or_else(|| {
                    let has_image_data =
                        self.ledger.is_none() && later.state.from_image && later.state.dir.is_some();
                    let storage = Storage::Volume(name_image_data(spec, &added.path));
                    (has_image_data && later.may_start_empty_at(&added.path))
                        .then(|| PathMount { storage, ..added.clone() })
                });
                let hidden = of_image.as_ref().or(cover.filter(|own| own.may_have_data()));
                let Some(hidden) =
                    hidden.map(|own| PathMount { storage: own.locate(&added.path), ..added.clone() })
                else {
                    if *usage == MountUse::Released {
                        kept.extend(take_mount(spec, &added.path, later, &added, None));
                    }
                    continue;
                };
                let conflict = build_conflict(spec, &hidden, &added.storage);
                if self.is_newer(later, *usage, &hidden.storage, &added).ok_or_else(|| conflict.clone())? {
                    kept.push(
                        take_mount(spec, &added.path, later, &added, Some(hidden.storage)).ok_or(conflict)?,
                    );
                }
            }
        }
        Ok(())
    }
}

/// What one version has made of a mount of the version before it.
enum PathChange {
    Nothing,
    /// The same data are at this path of the container.
    OtherPath(String),
    Replaced(PathMount),
    /// This place may continue the data, or may have nothing to do with them.
    Unclear(Storage),
}

struct VersionStep<'a> {
    before: &'a [PathMount],
    mounts: &'a [PathMount],
    /// The mounts of the newest version of all.
    last: &'a [PathMount],
}

impl VersionStep<'_> {
    fn judge(&self, spec: &ServiceSpec, old: &PathMount) -> PathChange {
        let cover = find_cover(self.mounts, &old.path);
        if cover.is_some_and(|mount| mount.locate(&old.path) == old.storage) {
            return PathChange::Nothing;
        }
        let was_mounted = |mount: &PathMount| self.before.iter().any(|it| it.storage == mount.storage);
        let holder = self.mounts.iter().find(|mount| old.storage.lies_in(&mount.storage));
        match (cover.filter(|mount| mount.may_have_data()), holder) {
            (Some(new), Some(_)) if new.is_at(&old.path) && !was_mounted(new) => {
                if self
                    .last
                    .iter()
                    .any(|it| it.is_writable && !it.is_at(&old.path) && old.storage.lies_in(&it.storage))
                {
                    PathChange::Unclear(new.storage.clone())
                } else {
                    PathChange::Replaced(new.clone())
                }
            }
            (_, Some(holder)) if holder.storage == old.storage => PathChange::OtherPath(holder.path.clone()),
            (_, Some(_)) => PathChange::Nothing,
            (Some(new), None) if new.is_at(&old.path) => PathChange::Replaced(new.clone()),
            (Some(outer @ PathMount { storage: Storage::Host(_), .. }), None)
                if !self.before.contains(outer) =>
            {
                PathChange::Replaced(PathMount { storage: outer.locate(&old.path), ..old.clone() })
            }
            (Some(outer), None) => PathChange::Unclear(outer.locate(&old.path)),
            (None, None) => {
                // A folder may have been copied, and mounted at another path, in one deploy.
                let may_be_copy = |new: &&PathMount| {
                    new.may_have_data()
                        && find_volume(spec, new).is_none_or(is_copied_folder)
                        && !was_mounted(new)
                        && !new.storage.lies_in(&old.storage)
                        && self.before.iter().all(|it| !it.is_at(&new.path))
                };
                let copy = self.mounts.iter().find(may_be_copy).filter(|_| was_mounted(old));
                copy.map_or(PathChange::Nothing, |new| PathChange::Unclear(new.storage.clone()))
            }
        }
    }
}

fn build_conflict(spec: &ServiceSpec, mount: &PathMount, later: &Storage) -> MountConflict {
    MountConflict {
        service: spec.name.clone(),
        path: mount.path.clone(),
        earlier: mount.storage.clone(),
        later: later.clone(),
    }
}

fn find_volume<'a>(spec: &'a ServiceSpec, mount: &PathMount) -> Option<&'a Volume> {
    let Storage::Volume(name) = &mount.storage else { return None };
    spec.container_options().volumes.iter().find(|volume| volume.name == *name)
}

/// Mounts at `path` what `later` has as `source`. Returns `None` if the earlier version cannot have that mount.
fn take_mount(
    spec: &mut ServiceSpec,
    path: &str,
    later: &ServiceSpec,
    source: &PathMount,
    abandoned: Option<Storage>,
) -> Option<KeptMount> {
    let mut volume = find_volume(later, source).cloned();
    if matches!(source.storage, Storage::Volume(_)) && volume.is_none() {
        // Only a stack can mount the volume of an image by its name.
        later.stack_owner()?;
        volume = Some(later.build_image_volume(&source.path));
    }
    let kept = KeptMount {
        service: spec.name.clone(),
        path: path.to_owned(),
        newest: source.storage.clone(),
        abandoned,
        volume,
    };
    // An operator's container must not get a folder of the host that an admin has mounted.
    if (kept.volume.is_none() && spec.origin.restricted && !later.origin.restricted) || !kept.fits(spec) {
        return None;
    }
    if kept.volume.as_ref().is_some_and(|volume| volume.from.is_none()) && spec.state.dir.is_none() {
        spec.state = later.state.clone();
    }
    kept.mount_in(spec, path, &kept.newest, false);
    let from = later.container_options();
    let options = Arc::make_mut(spec.container.get_or_insert_default());
    options.mount_options.extend(from.mount_options.get(&source.path).map(|it| (path.to_owned(), *it)));
    options.propagation.extend(from.propagation.get(&source.path).map(|it| (path.to_owned(), it.clone())));
    drop_empty_options(spec);
    Some(kept)
}

fn drop_empty_options(spec: &mut ServiceSpec) {
    if *spec.container_options() == ContainerOptions::default() {
        spec.container = None;
    }
}

impl KeptMount {
    /// The refusal for a rollback that must not keep this mount. `None` if the path had no other place.
    pub fn to_conflict(&self) -> Option<MountConflict> {
        Some(MountConflict {
            service: self.service.clone(),
            path: self.path.clone(),
            earlier: self.abandoned.clone()?,
            later: self.newest.clone(),
        })
    }

    /// True if a place outside the cluster's own volumes is involved, which other nodes may lack.
    pub fn depends_on_host(&self) -> bool {
        self.abandoned.iter().chain([&self.newest]).any(|storage| !matches!(storage, Storage::Volume(_)))
    }

    fn fits(&self, spec: &ServiceSpec) -> bool {
        match self.volume.as_ref().map(|volume| volume.from.as_ref()) {
            None => true,
            Some(None) => spec.stack_owner().is_none() && !spec.mounts_whole_state(),
            Some(Some(keeper)) => spec.stack_owner() == Some(keeper) || spec.relations().is_with(keeper),
        }
    }

    fn mount_in(&self, spec: &mut ServiceSpec, path: &str, storage: &Storage, read_only: bool) {
        let options = clear_path(spec, path);
        let target = path.to_owned();
        if let Some(volume) = &self.volume {
            options.volumes.push(Volume { target: Some(target), read_only, ..volume.clone() });
        } else if let Workload::Container(container) = &mut spec.workload {
            container.mounts.push(Mount { source: storage.name(), target, read_only });
        }
    }

    /// Leads another service of the project from the abandoned place to the newest one, unless it has stayed there. That
    /// concerns a service that only reads the data, and one that a later release has removed.
    pub fn redirect(
        &self,
        spec: &mut ServiceSpec,
        running: Option<&ServiceSpec>,
    ) -> Result<(), MountConflict> {
        let Some(abandoned) = &self.abandoned else { return Ok(()) };
        let staying = running.map(list_mounts).unwrap_or_default();
        for mount in list_mounts(spec) {
            if !mount.storage.lies_in(abandoned)
                || staying.iter().any(|it| mount.storage.lies_in(&it.storage))
            {
                continue;
            }
            let newest = match (&mount.storage, abandoned, &self.newest) {
                (own, _, newest) if own == abandoned => Some(newest.clone()),
                (Storage::Host(own), Storage::Host(old), Storage::Host(new)) => {
                    own.strip_prefix(old).ok().map(|rest| Storage::Host(new.join(rest)))
                }
                _ => None,
            };
            // An operator's container gets no place on the host that it does not have today.
            let is_permitted = |newest: &Storage| {
                self.volume.is_some()
                    || !spec.origin.restricted
                    || staying.iter().any(|it| it.storage == *newest)
            };
            let newest = newest
                .filter(|it| self.fits(spec) && is_permitted(it))
                .ok_or_else(|| build_conflict(spec, &mount, &self.newest))?;
            self.mount_in(spec, &mount.path, &newest, !mount.is_writable);
            drop_empty_options(spec);
        }
        Ok(())
    }
}
