//! Advances a release: gives each changed service its turn, records a failure, and completes the release.

use std::collections::BTreeSet;

use quorate_formats::spec::RunDigest;
use quorate_model::ids::{GroupName, ServiceName, SlotId, Version};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::ServiceSpec;

use super::{CommandResult, EntryApplier, limits, refused, truncate_text};
use crate::command::ReleaseStep;
use crate::event::Severity;
use crate::{
    ChangedMember, Rejection, Release, ReleaseFailure, ReleaseFate, ReleaseTurn, Reply, ServiceRecord,
    WriterStage,
};

impl EntryApplier<'_> {
    pub(super) fn advance_release(
        &mut self,
        project: &GroupName,
        number: u64,
        step: &ReleaseStep,
    ) -> CommandResult {
        if let ReleaseStep::FetchedForData(failure) = step {
            return self.record_rollback_images(project, number, failure.as_ref());
        }
        if self.state.candidates.get(project).is_none_or(|candidate| candidate.number != number) {
            return Err(refused(format!("release {number} of {project} has ended"), "look again"));
        }
        if matches!(step, ReleaseStep::Prepared | ReleaseStep::PreparedWithBaselines(_)) {
            self.check_release_backup_made(project)?;
        }
        match step {
            ReleaseStep::BackUp => self.request_release_backup(project, number)?,
            ReleaseStep::FetchedForData(_) => {}
            ReleaseStep::Prepared => _ = self.state.candidates.update(project, |it| it.is_prepared = true),
            ReleaseStep::Through(names) => {
                names.iter().for_each(|name| self.restart_watch(name));
                names.iter().for_each(|name| self.change_member(name, |it| it.turn = ReleaseTurn::Through));
            }
            ReleaseStep::Fail { service, because } => self.fail_release(service, because),
            ReleaseStep::Conclude => self.conclude_release(project, number)?,
            ReleaseStep::PreparedWithBaselines(sites) => {
                self.state.candidates.update(project, |it| it.is_prepared = true);
                self.record_baselines(project, sites);
            }
            ReleaseStep::HaltWriters => {
                self.advance_writers(project, WriterStage::MayWrite, WriterStage::Halted);
            }
            ReleaseStep::ConcludeUnchanged => {
                return self.all_or_nothing(|entry, _| {
                    entry.advance_writers(project, WriterStage::Halted, WriterStage::Unchanged);
                    entry.conclude_release(project, number).map(|()| Reply::Accepted)
                });
            }
        }
        self.give_turns(project);
        Ok(Reply::Accepted)
    }

    /// Lets every service begin that has none ahead of it, and completes the release once all are through. A first release
    /// continues after a failure, because there is nothing better to run.
    pub(super) fn give_turns(&mut self, project: &GroupName) {
        let state = &*self.state;
        let Some(candidate) = state.candidates.get(project).filter(|it| it.is_prepared).cloned() else {
            return;
        };
        let Some(release) = state.find_release(project, candidate.number) else { return };
        if release.failure.is_some() && !candidate.earlier.is_empty() {
            return;
        }
        let services = || candidate.changes.iter().filter(|(name, _)| !state.jobs.contains_key(*name));
        if services().any(|(_, change)| change.turn != ReleaseTurn::Through) {
            let waiting =
                services().filter(|(_, change)| change.turn == ReleaseTurn::Waiting).map(|(name, _)| name);
            for name in
                Vec::from_iter(waiting.filter(|name| state.find_member_ahead(&candidate, name).is_none()))
            {
                self.change_member(name, |change| change.turn = ReleaseTurn::Begun);
                if self.state.level >= FeatureLevel::V0_14 {
                    self.forget_failed_runs(name);
                    self.reopen_lacking_step(name);
                }
            }
            return self.displace_members(project);
        }
        let number = candidate.number;
        self.state.candidates.remove(project);
        self.state.release_trials.remove(project);
        self.change_release(project, number, |it| (it.fate, it.failure) = (ReleaseFate::Done, None));
        for name in candidate.changes.keys() {
            if self.state.held_job_version(name).is_some() {
                self.release_job(name);
            }
        }
        self.remove_earlier_values(project);
        self.emit_note("project", project, Severity::Ok, format!("release {number} is done"));
        self.delete_members(candidate.pruned.clone());
        // A service that requires one of them may have been deployed since the release began.
        for name in &candidate.pruned {
            if let Err(why) = self.check_not_required(name) {
                self.emit_note("project", project, Severity::Warning, format!("{name} stays: {why}"));
            }
        }
    }

    /// Only the first failure is recorded. The planner concludes the release in a later entry, so that no command which it
    /// has planned for the failed versions is refused.
    pub(super) fn fail_release(&mut self, service: &ServiceName, because: &str) {
        let Some((project, candidate, _)) = self.state.find_member_change(service) else { return };
        let failure = ReleaseFailure {
            service: Some(service.clone()),
            because: truncate_text(because, limits::TEXT_BYTES),
        };
        self.change_release(&project.clone(), candidate.number, |release| {
            _ = release.failure.get_or_insert(failure);
        });
    }

    /// Comes before a new version of one service is stored. A service that returns to what it ran before has left its
    /// release, which therefore cannot arrive whole.
    pub(super) fn leave_release_if_reverted(&mut self, new: &ServiceRecord) {
        let name = &new.spec.name;
        let Some((project, candidate, change)) = self.state.find_member_change(name) else { return };
        let kept = self.state.last_good_version(name).filter(|_| self.state.rollouts.contains_key(name));
        let kept = kept.filter(|_| change.turn == ReleaseTurn::Waiting && change.keeps_serving);
        let is_same = |spec: &ServiceSpec| new.spec.has_same_instance_spec(spec);
        if candidate.earlier.get(name).is_some_and(|earlier| is_same(&earlier.spec)) {
            let project = project.clone();
            self.fail_release(name, &format!("{name} was returned to its earlier version"));
            self.state.candidates.update(&project, |candidate| candidate.changes.remove(name));
        } else if kept.is_some_and(|version| is_same(new.spec_of(version))) {
            self.begin_turn_early(name);
        }
    }

    pub(super) fn begin_turn_early(&mut self, name: &ServiceName) {
        if self.state.awaits_release_turn(name) {
            self.change_member(name, |change| change.turn = ReleaseTurn::Begun);
        }
    }

    /// Refuses a start before the service's turn. A migration has to be able to end, so it is not checked.
    pub(super) fn check_release_turn(&self, slot: &SlotId, version: Version) -> Result<(), Rejection> {
        if self.state.is_start_early(&slot.service, version) {
            return Err(refused(format!("{slot} waits for its turn in a release"), "look again"));
        }
        Ok(())
    }

    pub(super) fn change_member(&mut self, name: &ServiceName, change: impl FnOnce(&mut ChangedMember)) {
        let Some(project) = self.state.find_member_change(name).map(|(project, ..)| project.clone()) else {
            return;
        };
        self.state.candidates.update(&project, |candidate| candidate.changes.get_mut(name).map(change));
    }

    pub(super) fn change_release(
        &mut self,
        project: &GroupName,
        number: u64,
        change: impl FnOnce(&mut Release),
    ) {
        let revision = self.state.revision;
        self.state.releases.update(&(project.clone(), number), |release| {
            change(release);
            release.changed = revision;
        });
    }

    /// Deletes these services, dependants first. One that another service still requires stays.
    pub(super) fn delete_members(&mut self, mut names: BTreeSet<ServiceName>) {
        while let Some(name) = names.iter().find(|name| self.check_not_required(name).is_ok()).cloned() {
            names.remove(&name);
            let _it_may_be_gone_already = self.delete_service(&name);
        }
    }

    /// Stops the services that have left the file, once a member that takes their data or port has its turn.
    fn displace_members(&mut self, project: &GroupName) {
        let state = self.state.clone();
        let Some(candidate) = state.candidates.get(project) else { return };
        let begun = candidate
            .changes
            .iter()
            .filter(|(name, change)| change.turn == ReleaseTurn::Begun && !candidate.pruned.contains(*name));
        let begun = Vec::from_iter(begun.filter_map(|(name, _)| state.services.get(name)));
        let members = begun.iter().flat_map(|new| state.list_fellows(&new.spec));
        let replaced = members.filter(|old| state.find_replacing_member(old).is_some());
        let pruned = candidate.pruned.iter().filter_map(|name| state.services.get(name));
        let colliding = pruned
            .filter(|old| begun.iter().any(|new| new.spec.describe_collision(&old.spec, &[]).is_some()));
        for old in replaced.chain(colliding) {
            if self.displace_service(&old.spec.name) == Ok(Reply::Accepted) {
                self.state.candidates.update(project, |it| it.displaced.insert(old.spec.name.clone()));
            }
        }
    }
}
