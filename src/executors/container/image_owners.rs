//! The owners of an image's files, from an export of a container. Podman's archive of a single folder gives every file
//! to the container's user.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use tar::Archive;

/// The most links that are followed in one path, as in the kernel.
const MAX_LINKS: u32 = 40;
const MAX_LISTED_BYTES: usize = 256 << 20;

/// Paths are absolute. Files of root are left out.
#[derive(Default)]
pub(super) struct ImageOwners {
    ids: BTreeMap<PathBuf, (u64, u64)>,
    links: BTreeMap<PathBuf, PathBuf>,
}

impl ImageOwners {
    pub(super) fn read(export: impl Read) -> io::Result<Self> {
        let mut owners = Self::default();
        let mut listed_bytes = 0;
        for entry in Archive::new(export).entries()? {
            let entry = entry?;
            let path = Path::new("/").join(entry.path()?);
            listed_bytes += path.as_os_str().len() + entry.link_name_bytes().map_or(0, |link| link.len());
            if listed_bytes > MAX_LISTED_BYTES {
                return Err(io::Error::other("the image has too many files; write no_copy: true"));
            }
            if let Some(link) = entry.link_name()?.filter(|_| entry.header().entry_type().is_symlink()) {
                owners.links.insert(path.clone(), link.into_owned());
            }
            let ids = (entry.header().uid()?, entry.header().gid()?);
            if ids != (0, 0) {
                owners.ids.insert(path, ids);
            }
        }
        Ok(owners)
    }

    /// The user and group of each path in that folder, by its path relative to the folder.
    pub(super) fn list_below(&self, folder: &Path) -> BTreeMap<PathBuf, (u64, u64)> {
        let folder = self.resolve(folder, &mut 0);
        self.ids
            .iter()
            .filter_map(|(path, ids)| Some((path.strip_prefix(&folder).ok()?.to_owned(), *ids)))
            .collect()
    }

    fn resolve(&self, path: &Path, followed: &mut u32) -> PathBuf {
        let mut real = PathBuf::from("/");
        for part in path.components() {
            match self.links.get(&real.join(part)) {
                _ if part == Component::ParentDir => _ = real.pop(),
                Some(link) if *followed < MAX_LINKS => {
                    *followed += 1;
                    real = self.resolve(&real.join(link), followed);
                }
                _ => real.push(part),
            }
        }
        real
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_are_found_behind_links_and_a_loop_of_links_ends() {
        let owners = ImageOwners {
            ids: [("/run/db/".into(), (7, 8)), ("/run/db2".into(), (9, 9))].into(),
            links: [("/var/run".into(), "../run".into()), ("/loop".into(), "/loop".into())].into(),
        };
        assert_eq!(owners.list_below(Path::new("/var/run/db")), BTreeMap::from([(PathBuf::new(), (7, 8))]));
        assert!(owners.list_below(Path::new("/loop")).is_empty());
    }
}
