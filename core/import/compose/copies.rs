//! Refuses a new copy of a project, one with `backup.from`, that would write to something of its original.
//!
//! `from` separates only the stack's own data. The check belongs to the translation, which alone has the values of the
//! copy's variables. Those of the original are secret, so a database counts as shared unless the original shows otherwise.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::env_file::{EnvSyntax, Variables};
use quorate_model::names::NAME_SUFFIX;
use quorate_model::own_folders::lies_in;
use quorate_model::project_database::variables::{DATABASE_VARIABLES, name_server_host};
use quorate_model::spec::{Mount, SecretValues, ServiceSpec, Workload};

use super::extension_keys::{COPY_KEY, EXTENSION, list_scalars};
use super::mounts::is_system_path;
use super::project::ComposeProject;
use crate::context::{ImportContext, ProjectCopy};
use crate::deployed::find_pinned_node;

/// The beginnings of the schemes by which clients name a database or a queue.
const DATABASE_SCHEMES: [&str; 8] =
    ["postg", "pgsql", "psql", "mysql", "mariadb", "mongodb", "redis", "amqp"];
/// A variable that ends in `HOST` names a database if a part of its name begins with one of these.
const DATABASE_WORDS: [&str; 8] = ["DB", "DATABASE", "PG", "POSTGRES", "MYSQL", "MARIADB", "MONGO", "REDIS"];

impl ComposeProject<'_> {
    pub(super) fn read_copy(&self) -> Option<ProjectCopy> {
        let (original, field) = self.extension.find_original(&self.name)?;
        let accepted = self.extension.top.get(COPY_KEY).map(|field| list_scalars(&field.to_yaml_value()));
        let accepted = accepted.unwrap_or_default();
        Some(ProjectCopy { name: self.name.clone(), original, origin: (&field).into(), accepted })
    }
}

/// What the containers of a project are told.
#[derive(Default)]
struct ProjectTexts {
    /// In lower case.
    texts: Vec<String>,
    /// The hosts of the databases that the texts name.
    database_hosts: BTreeSet<String>,
    /// The services that the project waits for, except the server of its own database.
    awaited: BTreeSet<String>,
}

fn is_host_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-._".contains(c)
}

/// Returns the host at the beginning of a text, unless the text continues as a password would.
fn read_host(text: &str) -> Option<&str> {
    let (host, rest) = text.split_at(text.find(|c| !is_host_char(c)).unwrap_or(text.len()));
    let has_port = |rest: &str| rest.starts_with(|c: char| c.is_ascii_digit());
    rest.strip_prefix(':').is_none_or(has_port).then_some(host)
}

fn list_url_hosts(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices("://").filter_map(|(at, _)| {
        let scheme = text[..at].rsplit(|c: char| !c.is_ascii_alphanumeric() && c != '+').next()?;
        DATABASE_SCHEMES.iter().find(|known| scheme.starts_with(**known))?;
        let url = text[at + 3..].split(char::is_whitespace).next()?;
        read_host(url.rsplit('@').next()?)
    })
}

fn names_database_host(variable: &str) -> bool {
    variable.ends_with("HOST")
        && variable.split('_').any(|part| DATABASE_WORDS.iter().any(|word| part.starts_with(word)))
}

impl ProjectTexts {
    fn gather(specs: &[&ServiceSpec], configs: &BTreeMap<&str, &[u8]>) -> Self {
        let own_servers = specs.iter().filter_map(|spec| Some(&spec.project_database.as_ref()?.server));
        let own_servers = Vec::from_iter(own_servers);
        let mut project = Self::default();
        for spec in specs {
            let awaited = spec.relations().prerequisites().filter(|name| !own_servers.contains(name));
            project.awaited.extend(awaited.map(ToString::to_string));
            project.add_container(spec, configs);
        }
        project
    }

