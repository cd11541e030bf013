//! The paths in a node's data directory, and the environment of an instance. Knows names only, and opens nothing.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_model::database::{DatabaseKind, POSTGRES_FOLDER};
use quorate_model::effect::StartInstance;
use quorate_model::ids::{InstanceId, NodeId, OperationId, SlotId, Token};

use crate::ports::RunId;
use crate::system::Account;

/// The file name suffix of a virtual machine's disk in its slot's folder.
pub const DISK_SUFFIX: &str = ".overlay.qcow2";

/// The folder of instances' folders, in the data directory and in a state root.
pub const INSTANCES: &str = "instances";
/// The folder of a state root with the data that were put aside.
pub const DELETED: &str = "deleted";
/// The folder of a state root with the copies that migrations bring.
pub const STAGING: &str = "staging";
/// The folder of a state root with the standby copies.
pub const STANDBY: &str = "standby";

/// The `PATH` of a process whose spec does not set one.
pub const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataLayout {
    root: PathBuf,
}

impl DataLayout {
    /// The layout of the data directory at `root`, which must be absolute: processes with other working folders use it.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The folder on whose file system state folders, standby copies, incoming copies and put-aside data lie: a link to
    /// the [state disk](crate::state_disk), or else the data directory. The link leads nowhere while the disk is missing.
    pub fn state_root(&self) -> PathBuf {
        let link = self.state_link();
        if link.is_symlink() { link } else { self.root.clone() }
    }

    pub(crate) fn state_link(&self) -> PathBuf {
        self.root.join("state-disk")
    }

    /// The folder of the guard's records on disk.
    pub fn guard_dir(&self) -> PathBuf {
        self.root.join("guard")
    }

    pub fn guard_socket(&self) -> PathBuf {
        self.guard_dir().join("socket")
    }

    /// The folder of one slot: kept over restarts and new grants on this node.
    pub fn instance_dir(&self, slot: &SlotId) -> PathBuf {
        self.instances_root().join(slot_dir_name(slot))
    }

    /// The folder of all slots' folders.
    pub fn instances_root(&self) -> PathBuf {
        self.root.join(INSTANCES)
    }

    /// The state folder of one slot, if its spec names one.
    pub fn state_dir(&self, slot: &SlotId, state_dir: Option<&str>) -> Option<PathBuf> {
        state_dir.map(|dir| self.instance_dir(slot).join(dir))
    }

    pub fn logs_dir(&self, slot: &SlotId) -> PathBuf {
        self.root.join("logs").join(slot_dir_name(slot))
    }

    /// The folders that have a subfolder for each slot.
    pub fn slot_parent_dirs(&self) -> Vec<PathBuf> {
        vec![self.instances_root(), self.root.join("logs"), self.state_link().join(INSTANCES)]
    }

    /// The folder for the data of deleted services, and for state folders that were moved aside.
    pub fn deleted_root(&self) -> PathBuf {
        self.state_root().join(DELETED)
    }

    /// Holds, by slot, the copies of artifacts that instances run in.
    pub fn unpacked_root(&self) -> PathBuf {
        self.root.join("unpacked")
    }

    /// The folder for an operation's state copy until its instance starts.
    pub fn staging_dir(&self, operation: OperationId) -> PathBuf {
        self.staging_root().join(operation.to_string())
    }

    /// The folder of all state copies.
    pub fn staging_root(&self) -> PathBuf {
        self.state_root().join(STAGING)
    }

    /// The folder of this node's standby copies.
    pub fn standby_root(&self) -> PathBuf {
        self.state_root().join(STANDBY)
    }
}

/// Returns a name that identifies a data directory's guard on this host. Its control groups are below `quorate/NAME`,
/// and its run records below `/run/quorate/NAME`.
pub fn guard_name(root: &Path) -> String {
    format!("{:016x}", xxhash_rust::xxh3::xxh3_64(root.as_os_str().as_encoded_bytes()))
}

/// Escapes a slot's name for a systemd slice, in which a dash separates levels of the hierarchy.
fn slice_slot_name(slot: &SlotId) -> String {
    slot_dir_name(slot).replace('-', "\\x2d")
}

/// The control groups of a data directory's instances, as paths from the root of each tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CgroupNames {
    guard: String,
}

impl CgroupNames {
    /// The groups of the guard with that name.
    pub fn new(guard: impl Into<String>) -> Self {
        Self { guard: guard.into() }
    }

    /// The parent group of native processes, and of runs whose engine takes a control group path.
    pub fn cgroup_root(&self) -> String {
        format!("quorate/{}", self.guard)
    }

