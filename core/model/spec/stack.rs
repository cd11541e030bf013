//! The section `stack`, which makes a service the owner of all volumes of a group's containers.
//!
//! The owner `shop.stack` is an ordinary exclusive service whose one instance does nothing. Its state folder has the
//! volumes, so they share one generation, freeze, standby copy and backup, and every rule about data applies to them
//! unchanged. The containers are its *members*: they need it on their node, and have no data of their own.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::container_options::check_volume_name;
use super::field_values::{is_default, parse_absolute_path};
use super::process::parse_optional;
use super::{ProcessWorkload, ResourceLimits, Workload};
use crate::document::{Field, KeyDoc, YamlMapBuilder, YamlValue, key, yaml_text};
use crate::ids::{NameError, ServiceName, SlotId};
use crate::own_folders::{OwnFolder, is_folder_name, lies_in};

const SUFFIX: &str = ".stack";
const COMMAND: [&str; 2] = ["/proc/self/exe", "hold-volumes"];
const MAX_ITEMS: usize = 256;
/// The top-level keys that the owner's file may have.
pub(super) const OWNER_KEYS: [&str; 11] = [
    "name",
    "group",
    "stack",
    "state",
    "placement",
    "priority",
    "on_isolation",
    "labels",
    "runbook",
    "project_database",
    "before_release",
];

/// What the newest file of a stack says that the stack consists of.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StackSpec {
    pub services: Vec<ServiceName>,
    pub volumes: Vec<StackVolume>,
    /// The member in which `state.snapshot` runs.
    #[serde(skip_serializing_if = "is_default")]
    pub snapshot_in: Option<ServiceName>,
    /// The folders and files of the host that go into the stack's backups.
    #[serde(skip_serializing_if = "is_default")]
    pub folders: Vec<OwnFolder>,
    /// The paths of the host that are left out on purpose.
    #[serde(skip_serializing_if = "is_default")]
    pub excluded_paths: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StackVolume {
    /// The name of its folder. It never changes, so older copies, backups and versions stay valid after a renaming.
    pub name: String,
    /// The name that a renamed volume has for people.
    #[serde(skip_serializing_if = "is_default")]
    pub alias: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub may_start_empty: bool,
    /// True if each instance of a service gets a folder of its own.
    #[serde(skip_serializing_if = "is_default")]
    pub per_instance: bool,
}

impl StackSpec {
    pub fn excludes_path(&self, path: &str) -> bool {
        self.excluded_paths.iter().any(|excluded| lies_in(path, excluded))
    }

    /// The folder of the volume that an operator calls by this name.
    pub fn find_folder<'a>(&'a self, name: &'a str) -> &'a str {
        let renamed = self.volumes.iter().find(|volume| volume.alias.as_deref() == Some(name));
        renamed.map_or(name, |volume| &volume.name)
    }
}

impl ServiceName {
    /// The name of the service that owns the volumes of this stack.
    pub fn of_stack(stack: &str) -> Result<Self, NameError> {
        Self::new(format!("{stack}{SUFFIX}"))
    }

    /// `shop` for `shop.stack`.
    pub fn stack_name(&self) -> &str {
        self.as_str().strip_suffix(SUFFIX).unwrap_or(self.as_str())
    }

    /// `shop` for `shop.stack` and for its slot `shop.stack/0`.
    pub fn find_stack_in(name: &str) -> Option<&str> {
        name.strip_suffix("/0").unwrap_or(name).strip_suffix(SUFFIX)
    }

    /// `db` for `shop-db` in `shop.stack`. It is the same in a copy of the stack under another name.
    pub fn name_within(&self, owner: &Self) -> &str {
        let rest = self.as_str().strip_prefix(owner.stack_name()).and_then(|rest| rest.strip_prefix('-'));
        rest.filter(|rest| rest.starts_with(|c: char| c.is_ascii_alphanumeric())).unwrap_or(self.as_str())
    }

    pub fn first_slot(&self) -> SlotId {
        SlotId { service: self.clone(), ordinal: 0 }
    }
}

impl Workload {
    pub(super) fn of_stack() -> Self {
        Self::Process(ProcessWorkload {
            command: COMMAND.map(str::to_owned).into(),
            environment: BTreeMap::new(),
            working_dir: None,
            user: None,
            port: None,
            limits: ResourceLimits::default(),
        })
    }

