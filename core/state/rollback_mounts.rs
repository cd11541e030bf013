//! Collects the versions that came after the one to which a rollback returns, so that it keeps the mounts with the newest
//! data. [`MountHistory`] has the rule for each path.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_model::ids::{ServiceName, Version};
use quorate_model::mounts::{KeptMount, MountConflict, MountHistory, MountUse, Storage};
use quorate_model::own_folders::{OwnFolder, lies_in};
use quorate_model::spec::{ServiceSpec, StackSpec};
use quorate_model::stack_volumes::VolumeLedger;

use crate::release_mounts::is_same_program;
use crate::{Rejection, ReleaseMembers, ReleaseTurn, ServiceRecord, State, WriterStage};

type LaterVersions = Vec<(ServiceSpec, MountUse)>;

impl From<MountConflict> for Rejection {
    fn from(conflict: MountConflict) -> Self {
        Self::Refused { because: conflict.describe(), remedy: conflict.advise().into() }
    }
}

fn writes(spec: &ServiceSpec, storage: &Storage) -> bool {
    spec.list_data_mounts().iter().any(|(_, own)| own == storage)
}

/// True if `new` looks like `old` under another name.
fn may_be_renamed(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let paths = new.list_data_mounts();
    is_same_program(old, new)
        && old.list_data_mounts().iter().any(|(path, _)| paths.iter().any(|(other, _)| other == path))
}

/// True if the service's data are on whichever host the last of these versions was sent to.
fn follows_host(later: &LaterVersions) -> bool {
    let proven = later.iter().rfind(|(_, usage)| matches!(usage, MountUse::Healthy | MountUse::Released));
    proven.is_some_and(|(spec, _)| {
        spec.list_data_mounts().iter().any(|(_, storage)| !matches!(storage, Storage::Volume(_)))
    })
}

impl State {
    fn find_ledger(&self, spec: &ServiceSpec) -> Option<&VolumeLedger> {
        Some(&self.stacks.get(spec.stack_owner()?)?.ledger)
    }

    /// Gives the members of an earlier release the mounts with the newest data. `releases` are the complete ones after it,
    /// oldest first. `is_redeployed` is false if an unfinished release is merely taken back.
    pub(crate) fn keep_newest_mounts(
        &self,
        members: &mut ReleaseMembers,
        releases: &[&ReleaseMembers],
        is_redeployed: bool,
    ) -> Result<Vec<KeptMount>, Rejection> {
        let mut kept = self.follow_passed_data(members, releases)?;
        for (name, member) in members.iter_mut() {
            let now = self.services.get(name).map(|service| &*service.spec);
            kept.iter().try_for_each(|mount| mount.redirect(Arc::make_mut(&mut member.spec), now))?;
        }
        let wanted = members.clone();
        let mut successors = BTreeMap::new();
        let mut has_host_data = false;
        for (name, member) in members.iter_mut() {
            let later = self.list_later_versions(&member.spec, &wanted, releases, is_redeployed);
            let Some((last, _)) = later.last() else { continue };
            let has_passed_on = |storage: &Storage| {
                let mut others = self.list_fellows(&member.spec).into_iter().map(|other| &other.spec);
                others.any(|other| {
                    other.name != last.name
                        && other.name != *name
                        && !self.has_left_file(other)
                        && writes(other, storage)
                        && wanted.get(&other.name).is_none_or(|then| !writes(&then.spec, storage))
                })
            };
            let history = MountHistory {
                later: &later,
                ledger: self.find_ledger(&member.spec),
                has_passed_on: &has_passed_on,
            };
            let mut spec = ServiceSpec::clone(&member.spec);
            kept.extend(history.keep_newest(&mut spec)?);
            has_host_data |= follows_host(&later);
            successors.insert(name.clone(), last.clone());
            member.spec = Arc::new(spec);
        }
        let is_tied = kept.iter().any(KeptMount::depends_on_host);
        for (name, member) in members.iter_mut() {
            let successor = successors.get(name);
            let spec = Arc::make_mut(&mut member.spec);
            for mount in kept.iter().filter(|mount| mount.service != *name) {
                mount.redirect(spec, successor)?;
            }
            // Another host may have an abandoned folder under the same path, or none at all.
            let now = successor.or(self.services.get(name).map(|service| &*service.spec));
            if let Some(now) =
                now.filter(|now| is_tied || (has_host_data && !now.placement.constraints.is_empty()))
            {
                spec.placement.constraints.clone_from(&now.placement.constraints);
            }
        }
        let specs = Vec::from_iter(members.values().map(|member| member.spec.clone()));
        for (owner, member) in members.iter_mut().filter(|_| !kept.is_empty()) {
            if let Some((now, stack)) =
                self.find_stack_spec(owner).zip(Arc::make_mut(&mut member.spec).stack.as_mut())
            {
                declare_kept_mounts(Arc::make_mut(stack), now, &kept, &specs);
            }
        }
        Ok(kept)
    }