    /// The parent group of runs whose engine takes a systemd slice.
    pub fn slice_root(&self) -> String {
        format!("quorate.slice/quorate-{}.slice", self.guard)
    }

    /// The name of a slot's slice in systemd.
    pub fn slice_name(&self, slot: &SlotId) -> String {
        format!("quorate-{}-{}.slice", self.guard, slice_slot_name(slot))
    }

    /// A slot's group, from the root of a tree.
    pub fn cgroup_path(&self, slot: &SlotId, slice: bool) -> String {
        if slice {
            format!("{}/{}", self.slice_root(), self.slice_name(slot))
        } else {
            format!("{}/{}", self.cgroup_root(), slot_dir_name(slot))
        }
    }

    /// The slot whose group in [`CgroupNames::slice_root`] has that name.
    pub fn parse_slice_name(&self, name: &str) -> Option<SlotId> {
        let rest = name.strip_prefix(&format!("quorate-{}-", self.guard))?;
        parse_slot_dir_name(&rest.strip_suffix(".slice")?.replace("\\x2d", "-"))
    }
}

/// A slot as a file name; unambiguous, since an ordinal holds no dot.
pub fn slot_dir_name(slot: &SlotId) -> String {
    format!("{}.{}", slot.service, slot.ordinal)
}

/// Identifies a slot's data that were moved aside, because its service was deleted or the data were superseded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftData {
    pub slot: SlotId,
    /// The slot's highest token when its service was deleted, or the generation of superseded data.
    pub token: Token,
    /// True if newer data exist for the slot. Superseded data are not restored automatically by a start.
    pub superseded: bool,
}

/// The folder name suffix of superseded data.
const SUPERSEDED: &str = "@old";

impl LeftData {
    pub fn folder_name(&self) -> String {
        let mark = if self.superseded { SUPERSEDED } else { "" };
        format!("{}@{}{mark}", slot_dir_name(&self.slot), self.token)
    }

    pub fn parse_folder_name(name: &str) -> Option<Self> {
        let (rest, superseded) = match name.strip_suffix(SUPERSEDED) {
            Some(rest) => (rest, true),
            None => (name, false),
        };
        let (slot, token) = rest.rsplit_once('@')?;
        Some(Self { slot: parse_slot_dir_name(slot)?, token: token.parse().ok()?, superseded })
    }
}

/// The prefix of the names of all runs of a node, in engines that name them.
pub fn run_name_prefix(owner: &str) -> String {
    format!("quorate-{owner}-")
}

/// Returns a run's name in its engine. The name includes the owner, so that a node never touches runs of others.
pub fn run_name(owner: &str, run: &RunId) -> String {
    format!(
        "{}{}-{}-{}",
        run_name_prefix(owner),
        slot_dir_name(&run.instance.slot),
        run.instance.token,
        run.restart
    )
}

/// Parses a run's name. Returns `None` unless the run belongs to this owner.
pub fn parse_run_name(owner: &str, name: &str) -> Option<RunId> {
    let rest = name.strip_prefix(&run_name_prefix(owner))?;
    let (rest, restart) = rest.rsplit_once('-')?;
    let (slot, token) = rest.rsplit_once('-')?;
    let id = InstanceId { slot: parse_slot_dir_name(slot)?, token: token.parse().ok()? };
    Some(RunId { instance: id, restart: restart.parse().ok()? })
}

pub fn parse_slot_dir_name(name: &str) -> Option<SlotId> {
    let (service, ordinal) = name.rsplit_once('.')?;
    Some(SlotId { service: service.parse().ok()?, ordinal: ordinal.parse().ok()? })
}

/// Returns the full environment of a process: basic variables such as `PATH`, those from its spec, and those that
/// identify the instance. The spec cannot override the identifying variables.
pub fn process_environment(
    layout: &DataLayout,
    node: &NodeId,
    start: &StartInstance,
    account: &Account,
) -> BTreeMap<String, String> {
    let mut all = BTreeMap::from([
        ("PATH".to_owned(), DEFAULT_PATH.to_owned()),
        ("LANG".to_owned(), "C.UTF-8".to_owned()),
        ("HOME".to_owned(), account.home.clone()),
        ("USER".to_owned(), account.name.clone()),
        ("LOGNAME".to_owned(), account.name.clone()),
    ]);
    all.extend(instance_variables(layout, node, start));
    all
}

