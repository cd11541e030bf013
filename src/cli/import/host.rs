//! What a translation needs to know of this host: files, accounts, its time zone and its node.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};

use quorate_assets::archive::pack_small_folder;
use quorate_host::bounded_read::{read_at_most, read_small_text};
use quorate_host::local_discovery::{NodeLockFile, default_data_dir};
use quorate_host::system::Account;
use quorate_import::{HostFile, ImportHost};
use quorate_model::job::parse_time_zone;
use quorate_proto::error::ApiError;

pub(super) struct LocalFiles;

impl ImportHost for LocalFiles {
    fn read_file(&self, path: &str, max_bytes: usize) -> Result<Option<HostFile>, String> {
        match read_regular_file(path, max_bytes) {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            // Python's virtual environments are often called .env, and Compose ignores such a folder.
            Err(_) if path.ends_with("/.env") && Path::new(path).is_dir() => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    fn pack_folder(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
        let folder = Path::new(path);
        folder.is_dir().then(|| pack_small_folder(folder)).transpose().map_err(|error| format!("{error:#}"))
    }

    fn is_missing(&self, path: &str) -> bool {
        matches!(fs::exists(path), Ok(false))
    }

    fn is_present(&self, path: &str) -> bool {
        Path::new(path).exists()
    }

    fn is_same_file(&self, one: &str, other: &str) -> bool {
        let identify = |path: &str| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
        identify(one).is_some_and(|found| identify(other) == Some(found))
    }

    fn find_real_path(&self, path: &str) -> Option<String> {
        fs::canonicalize(path).ok()?.into_os_string().into_string().ok()
    }

    fn list_names(&self, folder: &str) -> Result<Vec<String>, String> {
        let list = || -> io::Result<Vec<String>> {
            fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
        };
        match list() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed.map_err(|error| error.to_string()),
        }
    }

    fn find_home(&self, account: &str) -> Option<String> {
        Some(Account::find(account).ok()??.home).filter(|home| !self.is_missing(home))
    }
}

/// A device is not even opened, and a pipe cannot block the command.
fn read_regular_file(path: &str, max_bytes: usize) -> io::Result<HostFile> {
    let about = fs::metadata(path)?;
    if !about.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let file = fs::File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    Ok(HostFile { bytes: read_at_most(file, max_bytes as u64)?, mode: about.mode() })
}

/// Removes `..` too, because a project is named after its folder.
pub(super) fn make_absolute(path: &Path) -> Result<String, ApiError> {
    let absolute = std::path::absolute(path)
        .map_err(|error| ApiError::usage(format!("{} cannot be read: {error}", path.display()), ""))?;
    let mut clean = PathBuf::new();
    for part in absolute.components() {
        match part {
            Component::ParentDir => _ = clean.pop(),
            _ => clean.push(part),
        }
    }
    Ok(clean.to_string_lossy().into_owned())
}

/// Returns a unit with the drop-ins beside it, or else the file itself.
pub(super) fn list_related_files(path: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    if path.extension().is_some_and(|kind| kind == "service") {
        let entries = fs::read_dir(path.with_extension("service.d")).into_iter().flatten().flatten();
        files.extend(
            entries
                .map(|entry| entry.path())
                .filter(|file| file.extension().is_some_and(|kind| kind == "conf")),
        );
        files.sort();
    }
    files.insert(0, path.to_owned());
    files
}

/// The zone in which this host's cron reads schedules.
pub(super) fn find_time_zone() -> Option<String> {
    let link = fs::read_link("/etc/localtime").unwrap_or_default();
    let linked = link.to_string_lossy().rsplit_once("zoneinfo/").map(|(_, zone)| zone.to_owned());
    parse_time_zone(&linked.or_else(|| read_small_text("/etc/timezone").ok())?).ok()
}

pub(super) fn find_local_node(data_dir: Option<&Path>) -> Option<String> {
    let lock = NodeLockFile::read(&data_dir.map_or_else(default_data_dir, Path::to_owned)).ok()??;
    Some(lock.node.to_string())
}
