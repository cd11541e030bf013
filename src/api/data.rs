//! Parses and validates an operator's decision about the data of an instance.

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::stack_volumes::RestoreScope;
use quorate_model::units::WallMs;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{ChooseDataRequest, DeployServiceRequest, SwitchOverServiceRequest};
use quorate_state::State;
use quorate_state::command::{Command, DataChange, DatabaseChange, ExistingData};
use quorate_view::{ClusterView, PrimaryPhase};

use crate::lookup::find_slot_or_stack;

const USE_COPY: &str = ChooseDataRequest::USE_COPY;
const RESTORE: &str = ChooseDataRequest::RESTORE;
const START_EMPTY: &str = ChooseDataRequest::START_EMPTY;
const KEEP_CURRENT: &str = ChooseDataRequest::KEEP_CURRENT;
const BACK_UP: &str = ChooseDataRequest::BACK_UP;
const ERASE_VOLUME: &str = ChooseDataRequest::ERASE_VOLUME;
const ACCEPT_STEPS: &str = ChooseDataRequest::ACCEPT_STEPS;
const USE_DATABASE: &str = ChooseDataRequest::USE_DATABASE;
/// The values of a request's `action`.
pub(super) const ACTIONS: [&str; 8] =
    [USE_COPY, START_EMPTY, KEEP_CURRENT, RESTORE, BACK_UP, ERASE_VOLUME, ACCEPT_STEPS, USE_DATABASE];

pub(super) fn data_command(state: &State, request: &ChooseDataRequest) -> Result<Command, ApiError> {
    let ChooseDataRequest {
        slot,
        action,
        node,
        generation,
        backup,
        if_latest,
        volumes,
        allow_empty,
        until_ms,
        erase_first,
        with_release,
        options: _,
    } = request;
    let is_for_all = [RESTORE, BACK_UP, KEEP_CURRENT, ACCEPT_STEPS].contains(&action.as_str());
    let database = slot.parse::<ServiceName>().ok().filter(|name| is_for_all && state.is_database(name));
    let found = database.map_or_else(|| find_slot_or_stack(state, slot), |name| Ok(name.first_slot()));
    let stack = found.as_ref().ok().and_then(|slot| state.find_stack_spec(&slot.service));
    let scope = RestoreScope {
        volumes: volumes
            .iter()
            .map(|name| stack.map_or(name.as_str(), |it| it.find_folder(name)).to_owned())
            .collect(),
        allows_empty: *allow_empty,
        until: (*until_ms > 0).then_some(WallMs(*until_ms)),
    };
    let takes_scope = stack.is_some() && [RESTORE, ERASE_VOLUME].contains(&action.as_str());
    let usage_error = |message: String, remedy: &str| Err(ApiError::usage(message, remedy));
    let change = match action.as_str() {
        _ if found.is_ok() && !takes_scope && scope != RestoreScope::default() => {
            return usage_error(
                "only the restore of a stack takes volumes, a time or allow_empty".to_owned(),
                "remove them",
            );
        }
        _ if *erase_first && action != RESTORE => {
            return usage_error("only a restore takes erase_first".to_owned(), "remove it");
        }
        BACK_UP => DataChange::RequestBackup,
        ACCEPT_STEPS => DataChange::AcceptSteps,
        USE_DATABASE => match generation.parse() {
            Ok(version) => DataChange::ChangeDatabase(DatabaseChange::Use(version)),
            Err(why) => return usage_error(why, "take the version from the list of replaced databases"),
        },
        ERASE_VOLUME => match Vec::from_iter(&scope.volumes)[..] {
            [name] => DataChange::EraseVolume(name.clone()),
            _ => {
                return usage_error(format!("{action} takes one volume"), "take it from the list of volumes");
            }
        },
        USE_COPY | START_EMPTY | KEEP_CURRENT if !backup.is_empty() => {
            return usage_error(format!("{action} takes no backup"), "remove it, or ask for restore");
        }
        USE_COPY if node.is_empty() || generation.is_empty() => {
            return usage_error(
                format!("{USE_COPY} needs a node and a generation"),
                "take both from the list of copies",
            );
        }
        USE_COPY => DataChange::UseCopy { node: node.parse()?, generation: generation.parse()? },
        START_EMPTY | KEEP_CURRENT | RESTORE if !node.is_empty() || !generation.is_empty() => {
            return usage_error(
                format!("{action} takes no node and no generation"),
                "remove them, or ask for use_copy",
            );
        }
        RESTORE => match backup.parse() {
            Ok(wanted) if *erase_first => DataChange::RestoreErasing { wanted, if_latest: *if_latest, scope },
            Ok(wanted) if stack.is_some() => {
                DataChange::RestoreStack { wanted, if_latest: *if_latest, scope }
            }
            Ok(wanted) => build_restore(state, &found.clone()?, wanted, *if_latest),
            Err(why) => return usage_error(why, "take the id from the list of backups"),
        },
        START_EMPTY => DataChange::StartEmpty,
        KEEP_CURRENT => DataChange::KeepCurrent,
        _ => {
            return usage_error(
                format!("{action:?} is no action"),
                "use use_copy, restore, empty, keep, back_up, erase_volume, accept_steps or use_database",
            );
        }
    };
    let found = found?;
    // A caller from the time when each service had its own data must not replace those of all.
    let named = slot.split('/').next().unwrap_or(slot);
    if stack.is_some()
        && action != BACK_UP
        && ![found.service.as_str(), found.service.stack_name()].contains(&named)
    {
        return usage_error(
            format!("the data of {named} belong to its whole stack"),
            &format!("name {found}"),
        );
    }
    if *with_release {
        let order = state.plan_data_with_release(&found, change);
        let order = order.map_err(|why| crate::write::rejection_error(&why, state.revision))?;
        return Ok(Command::RollBackWithData(Box::new(order)));
    }
    Ok(Command::ChangeData(found, change))
}

