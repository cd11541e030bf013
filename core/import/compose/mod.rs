//! Translates a project of Docker Compose into a group of services that share a node and a network.

mod archive_data;
mod builds;
mod commands;
mod copies;
mod database;
mod database_key;
mod database_variables;
mod environment;
mod extension;
mod extension_keys;
mod file_search;
mod folder_volumes;
mod host_options;
mod host_ties;
mod jobs;
mod keys;
mod limits;
mod load;
mod merge;
mod mounts;
mod moved_folders;
mod networks;
mod numbers;
mod own_folders;
mod own_paths;
mod placement;
mod ports;
mod private_ports;
mod project;
mod published_ports;
mod references;
mod roles;
mod service;
mod settings;
mod shipping;
mod stack;
mod start_order;
pub(crate) mod terms;
mod update_config;
mod updates;
mod variable_edits;
mod variable_sources;
mod variables;
mod volumes;
mod volumes_from;

use std::collections::BTreeMap;

use quorate_model::document::Field;

pub(crate) use self::copies::check_copy;
use self::database_key::DatabaseKey;
use self::extension_keys::ProjectExtension;
pub use self::file_search::{FoundFiles, find_compose_files, find_override_file};
use self::keys::{ComposeKeys, read_pairs};
pub(crate) use self::load::read_project_name;
use self::load::{LoadedProject, MAX_SERVICES, load_project};
pub(crate) use self::mounts::is_system_path;
pub use self::private_ports::is_front;
use self::project::ComposeProject;
pub(crate) use self::references::LABELS_PATH;
use self::service::translate_service;
pub use self::variable_edits::{edit_variable, read_variables};
pub use self::variables::review_stored_variables;
use crate::context::ImportContext;
use crate::draft::ServiceDraft;
use crate::input::InputFile;

/// The top-level keys under which a project declares what its services refer to.
const SECTIONS: [&str; 4] = ["volumes", "networks", "secrets", "configs"];
const MAX_DECLARATIONS: usize = 1_000;

pub(crate) fn translate_project(context: &ImportContext<'_>, files: &[InputFile]) -> Vec<ServiceDraft> {
    let Some(LoadedProject { name, variables, sources, root, own_lines, replaced_variables }) =
        load_project(context, files)
    else {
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
        own_lines,
        declared: BTreeMap::new(),
        extension: ProjectExtension::default(),
        database: None,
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
    project.database = DatabaseKey::read(context, &project.name, &project.extension);
    *context.copy.borrow_mut() = project.read_copy();
    for replaced in &replaced_variables {
        project.judge_replaced_variable(replaced);
    }
    if written.is_empty() {
        let section = root.entries().into_iter().find(|(key, _)| *key == "services");
        context.refuse(
            section.as_ref().map_or(&root, |(_, field)| field),
            "the project has no active service",
            "add one under services, or use --profile",
        );
    }
    let built = builds::request_builds(&project, &written);
    let services = Vec::from_iter(
        written.iter().map(|(name, field)| translate_service(&project, name, field, built.get(*name))),
    );
    for (field, _) in project.declared.values().filter(|(_, is_used)| !is_used.get()) {
        context.note(field, "dropped, because no service uses it");
    }
    let Some(mut services) = start_order::order_services(&project, services) else { return Vec::new() };
    let names = services.iter().map(|service| (project.qualify(&service.name), service.name.clone()));
    context.origins.borrow_mut().services.extend(names);
    networks::connect_services(&project, &mut services);
    extension::write_access_keys(&project, &mut services);
    host_ties::add_key_ties(&project, &mut services);
    archive_data::place_archive_data(&project, &mut services);
    for service in &mut services {
        let continued = moved_folders::list_continued_paths(&project, service);
        project.write_empty_paths(&service.name, continued, &mut service.draft);
    }
    mounts::write_host_mounts(&project, &mut services);
    let mut owner = stack::build_stack(&project, &mut services);
    extension::write_plain_keys(&project, &mut services);
    database::write_database_keys(&project, &mut services, owner.as_mut());
    updates::write_updates(&project, &mut services);
    placement::place_services(&project, &mut services, owner.as_mut());
    jobs::write_jobs(&project, &mut services);
    let drafts = Vec::from_iter(owner.into_iter().chain(services.into_iter().map(|service| service.draft)));
    if project.database.is_some() {
        database_variables::refuse_placeholders(context, &drafts);
    }
    drafts
}
