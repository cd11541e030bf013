//! Plans the start of an instance on a backup, on a copy, or without data.

use std::collections::BTreeSet;

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::SlotId;
use quorate_model::mounts::Storage;
use quorate_model::own_folders::lies_in;
use quorate_model::units::WallMs;
use quorate_state::command::{Command, DataChange};
use quorate_state::{FoundBackup, State, StepMismatch, StepSource, slot_range};

use super::data_rollback::judge_release_of_data;
use super::databases::{DatabaseFate, plan_databases_of};
use super::{DataDoubt, LeftBehindData, PlannedData, PlannedRun, PlannedSource, WayBackKind, WayBackPlan};
use crate::model::data::{DataCopyKind, DataCopyView, DataView};

/// What a choice replaces.
struct Replacement {
    kind: WayBackKind,
    data: PlannedData,
    /// The only volumes and folders that it concerns. If there are none, it concerns the whole state folder.
    only: BTreeSet<String>,
    /// The folders of the host that are replaced too.
    folders: Vec<String>,
    /// The folders of the host that may be.
    doubtful_folders: Vec<String>,
}

/// `after` is the State that `command` leaves, and `row` shows the slot's data. `found` is the backup, if a node has
/// looked for it. Returns `None` unless the command starts an instance on other data.
pub fn plan_data_choice(
    (before, after): (&State, &State),
    command: &Command,
    row: Option<&DataView>,
    found: Option<&FoundBackup>,
    now: WallMs,
) -> Option<WayBackPlan> {
    let Command::ChangeData(slot, change) = command else { return None };
    let whole = |kind, data| Replacement {
        kind,
        data,
        only: BTreeSet::new(),
        folders: Vec::new(),
        doubtful_folders: Vec::new(),
    };
    let replacement = match change {
        DataChange::StartEmpty => {
            whole(WayBackKind::Empty, PlannedData::new(slot, PlannedSource::Empty, None))
        }
        DataChange::UseCopy { node, generation } => {
            let row = row?;
            let copy =
                row.other_copies().find(|it| it.node == *node && it.generation == generation.to_string())?;
            let only = before.find_remaining_volumes(slot, node, *generation).cloned().unwrap_or_default();
            let mut replacement =
                Replacement { only, ..whole(WayBackKind::UseCopy, date_copy(slot, row, copy, now)) };
            // Only a restore puts folders of the host aside, and they return with the copy from before it.
            if copy.kind != DataCopyKind::Standby && Some(node) == before.find_data_node(slot) {
                replacement.doubtful_folders =
                    before.list_backed_up_folders(slot).into_iter().map(|folder| folder.path).collect();
            }
            replacement
        }
        DataChange::Restore(_)
        | DataChange::RequestRestore { .. }
        | DataChange::RestoreStack { .. }
        | DataChange::RestoreErasing { .. } => plan_restore(after, &before.find_backup_slot(slot), found)?,
        _ => return None,
    };
    let data = &replacement.data;
    let source = name_source(change, data, found);
    let step_mismatches = forecast_steps((before, after), slot, &source, data);
    // A release is not taken back for a part of its data, or for the last minutes that a standby copy lacks.
    let is_whole = replacement.only.is_empty() && data.source != PlannedSource::StandbyCopy;
    let written_at = data.latest.or(data.earliest);
    let release_of_data =
        is_whole.then(|| judge_release_of_data(before, slot, &source, written_at)).flatten();
    let volumes = after.find_restore_scope(slot).map(|scope| scope.volumes.clone()).unwrap_or_default();
    let is_replaced = before.replaces_database(slot, &source, &volumes)
        && found.is_none_or(|backup| backup.database_bytes.is_some());
    let fate = match (is_replaced, replacement.only.is_empty()) {
        (false, _) => DatabaseFate::Stays,
        (true, true) => DatabaseFate::WithProject,
        (true, false) => DatabaseFate::WithoutFiles,
    };
    let mut databases = plan_databases_of(before, slot, fate);
    databases.retain(|_| !after.follows_other_members(slot, &source));
    Some(WayBackPlan { step_mismatches, databases, release_of_data, ..build_plan(before, replacement) })
}

fn name_source(change: &DataChange, data: &PlannedData, found: Option<&FoundBackup>) -> StepSource {
    match (change, found) {
        (DataChange::StartEmpty, _) => StepSource::Empty,
        (DataChange::UseCopy { node, generation }, _) => {
            let taken_at = data.earliest.filter(|_| data.source == PlannedSource::StandbyCopy);
            StepSource::Copy { node: node.clone(), generation: *generation, taken_at }
        }
        (_, Some(found)) => found.to_step_source(),
        (_, None) => StepSource::Backup(data.backup.map_or(WantedBackup::Latest, WantedBackup::Id)),
    }
}

fn forecast_steps(
    (before, after): (&State, &State),
    slot: &SlotId,
    source: &StepSource,
    data: &PlannedData,
) -> Vec<StepMismatch> {
    let scope = after.find_restore_scope(slot).cloned().unwrap_or_default();
    // Only the node knows which backup is the newest up to a time.
    if after.follows_other_members(slot, source) || (scope.until.is_some() && data.doubt.is_some()) {
        return Vec::new();
    }
    before.forecast_step_mismatches(slot, source, &scope.volumes)
}