    /// The moves that another service has made of data which it had taken over from a member of `wanted`.
    fn follow_passed_data(
        &self,
        wanted: &ReleaseMembers,
        releases: &[&ReleaseMembers],
    ) -> Result<Vec<KeptMount>, Rejection> {
        let mut moves = Vec::new();
        for (index, members) in releases.iter().enumerate() {
            for (name, heir) in members.iter() {
                let is_inherited = |storage: &Storage| {
                    wanted.values().any(|member| writes(&member.spec, storage))
                        && wanted.get(name).is_none_or(|own| !writes(&own.spec, storage))
                        && members.iter().all(|(other, it)| {
                            !wanted.get(other).is_some_and(|then| writes(&then.spec, storage))
                                || !writes(&it.spec, storage)
                        })
                };
                if !heir.spec.list_data_mounts().iter().any(|(_, storage)| is_inherited(storage)) {
                    continue;
                }
                let later = self.list_later_versions(
                    &heir.spec,
                    &ReleaseMembers::new(),
                    &releases[index + 1..],
                    true,
                );
                let history = MountHistory {
                    later: &later,
                    ledger: self.find_ledger(&heir.spec),
                    has_passed_on: &|_| false,
                };
                let kept = history.keep_newest(&mut ServiceSpec::clone(&heir.spec))?;
                moves.extend(
                    kept.into_iter().filter(|mount| mount.abandoned.as_ref().is_some_and(is_inherited)),
                );
            }
        }
        Ok(moves)
    }

    /// Follows a member through later releases, also under a new name, up to the version that is deployed now.
    fn list_later_versions(
        &self,
        earlier: &ServiceSpec,
        wanted: &ReleaseMembers,
        releases: &[&ReleaseMembers],
        is_redeployed: bool,
    ) -> LaterVersions {
        let mut later = LaterVersions::new();
        let mut last = earlier;
        let is_renamed = |old: &ServiceSpec, new: &ServiceSpec| {
            !wanted.contains_key(&new.name) && may_be_renamed(old, new)
        };
        for members in releases {
            let mut specs = members.values().map(|member| &*member.spec);
            let same = members.get(&last.name).map(|member| &*member.spec);
            if let Some(next) = same.or_else(|| specs.find(|new| is_renamed(last, new))) {
                later.push((next.clone(), MountUse::Released));
                last = next;
            }
        }
        let candidate = earlier.group.as_ref().and_then(|project| self.candidates.get(project));
        let stored = self.services.get(&last.name).map(|service| &*service.spec);
        if is_redeployed {
            let before = candidate.and_then(|it| it.earlier.get(&last.name)).map(|member| &*member.spec);
            let is_changing = self.find_member_change(&last.name).is_some();
            later.extend(
                if is_changing { before } else { stored }.map(|spec| (spec.clone(), MountUse::Released)),
            );
        }
        let changed = candidate.into_iter().flat_map(|it| it.changes.keys());
        let mut changed = changed.filter_map(|name| Some(&*self.services.get(name)?.spec));
        let unfinished = match stored.filter(|spec| !self.has_left_file(spec)) {
            Some(spec) => Some(spec),
            None => changed.find(|new| is_renamed(last, new)),
        };
        later.extend(unfinished.and_then(|spec| Some((spec.clone(), self.judge_unfinished_use(spec)?))));
        for (spec, usage) in &mut later {
            // A service that is gone has no data at a path that it had only added.
            if stored.is_none() && *usage == MountUse::Released {
                *usage = MountUse::Healthy;
            }
            *spec = self.drop_returning_mounts(spec, &earlier.name, wanted);
        }
        later
    }

    /// The version of this service that has written last, as far as the log shows.
    pub fn find_last_writing_spec(&self, name: &ServiceName) -> Option<&ServiceSpec> {
        let service = self.services.get(name)?;
        if let Some((_, candidate, change)) = self.find_member_change(name) {
            let is_unchanged =
                self.find_trial_writer(name).is_some_and(|it| it.stage == WriterStage::Unchanged);
            let earlier = candidate.earlier.get(name).map(|member| &*member.spec);
            return if change.has_started && !is_unchanged { Some(&*service.spec) } else { earlier };
        }
        let newest = self.claims_of(name).map(|(_, claim)| claim.version).max();
        Some(&**service.spec_of(newest.unwrap_or(service.version)))
    }

