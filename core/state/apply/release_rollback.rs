//! Takes an unfinished release back, and deploys an earlier one again. Neither runs a step or changes data.

use quorate_formats::sentences::describe_request;
use quorate_model::ids::{GroupName, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::ServiceRole;

use super::releases::ReleaseKind;
use super::{CommandResult, EntryApplier, limits, refused, truncate_text};
use crate::command::ReleaseOrder;
use crate::event::Severity;
use crate::{
    CandidateRelease, ProjectRollback, Rejection, ReleaseFailure, ReleaseFate, ReleaseMember, ReleaseTurn,
    Reply, RollbackKind, RollbackValues, SlotRuns,
};

impl EntryApplier<'_> {
    pub(super) fn roll_back_project(
        &mut self,
        project: &GroupName,
        to: Option<u64>,
        values: RollbackValues,
    ) -> CommandResult {
        self.check_no_data_rollback(project)?;
        self.return_to_release(project, to, values, ReleaseKind::Rollback)
    }

    /// Only for a project whose containers are all stopped, and that has no unfinished release.
    pub(super) fn roll_back_at_once(
        &mut self,
        project: &GroupName,
        to: u64,
        values: RollbackValues,
    ) -> CommandResult {
        self.return_to_release(project, Some(to), values, ReleaseKind::RollbackAtOnce)
    }

    fn return_to_release(
        &mut self,
        project: &GroupName,
        to: Option<u64>,
        values: RollbackValues,
        name_kind: fn(u64) -> ReleaseKind,
    ) -> CommandResult {
        let rollback = self.state.plan_project_rollback_with(project, to, values)?;
        let because = describe_request(&self.requester_name());
        let replaces = self.state.candidates.get(project).map(|candidate| candidate.number);
        let is_same = rollback.members.is_empty() && rollback.removed.is_empty() && replaces.is_none();
        match rollback.kind {
            RollbackKind::GiveUp(number) => self.take_back_release(project, number, &because),
            RollbackKind::Restore(number) if !is_same => self.all_or_nothing(|entry, before| {
                let order = ReleaseOrder {
                    commit: before.find_release(project, number).and_then(|release| release.commit.clone()),
                    pruned: rollback.removed.clone(),
                    replaces,
                    ..ReleaseOrder::new(project.clone())
                };
                let store = |entry: &mut Self| entry.restore_members(&rollback, &because);
                let reply =
                    entry.begin_release(&order, name_kind(number), rollback.members.clone(), store)?;
                let newest = entry.state.releases_of(project).next().map(|(newest, _)| newest);
                let is_recorded =
                    values == RollbackValues::Earlier && entry.state.level >= FeatureLevel::V0_14;
                if let Some(newest) = newest.filter(|_| is_recorded) {
                    entry.state.value_rollbacks.insert((project.clone(), newest), entry.state.revision);
                }
                Ok(reply)
            }),
            RollbackKind::Restore(_) | RollbackKind::AlreadyBack(_) => Ok(Reply::Unchanged),
        }
    }

    /// Takes a failed release back, or holds it.
    pub(super) fn conclude_release(&mut self, project: &GroupName, number: u64) -> Result<(), Rejection> {
        self.check_turn(project, Some(number))?;
        let release = self.state.find_release(project, number).filter(|it| it.fate == ReleaseFate::Running);
        let Some((failure, candidate)) =
            release.and_then(|it| it.failure.clone()).zip(self.state.candidates.get(project))
        else {
            return Err(refused(format!("release {number} of {project} has not just failed"), "look again"));
        };
        let mut because = failure.because;
        let steps = candidate
            .changes
            .iter()
            .filter(|(_, it)| it.is_step && !it.has_started && !candidate.earlier.is_empty());
        let unstarted = Vec::from_iter(steps.map(|(name, _)| name.clone()));
        if !candidate.earlier.is_empty() && self.state.find_irreversible_member(candidate).is_none() {
            let Err(why) = self.take_back_release(project, number, &because) else { return Ok(()) };
            because =
                truncate_text(&format!("the way back is refused ({why}): {because}"), limits::TEXT_BYTES);
        }
        self.forget_writers(project);
        unstarted.iter().for_each(|step| self.change_member(step, |it| it.turn = ReleaseTurn::Waiting));
        self.emit_note("project", project, Severity::Warning, format!("release {number} is held: {because}"));
        self.change_release(project, number, |release| {
            release.fate = ReleaseFate::Held;
            release.failure = Some(ReleaseFailure { because, ..failure });
        });
        Ok(())
    }

    fn take_back_release(&mut self, project: &GroupName, number: u64, because: &str) -> CommandResult {
        self.check_turn(project, Some(number))?;
        self.all_or_nothing(|entry, before| {
            let Some(candidate) = entry.state.candidates.remove(project) else { return Ok(Reply::Unchanged) };
            entry.state.release_trials.remove(project);
            let rollback = before.plan_way_back(&candidate)?;
            entry.forget_unused_mounts(&candidate);
            // These may have a host or an address that a restored service takes back.
            entry.delete_members(rollback.removed.clone());
            entry.restore_members(&rollback, because)?;
            entry.delete_members(rollback.removed.clone());
            // The release may have tried an unchanged step again.
            if entry.state.level >= FeatureLevel::V0_14 {
                candidate.changes.keys().try_for_each(|name| entry.keep_step_from_running(name))?;
            }
            // A stopped step has been aborted, and is complete again. Any other service stays as its operator left it.
            for (name, member) in &rollback.members {
                let was_stopped = before.services.get(name).is_some_and(|service| service.stopped);
                if was_stopped && !candidate.displaced.contains(name) && member.completed.is_empty() {
                    entry.stop_service(name)?;
                }
            }
            entry.change_release(project, number, |release| {
                release.fate = ReleaseFate::TakenBack;
                release.failure.get_or_insert(ReleaseFailure { service: None, because: because.to_owned() });
            });
            entry.emit_note(
                "project",
                project,
                Severity::Warning,
                format!("release {number} is taken back: {because}"),
            );
            Ok(Reply::Accepted)
        })
    }

    /// A path has no data in a volume that only a version which never started has mounted there.
    fn forget_unused_mounts(&mut self, candidate: &CandidateRelease) {
        for (name, _) in candidate.changes.iter().filter(|(_, change)| !change.has_started) {
            let Some(spec) = self.state.services.get(name).map(|service| service.spec.clone()) else {
                continue;
            };
            let Some(owner) = spec.stack_owner() else { continue };
            let earlier =
                candidate.earlier.get(name).map(|it| it.spec.list_mount_points(owner)).unwrap_or_default();
            for (at, volume) in spec.list_mount_points(owner).iter().filter(|mount| !earlier.contains(mount))
            {
                self.state.stacks.update(owner, |stack| {
                    let unused = stack.ledger.volumes.get_mut(*volume).filter(|kept| !kept.has_data);
                    unused.map(|kept| kept.mounts.remove(at))
                });
            }
        }
    }

    fn restore_members(&mut self, rollback: &ProjectRollback, because: &str) -> CommandResult {
        let specs = rollback.list_specs();
        // A release that is given up loses its new services in this entry. Any other rollback prunes them at its end.
        let stopping = match rollback.kind {
            RollbackKind::GiveUp(_) => rollback.removed.clone(),
            RollbackKind::Restore(_) | RollbackKind::AlreadyBack(_) => {
                self.list_displaced(&specs, &rollback.removed)
            }
        };
        self.check_relations_without(&specs, &stopping)?;
        let leaving = rollback.removed.iter().chain(rollback.still_required.keys());
        let leaving = leaving.cloned().collect();
        self.return_paths(&specs, &leaving);
        self.free_routes(&specs, &leaving);
        let reply = self.with_volumes_and_routes(&specs, |entry| {
            let mut replies = Vec::new();
            for spec in &specs {
                replies.push(if entry.state.services.contains_key(&spec.name) {
                    let old = entry.require_live_service(&spec.name)?;
                    entry.check_spec(spec, old.exclusive)?;
                    entry.store_rollback(spec, old, because)?
                } else {
                    entry.deploy_service(spec)?
                });
            }
            Ok(Reply::Each(replies))
        })?;
        for (name, member) in &rollback.members {
            self.restore_completed_runs(member);
            self.keep_step_from_running(name)?;
        }
        Ok(reply)
    }

    /// Calls off the runs that an operator has requested for steps which the rollback to this release leaves unchanged.
    pub(super) fn call_off_steps(&mut self, project: &GroupName, number: u64) -> Result<(), Rejection> {
        let members =
            self.state.find_release(project, number).map(|it| it.members.clone()).unwrap_or_default();
        for (name, member) in &members {
            if member.spec.role() == ServiceRole::Step && self.state.is_slot_wanted(&name.first_slot()) {
                self.restore_completed_runs(member);
                self.keep_step_from_running(name)?;
            }
        }
        Ok(())
    }

    /// Without a completed run to return to, only a stop keeps a step from running.
    fn keep_step_from_running(&mut self, name: &ServiceName) -> Result<(), Rejection> {
        let state = &*self.state;
        let service = state.services.get(name).filter(|_| state.is_slot_wanted(&name.first_slot()));
        if service.is_some_and(|service| state.project_role_of(service) == ServiceRole::Step) {
            self.stop_service(name)?;
            self.change_member(name, |change| change.turn = ReleaseTurn::Through);
        }
        Ok(())
    }

    pub(super) fn restore_completed_runs(&mut self, member: &ReleaseMember) {
        let service = &member.spec.name;
        let Some(version) = self.state.services.get(service).map(|record| record.version) else { return };
        for (ordinal, run) in member.completed.range(..member.spec.replicas) {
            let slot = SlotId { service: service.clone(), ordinal: *ordinal };
            self.state.runs.insert(slot, SlotRuns { version, ..run.clone() });
        }
    }
}
