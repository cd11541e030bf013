//! Begins a project's release: records what it changes and what it would return to, and stores its specs.
//! `release_turns` takes it from there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_model::ids::{GroupName, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ServiceRole, ServiceSpec};

use super::services::slots_of;
use super::{CommandResult, EntryApplier, limits, refused, truncate_text};
use crate::command::ReleaseOrder;
use crate::event::Severity;
use crate::{
    Act, CandidateRelease, ChangedMember, Rejection, Release, ReleaseFate, ReleaseMember, ReleaseMembers,
    ReleaseTurn, Reply, ServiceRecord, State, advise,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReleaseKind {
    Deploy,
    /// Deploys this earlier release again.
    Rollback(u64),
    /// The same while nothing runs. No service waits for a turn, so the release is done when it begins.
    RollbackAtOnce(u64),
}

impl EntryApplier<'_> {
    /// Replies for each spec, and then with the number of the release if there is a new one.
    pub(super) fn deploy_release(
        &mut self,
        specs: &[Arc<ServiceSpec>],
        order: &ReleaseOrder,
    ) -> CommandResult {
        let project = &order.project;
        let pruned = Vec::from_iter(order.pruned.iter().filter_map(|name| self.state.services.get(name)));
        let mut named = specs.iter().chain(pruned.iter().map(|service| &service.spec));
        if let Some(other) = named.find(|spec| spec.group.as_ref() != Some(project)) {
            return Err(refused(
                format!("{} is not in the project {project}", other.name),
                "deploy it separately",
            ));
        }
        let prunes_nothing = pruned.iter().all(|service| service.deleting);
        let store = |entry: &mut Self| {
            entry.free_routes(specs, &order.pruned);
            match &order.data {
                Some(data) => entry.deploy_with_data(specs, data),
                None => entry.within_quotas(|entry| entry.deploy_services(specs)),
            }
        };
        self.all_or_nothing(|entry, before| {
            // Only a trial shows what a deploy makes of each spec.
            let events = entry.events.len();
            let decided_slots = entry.decided_slots.clone();
            let reply = store(entry)?;
            before.check_mount_edits(specs, order.data.is_some())?;
            let mut members = ReleaseMembers::new();
            for service in specs.iter().filter_map(|spec| entry.state.services.get(&spec.name)) {
                let member = ReleaseMember { spec: service.spec.clone(), completed: BTreeMap::new() };
                members.insert(service.spec.name.clone(), member);
            }
            let is_same = members
                .iter()
                .all(|(name, new)| before.services.get(name).is_some_and(|old| old.spec == new.spec));
            let is_held =
                before.releases_of(project).next().is_some_and(|(_, it)| it.fate == ReleaseFate::Held);
            let has_open_step = members.values().any(|member| is_step_left_undone(before, member));
            // A stack lists its services, so the return of one of those changes a spec.
            let brings_back =
                specs.iter().any(|spec| spec.stack_owner().is_none() && before.has_left_file(spec));
            if is_same && prunes_nothing && !(is_held || has_open_step || brings_back) {
                return Ok(reply);
            }
            *entry.state = before.clone();
            entry.events.truncate(events);
            entry.decided_slots = decided_slots;
            entry.check_no_data_rollback(project)?;
            entry.begin_release(order, ReleaseKind::Deploy, members, store)
        })
    }

    /// `store` has to deploy the specs of `members`. The caller undoes a refusal.
    pub(super) fn begin_release(
        &mut self,
        order: &ReleaseOrder,
        kind: ReleaseKind,
        mut members: ReleaseMembers,
        store: impl FnOnce(&mut Self) -> CommandResult,
    ) -> CommandResult {
        let project = &order.project;
        let restores = match kind {
            ReleaseKind::Deploy => None,
            ReleaseKind::Rollback(number) | ReleaseKind::RollbackAtOnce(number) => Some(number),
        };
        self.check_turn(project, order.replaces)?;
        let before = self.state.clone();
        self.restart_trial(project);
        let unfinished = before.candidates.get(project);
        let mut candidate = unfinished.cloned().unwrap_or_default();
        self.record_way_back(project, &members, &mut candidate);
        if let Some(unfinished) = unfinished {
            self.change_release(project, unfinished.number, |release| release.fate = ReleaseFate::Replaced);
        }
        let number = self.state.releases_of(project).next().map_or(1, |(newest, _)| newest + 1);
        (candidate.number, candidate.since) = (number, self.state.revision);
        candidate.pruned = order.pruned.iter().filter(|name| !members.contains_key(*name)).cloned().collect();
        for member in members.values_mut() {
            let earlier = candidate.earlier.get(&member.spec.name);
            let runs_again = restores.is_none() && before.is_step_lacking(&member.spec);
            if let Some(same) =
                earlier.filter(|it| it.spec.has_same_instance_spec(&member.spec) && !runs_again)
            {
                member.completed.extend(same.completed.clone());
            }
        }
        for (name, member) in &members {
            match judge_change(&before, &candidate, &members, member)
                .filter(|it| !it.is_step || restores.is_none())
            {
                Some(change) => candidate.changes.insert(name.clone(), change),
                None => candidate.changes.remove(name),
            };
        }
        if matches!(kind, ReleaseKind::RollbackAtOnce(_)) {
            candidate.changes.clear();
        }
        candidate.is_prepared = candidate.changes.values().all(|change| change.turn != ReleaseTurn::Waiting);
        self.state.candidates.insert(project.clone(), candidate);
        let reply = store(self)?;
        members.values().for_each(|member| self.restore_completed_runs(member));
        self.settle_absent_members(project, &mut members, &before, restores.is_some());
        if unfinished.is_some() {
            members.keys().try_for_each(|name| self.retry_member(name))?;
        }
        let release = Release {
            at: self.at,
            by: self.requester_name(),
            commit: order.commit.as_ref().map(|commit| truncate_text(commit, limits::NAME_BYTES)),
            restores,
            members,
            fate: ReleaseFate::Running,
            failure: None,
            changed: self.state.revision,
        };
        self.state.releases.insert((project.clone(), number), release);
        if let Some(candidate) = self.state.candidates.get(project) {
            self.state.check_volume_handovers(candidate)?;
        }
        if kind == ReleaseKind::Deploy {
            self.plan_release_backup(project, &before)?;
        }
        self.forget_old_releases(project);
        self.emit_note("project", project, Severity::Ok, format!("release {number} begins"));
        self.give_turns(project);
        let mut replies = if let Reply::Each(replies) = reply { replies } else { vec![reply] };
        replies.push(Reply::Numbered(number));
        Ok(Reply::Each(replies))
    }

    pub(super) fn check_turn(&self, project: &GroupName, replaces: Option<u64>) -> Result<(), Rejection> {
        self.check_no_step_runs(project)?;
        let Some((number, release)) = self.state.releases_of(project).next() else { return Ok(()) };
        if release.fate == ReleaseFate::Running && replaces != Some(number) {
            let because = format!("release {number} of {project}, by {}, is in progress", release.by);
            return Err(refused(because, "try again once it has ended"));
        }
        Ok(())
    }

    pub(super) fn check_no_step_runs(&self, project: &GroupName) -> Result<(), Rejection> {
        let Some((number, _)) = self.state.releases_of(project).next() else { return Ok(()) };
        if let Some(step) = self.state.find_running_step(project) {
            return Err(refused(
                format!("release {number} of {project} is running its step {}", step.service),
                advise!(
                    "try again once that has ended, or abort it: {stop}",
                    stop = Act::Stop(step.service.clone())
                ),
            ));
        }
        Ok(())
    }

    /// Holds a deploy that makes no release to the rules of one, such as a file with services of several projects. A single
    /// server may be deployed beside a running step, because the step may be waiting for it.
    pub(super) fn check_outside_release(&self, specs: &[Arc<ServiceSpec>]) -> Result<(), Rejection> {
        let state = &*self.state;
        if state.level < FeatureLevel::V0_14 {
            return Ok(());
        }
        for spec in specs {
            let name = &spec.name;
            if state.services.get(name).is_some_and(|stored| stored.spec == *spec) {
                continue;
            }
            let is_running_step = state.claims_of(name).any(|(slot, it)| state.is_running_step(slot, it));
            if let Some(project) = state.project_of(name).or(spec.group.as_ref())
                && (is_running_step || specs.len() > 1)
            {
                self.check_no_step_runs(project)?;
            }
            state.check_data_not_passed_on(spec, specs)?;
        }
        Ok(())
    }

    /// Records what runs now, which operators may have changed since the last release. A project that an earlier Quorate
    /// has deployed gets its first release in this way.
    fn record_way_back(
        &mut self,
        project: &GroupName,
        wanted: &ReleaseMembers,
        candidate: &mut CandidateRelease,
    ) {
        let state = self.state.clone();
        let current = state.current_release(project);
        let is_first = state.releases_of(project).next().is_none();
        if current.is_none() && !is_first {
            return;
        }
        let of_project = state.services.values().filter(|it| it.spec.group.as_ref() == Some(project));
        for service in of_project
            .filter(|it| !it.deleting && it.spec.origin.address_of.is_none() && !it.spec.is_one_off())
        {
            let name = &service.spec.name;
            let is_member = wanted.contains_key(name)
                || current.is_none_or(|(_, release)| release.members.contains_key(name))
                || service.spec.stack_owner().is_some();
            if is_member && !state.has_left_file(&service.spec) && !candidate.changes.contains_key(name) {
                candidate.earlier.entry(name.clone()).or_insert_with(|| describe_running(&state, service));
            }
        }
        if is_first
            && let Some(newest) = candidate
                .earlier
                .keys()
                .filter_map(|name| state.services.get(name)?.last_change())
                .max_by_key(|it| it.at)
        {
            let found = Release {
                at: newest.at,
                by: newest.by.clone(),
                commit: None,
                restores: None,
                members: candidate.earlier.clone(),
                fate: ReleaseFate::Done,
                failure: None,
                changed: state.revision,
            };
            self.state.releases.insert((project.clone(), 1), found);
        }
        let current = current.map_or(1, |(number, _)| number);
        if wanted.values().any(|new| new.spec.stack.is_some() && !state.services.contains_key(&new.spec.name))
        {
            move_into_stack(&mut candidate.earlier, wanted);
            for (number, _) in self.state.clone().releases_of(project) {
                self.change_release(project, number, |release| release.members.clear());
            }
        }
        self.change_release(project, current, |release| release.members = candidate.earlier.clone());
    }

    /// A service that the deploy does not name stays in the release, unless it is pruned or has left the file. Only a stack
    /// lists the services of its file. Elsewhere, a service has left if another one takes its data, if it has made the replaced
    /// release fail, or if that release no longer had it.
    fn settle_absent_members(
        &mut self,
        project: &GroupName,
        members: &mut ReleaseMembers,
        before: &State,
        is_rollback: bool,
    ) {
        let Some(mut candidate) = self.state.candidates.get(project).cloned() else { return };
        let known: BTreeSet<ServiceName> =
            candidate.earlier.keys().chain(candidate.changes.keys()).cloned().collect();
        let replaced = before.candidates.get(project).and_then(|it| before.find_release(project, it.number));
        let mut abandoned = BTreeSet::new();
        for name in Vec::from_iter(
            known.union(&candidate.pruned).filter(|name| !members.contains_key(*name)).cloned(),
        ) {
            let Some(service) = self.state.services.get(&name).filter(|it| !it.deleting).cloned() else {
                candidate.changes.remove(&name);
                continue;
            };
            let is_pruned = candidate.pruned.contains(&name);

            let is_stopped = |state: &State| state.services.get(&name).is_some_and(|it| it.stopped);
            if is_stopped(self.state) && !is_stopped(before) {
                candidate.displaced.insert(name.clone());
            }
            let is_added = candidate.changes.contains_key(&name) && !candidate.earlier.contains_key(&name);
            let has_failed = replaced.and_then(|it| it.failure.as_ref()?.service.as_ref()) == Some(&name);
            let is_given_up = !is_rollback
                && self.state.level >= FeatureLevel::V0_14
                && (has_failed
                    || replaced.is_some_and(|it| !it.members.is_empty() && !it.members.contains_key(&name))
                    || members.values().any(|new| takes_data_over(&candidate, &new.spec, &service.spec)));
            let has_left = is_pruned || is_given_up || self.state.has_left_stack(&service.spec);
            // A rollback names only what it changes.
            let is_unwanted = has_left || (!is_rollback && service.spec.stack_owner().is_none());
            // Only a release that was never done has wanted this service.
            if is_added && (is_pruned || (is_unwanted && !candidate.earlier.is_empty())) {
                abandoned.insert(name.clone());
            } else if !has_left {
                members.insert(name, ReleaseMember { spec: service.spec, completed: BTreeMap::new() });
                continue;
            }
            candidate.changes.entry(name).and_modify(|change| change.turn = ReleaseTurn::Through);
        }
        self.state.candidates.insert(project.clone(), candidate);
        self.delete_members(abandoned);
    }

    /// Gives a version that has failed in the replaced release another attempt.
    fn retry_member(&mut self, name: &ServiceName) -> Result<(), Rejection> {
        if self.state.find_member_change(name).is_none() {
            return Ok(());
        }
        self.forget_failed_runs(name);
        let service = self.require_service(name)?;
        if !service.is_job() && !service.stopped && self.state.running_rollout(name).is_none() {
            self.begin_rollout(name, service.version)?;
        }
        Ok(())
    }

    pub(super) fn forget_failed_runs(&mut self, name: &ServiceName) {
        let mut failed = slots_of(self.state, name);
        failed.retain(|slot| self.state.finished_run(slot).is_some_and(|run| !run.is_finished_well()));
        self.forget_runs(failed);
    }

    /// Failed releases are counted apart, so that they cannot push the good ones out.
    fn forget_old_releases(&mut self, project: &GroupName) {
        for is_done in [true, false] {
            let alike =
                self.state.releases_of(project).filter(|(_, it)| (it.fate == ReleaseFate::Done) == is_done);
            for number in Vec::from_iter(alike.skip(limits::VERSIONS).map(|(number, _)| number)) {
                self.forget_release(project, number);
            }
        }
    }

    fn forget_release(&mut self, project: &GroupName, number: u64) {
        self.state.releases.remove(&(project.clone(), number));
        self.state.value_rollbacks.remove(&(project.clone(), number));
        self.state.release_backups.remove(&(project.clone(), number));
        self.state.rehearsals.remove(&(project.clone(), number));
    }

    /// Follows the removal of a service. The releases go with the last service of their project.
    pub(super) fn forget_empty_project(&mut self, project: &GroupName) {
        let numbers = Vec::from_iter(self.state.releases_of(project).map(|(number, _)| number));
        if numbers.is_empty()
            || self.state.services.values().any(|it| it.spec.group.as_ref() == Some(project))
        {
            return;
        }
        for number in numbers {
            self.forget_release(project, number);
        }
        self.state.candidates.remove(project);
        self.state.release_trials.remove(project);
        self.state.data_rollbacks.remove(project);
        self.state.rehearsals.remove(&(project.clone(), 0));
        self.state.proofs.remove(project);
        self.remove_earlier_values(project);
    }
}

