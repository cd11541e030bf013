//! The record of what takes the place of plain values in the versions of a container.

use quorate_model::ids::AssetName;
use quorate_model::spec::{ConfigUse, ContainerTexts, ServiceSpec};
use serde::{Deserialize, Serialize};

/// The texts of a version with references, and the secrets that have their values. `T` is a secret's content in a
/// command, and the number of its version in State.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReferringForm<T> {
    pub texts: ContainerTexts,
    /// The versions of the secrets that had some of those texts as a whole. The form fits only a spec with all of them.
    pub sources: Vec<(AssetName, u64)>,
    /// Those of them that have nothing else.
    pub emptied: Vec<AssetName>,
    pub secrets: Vec<FormSecret<T>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormSecret<T> {
    pub name: AssetName,
    /// The file whose content the spec had; `None` for the values of references.
    pub path: Option<String>,
    pub content: T,
}

impl ReferringForm<u64> {
    pub(crate) fn fits(&self, spec: &ServiceSpec) -> bool {
        let is_used = |(name, version): &(AssetName, u64)| {
            spec.assets.stored_configs().any(|config| config.name == *name && config.version == *version)
        };
        self.sources.iter().all(is_used)
    }

    pub(crate) fn apply_to(&self, plain: &ServiceSpec) -> ServiceSpec {
        let mut spec = plain.clone();
        spec.set_texts(self.texts.clone());
        let configs = &mut spec.assets.configs;
        configs.retain(|config| config.path.is_some() || !self.emptied.contains(&config.name));
        for FormSecret { name, path, content } in &self.secrets {
            let secret = ConfigUse::of_project(name.clone(), *content, path.clone());
            match configs.iter_mut().find(|config| path.is_some() && config.path == *path) {
                Some(inline) => *inline = ConfigUse { is_executable: inline.is_executable, ..secret },
                None => configs.push(secret),
            }
        }
        spec
    }
}