    /// True for the idle process of a stack. Only containers write to its state folder.
    pub fn holds_volumes(&self) -> bool {
        matches!(self, Self::Process(process) if process.command == COMMAND && process.user.is_none())
    }
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("stack", "mapping", "none", "stack: {services: [shop-db]}", "In place of spec, for the service GROUP.stack: it runs no program, and its state folder has the volumes of the group's containers").rank_last(),
    key("stack.services", "list", "none", "services: [shop-db]", "The containers of the stack. Each names it in spec.volumes_in"),
    key("stack.volumes", "list", "none", "volumes: [rows]", "The volumes, each as a name or as a mapping"),
    key("stack.volumes.name", "name", "required", "name: rows", "Name of the volume's folder, by which containers mount it"),
    key("stack.volumes.alias", "name", "none", "alias: orders", "Name that lists show and commands accept, after a renaming"),
    key("stack.volumes.empty", "true or false", "false", "empty: true", "Lets the volume start empty at a path that had data"),
    key("stack.volumes.per_instance", "true or false", "false", "per_instance: true", "Gives each instance of a service a folder of its own"),
    key("stack.snapshot_in", "name", "none", "snapshot_in: shop-db", "The service in whose container state.snapshot runs"),
    key("stack.folders", "list", "none", "folders: [{name: data, path: /srv/shop/data}]", "Folders and files of the host that are backed up and restored with the volumes"),
    key("stack.folders.name", "name", "required", "name: data", "Name of the folder in a backup"),
    key("stack.folders.path", "path", "required", "path: /srv/shop/data", "Absolute path on the host"),
    key("stack.folders.only_read", "true or false", "false", "only_read: true", "Restores the folder only on a host that lacks it"),
    key("stack.excluded_paths", "list", "none", "excluded_paths: [/srv/shop/data/cache]", "Paths of the host that backups leave out"),
];

pub(super) fn parse_stack(field: &Field<'_>) -> Option<StackSpec> {
    let map = field.parse_section()?;
    let list = |key| map.get(key).and_then(|field| field.parse_list(MAX_ITEMS)).unwrap_or_default();
    let parse_member = |field: &Field<'_>| field.parse_with(256, "name a service of the group", str::parse);
    let mut stack = StackSpec {
        services: list("services").iter().filter_map(parse_member).collect(),
        volumes: list("volumes").iter().filter_map(parse_volume).collect(),
        snapshot_in: parse_optional(map.get("snapshot_in"), |field| parse_member(&field))?,
        folders: list("folders").iter().filter_map(parse_folder).collect(),
        excluded_paths: list("excluded_paths").iter().filter_map(parse_absolute_path).collect(),
    };
    for (index, one) in stack.folders.iter().enumerate() {
        let clashes = |other: &&OwnFolder| {
            one.name == other.name || lies_in(&one.path, &other.path) || lies_in(&other.path, &one.path)
        };
        if let Some(other) = stack.folders[..index].iter().find(clashes) {
            let message =
                format!("the folders {} and {} overlap or have the same name", other.name, one.name);
            return field.report_error(message, "list only the outer one, and give each a name of its own");
        }
    }
    stack.services.sort();
    stack.services.dedup();
    stack.volumes.sort_by(|one, other| one.name.cmp(&other.name));
    if let Some(pair) = stack.volumes.windows(2).find(|pair| pair[0].name == pair[1].name) {
        let message = format!("two volumes would have the data of {}", pair[0].name);
        return field.report_error(message, "give one of them another name");
    }
    Some(stack)
}

fn parse_folder(item: &Field<'_>) -> Option<OwnFolder> {
    let map = item.parse_section()?;
    let name =
        map.require("name", "write name: data")?.parse_with(256, "write a name such as data", |text| {
            is_folder_name(text).then(|| text.to_owned()).ok_or("this cannot name a folder in a backup")
        })?;
    let path = parse_absolute_path(&map.require("path", "write path: /srv/shop/data")?)?;
    let is_only_read = map.get("only_read").map_or(Some(false), |field| field.parse_bool())?;
    Some(OwnFolder { name, path, is_only_read })
}

fn parse_volume(item: &Field<'_>) -> Option<StackVolume> {
    let parse_name =
        |field: &Field<'_>| field.parse_with(256, "write a name such as data", check_volume_name);
    if item.is_scalar() {
        return Some(StackVolume { name: parse_name(item)?, ..StackVolume::default() });
    }
    let map = item.parse_section()?;
    let flag = |key| map.get(key).map_or(Some(false), |field| field.parse_bool());
    Some(StackVolume {
        name: parse_name(&map.require("name", "write name: data")?)?,
        alias: parse_optional(map.get("alias"), |field| parse_name(&field))?,
        may_start_empty: flag("empty")?,
        per_instance: flag("per_instance")?,
    })
}

pub(super) fn stack_yaml(stack: &StackSpec) -> YamlValue {
    let mut out = YamlMapBuilder::default();
    out.insert("services", YamlValue::List(stack.services.iter().map(yaml_text).collect()));
    out.insert_list("volumes", &stack.volumes, |volume| {
        let mut out = YamlMapBuilder::default();
        out.insert("name", yaml_text(&volume.name));
        out.insert_if_some("alias", volume.alias.as_ref().map(yaml_text));
        out.insert_flag("empty", volume.may_start_empty);
        out.insert_flag("per_instance", volume.per_instance);
        if out.0.len() == 1 { yaml_text(&volume.name) } else { out.into_value() }
    });
    out.insert_if_some("snapshot_in", stack.snapshot_in.as_ref().map(yaml_text));
    out.insert_list("folders", &stack.folders, |folder| {
        let mut out = YamlMapBuilder::default();
        out.insert("name", yaml_text(&folder.name));
        out.insert("path", yaml_text(&folder.path));
        out.insert_flag("only_read", folder.is_only_read);
        out.into_value()
    });
    out.insert_texts("excluded_paths", &stack.excluded_paths);
    out.into_value()
}
