//! Translates `database` and `before_release` under `x-quorate`.

use quorate_model::database::DatabaseKind;
use quorate_model::document::{Field, yaml_text};
use quorate_model::ids::ServiceName;
use quorate_model::project_database::ProjectDatabase;
use quorate_model::spec::ServiceSpec;

use super::extension_keys::{BEFORE_RELEASE_KEY, DATABASE_KEY, ProjectExtension, is_false, list_scalars};
use super::keys::read_text;
use super::project::ComposeProject;
use super::service::ComposeService;
use crate::context::ImportContext;
use crate::draft::ServiceDraft;

/// The keys that a service file has under `project_database`.
const OWNER_KEYS: [&str; 5] = ["server", "name", "extensions", "adopt", "shared_with"];
const LENDER_KEY: &str = "of";

/// What the key `database` asks for.
pub(super) enum DatabaseKey<'a> {
    Owned(OwnedDatabase<'a>),
    /// The database of this other project.
    Borrowed(String, Field<'a>),
}

pub(super) struct OwnedDatabase<'a> {
    pub server: String,
    /// The name in the file, or else the project's.
    pub name: String,
    pub adopts: bool,
    /// True if the file describes the database of another project, of which this one is a copy.
    pub is_copy: bool,
    field: Field<'a>,
    keys: Vec<(&'static str, Field<'a>)>,
}

fn find_database_of<'a>(context: &ImportContext<'a>, project: &str) -> Option<&'a ProjectDatabase> {
    let owner = ServiceName::of_stack(project).ok()?;
    context.options.deployed.iter().find(|spec| spec.name == owner)?.project_database.as_deref()
}

impl<'a> DatabaseKey<'a> {
    pub fn read(
        context: &ImportContext<'_>,
        project: &str,
        extension: &ProjectExtension<'a>,
    ) -> Option<Self> {
        let field = extension.top.get(DATABASE_KEY).filter(|field| !is_false(field))?;
        let keys = if field.is_scalar() {
            vec![("server", field.clone())]
        } else {
            let fields = field.parse_fields(&[&OWNER_KEYS[..], &[LENDER_KEY]].concat())?;
            // An unset variable leaves an empty text.
            let get = |key| fields.get(key).filter(|field| list_scalars(&field.to_yaml_value()) != [""]);
            let keys = Vec::from_iter(OWNER_KEYS.into_iter().filter_map(|key| Some((key, get(key)?))));
            if let Some(lender) = get(LENDER_KEY) {
                return Self::read_lender(project, lender, &keys);
            }
            keys
        };
        let find = |wanted: &str| keys.iter().find(|(key, _)| *key == wanted).map(|(_, field)| field);
        let Some(server) = find("server") else {
            return field
                .report_error("the database has no server", "name one, as in database: {server: db}");
        };
        let server = read_text(server)?;
        let name = find("name").map_or(Some(project.to_owned()), read_text)?;
        let adopts = find("adopt").map_or(Some(false), Field::parse_bool)?;
        // Without `--name`, a file that names another project's database is a mistake, which the cluster refuses.
        let is_taken = |spec: &ServiceSpec| {
            spec.name.stack_name() != project
                && spec
                    .project_database
                    .as_ref()
                    .is_some_and(|other| other.server.as_str() == server && other.name.as_str() == name)
        };
        let is_renamed = context.options.name.is_some() && context.options.deployed.iter().any(is_taken);
        let is_copy = is_renamed || extension.find_original(project).is_some();
        Some(Self::Owned(OwnedDatabase { server, name, adopts, is_copy, field: field.clone(), keys }))
    }

    fn read_lender(project: &str, field: Field<'a>, others: &[(&str, Field<'a>)]) -> Option<Self> {
        if let Some((_, other)) = others.first() {
            return other
                .report_error("only the file of the database's owner sets this", "remove this key, or of");
        }
        let lender = read_text(&field)?;
        if lender == project {
            return field
                .report_error("this is the project's own name", "name the server, as in database: db");
        }
        Some(Self::Borrowed(lender, field))
    }

    /// The server and the name that the file stands for, unless only the cluster knows them.
    pub fn locate(&self, context: &ImportContext<'_>) -> Option<(String, String)> {
        match self {
            Self::Owned(owned) => Some((owned.server.clone(), owned.name.clone())),
            Self::Borrowed(lender, _) => find_database_of(context, lender)
                .map(|database| (database.server.to_string(), database.name.to_string())),
        }
    }
}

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
