//! Has a release take a backup of its project before it changes anything, and records which backup that is.

use quorate_model::data_backup::BackupNews;
use quorate_model::ids::{GroupName, SlotId};
use quorate_model::spec::ServiceSpec;

use super::{EntryApplier, limits, refused, truncate_text};
use crate::event::Severity;
use crate::{
    Rejection, ReleaseBackup, ReleaseBackupStage, ReleaseFailure, ReleaseMembers, ReleaseTurn, State,
};

/// The owner of the stack, if it asks for a backup before each release.
fn find_asking_owner(members: &ReleaseMembers) -> Option<&ServiceSpec> {
    let mut specs = members.values().map(|member| &*member.spec);
    specs.find(|spec| spec.stack.is_some() && spec.before_release.takes_backup())
}

impl EntryApplier<'_> {
    /// Comes when a deploy has begun a release. `before` is the State that it has found.
    pub(super) fn plan_release_backup(
        &mut self,
        project: &GroupName,
        before: &State,
    ) -> Result<(), Rejection> {
        let state = &*self.state;
        let Some(candidate) = state.candidates.get(project) else { return Ok(()) };
        let release = state.find_release(project, candidate.number);
        let Some(owner) = release.and_then(|it| find_asking_owner(&it.members)) else { return Ok(()) };
        let slot = owner.name.first_slot();
        check_repository(state, project, &slot)?;
        let has_data = before.data_home(&slot).is_some();
        if candidate.is_prepared || candidate.earlier.is_empty() || !has_data {
            return Ok(());
        }
        let mut replaced = before.candidates.get(project).into_iter().flat_map(|it| it.changes.values());
        let is_mixed = replaced.any(|change| change.has_started || change.turn != ReleaseTurn::Waiting);
        let of_release = state.current_release(project).map(|(number, _)| number).filter(|_| !is_mixed);
        let key = (project.clone(), candidate.number);
        self.state
            .release_backups
            .insert(key, ReleaseBackup { of_release, stage: ReleaseBackupStage::Wanted });
        Ok(())
    }

    pub(super) fn request_release_backup(
        &mut self,
        project: &GroupName,
        number: u64,
    ) -> Result<(), Rejection> {
        let slot =
            self.state.find_project_slot(project).filter(|_| self.state.is_release_backup_due(project));
        let Some(slot) = slot else {
            return Err(refused(format!("release {number} of {project} needs no backup now"), "look again"));
        };
        if self.state.backup_policy(&slot).is_none_or(|policy| policy.read_only) {
            self.fail_for_backup(project, &slot, "it no longer has a repository to write to");
            return Ok(());
        }
        self.request_backup(&slot)?;
        if let Some(asked) = self.state.backup_requests.get(&slot).copied() {
            self.set_backup_stage(project, number, ReleaseBackupStage::Requested(asked));
        }
        self.emit_note("project", project, Severity::Ok, format!("release {number} takes a backup first"));
        Ok(())
    }

    /// Refuses whatever would let a service of the release begin.
    pub(super) fn check_release_backup_made(&self, project: &GroupName) -> Result<(), Rejection> {
        if self.state.find_missing_release_backup(project).is_some() {
            return Err(refused(
                format!("the release of {project} has not taken its backup yet"),
                "try again once it has",
            ));
        }
        Ok(())
    }

    /// Follows a node's report on the backups of a slot.
    pub(super) fn follow_release_backup(&mut self, slot: &SlotId, news: &BackupNews) {
        let Some(project) = &self.state.find_slot_project(slot).cloned() else { return };
        let Some(ReleaseBackupStage::Requested(asked)) = self.state.find_missing_release_backup(project)
        else {
            return;
        };
        let Some(number) = self.state.candidates.get(project).map(|it| it.number) else { return };
        if let BackupNews::Failed(why) = news {
            self.fail_for_backup(project, slot, why);
        } else if let BackupNews::Made { backups, .. } = news
            && let Some(made) = backups.first().filter(|it| it.at >= asked && it.other_cluster.is_none())
        {
            self.set_backup_stage(project, number, ReleaseBackupStage::Made(made.id));
            let text = format!("release {number} has taken the backup {}", made.id);
            self.emit_note("project", project, Severity::Ok, text);
        }
    }

    fn set_backup_stage(&mut self, project: &GroupName, number: u64, stage: ReleaseBackupStage) {
        self.state.release_backups.update(&(project.clone(), number), |record| record.stage = stage);
    }

    fn fail_for_backup(&mut self, project: &GroupName, slot: &SlotId, why: &str) {
        let Some(number) = self.state.candidates.get(project).map(|it| it.number) else { return };
        let because = format!("{project} could not be backed up first: {why}");
        let failure = ReleaseFailure {
            service: Some(slot.service.clone()),
            because: truncate_text(&because, limits::TEXT_BYTES),
        };
        self.change_release(project, number, |release| _ = release.failure.get_or_insert(failure));
    }
}

fn check_repository(state: &State, project: &GroupName, slot: &SlotId) -> Result<(), Rejection> {
    let (lack, remedy) = match state.backup_policy(slot) {
        Some(policy) if !policy.read_only => return Ok(()),
        Some(_) => ("it only reads its repository", "remove before_release from its file"),
        None => (
            "it has no backups",
            "name a repository with `quorate settings set backup.repository=REPOSITORY`, or remove before_release from its file",
        ),
    };
    Err(refused(format!("{project} asks for a backup before each release, but {lack}"), remedy))
}
