//! A volume as one service of a project mounts it.

use quorate_model::document::{YamlValue, yaml_text};

use crate::context::SourceKey;
use crate::draft::yaml_plain;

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
