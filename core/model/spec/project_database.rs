//! The keys about a project's own database: `project_database` and `before_release` on the owner of a stack, and
//! `uses_database` on a container.

use std::collections::BTreeSet;

use super::service::parse_group;
use super::{ServiceSpec, Workload};
use crate::document::{Field, Fields, YamlMapBuilder, yaml_text};
use crate::ids::GroupName;
use crate::project_database::{BeforeRelease, DatabaseName, ProjectDatabase};

const MAX_ITEMS: usize = 64;
const MAX_EXTENSION_BYTES: usize = 63;
const NAME_REMEDY: &str = "give the database another name, such as name: shop";
const BEFORE_RELEASE_NAMES: [(&str, BeforeRelease); 3] = [
    ("nothing", BeforeRelease::Nothing),
    ("backup", BeforeRelease::Backup),
    ("rehearse", BeforeRelease::Rehearse),
];

impl ServiceSpec {
    /// True for a stack whose file has a database, and neither files nor copies of them. An image may still bring a `VOLUME`.
    pub fn declares_only_database(&self) -> bool {
        self.project_database.is_some()
            && self.state.standby.is_none()
            && self.stack.as_ref().is_some_and(|stack| stack.volumes.is_empty() && stack.folders.is_empty())
    }
}

/// Reads the keys of a stack's owner.
pub(super) fn add_owner_keys(map: &Fields<'_>, mut spec: ServiceSpec) -> Option<ServiceSpec> {
    if let Some(field) = map.get("before_release") {
        let items = field.parse_list(BEFORE_RELEASE_NAMES.len())?;
        let chosen =
            items.iter().map(|item| item.parse_choice(&BEFORE_RELEASE_NAMES)).collect::<Option<Vec<_>>>()?;
        spec.before_release =
            match [BeforeRelease::Rehearse, BeforeRelease::Backup].map(|it| chosen.contains(&it)) {
                [false, false] => BeforeRelease::Nothing,
                [false, true] => BeforeRelease::Backup,
                [true, false] => BeforeRelease::Rehearse,
                [true, true] => BeforeRelease::RehearseAndBackup,
            };
    }
    if let Some(field) = map.get("project_database") {
        spec.project_database = Some(Box::new(parse_project_database(&field, spec.group.as_ref()?)?));
    }
    Some(spec)
}

/// Reads the key of any other service.
pub(super) fn add_used_database(map: &Fields<'_>, mut spec: ServiceSpec) -> Option<ServiceSpec> {
    if let Some(field) = map.get("project_database").or_else(|| map.get("before_release")) {
        return field
            .report_error("this key applies to a whole project", "move it to the service GROUP.stack");
    }
    let Some(field) = map.get("uses_database") else { return Some(spec) };
    if !matches!(spec.workload, Workload::Container(_)) {
        return field.report_error(
            "only a container can use a project's database",
            "write executor: docker, or remove this key",
        );
    }
    spec.uses_database = Some(parse_group(&field)?);
    Some(spec)
}

fn parse_project_database(field: &Field<'_>, project: &GroupName) -> Option<ProjectDatabase> {
    let map = if field.is_scalar() { None } else { Some(field.parse_section()?) };
    let get = |key: &str| map.as_ref()?.get(key);
    let list = |key: &str| get(key).and_then(|field| field.parse_list(MAX_ITEMS)).unwrap_or_default();
    let server = match &map {
        Some(map) => map.require("server", "write server: db")?,
        None => field.clone(),
    };
    let name = match get("name") {
        Some(name) => name.parse_with(1_000, NAME_REMEDY, str::parse::<DatabaseName>),
        None => match project.as_str().parse::<DatabaseName>() {
            Ok(name) => Some(name),
            Err(error) => field.report_error(error.to_string(), NAME_REMEDY),
        },
    };
    let extensions = BTreeSet::from_iter(list("extensions").iter().filter_map(parse_extension));
    let mut shared_with = BTreeSet::from_iter(list("shared_with").iter().filter_map(parse_group));
    shared_with.remove(project);
    Some(ProjectDatabase {
        server: server.parse_with(256, "name a service with database: postgres", str::parse)?,
        name: name?,
        extensions,
        adopts: get("adopt").map_or(Some(false), |field| field.parse_bool())?,
        shared_with,
    })
}

fn parse_extension(field: &Field<'_>) -> Option<String> {
    field.parse_with(256, "list each extension by its name, as in [pg_trgm, uuid-ossp]", |name| {
        let is_name = (1..=MAX_EXTENSION_BYTES).contains(&name.len())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
        is_name.then(|| name.to_owned()).ok_or("this is not the name of an extension")
    })
}

pub(super) fn insert_keys(out: &mut YamlMapBuilder, spec: &ServiceSpec) {
    if let Some(database) = &spec.project_database {
        let mut keys = YamlMapBuilder::default();
        keys.insert("server", yaml_text(&database.server));
        keys.insert("name", yaml_text(&database.name));
        keys.insert_texts("extensions", &Vec::from_iter(&database.extensions));
        keys.insert_flag("adopt", database.adopts);
        keys.insert_texts("shared_with", &Vec::from_iter(&database.shared_with));
        out.insert("project_database", keys.into_value());
    }
    match spec.before_release {
        BeforeRelease::Nothing => {}
        BeforeRelease::Backup => out.insert("before_release", yaml_text("backup")),
        BeforeRelease::Rehearse => out.insert("before_release", yaml_text("rehearse")),
        BeforeRelease::RehearseAndBackup => out.insert_texts("before_release", &["rehearse", "backup"]),
    }
    out.insert_if_some("uses_database", spec.uses_database.as_ref().map(yaml_text));
}

#[cfg(test)]
mod tests {
    use super::super::tests::one;
    use super::super::{SpecDefaults, parse_service};

    const OWNER: &str = "name: shop.stack\nstack: {services: [web]}\n";
    const CONTAINER: &str = "group: shop\nexecutor: docker\nspec: {image: a}\nuses_database: shop\n";

    #[test]
    fn the_keys_read_back_from_their_text() {
        let long = "project_database: {server: db, name: 'My \"shop\"', extensions: [uuid-ossp], adopt: true, \
                    shared_with: [reports]}\nbefore_release: backup";
        for text in [
            format!("{OWNER}{long}"),
            format!("{OWNER}project_database: db"),
            format!("name: web\n{CONTAINER}"),
            format!("job: mail\n{CONTAINER}"),
        ] {
            let spec = one(&text);
            assert!(spec.project_database.is_some() || spec.uses_database.is_some(), "{text}");
            assert_eq!(one(&spec.to_yaml()), spec);
        }
        let short = one(&format!("{OWNER}project_database: db")).project_database.unwrap();
        assert_eq!((short.server.as_str(), short.name.as_str()), ("db", "shop"));
    }

    #[test]
    fn a_key_on_the_wrong_kind_of_service_is_refused() {
        for (text, path) in [
            (format!("{OWNER}uses_database: shop"), "uses_database"),
            (format!("name: web\n{CONTAINER}project_database: db"), "project_database"),
            ("name: web\ngroup: shop\nspec: {command: [a]}\nuses_database: shop".to_owned(), "uses_database"),
            (format!("{OWNER}project_database: {{server: db, name: template1}}"), "project_database.name"),
        ] {
            let errors = parse_service(&text, &SpecDefaults::default()).unwrap_err();
            assert_eq!(errors.0[0].field, path, "{errors}");
        }
    }
}
