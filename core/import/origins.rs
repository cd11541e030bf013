//! Where Compose has kept the data of a project's volumes, so that a deploy can bring them along.

use std::collections::BTreeMap;

/// The place of a volume's data under Compose.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeSource {
    /// A volume that the file declares, with its `name` if it has one.
    Declared { name: Option<String> },
    /// A folder beside the file, by its absolute path. It is listed even if it stays a mount.
    Folder(String),
}

#[derive(Debug, Clone, Default)]
pub struct ComposeOrigins {
    /// The name of each service in the Compose file, by its name in the cluster.
    pub services: BTreeMap<String, String>,
    /// By the name of the volume in the cluster. Anonymous volumes are known only to their containers.
    pub volumes: BTreeMap<String, VolumeSource>,
}
