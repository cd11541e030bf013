//! Lets services that run under their own account reach their folders. Every folder on the way must be open to that
//! account, and root's home is not. So root's default directories are kept outside of it. The mode of a folder that is
//! not Quorate's own is never changed: the error names it instead.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

use crate::file_modes::{OWNER_ONLY, PASS_THROUGH, make_folder, make_passable};
use crate::local_discovery::{default_data_dir, default_demo_dir, is_node_dir};
use crate::progress::print_progress;
use crate::system::Account;

/// Where root's default directories are kept if its home is closed.
const SYSTEM_STATE: &str = "/var/lib/quorate";

/// Returns the first folder on the way to `path`, or `path` itself, whose mode keeps `account` out. Without an account,
/// the mode for others counts. Access control lists are not read, so the result only explains; it must not refuse.
pub fn find_closed_folder(path: &Path, account: Option<&Account>) -> Option<PathBuf> {
    let existing = path.ancestors().find_map(|above| above.canonicalize().ok())?;
    let is_closed = |folder: &&Path| {
        let Ok(metadata) = fs::metadata(folder) else { return false };
        let search_bit = match account {
            Some(account) if account.uid == 0 => return false,
            Some(account) if account.uid == metadata.uid() => 0o100,
            Some(account) if account.groups.contains(&metadata.gid()) => 0o010,
            _ => 0o001,
        };
        metadata.is_dir() && metadata.mode() & search_bit == 0
    };
    existing.ancestors().filter(is_closed).last().map(Path::to_owned)
}

/// Says how to open a folder that [`find_closed_folder`] returned.
pub fn describe_opening(folder: &Path) -> String {
    let text = folder.display().to_string();
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    let word = if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) };
    format!("`chmod a+x {word}` lets accounts pass through it without listing it")
}

/// Creates the data directory of a node or a demo if it is missing. If it is one of root's default directories and
/// would lie in a closed folder, it is created in `/var/lib/quorate`, and `dir` becomes a link to it.
pub fn make_data_dir(dir: &Path) -> io::Result<()> {
    // Whoever sets `XDG_STATE_HOME` has chosen the place.
    let is_default = std::env::var_os("XDG_STATE_HOME").is_none_or(|chosen| chosen.is_empty())
        && (dir == default_data_dir() || dir == default_demo_dir());
    if is_default
        && rustix::process::geteuid().is_root()
        && !dir.exists()
        && find_closed_folder(dir, None).is_some()
    {
        // If that folder cannot be used, the home still serves for everything but `user`.
        if let Ok(target) = link_to_new_folder(dir, Path::new(SYSTEM_STATE)) {
            print_progress(&format!(
                "the data are kept in {}, where services with their own account can reach them; {} is a link to it",
                target.display(),
                dir.display()
            ));
        }
    }
    make_folder(dir, PASS_THROUGH)
}

/// Creates a folder in `parent`, and makes `link` point to it. An existing folder is never used: it belongs to another
/// home, or its link was removed in order to start again.
fn link_to_new_folder(link: &Path, parent: &Path) -> io::Result<PathBuf> {
    make_folder(parent, PASS_THROUGH)?;
    // The folder may be another node's data directory, or belong to an account that could replace what is put there.
    let found = fs::metadata(parent)?;
    if found.uid() != rustix::process::geteuid().as_raw() || found.mode() & 0o022 != 0 || is_node_dir(parent)
    {
        return Err(io::Error::other(format!("{} is used for something else", parent.display())));
    }
    link.parent().map_or(Ok(()), |above| make_folder(above, PASS_THROUGH))?;
    let name = link.file_name().unwrap_or_default().display();
    let mut target = parent.join(name.to_string());
    for number in 2.. {
        match DirBuilder::new().mode(OWNER_ONLY).create(&target) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                target = parent.join(format!("{name}-{number}"));
            }
            made => {
                made?;
                break;
            }
        }
    }
    // The folder of an earlier link was removed.
    if link.read_link().is_ok_and(|old| old.starts_with(parent) && (old == target || !old.exists())) {
        fs::remove_file(link)?;
    }
    make_passable(&target)
        .and_then(|()| symlink(&target, link))
        .inspect_err(|_| drop(fs::remove_dir(&target)))?;
    Ok(target)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_first_closed_folder_is_found_for_each_account() {
        let dir = tempfile::tempdir_in("/tmp").unwrap();
        let home = dir.path().canonicalize().unwrap().join("it's home");
        make_folder(&home.join("inner"), OWNER_ONLY).unwrap();
        fs::set_permissions(dir.path(), PermissionsExt::from_mode(0o755)).unwrap();
        fs::set_permissions(&home, PermissionsExt::from_mode(0o750)).unwrap();
        let missing = home.join("inner/not/there");
        assert_eq!(find_closed_folder(&missing, None), Some(home.clone()));
        let gid = fs::metadata(&home).unwrap().gid();
        let member =
            Account { name: "db".to_owned(), uid: 60_001, gid, groups: vec![gid], home: "/".to_owned() };
        assert_eq!(find_closed_folder(&missing, Some(&member)), Some(home.join("inner")));
        assert_eq!(find_closed_folder(&missing, Some(&Account::current().unwrap())), None);
        assert!(describe_opening(&home).contains(r"/it'\''s home'`"));
    }

    #[test]
    fn no_data_go_into_a_folder_that_others_can_change_or_that_a_node_uses() {
        let dir = tempfile::tempdir().unwrap();
        let system = dir.path().join("lib");
        let link = dir.path().join("state/node");
        make_folder(&system, 0o777).unwrap();
        assert!(link_to_new_folder(&link, &system).is_err());
        fs::set_permissions(&system, PermissionsExt::from_mode(PASS_THROUGH)).unwrap();
        fs::write(system.join("identity"), "").unwrap();
        assert!(link_to_new_folder(&link, &system).is_err());
        assert!(!system.join("node").exists() && !link.is_symlink());
    }

    #[test]
    fn a_new_link_never_points_to_the_data_of_another() {
        let dir = tempfile::tempdir().unwrap();
        let system = dir.path().join("lib");
        let at = |home: &str| dir.path().join(home).join("state/node");
        assert_eq!(link_to_new_folder(&at("one"), &system).unwrap(), system.join("node"));
        assert_eq!(link_to_new_folder(&at("two"), &system).unwrap(), system.join("node-2"));
        fs::remove_dir(system.join("node")).unwrap();
        assert_eq!(link_to_new_folder(&at("one"), &system).unwrap(), system.join("node"));
        assert_eq!(fs::metadata(at("one")).unwrap().mode() & 0o777, PASS_THROUGH);
    }
}
