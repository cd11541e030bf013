//! Gathers what the planner of ways back needs, and adds its plan to dry runs and to the answers of writes.

use futures::future::join_all;
use quorate_host::cluster_time::cluster_now;
use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_proto::PlanResponse;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_state::command::{Command, DataChange, RolloutAction};
use quorate_state::{FoundBackup, State};
use quorate_view::way_back::{WayBackPlan, plan_data_choice, plan_data_rollback, plan_rollback};

use crate::ports::NodeApi;
use crate::{data, read, write};

fn is_way_back(command: &Command) -> bool {
    match command {
        Command::ChangeData(_, change) => matches!(
            change,
            DataChange::StartEmpty
                | DataChange::UseCopy { .. }
                | DataChange::Restore(_)
                | DataChange::RequestRestore { .. }
                | DataChange::RestoreStack { .. }
                | DataChange::RestoreErasing { .. }
        ),
        Command::RollBack { .. }
        | Command::RollBackWithValues { .. }
        | Command::RollBackWithData(_)
        | Command::SteerRollout { action: RolloutAction::Undo, .. } => true,
        _ => false,
    }
}

/// Below level 16, `apply` would mount abandoned data, and a stored log has to replay as it was written.
fn plan_safe_rollback(
    state: &State,
    after: &State,
    command: &Command,
) -> Result<Option<WayBackPlan>, ApiError> {
    let plan = plan_rollback(state, after, command);
    let abandoned = plan.as_ref().and_then(WayBackPlan::find_abandoned_mount);
    let is_unfinished = |name: &str| {
        state.candidates.keys().any(|project| project.as_str() == name)
            || name.parse().is_ok_and(|name| state.running_rollout(&name).is_some())
    };
    let is_given_up = plan.iter().flat_map(|plan| &plan.runs).any(|run| is_unfinished(&run.name));
    match abandoned.filter(|_| after.level < FeatureLevel::V0_14 && !is_given_up) {
        Some((older, newer)) => Err(ApiError::new(
            ErrorCode::Rejected,
            format!("this rollback would return to {older}, while the newest data are in {newer}"),
            "run `quorate version --finish-upgrade`, after which a rollback keeps that mount, or deploy the earlier file with it",
        )),
        None => Ok(plan),
    }
}

/// Refuses a rollback that would fail for lack of a folder or an external volume.
async fn check_returning_mounts(
    node_api: &dyn NodeApi,
    state: &State,
    after: &State,
) -> Result<(), ApiError> {
    let mounts = state.list_returning_mounts(after);
    let answers = join_all(mounts.iter().map(|mount| node_api.look_for_mount(mount.clone()))).await;
    let Some((mount, _)) = mounts.iter().zip(answers).find(|(_, answer)| *answer == Some(false)) else {
        return Ok(());
    };
    Err(ApiError::new(
        ErrorCode::Rejected,
        format!(
            "the earlier version of {} mounts {}, which is missing or unreachable on {}; nothing was changed",
            mount.service,
            mount.source.describe(),
            mount.node
        ),
        "bring that back, or deploy the earlier file with another mount",
    ))
}

async fn plan(
    node_api: &dyn NodeApi,
    (state, after): (&State, &State),
    command: &Command,
    found: Option<&FoundBackup>,
) -> Result<Option<WayBackPlan>, ApiError> {
    let Some((slot, _)) = command.find_data_change() else {
        check_returning_mounts(node_api, state, after).await?;
        return plan_safe_rollback(state, after, command);
    };
    let (view, _) = read::load_view(node_api, true).await?;
    let row = view.data.get(&slot.to_string()).map(AsRef::as_ref);
    if let Command::RollBackWithData(order) = command {
        if let Ok(switched) = state.rehearse(&order.to_plain_rollback(), view.at) {
            check_returning_mounts(node_api, state, &switched).await?;
        }
        return Ok(plan_data_rollback((state, after), order, row, found, view.at));
    }
    Ok(plan_data_choice((state, after), command, row, found, view.at))
}

