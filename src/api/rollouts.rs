//! Requests about versions and rollouts.

use quorate_core::command::{Command, RolloutAction};
use quorate_core::ids::Version;
use quorate_core::level::FeatureLevel;
use quorate_core::state::State;

use super::deploy;
use super::error::{ApiError, ErrorCode};
use super::proto::{FieldChange, RollBackServiceRequest, SteerRolloutRequest};

/// While older nodes may be members, the earlier spec is simply deployed.
pub(super) fn rollback_command(state: &State, request: &RollBackServiceRequest) -> Result<Command, ApiError> {
    let (service, to) = (request.service.parse()?, request.to.map(Version));
    if state.level >= FeatureLevel(6) {
        return Ok(Command::RollBack { service, to });
    }
    let spec = state
        .spec_for_rollback(&service, to)
        .map_err(|why| ApiError::from_rejection(&why, state.revision))?;
    Ok(Command::Deploy { spec })
}

pub(super) fn steering_command(request: &SteerRolloutRequest) -> Result<Command, ApiError> {
    let unknown = || {
        ApiError::new(
            ErrorCode::Usage,
            format!("{:?} is no action", request.action),
            "use pause, resume, promote or undo",
        )
    };
    let action =
        RolloutAction::ALL.into_iter().find(|action| action.name() == request.action).ok_or_else(unknown)?;
    Ok(Command::SteerRollout { service: request.service.parse()?, action })
}

/// What a command changes in the spec of its service.
pub(super) fn list_spec_changes(state: &State, command: &Command) -> Vec<FieldChange> {
    let spec = match command {
        Command::Deploy { spec } => Some(spec.clone()),
        Command::RollBack { service, to } => state.spec_for_rollback(service, *to).ok(),
        _ => None,
    };
    spec.map(|spec| deploy::list_changes(state, &spec)).unwrap_or_default()
}