    fn add_container(&mut self, spec: &ServiceSpec, configs: &BTreeMap<&str, &[u8]>) {
        let mut environment = Variables::new();
        let mut values = SecretValues::default();
        for config in &spec.assets.configs {
            let stored = configs.get(config.name.as_str()).copied();
            let Some(bytes) = config.text.as_ref().map(String::as_bytes).or(stored) else { continue };
            match &config.path {
                // A settings file may name the database too, but its comments often have examples of URLs.
                Some(_) => self.texts.push(String::from_utf8_lossy(bytes).to_ascii_lowercase()),
                None if config.is_inserted => {
                    values.extend(EnvSyntax::Dotenv.parse(bytes).unwrap_or_default());
                }
                None => environment.extend(EnvSyntax::Dotenv.parse(bytes).unwrap_or_default()),
            }
        }
        if spec.uses_database.is_some() {
            values.extend(DATABASE_VARIABLES.map(|name| (name.to_owned(), String::new())));
        }
        let filled = spec.has_inserted_values().then(|| spec.clone().insert_values(&values).ok()).flatten();
        let Workload::Container(container) = &filled.as_ref().unwrap_or(spec).workload else { return };
        environment.extend(container.environment.clone());
        for (_, value) in environment.iter().filter(|(name, _)| names_database_host(name)) {
            self.database_hosts.extend(read_host(value).map(str::to_ascii_lowercase));
        }
        for text in environment.values().chain(&container.command).chain(&container.entrypoint) {
            let text = text.to_ascii_lowercase();
            self.database_hosts.extend(list_url_hosts(&text).map(str::to_owned));
            self.texts.push(text);
        }
    }

    fn has_word(&self, word: &str) -> bool {
        self.texts.iter().flat_map(|text| text.split(|c| !is_host_char(c))).any(|other| other == word)
    }

    fn uses(&self, service: &ServiceSpec) -> bool {
        self.awaited.contains(service.name.as_str())
            || self.has_word(&name_server_host(&service.name))
            || service.addresses.iter().any(|address| self.has_word(&address.ip.to_string()))
    }
}

fn is_in_project(spec: &ServiceSpec, project: &str) -> bool {
    spec.group.as_ref().is_some_and(|group| group.as_str() == project)
}

/// Returns the name by which the file accepts each shared database, with the words for it.
fn list_shared_databases(
    context: &ImportContext<'_>,
    copy: &ProjectCopy,
    services: &[&ServiceSpec],
    originals: &[&ServiceSpec],
) -> Vec<(String, String)> {
    let configs = context.configs.borrow();
    let configs = configs.iter().map(|config| (config.name.as_str(), &config.bytes[..])).collect();
    let own = ProjectTexts::gather(services, &configs);
    let theirs = ProjectTexts::gather(originals, &BTreeMap::new());
    let keeps_data = |spec: &&ServiceSpec| {
        (spec.state.dir.is_some() || spec.stack_owner().is_some())
            && spec.front.is_none()
            && !is_in_project(spec, &copy.name)
    };
    let keepers = Vec::from_iter(context.options.deployed.iter().filter(keeps_data));
    let is_server = |keeper: &ServiceSpec| {
        originals.iter().filter_map(|spec| spec.project_database.as_ref()).any(|it| it.server == keeper.name)
    };
    let is_theirs = |keeper: &ServiceSpec| theirs.uses(keeper) || is_server(keeper);
    let has_secrets = originals.iter().any(|spec| spec.assets.stored_configs().next().is_some());
    let kinds_shown = Vec::from_iter(
        keepers
            .iter()
            .filter(|keeper| is_theirs(keeper))
            .filter_map(|keeper| Some(keeper.database.as_ref()?.kind)),
    );
    let mut shared = Vec::new();
    for keeper in keepers.iter().filter(|keeper| own.uses(keeper)) {
        let name = &keeper.name;
        let kind = keeper.database.as_ref().map(|database| database.kind);
        let what = if kind.is_some() { "the database server" } else { "the service" };
        if is_theirs(keeper) || is_in_project(keeper, &copy.original) {
            shared.push((name.to_string(), format!("{what} {name}")));
        } else if has_secrets && kind.is_some_and(|kind| !kinds_shown.contains(&kind)) {
            shared.push((name.to_string(), format!("probably {what} {name}")));
        }
    }
    // A name without a dot is that of a container in the project's own network.
    let is_outside = |host: &&String| {
        host.contains('.')
            && !host.starts_with("127.")
            && !host.ends_with(NAME_SUFFIX)
            && services.iter().all(|spec| !spec.container_options().aliases.contains(host))
            && keepers
                .iter()
                .flat_map(|keeper| &keeper.addresses)
                .all(|address| address.ip.to_string() != **host)
    };
    for host in own.database_hosts.iter().filter(is_outside) {
        if theirs.has_word(host) {
            shared.push((host.clone(), format!("the database at {host}")));
        } else if has_secrets {
            shared.push((host.clone(), format!("probably the database at {host}")));
        }
    }
    shared
}

