//! `DATABASE_URL` and its parts in a project with the key `database`.
//!
//! Only a node knows their values. While the files are read, each therefore has a placeholder as its value, and
//! `references` turns the placeholders back into references. One that is left anywhere else is refused.

use quorate_model::document::{DocumentNode, YamlValue};
use quorate_model::env_file::Variables;
use quorate_model::names::NAME_SUFFIX;
use quorate_model::project_database::DatabaseName;
use quorate_model::project_database::variables::{
    DATABASE_VARIABLES, HOST_VARIABLE, NAME_VARIABLE, URL_VARIABLE,
};

use super::database_key::DatabaseKey;
use super::extension_keys::{DATABASE_KEY, EXTENSION};
use super::merge::{MergeTags, find_child, list_entries, scalar_text};
use super::project::ComposeProject;
use super::variable_sources::VariableScope;
use super::variables::reduce_references;
use crate::context::{ImportContext, SourceKey};
use crate::draft::{ServiceDraft, write_drafts};
use crate::placeholders::{MARK, has_placeholder, write_placeholder};

/// True if the files will have the key once they are merged. That has to be known before their variables are replaced.
pub(super) fn asks_for_database(documents: &[DocumentNode], tags: &MergeTags, variables: &Variables) -> bool {
    let mut is_asked = false;
    for section in documents.iter().filter_map(|document| find_child(document, EXTENSION)) {
        let is_replaced =
            |node: &DocumentNode| tags.resets.contains(&node.place) || tags.overrides.contains(&node.place);
        is_asked &= !is_replaced(section);
        let Some(key) = find_child(section, DATABASE_KEY) else { continue };
        is_asked = match scalar_text(key) {
            _ if tags.resets.contains(&key.place) => false,
            Some(text) => {
                let value = reduce_references(text, variables, &mut |_, value| value.to_owned());
                !["", "false"].contains(&value.as_str())
            }
            None => is_asked || !list_entries(key).is_empty(),
        };
    }
    is_asked
}

/// Gives the variables their placeholders. Returns those that a file of variables had set, with where it did.
pub(super) fn add_placeholders(
    context: &ImportContext<'_>,
    scope: &mut VariableScope,
) -> Vec<ReplacedVariable> {
    let mut replaced = Vec::new();
    for name in DATABASE_VARIABLES {
        let value = scope.values.insert(name.to_owned(), write_placeholder(name));
        if let Some((value, _)) = value.zip(scope.files.remove(name)) {
            replaced.push(ReplacedVariable::in_file(context, name, value));
        }
    }
    replaced
}

/// A value that the project has for one of the variables, and that the cluster's would replace.
pub(super) struct ReplacedVariable {
    pub name: &'static str,
    pub value: String,
    pub origin: SourceKey,
}

impl ReplacedVariable {
    /// For the file of variables that was read last.
    pub fn in_file(context: &ImportContext<'_>, name: &'static str, value: String) -> Self {
        let line = context.setting_lines.borrow().get(name).copied().unwrap_or(1);
        Self { name, value, origin: SourceKey::at_line(line, name) }
    }
}