/// The version in which the service would restart now, with its completed work.
fn describe_running(state: &State, service: &ServiceRecord) -> ReleaseMember {
    let kept = state.service_to_start(&state.first_replica(service));
    let runs = slots_of(state, &service.spec.name).into_iter().filter_map(|slot| {
        Some((slot.ordinal, state.finished_run(&slot).filter(|run| run.is_finished_well())?.clone()))
    });
    ReleaseMember {
        spec: kept.map_or_else(|| service.spec.clone(), |kept| kept.spec.clone()),
        completed: runs.collect(),
    }
}

/// A project that has become a stack stays one, so its earlier versions need their volumes where they are now.
fn move_into_stack(earlier: &mut ReleaseMembers, wanted: &ReleaseMembers) {
    if earlier.is_empty() {
        return;
    }
    let known: BTreeSet<ServiceName> = earlier.keys().cloned().collect();
    for (name, new) in wanted {
        if new.spec.stack.is_some() {
            earlier.insert(name.clone(), new.clone());
        } else if let Some(old) = earlier.get_mut(name) {
            let mut spec = new.spec.rolled_back_to(&old.spec);
            spec.relations.after.retain(|other| known.contains(other) || !wanted.contains_key(other));
            old.spec = Arc::new(spec);
        }
    }
}

