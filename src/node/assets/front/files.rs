//! The files that a node shares with its front. The folder belongs to the front's account, so no link is followed, and
//! whatever is read is bounded.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::fchown;
use std::path::Path;

use quorate_host::beneath::OpenFolder;
use quorate_host::bounded_read::read_at_most;
use quorate_model::front::{FrontRoutes, FrontStatus, MAX_STATUS_BYTES, ROUTES_FILE, STATUS_FILE};
use serde::de::DeserializeOwned;

const MAX_ROUTES_BYTES: u64 = 16 * 1024 * 1024;
const NEW_FILE: &str = ".new-routes";

fn read_json<T: DeserializeOwned>(folder: &Path, name: &str, limit: u64) -> Option<T> {
    let file = OpenFolder::open(folder).ok()?.open_file(name).ok()?;
    serde_json::from_slice(&read_at_most(file, limit).ok()?).ok()
}

pub(super) fn read_routes(folder: &Path) -> Option<FrontRoutes> {
    read_json(folder, ROUTES_FILE, MAX_ROUTES_BYTES)
}

pub(super) fn read_status(folder: &Path) -> Option<FrontStatus> {
    read_json(folder, STATUS_FILE, MAX_STATUS_BYTES)
}

pub(super) fn remove_status(folder: &Path) -> io::Result<()> {
    OpenFolder::open(folder)?.remove_all(STATUS_FILE)
}

/// Returns the new file. It is not synced, because each start writes it again.
pub(super) fn write_routes(folder: &Path, routes: &FrontRoutes) -> io::Result<File> {
    let folder = OpenFolder::open(folder)?;
    let owner = folder.stat()?;
    folder.remove_all(NEW_FILE)?;
    let mut file = folder.create_file(NEW_FILE)?;
    file.write_all(&serde_json::to_vec(routes)?)?;
    fchown(&file, Some(owner.st_uid), None)?;
    folder.rename(NEW_FILE, &folder, ROUTES_FILE)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_in_the_folder_of_a_front_are_not_followed() {
        let folder = tempfile::tempdir().unwrap();
        let other = folder.path().join("other");
        std::fs::write(&other, "{}").unwrap();
        for name in [NEW_FILE, ROUTES_FILE, STATUS_FILE] {
            std::os::unix::fs::symlink(&other, folder.path().join(name)).unwrap();
        }
        let routes = FrontRoutes { is_cut_off: true, ..FrontRoutes::default() };
        write_routes(folder.path(), &routes).unwrap();
        assert_eq!(read_routes(folder.path()), Some(routes));
        assert_eq!(read_status(folder.path()), None);
        assert_eq!(std::fs::read_to_string(other).unwrap(), "{}");
    }
}
