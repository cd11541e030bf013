//! Finds the backup that fits a release, and the release that fits some data.
//!
//! A rollback with data and a restore with its release are the same command. It makes an ordinary choice of data, which
//! stops the whole stack. The entry that confirms the new data also stores the specs of the release, so no version ever
//! starts on the data of the other.

use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::ids::{GroupName, NodeId, SlotId};
use quorate_model::image::WantedImage;
use quorate_model::level::FeatureLevel;
use quorate_model::moment::DataMoment;
use quorate_model::stack_volumes::RestoreScope;
use quorate_model::units::WallMs;

use crate::command::{DataChange, DataRollbackOrder};
use crate::{
    DataRollback, DataRollbackStage, Rejection, ReleaseFate, RollbackKind, State, StepSource, Supply,
};

/// A backup on which an earlier release can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FittingBackup {
    pub id: BackupId,
    pub moment: DataMoment,
    /// The release that has taken it, unless it is a scheduled or requested one.
    pub taken_by: Option<u64>,
}

fn refuse(because: String, remedy: String) -> Rejection {
    Rejection::Refused { because, remedy: remedy.into() }
}

impl State {
    /// The project's rollback with data, until those are in place.
    pub fn find_data_rollback(&self, project: &GroupName) -> Option<&DataRollback> {
        let record = self.data_rollbacks.get(project);
        record.filter(|it| matches!(it.stage, DataRollbackStage::Fetching | DataRollbackStage::Pending))
    }

    /// The images that a node has to have before the project is stopped for its rollback with data.
    pub fn list_data_rollback_images(&self, project: &GroupName) -> Option<(&NodeId, Vec<Supply>)> {
        let rollback = self.find_data_rollback(project)?;
        let node = &self.data_home(&self.find_project_slot(project)?)?.node;
        let knows_releases = self.nodes.get(node).is_some_and(|record| record.keeps_log());
        let members = self.find_release(project, rollback.release)?.members.values();
        // A step does not run again.
        let started = members.filter(|it| knows_releases && it.completed.is_empty() && it.spec.replicas > 0);
        Some((node, started.filter_map(|it| WantedImage::of_service(&it.spec)).map(Supply::Image).collect()))
    }

    /// The release to which a rollback of the project leads.
    pub fn find_rollback_target(&self, project: &GroupName, to: Option<u64>) -> Result<u64, Rejection> {
        Ok(match self.plan_project_rollback(project, to)?.kind {
            RollbackKind::Restore(number) => number,
            RollbackKind::GiveUp(_) | RollbackKind::AlreadyBack(_) => {
                self.current_release(project).map_or(0, |(number, _)| number)
            }
        })
    }

    /// The backup from just before the release that followed this one, or else the newest that fits.
    pub fn find_fitting_backup(&self, project: &GroupName, number: u64) -> Option<FittingBackup> {
        let slot = self.find_project_slot(project)?;
        let mut listed = self.list_dated_backups(&slot);
        listed.retain(|(backup, _)| !self.lacks_database(&slot, backup.id));
        let mut taken = self.release_backups_of(project).filter(|(_, it, _)| it.of_release == Some(number));
        let taken = taken.find_map(|(later, _, id)| {
            let (_, moment) = listed.iter().find(|(backup, _)| backup.id == id)?;
            Some(FittingBackup { id, moment: *moment, taken_by: Some(later) })
        });
        let end = self.find_end_of_release(project, number);
        let steps = self.steps_on(&slot);
        // That release may have failed long ago, and the next one have taken no backup.
        let mut newer = listed.iter().take_while(|(backup, _)| taken.is_none_or(|it| it.id != backup.id));
        let fitting = newer.find(|(backup, moment)| {
            let source = StepSource::Backup(WantedBackup::Id(backup.id));
            end.is_none_or(|end| moment.until < end)
                && steps.find_history(&source).is_some_and(|it| steps.fits_release(project, number, &it))
        });
        fitting
            .map(|(backup, moment)| FittingBackup { id: backup.id, moment: *moment, taken_by: None })
            .or(taken)
    }

    /// When other code may first have written to the data. An earlier failed release counts only by its steps.
    fn find_end_of_release(&self, project: &GroupName, number: u64) -> Option<WallMs> {
        let later = self.releases_of(project).take_while(|(other, _)| *other > number).enumerate();
        let lasting = later.filter(|(index, (_, it))| *index == 0 || it.fate != ReleaseFate::TakenBack);
        lasting.map(|(_, (_, release))| release.at).min()
    }

    /// What `rollback --with-data` asks for. `backup` is the one that the operator has been shown.
    pub fn plan_data_rollback(
        &self,
        project: &GroupName,
        to: Option<u64>,
        backup: Option<BackupId>,
    ) -> Result<DataRollbackOrder, Rejection> {
        let slot = self.require_stack_with_releases(project)?;
        let release = self.find_rollback_target(project, to)?;
        let name = slot.service.stack_name();
        let fitting = self.find_fitting_backup(project, release).ok_or_else(|| {
            refuse(
                format!("{project} has no backup that fits release {release}"),
                format!(
                    "roll back without --with-data, or choose one of the backups that `quorate state {name}` lists"
                ),
            )
        })?;
        if let Some(shown) = backup.filter(|id| *id != fitting.id) {
            return Err(refuse(
                format!("the backup for release {release} of {project} is {}, and not {shown}", fitting.id),
                "look at the plan again".to_owned(),
            ));
        }
        // A volume that a backup of this very release lacks was added later.
        let began = self.find_release(project, release).map(|it| it.at);
        let allows_empty = fitting.taken_by.is_some() || began.is_some_and(|at| at <= fitting.moment.from);
        let scope = RestoreScope { allows_empty, ..RestoreScope::default() };
        let change =
            DataChange::RestoreStack { wanted: WantedBackup::Id(fitting.id), if_latest: false, scope };
        Ok(DataRollbackOrder { slot, release, with_values: false, change })
    }

