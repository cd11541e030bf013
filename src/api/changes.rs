//! Turns a [`Change`] into a command. A write and its dry run both pass through [`parse_change`], so they cannot differ.

use quorate_model::ids::OperationId;
use quorate_model::units::Millis;
use quorate_proto::PlanChangesRequest;
use quorate_proto::error::ApiError;
use quorate_proto::planned_change::Change;
use quorate_state::State;
use quorate_state::command::{Command, DEFAULT_IN_FLIGHT, HoldChange, PrimaryChange, RebalanceStep};
use quorate_state::primaries::SwitchRequest;

use crate::lookup::find_slot;
use crate::ports::NodeApi;
use crate::write::WriteResult;
use crate::{deploy, rollouts, settings, what_if, write};

/// Proposes a change and waits for its answer.
pub(super) async fn submit_change(node_api: &dyn NodeApi, mut change: Change) -> WriteResult {
    let command = parse_change(&node_api.applied_state(), &change)?;
    write::submit_for_response(node_api, change.options_mut().take(), command).await
}

pub(super) fn parse_changes(state: &State, request: &PlanChangesRequest) -> Result<Vec<Command>, ApiError> {
    let empty = || ApiError::usage("a change is empty, or of a later release", "");
    let changes = what_if::check_length(&request.changes, "changes")?.iter();
    changes.map(|planned| parse_change(state, planned.change.as_ref().ok_or_else(empty)?)).collect()
}

pub(super) fn parse_change(state: &State, change: &Change) -> Result<Command, ApiError> {
    Ok(match change {
        Change::Drain(it) => {
            let max_in_flight = if it.max_in_flight == 0 { DEFAULT_IN_FLIGHT } else { it.max_in_flight };
            Command::Drain { node: it.node.parse()?, max_in_flight }
        }
        Change::Migrate(it) => {
            let slot = find_slot(state, &it.slot)?;
            let to = (!it.to.is_empty()).then(|| it.to.parse()).transpose()?;
            Command::Migrate { slot, to, parent: None }
        }
        Change::ChooseData(it) => super::data::data_command(state, it)?,
        Change::Restart(it) => Command::Restart { service: it.service.parse()? },
        Change::Scale(it) => Command::Scale { service: it.service.parse()?, replicas: it.replicas },
        Change::SwitchOver(it) => {
            let to = (!it.to.is_empty()).then(|| it.to.parse()).transpose()?;
            let request = SwitchRequest { to, accepts_loss: it.accept_loss };
            Command::ChangePrimary(it.service.parse()?, PrimaryChange::Request(request))
        }
        Change::Hold(it) => {
            let change = HoldChange::Begin { span: Millis(it.for_ms), reason: format!("{:.250}", it.reason) };
            Command::ChangeHold(it.service.parse()?, change)
        }
        Change::Unhold(it) => Command::ChangeHold(it.service.parse()?, HoldChange::Release),
        Change::Rebalance(it) if it.cancel && !it.services.is_empty() => {
            return Err(ApiError::usage("cancel ends the rebalancing of all services", "leave out services"));
        }
        Change::Rebalance(it) if it.cancel => Command::Rebalance(RebalanceStep::Cancel),
        Change::Rebalance(it) => {
            let names = what_if::check_length(&it.services, "services")?.iter().map(|name| name.parse());
            Command::Rebalance(RebalanceStep::Begin(names.collect::<Result<_, _>>()?))
        }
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
