//! Turns a [`Change`] into a command, and proposes it. A write and its dry run both pass through [`parse_change`], so
//! they cannot differ.

use quorate_model::ids::{NodeId, OperationId, ServiceName};
use quorate_model::named::Names;
use quorate_model::units::Millis;
use quorate_proto::error::ApiError;
use quorate_proto::planned_change::Change;
use quorate_proto::{DrainNodeRequest, PlanChangesRequest, RollBackServiceRequest, WriteResponse};
use quorate_state::command::{
    CloneAction, CloneResult, Command, DEFAULT_IN_FLIGHT, HoldChange, PrimaryChange, RebalanceStep,
};
use quorate_state::primaries::SwitchRequest;
use quorate_state::{State, limits};
use quorate_view::find_finished_drain;
use tonic::Response;

use crate::clones::find_named_clone;
use crate::database_checks::list_database_notes;
use crate::lookup::find_slot;
use crate::ports::NodeApi;
use crate::release_orders::find_release_number;
use crate::write::WriteResult;
use crate::{data, deploy, read, rollouts, settings, what_if, write};

/// The maximum length of a reason in the audit trail.
const MAX_REASON_BYTES: usize = 1_024;

/// Proposes a change and waits for its answer. Most changes need only [`parse_change`]; the others are checked first, or
/// add to the answer.
pub(super) async fn submit_change(node_api: &dyn NodeApi, mut change: Change) -> WriteResult {
    match &mut change {
        Change::Start(request) => {
            let options = request.options.take().unwrap_or_default();
            let service = request.service.parse().map_err(ApiError::from)?;
            return Ok(Response::new(deploy::start_service(node_api, &service, options).await?));
        }
        Change::RollBack(request) => {
            let mut response = roll_back(node_api, request).await?;
            response.get_mut().notes.extend(node_api.applied_state().note_left_out(&request.service, &[]));
            return Ok(response);
        }
        Change::Group(request) => {
            let state = node_api.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
            let command = settings::group_command(&state, request)?;
            let options = write::bind_to_state(request.options.take(), &state);
            return write::submit_for_response(node_api, Some(options), command).await;
        }
        Change::Drain(request) => {
            if let Some(unchanged) = answer_repeated_drain(node_api, request).await {
                return Ok(Response::new(unchanged));
            }
        }
        // A dry run needs no reason, so it is checked only here.
        Change::Attest(request) => {
            request.node.parse::<NodeId>().map_err(ApiError::from)?;
            request.reason = check_reason(std::mem::take(&mut request.reason), "an attestation")?;
        }
        Change::SwitchOver(request) => {
            data::check_successor(&read::load_view(node_api, true).await?.0, request)?;
        }
        _ => {}
    }
    let command = parse_change(&node_api.applied_state(), &change)?;
    if let Change::ChooseData(_) = change {
        data::check_copy_exists(&read::load_view(node_api, true).await?.0, &command)?;
    }
    let mut notes = match &command {
        Command::Scale { service, replicas } => node_api.applied_state().notes_on_scaling(service, *replicas),
        _ => crate::way_back::describe_write(node_api, &node_api.applied_state(), &command).await?,
    };
    notes.extend(list_database_notes(&node_api.applied_state(), std::slice::from_ref(&command)));
    let mut response = write::submit_for_response(node_api, change.options_mut().take(), command).await?;
    response.get_mut().notes.extend(notes);
    Ok(response)
}

async fn roll_back(node_api: &dyn NodeApi, request: &mut RollBackServiceRequest) -> WriteResult {
    let state = node_api.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
    let command = rollouts::rollback_command(&state, request)?;
    let mut changes = rollouts::list_spec_changes(&state, &command);
    let mut notes = crate::way_back::describe_write(node_api, &state, &command).await?;
    notes.extend(rollouts::note_on_rollback(&state, &command));
    notes.extend(crate::rollback_notes::note_on_values(node_api, &state, &command).await);
    notes.extend(list_database_notes(&state, std::slice::from_ref(&command)));
    let options = write::bind_to_state(request.options.take(), &state);
    let answer = write::submit_command(node_api, Some(options), command).await?;
    // A repeated answer was not decided on this State, so the computed changes do not apply to it.
    changes.retain(|_| answer.revision > state.revision);
    notes.retain(|_| answer.revision > state.revision);
    let release = answer.result.as_ref().ok().and_then(find_release_number).unwrap_or(0);
    Ok(Response::new(WriteResponse { changes, notes, release, ..write::answer_to_proto(&answer) }))
}

/// Answers the drain of a node that is drained already. The answer names the earlier operation, so that a script can
/// still wait for it. A request with a condition or a mistake is left to State, which checks those.
async fn answer_repeated_drain(node_api: &dyn NodeApi, request: &DrainNodeRequest) -> Option<WriteResponse> {
    let has_condition =
        request.options.as_ref().is_some_and(|it| it.expected_revision > 0 || !it.expected_plan.is_empty());
    if has_condition || request.max_in_flight > limits::DRAIN_IN_FLIGHT {
        return None;
    }
    let node: NodeId = request.node.parse().ok()?;
    // The local State is checked first, so that a first drain needs no extra quorum round.
    find_finished_drain(&node_api.applied_state(), &node)?;
    let state = node_api.read_linearizable(read::READ_TIMEOUT).await.ok()?;
    let operation = find_finished_drain(&state, &node)?.0;
    Some(WriteResponse { revision: state.revision.0, changed: false, operation, ..WriteResponse::default() })
}

/// Validates and trims a mandatory reason.
pub(super) fn check_reason(text: String, what: &str) -> Result<String, ApiError> {
    let text = text.trim().to_owned();
    if text.is_empty() {
        return Err(ApiError::usage(
            format!("{what} needs a reason"),
            "say why: it is kept in the audit trail",
        ));
    }
    if text.len() > MAX_REASON_BYTES {
        return Err(ApiError::usage(
            format!("the reason has {} bytes", text.len()),
            format!("use at most {MAX_REASON_BYTES}"),
        ));
    }
    Ok(text)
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
            let slot = crate::lookup::find_slot_or_stack(state, &it.slot)?;
            let to = (!it.to.is_empty()).then(|| it.to.parse()).transpose()?;
            state
                .build_migration(slot, to)
                .map_err(|refusal| write::rejection_error(&refusal, state.revision))?
        }
        Change::ChooseData(it) => data::data_command(state, it)?,
        Change::Restart(it) if it.service.contains('/') => {
            let slot = find_slot(state, &it.service)?;
            Command::ChangePrimary(slot.service, PrimaryChange::RestartMember(slot.ordinal))
        }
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
        Change::SteerDatabase(it) => crate::database_checks::steering_command(it)?,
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
        Change::Delete(it) | Change::Purge(it) if let Some(clone) = find_named_clone(state, &it.service) => {
            Command::SteerClone(clone, CloneAction::Delete)
        }
        Change::Prove(it) => {
            let project = ServiceName::find_stack_in(&it.service).unwrap_or(&it.service);
            Command::RecordCloneResult(project.parse()?, CloneResult::RequestProof)
        }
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
