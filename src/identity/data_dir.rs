//! This node's data directory, with its lock, its identity and the cluster's secret.
//!
//! # Safety
//!
//! Two processes with one identity would both act on its claims, and a voter with stale data would break its Raft
//! promises. So these are refused before the data are used:
//!
//! - A second process on the same directory, by the lock on `node.lock`.
//! - A copy or a restored backup of the directory, by its inode and creation time.
//! - A directory from another host, by the machine id.
//! - Another node's directory, by the node's name.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anyhow::{Context, bail};
use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::bounded_read::{SMALL_FILE_BYTES, read_small_text};
use quorate_host::closed_folders::make_data_dir;
use quorate_host::file_modes::{OWNER_ONLY, make_folder, open_private};
use quorate_host::local_discovery::NodeLockFile;
use quorate_host::system;
use quorate_model::ids::{ClusterId, DiskId, Epoch, LeaseEpoch, MachineId, NodeId, RaftId};
use quorate_model::level::REJOIN_REMEDY;
use quorate_state::RaftTiming;
use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};

use super::stored_copies::{check_file, update_copy};

/// The content of `data_dir/identity`. It is readable text, since operators inspect it after a disk was moved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub format: u32,
    pub node: NodeId,
    pub cluster: ClusterId,
    /// The node's Raft id. `None` until the node is admitted.
    pub raft_id: Option<RaftId>,
    /// A random id, chosen when the directory was created.
    pub disk: DiskId,
    /// The host on which the directory was created.
    pub machine: MachineId,
    /// The recovery epoch that the node was last in.
    #[serde(default = "first_epoch")]
    pub epoch: Epoch,
    /// The directory's id in its file system. A copy of the directory has another id.
    #[serde(default)]
    pub folder: Option<String>,
}

/// The CA certificate in a data directory, for third-party clients to trust.
const CA_FILE: &str = "ca.pem";

/// The identity format that marks a log which release 0.1 cannot read.
pub(super) const FORMAT_SINCE_LEVEL_4: u32 = 2;

fn first_epoch() -> Epoch {
    Epoch(1)
}

/// A data directory that this process has locked.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    lock: File,
}

