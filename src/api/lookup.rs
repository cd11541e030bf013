//! Resolves the names in a request against State.

use quorate_formats::peer_errors::ask_for_one_instance;
use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::named::Names;
use quorate_proto::error::ApiError;
use quorate_state::State;
use quorate_state::incident::{ALERT_KINDS, ALL_ALERTS};

pub(super) fn not_found_error(what: &str, name: &str) -> ApiError {
    ApiError::not_found(format!("no {what} {name:?}"), "")
}

/// Resolves `SERVICE/ORDINAL`, or `SERVICE` alone if it has at most one instance.
pub(super) fn find_slot(state: &State, text: &str) -> Result<SlotId, ApiError> {
    if text.contains('/') {
        return Ok(text.parse::<SlotId>()?);
    }
    let service =
        state.services.get(&text.parse::<ServiceName>()?).ok_or_else(|| not_found_error("service", text))?;
    if state.count_replicas(service) > 1 {
        return Err(ApiError::usage(
            format!("service {text} has {} instances", state.count_replicas(service)),
            ask_for_one_instance(text),
        ));
    }
    Ok(state.replica_slots(service).next().unwrap_or_else(|| state.first_replica(service)))
}

/// The service whose access log a client asks this instance for, if it names one.
pub(super) fn find_access_log(
    state: &State,
    front: &SlotId,
    text: &str,
) -> Result<Option<ServiceName>, ApiError> {
    if text.is_empty() {
        return Ok(None);
    }
    if !state.services.get(&front.service).is_some_and(|service| service.spec.serves_visitors()) {
        let message = format!("{front} is no HTTPS front, so it has no access log");
        return Err(ApiError::usage(message, "name an instance of the front, such as front/0"));
    }
    let name: ServiceName = text.parse()?;
    state.services.get(&name).ok_or_else(|| not_found_error("service", text))?;
    Ok(Some(name))
}

/// Like [`find_slot`], but an empty slot 0 stands for the only instance, which overlapping rollouts may leave in slot 1.
fn find_instance(state: &State, text: &str) -> Result<SlotId, ApiError> {
    let slot = find_slot(state, text)?;
    let is_empty = state.slots.get(&slot).is_none_or(|record| record.claims.is_empty());
    let service = state.services.get(&slot.service).filter(|_| slot.ordinal == 0 && is_empty);
    Ok(service.map_or(slot, |service| state.first_replica(service)))
}

/// Like [`find_instance`], but a stack and each of its services stand for the owner of its volumes.
pub(super) fn find_slot_or_stack(state: &State, text: &str) -> Result<SlotId, ApiError> {
    let name = if text.contains('/') { text.parse::<SlotId>()?.service } else { text.parse()? };
    state.find_stack_owner(&name).map_or_else(|| find_instance(state, text), |owner| Ok(owner.first_slot()))
}

/// The service of this name, or else the owner of the stack of this name.
pub(super) fn find_service_or_stack(state: &State, text: &str) -> Result<ServiceName, ApiError> {
    let owner = state.resolve_project(text).and_then(|project| state.find_project_owner(&project));
    Ok(owner.cloned().map_or_else(|| text.parse(), Ok)?)
}

/// Turns the name of a project into the key that silences all of it. Nodes and kinds of alerts keep their names.
pub(super) fn find_silence_key(state: &State, text: &str) -> Result<String, ApiError> {
    let is_taken = ALERT_KINDS.contains(&text)
        || [ALL_ALERTS, "job", "parent", "token"].contains(&text)
        || text.parse::<NodeId>().is_ok_and(|node| state.nodes.contains_key(&node));
    let Some(project) = state.resolve_project(text).filter(|_| !is_taken) else { return Ok(text.to_owned()) };
    if state.level < FeatureLevel::V0_13 && state.find_project_owner(&project).is_none() {
        return Err(ApiError::not_found(
            format!(
                "{text} is a project without volumes, which has no alert key until the upgrade is finished"
            ),
            "silence each of its services, or run `quorate version --finish-upgrade`",
        ));
    }
    Ok(project.silence_key().unwrap_or_else(|| text.to_owned()))
}

/// Like [`find_instance`], but the name of a service with a primary stands for that primary.
pub(super) fn find_slot_or_primary(state: &State, text: &str) -> Result<SlotId, ApiError> {
    let Some(record) = text.parse::<ServiceName>().ok().and_then(|name| state.primaries.get(&name)) else {
        return find_instance(state, text);
    };
    record.serving().map(|primary| primary.slot.clone()).ok_or_else(|| {
        let remedy = format!("see `quorate why {text}`, or name a member, such as {text}/0");
        ApiError::rejected(format!("{text} has no primary now"), remedy)
    })
}

pub(super) fn find_job(state: &State, text: &str) -> Result<ServiceName, ApiError> {
    let name = text.parse().ok().filter(|name| state.jobs.contains_key(name));
    name.ok_or_else(|| ApiError::not_found(format!("no job {text:.70?}"), "see `quorate jobs`"))
}
