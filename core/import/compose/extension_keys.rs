//! Reads the keys under `x-quorate`, at the top of a project and in its services.

use core::net::IpAddr;
use std::collections::BTreeMap;

use quorate_model::document::{Field, YamlValue, nearest_word};

use crate::context::{ImportContext, SourceKey};

pub(super) const EXTENSION: &str = "x-quorate";
const FOLDERS_KEY: &str = "folders_as_volumes";
pub(super) const DATABASE_KEY: &str = "database";
pub(super) const BEFORE_RELEASE_KEY: &str = "before_release";
/// Lists what a copy of a project may share with its original.
pub(super) const COPY_KEY: &str = "copy_may_share";
/// The keys that a job's file has too.
pub(super) const JOB_KEYS: [&str; 5] = ["schedule", "time_zone", "timeout", "overlap", "retries"];
const SERVICE_KEYS: [&str; 9] =
    ["role", "snapshot", "address", "host", "port", "on_isolation", "exclusive", "listen", "after"];
/// The keys that a service file has under `route`.
pub(super) const ROUTE_KEYS: [&str; 6] =
    ["redirect_www", "basic_auth", "caddy", TIMEOUT_KEY, "maintenance", PAGE_KEY];
/// It limits the run of a job, or the answer of a service with a host name.
pub(super) const TIMEOUT_KEY: &str = "timeout";
pub(super) const PAGE_KEY: &str = "maintenance_page";
/// The commands that run in a clone, with the image of their service.
pub(super) const CLONE_COMMAND_KEYS: [&str; 2] = ["on_clone", "on_proof"];
pub(super) const CLONE_REACH_KEY: &str = "clone_may_reach";
const KEYS: [&str; 33] = [
    "role",
    "copies",
    "max_loss",
    "every",
    "pause",
    "snapshot",
    "backup",
    "empty",
    "address",
    "host",
    quorate_model::routes::TAKEOVER_LABEL,
    "redirect_www",
    "basic_auth",
    "caddy",
    "maintenance",
    PAGE_KEY,
    "port",
    "on_isolation",
    "exclusive",
    "listen",
    "after",
    FOLDERS_KEY,
    DATABASE_KEY,
    BEFORE_RELEASE_KEY,
    COPY_KEY,
    "on_clone",
    "on_proof",
    CLONE_REACH_KEY,
    "schedule",
    "time_zone",
    "timeout",
    "overlap",
    "retries",
];

type ExtensionKeys<'a> = BTreeMap<&'static str, Field<'a>>;

/// The keys under `x-quorate` in the whole project.
#[derive(Default)]
pub(super) struct ProjectExtension<'a> {
    pub top: ExtensionKeys<'a>,
    pub services: BTreeMap<String, ExtensionKeys<'a>>,
    /// The ports that each service lists under `expose`.
    pub exposed: BTreeMap<String, Vec<u16>>,
}

impl<'a> ProjectExtension<'a> {
    pub fn read(context: &ImportContext<'_>, root: &Field<'a>, services: &[(&'a str, Field<'a>)]) -> Self {
        let mut extension = Self { top: read_extension(context, root), ..Self::default() };
        for (name, field) in services {
            extension.services.insert((*name).to_owned(), read_own_keys(context, field));
            if let Some(misplaced) = extension.services.get(*name).and_then(|keys| keys.get(FOLDERS_KEY)) {
                let remedy = format!("move it to {EXTENSION} at the top of the file");
                context.refuse(
                    misplaced,
                    "services may share a folder, so this key applies to the whole project",
                    remedy,
                );
            }
            for misplaced in [DATABASE_KEY, BEFORE_RELEASE_KEY, COPY_KEY, CLONE_REACH_KEY]
                .iter()
                .filter_map(|key| extension.find_own(name, key))
            {
                let remedy = format!("move it to {EXTENSION} at the top of the file");
                context.refuse(misplaced, "this key applies to the whole project", remedy);
            }
            extension.exposed.insert((*name).to_owned(), read_exposed_ports(context, field));
        }
        if let Some(misplaced) = extension.top.get("role") {
            context.refuse(
                misplaced,
                "each service has its own role",
                format!("move it to {EXTENSION} of a service"),
            );
        }
        for misplaced in CLONE_COMMAND_KEYS.iter().filter_map(|key| extension.top.get(key)) {
            let remedy = format!("move it to {EXTENSION} of the service whose image has the command");
            context.refuse(misplaced, "this command needs an image", remedy);
        }
        let has_host = !extension.list_values("host").is_empty();
        let is_shared = |key: &str| key == "time_zone" || (key == TIMEOUT_KEY && has_host);
        for misplaced in
            JOB_KEYS.into_iter().filter(|key| !is_shared(key)).filter_map(|key| extension.top.get(key))
        {
            context.refuse(
                misplaced,
                "this key applies to one job",
                format!("move it to {EXTENSION} of a service"),
            );
        }
        extension
    }

