//! Translates `database` and `before_release` under `x-quorate`.

use quorate_model::database::DatabaseKind;
use quorate_model::document::yaml_text;
use quorate_model::spec::ServiceSpec;

use super::database_key::{DatabaseKey, OwnedDatabase, find_database_of};
use super::extension_keys::{BEFORE_RELEASE_KEY, DATABASE_KEY, is_false, list_scalars};
use super::project::ComposeProject;
use super::service::ComposeService;
use crate::draft::ServiceDraft;

impl ComposeProject<'_> {
    /// True if a key has to be written on the owner of a stack.
    pub(super) fn needs_stack_for_database(&self) -> bool {
        let before_release = self.extension.top.get(BEFORE_RELEASE_KEY);
        matches!(self.database, Some(DatabaseKey::Owned(_)))
            || before_release.is_some_and(|field| list_scalars(&field.to_yaml_value()) != ["nothing"])
    }

    /// True if the project has the database of the file already.
    pub(super) fn has_deployed_database(&self, owned: &OwnedDatabase<'_>) -> bool {
        find_database_of(self.context, &self.name).is_some_and(|deployed| {
            deployed.server.as_str() == owned.server && deployed.name.as_str() == owned.name
        })
    }
}

pub(super) fn write_database_keys(
    project: &ComposeProject<'_>,
    services: &mut [ComposeService],
    mut owner: Option<&mut ServiceDraft>,
) {
    let context = project.context;
    let top = &project.extension.top;
    for field in [DATABASE_KEY, BEFORE_RELEASE_KEY].iter().filter_map(|key| top.get(key)) {
        if !context.options.has_project_databases() && !is_false(field) {
            let remedy = "finish the upgrade of all nodes, and deploy again";
            return context.refuse(field, "not every node of the cluster knows this key yet", remedy);
        }
        if owner.is_none() && project.needs_stack_for_database() {
            let message = "a project with only global services has no stack, which this key needs";
            return context.refuse(field, message, "add a service that is not global");
        }
    }
    if let Some((owner, field)) = owner.as_mut().zip(top.get(BEFORE_RELEASE_KEY)) {
        owner.set(BEFORE_RELEASE_KEY, field.to_yaml_value(), field);
    }
    let Some(key) = &project.database else { return };
    let server = key.locate(context).map(|(server, _)| server);
    let (used, field) = match key {
        DatabaseKey::Owned(owned) => {
            check_server(project, services, owned);
            if let Some(owner) = owner {
                write_owned_database(project, owned, owner);
            }
            (&project.name, &owned.field)
        }
        DatabaseKey::Borrowed(lender, field) => {
            if server.is_none() && context.options.level.is_some() {
                let remedy = format!(
                    "first deploy {lender} with database: {{server: SERVER, shared_with: [{}]}}",
                    project.name
                );
                context.refuse(field, format!("no project {lender} with a database is deployed"), remedy);
            }
            (lender, field)
        }
    };
    for service in services {
        service.draft.set("uses_database", yaml_text(used), field);
        // For a job, `after` is a trigger.
        if let Some(server) = server.as_ref().filter(|_| !service.is_job) {
            service.draft.push_once("after", yaml_text(server), field);
        }
    }
}

fn write_owned_database(project: &ComposeProject<'_>, owned: &OwnedDatabase<'_>, owner: &mut ServiceDraft) {
    for (key, field) in &owned.keys {
        if !owned.is_copy || ["server", "extensions"].contains(key) {
            owner.set(&format!("project_database.{key}"), field.to_yaml_value(), field);
        } else {
            let message =
                format!("dropped, because a copy of a project gets its own database, {}", project.name);
            project.context.note(field, message);
        }
    }
}

fn check_server(project: &ComposeProject<'_>, services: &[ComposeService], owned: &OwnedDatabase<'_>) {
    let options = project.context.options;
    let is_postgres =
        |spec: &&ServiceSpec| spec.database.as_ref().is_some_and(|it| it.kind == DatabaseKind::Postgres);
    let servers = Vec::from_iter(options.deployed.iter().filter(is_postgres).map(|spec| spec.name.as_str()));
    let server = owned.server.as_str();
    if options.level.is_none() || servers.contains(&server) {
        return;
    }
    let message = if services.iter().any(|service| service.name == server) {
        format!("{server} is a container of this project, but this key needs a PostgreSQL that Quorate runs")
    } else {
        format!("the cluster runs no PostgreSQL named {server}")
    };
    let remedy = if servers.is_empty() {
        format!(
            "first deploy one, with a service file of the two lines `name: {server}` and `database: postgres`"
        )
    } else {
        format!("name one of its servers: {}", servers.join(", "))
    };
    let field = owned.keys.first().map_or(&owned.field, |(_, field)| field);
    project.context.refuse(field, message, remedy);
}