fn list_mounts(spec: &ServiceSpec) -> &[Mount] {
    match &spec.workload {
        Workload::Container(container) => &container.mounts,
        _ => &[],
    }
}

fn list_shared_mounts(
    context: &ImportContext<'_>,
    services: &[&ServiceSpec],
    originals: &[&ServiceSpec],
) -> Vec<(String, String)> {
    let resolve = |path: &str| {
        context.host.and_then(|host| host.find_real_path(path)).unwrap_or_else(|| path.to_owned())
    };
    let mut shared = Vec::new();
    for spec in services {
        let is_elsewhere = |other: &ServiceSpec| {
            find_pinned_node(spec).zip(find_pinned_node(other)).is_some_and(|(own, theirs)| own != theirs)
        };
        let theirs =
            originals.iter().filter(|other| !is_elsewhere(other)).flat_map(|other| list_mounts(other));
        let theirs = Vec::from_iter(theirs.filter(|mount| !is_system_path(&mount.source)));
        for Mount { source, .. } in
            list_mounts(spec).iter().filter(|it| !it.read_only && !is_system_path(&it.source))
        {
            if !source.starts_with('/') {
                if theirs.iter().any(|other| other.source == *source) {
                    shared.push((source.clone(), format!("the external volume {source}")));
                }
                continue;
            }
            let own = resolve(source);
            // A monitor that reads the whole host does not make every path the original's.
            let overlaps = |other: &&Mount| {
                let path = resolve(&other.source);
                other.source.starts_with('/')
                    && (lies_in(&path, &own) || (!other.read_only && lies_in(&own, &path)))
            };
            if theirs.iter().any(overlaps) {
                shared.push((source.clone(), format!("the path {source}")));
            }
        }
    }
    shared
}

pub(crate) fn check_copy(context: &ImportContext<'_>, copy: &ProjectCopy, services: &[ServiceSpec]) {
    let list_deployed = |project: &str| {
        Vec::from_iter(context.options.deployed.iter().filter(|spec| is_in_project(spec, project)))
    };
    let is_copy =
        |spec: &&ServiceSpec| spec.state.backup.as_ref().is_some_and(|policy| policy.from.is_some());
    let originals = list_deployed(&copy.original);
    if originals.is_empty() || list_deployed(&copy.name).iter().any(is_copy) {
        return;
    }
    let services = Vec::from_iter(services);
    let databases = list_shared_databases(context, copy, &services, &originals);
    let mounts = list_shared_mounts(context, &services, &originals);
    let is_open = |(name, _): &(String, String)| !copy.accepted.contains(name);
    let has_key = services.iter().any(|spec| spec.uses_database.is_some());
    let mut remedies = Vec::new();
    if databases.iter().any(is_open) {
        remedies.push(if has_key {
            "let the copy use only DATABASE_URL and its parts, or a server of its own"
        } else {
            "give the copy a database of its own, as the key database does"
        });
    }
    if mounts.iter().any(is_open) {
        remedies.push("mount something else in the copy");
    }
    let open = BTreeMap::from_iter(databases.into_iter().chain(mounts).filter(is_open));
    if open.is_empty() {
        return;
    }
    let ProjectCopy { name, original, origin, accepted } = copy;
    let words = Vec::from_iter(open.values().map(String::as_str)).join(", ");
    let names = Vec::from_iter(accepted.iter().chain(open.keys()).map(String::as_str)).join(", ");
    context.refuse_unhidden(
        origin,
        format!("the copy {name} could change data of {original}, because they would share {words}"),
        format!(
            "{}; or, to accept that, write {COPY_KEY}: [{names}] under {EXTENSION}",
            remedies.join(", and ")
        ),
    );
}