    /// What `state --with-release` asks for.
    pub fn plan_data_with_release(
        &self,
        slot: &SlotId,
        change: DataChange,
    ) -> Result<DataRollbackOrder, Rejection> {
        let name = slot.service.stack_name();
        let see = || format!("see `quorate state {name}`");
        let project = self.find_slot_project(slot);
        let project =
            project.ok_or_else(|| refuse(format!("{name} is not a project with releases"), see()))?;
        self.require_stack_with_releases(project)?;
        let source = match &change {
            DataChange::UseCopy { node, generation } => {
                StepSource::Copy { node: node.clone(), generation: *generation, taken_at: None }
            }
            DataChange::RestoreStack { wanted: wanted @ WantedBackup::Id(_), .. }
            | DataChange::RestoreErasing { wanted: wanted @ WantedBackup::Id(_), .. } => {
                StepSource::Backup(*wanted)
            }
            _ => {
                let because = "only a copy, or a backup that is named by its id, can bring its release along";
                return Err(refuse(because.to_owned(), see()));
            }
        };
        if matches!(source, StepSource::Backup(WantedBackup::Id(id)) if self.lacks_database(slot, id)) {
            let because =
                format!("that backup has no database, so its release would not fit the database of {name}");
            return Err(refuse(because, see()));
        }
        let release = self.find_release_of_data(slot, &source).ok_or_else(|| {
            refuse(
                format!("no release of {project} that can still be deployed is known to fit those data"),
                "choose them without --with-release, and deploy their file afterwards".to_owned(),
            )
        })?;
        Ok(DataRollbackOrder { slot: slot.clone(), release, with_values: false, change })
    }

    /// The release that ran when these data were written, if it has their steps and can still be deployed. The next best
    /// is another one with the same steps.
    pub fn find_release_of_data(&self, slot: &SlotId, source: &StepSource) -> Option<u64> {
        let project = self.find_slot_project(slot)?;
        let is_possible = |number: &u64| self.plan_project_rollback(project, Some(*number)).is_ok();
        let written_at = match source {
            StepSource::Backup(WantedBackup::Id(id)) => {
                let taken = self.release_backups_of(project).find(|(.., other)| other == id);
                if let Some(number) = taken.and_then(|(_, it, _)| it.of_release).filter(is_possible) {
                    return Some(number);
                }
                Some(self.list_dated_backups(slot).into_iter().find(|(it, _)| it.id == *id)?.1.from)
            }
            StepSource::ReadBackup(moment, _) => Some(moment.from),
            StepSource::Copy { node, generation, taken_at } => taken_at.or_else(|| {
                let mut left = self.data.get(slot)?.displaced.iter();
                Some(left.rfind(|it| it.home.node == *node && it.home.generation == *generation)?.at)
            }),
            StepSource::Backup(WantedBackup::Latest) | StepSource::Empty => return None,
        };
        let steps = self.steps_on(slot);
        let history = steps.find_history(source)?;
        let fitting = Vec::from_iter(self.releases_of(project).filter(|(number, release)| {
            release.fate == ReleaseFate::Done
                && is_possible(number)
                && steps.fits_release(project, *number, &history)
        }));
        let of_time = fitting.iter().find(|(_, release)| written_at.is_none_or(|at| release.at < at));
        of_time.or(fitting.first()).map(|(number, _)| *number)
    }

    /// The release to which `rollback --with-data` would lead, and its backup, if a plain rollback would leave a later
    /// step on the data.
    pub fn offer_data_rollback(&self, project: &GroupName, to: Option<u64>) -> Option<(u64, FittingBackup)> {
        let order = self.plan_data_rollback(project, to, None).ok()?;
        let steps = self.steps_on(&order.slot);
        // A step that has failed leaves no mark, and may still have done a part of its work.
        let failure = self.releases_of(project).next()?.1.failure.as_ref();
        let has_step_failed = failure.and_then(|it| it.service.as_ref()).is_some_and(|it| steps.has_step(it));
        let is_changed =
            has_step_failed || !steps.fits_release(project, order.release, &steps.current_history());
        Some((order.release, self.find_fitting_backup(project, order.release).filter(|_| is_changed)?))
    }

    fn require_stack_with_releases(&self, project: &GroupName) -> Result<SlotId, Rejection> {
        if self.level < FeatureLevel::V0_14 {
            return Err(refuse(
                "code and data go back together only once the upgrade of the cluster is finished".to_owned(),
                "run `quorate version --finish-upgrade`".to_owned(),
            ));
        }
        self.find_project_slot(project).ok_or_else(|| {
            refuse(
                format!("{project} has no volumes and no database of its own, so it has no backups"),
                "roll back without --with-data".to_owned(),
            )
        })
    }
}