/// An instance that has its data is not stopped before its node has found the backup.
fn build_restore(state: &State, slot: &SlotId, wanted: WantedBackup, if_latest: bool) -> DataChange {
    if state.is_database(&slot.service) && state.level >= FeatureLevel::V0_13 {
        return DataChange::RequestRestore { wanted, if_latest };
    }
    let is_undecided = state.data.get(slot).is_some_and(|data| data.choice.is_none());
    let has_repository = state.backup_policy(slot).is_some();
    if state.level >= FeatureLevel::V0_12 && has_repository && is_undecided && state.has_data_in_place(slot) {
        DataChange::RequestRestore { wanted, if_latest }
    } else if if_latest && !state.has_data_in_place(slot) {
        DataChange::Restore(WantedBackup::Latest)
    } else {
        DataChange::Restore(wanted)
    }
}

pub(super) fn parse_existing_data(request: &DeployServiceRequest) -> Result<Option<ExistingData>, ApiError> {
    if request.data_instances.is_empty() {
        return Ok(None);
    }
    let mut slots = Vec::new();
    for text in &request.data_instances {
        slots.push(text.parse::<SlotId>()?);
    }
    Ok(Some(ExistingData { node: request.data_node.parse()?, slots }))
}

/// Checks against the view that the chosen copy exists, because State does not know which folders the nodes have. A
/// mistyped copy would stop the instance, which would then wait for data that do not exist.
pub(super) fn check_copy_exists(view: &ClusterView, command: &Command) -> Result<(), ApiError> {
    let Some((slot, DataChange::UseCopy { node, generation })) = command.find_data_change() else {
        return Ok(());
    };
    let Some(data) = view.data.get(&slot.to_string()) else { return Ok(()) };
    let name = format!("{node}@{generation}");
    if let Some(copy) = data.copies.iter().find(|copy| copy.name() == name && !copy.missing) {
        if data.would_wait_in_vain(copy) {
            return Err(ApiError::new(
                ErrorCode::Rejected,
                format!("{slot} keeps its current data, because the copy on {node} cannot be reached"),
                "choose that copy again once its node is back",
            ));
        }
        return Ok(());
    }
    Err(ApiError::not_found(
        format!("{node} reports no copy of the data of {slot} with generation {generation}"),
        format!("see `quorate state {slot}`"),
    ))
}

/// Refuses a switchover for which no replica is ready, so that a caller who does not wait learns of it too.
pub(super) fn check_successor(
    view: &ClusterView,
    request: &SwitchOverServiceRequest,
) -> Result<(), ApiError> {
    let name: ServiceName = request.service.parse()?;
    let primary = view.services.get(&name).and_then(|service| service.primary.as_ref());
    let is_planned = |phase| phase == PrimaryPhase::Serving && !request.accept_loss;
    let Some(primary) = primary.filter(|it| is_planned(it.phase)) else { return Ok(()) };
    let replicas =
        primary.members.iter().filter(|member| Some(&member.instance) != primary.instance.as_ref());
    let named: Vec<_> = replicas
        .filter(|member| {
            request.to.is_empty() || member.node.as_ref().is_some_and(|node| node.as_str() == request.to)
        })
        .collect();
    if named.is_empty() || named.iter().any(|member| member.ready) {
        return Ok(());
    }
    let reasons: Vec<String> = named.iter().map(|member| member.describe()).collect();
    Err(ApiError::new(
        ErrorCode::Rejected,
        format!("{name} is not switched over: {}", reasons.join(", ")),
        "try again once the replica follows the primary",
    ))
}
