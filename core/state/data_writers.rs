//! Keeps two services of a project from writing the same data at once, unless a file asks for that.
//!
//! A release and its way back mix the containers of two files. Each file may be sound, and the mixture still run a database
//! twice: after a renaming, or when a volume or folder passes from one service to another. So the rule looks at the data and
//! at the two versions, and at no name or image. It is checked at the grant.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_model::ids::{GroupName, ServiceName, SlotId, Version};
use quorate_model::level::FeatureLevel;
use quorate_model::named::Names;
use quorate_model::spec::ServiceSpec;

use crate::{Act, Claim, Rejection, ReleaseMembers, ServiceRecord, State};

/// A service that has to let go of some data before another one starts.
pub struct RivalWriter<'a> {
    pub service: &'a ServiceName,
    /// `None` if no instance runs, but its earlier version would start again.
    pub instance: Option<(&'a SlotId, &'a Claim)>,
    /// True if that instance belongs to a version that has been given up.
    pub is_outdated: bool,
}

impl State {
    /// The services that any remembered release of the project has, and those of its stack.
    pub(crate) fn list_project_services(&self, project: &GroupName) -> Vec<&ServiceRecord> {
        let released = self.list_project_files(project).flat_map(ReleaseMembers::keys);
        let stacked = self.find_project_owner(project).into_iter().flat_map(|it| self.list_stack_members(it));
        let names = BTreeSet::from_iter(released.chain(stacked.map(|member| &member.spec.name)));
        let services = names.into_iter().filter_map(|name| self.services.get(name));
        services.filter(|service| service.spec.group.as_ref() == Some(project)).collect()
    }

