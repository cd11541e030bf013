//! Translates a project of Docker Compose into a group of services that share a node and a network.

mod commands;
mod environment;
mod extension;
mod folder_volumes;
mod host_options;
mod host_ties;
mod keys;
mod limits;
mod load;
mod merge;
mod mounts;
mod networks;
mod numbers;
mod own_paths;
mod placement;
mod ports;
mod published_ports;
mod service;
mod shipping;
mod start_order;
mod variable_sources;
mod variables;
mod volumes;
mod volumes_from;

use std::cell::Cell;
use std::collections::BTreeMap;

use quorate_model::document::Field;
use quorate_model::env_file::Variables;

use self::extension::ProjectExtension;
use self::keys::{ComposeKeys, read_items, read_pairs, read_text};
use self::load::{LoadedProject, MAX_SERVICES, load_project};
pub(crate) use self::mounts::is_system_path;
use self::service::translate_service;
use self::variable_sources::VariableSources;
use crate::context::ImportContext;
use crate::draft::ServiceDraft;
use crate::input::InputFile;
use crate::names::shorten_name;

/// The top-level keys under which a project declares what its services refer to.
const SECTIONS: [&str; 4] = ["volumes", "networks", "secrets", "configs"];
const MAX_DECLARATIONS: usize = 1_000;

/// What all services of a project share.
struct ComposeProject<'a> {
    context: &'a ImportContext<'a>,
    name: String,
    variables: Variables,
    sources: VariableSources,
    /// By section and name. The flag is set once a service uses the declaration.
    declared: BTreeMap<(&'static str, String), (Field<'a>, Cell<bool>)>,
    extension: ProjectExtension<'a>,
}

impl<'a> ComposeProject<'a> {
    /// The name in the cluster. It begins with the project's, because most projects have a `db`.
    fn qualify(&self, name: &str) -> String {
        if name == self.name { name.to_owned() } else { shorten_name(format!("{}-{name}", self.name)) }
    }

    fn open_declaration(&self, section: &'static str, name: &str, at: &Field<'_>) -> Option<ComposeKeys<'a>> {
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

    fn is_active(&self, service: &Field<'_>) -> bool {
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

pub(crate) fn translate_project(context: &ImportContext<'_>, files: &[InputFile]) -> Vec<ServiceDraft> {
    let Some(LoadedProject { name, variables, sources, root }) = load_project(context, files) else {
        return Vec::new();
    };
    let root = Field::root(&root, &context.errors);
    let mut keys = ComposeKeys::new(context, Some(root.clone()));
    keys.take("name");
    let mut project = ComposeProject {
        context,
        name,
        variables,
        sources,
        declared: BTreeMap::new(),
        extension: ProjectExtension::default(),
    };
    for section in SECTIONS {
        for (name, field) in read_pairs(keys.take(section), MAX_DECLARATIONS) {
            project.declared.insert((section, name.to_owned()), (field, false.into()));
        }
    }
    let (written, inactive): (Vec<_>, Vec<_>) = read_pairs(keys.take("services"), MAX_SERVICES)
        .into_iter()
        .partition(|(_, field)| project.is_active(field));
    context.inactive_services.borrow_mut().extend(inactive.iter().map(|(name, _)| project.qualify(name)));
    project.extension = ProjectExtension::read(context, &root, &written);
    if written.is_empty() {
        context.refuse(
            &root,
            "the project has no active service",
            "add one under services, or use --profile",
        );
    }
    let services =
        Vec::from_iter(written.iter().map(|(name, field)| translate_service(&project, name, field)));
    for (field, _) in project.declared.values().filter(|(_, is_used)| !is_used.get()) {
        context.note(field, "dropped, because no service uses it");
    }
    let Some(mut services) = start_order::order_services(&project, services) else { return Vec::new() };
    let names = services.iter().map(|service| (project.qualify(&service.name), service.name.clone()));
    context.origins.borrow_mut().services.extend(names);
    networks::connect_services(&project, &mut services);
    extension::write_access_keys(&project, &mut services);
    host_ties::add_key_ties(&project, &mut services);
    mounts::write_host_mounts(&project, &mut services);
    volumes::assign_volumes(&project, &mut services);
    extension::write_data_keys(&project, &mut services);
    placement::place_services(&project, &mut services);
    services.into_iter().map(|service| service.draft).collect()
}
