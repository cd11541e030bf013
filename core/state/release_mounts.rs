//! Finds the version whose data each container of a release continues, and has [`quorate_model::mounts`] compare the two.

use std::sync::Arc;

use quorate_model::ids::ServiceName;
use quorate_model::image::WantedImage;
use quorate_model::level::FeatureLevel;
use quorate_model::mounts::{MountEdit, keep_outside_mounts, keep_volumes};
use quorate_model::spec::ServiceSpec;
use quorate_model::stack_volumes::VolumeLedger;

use crate::{Rejection, ReleaseMembers, State};

impl State {
    /// Refuses a deploy whose file shows that a path would start without its data. A rollback is not checked.
    pub(crate) fn check_mount_edits(
        &self,
        specs: &[Arc<ServiceSpec>],
        brings_data: bool,
    ) -> Result<(), Rejection> {
        let record = specs.iter().find_map(|spec| self.stacks.get(spec.stack_owner()?));
        let mut ledger = record.map(|stack| stack.ledger.clone()).unwrap_or_default();
        if let Some(stack) = specs.iter().find_map(|spec| spec.stack.as_ref()) {
            let allowed = stack.volumes.iter().filter(|volume| volume.may_start_empty);
            ledger.may_start_empty = allowed.map(|volume| volume.name.clone()).collect();
        }
        for new in specs.iter().filter(|spec| spec.container_options().keep_image_volumes) {
            let predecessors = self.list_predecessors(new, specs, &ledger).into_iter();
            let verdicts = predecessors
                .map(|earlier| self.check_edit(&MountEdit { earlier, new, ledger: &ledger, brings_data }));
            // It is enough to continue one of them, as the earlier file does after a release that is held.
            verdicts.min_by_key(Result::is_err).transpose()?;
        }
        Ok(())
    }

    fn check_edit(&self, edit: &MountEdit<'_>) -> Result<(), Rejection> {
        let name = &edit.new.name;
        let former = &edit.earlier.name;
        if name != former
            && self.has_own_image_data(edit.earlier, edit.new)
            && !edit.new.may_start_empty_at("/")
        {
            return Err(Rejection::Refused {
                because: format!("{name} would start without the data that {former} has in a VOLUME of its image"),
                remedy: format!(
                    "to keep the data, first deploy {former} with a named volume at that path, and then rename it; if you \
                     do not need them, write x-quorate: {{empty: [/]}} under the service"
                )
                .into(),
            });
        }
        let is_converted = name == former
            && edit.earlier.stack_owner().is_none()
            && edit.new.stack_owner().is_some()
            && self.data_home(&former.first_slot()).is_some();
        let emptied =
            edit.find_emptied_path().or_else(|| edit.find_hidden_image_volume().filter(|_| is_converted));
        emptied.map_or(Ok(()), |path| {
            Err(Rejection::Refused { because: path.describe(), remedy: path.advise().into() })
        })
    }

    /// True if `earlier` has a state folder for the `VOLUME`s of an image that `new` runs too.
    fn has_own_image_data(&self, earlier: &ServiceSpec, new: &ServiceSpec) -> bool {
        earlier.state.from_image
            && self.data_home(&earlier.name.first_slot()).is_some()
            && is_same_program(earlier, new)
    }

    /// The versions of this service that have run. For a new name, those of the similar services that leave the file.
    fn list_predecessors(
        &self,
        new: &ServiceSpec,
        specs: &[Arc<ServiceSpec>],
        ledger: &VolumeLedger,
    ) -> Vec<&ServiceSpec> {
        if let Some(service) = self.services.get(&new.name) {
            return self.list_started_specs(&service.spec);
        }
        let stays = |old: &ServiceSpec| {
            specs.iter().any(|spec| {
                spec.name == old.name
                    || spec.stack.as_ref().is_some_and(|stack| stack.services.contains(&old.name))
            })
        };
        let stored = self.services.values().map(|service| &*service.spec).filter(|old| !old.is_one_off());
        let leaving = stored.filter(|old| old.group == new.group && !stays(old) && !self.has_left_stack(old));
        let mut similar = Vec::from_iter(leaving.flat_map(|old| self.list_started_specs(old)));
        similar.retain(|&earlier| {
            self.has_own_image_data(earlier, new)
                || MountEdit { earlier, new, ledger, brings_data: false }.shares_path()
        });
        similar
    }

    fn list_started_specs<'a>(&'a self, newest: &'a ServiceSpec) -> Vec<&'a ServiceSpec> {
        let Some((_, candidate, change)) = self.find_member_change(&newest.name) else { return vec![newest] };
        let earlier = candidate.earlier.get(&newest.name).map(|member| &*member.spec);
        earlier.into_iter().chain(change.has_started.then_some(newest)).collect()
    }

