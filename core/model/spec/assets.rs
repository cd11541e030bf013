//! The artifact and the configurations that a service names. A spec in State names exact versions of its assets. So a
//! new configuration is a deploy, and a rollback needs no special case.

use serde::{Deserialize, Serialize};

use super::health_check::is_default;
use crate::ids::AssetName;

/// The files that a node puts in place before an instance starts. A deploy fills in the versions that the service file
/// omits.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServiceAssets {
    /// The artifact's name and version. An empty version means the newest.
    pub artifact: Option<(AssetName, String)>,
    /// In the file's order.
    pub configs: Vec<ConfigUse>,
    /// True to also pass host and port in the variables that Sgrid programs expect.
    pub sgrid_variables: bool,
    /// Set by a node that could not put the assets in place. Its guard records this as a failed start.
    pub failure: Option<String>,
}

/// How a service uses a configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigUse {
    /// The configuration's name.
    pub name: AssetName,
    /// The version; 0 means the newest.
    pub version: u64,
    /// The file to write. If `None`, the configuration is passed as environment variables.
    pub path: Option<String>,
    /// What happens when a new version is stored.
    pub on_change: OnChange,
    /// The content, if the service file contains it. The name then refers to no stored configuration.
    #[serde(default, skip_serializing_if = "is_default")]
    pub text: Option<String>,
    /// True if the content is a template over the catalogue.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_template: bool,
    /// The command that has to accept a file before it is put in place. The file's path is appended.
    #[serde(default, skip_serializing_if = "is_default")]
    pub check: Vec<String>,
}

impl ConfigUse {
    /// True if the content is a stored configuration.
    pub fn is_stored(&self) -> bool {
        self.text.is_none()
    }

    /// True if the instance simply gets a copy of a stored version.
    pub fn is_plain(&self) -> bool {
        self.is_stored() && !self.is_template && self.check.is_empty()
    }
}

/// What a new version of a configuration does to a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnChange {
    /// Its instances are replaced, as by any deploy.
    Rollout,
    /// The file is rewritten while the instances keep running, and they receive this signal, if any.
    Rewrite(Option<i32>),
    /// The service keeps its version until it is deployed again.
    Nothing,
}

impl OnChange {
    /// The name used in service files.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rollout => "rollout",
            Self::Rewrite(Some(_)) => "signal",
            Self::Rewrite(None) => "rewrite",
            Self::Nothing => "nothing",
        }
    }
}

impl ServiceAssets {
    /// True if there is nothing to put in place.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The configurations that the service takes from the cluster's store.
    pub fn stored_configs(&self) -> impl Iterator<Item = &ConfigUse> {
        self.configs.iter().filter(|config| config.is_stored())
    }

    /// True if an instance's node needs the catalogue.
    pub fn has_templates(&self) -> bool {
        self.configs.iter().any(|config| config.is_template)
    }

    /// The assets without the parts that may change while an instance runs.
    pub(super) fn fixed_part(&self) -> Self {
        let mut fixed = self.clone();
        for config in &mut fixed.configs {
            if let OnChange::Rewrite(_) = std::mem::replace(&mut config.on_change, OnChange::Nothing) {
                config.version = 0;
                config.text.iter_mut().for_each(String::clear);
            }
        }
        fixed
    }
}
