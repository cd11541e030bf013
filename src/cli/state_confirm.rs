//! The confirmation of a decision about data, and what it covers.

use std::io::{IsTerminal, Write};

use quorate_model::ids::{ServiceName, SlotId};
use quorate_model::text::clean_line;
use quorate_proto::error::ApiError;
use quorate_proto::planned_change::Change;
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{ChooseDataRequest, PlanChangesRequest, PlannedChange};
use quorate_view::{ClusterView, DataView};
use serde_json::Value;

use crate::client::{ApiClient, write_call};

pub(super) const ERASURE_WARNING: &str = "If both versions do not fit, it is stopped, its data are backed up and ERASED, and it is down \
    for the download. Excluded paths in its state folder or volumes are erased too.";

/// The lines of the dry run, which an operator reads before confirming. `None` if the node's release has no such plan.
///
/// If the plan has found the backup that `latest` means, the request then names it, so that no newer one takes its place.
pub(super) async fn fetch_question(
    client: &mut ApiClient,
    request: &mut ChooseDataRequest,
    data: &DataView,
) -> Result<Option<Vec<String>>, ApiError> {
    let change = PlannedChange { change: Some(Change::ChooseData(request.clone())) };
    let plan = match write_call!(
        client,
        ServiceServiceClient::plan_changes,
        PlanChangesRequest { changes: vec![change] }
    ) {
        Ok(plan) => plan,
        // A script learns first of all that it lacks --confirm.
        Err(_) if !std::io::stdin().is_terminal() => return Ok(None),
        Err(error) => return Err(error),
    };
    let Some(way_back) = plan.way_back.as_deref().and_then(|text| serde_json::from_str::<Value>(text).ok())
    else {
        return Ok(None);
    };
    let shown = way_back["data"].as_array().into_iter().flatten().find_map(|data| data["backup"].as_str());
    let is_listed = |id: &&str| data.list_backups().iter().any(|backup| backup.id.to_string() == *id);
    if let Some(id) = shown.filter(is_listed).filter(|_| request.backup == "latest" && request.until_ms == 0)
    {
        id.clone_into(&mut request.backup);
    }
    Ok(Some(plan.notes))
}

/// The volumes that a restore means if it names and confirms one instance in a stack, as scripts of release 0.11 do.
/// Such a script must not replace the data of the other services. Empty for any other command.
pub(super) fn list_confirmed_volumes(
    view: &ClusterView,
    data: &DataView,
    subject: Option<&str>,
    given: Option<&str>,
) -> Vec<String> {
    let Some(slot) = given.and_then(|name| name.parse::<SlotId>().ok()) else { return Vec::new() };
    let is_subject = subject == given || subject == Some(slot.service.as_str());
    let is_sole =
        slot.ordinal == 0 && view.services.get(&slot.service).is_some_and(|it| it.spec.replicas <= 1);
    if !is_subject || !is_sole {
        return Vec::new();
    }
    let kept =
        data.volumes.iter().filter(|it| it.find_keeper() == Some(&slot.service) && !it.used_by.is_empty());
    kept.map(|volume| volume.name.clone()).collect()
}

/// Requires the operator to type the instance's name, because the instance will start without its latest writes.
pub(super) fn confirm(
    slot: &str,
    given: Option<&str>,
    lines: &[String],
    warning: &str,
) -> Result<(), ApiError> {
    let lines = Vec::from_iter(lines.iter().map(|line| clean_line(line)));
    let instance = ServiceName::find_stack_in(slot).unwrap_or(slot);
    let is_named = |name: &str| name == slot || ServiceName::find_stack_in(name).unwrap_or(name) == instance;
    let refuse = |why: String| {
        let remedy = format!("to confirm it without being asked, add --confirm {instance}");
        Err(ApiError::usage(format!("{why}; nothing was changed"), remedy))
    };
    match given {
        Some(name) if is_named(name) => return Ok(()),
        Some(name) => return refuse(format!("--confirm names {name}, but the instance is {instance}")),
        None if !std::io::stdin().is_terminal() => {
            return refuse(format!("confirmation is required, because {}", lines.join("; ")));
        }
        None => {}
    }
    let mut stderr = std::io::stderr().lock();
    let mut typed = String::new();
    let prompted = write!(stderr, "{}\n{warning} Type {instance} to confirm: ", lines.join("\n"));
    match prompted.and_then(|()| stderr.flush()).and_then(|()| std::io::stdin().read_line(&mut typed)) {
        Ok(_) if is_named(typed.trim()) => Ok(()),
        _ => refuse(format!("not confirmed: you did not type {instance}")),
    }
}

/// An instance without a deadline may still run on its silent node, so the choice alone starts nothing.
pub(super) fn describe_missing_proof(view: &ClusterView, slot: &str) -> Option<String> {
    let mut kept = view.instances.values().filter(|row| row.slot == slot && row.outlives_lease);
    let node =
        kept.find(|row| row.state == quorate_view::InstanceState::RunningUnconfirmed)?.node.as_ref()?;
    Some(format!(
        ", once its old instance is proven stopped: fence {node}, or if you know that it is dead, run \
         `quorate attest {node} --dead --reason WHY`"
    ))
}