/// The lines for the answer to a write. Whether State accepts the command is left to the write itself.
pub(super) async fn describe_write(
    node_api: &dyn NodeApi,
    state: &State,
    command: &Command,
) -> Result<Vec<String>, ApiError> {
    let after = is_way_back(command).then(|| state.rehearse(command, cluster_now()));
    let Some(Ok(after)) = after else { return Ok(Vec::new()) };
    let plan = plan(node_api, (state, &after), command, None).await?;
    Ok(plan.iter().flat_map(WayBackPlan::describe).map(|line| line.text).collect())
}

/// Adds the way back to the dry run of a single command, or fails as that command would. `preview` is the planner's
/// forecast, whose refusal counts last, because it only assumes what a repository has.
pub(super) async fn complete_dry_run(
    node_api: &dyn NodeApi,
    state: &State,
    commands: &[Command],
    preview: Result<PlanResponse, ApiError>,
) -> Result<PlanResponse, ApiError> {
    let [command] = commands else { return preview };
    if !is_way_back(command) {
        return preview;
    }
    if command.find_data_change().is_some() {
        data::check_copy_exists(&read::load_view(node_api, true).await?.0, command)?;
    }
    let after =
        state.rehearse(command, cluster_now()).map_err(|why| write::rejection_error(&why, state.revision))?;
    let mut found = None;
    let mut unchecked = None;
    if let Some((slot, change)) = command.find_data_change()
        && !matches!(change, DataChange::StartEmpty | DataChange::UseCopy { .. })
    {
        let target = find_restoring_node(&after, slot, preview.as_ref().ok());
        let node = target.clone().unwrap_or_else(|| node_api.node_id().clone());
        match node_api.rehearse_restore(node.clone(), slot.clone(), change.clone()).await {
            Ok(Ok(backup)) => found = Some(backup),
            Ok(Err(why)) if target.is_some() => return Err(refuse_restore(&after, slot, &why)),
            // Another node will make the restore, and may have what this one lacks.
            Ok(Err(why)) => unchecked = Some(format!("{node} could not restore the backup: {why}")),
            Err(error) => unchecked = Some(format!("{node} has not checked the backup: {error:#}")),
        }
    }
    let way_back = plan(node_api, (state, &after), command, found.as_ref()).await?;
    let mut response = preview?;
    if let Some(way_back) = way_back {
        let lines = way_back.describe();
        let informing = lines.iter().filter(|line| !line.warns).map(|line| line.text.clone());
        response.meaning.get_or_insert_default().informing_notes.extend(informing);
        response.notes.splice(..0, lines.into_iter().map(|line| line.text).chain(unchecked));
        response.way_back =
            Some(serde_json::to_string(&way_back).map_err(|error| ApiError::from_error(&error.into()))?);
    }
    Ok(response)
}

/// The node that has the slot's data, or else the one on which the slot would start.
fn find_restoring_node(after: &State, slot: &SlotId, preview: Option<&PlanResponse>) -> Option<NodeId> {
    let seed = after.find_chosen_seed(&slot.service).unwrap_or(slot).to_string();
    let start = preview.and_then(|plan| plan.slots.iter().find(|change| change.slot == seed));
    after.find_restoring_node(slot).cloned().or_else(|| start?.to.parse().ok())
}

fn refuse_restore(after: &State, slot: &SlotId, why: &str) -> ApiError {
    let slot = after.find_backup_slot(slot);
    let mut known = after.find_backups(&slot).into_iter().flat_map(|record| &record.backups);
    let is_unknown = match after.find_wanted_backup(&slot) {
        Some(WantedBackup::Id(id)) => known.all(|backup| backup.id != id),
        Some(WantedBackup::Latest) | None => false,
    };
    ApiError::restore_refused(&slot.to_string(), why, is_unknown)
}