/// Returns the variables from an instance's spec and those that identify it, without basic ones such as `PATH`.
pub fn instance_variables(
    layout: &DataLayout,
    node: &NodeId,
    start: &StartInstance,
) -> BTreeMap<String, String> {
    let mut all = start.spec.workload.environment().cloned().unwrap_or_default();
    let slot = &start.id.slot;
    // Programs written for other platforms expect `HOST` and `PORT`. Values in the spec take precedence.
    let port = start.spec.workload.listen_port().map(|port| port.to_string());
    // A program that listens on `HOST` has to answer on its floating addresses too.
    let host = match start.spec.addresses.iter().map(|address| address.ip.is_ipv6()).max() {
        None => start.host.as_str(),
        Some(false) => "0.0.0.0",
        Some(true) => "::",
    };
    let floating = start.spec.addresses.first();
    all.extend(floating.map(|address| ("QUORATE_ADDRESS".to_owned(), address.ip.to_string())));
    let defaults = [("HOST", Some(host.to_owned())), ("PORT", port.clone())];
    // A container that is found by name listens where its image says, and does not have the host's address.
    let options = start.spec.container_options();
    let has_defaults = !options.joins_group && options.aliases.is_empty() && !options.no_host_variables;
    for (name, value) in
        defaults.into_iter().filter_map(|(name, value)| Some((name, value.filter(|_| has_defaults)?)))
    {
        all.entry(name.to_owned()).or_insert(value);
    }
    all.extend(port.map(|port| ("QUORATE_PORT".to_owned(), port)));
    let identity = [
        ("QUORATE_HOST", start.host.clone()),
        ("QUORATE_LOGS_DIR", layout.logs_dir(slot).display().to_string()),
        ("QUORATE_FENCING_TOKEN", start.id.token.to_string()),
        ("QUORATE_SERVICE", slot.service.to_string()),
        ("QUORATE_SLOT", slot.to_string()),
        ("QUORATE_INSTANCE", start.id.to_string()),
        ("QUORATE_NODE", node.to_string()),
        ("QUORATE_INSTANCE_DIR", layout.instance_dir(slot).display().to_string()),
    ];
    all.extend(identity.map(|(name, value)| (name.to_owned(), value)));
    if let Some(state) = layout.state_dir(slot, start.spec.state.dir.as_deref()) {
        all.insert("QUORATE_STATE_DIR".to_owned(), state.display().to_string());
        if start.spec.database.as_ref().is_some_and(|it| it.kind == DatabaseKind::Postgres) {
            add_postgres_variables(&mut all, &layout.instance_dir(slot), &state.join(POSTGRES_FOLDER));
        }
    }
    all
}

/// Tells PostgreSQL's own programs and pgBackRest where this member is, since its paths differ from host to host.
fn add_postgres_variables(all: &mut BTreeMap<String, String>, sockets: &Path, data: &Path) {
    let port = all.get("QUORATE_PORT").cloned().unwrap_or_default();
    for (names, value) in [
        (["PGDATA", "PGBACKREST_PG1_PATH"], data.display().to_string()),
        (["PGHOST", "PGBACKREST_PG1_SOCKET_PATH"], sockets.display().to_string()),
        (["PGPORT", "PGBACKREST_PG1_PORT"], port),
    ] {
        all.extend(names.map(|name| (name.to_owned(), value.clone())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_and_their_folders_name_one_another() {
        for text in ["web/0", "a.1/2", "x-y_z/4294967295"] {
            let slot: SlotId = text.parse().unwrap();
            assert_eq!(parse_slot_dir_name(&slot_dir_name(&slot)), Some(slot));
        }
        assert_eq!(parse_slot_dir_name("noordinal"), None);
        let names = CgroupNames::new("0123");
        for text in ["web/0", "a-b.c/12"] {
            let slot: SlotId = text.parse().unwrap();
            assert_eq!(names.parse_slice_name(&names.slice_name(&slot)), Some(slot));
        }
        let dashed = "a-b/1".parse().unwrap();
        assert_eq!(
            names.cgroup_path(&dashed, true),
            "quorate.slice/quorate-0123.slice/quorate-0123-a\\x2db.1.slice"
        );
        assert_eq!(parse_slot_dir_name("../etc.0"), None);
        for superseded in [false, true] {
            let slot = "a-b.1/12".parse().unwrap();
            let token = "2.345".parse().unwrap();
            let left = LeftData { slot, token, superseded };
            assert_eq!(LeftData::parse_folder_name(&left.folder_name()), Some(left));
        }
        assert_eq!(LeftData::parse_folder_name(".ages"), None);
    }
}
