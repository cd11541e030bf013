//! A volume as one service of a project mounts it.

use quorate_model::document::{Field, YamlValue, yaml_text};
use quorate_model::mounts::{EMPTY_LABEL, MOVED_LABEL};

use super::extension_keys::EXTENSION;
use super::keys::read_text;
use super::project::ComposeProject;
use crate::context::SourceKey;
use crate::draft::{ServiceDraft, yaml_plain};

const MAX_EMPTY_PATHS: usize = 16;

#[derive(Clone)]
pub(super) struct VolumeUse {
    pub name: String,
    pub target: String,
    pub read_only: bool,
    pub no_copy: bool,
    /// True if each replica has its own.
    pub is_anonymous: bool,
    /// The name that the volume had when it got its data, and that its folder keeps.
    pub was: Option<String>,
    pub may_start_empty: bool,
    pub origin: SourceKey,
}

impl VolumeUse {
    pub fn to_mount(&self) -> YamlValue {
        self.to_mapping([
            Some(("target", yaml_text(&self.target))),
            self.read_only.then(|| ("read_only", yaml_plain(true))),
            self.no_copy.then(|| ("no_copy", yaml_plain(true))),
        ])
    }

    pub fn to_declaration(&self) -> YamlValue {
        self.to_mapping([
            self.was.is_some().then(|| ("alias", yaml_text(&self.name))),
            self.may_start_empty.then(|| ("empty", yaml_plain(true))),
            self.is_anonymous.then(|| ("per_instance", yaml_plain(true))),
        ])
    }

    fn to_mapping(&self, keys: [Option<(&str, YamlValue)>; 3]) -> YamlValue {
        let name = ("name", yaml_text(self.was.as_ref().unwrap_or(&self.name)));
        let pairs = [name].into_iter().chain(keys.into_iter().flatten());
        YamlValue::Map(pairs.map(|(key, value)| (key.to_owned(), value)).collect())
    }
}

impl<'a> ComposeProject<'a> {
    /// One of our own keys under a declared volume, which no service has to mount by that name.
    fn find_volume_key(&self, volume: &str, key: &str) -> Option<Field<'a>> {
        let (declaration, is_used) = self.declared.get(&("volumes", volume.to_owned()))?;
        let (_, own) = declaration.entries().into_iter().find(|(name, _)| *name == EXTENSION)?;
        let (_, field) = own.entries().into_iter().find(|(name, _)| *name == key)?;
        is_used.set(true);
        (!field.is_null()).then_some(field)
    }

    /// Writes the paths of a service that may start without their data, and those whose data are known to be there.
    pub(super) fn write_empty_paths(&self, service: &str, continued: Vec<String>, draft: &mut ServiceDraft) {
        if !continued.is_empty() {
            draft.set(&format!("labels.{MOVED_LABEL}"), yaml_text(continued.join(":")), draft.origin());
        }
        let own = self.extension.find_own(service, "empty");
        let Some(field) = own.or_else(|| self.extension.top.get("empty")) else {
            if !continued.is_empty() {
                draft.set(&format!("labels.{EMPTY_LABEL}"), yaml_text(continued.join(":")), draft.origin());
            }
            return;
        };
        let check_path = |path: &str| {
            let is_path = path.starts_with('/') && !path.contains(':');
            is_path.then(|| path.to_owned()).ok_or("this is no path inside the container")
        };
        let items = field.parse_list(MAX_EMPTY_PATHS).unwrap_or_default();
        let paths = items.iter().filter_map(|item| item.parse_with(256, "write empty: [/data]", check_path));
        draft.set(
            &format!("labels.{EMPTY_LABEL}"),
            yaml_text(Vec::from_iter(paths.chain(continued)).join(":")),
            field,
        );
    }

    pub(super) fn find_former_name(&self, volume: &str) -> Option<String> {
        read_text(&self.find_volume_key(volume, "was")?).filter(|name| !name.is_empty())
    }

    pub(super) fn may_start_empty(&self, volume: &str) -> bool {
        self.find_volume_key(volume, "empty").and_then(|field| field.parse_bool()) == Some(true)
    }
}
