//! Resolves the names in a request against State.

use quorate_formats::peer_errors::ask_for_one_instance;
use quorate_model::ids::{ServiceName, SlotId};
use quorate_proto::error::ApiError;
use quorate_state::State;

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
    Ok(state
        .replica_slots(service)
        .next()
        .unwrap_or_else(|| SlotId { service: service.spec.name.clone(), ordinal: 0 }))
}

/// Like [`find_slot`], but a stack and each of its services stand for the owner of its volumes.
pub(super) fn find_slot_or_stack(state: &State, text: &str) -> Result<SlotId, ApiError> {
    let name = if text.contains('/') { text.parse::<SlotId>()?.service } else { text.parse()? };
    state.find_stack_owner(&name).map_or_else(|| find_slot(state, text), |owner| Ok(owner.first_slot()))
}

/// The service of this name, or else the owner of the stack of this name.
pub(super) fn find_service_or_stack(state: &State, text: &str) -> Result<ServiceName, ApiError> {
    let name = text.parse()?;
    Ok(if state.services.contains_key(&name) { name } else { state.find_stack_owner(&name).unwrap_or(name) })
}

/// Like [`find_slot`], but the name of a service with a primary stands for that primary.
pub(super) fn find_slot_or_primary(state: &State, text: &str) -> Result<SlotId, ApiError> {
    let Some(record) = text.parse::<ServiceName>().ok().and_then(|name| state.primaries.get(&name)) else {
        return find_slot(state, text);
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
