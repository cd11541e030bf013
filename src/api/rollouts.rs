//! Builds the commands for rollbacks and for controlling rollouts.

use quorate_model::ids::Version;
use quorate_model::level::FeatureLevel;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{FieldChange, RollBackServiceRequest, SteerRolloutRequest};
use quorate_state::State;
use quorate_state::command::{Command, RolloutAction};

use super::deploy;

/// Builds a rollback. While the cluster may have older nodes, this is a plain deploy of the earlier spec.
pub(super) fn rollback_command(state: &State, request: &RollBackServiceRequest) -> Result<Command, ApiError> {
    let service = crate::lookup::find_service_or_stack(state, &request.service)?;
    let to = request.to.map(Version);
    // Until the upgrade is finished, `apply` would also roll back the protection of data.
    if state.level < FeatureLevel::PATIENCE
        && let Ok(earlier) = state.spec_for_rollback(&service, to)
        && let Some(record) = state.services.get(&service)
        && record.spec.protect_data_of((*earlier).clone()) != *earlier
    {
        return Err(ApiError::new(
            ErrorCode::Rejected,
            format!("this rollback would also change how the data of {service} are protected"),
            "finish the upgrade of the cluster first, or deploy the earlier file with today's section state",
        ));
    }
    if state.level >= FeatureLevel::ROLLOUTS {
        return Ok(Command::RollBack { service, to });
    }
    let spec = state
        .spec_for_rollback(&service, to)
        .map_err(|why| crate::write::rejection_error(&why, state.revision))?;
    Ok(Command::Deploy { spec })
}

pub(super) fn steering_command(request: &SteerRolloutRequest) -> Result<Command, ApiError> {
    let unknown = || {
        ApiError::usage(format!("{:?} is no action", request.action), "use pause, resume, promote or undo")
    };
    let action =
        RolloutAction::ALL.into_iter().find(|action| action.name() == request.action).ok_or_else(unknown)?;
    Ok(Command::SteerRollout { service: request.service.parse()?, action })
}

/// Lists the changes that a command makes to its service's spec.
pub(super) fn list_spec_changes(state: &State, command: &Command) -> Vec<FieldChange> {
    let spec = match command {
        Command::Deploy { spec } => Some(spec.clone()),
        Command::RollBack { service, to } => state.spec_for_rollback(service, *to).ok(),
        _ => None,
    };
    spec.map(|spec| deploy::list_changes(state, &spec)).unwrap_or_default()
}
