//! Where the files of an arriving machine are, and how emulators get access to a machine's files.

use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use quorate_host::beneath::OpenFolder;
use quorate_host::instance_folder::{InstanceFolder, InstanceOwner};
use quorate_host::layout::{DISK_SUFFIX, run_name_prefix};
use quorate_host::machine_files::ARRIVAL_SUFFIX;
use quorate_model::ids::OperationId;

/// A folder that the emulator account owns, used to find that account.
const EMULATOR_OWNED_DIR: &str = "/var/lib/libvirt/qemu";
const ARRIVAL_PREFIX: &str = "move-";

/// The name of an incoming machine's domain. The domain keeps this name while it is on this host.
pub(super) fn incoming_domain_name(owner: &str, operation: OperationId) -> String {
    format!("{}{ARRIVAL_PREFIX}{operation}", run_name_prefix(owner))
}

/// The paths of an incoming overlay and of an incoming whole disk. The machine refers to its disk by that path while it
/// runs here, including when it migrates again.
pub(super) fn incoming_disk_paths(folder: &Path, operation: OperationId) -> [PathBuf; 2] {
    [DISK_SUFFIX, ARRIVAL_SUFFIX].map(|suffix| folder.join(format!("{ARRIVAL_PREFIX}{operation}{suffix}")))
}

/// The migrations that have brought a disk into this instance's folder.
pub(super) fn list_arrivals(folder: &Path) -> io::Result<Vec<OperationId>> {
    let names = OpenFolder::open(folder)?.read_names()?;
    let numbers = names
        .iter()
        .filter_map(|name| name.to_str()?.strip_prefix(ARRIVAL_PREFIX)?.split_once('.')?.0.parse().ok());
    Ok(numbers.map(OperationId).collect())
}

/// Creates a machine's folder if it is missing, and lets emulators traverse it to reach their disk.
pub(super) fn make_machine_folder(folder: &Path) -> anyhow::Result<()> {
    Ok(InstanceFolder::open_or_create(folder, InstanceOwner::Engine)?.allow_traversal(None)?)
}

/// The uid and gid of the account that emulators run as.
pub(super) fn emulator_account() -> Option<(u32, u32)> {
    std::fs::metadata(EMULATOR_OWNED_DIR).ok().map(|owner| (owner.uid(), owner.gid()))
}

/// Makes the emulator account the owner of a file or folder.
pub(super) fn give_to_emulators(path: &Path) -> io::Result<()> {
    emulator_account().map_or(Ok(()), |(uid, gid)| lchown(path, Some(uid), Some(gid)))
}
