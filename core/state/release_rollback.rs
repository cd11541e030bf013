//! Works out what the rollback of a project changes. `apply` carries this out and the API prints it, so both agree.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::level::FeatureLevel;
use quorate_model::mounts::KeptMount;
use quorate_model::spec::ServiceSpec;

use crate::{CandidateRelease, Rejection, ReleaseFate, ReleaseMember, ReleaseMembers, RollbackValues, State};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectRollback {
    pub kind: RollbackKind,
    /// The services and jobs that change.
    pub members: ReleaseMembers,
    /// The services and jobs that the earlier release did not have. Their data are kept.
    pub removed: BTreeSet<ServiceName>,
    /// Those that stay although the earlier release did not have them, each with a service that requires it.
    pub still_required: BTreeMap<ServiceName, ServiceName>,
    /// The mounts of later releases that stay, because they have the newest data.
    pub kept: Vec<KeptMount>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RollbackKind {
    /// Takes this unfinished release back.
    GiveUp(u64),
    /// Deploys this earlier release under a new number.
    Restore(u64),
    /// Changes nothing, because this newest release was taken back already. A script that rolls back after a failed
    /// deploy must not undo the good deploy before it.
    AlreadyBack(u64),
}

impl ProjectRollback {
    pub fn list_specs(&self) -> Vec<Arc<ServiceSpec>> {
        self.members.values().map(|member| member.spec.clone()).collect()
    }
}

impl State {
    /// Without `to`, a rollback undoes the project's last deploy.
    pub fn plan_project_rollback(
        &self,
        project: &GroupName,
        to: Option<u64>,
    ) -> Result<ProjectRollback, Rejection> {
        self.plan_project_rollback_with(project, to, RollbackValues::Today)
    }

    /// A release that is given up returns to exactly what ran before it, whatever `values` says.
    pub fn plan_project_rollback_with(
        &self,
        project: &GroupName,
        to: Option<u64>,
        values: RollbackValues,
    ) -> Result<ProjectRollback, Rejection> {
        let name = self.name_project(project).map_or_else(|| project.to_string(), |name| name.to_string());
        let refuse = |because: String| Rejection::Refused {
            because,
            remedy: format!("see `quorate versions {name}`, or deploy the earlier file").into(),
        };
        let has_none = || refuse(format!("{project} has no earlier release to go back to"));
        let (current, release) = self.current_release(project).ok_or_else(has_none)?;
        let candidate = self.candidates.get(project);
        if let Some(candidate) = candidate.filter(|_| to.is_none_or(|to| to == current)) {
            return if candidate.earlier.is_empty() {
                Err(has_none())
            } else {
                self.plan_way_back(candidate)
            };
        }
        let (newest, _) = self.releases_of(project).next().ok_or_else(has_none)?;
        let number = match to {
            Some(number) => number,
            None if newest != current => {
                let kind = RollbackKind::AlreadyBack(newest);
                return Ok(ProjectRollback {
                    kind,
                    members: ReleaseMembers::new(),
                    removed: BTreeSet::new(),
                    still_required: BTreeMap::new(),
                    kept: Vec::new(),
                });
            }
            None if release.restores.is_some() => {
                return Err(refuse(format!(
                    "{project} was rolled back already, so a release has to be named by --to"
                )));
            }
            None => {
                let mut done = self.releases_of(project).filter(|(_, it)| it.fate == ReleaseFate::Done);
                done.nth(1).ok_or_else(has_none)?.0
            }
        };
        let wanted = self.find_release(project, number).filter(|it| !it.members.is_empty());
        let wanted =
            wanted.ok_or_else(|| refuse(format!("release {number} of {project} is not remembered")))?;
        if wanted.fate != ReleaseFate::Done {
            return Err(refuse(format!("release {number} of {project} was never complete")));
        }
        let mut members = wanted.members.clone();
        for member in members.values_mut() {
            self.keep_replicas(Arc::make_mut(&mut member.spec));
            if values == RollbackValues::Today {
                member.spec = self.keep_secrets(project, &member.spec, wanted.at);
            }
        }
        let kept = if self.level >= FeatureLevel::V0_14 {
            let later = self
                .releases_of(project)
                .filter(|(other, it)| *other > number && it.fate == ReleaseFate::Done);
            let mut later = Vec::from_iter(later.map(|(_, release)| &release.members));
            later.reverse();
            self.keep_newest_mounts(&mut members, &later, true)?
        } else {
            self.keep_later_volumes(&mut members);
            self.keep_later_outside_mounts(&mut members);
            Vec::new()
        };
        let present = release.members.keys().chain(candidate.into_iter().flat_map(|it| it.changes.keys()));
        // A service that a later release has left out may have been stopped for the one that took its volume.
        let is_resumed = |name: &ServiceName| {
            !release.members.contains_key(name) || candidate.is_some_and(|it| it.displaced.contains(name))
        };
        Ok(ProjectRollback {
            kept,
            ..self.compare_with(RollbackKind::Restore(number), members, present, is_resumed)
        })
    }

    /// The project that `rollout undo` of this service rolls back, because its last deploy brought the newest version.
    pub fn find_undone_project(&self, name: &ServiceName) -> Option<&GroupName> {
        if let Some((project, candidate, _)) = self.find_member_change(name) {
            return (!candidate.earlier.is_empty()).then_some(project);
        }
        let project = self.project_of(name)?;
        let (_, newest) = self.releases_of(project).next()?;
        let deployed = self.services.get(name)?.last_change()?;
        (newest.fate == ReleaseFate::Done && newest.at == deployed.at).then_some(project)
    }

    pub(crate) fn plan_way_back(&self, candidate: &CandidateRelease) -> Result<ProjectRollback, Rejection> {
        let mut members = candidate.earlier.clone();
        // What an operator has deleted meanwhile stays deleted, unless the others cannot do without it.
        let exists = |name: &ServiceName| self.services.get(name).is_some_and(|service| !service.deleting);
        let mut next = Vec::from_iter(candidate.earlier.keys().filter(|name| exists(name)));
        let mut needed = BTreeSet::new();
        while let Some(name) = next.pop() {
            if let Some(member) = candidate.earlier.get(name).filter(|_| needed.insert(name)) {
                next.extend(member.spec.relations().required());
            }
        }
        members.retain(|name, _| needed.contains(name));
        let kind = RollbackKind::GiveUp(candidate.number);
        let kept = if self.level >= FeatureLevel::V0_14 {
            self.keep_newest_mounts(&mut members, &[], false)?
        } else {
            Vec::new()
        };
        let is_resumed = |name: &ServiceName| candidate.displaced.contains(name);
        Ok(ProjectRollback { kept, ..self.compare_with(kind, members, candidate.changes.keys(), is_resumed) })
    }

    fn compare_with<'a>(
        &self,
        kind: RollbackKind,
        mut members: ReleaseMembers,
        present: impl Iterator<Item = &'a ServiceName>,
        is_resumed: impl Fn(&ServiceName) -> bool,
    ) -> ProjectRollback {
        let is_removed = |name: &&ServiceName| {
            !members.contains_key(*name)
                && self.services.get(*name).is_some_and(|it| !it.deleting && it.spec.stack.is_none())
        };
        let mut removed = BTreeSet::from_iter(present.filter(is_removed).cloned());
        let mut still_required = BTreeMap::new();
        while let Some((name, dependant)) = self.find_still_required(&removed, &members) {
            removed.remove(&name);
            still_required.insert(name, dependant);
        }
        members.retain(|name, ReleaseMember { spec, .. }| {
            *spec = Arc::new(self.keep_protection(spec));
            let comes_back = spec.stack_owner().is_none() && self.has_left_file(spec);
            self.services.get(name).is_none_or(|now| {
                now.spec != *spec || now.deleting || ((now.stopped || comes_back) && is_resumed(name))
            })
        });
        ProjectRollback { kind, members, removed, still_required, kept: Vec::new() }
    }

    /// One of `removed`, and a service that would require it after the return to `members`.
    fn find_still_required(
        &self,
        removed: &BTreeSet<ServiceName>,
        members: &ReleaseMembers,
    ) -> Option<(ServiceName, ServiceName)> {
        removed.iter().find_map(|name| {
            let others = self.referrers_of(name).filter(|it| !it.deleting).map(|it| &it.spec);
            let dependant = others
                .filter(|spec| !removed.contains(&spec.name) && !members.contains_key(&spec.name))
                .chain(members.values().map(|member| &member.spec))
                .find(|spec| {
                    self.may_hold_up(spec, name) && spec.relations().required().any(|it| it == name)
                })?;
            Some((name.clone(), dependant.name.clone()))
        })
    }

    fn keep_replicas(&self, earlier: &mut ServiceSpec) {
        let Some(now) = self.services.get(&earlier.name).map(|service| &service.spec) else { return };
        let is_counted = |spec: &ServiceSpec| spec.job.is_none() && !spec.is_on_every_node();
        if is_counted(now) && is_counted(earlier) && !earlier.needs_exclusive_resource() {
            earlier.replicas = now.replicas;
        }
    }

    fn keep_protection(&self, earlier: &Arc<ServiceSpec>) -> ServiceSpec {
        let earlier = &Arc::new(self.keep_live_pin(ServiceSpec::clone(earlier)));
        let mut spec = ServiceSpec::clone(earlier);
        if let Some(now) = self.services.get(&earlier.name) {
            spec = now.spec.protect_data_of(ServiceSpec::clone(&now.keep_image_state(earlier)));
            if now.exclusive && spec.exclusive == Some(false) && !spec.keep_on_isolation {
                spec.exclusive = now.spec.exclusive;
            }
            // The permission to start empty was given for that one deploy.
            let declared = now.spec.stack.iter().flat_map(|stack| &stack.volumes);
            let allowed = BTreeSet::from_iter(declared.filter(|it| it.may_start_empty).map(|it| &it.name));
            for volume in spec.stack.iter_mut().flat_map(|stack| &mut Arc::make_mut(stack).volumes) {
                volume.may_start_empty &= allowed.contains(&volume.name);
            }
        }
        // A host that another project has taken over stays with that project.
        for (route, other) in self.list_contested_routes(&spec) {
            if other.group != spec.group {
                quorate_model::routes::remove_route(&mut spec.labels, &route);
            }
        }
        spec
    }
}
