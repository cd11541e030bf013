//! Plans a change of code and data together, and offers it where a way back changes only one of them.

use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::ids::{GroupName, SlotId};
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::{Command, DataChange, DataRollbackOrder};
use quorate_state::{Act, FoundBackup, ReleaseFate, State, StepSource};
use serde::Serialize;

use super::{PlannedRun, WayBackKind, WayBackPlan, plan_data_choice, write_time};
use crate::model::data::DataView;

/// What a rollback with data gives up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PlannedLoss {
    /// The writes of this span are lost, up to the time of the plan. `None` if the age of the data is not known.
    pub span_ms: Option<Millis>,
    /// The release that has taken the backup before it changed anything.
    pub backup_before_release: Option<u64>,
    /// The command that returns to the present code and data.
    pub undo: Option<String>,
}

/// The backup with which a rollback could undo the later steps too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct OfferedBackup {
    pub backup: BackupId,
    #[serde(serialize_with = "write_time")]
    pub earliest: Option<WallMs>,
    pub command: String,
}

/// The release of the chosen data, where that is not the one that runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "standing", content = "release")]
pub enum ReleaseOfData {
    Deployable(u64),
    /// It has images that were built on hosts which are lost, and that no registry has.
    ImagesLost(u64),
    /// It is not remembered, or has lost a part of its definition.
    Forgotten,
}

/// `after` is the State that the order leaves, in which the release has not changed yet.
pub fn plan_data_rollback(
    (before, after): (&State, &State),
    order: &DataRollbackOrder,
    row: Option<&DataView>,
    found: Option<&FoundBackup>,
    now: WallMs,
) -> Option<WayBackPlan> {
    let DataRollbackOrder { slot, release, change, .. } = order;
    let project = before.find_slot_project(slot)?;
    let switched = before.rehearse(&order.to_plain_rollback(), now).ok()?;
    let choice = Command::ChangeData(slot.clone(), change.clone());
    let mut plan = plan_data_choice((&switched, after), &choice, row, found, now)?;
    plan.kind = WayBackKind::RollbackWithData;
    plan.runs = vec![PlannedRun { name: project.to_string(), release: Some(*release), version: None }];
    for mismatch in plan.step_mismatches.iter_mut().filter(|it| it.project == *project) {
        mismatch.release = *release;
    }
    plan.release_of_data =
        has_lost_images(before, project, *release).then_some(ReleaseOfData::ImagesLost(*release));
    let backup = plan.data.iter().find_map(|data| data.backup);
    let taken = before.release_backups_of(project).find(|(.., id)| Some(*id) == backup);
    let is_kept = !matches!(change, DataChange::RestoreErasing { .. }) && before.has_data_in_place(slot);
    let undo = before.data_home(slot).filter(|_| is_kept).map(|home| {
        let back = Act::UseCopy(slot.clone(), home.node.clone(), Some(home.marked_generation()));
        // Only a release that was done can be deployed again.
        let returns = !before.candidates.contains_key(project) && is_other_code(before, project, *release);
        format!("{back}{}", if returns { " --with-release" } else { "" })
    });
    plan.loss = Some(PlannedLoss {
        span_ms: plan.left_behind.iter().find_map(|left| left.since).map(|since| now.duration_since(since)),
        backup_before_release: taken.map(|(number, ..)| number),
        undo,
    });
    Some(plan)
}

pub(super) fn offer_backup(state: &State, project: &GroupName, to: Option<u64>) -> Option<OfferedBackup> {
    let (release, backup) = state.offer_data_rollback(project, to)?;
    Some(OfferedBackup {
        backup: backup.id,
        earliest: Some(backup.moment.from),
        command: format!("quorate rollback {} --to {release} --with-data", state.name_project(project)?),
    })
}

/// `written_at` is the moment of the data. Returns `None` if they belong to the code that runs, or to no project.
pub(super) fn judge_release_of_data(
    state: &State,
    slot: &SlotId,
    source: &StepSource,
    written_at: Option<WallMs>,
) -> Option<ReleaseOfData> {
    let project = state.find_slot_project(slot)?;
    if matches!(source, StepSource::Empty | StepSource::Backup(WantedBackup::Latest)) {
        return None;
    }
    let done = Vec::from_iter(state.releases_of(project).filter(|(_, it)| it.fate == ReleaseFate::Done));
    let is_forgotten = written_at.is_some_and(|at| match done.iter().find(|(_, release)| release.at < at) {
        Some((_, release)) => release.members.is_empty(),
        None => done.last().is_some_and(|(oldest, _)| *oldest > 1),
    });
    let fitting = state.find_release_of_data(slot, source).filter(|it| is_other_code(state, project, *it));
    match fitting {
        Some(number) if has_lost_images(state, project, number) => Some(ReleaseOfData::ImagesLost(number)),
        Some(number) => Some(ReleaseOfData::Deployable(number)),
        None => is_forgotten.then_some(ReleaseOfData::Forgotten),
    }
}

fn is_other_code(state: &State, project: &GroupName, number: u64) -> bool {
    let rollback = state.plan_project_rollback(project, Some(number));
    rollback.is_ok_and(|rollback| !rollback.members.is_empty() || !rollback.removed.is_empty())
}

/// Nodes keep the images of all remembered releases, and no backup has them.
fn has_lost_images(state: &State, project: &GroupName, number: u64) -> bool {
    let Some((rebuild, release)) = state.rebuild.as_ref().zip(state.find_release(project, number)) else {
        return false;
    };
    let pins = release.members.values().filter_map(|member| member.spec.image_pin.as_ref());
    let later = state.releases_of(project).filter(|(_, later)| later.at >= rebuild.at);
    let rebuilt = later.flat_map(|(_, later)| later.members.values());
    let rebuilt = Vec::from_iter(rebuilt.filter_map(|member| member.spec.image_pin.as_ref()));
    pins.filter(|pin| !pin.is_pullable).any(|pin| !rebuilt.contains(&pin))
}
