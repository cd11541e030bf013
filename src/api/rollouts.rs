//! Builds the commands for rollbacks and for controlling rollouts.

use std::borrow::Cow;

use quorate_model::ids::{GroupName, ServiceName, Version};
use quorate_model::level::FeatureLevel;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{FieldChange, RollBackServiceRequest, SteerRolloutRequest};
use quorate_state::command::{Command, DataRollbackOrder, RolloutAction};
use quorate_state::{ProjectRollback, RollbackKind, RollbackValues, State};

use super::field_changes;

/// Builds a rollback. While the cluster may have older nodes, this is a plain deploy of the earlier spec.
pub(super) fn rollback_command(state: &State, request: &RollBackServiceRequest) -> Result<Command, ApiError> {
    let service = crate::lookup::find_service_or_stack(state, &request.service)?;
    let to = request.to.map(Version);
    if request.with_data {
        return build_data_rollback(state, &service, request);
    }
    if !request.backup.is_empty() {
        return Err(ApiError::usage(
            "only a rollback with data takes a backup",
            "remove it, or add with_data",
        ));
    }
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
    // Before that level, every rollback brings the earlier values.
    if request.with_values && state.level >= FeatureLevel::V0_14 {
        return Ok(Command::RollBackWithValues { service, to });
    }
    if state.level >= FeatureLevel::V0_4 {
        return Ok(Command::RollBack { service, to });
    }
    let spec = state
        .spec_for_rollback(&service, to)
        .map_err(|why| crate::write::rejection_error(&why, state.revision))?;
    Ok(Command::Deploy { spec })
}

fn build_data_rollback(
    state: &State,
    name: &ServiceName,
    request: &RollBackServiceRequest,
) -> Result<Command, ApiError> {
    let project = state.find_project(name).ok_or_else(|| {
        if !state.services.contains_key(name) {
            return ApiError::not_found(format!("there is no project {name}"), "");
        }
        let whole = state.project_of(name).and_then(|project| state.name_project(project));
        let remedy = whole.map_or_else(
            || format!("roll it back, and restore its data as `quorate state {name}` describes"),
            |whole| format!("name {whole}"),
        );
        ApiError::usage(format!("only a whole project goes back with its data, and {name} is none"), remedy)
    })?;
    let shown = (!request.backup.is_empty()).then(|| request.backup.parse()).transpose();
    let shown = shown.map_err(|why: String| ApiError::usage(why, "take the id from the plan"))?;
    let order = state
        .plan_data_rollback(&project, request.to, shown)
        .map_err(|why| crate::write::rejection_error(&why, state.revision))?;
    Ok(Command::RollBackWithData(Box::new(DataRollbackOrder { with_values: request.with_values, ..order })))
}

/// The command that changes the same code as this one, and no data.
pub(super) fn without_data(command: &Command) -> Cow<'_, Command> {
    match command {
        Command::RollBackWithData(order) => Cow::Owned(order.to_plain_rollback()),
        other => Cow::Borrowed(other),
    }
}

pub(super) fn steering_command(request: &SteerRolloutRequest) -> Result<Command, ApiError> {
    let unknown = || {
        ApiError::usage(format!("{:?} is no action", request.action), "use pause, resume, promote or undo")
    };
    let action =
        RolloutAction::ALL.into_iter().find(|action| action.name() == request.action).ok_or_else(unknown)?;
    Ok(Command::SteerRollout { service: request.service.parse()?, action })
}

pub(super) fn choose_values(command: &Command) -> RollbackValues {
    match command {
        Command::RollBackWithValues { .. } => RollbackValues::Earlier,
        _ => RollbackValues::Today,
    }
}