    pub fn find_own(&self, service: &str, key: &str) -> Option<&Field<'a>> {
        self.services.get(service)?.get(key)
    }

    pub fn list_values(&self, key: &str) -> Vec<&Field<'a>> {
        [&self.top].into_iter().chain(self.services.values()).filter_map(|keys| keys.get(key)).collect()
    }

    /// The first key that asks for standby copies.
    pub fn find_copies(&self) -> Option<SourceKey> {
        self.list_values("copies").into_iter().find(|field| !is_zero(field)).map(SourceKey::from)
    }

    /// The other project on whose backups this one starts, with the key that names it.
    pub fn find_original(&self, project: &str) -> Option<(String, Field<'a>)> {
        let mut keys = self.list_values("backup").into_iter().flat_map(Field::entries);
        let (_, field) = keys.find(|(key, _)| *key == "from")?;
        let name = list_scalars(&field.to_yaml_value()).concat();
        let original = name.strip_suffix(".stack").unwrap_or(&name);
        (!field.is_null() && !original.is_empty() && original != project)
            .then(|| (original.to_owned(), field))
    }

    pub fn wants_folders_as_volumes(&self) -> bool {
        self.top.get(FOLDERS_KEY).and_then(|field| field.parse_bool()) == Some(true)
    }

    /// True if the project is meant to run on any node, even if that changes what is deployed.
    pub fn asks_for_failover(&self) -> bool {
        self.find_copies().is_some()
            || !self.list_values("address").is_empty()
            || self.wants_folders_as_volumes()
    }
}

/// Finds a service's schedule without checking its other keys, which do not count in an inactive profile.
pub(super) fn find_schedule<'a>(service: &Field<'a>) -> Option<Field<'a>> {
    let (_, own) = service.entries().into_iter().find(|(key, _)| *key == EXTENSION)?;
    let (_, field) = own.entries().into_iter().find(|(key, _)| *key == "schedule")?;
    (!field.is_null() && list_scalars(&field.to_yaml_value()) != [""]).then_some(field)
}

/// Keys of the wrong kind are not refused, because a job may extend a server, and a variable may leave a schedule empty.
fn read_own_keys<'a>(context: &ImportContext<'_>, service: &Field<'a>) -> ExtensionKeys<'a> {
    let mut keys = read_extension(context, service);
    let (unused, message) = if keys.contains_key("schedule") {
        (&SERVICE_KEYS[..], "dropped, because it does not apply to a job")
    } else {
        (&JOB_KEYS[..], "dropped, because the service has no schedule")
    };
    for field in unused.iter().filter(|key| **key != TIMEOUT_KEY).filter_map(|key| keys.remove(*key)) {
        context.note(&field, message);
    }
    keys
}

fn explain_stop_key(key: &str) -> Option<(String, String)> {
    matches!(key, "stop" | "linger" | "stop.linger" | "stop.grace").then(|| {
        let remedy = "to give open requests more time, set stop_grace_period in the service";
        (format!("{EXTENSION} has no key {key}"), remedy.to_owned())
    })
}

fn read_extension<'a>(context: &ImportContext<'_>, owner: &Field<'a>) -> ExtensionKeys<'a> {
    let mut keys = ExtensionKeys::new();
    for (name, field) in owner.entries() {
        if name != EXTENSION {
            if name.starts_with("x-") && nearest_word(name, &[EXTENSION]).is_some() {
                context.note(&field, format!("ignored, like every extension; did you mean {EXTENSION}?"));
            }
        } else if !field.is_null()
            && let Some(fields) = field.parse_fields_with_hints(&KEYS, explain_stop_key)
        {
            keys.extend(KEYS.into_iter().filter_map(|key| Some((key, fields.get(key)?))));
        }
    }
    // An unset variable leaves an empty text.
    keys.retain(|key, field| {
        let is_empty = field.is_scalar() && list_scalars(&field.to_yaml_value()) == [""];
        if is_empty && *key == "basic_auth" {
            context.note(&*field, "this is empty, so the front asks for no password");
        }
        !is_empty
    });
    keys
}

pub(super) fn list_scalars(value: &YamlValue) -> Vec<String> {
    match value {
        YamlValue::Text(text) | YamlValue::Unquoted(text) => vec![text.clone()],
        YamlValue::List(items) => items.iter().flat_map(list_scalars).collect(),
        YamlValue::Map(pairs) => pairs.iter().flat_map(|(_, value)| list_scalars(value)).collect(),
    }
}

fn read_exposed_ports(context: &ImportContext<'_>, service: &Field<'_>) -> Vec<u16> {
    let Some((_, field)) = service.entries().into_iter().find(|(key, _)| *key == "expose") else {
        return Vec::new();
    };
    let texts = list_scalars(&field.to_yaml_value());
    let numbers = texts.iter().filter_map(|text| text.trim_end_matches("/tcp").parse::<u16>().ok());
    let ports = Vec::from_iter(numbers.filter(|number| *number > 0));
    if ports.len() < texts.len() {
        context.note(&field, "only this project reaches an exposed range or UDP port; for others, list it in ports, as in \"53/udp\", and write listen: auto under x-quorate to keep it private");
    }
    ports
}

pub(super) fn is_zero(field: &Field<'_>) -> bool {
    list_scalars(&field.to_yaml_value()) == ["0"]
}

pub(super) fn is_false(field: &Field<'_>) -> bool {
    list_scalars(&field.to_yaml_value()) == ["false"]
}

/// The IP addresses in any form of the key `address`.
pub(super) fn list_addresses(value: &YamlValue) -> Vec<IpAddr> {
    let texts = list_scalars(value);
    texts.iter().filter_map(|text| text.split('/').next()?.parse().ok()).collect()
}