impl DataDir {
    /// Creates the directory if it is missing, locks it, and closes it to other accounts of the host.
    pub fn open(root: &Path) -> anyhow::Result<Self> {
        make_data_dir(root).with_context(|| format!("cannot make data_dir {}", root.display()))?;
        let root = root.canonicalize().with_context(|| format!("cannot find {}", root.display()))?;
        let path = root.join("node.lock");
        let mut options = OpenOptions::new();
        let lock = open_private(&path, options.read(true).write(true).create(true).truncate(false))
            .with_context(|| format!("cannot open {}", path.display()))?;
        if rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            let holder = NodeLockFile::read(&root)
                .ok()
                .flatten()
                .map_or_else(String::new, |n| format!(" (pid {}, {})", n.pid, n.bind));
            bail!("{} is in use by another node{holder}; stop it or choose another data_dir", root.display());
        }
        quorate_guard::data_modes::close_data_dir(&root);
        Ok(Self { root, lock })
    }

    /// The directory, absolute.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Writes which process holds the directory.
    pub fn write_lock_content(&mut self, note: &NodeLockFile) -> anyhow::Result<()> {
        let text = serde_json::to_string(note)?;
        // Overwrite in place, because a full disk might not return the block that truncating frees.
        let width = usize::try_from(self.lock.metadata()?.len()).unwrap_or_default().min(4_096);
        self.lock.rewind()?;
        self.lock.write_all(format!("{text:width$}").as_bytes()).context("cannot write node.lock")?;
        self.lock.set_len(text.len() as u64).context("cannot write node.lock")
    }

    /// Returns the directory's inode and creation time. A rename keeps both, and a copy keeps neither.
    pub fn folder_id(&self) -> Option<String> {
        let metadata = fs::metadata(&self.root).ok()?;
        let created = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        Some(format!("{}.{}", metadata.ino(), created.map_or(0, |created| created.as_nanos())))
    }

    /// The identity, if the directory has one; refused if it is not this node's on this host.
    pub fn load_own_identity(&self, node: &NodeId, machine: &MachineId) -> anyhow::Result<Option<Identity>> {
        let Some(found) = self.load_identity()? else { return Ok(None) };
        check_node_name(&self.root, &found, node)?;
        self.check_origin(&found, machine)?;
        Ok(Some(found))
    }

    /// Checks that the data were created in this directory and on this host.
    pub fn check_origin(&self, found: &Identity, machine: &MachineId) -> anyhow::Result<()> {
        let root = self.root.display();
        let node = &found.node;
        if self.is_copy(found) {
            bail!(
                "{root} is a copy of the data of {node}, or came back from a backup: it may lack what {node} has \
                 promised since. Where other nodes have the cluster: {REJOIN_REMEDY}. If it is all that is left of a \
                 cluster of one node: quorate raft recover --survivors {node} --data-dir {root}"
            );
        }
        if &found.machine != machine {
            bail!(
                "{root} is of {node} on another host or container (machine id {} in {root}/identity, this one is \
                 {machine}). If that one runs no more, give --accept-moved-data as well; for containers made anew, give \
                 them all one host name",
                found.machine
            );
        }
        Ok(())
    }

    /// True if these data were created in another directory.
    pub fn is_copy(&self, found: &Identity) -> bool {
        found.folder.is_some() && found.folder != self.folder_id()
    }

    /// Returns the stored identity, without checking which node it belongs to.
    pub fn load_identity(&self) -> anyhow::Result<Option<Identity>> {
        read_identity(&self.root)
    }

    /// Stores the identity durably and atomically.
    pub fn save_identity(&self, identity: &Identity) -> anyhow::Result<()> {
        let text = serde_json::to_string_pretty(identity)? + "\n";
        save_file(&self.root, "identity", text.as_bytes())
    }

    pub fn load_secret(&self) -> anyhow::Result<Option<String>> {
        let path = self.root.join("secret");
        check_file(&self.root, "secret")?;
        let mut text = String::new();
        match File::open(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("cannot open {}", path.display())),
            Ok(file) => {
                let mode = file.metadata()?.permissions().mode();
                if mode & 0o077 != 0 {
                    bail!("{} can be read by others (mode {mode:o}); chmod 600 it", path.display());
                }
                file.take(SMALL_FILE_BYTES)
                    .read_to_string(&mut text)
                    .with_context(|| format!("cannot read {}", path.display()))?;
            }
        }
        Ok(Some(text.trim().to_owned()))
    }

    pub fn save_secret(&self, secret: &str) -> anyhow::Result<()> {
        // The CA is derived from the secret, so the old certificate is stale.
        let _ = fs::remove_file(self.root.join(CA_FILE));
        // A rotation that the previous cluster left unfinished must not keep its second secret valid.
        remove_file(&self.root, OTHER_SECRET)?;
        update_copy(&self.root, OTHER_SECRET);
        save_file(&self.root, "secret", format!("{secret}\n").as_bytes())
    }
}

pub fn check_node_name(root: &Path, found: &Identity, node: &NodeId) -> anyhow::Result<()> {
    if &found.node != node {
        bail!(
            "{} holds the data of node {}, not of {node}; set node_id to {} or choose another data_dir",
            root.display(),
            found.node,
            found.node
        );
    }
    Ok(())
}

/// Returns the identity in a data directory, without checking which node it belongs to.
pub fn read_identity(root: &Path) -> anyhow::Result<Option<Identity>> {
    let path = root.join("identity");
    check_file(root, "identity")?;
    let text = match read_small_text(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    };
    let found: Identity = serde_json::from_str(&text)
        .with_context(|| format!("{} is damaged, or of a later release", path.display()))?;
    if !(1..=FORMAT_SINCE_LEVEL_4).contains(&found.format) {
        bail!(
            "{} has format {}, this release knows {FORMAT_SINCE_LEVEL_4}; start a later one here",
            path.display(),
            found.format
        );
    }
    Ok(Some(found))
}