/// Returns `None` unless the command rolls a project back.
pub(super) fn plan_project_rollback(
    state: &State,
    command: &Command,
    values: RollbackValues,
) -> Option<(GroupName, ProjectRollback)> {
    let (project, to) = match command {
        Command::RollBack { service, to } | Command::RollBackWithValues { service, to } => {
            (state.find_project(service)?, to.map(|number| number.0))
        }
        Command::SteerRollout { service, action: RolloutAction::Undo } => {
            (state.find_undone_project(service)?.clone(), None)
        }
        _ => return None,
    };
    let rollback = state.plan_project_rollback_with(&project, to, values).ok()?;
    Some((project, rollback))
}

/// Lists the changes that a command makes to the specs of its service or project.
pub(super) fn list_spec_changes(state: &State, command: &Command) -> Vec<FieldChange> {
    let command = &*without_data(command);
    if let Some((_, rollback)) = plan_project_rollback(state, command, choose_values(command)) {
        let changed =
            rollback.members.values().flat_map(|member| field_changes::list_changes(state, &member.spec));
        // Each service that comes or goes has a line of its own.
        let changed = changed.filter(|change| change.path != "stack.services");
        let removed = rollback.removed.iter().filter_map(|name| state.services.get(name));
        return changed.chain(removed.map(|service| field_changes::removed_service(&service.spec))).collect();
    }
    let list_for = |name: &ServiceName, to: Option<Version>| {
        state
            .spec_for_asked_rollback(name, to, choose_values(command))
            .map(|spec| field_changes::list_changes(state, &spec))
            .unwrap_or_default()
    };
    match command {
        Command::Deploy { spec } => field_changes::list_changes(state, spec),
        // Without releases, a stack takes back only the services that its last deploy replaced.
        Command::RollBack { service, .. } | Command::RollBackWithValues { service, .. }
            if state.find_stack_spec(service).is_some() =>
        {
            let is_member = |name: &ServiceName| {
                state.services.get(name).is_some_and(|it| !it.deleting && !state.has_left_stack(&it.spec))
            };
            let replaced = state.stacks.get(service).into_iter().flat_map(|stack| &stack.replaced);
            let members = replaced.filter(|(name, _)| name != service && is_member(name));
            members.flat_map(|(name, version)| list_for(name, Some(*version))).collect()
        }
        Command::RollBack { service, to } | Command::RollBackWithValues { service, to } => {
            list_for(service, *to)
        }
        _ => Vec::new(),
    }
}

/// Says what the plan of a way back does not: what is given up, and why the rollback of a project changes less than usual.
pub(super) fn note_on_rollback(state: &State, command: &Command) -> Option<String> {
    let (project, rollback) = plan_project_rollback(state, command, choose_values(command))?;
    let (current, _) = state.current_release(&project)?;
    let outcome = match rollback.kind {
        RollbackKind::GiveUp(number) => {
            Some(format!("{project} gives up release {number}, and returns to release {current}"))
        }
        RollbackKind::Restore(number) if rollback.members.is_empty() && rollback.removed.is_empty() => {
            let differs = |earlier: &u64| {
                let plan = state.plan_project_rollback(&project, Some(*earlier));
                plan.is_ok_and(|plan| !plan.members.is_empty() || !plan.removed.is_empty())
            };
            let other = state
                .releases_of(&project)
                .map(|(earlier, _)| earlier)
                .filter(|it| *it < number)
                .find(differs);
            let advice =
                other.map(|other| format!("; to return to the code before it, roll back with --to {other}"));
            Some(format!("{project} runs the code of release {number} already{}", advice.unwrap_or_default()))
        }
        RollbackKind::Restore(_) => None,
        RollbackKind::AlreadyBack(number) => Some(format!(
            "release {number} was taken back already, so {project} stays at release {current}; to go further back, name a release with --to"
        )),
    };
    let staying = rollback
        .still_required
        .iter()
        .map(|(name, dependant)| format!("{name} is not deleted, because {dependant} requires it"));
    Some(Vec::from_iter(outcome.into_iter().chain(staying)).join("; ")).filter(|note| !note.is_empty())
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
        let request = RollBackServiceRequest { service: "front".to_owned(), ..Default::default() };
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
