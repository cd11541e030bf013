//! Queries about the backups that releases take before they change anything.
//!
//! Such a backup is an ordinary requested one. The release only stays unprepared until it is made, so that no step or
//! server gets its turn, and a failure takes the release back like a missing image.

use quorate_model::data_backup::BackupId;
use quorate_model::ids::{GroupName, SlotId};
use quorate_model::named::Names;

use crate::{ReleaseBackup, ReleaseBackupStage, ReleaseFate, State};

/// The backups of this many releases stay, whatever the retention says.
const KEPT_RELEASE_BACKUPS: usize = 5;

/// The backups that a project's releases have taken. They do not count for its retention, or frequent deploys would push
/// all scheduled backups out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReleaseBackupIds {
    pub kept: Vec<BackupId>,
    pub expired: Vec<BackupId>,
}

impl State {
    /// The slot that has the data of a project, if that is a stack.
    pub fn find_project_slot(&self, project: &GroupName) -> Option<SlotId> {
        Some(self.find_project_owner(project)?.first_slot())
    }

    /// The project whose stack has this slot.
    pub fn find_slot_project(&self, slot: &SlotId) -> Option<&GroupName> {
        let spec = &self.services.get(&slot.service)?.spec;
        spec.group.as_ref().filter(|_| spec.stack.is_some())
    }

    /// The backups that the project's releases have made, each with the number of its release, newest first.
    pub fn release_backups_of<'a>(
        &'a self,
        project: &GroupName,
    ) -> impl Iterator<Item = (u64, &'a ReleaseBackup, BackupId)> + use<'a> {
        let all = self.release_backups.range((project.clone(), 0)..=(project.clone(), u64::MAX));
        all.rev().filter_map(|((_, number), record)| match record.stage {
            ReleaseBackupStage::Made(id) => Some((*number, record, id)),
            ReleaseBackupStage::Wanted | ReleaseBackupStage::Requested(_) => None,
        })
    }

    /// The backup that this release has taken. It may have been removed since.
    pub fn find_release_backup(&self, project: &GroupName, number: u64) -> Option<BackupId> {
        self.release_backups_of(project).find(|(other, ..)| *other == number).map(|(.., id)| id)
    }

    /// How far the backup of the project's running release is, until it is made.
    pub fn find_missing_release_backup(&self, project: &GroupName) -> Option<ReleaseBackupStage> {
        let number = self.candidates.get(project)?.number;
        self.find_release(project, number).filter(|it| it.fate == ReleaseFate::Running)?;
        let stage = self.release_backups.get(&(project.clone(), number))?.stage;
        (!matches!(stage, ReleaseBackupStage::Made(_))).then_some(stage)
    }

    /// True from the request of a release for its backup until that is made. Nothing of the release starts meanwhile.
    pub fn awaits_release_backup(&self, project: &GroupName) -> bool {
        matches!(self.find_missing_release_backup(project), Some(ReleaseBackupStage::Requested(_)))
    }

    /// True if the running release has to ask for its backup now, or to learn that it cannot have one any more.
    pub fn is_release_backup_due(&self, project: &GroupName) -> bool {
        let Some(slot) = self.find_project_slot(project) else { return false };
        let is_requested = self.awaits_release_backup(project) && self.backup_requests.contains_key(&slot);
        self.find_missing_release_backup(project).is_some()
            && (self.backup_policy(&slot).is_none_or(|policy| policy.read_only)
                || (!is_requested && self.has_data_in_place(&slot)))
    }

    pub fn list_release_backups(&self, slot: &SlotId) -> ReleaseBackupIds {
        let made = self.find_slot_project(slot).into_iter().flat_map(|it| self.release_backups_of(it));
        let mut kept = Vec::from_iter(made.map(|(.., id)| id));
        let expired = kept.split_off(kept.len().min(KEPT_RELEASE_BACKUPS));
        ReleaseBackupIds { kept, expired }
    }
}
