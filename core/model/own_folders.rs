//! A project's own folders: the folders and files of the host that its containers write to, such as `./data`. They stay
//! where they are, and go into the backups of the project's stack.

use serde::{Deserialize, Serialize};

use crate::ids::{SlotId, Token};

/// The folder in which a restore keeps its download and what it has replaced. It lies beside an own folder, or inside one
/// that is a mount point.
pub const RESTORE_HOLDER: &str = ".quorate-restore";
const MAX_FOLDER_NAME_BYTES: usize = 255;

/// Nothing in these is worth a backup.
const WITHOUT_DATA: [&str; 10] = [
    "/dev",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/timezone",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/tmp",
    "/var/run",
];
/// Everything in these belongs to the host's own programs.
const OF_HOST: [&str; 11] = [
    "/bin",
    "/boot",
    "/etc",
    "/lib",
    "/sbin",
    "/usr",
    "/var/lib/containers",
    "/var/lib/docker",
    "/var/lib/quorate",
    "/var/log",
    "/var/spool",
];
/// A project may own a folder in one of these, but never the whole.
const COMMON_PARENTS: [&str; 9] =
    ["/", "/home", "/media", "/mnt", "/opt", "/root", "/srv", "/var", "/var/lib"];

/// A writable folder or file of the host that a project mounts.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OwnFolder {
    /// Its name in a backup: one path component, which does not depend on where the project lies.
    pub name: String,
    /// Its absolute path.
    pub path: String,
    /// True for what containers only read, such as a folder of settings. It goes with the release and not with the data, so
    /// a restore brings it only to a host that lacks it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_only_read: bool,
}

/// Whether backups have what a container writes to a path of its host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostMountCover {
    /// It is in the backups of this slot.
    BackedUp(SlotId),
    /// The file leaves it out.
    Excluded,
    /// It is a socket, a device or the like.
    NoData,
    LeftOut(FolderOmission),
}

/// Why no backup has a path of the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FolderOmission {
    /// The stack has no backups at all.
    NoBackups,
    NotInStack,
    /// The stack was deployed without this path among its folders.
    Undeclared,
    SharedByNodes,
    OfHost,
    EngineVolume,
    HoldsRepository,
    Restricted,
}

impl FolderOmission {
    /// The reason, with the remedy where there is one.
    pub fn describe(self) -> &'static str {
        match self {
            Self::NoBackups => "its project has no backups",
            Self::NotInStack => {
                "only a stack backs up folders of the host; a Compose project becomes one when it is deployed with backups"
            }
            Self::Undeclared => {
                "its stack does not list it; deploy the Compose file again, or add it to stack.folders"
            }
            Self::SharedByNodes => "the project may run on any node, so the path counts as shared storage",
            Self::OfHost => "it belongs to the host, and a restore must not replace it",
            Self::EngineVolume => "it is an external volume",
            Self::HoldsRepository => "the repository lies there",
            Self::Restricted => {
                "only a project that an admin has deployed gets backups of the host's folders"
            }
        }
    }
}

/// The rest of `path` if it lies in `folder`. It is empty for the folder itself.
pub fn find_path_below<'a>(path: &'a str, folder: &str) -> Option<&'a str> {
    let rest = path.strip_prefix(folder.trim_end_matches('/'))?;
    if rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
}

pub fn lies_in(path: &str, folder: &str) -> bool {
    find_path_below(path, folder).is_some()
}

pub fn is_named_like_socket(path: &str) -> bool {
    path.rsplit_once('.').is_some_and(|(_, ending)| matches!(ending, "sock" | "socket"))
}

pub fn holds_no_data(path: &str) -> bool {
    is_named_like_socket(path) || WITHOUT_DATA.iter().any(|folder| lies_in(path, folder))
}

pub fn belongs_to_host(path: &str) -> bool {
    is_whole_host_folder(path) || OF_HOST.iter().any(|folder| lies_in(path, folder))
}

/// True for a folder such as `/etc` or an account's home, which is never a project's own, even if the project lies there.
pub fn is_whole_host_folder(path: &str) -> bool {
    let is_home = find_path_below(path, "/home").is_some_and(|rest| !rest.contains('/'));
    is_home || COMMON_PARENTS.contains(&path) || OF_HOST.contains(&path) || WITHOUT_DATA.contains(&path)
}

/// The name for a path as a Compose file writes it: `data` for `./data`, and `+srv+photos` for `/srv/photos`. No two paths
/// have the same name, and no name means anything in one of restic's patterns.
pub fn name_own_folder(written: &str) -> String {
    let written = written.trim_end_matches('/');
    let path = written.strip_prefix("./").unwrap_or(written);
    let escape = |byte: u8| match byte {
        b'/' => "+".to_owned(),
        b'.' if !matches!(path, "." | "..") => ".".to_owned(),
        _ if byte.is_ascii_alphanumeric() || b"-_".contains(&byte) => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    path.bytes().map(escape).collect()
}

pub fn is_folder_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..")
        && name.len() <= MAX_FOLDER_NAME_BYTES
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.+%".contains(&byte))
}

impl OwnFolder {
    /// True if an operator means this folder, as with `--volume ./data`. A name without a slash or a leading dot is a volume's.
    pub fn is_called(&self, written: &str) -> bool {
        (written.starts_with('.') || written.contains('/'))
            && (written.trim_end_matches('/') == self.path || name_own_folder(written) == self.name)
    }
}

/// One time that an own folder's content was put aside and replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderReplacement {
    /// The generation that began with the new content.
    pub generation: Token,
    /// The replacement that had put the new content aside. `None` if it came from a backup.
    pub undoes: Option<Token>,
}

/// Finds the replacement that has put the content of this generation aside, in a history that begins with the oldest.
/// `None` if that content is in place.
pub fn find_replaced_content(
    history: impl Iterator<Item = FolderReplacement>,
    generation: Token,
) -> Option<Token> {
    let mut aside = None;
    for later in history.filter(|replacement| replacement.generation > generation) {
        if aside.is_none() {
            aside = Some(later.generation);
        } else if later.undoes == aside {
            aside = None;
        }
    }
    aside
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Epoch, Revision};

    #[test]
    fn each_path_has_a_plain_name_of_its_own() {
        let names =
            ["./data/", "/data", "../data", "./a/b", "./a+b", "./[a]*", "./", "../"].map(name_own_folder);
        assert_eq!(names, ["data", "+data", "..+data", "a+b", "a%2Bb", "%5Ba%5D%2A", "%2E", "%2E%2E"]);
        assert!(names.iter().all(|name| is_folder_name(name)));
        let folder =
            OwnFolder { name: "data".to_owned(), path: "/srv/shop/data".to_owned(), is_only_read: false };
        let called = ["./data", "/srv/shop/data/", "data", "/data"].map(|written| folder.is_called(written));
        assert_eq!(called, [true, true, false, false]);
    }

    #[test]
    fn the_content_of_a_generation_is_followed_through_restores_and_returns() {
        let token = |revision| Token { epoch: Epoch(1), revision: Revision(revision) };
        let history = [(10, None), (20, None), (30, Some(10))]
            .map(|(at, undoes)| FolderReplacement { generation: token(at), undoes: undoes.map(token) });
        let found = [5, 10, 25, 30].map(|at| find_replaced_content(history.into_iter(), token(at)));
        assert_eq!(found, [None, Some(token(20)), Some(token(30)), None]);
    }
}
