//! The artifact and configurations of a service, compared with their newest versions. Scripts rely on the field names.

use quorate_model::ids::AssetName;
use quorate_model::spec::ServiceAssets;
use quorate_state::State;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An artifact or a configuration that a service uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AssetView {
    /// `artifact`, `config` or `secret`.
    pub kind: String,
    /// Its name.
    pub name: AssetName,
    /// The deployed version.
    pub version: String,
    /// The newest version, which a deploy uses if the spec names no version.
    pub newest: String,
}

pub(crate) fn asset_views(state: &State, assets: &ServiceAssets) -> Vec<AssetView> {
    let artifact = assets.artifact.iter().filter_map(|(name, version)| {
        Some(AssetView {
            kind: "artifact".to_owned(),
            name: name.clone(),
            version: version.clone(),
            newest: state.find_package(name, "")?.version.clone(),
        })
    });
    let configs = assets.stored_configs().filter_map(|config| {
        let (number, newest) = state.configs.find_version(&config.name, 0)?;
        let kind = if newest.content.sealed_by.is_some() { "secret" } else { "config" };
        Some(AssetView {
            kind: kind.to_owned(),
            name: config.name.clone(),
            version: config.version.to_string(),
            newest: number.to_string(),
        })
    });
    artifact.chain(configs).collect()
}