    /// `None` unless an unfinished release changes this service.
    fn judge_unfinished_use(&self, spec: &ServiceSpec) -> Option<MountUse> {
        let (.., change) = self.find_member_change(&spec.name)?;
        let is_unchanged =
            self.find_trial_writer(&spec.name).is_some_and(|it| it.stage == WriterStage::Unchanged);
        Some(if !change.has_started {
            MountUse::Untouched
        } else if change.turn == ReleaseTurn::Through {
            MountUse::Healthy
        } else if is_unchanged || spec.starts_first {
            MountUse::Untouched
        } else {
            MountUse::Failed
        })
    }

    /// Gives `spec`, which is the version `to` of this service, the mounts with the newest data.
    pub(crate) fn keep_newest_own_mounts(
        &self,
        service: &ServiceRecord,
        to: Version,
        spec: &mut ServiceSpec,
    ) -> Result<Vec<KeptMount>, Rejection> {
        let name = &service.spec.name;
        let newer = service.versions.iter().rev().filter(|known| known.version > to);
        let later: LaterVersions = newer
            .map(|known| {
                (ServiceSpec::clone(&known.spec), self.judge_version_use(name, service, known.version))
            })
            .collect();
        let earlier = spec.clone();
        let has_passed_on = |storage: &Storage| {
            let mut others = self.list_fellows(&earlier).into_iter().map(|other| &other.spec);
            others.any(|other| {
                !self.has_left_file(other)
                    && writes(other, storage)
                    && self.find_contested_data(&earlier, other).is_some()
            })
        };
        let history =
            MountHistory { later: &later, ledger: self.find_ledger(&earlier), has_passed_on: &has_passed_on };
        let kept = history.keep_newest(spec)?;
        // Nothing would change, and the operator would believe in a rollback.
        if let Some(conflict) = kept.iter().find_map(KeptMount::to_conflict)
            && spec.has_same_instance_spec(&service.spec)
        {
            return Err(conflict.into());
        }
        let constraints = &service.spec.placement.constraints;
        let has_arrived = later.last().is_some_and(|(_, usage)| *usage == MountUse::Healthy);
        if kept.iter().any(KeptMount::depends_on_host)
            || (has_arrived && follows_host(&later) && !constraints.is_empty())
        {
            spec.placement.constraints.clone_from(constraints);
        }
        Ok(kept)
    }

    fn judge_version_use(&self, name: &ServiceName, service: &ServiceRecord, version: Version) -> MountUse {
        if version != service.version {
            return if self.was_given_up(name, version) { MountUse::Untouched } else { MountUse::Healthy };
        }
        if self.last_good_version(name).is_none_or(|good| good == version) {
            MountUse::Healthy
        } else if self.claims_of(name).any(|(_, claim)| claim.version != version && claim.stop.is_none()) {
            MountUse::Untouched
        } else {
            MountUse::Failed
        }
    }
}

/// Has the stack of an earlier release own the kept volumes, and back up the kept folders instead of the abandoned ones.
fn declare_kept_mounts(
    stack: &mut StackSpec,
    now: &StackSpec,
    kept: &[KeptMount],
    specs: &[Arc<ServiceSpec>],
) {
    let is_kept = |name: &String| kept.iter().any(|mount| mount.newest == Storage::Volume(name.clone()));
    stack.volumes.extend(now.volumes.iter().filter(|volume| is_kept(&volume.name)).cloned());
    stack.volumes.sort_by(|one, other| one.name.cmp(&other.name));
    stack.volumes.dedup_by(|one, other| one.name == other.name);

    let is_mounted = |folder: &OwnFolder| {
        let mut mounts = specs.iter().flat_map(|spec| spec.list_data_mounts());
        mounts.any(|(_, storage)| lies_in(&storage.name(), &folder.path))
    };
    let is_abandoned = |folder: &OwnFolder| {
        kept.iter().flat_map(|mount| &mount.abandoned).any(|place| lies_in(&place.name(), &folder.path))
    };
    stack.folders.retain(|folder| is_mounted(folder) || !is_abandoned(folder));
    for folder in now.folders.iter().filter(|folder| is_mounted(folder)) {
        if stack.folders.iter().any(|own| lies_in(&folder.path, &own.path)) {
            continue;
        }
        stack.folders.retain(|own| own.name != folder.name && !lies_in(&own.path, &folder.path));
        stack.folders.push(folder.clone());
    }
    let touches_kept = |path: &&String| {
        kept.iter()
            .map(|mount| mount.newest.name())
            .any(|place| lies_in(path, &place) || lies_in(&place, path))
    };
    for path in now.excluded_paths.iter().filter(touches_kept) {
        if !stack.excluded_paths.contains(path) {
            stack.excluded_paths.push(path.clone());
        }
    }
}