fn decode_percents(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        match part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => bytes.extend([byte].into_iter().chain(part[2..].bytes())),
            None => bytes.extend(format!("%{part}").bytes()),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The host and the database of a URL for PostgreSQL. Messages show both, so neither may be a part of the password.
fn read_url(url: &str) -> Option<(&str, String)> {
    let (scheme, rest) = url.split_once("://")?;
    let (login, place) = rest.rsplit_once('@').unwrap_or(("", rest));
    let (address, path) = place.split('?').next()?.split_once('/')?;
    let is_postgres = ["postg", "psql", "pgsql"].iter().any(|word| scheme.contains(word));
    let is_in_query = login.split_once('?').is_some_and(|(_, query)| query.contains('='));
    (is_postgres && !is_in_query)
        .then(|| (address.split(':').next().unwrap_or(address), decode_percents(path)))
}

impl ComposeProject<'_> {
    /// Refuses a value that may name another database than the key does. The project would otherwise continue on an empty
    /// one, or its backups would hold an empty one.
    pub(super) fn judge_replaced_variable(&self, replaced: &ReplacedVariable) {
        let ReplacedVariable { name: variable, value, origin } = replaced;
        let context = self.context;
        let Some(key) = self.database.as_ref().filter(|_| !value.is_empty()) else { return };
        let is_stored = context.host.is_some_and(|host| host.is_stored(&context.find_path(origin)));
        let removal = if is_stored {
            format!("remove it with `quorate config unset-var {} {variable}`", self.name)
        } else {
            "remove it".to_owned()
        };
        let note = || {
            context.note(
                origin,
                format!("ignored, because the key database sets this variable; you can {removal}"),
            );
        };
        let Some((server, name)) = key.locate(context) else { return note() };
        let (host, database) = match *variable {
            URL_VARIABLE => read_url(value).map_or((None, None), |(host, name)| (Some(host), Some(name))),
            HOST_VARIABLE => (Some(value.as_str()), Some(name.clone())),
            NAME_VARIABLE => (None, Some(value.clone())),
            _ => return note(),
        };
        // A floating address or a node's name may lead to the server too, so only a service's name tells them apart.
        let named_server = host.and_then(|host| host.strip_suffix(NAME_SUFFIX));
        let is_same = database.as_ref() == Some(&name)
            && named_server.is_none_or(|other| other.eq_ignore_ascii_case(&server));
        let owned = match key {
            DatabaseKey::Owned(owned) => owned,
            DatabaseKey::Borrowed(..) if is_same => return note(),
            DatabaseKey::Borrowed(lender, _) => {
                return context.refuse(
                    origin,
                    format!("it names another database than that of {lender}"),
                    removal,
                );
            }
        };
        if owned.is_copy || (is_same && (owned.adopts || self.has_deployed_database(owned))) {
            return note();
        }
        let message = match database.as_ref().filter(|_| *variable != HOST_VARIABLE) {
            Some(_) if is_same => {
                "it names an existing database, but the key database would create an empty one"
            }
            _ => "it names another database than the key database does",
        };
        let adopted =
            database.filter(|_| *variable == URL_VARIABLE).and_then(|name| name.parse::<DatabaseName>().ok());
        let remedy = match adopted {
            _ if self.has_deployed_database(owned) => removal,
            Some(adopted) => {
                let server = named_server.unwrap_or(&server);
                let name = YamlValue::Text(adopted.to_string()).to_inline_yaml();
                let key = format!("database: {{server: {server}, name: {name}, adopt: true}}");
                let condition =
                    if named_server.is_some() { String::new() } else { format!(" if {server} has it") };
                format!(
                    "to keep that database{condition}, write {key}; to start with an empty one, {removal}"
                )
            }
            None => format!(
                "to keep a database that {server} has, write database: {{server: {server}, name: NAME, adopt: true}}; \
                 to start with an empty one, {removal}"
            ),
        };
        context.refuse_unhidden(origin, message.to_owned(), remedy);
    }
}

/// Refuses the variables wherever the node cannot insert them.
pub(super) fn refuse_placeholders(context: &ImportContext<'_>, drafts: &[ServiceDraft]) {
    let refuse = |origin: SourceKey, place: &str| {
        context.refuse(
            origin,
            format!("the variables of the project's database have no value {place}"),
            "use them in environment, command, entrypoint, labels or healthcheck",
        );
    };
    let written = write_drafts(drafts);
    for (number, _) in (1..).zip(written.text.lines()).filter(|(_, line)| has_placeholder(line)) {
        refuse(written.find_origin(number), "here");
    }
    for build in context.builds.borrow().iter().filter(|build| build.recipe.has_text(MARK)) {
        refuse(build.origin.clone(), "in a build");
    }
    for config in context.configs.borrow().iter().filter(|config| config.is_generated) {
        if has_placeholder(&String::from_utf8_lossy(&config.bytes))
            && let Some(user) = drafts.iter().find(|draft| draft.uses_config(&config.name))
        {
            refuse(user.find_origin("configs"), "in an env_file, a config or a secret");
        }
    }
}