    /// The version with which nodes compare this one while they prepare its release. A new service is compared with itself,
    /// unless it seems to be a renamed one. `None` if there is nothing to check, as in a rollback.
    pub fn find_compared_spec<'a>(&'a self, new: &'a ServiceSpec) -> Option<&'a ServiceSpec> {
        let (project, candidate, _) = self.find_member_change(&new.name)?;
        let release = self.find_release(project, candidate.number)?;
        if release.restores.is_some() || !new.container_options().keep_image_volumes {
            return None;
        }
        let earlier = candidate.earlier.get(&new.name).or_else(|| {
            let mut members = candidate.earlier.values();
            members
                .find(|old| !release.members.contains_key(&old.spec.name) && is_same_program(&old.spec, new))
        });
        Some(earlier.map_or(new, |member| &*member.spec))
    }

    /// The version that runs now, with the mounts that a rollback to `wanted` may keep. Data that have passed to this service
    /// go back to their earlier writer, because no file has asked for both.
    fn find_keepable_mounts(&self, name: &ServiceName, wanted: &ReleaseMembers) -> Option<ServiceSpec> {
        Some(self.drop_returning_mounts(self.find_running_spec(name)?, name, wanted))
    }

    pub(crate) fn find_running_spec(&self, name: &ServiceName) -> Option<&ServiceSpec> {
        self.list_started_specs(&self.services.get(name)?.spec).first().copied()
    }

    /// `running` without the data that belong to another service of `wanted` than the one with this name.
    pub(crate) fn drop_returning_mounts(
        &self,
        running: &ServiceSpec,
        name: &ServiceName,
        wanted: &ReleaseMembers,
    ) -> ServiceSpec {
        let mut kept = running.clone();
        for other in wanted.values().map(|member| &member.spec).filter(|it| it.name != *name) {
            let is_asked =
                |spec: &ServiceSpec| !self.has_left_file(spec) && running.find_shared_data(spec).is_some();
            let was_asked = wanted.get(name).is_some_and(|own| own.spec.find_shared_data(other).is_some());
            if self.level >= FeatureLevel::V0_14
                && !was_asked
                && !self.find_running_spec(&other.name).is_some_and(is_asked)
            {
                kept.drop_shared_mounts(other);
            }
        }
        kept
    }

    /// Below level 16, a path keeps the volume that a later release has given it only if it had none.
    pub(crate) fn keep_later_volumes(&self, members: &mut ReleaseMembers) {
        let mut kept = Vec::new();
        let wanted = members.clone();
        for member in members.values_mut() {
            let Some(stack) = member.spec.stack_owner().and_then(|owner| self.stacks.get(owner)) else {
                continue;
            };
            if let Some(now) = &self.find_keepable_mounts(&member.spec.name, &wanted)
                && now.stack_owner() == member.spec.stack_owner()
            {
                kept.extend(keep_volumes(Arc::make_mut(&mut member.spec), now, &stack.ledger));
            }
        }
        for (owner, member) in members {
            let Some(now) = self.find_stack_spec(owner) else { continue };
            let Some(stack) = Arc::make_mut(&mut member.spec).stack.as_mut().map(Arc::make_mut) else {
                continue;
            };
            stack.volumes.extend(now.volumes.iter().filter(|volume| kept.contains(&volume.name)).cloned());
            stack.volumes.sort_by(|one, other| one.name.cmp(&other.name));
            stack.volumes.dedup_by(|one, other| one.name == other.name);
        }
    }

    /// The same for host folders and external volumes. Other nodes may lack them, so the project keeps its constraints too.
    pub(crate) fn keep_later_outside_mounts(&self, members: &mut ReleaseMembers) {
        let find_running = |spec: &ServiceSpec| {
            self.list_started_specs(&self.services.get(&spec.name)?.spec).first().copied()
        };
        let mut is_tied = false;
        let wanted = members.clone();
        for member in members.values_mut() {
            let Some(now) = &self.find_keepable_mounts(&member.spec.name, &wanted) else { continue };
            let ledger =
                now.stack_owner().and_then(|owner| self.stacks.get(owner)).map(|stack| &stack.ledger);
            is_tied |= keep_outside_mounts(Arc::make_mut(&mut member.spec), now, ledger);
        }
        for member in members.values_mut().filter(|_| is_tied) {
            if let Some(now) = find_running(&member.spec) {
                Arc::make_mut(&mut member.spec).placement.constraints.clone_from(&now.placement.constraints);
            }
        }
    }
}

pub(crate) fn is_same_program(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let images = WantedImage::of_service(one).zip(WantedImage::of_service(other));
    images.is_some_and(|(one, other)| one.repository() == other.repository())
}
