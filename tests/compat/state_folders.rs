//! Puts files into the state folders of a cluster's instances, and checks later that they are intact.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::cluster::rig::Cluster;

/// The subfolder for the test's files, which keeps them apart from the files that the instance writes.
const KEPT: &str = "kept";

/// By path: the mode, and the bytes of a file or the target of a link.
type Files = BTreeMap<PathBuf, (u32, Vec<u8>)>;

/// The folder `data` of one instance.
pub struct StateFolder {
    /// The instance's slot, such as `db/0`.
    pub slot: String,
    /// The name of the node that holds the folder.
    pub node: Value,
    files: Files,
}

impl StateFolder {
    /// Puts files of several kinds into an instance's state folder on this node. Their content is unique to the
    /// instance.
    pub fn fill(cluster: &Cluster, slot: &str, node: &Value) -> Self {
        let mut folder = Self { slot: slot.to_owned(), node: node.clone(), files: Files::new() };
        let kept = folder.path(cluster).join(KEPT);
        fs::create_dir(&kept).unwrap();
        fs::create_dir_all(kept.join("tables/empty")).unwrap();
        fs::write(kept.join("tables/rows"), format!("a row of {slot}\n").repeat(10_000)).unwrap();
        fs::write(kept.join("key"), slot).unwrap();
        fs::set_permissions(kept.join("key"), Permissions::from_mode(0o600)).unwrap();
        symlink("tables/rows", kept.join("newest")).unwrap();
        folder.files = read_files(&kept, Path::new(""));
        folder
    }

    /// Waits until `count` instances of a service run, and fills the folder of each.
    pub fn fill_all(cluster: &Cluster, service: &str, count: usize) -> Vec<Self> {
        let rows = cluster.running(0, service, count);
        rows.iter().map(|row| Self::fill(cluster, row["slot"].as_str().unwrap(), &row["node"])).collect()
    }

    pub fn path(&self, cluster: &Cluster) -> PathBuf {
        let instances = cluster.data(cluster.place(&self.node)).join("instances");
        instances.join(self.slot.replace('/', ".")).join("data")
    }

    /// Fails unless the node has exactly the files that `fill` wrote.
    #[track_caller]
    pub fn assert_intact(&self, cluster: &Cluster) {
        let found = read_files(&self.path(cluster).join(KEPT), Path::new(""));
        assert!(found == self.files, "{} on {} has other files: {:?}", self.slot, self.node, found.keys());
    }
}

fn read_files(root: &Path, below: &Path) -> Files {
    let folder = root.join(below);
    let mut files = Files::new();
    for entry in fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display())) {
        let entry = entry.unwrap();
        let name = below.join(entry.file_name());
        let metadata = entry.metadata().unwrap();
        let content = if metadata.is_dir() {
            files.extend(read_files(root, &name));
            Vec::new()
        } else if metadata.is_symlink() {
            fs::read_link(entry.path()).unwrap().into_os_string().into_encoded_bytes()
        } else {
            fs::read(entry.path()).unwrap()
        };
        files.insert(name, (metadata.permissions().mode(), content));
    }
    files
}