    fn list_project_files<'a>(
        &'a self,
        project: &GroupName,
    ) -> impl Iterator<Item = &'a ReleaseMembers> + use<'a> {
        let earlier = self.candidates.get(project).map(|candidate| &candidate.earlier);
        self.releases_of(project).map(|(_, release)| &release.members).chain(earlier)
    }

    /// True if the file that the project is to run no longer has this service.
    pub(crate) fn has_left_file(&self, spec: &ServiceSpec) -> bool {
        if spec.stack_owner().is_some() || self.level < FeatureLevel::V0_14 {
            return self.has_left_stack(spec);
        }
        spec.group.as_ref().is_some_and(|project| {
            let wanted = match self.candidates.get(project) {
                Some(candidate) => self.find_release(project, candidate.number),
                None => self.current_release(project).map(|(_, release)| release),
            };
            wanted.is_some_and(|it| !it.members.is_empty() && !it.members.contains_key(&spec.name))
                && self.list_project_files(project).any(|members| members.contains_key(&spec.name))
        })
    }

    /// The data that these two versions both write, unless the file of one of them lets both services write them.
    pub(crate) fn find_contested_data<'a>(
        &self,
        one: &'a ServiceSpec,
        other: &ServiceSpec,
    ) -> Option<&'a str> {
        let data = one.find_shared_data(other).filter(|_| !one.is_one_off() && !other.is_one_off())?;
        let asks_for_it = |(first, second): (&ServiceSpec, &ServiceSpec)| {
            first.find_shared_data(second).is_some()
                && (first.has_same_instance_spec(one) || second.has_same_instance_spec(other))
        };
        // An operator may have changed a single service since the last release.
        let find_stored = |name: &ServiceName| {
            let service = self.services.get(name).filter(|it| !it.deleting && !self.has_left_file(&it.spec));
            service.map(|it| &*it.spec)
        };
        let stored = find_stored(&one.name).zip(find_stored(&other.name));
        let released = self
            .list_project_files(one.group.as_ref()?)
            .filter_map(|members| Some((&*members.get(&one.name)?.spec, &*members.get(&other.name)?.spec)));
        (!stored.into_iter().chain(released).any(asks_for_it)).then_some(data)
    }

    /// The service that keeps this version from getting a grant.
    pub fn find_rival_writer(&self, service: &ServiceRecord, version: Version) -> Option<RivalWriter<'_>> {
        let spec = service.spec_of(version);
        if self.level < FeatureLevel::V0_14 || !spec.writes_shareable_data() {
            return None;
        }
        let is_newest = self.services.get(&spec.name).is_some_and(|it| it.version == version);
        self.list_project_services(self.project_of(&spec.name)?).into_iter().find_map(|other| {
            let name = &other.spec.name;
            let is_rival =
                |version: &Version| self.find_contested_data(spec, other.spec_of(*version)).is_some();
            let returning = self.find_returning_version(other).filter(is_rival);
            let instance = self.claims_of(name).find(|(_, claim)| is_rival(&claim.version));
            let is_outdated = returning.is_none()
                && instance.is_some_and(|(_, claim)| claim.version != other.version && !other.is_job())
                && self.candidates.values().all(|it| !it.changes.contains_key(name));
            // The earlier version comes first, so that a failed release finds it still in place.
            (instance.is_some() || (is_newest && returning.is_some())).then_some(RivalWriter {
                service: name,
                instance,
                is_outdated,
            })
        })
    }

    /// Refuses to start a service outside a stack whose data another one has taken. A stack has a check of its own.
    pub(crate) fn check_not_replaced(&self, service: &ServiceRecord) -> Result<(), Rejection> {
        let name = &service.spec.name;
        match self.find_replacing_member(service).filter(|_| service.spec.stack_owner().is_none()) {
            Some(successor) => Err(Rejection::Refused {
                because: format!(
                    "{name} is no longer in the file of its project, and {successor} writes to its data"
                ),
                remedy: "add it to the file again, or roll the project back".into(),
            }),
            None => Ok(()),
        }
    }

    /// True if the rollback of this service alone would be refused, because another one has its earlier data now.
    pub fn is_lone_rollback_contested(&self, name: &ServiceName) -> bool {
        self.spec_for_rollback(name, None).is_ok_and(|earlier| self.check_lone_rollback(&earlier).is_err())
    }

    /// Refuses to return one service of a project to data that have passed to another one.
    pub(crate) fn check_lone_rollback(&self, earlier: &ServiceSpec) -> Result<(), Rejection> {
        match self.list_contesting_members(earlier).next() {
            Some((other, data)) => Err(Rejection::Refused {
                because: format!(
                    "the earlier version of {} writes to {data}, which has passed to {}",
                    earlier.name, other.name
                ),
                remedy: "roll the whole project back, or deploy the earlier file".into(),
            }),
            None => Ok(()),
        }
    }

    /// The same for a deploy that makes no release. A service's own file may ask to share data, but one that brings back a
    /// mount which the service has given up was probably written before the other service had those data.
    pub(crate) fn check_data_not_passed_on(
        &self,
        spec: &ServiceSpec,
        file: &[Arc<ServiceSpec>],
    ) -> Result<(), Rejection> {
        let Some(stored) = self.services.get(&spec.name) else { return Ok(()) };
        let has_passed_to = |other: &ServiceSpec| {
            file.iter().all(|deployed| deployed.name != other.name)
                && stored.spec.find_shared_data(other).is_none()
                && stored.versions.iter().any(|earlier| earlier.spec.find_shared_data(other).is_some())
        };
        match self.list_contesting_members(spec).find(|(other, _)| has_passed_to(other)) {
            Some((other, data)) => Err(Rejection::Refused {
                because: format!(
                    "{} would write to {data} again, which has passed to {}",
                    spec.name, other.name
                ),
                remedy: "deploy the file of the whole project".into(),
            }),
            None => Ok(()),
        }
    }

    /// The services in the project's file that write data of this version unasked, each with those data.
    fn list_contesting_members<'a>(
        &'a self,
        spec: &'a ServiceSpec,
    ) -> impl Iterator<Item = (&'a ServiceSpec, &'a str)> {
        let project = self.project_of(&spec.name).filter(|_| self.level >= FeatureLevel::V0_14);
        let others = project.into_iter().flat_map(move |project| self.list_project_services(project));
        let staying = others.filter(move |other| !other.deleting && !self.has_left_file(&other.spec));
        staying.filter_map(move |other| Some((&*other.spec, self.find_contested_data(spec, &other.spec)?)))
    }

    /// Warns if a container begins to write the data of another project, as it does when its own project was renamed.
    pub(crate) fn note_on_foreign_writer(&self, spec: &ServiceSpec) -> Option<String> {
        let project = spec.group.as_ref().filter(|_| spec.writes_shareable_data())?;
        let deployed = self.services.get(&spec.name).map(|service| &service.spec);
        let others = self.services.values().filter(|it| it.wanted_count() > 0).map(|it| &it.spec);
        others.filter(|other| other.group.as_ref() != Some(project)).find_map(|other| {
            let source = spec.find_shared_source(other)?;
            let (own, its) = (&spec.placement.constraints, &other.placement.constraints);
            let may_meet = own == its || own.is_empty() || its.is_empty();
            (may_meet && deployed.is_none_or(|old| old.find_shared_source(other).is_none())).then(|| {
                format!(
                    "{} and {} both write to {source}, and would run side by side; if one replaces the other, first run `{}`",
                    spec.name,
                    other.name,
                    Act::Stop(other.name.clone())
                )
            })
        })
    }

    /// The earlier version in which this service would start again after a crash.
    fn find_returning_version(&self, service: &ServiceRecord) -> Option<Version> {
        let name = &service.spec.name;
        let mut kept = self.replica_slots(service).filter_map(|slot| self.kept_version(&slot));
        kept.find(|version| {
            !service.is_job() && !self.is_start_early(name, *version) && !self.has_left_file(&service.spec)
        })
    }
}
