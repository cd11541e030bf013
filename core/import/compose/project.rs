//! The project that is being translated: its name, its variables and its declarations.

use std::cell::Cell;
use std::collections::BTreeMap;

use quorate_model::document::Field;
use quorate_model::env_file::Variables;

use super::database_key::DatabaseKey;
use super::extension_keys::{ProjectExtension, find_schedule};
use super::keys::{ComposeKeys, read_items, read_text};
use super::variable_sources::VariableSources;
use crate::context::ImportContext;
use crate::names::shorten_name;

/// What all services of a project share.
pub(super) struct ComposeProject<'a> {
    pub context: &'a ImportContext<'a>,
    pub name: String,
    pub variables: Variables,
    pub sources: VariableSources,
    /// The later lines are in the files that `include` and `extends` name.
    pub own_lines: u32,
    /// By section and name. The flag is set once a service uses the declaration.
    pub declared: BTreeMap<(&'static str, String), (Field<'a>, Cell<bool>)>,
    pub extension: ProjectExtension<'a>,
    pub database: Option<DatabaseKey<'a>>,
}

impl<'a> ComposeProject<'a> {
    /// The name in the cluster. It begins with the project's, because most projects have a `db`.
    pub fn qualify(&self, name: &str) -> String {
        if name == self.name { name.to_owned() } else { shorten_name(format!("{}-{name}", self.name)) }
    }

    pub fn open_declaration(
        &self,
        section: &'static str,
        name: &str,
        at: &Field<'_>,
    ) -> Option<ComposeKeys<'a>> {
        match self.declared.get(&(section, name.to_owned())) {
            Some((field, is_used)) => {
                is_used.set(true);
                Some(ComposeKeys::new(self.context, Some(field.clone())))
            }
            None if (section, name) == ("networks", "default") => Some(ComposeKeys::new(self.context, None)),
            None => at.report_error(
                format!("{name:?} is not declared"),
                format!("add it under the top-level key {section}"),
            ),
        }
    }

    pub fn is_active(&self, service: &Field<'_>) -> bool {
        // A job's profile only keeps Compose from starting it.
        if let Some(schedule) = find_schedule(service) {
            let is_possible = self.context.options.has_releases();
            if !is_possible {
                self.context.note(
                    &schedule,
                    "the job is left out; deploy again once the cluster's upgrade is finished",
                );
            }
            return is_possible;
        }
        let field = service.entries().into_iter().find(|(key, field)| *key == "profiles" && !field.is_null());
        let own = Vec::from_iter(read_items(field.map(|it| it.1)).iter().filter_map(read_text));
        let active = match &self.context.options.profiles[..] {
            [] => self.variables.get("COMPOSE_PROFILES").cloned().unwrap_or_default(),
            given => given.join(","),
        };
        let is_own = |profile: &str| profile == "*" || own.iter().any(|it| it == profile);
        let is_active = own.is_empty() || active.split(',').map(str::trim).any(is_own);
        if !is_active {
            self.context.note_about(
                service,
                "left out; to include it, use --profile with its profile",
                &own[0],
            );
        }
        is_active
    }
}
