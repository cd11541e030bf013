//! Turns the services that have a schedule under `x-quorate` into jobs.

use quorate_model::document::{YamlValue, yaml_text};

use super::extension_keys::{JOB_KEYS, TIMEOUT_KEY};
use super::project::ComposeProject;
use super::service::ComposeService;
use crate::draft::{ServiceDraft, yaml_plain};

/// Comes last, so that a job has the network, the volumes and the node of its project.
pub(super) fn write_jobs(project: &ComposeProject<'_>, services: &mut [ComposeService]) {
    let extension = &project.extension;
    for ComposeService { name, draft, .. } in services.iter_mut().filter(|service| service.is_job) {
        write_needs(project, draft);
        for key in ["name", "role", "after", "restart", "health", "update"] {
            draft.remove(key);
        }
        draft.set_text("job", &project.qualify(name));
        // The image's check is meant for its server.
        draft.set("spec.no_healthcheck", yaml_plain(true), draft.origin());
        for key in JOB_KEYS {
            if let Some(field) =
                extension.find_own(name, key).or(extension.top.get(key).filter(|_| key != TIMEOUT_KEY))
            {
                draft.set(key, field.to_yaml_value(), field);
            }
        }
    }
}

/// For a job, `after` is a trigger. With `needs`, a run that is due after a failover waits for its database.
fn write_needs(project: &ComposeProject<'_>, draft: &mut ServiceDraft) {
    let awaited = draft.list_texts("after");
    if let Some(owner) = draft.find_value("spec.volumes_in").cloned() {
        let names = awaited.into_iter().map(|(name, _)| yaml_text(name)).chain([owner]);
        draft.set("needs", YamlValue::List(names.collect()), draft.origin());
    } else {
        for (_, at) in awaited {
            project.context.note(at, "dropped: only in a project with volumes does a job wait for a service");
        }
    }
}
