//! Reads `depends_on` and `restart`, and writes the order in which the services start.

use std::collections::BTreeSet;

use quorate_model::document::yaml_text;
use quorate_model::spec::{RestartWhen, ServiceRole};

use super::keys::{ComposeKeys, read_items, read_pairs, read_text};
use super::load::MAX_SERVICES;
use super::project::ComposeProject;
use super::roles::assign_roles;
use super::service::ComposeService;
use crate::context::{ImportContext, SourceKey};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StartCondition {
    Started,
    Healthy,
    Completed,
}

const CONDITIONS: [(&str, StartCondition); 3] = [
    ("service_started", StartCondition::Started),
    ("service_healthy", StartCondition::Healthy),
    ("service_completed_successfully", StartCondition::Completed),
];

#[derive(Clone)]
pub(super) struct Dependency {
    pub service: String,
    /// The further name that `links` gives to that service.
    pub alias: Option<String>,
    pub origin: SourceKey,
    pub condition: StartCondition,
    is_required: bool,
}

pub(super) fn read_dependencies<'a>(
    context: &'a ImportContext<'a>,
    keys: &mut ComposeKeys<'a>,
) -> Vec<Dependency> {
    let mut dependencies = Vec::new();
    for (service, field) in read_pairs(keys.take("depends_on"), MAX_SERVICES) {
        let mut keys = ComposeKeys::new(context, Some(field.clone()));
        if keys.take_bool("restart") == Some(true) {
            context.note(
                &field,
                "restart is dropped: in a service file, needs restarts one service with another",
            );
        }
        let condition = keys.take("condition").and_then(|field| field.parse_choice(&CONDITIONS));
        dependencies.push(Dependency {
            service: service.to_owned(),
            alias: None,
            origin: (&field).into(),
            condition: condition.unwrap_or(StartCondition::Started),
            is_required: keys.take_bool("required").unwrap_or(true),
        });
    }
    for link in read_items(keys.take("links")) {
        let Some(text) = read_text(&link) else { continue };
        let (service, alias) = text.split_once(':').unwrap_or((&text, &text));
        dependencies.push(Dependency {
            service: service.to_owned(),
            alias: Some(alias.to_owned()),
            origin: (&link).into(),
            condition: StartCondition::Started,
            is_required: true,
        });
    }
    dependencies
}

pub(super) fn read_restart<'a>(
    context: &ImportContext<'_>,
    keys: &mut ComposeKeys<'a>,
    deploy: &mut ComposeKeys<'a>,
) -> Option<RestartWhen> {
    let (text, field) =
        deploy.take_section("restart_policy").take_word("condition").or(keys.take_word("restart"))?;
    match text.as_str() {
        "always" | "unless-stopped" | "any" => Some(RestartWhen::Always),
        "no" | "none" => Some(RestartWhen::Never),
        "on-failure" => Some(RestartWhen::OnFailure),
        _ if text.starts_with("on-failure:") => {
            context.note(
                &field,
                "the number is dropped: restarts continue without a limit, with a growing delay",
            );
            Some(RestartWhen::OnFailure)
        }
        _ => field.report_error(
            format!("{text:?} is not a restart policy"),
            "write always, unless-stopped, on-failure or no",
        ),
    }
}

/// Sorts the services by their dependencies, which is also the order of a rollout, and writes `after` and the roles.
pub(super) fn order_services(
    project: &ComposeProject<'_>,
    mut services: Vec<ComposeService>,
) -> Option<Vec<ComposeService>> {
    let context = project.context;
    remove_missing_dependencies(context, &mut services);
    assign_roles(project, &mut services);
    let mut ordered: Vec<ComposeService> = Vec::new();
    let mut started = BTreeSet::new();
    while !services.is_empty() {
        let is_ready =
            |service: &ComposeService| service.dependencies.iter().all(|it| started.contains(&it.service));
        let Some(next) = services.iter().position(is_ready) else {
            let names = Vec::from_iter(services.iter().map(|service| service.name.as_str())).join(", ");
            let message = format!("depends_on has a cycle, so these services could never start: {names}");
            return context.fail(services[0].draft.origin(), message, "remove a dependency");
        };
        let mut service = services.remove(next);
        write_after(project, &mut service, &ordered);
        started.insert(service.name.clone());
        ordered.push(service);
    }
    Some(ordered)
}

fn remove_missing_dependencies(context: &ImportContext<'_>, services: &mut [ComposeService]) {
    let names = BTreeSet::from_iter(services.iter().map(|service| service.name.clone()));
    for service in services {
        for missing in service.dependencies.extract_if(.., |it| !names.contains(&it.service)) {
            if missing.is_required {
                let message = format!("there is no active service {}", missing.service);
                context.refuse(missing.origin, message, "correct the name, or use --profile");
            } else {
                context.note_about(
                    missing.origin,
                    "dropped for optional services that are not active",
                    &missing.service,
                );
            }
        }
    }
}

fn write_after(project: &ComposeProject<'_>, service: &mut ComposeService, earlier: &[ComposeService]) {
    let context = project.context;
    for Dependency { service: name, origin, condition, .. } in &service.dependencies {
        let Some(other) = earlier.iter().find(|other| other.name == *name) else { continue };
        match (*condition == StartCondition::Completed, other.role == ServiceRole::Step) {
            _ if other.is_job => {
                let message = format!("{name} runs on a schedule, so nothing can wait for it");
                context.refuse(origin, message, "remove the dependency");
            }
            // A job gets its new version only after the steps of a release.
            (true, true) if service.is_job => {}
            _ if other.replicas == Some(0) => {
                context.note_about(origin, "dropped for the services without replicas", name);
            }
            (true, false) => {
                let remedy = format!(
                    "make {name} a step with restart: \"no\" and no other role, or wait for another condition"
                );
                context.refuse(origin, format!("{name} is a server, which never completes"), remedy);
            }
            (false, true) if *condition == StartCondition::Healthy => {
                let remedy = "wait for service_completed_successfully";
                context.refuse(
                    origin,
                    format!("{name} is a step, which ends instead of becoming healthy"),
                    remedy,
                );
            }
            (false, true) if service.is_job => {}
            (false, true) if !other.draft.has("role") => {
                let message = "dropped for services that may be servers or tasks; give them restart: always, or wait for service_completed_successfully";
                context.note_about(origin, message, name);
            }
            (true, true) | (false, _) => {
                if *condition == StartCondition::Started && other.role == ServiceRole::Step {
                    context.note_about(
                        origin,
                        "unlike in Compose, this waits until these steps have completed",
                        name,
                    );
                } else if *condition == StartCondition::Started && other.draft.has("health.exec") {
                    context.note_about(
                        origin,
                        "unlike in Compose, this waits until these services are healthy",
                        name,
                    );
                }
                service.draft.push_once("after", yaml_text(project.qualify(name)), origin);
                service.earlier.extend(other.earlier.iter().chain([name]).cloned());
            }
        }
    }
}