fn date_copy(slot: &SlotId, row: &DataView, copy: &DataCopyView, now: WallMs) -> PlannedData {
    let is_standby = copy.kind == DataCopyKind::Standby;
    let source = if is_standby { PlannedSource::StandbyCopy } else { PlannedSource::OlderCopy };
    let left = row.displaced.iter().rfind(|left| {
        !is_standby
            && !left.is_from_recovery()
            && left.node == copy.node
            && left.generation == copy.generation
    });
    // A standby copy is refreshed until the instance stops, and any other is dated only by its files.
    let latest = left.map(|left| left.at);
    let earliest = copy.written_at.filter(|at| *at <= latest.unwrap_or(now) && !copy.suspect);
    PlannedData { earliest, latest, ..PlannedData::new(slot, source, Some(&copy.node)) }
}

fn plan_restore(after: &State, slot: &SlotId, found: Option<&FoundBackup>) -> Option<Replacement> {
    let wanted = after.find_wanted_backup(slot)?;
    let scope = after.find_restore_scope(slot).cloned().unwrap_or_default();
    let mut known = after.list_dated_backups(slot).into_iter();
    let listed = known.find(|(backup, _)| wanted == WantedBackup::Id(backup.id));
    let listed = listed.map(|(backup, moment)| FoundBackup {
        id: backup.id,
        moment,
        lacking_folders: Vec::new(),
        steps: None,
        database_bytes: None,
    });
    let data = match (found.or(listed.as_ref()), wanted) {
        (Some(backup), _) => PlannedData::of_backup(slot, backup),
        (None, WantedBackup::Id(id)) => {
            PlannedData { backup: Some(id), ..PlannedData::new(slot, PlannedSource::Backup, None) }
        }
        (None, WantedBackup::Latest) => PlannedData::unknown(slot, DataDoubt::UnreadRepository, None),
    };
    let concerned = after.list_folders_to_restore(slot, &scope);
    let mut only = scope.volumes.clone();
    only.retain(|name| !concerned.iter().any(|folder| folder.is_called(name)));
    let mut folders = Vec::from_iter(concerned.into_iter().map(|folder| folder.path));
    folders.retain(|path| found.is_none_or(|backup| !backup.lacking_folders.contains(path)));
    if !scope.volumes.is_empty() {
        only.extend(folders.iter().cloned());
    }
    Some(Replacement { kind: WayBackKind::Restore, data, only, folders, doubtful_folders: Vec::new() })
}

fn build_plan(state: &State, replacement: Replacement) -> WayBackPlan {
    let Replacement { kind, data, only, folders, doubtful_folders } = replacement;
    let slot = &data.owner;
    let home = state.find_data_node(slot);
    let mut plan = WayBackPlan::new(kind, vec![PlannedRun::of_service(state, &slot.service)]);
    let since = data.earliest;
    let leave = |owner: &SlotId, path: Option<&String>| {
        let node = Some(state.find_data_node(owner)?.clone());
        Some(LeftBehindData { owner: owner.clone(), path: path.cloned(), node, since })
    };
    if only.is_empty() {
        plan.data.push(data.clone());
        if kind == WayBackKind::Restore && state.is_database(&slot.service) {
            let members = state.data.range(slot_range(&slot.service));
            plan.left_behind.extend(members.filter_map(|(member, _)| leave(member, None)));
            plan.data.extend(list_hosted_projects(state, &data));
        } else {
            plan.left_behind.extend(leave(slot, None));
        }
    } else {
        plan.data.push(PlannedData::new(slot, PlannedSource::Newest, home));
        plan.data.extend(only.iter().map(|path| data.at_path(path)));
        plan.left_behind.extend(only.iter().filter_map(|path| leave(slot, Some(path))));
    }
    for place in list_outside_places(state, slot) {
        let is_among = |paths: &[String]| paths.iter().any(|folder| lies_in(&place, folder));
        let outside = if is_among(&folders) {
            continue;
        } else if is_among(&doubtful_folders) {
            PlannedData::unknown(slot, DataDoubt::FolderOfCopy, home)
        } else if state.is_data_home_lost(slot) {
            PlannedData::unknown(slot, DataDoubt::NewestOutOfReach, home)
        } else {
            PlannedData::new(slot, PlannedSource::Newest, home)
        };
        plan.data.push(outside.at_path(&place));
    }
    plan
}

/// The restore of a server takes the databases of its projects back, while their files stay.
fn list_hosted_projects(state: &State, server: &PlannedData) -> Vec<PlannedData> {
    let mut data = Vec::new();
    for slot in state.stacks.keys().map(|owner| owner.first_slot()) {
        if state.find_stack_database(&slot).is_some_and(|database| database.server == server.owner.service) {
            data.push(server.at_path(&format!("the database of the project {}", slot.service.stack_name())));
            data.push(
                PlannedData::new(&slot, PlannedSource::Newest, state.find_data_node(&slot))
                    .at_path("the files"),
            );
        }
    }
    data
}

/// The folders of the host and the external volumes that the containers with this slot's data write to.
pub(super) fn list_outside_places(state: &State, slot: &SlotId) -> BTreeSet<String> {
    let users = state.list_stack_members(&slot.service).into_iter().chain(state.services.get(&slot.service));
    let mounts = users.flat_map(|service| service.spec.list_data_mounts());
    let outside = mounts.filter(|(_, storage)| !matches!(storage, Storage::Volume(_)));
    outside.map(|(_, storage)| storage.name()).collect()
}
