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
    if state.level < FeatureLevel::V0_12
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
    if let Ok(earlier) = state.spec_for_rollback(&service, to) {
        state
            .check_certificates_stay(&earlier)
            .map_err(|why| crate::write::rejection_error(&why, state.revision))?;
    }
    if state.level >= FeatureLevel::V0_4 {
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_model::event_kinds::DeployCause;
    use quorate_model::ids::Revision;
    use quorate_model::spec::{SpecDefaults, parse_service};
    use quorate_model::units::WallMs;
    use quorate_state::{ServiceRecord, VersionRecord};

    use super::*;

    #[test]
    fn a_rollback_does_not_part_a_running_front_from_its_certificates() {
        let front = "name: front\nspec: {command: [a], ports: {https: 443}}\nhealth: {tcp: {port: https}, certificate_port: https}";
        let versions =
            [(2, "state: {dir: data}"), (1, "labels: {paired_with: issuer}")].map(|(number, keys)| {
                let spec = parse_service(&format!("{front}\n{keys}"), &SpecDefaults::default()).unwrap();
                VersionRecord {
                    version: Version(number),
                    spec: Arc::new(spec),
                    at: WallMs(0),
                    by: "ann".to_owned(),
                    cause: DeployCause::Deploy,
                }
            });
        let request = RollBackServiceRequest { service: "front".to_owned(), to: None, options: None };
        let is_allowed = [false, true].map(|stopped| {
            let record = ServiceRecord {
                spec: versions[0].spec.clone(),
                version: Version(2),
                exclusive: true,
                exclusive_since: Revision(0),
                stopped,
                deleting: false,
                versions: versions.to_vec(),
                changed: Revision(0),
            };
            let mut state = State { level: FeatureLevel::NEWEST, ..State::default() };
            state.services.insert(record.spec.name.clone(), record);
            rollback_command(&state, &request).is_ok()
        });
        assert_eq!(is_allowed, [false, true]);
    }
}
