//! `rollback --with-data`: asks as a restore does, and follows the data and then the release that starts on them.

use std::time::{Duration, Instant};

use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::ids::SlotId;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::planned_change::Change;
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{
    DataRollbackStage, ListReleasesResponse, PlanChangesRequest, PlannedChange, RollBackServiceRequest,
    ViewSelection, ViewTable,
};
use serde_json::Value;

use super::fetch::{fetch_releases, is_passing};
use crate::client::{ApiClient, write_call};
use crate::progress_line::ProgressLine;
use crate::report::{WriteReport, report_write};
use crate::state_confirm::confirm;
use crate::state_restore::await_download;
use crate::state_steps::report_mismatches;
use crate::wait::{WaitArgs, WaitGoal, timeout_error, wait_for_goal};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What the plan has chosen. The request names it, so that nothing else is done than what was confirmed.
struct ShownRollback {
    slot: SlotId,
    release: u64,
    backup: BackupId,
}

impl ShownRollback {
    fn read(way_back: &str) -> Option<Self> {
        let plan: Value = serde_json::from_str(way_back).ok()?;
        let data = plan["data"].as_array()?.iter().find(|data| data["backup"].is_string())?;
        Some(Self {
            slot: data["owner"].as_str()?.parse().ok()?,
            release: plan["runs"][0]["release"].as_u64()?,
            backup: data["backup"].as_str()?.parse().ok()?,
        })
    }
}

pub(crate) async fn roll_back_with_data(
    client: &mut ApiClient,
    mut request: RollBackServiceRequest,
    confirmed: Option<&str>,
    wait: &WaitArgs,
) -> Result<(), ApiError> {
    let changes = vec![PlannedChange { change: Some(Change::RollBack(request.clone())) }];
    let plan = write_call!(client, ServiceServiceClient::plan_changes, PlanChangesRequest { changes })?;
    // An earlier node ignores the flag, and would roll back only the code.
    let ShownRollback { slot, release, backup } =
        plan.way_back.as_deref().and_then(ShownRollback::read).ok_or_else(|| {
            ApiError::new(
                ErrorCode::Rejected,
                "this node cannot roll data back; nothing was changed",
                "upgrade the cluster",
            )
        })?;
    let instance = slot.to_string();
    confirm(&instance, confirmed, &plan.notes, "The project is stopped once the backup is ready.")?;
    (request.to, request.backup) = (Some(release), backup.to_string());
    let answer = client.submit(Change::RollBack(request)).await?;
    let revision = answer.revision;
    let project = slot.service.stack_name();
    let what = format!("rolling {project} back to release {release} and the backup {backup}");
    let selection = ViewSelection {
        services: vec![slot.service.to_string()],
        with_stacks: true,
        ..ViewSelection::of_tables(&[ViewTable::Services, ViewTable::Data])
    };
    let wanted = (instance.as_str(), WantedBackup::Id(backup));
    report_write(client, WriteReport::of_project(&what, project, &answer), answer, None).await?;
    await_download(client, wait, &selection, wanted, revision).await?;
    if !wait.wait {
        return Ok(());
    }
    if let Err(error) = wait_for_release_on_data(client, wait, project, revision).await {
        // A restore that has failed after the stop has recorded why.
        if error.code != ErrorCode::Unknown {
            await_download(client, wait, &selection, wanted, revision).await?;
        }
        return Err(error);
    }
    report_mismatches(client, selection).await
}

/// Waits until the release that the request of this revision has brought along is healthy.
pub(crate) async fn wait_for_release_on_data(
    client: &mut ApiClient,
    wait: &WaitArgs,
    project: &str,
    revision: u64,
) -> Result<(), ApiError> {
    let list = await_exchange(client, wait, project, revision).await?.ok_or_else(|| {
        ApiError::failed(
            format!("{project} keeps its release, because it has not got the chosen data"),
            format!("see `quorate state {project}`"),
        )
    })?;
    if list.services.is_empty() {
        ProgressLine::new(client.output)
            .print_lasting(&format!("the choice holds for the next start of {project}"));
        return Ok(());
    }
    // A follower takes any rollback after its revision for a failure.
    wait_for_goal(client, wait, WaitGoal::Services(list.services), list.revision).await
}

/// Returns the releases once code and data have changed, or if the project is stopped. Returns `None` if the rollback of
/// this revision was dropped.
async fn await_exchange(
    client: &mut ApiClient,
    wait: &WaitArgs,
    project: &str,
    revision: u64,
) -> Result<Option<ListReleasesResponse>, ApiError> {
    let until = Instant::now() + Duration::from_millis(wait.timeout.0);
    let stage = format!("stopping {project}, and exchanging its data");
    let mut line = ProgressLine::new(client.output);
    loop {
        match fetch_releases(client, project).await {
            Ok(list) if list.revision >= revision => {
                let own = list.data_rollback.as_ref().filter(|rollback| rollback.revision == revision);
                match own.map(|rollback| rollback.stage()) {
                    Some(DataRollbackStage::Done) => return Ok(Some(list)),
                    Some(DataRollbackStage::Dropped) | None => return Ok(None),
                    Some(_) if list.services.is_empty() => return Ok(Some(list)),
                    Some(DataRollbackStage::Pending | DataRollbackStage::Unspecified) => {}
                }
            }
            Err(error) if !is_passing(&error) => return Err(error),
            Ok(_) | Err(_) => {}
        }
        if Instant::now() >= until {
            return Err(timeout_error(wait, &stage));
        }
        line.show(&stage, &stage);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