/// True if `new` begins to write the data of a service that the deploy does not name, as it would after a renaming.
fn takes_data_over(candidate: &CandidateRelease, new: &ServiceSpec, absent: &ServiceSpec) -> bool {
    let find_earlier = |spec: &ServiceSpec| candidate.earlier.get(&spec.name).map(|member| &member.spec);
    let had_both = find_earlier(new).zip(find_earlier(absent));
    new.find_shared_data(absent).is_some()
        && had_both.is_none_or(|(one, other)| one.find_shared_data(other).is_none())
}

/// True if the file leaves a step as it is deployed, although that has failed, was aborted, or has not run on the data.
fn is_step_left_undone(state: &State, member: &ReleaseMember) -> bool {
    let stored =
        state.services.get(&member.spec.name).filter(|it| it.spec.has_same_instance_spec(&member.spec));
    member.spec.recorded_role == Some(ServiceRole::Step)
        && stored.is_some_and(|service| {
            let is_done = |slot: &SlotId| state.finished_run(slot).is_some_and(|run| run.is_finished_well());
            // A step that is due anyway needs no release.
            let is_due = |slot: &SlotId| {
                service.spec.role() == ServiceRole::Step && state.current_runs(slot).is_none()
            };
            if state.is_step_lacking(&member.spec) && is_done(&member.spec.name.first_slot()) {
                true
            } else if service.stopped {
                service.spec.replicas > 0 && !is_done(&member.spec.name.first_slot())
            } else {
                state.replica_slots(service).any(|slot| !is_done(&slot) && !is_due(&slot))
            }
        })
}

