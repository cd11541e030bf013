//! Decides the role of each service, and the restart policy that goes with it. Compose has no roles, and by default
//! restarts nothing.
//!
//! A deployed service keeps its role until the file says otherwise, so that the edit of another service does not turn a
//! migration into a server.

use quorate_model::spec::{RestartWhen, ServiceRole, ServiceSpec};

use super::extension_keys::EXTENSION;
use super::project::ComposeProject;
use super::service::ComposeService;
use super::start_order::StartCondition;

/// What a service's own keys and its dependants say about it.
struct RoleSigns<'a> {
    awaited: &'a [StartCondition],
    /// True if it has ports, a host name, a health check or `start-first`.
    has_server_keys: bool,
    /// True if a service with ports has the same `restart`, which then does not tell servers from steps.
    is_restart_of_servers: bool,
    deployed: Option<&'a ServiceSpec>,
}

impl RoleSigns<'_> {
    fn is_awaited(&self, condition: StartCondition) -> bool {
        self.awaited.contains(&condition)
    }

    fn find_deployed_role(&self) -> Option<ServiceRole> {
        self.deployed.filter(|spec| !spec.lacks_recorded_role()).map(ServiceSpec::role)
    }
}

pub(super) fn assign_roles(project: &ComposeProject<'_>, services: &mut [ComposeService]) {
    let dependencies = Vec::from_iter(services.iter().flat_map(|service| service.dependencies.clone()));
    let publishers = services.iter().filter(|service| service.draft.has("spec.ports"));
    let restarts_of_servers = Vec::from_iter(publishers.filter_map(|service| service.restart));
    for service in services {
        let awaited = dependencies.iter().filter(|it| it.service == service.name).map(|it| it.condition);
        let signs = RoleSigns {
            awaited: &Vec::from_iter(awaited),
            has_server_keys: service.draft.has("spec.ports")
                || service.draft.has("health.exec")
                || project.extension.find_own(&service.name, "host").is_some()
                || service.update.as_ref().is_some_and(|config| config.start_first.is_some()),
            is_restart_of_servers: service.restart.is_some_and(|own| restarts_of_servers.contains(&own)),
            deployed: project.find_deployed(&service.name),
        };
        assign_role(project, service, &signs);
    }
}

fn assign_role(project: &ComposeProject<'_>, service: &mut ComposeService, signs: &RoleSigns<'_>) {
    let context = project.context;
    let field = project.extension.find_own(&service.name, "role");
    let stated = field.and_then(|field| field.parse_choice(&ServiceRole::STATED));
    if let Some(field) = field.filter(|_| stated == Some(ServiceRole::Step))
        && service.restart == Some(RestartWhen::Always)
    {
        context.refuse(
            field,
            "a step ends, but restart would start it again",
            "write restart: \"no\" or on-failure",
        );
    }
    let role = match stated {
        _ if service.is_job => ServiceRole::Job,
        Some(role) => role,
        None => choose_role(project, service, signs),
    };
    let restart = choose_restart(project, service, role, signs);
    if role == ServiceRole::Step && service.draft.has("health.exec") {
        context.note(
            service.draft.origin(),
            "its healthcheck is dropped, because a step is ready when it has ended",
        );
        service.draft.remove("health");
        service.draft.set_text("health.on_failure", "withdraw");
    }
    (service.role, service.restart) = (role, Some(restart));
    service.draft.set_text("restart", restart.name());
    if role == ServiceRole::Job || restart == RestartWhen::Always || service.draft.has("health.exec") {
        return;
    }
    if stated.is_some() || context.options.has_roles() {
        service.draft.set_text("role", role.name());
    } else {
        // Without the key, this cluster would wait for the service's end.
        service.role = ServiceRole::Step;
    }
}

