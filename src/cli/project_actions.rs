//! `restart`, `hold` and `unhold` of a whole project, which make the same change to each of its services.

use quorate_model::named::Names;
use quorate_model::spec::ServiceRole;
use quorate_proto::error::ApiError;
use quorate_proto::planned_change::Change;
use quorate_view::ServiceView;

use crate::batch::{ServiceBatch, fetch_services};
use crate::client::ApiClient;
use crate::stacks::{NameScope, find_scope};

/// What a change applies to.
pub(super) enum ActionScope {
    /// What the change itself names, with a note if that could be mistaken for a project.
    AsNamed(Option<String>),
    Project {
        batch: ServiceBatch,
        /// The services that `--wait` waits for.
        running: Vec<String>,
    },
}

pub(super) async fn find_action_scope(
    client: &mut ApiClient,
    change: &Change,
) -> Result<ActionScope, ApiError> {
    let (command, name) = match change {
        Change::Restart(request) => ("restart", &request.service),
        Change::Hold(request) => ("hold", &request.service),
        Change::Unhold(request) => ("unhold", &request.service),
        _ => return Ok(ActionScope::AsNamed(None)),
    };
    let project = match find_scope(client, name).await? {
        NameScope::Project(project) => project,
        NameScope::Single(note) => return Ok(ActionScope::AsNamed(note)),
    };
    let view = fetch_services(client, false).await?;
    let is_restart = matches!(change, Change::Restart(_));
    let mut names = Vec::new();
    let mut running = Vec::new();
    let mut notes = Vec::new();
    for spec in view.list_project(&project) {
        let member = &spec.name;
        let Some(service) = view.services.get(member) else {
            if matches!(change, Change::Hold(_)) && !spec.is_one_off() {
                notes.push(format!(
                    "{member} is a job and keeps its schedule; `quorate job pause {member}` pauses it"
                ));
            }
            continue;
        };
        if service.deleting || (is_restart && spec.stack.is_some()) {
            continue;
        }
        let is_awaited = view.services.values().any(|other| other.spec.relations().after.contains(member));
        match explain_idleness(service, is_awaited) {
            Some(why) if is_restart => {
                notes.push(format!("{member} {why}, so it is not restarted"));
                continue;
            }
            Some(_) => {}
            None => running.push(member.to_string()),
        }
        names.push(member.to_string());
    }
    if names.is_empty() {
        let message = format!("the project {project} has no service to {command}");
        return Err(ApiError::rejected(message, notes.join("; ")));
    }
    let changes = names.iter().map(|member| redirect_change(change.clone(), member)).collect();
    Ok(ActionScope::Project { batch: ServiceBatch { command, names, changes, notes }, running })
}

/// Says why a service is not meant to be running.
fn explain_idleness(service: &ServiceView, is_awaited: bool) -> Option<&'static str> {
    if service.spec.role_in_project(is_awaited) == ServiceRole::Step {
        Some("is a step that runs to its end")
    } else if service.spec.allows_either_role() && service.replicas.running == 0 && !service.stopped {
        Some("has ended")
    } else if service.stopped || service.replicas.wanted == 0 {
        Some("is stopped")
    } else {
        None
    }
}

fn redirect_change(mut change: Change, service: &str) -> Change {
    match &mut change {
        Change::Restart(request) | Change::Unhold(request) => service.clone_into(&mut request.service),
        Change::Hold(request) => service.clone_into(&mut request.service),
        _ => {}
    }
    change
}