/// What the release has to do for one member. `None` if the member stays as the current release has it.
fn judge_change(
    state: &State,
    candidate: &CandidateRelease,
    members: &ReleaseMembers,
    member: &ReleaseMember,
) -> Option<ChangedMember> {
    let spec = &member.spec;
    let name = &spec.name;
    let stored = state.services.get(name);
    let is_awaited = members.values().any(|other| other.spec.relations().after.contains(name));
    let is_step = spec.role_in_project(is_awaited) == ServiceRole::Step;
    let is_as_earlier = candidate.earlier.get(name).is_some_and(|it| it.spec.has_same_instance_spec(spec));
    let unfinished = candidate.changes.get(name);
    if is_as_earlier && member.completed.is_empty() && is_step_left_undone(state, member) {
        let has_started = state.claims_of(name).next().is_some();
        let turn = if has_started { ReleaseTurn::Begun } else { ReleaseTurn::Waiting };
        return Some(ChangedMember { turn, is_step, keeps_serving: false, has_started });
    }
    if is_as_earlier || !member.completed.is_empty() {
        return None;
    }
    if let Some(old) = stored.filter(|old| old.spec.has_same_instance_spec(spec)) {
        // A version that had failed before the project had releases is not the one that runs.
        let is_untried = candidate.earlier.contains_key(name) || state.has_left_file(&old.spec);
        let begun =
            ChangedMember { turn: ReleaseTurn::Begun, is_step, keeps_serving: false, has_started: true };
        let has_role = state.level >= FeatureLevel::V0_14;
        let continued = unfinished.map(|it| if has_role { ChangedMember { is_step, ..*it } } else { *it });
        return continued.or(is_untried.then_some(begun));
    }
    let is_beyond_return = unfinished.is_some_and(|change| {
        change.turn != ReleaseTurn::Through
            && (!change.keeps_serving || state.is_irreversible(candidate, name))
    });
    let is_converted = stored.is_some_and(|old| old.spec.stack_owner() != spec.stack_owner());
    let serves = |old: &ServiceRecord| !old.stopped && old.spec.recorded_role != Some(ServiceRole::Step);
    let keeps_serving = !is_step && !is_beyond_return && !is_converted && stored.is_some_and(serves);
    let is_at_once = !keeps_serving && spec.job.is_none() && candidate.earlier.is_empty();
    Some(ChangedMember {
        turn: if is_at_once { ReleaseTurn::Begun } else { ReleaseTurn::Waiting },
        is_step,
        keeps_serving,
        has_started: unfinished.is_some_and(|change| change.has_started),
    })
}
