//! The images that have to be built before a project is deployed.

use std::collections::BTreeMap;

use quorate_model::spec::SecretValues;

use crate::context::SourceKey;

pub(crate) const BUILD_REPOSITORY: &str = "localhost/quorate-build";

/// Which services with a `build` key are built.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum BuildChoice {
    /// The caller cannot build.
    #[default]
    Never,
    /// Those that name no image, and those that are deployed from a build.
    Needed,
    All,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Dockerfile {
    Path(String),
    Inline(String),
}

/// How an image is built. All paths are absolute, as the translation's host knows them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BuildRecipe {
    pub context: String,
    pub dockerfile: Dockerfile,
    pub args: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    pub target: Option<String>,
    pub network: BuildNetwork,
    /// The content of each secret, by the ID under which a step mounts it.
    pub secrets: BTreeMap<String, Vec<u8>>,
    pub no_cache: bool,
    pub pull: bool,
}

impl BuildRecipe {
    /// True if anything that the file passes to the builder contains this text.
    pub(crate) fn has_text(&self, wanted: &str) -> bool {
        let (Dockerfile::Path(dockerfile) | Dockerfile::Inline(dockerfile)) = &self.dockerfile;
        self.args.values().chain(self.labels.values()).chain([dockerfile]).any(|text| text.contains(wanted))
            || self.secrets.values().any(|bytes| String::from_utf8_lossy(bytes).contains(wanted))
    }
}

/// The network of a build's steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuildNetwork {
    Default,
    Isolated,
    Host,
}

/// One build. Services with the same recipe share it.
#[derive(Debug, Clone)]
pub struct BuildRequest {
    /// The first service that has this recipe, by its name in the file.
    pub service: String,
    /// The name of the image without a tag.
    pub repository: String,
    pub recipe: BuildRecipe,
    /// The values in the recipe that the builder's output must not show.
    pub secret_values: SecretValues,
    /// The image of an earlier build that the service is deployed with.
    pub deployed_image: Option<String>,
    /// The engine's ID of that image, if the cluster has recorded it.
    pub deployed_id: Option<String>,
    pub(crate) origin: SourceKey,
}

impl BuildRequest {
    /// The image that the services name until the build is done.
    pub fn provisional_image(&self) -> String {
        self.deployed_image.clone().unwrap_or_else(|| format!("{}:unbuilt", self.repository))
    }
}