/// Writes a small file durably and atomically, readable only by this account.
pub fn save_file(root: &Path, name: &str, bytes: &[u8]) -> anyhow::Result<()> {
    let path = root.join(name);
    replace_file(&path, bytes, Durability::Synced)
        .with_context(|| format!("cannot write {}", path.display()))?;
    update_copy(root, name);
    Ok(())
}

/// The file with the second secret that is accepted while the cluster's secret is rotated.
const OTHER_SECRET: &str = "secret.other";

/// Stores the secret in use, and the other secret that is also accepted.
pub fn save_secrets(root: &Path, current: &str, other: Option<&str>) -> anyhow::Result<()> {
    // Write the other secret first. After a crash in between, the node still has the old secret, with which the new one
    // is sealed in State.
    if let Some(other) = other {
        save_file(root, OTHER_SECRET, format!("{other}\n").as_bytes())?;
    }
    save_file(root, "secret", format!("{current}\n").as_bytes())?;
    if other.is_none() {
        remove_file(root, OTHER_SECRET)?;
    }
    update_copy(root, OTHER_SECRET);
    Ok(())
}

/// Returns the secret that is accepted in addition to the one in use.
pub fn load_other_secret(root: &Path) -> anyhow::Result<Option<String>> {
    let path = root.join(OTHER_SECRET);
    match read_small_text(&path) {
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Returns the stored CA certificates, or an empty text if there are none.
pub fn load_ca_certificates(root: &Path) -> String {
    fs::read_to_string(root.join(CA_FILE)).unwrap_or_default()
}

/// Stores the certificates of the CAs that belong to `secret`, unless the file has exactly those. The file is replaced
/// atomically, because running programs read it.
pub fn save_ca_certificates(root: &Path, secret: &quorate_transport::ClusterSecret) -> anyhow::Result<()> {
    let pem = quorate_transport::update_ca_file(secret, &load_ca_certificates(root))?;
    pem.map_or(Ok(()), |pem| save_file(root, CA_FILE, pem.as_bytes()))
}

/// Moves the membership files of a data directory aside, so that its node can join another cluster. Returns the folder
/// that holds them. The node must be stopped.
pub fn set_membership_aside(root: &Path) -> anyhow::Result<PathBuf> {
    let identity = read_identity(root)?.context("this node belongs to no cluster")?;
    let aside = root.join(format!("left-{}", identity.cluster));
    make_folder(&aside, OWNER_ONLY).with_context(|| format!("cannot make {}", aside.display()))?;
    // Move the identity last: until it is gone, the directory still belongs to the old node.
    move_membership_files(root, &aside, &["secret", "identity"])?;
    Ok(aside)
}

/// Moves the log and the other files that belong to one membership into `aside`, and then the files named in `last`.
pub fn move_membership_files(root: &Path, aside: &Path, last: &[&str]) -> anyhow::Result<()> {
    let others = [
        "raft",
        "raft_timing",
        CLUSTER_ADDRESSES,
        "lease_epoch",
        "audit.jsonl",
        "audit.jsonl.1",
        quorate_history::FOLDER,
        CA_FILE,
        OTHER_SECRET,
    ];
    for name in others.into_iter().chain(last.iter().copied()) {
        match fs::rename(root.join(name), aside.join(name)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("cannot move {name} to {}", aside.display()));
            }
            Ok(()) | Err(_) => {}
        }
    }
    Ok(File::open(root)?.sync_all()?)
}

/// Stores the recovery epoch that the node of a directory is about to enter.
pub fn save_epoch(root: &Path, epoch: Epoch) -> anyhow::Result<()> {
    update_identity(root, |identity| identity.epoch = epoch)
}

