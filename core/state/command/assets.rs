//! Commands about configurations and artifacts. Known since level 7.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::asset::{ConfigBody, Package};
use crate::ids::AssetName;

/// What is done with the asset of one name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AssetChange {
    /// A new version, taken at once by all services that follow it, or by none.
    PutConfig {
        /// What it holds.
        body: Arc<ConfigBody>,
        /// Refused unless this is the newest version; 0 if there is to be none.
        replaces: Option<u64>,
        /// No service takes it before its next deploy.
        is_held: bool,
    },
    /// Forgets every version.
    DeleteConfig,
    /// A new version, whose chunks the nodes hold already.
    Publish(Arc<Package>),
    /// Forgets this version, or every one.
    DeleteArtifact(Option<String>),
}

impl AssetChange {
    /// As an operator would have typed it.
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