fn choose_role(project: &ComposeProject<'_>, service: &ComposeService, signs: &RoleSigns<'_>) -> ServiceRole {
    let context = project.context;
    let at = service.draft.origin();
    let deployed = signs.find_deployed_role();
    let by_file = match service.restart {
        Some(RestartWhen::Always) => return ServiceRole::Server,
        _ if signs.is_awaited(StartCondition::Completed) => ServiceRole::Step,
        _ if signs.is_awaited(StartCondition::Healthy) => ServiceRole::Server,
        Some(RestartWhen::Never) if !signs.has_server_keys && !signs.is_restart_of_servers => {
            ServiceRole::Step
        }
        Some(RestartWhen::Never | RestartWhen::OnFailure) | None => ServiceRole::Server,
    };
    let is_demanded = signs.awaited.iter().any(|condition| *condition != StartCondition::Started);
    let has_new_restart =
        service.restart.zip(signs.deployed).is_some_and(|(own, spec)| own != spec.restart.when);
    let kept = deployed.filter(|role| {
        let is_restated = has_new_restart && service.restart == Some(RestartWhen::Never);
        *role != ServiceRole::Job && !is_demanded && !is_restated
    });
    let role = kept.unwrap_or(by_file);
    let other = if role == ServiceRole::Step { ServiceRole::Server } else { ServiceRole::Step };
    let state = |role: ServiceRole| format!("write {EXTENSION}: {{role: {role}}}");
    if !context.options.has_roles() {
        return role;
    }
    if deployed == Some(other) {
        context.warn_about_data(
            at,
            format!("it was a {other}, and becomes a {role}; if that is wrong, {}", state(other)),
            None,
        );
    } else if role != by_file {
        context.note(at, format!("it stays a {role}, as it is deployed; to change that, {}", state(other)));
    } else if role == ServiceRole::Step && !is_demanded {
        let message = "it is a step, so a release waits for its end; if it keeps running,";
        context.note(at, format!("{message} {}", state(other)));
    } else if role == ServiceRole::Server && !is_demanded && !signs.has_server_keys {
        let message = "it is a server, so a release may interrupt it; if it does its work and ends,";
        context.note(at, format!("{message} {}", state(other)));
    }
    role
}

/// A policy that the file does not give stays as it is deployed, because another one would replace the container.
fn choose_restart(
    project: &ComposeProject<'_>,
    service: &ComposeService,
    role: ServiceRole,
    signs: &RoleSigns<'_>,
) -> RestartWhen {
    let note = |message: &str| project.context.note(service.draft.origin(), message);
    let deployed = signs.deployed.filter(|spec| spec.job.is_none()).map(|spec| spec.restart.when);
    let is_relied_on = signs.has_server_keys || !signs.awaited.is_empty();
    let is_unchecked = !service.draft.has("health.exec");
    match (role, service.restart) {
        (ServiceRole::Job, _) => RestartWhen::Never,
        (ServiceRole::Step, given) => {
            given.or(deployed.filter(|when| *when != RestartWhen::Always)).unwrap_or(RestartWhen::Never)
        }
        (ServiceRole::Server, Some(RestartWhen::Always)) => RestartWhen::Always,
        (ServiceRole::Server, Some(_)) if is_unchecked && signs.is_awaited(StartCondition::Healthy) => {
            note("it gets restart: always, because another service waits for it to be healthy");
            RestartWhen::Always
        }
        (ServiceRole::Server, Some(RestartWhen::OnFailure))
            if is_unchecked && is_relied_on && signs.is_restart_of_servers =>
        {
            note("it is a server that others rely on, so it gets restart: always");
            RestartWhen::Always
        }
        (ServiceRole::Server, Some(given)) => given,
        (ServiceRole::Server, None) => match deployed {
            Some(when @ RestartWhen::Always) => when,
            Some(when @ RestartWhen::OnFailure) if !signs.has_server_keys => when,
            _ if is_relied_on => RestartWhen::Always,
            // It may be a one-time setup, which must not run again and again.
            _ => RestartWhen::OnFailure,
        },
    }
}