/// Makes release 0.1 refuse this directory. That release would skip log entries that it cannot read, and act on the
/// rest.
pub fn refuse_first_release(root: &Path) -> anyhow::Result<()> {
    update_identity(root, |identity| identity.format = FORMAT_SINCE_LEVEL_4)
}

fn update_identity(root: &Path, change: impl FnOnce(&mut Identity)) -> anyhow::Result<()> {
    let path = root.join("identity");
    check_file(root, "identity")?;
    let text = read_small_text(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let mut identity: Identity = serde_json::from_str(&text)?;
    change(&mut identity);
    save_file(root, "identity", (serde_json::to_string_pretty(&identity)? + "\n").as_bytes())
}

/// Forgets the lease epoch: a new disk has held no lease yet.
pub fn remove_lease_epoch(root: &Path) -> anyhow::Result<()> {
    remove_file(root, "lease_epoch")
}

/// Removes a file of the data directory, if it exists.
pub fn remove_file(root: &Path, name: &str) -> anyhow::Result<()> {
    match fs::remove_file(root.join(name)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {name} from {}", root.display()))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Stores the epoch of the lease that is about to be used.
pub fn save_lease_epoch(root: &Path, epoch: LeaseEpoch) -> anyhow::Result<()> {
    // The first renewal after a restart must not wait for the disk to store what is already there.
    if load_lease_epoch(root).is_ok_and(|stored| stored == Some(epoch)) {
        return Ok(());
    }
    save_file(root, "lease_epoch", format!("{epoch}\n").as_bytes())
}

/// Stores Raft's timing from State. Raft needs it at the next start, before State can be read.
pub fn save_raft_timing(root: &Path, timing: RaftTiming) -> anyhow::Result<()> {
    save_file(root, "raft_timing", (serde_json::to_string(&timing)? + "\n").as_bytes())
}

/// Raft's timing as it was last stored.
pub fn load_raft_timing(root: &Path) -> anyhow::Result<Option<RaftTiming>> {
    let path = root.join("raft_timing");
    match read_small_text(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        Ok(text) => serde_json::from_str(&text).with_context(|| format!("{} is damaged", path.display())),
    }
}

/// The file with the addresses at which an agent asks for the leader. Only an agent's directory has it.
const CLUSTER_ADDRESSES: &str = "cluster_addresses";

/// Stores the node-to-node addresses of the nodes with a log.
pub fn save_cluster_addresses(root: &Path, addresses: &[String]) -> anyhow::Result<()> {
    save_file(root, CLUSTER_ADDRESSES, (addresses.join("\n") + "\n").as_bytes())
}

/// Returns the addresses that an agent has stored. `None` in the directory of a node with a log.
pub fn load_cluster_addresses(root: &Path) -> anyhow::Result<Option<Vec<String>>> {
    let path = root.join(CLUSTER_ADDRESSES);
    match read_small_text(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        Ok(text) => Ok(Some(text.split_whitespace().map(str::to_owned).collect())),
    }
}

/// Marks the directory as belonging to a node with a log.
pub fn remove_cluster_addresses(root: &Path) -> anyhow::Result<()> {
    remove_file(root, CLUSTER_ADDRESSES)
}

/// The epoch of the last lease ever held with a data directory.
pub fn load_lease_epoch(root: &Path) -> anyhow::Result<Option<LeaseEpoch>> {
    let path = root.join("lease_epoch");
    match read_small_text(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        Ok(text) => {
            let number = text.trim().parse();
            Ok(Some(LeaseEpoch(number.with_context(|| format!("{} is damaged", path.display()))?)))
        }
    }
}

/// The host's machine id, or its host name if it has none.
pub fn machine_id() -> MachineId {
    let known = fs::read_to_string("/etc/machine-id").unwrap_or_default();
    let known = known.trim();
    if known.is_empty() { MachineId(format!("host-{}", system::name())) } else { MachineId(known.to_owned()) }
}

pub fn random_hex(bytes: usize) -> String {
    (0..bytes).map(|_| format!("{:02x}", rand::random::<u8>())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(node: &str) -> Identity {
        Identity {
            format: 1,
            node: node.parse().unwrap(),
            cluster: ClusterId("c".to_owned()),
            raft_id: Some(RaftId(3)),
            disk: DiskId(random_hex(16)),
            machine: MachineId("m".to_owned()),
            epoch: Epoch(1),
            folder: None,
        }
    }

    #[test]
    fn a_data_directory_has_one_process_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = DataDir::open(dir.path()).unwrap();
        first
            .write_lock_content(&NodeLockFile {
                pid: 42,
                bind: "127.0.0.1:7000".to_owned(),
                ..NodeLockFile::default()
            })
            .unwrap();
        let error = DataDir::open(dir.path()).unwrap_err().to_string();
        assert!(error.contains("pid 42, 127.0.0.1:7000"), "{error}");
        drop(first);
        DataDir::open(dir.path()).unwrap();
    }

    #[test]
    fn identity_of_another_node_or_host_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        let n1 = "n1".parse().unwrap();
        let here = MachineId("m".to_owned());
        assert_eq!(data.load_own_identity(&n1, &here).unwrap(), None);
        let kept = sample("n1");
        data.save_identity(&kept).unwrap();
        assert_eq!(data.load_own_identity(&n1, &here).unwrap(), Some(kept));
        let other = data.load_own_identity(&"n2".parse().unwrap(), &here).unwrap_err().to_string();
        assert!(other.contains("data of node n1"), "{other}");
        let copy = data.load_own_identity(&n1, &MachineId("x".to_owned())).unwrap_err().to_string();
        assert!(copy.contains("--accept-moved-data"), "{copy}");
    }

    #[test]
    fn a_copied_directory_is_refused_and_a_moved_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let here = MachineId("m".to_owned());
        let n1 = "n1".parse().unwrap();
        let first = dir.path().join("first");
        let moved = dir.path().join("moved");
        let copy = dir.path().join("copy");
        let data = DataDir::open(&first).unwrap();
        data.save_identity(&Identity { folder: data.folder_id(), ..sample("n1") }).unwrap();
        drop(data);
        fs::rename(&first, &moved).unwrap();
        assert!(DataDir::open(&moved).unwrap().load_own_identity(&n1, &here).is_ok());
        fs::create_dir(&copy).unwrap();
        fs::copy(moved.join("identity"), copy.join("identity")).unwrap();
        let refused = DataDir::open(&copy).unwrap().load_own_identity(&n1, &here).unwrap_err().to_string();
        assert!(refused.contains("is a copy of the data of n1"), "{refused}");
    }

    #[test]
    fn what_was_done_in_a_cluster_that_is_left_is_kept_with_it() {
        let dir = tempfile::tempdir().unwrap();
        DataDir::open(dir.path()).unwrap().save_identity(&sample("n1")).unwrap();
        fs::write(dir.path().join("audit.jsonl"), "{\"revision\":900}\n").unwrap();
        let kept = set_membership_aside(dir.path()).unwrap();
        // The revisions of the next cluster begin anew.
        assert!(kept.join("audit.jsonl").exists() && !dir.path().join("audit.jsonl").exists());
    }

    #[test]
    fn a_secret_that_others_can_read_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        assert_eq!(data.load_secret().unwrap(), None);
        data.save_secret("a-secret-of-all-nodes").unwrap();
        assert_eq!(data.load_secret().unwrap().as_deref(), Some("a-secret-of-all-nodes"));
        fs::set_permissions(dir.path().join("secret"), fs::Permissions::from_mode(0o644)).unwrap();
        assert!(data.load_secret().unwrap_err().to_string().contains("chmod 600"));
    }
}
