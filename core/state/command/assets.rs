//! Commands about configurations and artifacts.

use std::sync::Arc;

use quorate_model::asset::{ConfigBody, Package};
use quorate_model::env_file::EnvSyntax;
use quorate_model::ids::AssetName;
use quorate_model::level::FeatureLevel;
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

use crate::ReferringForm;

/// A change to a configuration or an artifact.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AssetChange {
    /// Adds a configuration version. Either all services that follow it are deployed, or none.
    PutConfig {
        body: Arc<ConfigBody>,
        /// Refused unless this is the newest version; 0 requires that no version exists.
        replaces: Option<u64>,
        /// If true, services take the version only at their next deploy.
        is_held: bool,
    },
    /// Deletes every version of the configuration.
    DeleteConfig,
    /// Publishes an artifact version whose chunks the nodes already hold.
    Publish(Arc<Package>),
    /// Deletes this version of the artifact, or all versions.
    DeleteArtifact(Option<String>),
}

/// What a model has shown about the versions of a service that have certain plain texts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeparatedVersion {
    /// The digest of those texts.
    pub digest: u64,
    /// When they were deployed.
    pub at: WallMs,
    /// It has no secrets if the texts have no values.
    pub form: ReferringForm<Arc<ConfigBody>>,
}

impl AssetChange {
    pub(super) fn required_level(&self) -> FeatureLevel {
        match self {
            Self::PutConfig { body, .. } if body.env_syntax == EnvSyntax::Dotenv => FeatureLevel::V0_7,
            Self::PutConfig { body, .. } if body.env_syntax == EnvSyntax::Receivers => FeatureLevel::V0_13,
            _ => FeatureLevel::V0_5,
        }
    }

    /// The equivalent command line.
    pub fn to_command_line(&self, name: &AssetName) -> String {
        match self {
            Self::PutConfig { .. } => format!("config put {name}"),
            Self::DeleteConfig => format!("config delete {name}"),
            Self::Publish(package) => format!("publish sha256:{} --name {name}", package.digest),
            Self::DeleteArtifact(None) => format!("unpublish {name}"),
            Self::DeleteArtifact(Some(version)) => format!("unpublish {name}@{version}"),
        }
    }
}
