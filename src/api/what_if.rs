//! Reads the requests that only ask: for an outlook, and for the plan of changes that are not made. Holds a write to the
//! plan that was shown for it.

use std::str::FromStr;

use quorate_core::command::Command;
use quorate_core::ids::{ClientId, OperationId};
use quorate_core::state::State;
use quorate_core::units::Millis;
use quorate_core::view::OutlookQuery;

use super::error::{ApiError, ErrorCode};
use super::proto::planned_change::Change;
use super::proto::{GetOutlookRequest, PlanChangesRequest, PlanResponse, PlannedChange, WriteOptions};
use super::{deploy, read, rollouts, services, settings};
use crate::ports::NodeApi;

const MAX_ITEMS: usize = 256;

pub(super) fn check_length<'a, T>(items: &'a [T], what: &str) -> Result<&'a [T], ApiError> {
    if items.len() > MAX_ITEMS {
        let message = format!("{} {what} are too many for one request", items.len());
        return Err(ApiError::new(
            ErrorCode::Usage,
            message,
            format!("ask for at most {MAX_ITEMS} at a time"),
        ));
    }
    Ok(items)
}

fn parse_names<T: FromStr<Err: Into<ApiError>>>(names: &[String], what: &str) -> Result<Vec<T>, ApiError> {
    check_length(names, what)?.iter().map(|name| name.parse().map_err(Into::into)).collect()
}

pub(super) fn parse_query(request: &GetOutlookRequest) -> Result<OutlookQuery, ApiError> {
    Ok(OutlookQuery {
        nodes: parse_names(&request.nodes, "nodes")?,
        services: parse_names(&request.services, "services")?,
        slots: parse_names(&request.slots, "slots")?,
    })
}

pub(super) fn parse_changes(state: &State, request: &PlanChangesRequest) -> Result<Vec<Command>, ApiError> {
    check_length(&request.changes, "changes")?.iter().map(|change| parse_change(state, change)).collect()
}

fn parse_change(state: &State, planned: &PlannedChange) -> Result<Command, ApiError> {
    let empty = || ApiError::new(ErrorCode::Usage, "a change is empty, or of a later release", "");
    Ok(match planned.change.as_ref().ok_or_else(empty)? {
        Change::Drain(it) => super::nodes::drain_command(&it.node, it.max_in_flight)?,
        Change::Migrate(it) => {
            let to = (!it.to.is_empty()).then(|| it.to.parse()).transpose()?;
            Command::Migrate { slot: services::find_slot(state, &it.slot)?, to, parent: None }
        }
        Change::ChooseData(it) => super::data::data_command(state, it)?,
        Change::Restart(it) => Command::Restart { service: it.service.parse()? },
        Change::Scale(it) => Command::Scale { service: it.service.parse()?, replicas: it.replicas },
        Change::Stop(it) => Command::StopService { service: it.service.parse()? },
        Change::Start(it) => Command::Deploy { spec: deploy::spec_to_start(state, &it.service.parse()?)? },
        Change::Delete(it) => Command::DeleteService { service: it.service.parse()? },
        Change::Purge(it) => Command::PurgeService { service: it.service.parse()? },
        Change::RollBack(it) => rollouts::rollback_command(state, it)?,
        Change::Steer(it) => rollouts::steering_command(it)?,
        Change::Cancel(it) => Command::CancelOperation { operation: OperationId(it.operation) },
        Change::Cordon(it) => Command::Cordon { node: it.node.parse()?, on: it.on },
        Change::Uncordon(it) => Command::Uncordon { node: it.node.parse()? },
        Change::Leave(it) => Command::Leave { node: it.node.parse()? },
        Change::Attest(it) => Command::AttestDead { node: it.node.parse()?, reason: it.reason.clone() },
        Change::Settings(it) => settings::settings_command(it)?,
        Change::Group(it) => settings::group_command(state, it)?,
    })
}

/// Refuses a write whose consequences are no longer those that its caller saw. A repeated one gets its first answer.
pub(super) async fn check_expected_plan(
    port: &dyn NodeApi,
    options: &WriteOptions,
    commands: Vec<Command>,
) -> Result<(), ApiError> {
    let state = port.read_linearizable(read::READ_TIMEOUT).await?;
    let answer = options
        .request
        .as_ref()
        .and_then(|id| state.clients.get(&ClientId(id.client.clone()))?.answers.get(id.sequence));
    if answer.is_some() {
        return Ok(());
    }
    let preview = port.preview_commands(commands, false).await?;
    match &preview.rejected {
        Some(rejection) => Err(ApiError::from_rejection(rejection, preview.revision)),
        None if preview.digest.eq_ignore_ascii_case(options.expected_plan.trim()) => Ok(()),
        None => Err(ApiError::new(
            ErrorCode::StaleRevision,
            "its consequences are not those of the plan any more; nothing was changed",
            "look at the plan again",
        )),
    }
}

impl PlanResponse {
    /// When all of it is done at the latest, as a sentence.
    pub fn describe_worst_case(&self) -> Option<String> {
        let copying =
            if self.slots.iter().any(|slot| slot.copies_state) { ", and the time to copy state" } else { "" };
        let unit = if self.worst_case_ms? > 120_000 { 60_000 } else { 1_000 };
        Some(format!(
            "if nothing fails, it takes at most {}{copying}",
            Millis(self.worst_case_ms?.next_multiple_of(unit))
        ))
    }
}
