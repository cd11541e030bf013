//! Which image a version of a container service means. A tag can name another image tomorrow, or on another node, so a
//! deploy records what it named at that moment.

use serde::{Deserialize, Serialize};

use crate::spec::{ContainerEngine, PullPolicy, ServiceSpec, Workload};
use crate::units::WallMs;

/// The secret with the cluster's registry logins, in the format of Docker's `config.json`.
pub const LOGINS_SECRET: &str = "registry-logins";

/// The image that a tag named at a deploy. At least one of the digest and the ID is known.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ImagePin {
    /// The digest under which a registry has the image. An image that was built on a host has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The engine's ID of the image, if a node had the image at the deploy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// True if the registry offered the image without a login that only one node has. Otherwise nodes copy the image
    /// from one another before they need it.
    pub is_pullable: bool,
}

impl ImagePin {
    pub fn is_same_image(&self, other: &Self) -> bool {
        (self.digest.is_some() && self.digest == other.digest) || (self.id.is_some() && self.id == other.id)
    }

    /// The first digits of the digest or else of the ID, as `docker images --digests` shows them.
    pub fn format_short(&self) -> String {
        let whole = self.digest.as_deref().or(self.id.as_deref()).unwrap_or_default();
        whole.chars().take("sha256:".len() + 12).collect()
    }
}

/// An image as an engine has to provide it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedImage {
    pub engine: ContainerEngine,
    /// The reference in the service file.
    pub name: String,
    pub pull: PullPolicy,
    /// `None` if each node resolves the name by itself.
    pub pin: Option<ImagePin>,
}

impl WantedImage {
    /// `None` if the service is no container.
    pub fn of_service(spec: &ServiceSpec) -> Option<Self> {
        let Workload::Container(container) = &spec.workload else { return None };
        Some(Self {
            engine: container.engine,
            name: container.image.clone(),
            pull: container.pull,
            pin: spec.image_pin.as_deref().cloned(),
        })
    }

    /// The name without its tag and its digest.
    pub fn repository(&self) -> &str {
        let name = self.name.split_once('@').map_or(self.name.as_str(), |(name, _)| name);
        // A colon before the last slash is a registry's port.
        name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(repository, _)| repository)
    }

    /// The digest that the deploy recorded, or else the one in the name.
    pub fn digest(&self) -> Option<&str> {
        let recorded = self.pin.as_ref().and_then(|pin| pin.digest.as_deref());
        recorded.or_else(|| Some(self.name.split_once('@')?.1))
    }

    pub fn id(&self) -> Option<&str> {
        self.pin.as_ref()?.id.as_deref()
    }
}

/// An image in an engine, which users and other nodes may share with this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredImage {
    pub id: String,
    /// The digests and IDs by which a deploy may have recorded it.
    pub hashes: Vec<String>,
    pub tags: Vec<(String, TagOrigin)>,
    /// When it was built or, if the engine says so, last tagged.
    pub tagged_at: WallMs,
    /// True if a container of anybody uses it, even a stopped one.
    pub has_container: bool,
}

/// Who gave an image a tag, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TagOrigin {
    /// This node keeps a recorded image with it.
    Kept,
    /// This node's pull brought the image into the engine.
    Pulled,
    /// A deploy built the image, in the repository of one service. The tag does not say for which cluster.
    Built {
        repository: String,
    },
    /// A deploy has built the image, and is still building others or was interrupted.
    Draft,
    /// Another node that uses this engine, or a release before 0.13.
    OtherNode,
    User,
}

/// The tags to take from an image. The engine deletes an image with its last reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageRemoval {
    pub id: String,
    pub tags: Vec<String>,
    /// True if the reference by digest, which this node's pull has made, goes too.
    pub includes_digest: bool,
}
