//! The interfaces between a container engine's images ([`ImageStore`]) and the rest of the cluster ([`ImageSources`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use quorate_model::host_room::DiskContent;
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::image::{ImageRemoval, StoredImage, WantedImage};
use quorate_model::mounts::ImagePaths;
use quorate_model::names::HostNames;
use quorate_model::spec::{ServiceSpec, Transport};
use serde::{Deserialize, Serialize};

use super::{PrepareProgress, RunId};

/// An image in the format of `docker save`.
pub type ImageArchive = BoxStream<'static, Result<Bytes, String>>;

/// An image that an engine has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldImage {
    pub id: String,
    /// Its digest in the repository that was asked for, if it came from there or was pushed there.
    pub digest: Option<String>,
    /// When it was built, in seconds since 1970.
    pub created: i64,
    /// True if this engine also gives a digest to an image that no registry has ever seen.
    #[serde(default)]
    pub has_unproven_digest: bool,
    /// The hashes of its unpacked layers, which are the same in every engine. Nodes before 0.12 send none.
    #[serde(default)]
    pub layers: Vec<String>,
}

/// The layers of an image that its receiver has already.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeldLayers {
    #[default]
    Nothing,
    /// So many layers, counted from the base. Docker's classic store and Podman reuse a layer only on top of the same ones.
    Lowest(usize),
    /// The files with these paths in an OCI archive, which Docker's containerd store keeps by their hash.
    Blobs(Vec<String>),
}

/// Which logins a registry may be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegistryLogins {
    /// Only the cluster's, so that the answer holds for every node.
    OfCluster,
    /// Also those of this node's account.
    All,
}

/// How a running container is connected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerNetwork {
    pub pid: u32,
    pub address: Option<std::net::Ipv4Addr>,
    /// The engine's file that the container sees as `/etc/hosts`.
    pub hosts_file: Option<std::path::PathBuf>,
    /// The names of services to which its `extra_hosts` give another address.
    pub overridden_names: Vec<String>,
}

/// What an engine has besides its images.
pub trait EngineHoldings: Send + Sync {
    /// Sets the names of services that new containers get.
    fn set_host_names(&self, names: &HostNames);
    /// Returns `None` for a rootless engine.
    fn inspect_network<'a>(
        &'a self,
        owner: &'a str,
        run: &'a RunId,
    ) -> BoxFuture<'a, Result<Option<ContainerNetwork>, String>>;
    /// The `VOLUME`s of an image. `None` if the engine lacks the image.
    fn list_image_paths<'a>(
        &'a self,
        image: &'a WantedImage,
    ) -> BoxFuture<'a, Result<Option<ImagePaths>, String>>;
    /// The folder with the engine's data. `None` while the engine does not answer.
    fn find_data_root(&self) -> Option<std::path::PathBuf>;
    /// The bytes that the engine keeps there. The engine walks its folders for this, which may take minutes.
    fn measure_contents(&self) -> BoxFuture<'_, Result<Vec<(DiskContent, u64)>, String>>;
    fn has_volume<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<bool, String>>;
    fn has_network<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<bool, String>>;
    /// Creates the networks of these services' groups, and keeps them until a call omits them. Returns the failures.
    fn reserve_networks<'a>(
        &'a self,
        owner: &'a str,
        users: &'a [(SlotId, &'a ServiceSpec)],
    ) -> BoxFuture<'a, BTreeMap<SlotId, String>>;
    /// True if a container that a node has started publishes this port of the host.
    fn is_published_by_instance(
        &self,
        port: u16,
        transport: Transport,
    ) -> BoxFuture<'_, Result<bool, String>>;
    /// `None` if the engine does not say.
    fn count_processors(&self) -> BoxFuture<'_, Result<Option<u32>, String>>;
}

/// The images of one engine.
pub trait ImageStore: EngineHoldings {
    /// Gives the store its access to the cluster. Until then it has only registries and this node's own logins.
    fn connect_sources(&self, sources: Arc<dyn ImageSources>);
    /// Looks in the engine alone. A recorded image gets this node's tag.
    fn find_image<'a>(&'a self, image: &'a WantedImage) -> BoxFuture<'a, Result<Option<HeldImage>, String>>;
    /// Returns the digest that the image has in its registry now.
    fn ask_registry<'a>(
        &'a self,
        image: &'a WantedImage,
        logins: RegistryLogins,
    ) -> BoxFuture<'a, Result<String, String>>;
    /// Pulls the image or copies it from another node, unless the engine has it.
    fn fetch_image<'a>(
        &'a self,
        image: &'a WantedImage,
        report_progress: PrepareProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>>;
    fn list_stored_images(&self) -> BoxFuture<'_, Result<Vec<StoredImage>, String>>;
    fn remove_image<'a>(&'a self, removal: &'a ImageRemoval) -> BoxFuture<'a, Result<(), String>>;
    fn export_image<'a>(
        &'a self,
        id: &'a str,
        held: &'a HeldLayers,
    ) -> BoxFuture<'a, Result<ImageArchive, String>>;
}

/// What the cluster adds to registries.
pub trait ImageSources: Send + Sync {
    /// Tells this node from all others that use the same engine. `None` until it knows its cluster.
    fn name_owner(&self) -> Option<String>;
    /// A folder for large temporary files. `None` if the node is stopping.
    fn locate_scratch(&self) -> Option<std::path::PathBuf>;
    /// Returns the content of the secret with the cluster's logins, if there is one.
    fn read_logins(&self) -> BoxFuture<'_, Result<Option<Vec<u8>>, String>>;
    /// Returns the other nodes that have the image for this kind of processor.
    fn find_holders<'a>(&'a self, image: &'a WantedImage) -> BoxFuture<'a, ImageHolders>;
    /// Asks a node for the image with this ID. It may send the held layers too, as nodes before 0.13 do.
    fn open_archive<'a>(
        &'a self,
        node: &'a NodeId,
        image: &'a WantedImage,
        id: &'a str,
        held: &'a HeldLayers,
    ) -> BoxFuture<'a, Result<ImageArchive, String>>;
}

/// What the other nodes have answered when they were asked for an image.
#[derive(Debug, Default)]
pub struct ImageHolders {
    pub found: Vec<(NodeId, HeldImage)>,
    /// The nodes that may have the image, but whose engine does not answer.
    pub silent: Vec<NodeId>,
}
