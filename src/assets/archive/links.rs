//! Checks that no symbolic link of an artifact leads outside of it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use anyhow::{bail, ensure};
use xxhash_rust::xxh3::xxh3_128;

use super::members::MAX_PATH_BYTES;

/// Bounds the memory of the check.
const MAX_DETOURS: usize = 10_000;

pub(super) fn hash_path(path: &Path) -> u128 {
    xxh3_128(path.as_os_str().as_encoded_bytes())
}

#[derive(Default)]
pub(super) struct LinkCheck {
    is_for_sources: bool,
    links: BTreeSet<u128>,
    /// The paths that a target enters before a `..`, each with one such link. If one of them is itself a link, the `..`
    /// could lead anywhere.
    detours: BTreeMap<u128, PathBuf>,
}

impl LinkCheck {
    pub fn for_sources() -> Self {
        Self { is_for_sources: true, ..Self::default() }
    }

    pub fn add_link(&mut self, link: &Path, target: &Path) -> anyhow::Result<()> {
        let length = target.as_os_str().len();
        ensure!(
            (1..MAX_PATH_BYTES).contains(&length),
            "the target of the link {link:?} is empty or too long"
        );
        self.links.insert(hash_path(link));
        let mut reached = link.parent().unwrap_or(link).to_owned();
        let mut ups_left = target.components().filter(|part| *part == Component::ParentDir).count();
        for part in target.components() {
            match part {
                Component::CurDir => {}
                Component::Normal(name) => {
                    reached.push(name);
                    if ups_left > 0 {
                        self.detours.insert(hash_path(&reached), link.to_owned());
                    }
                }
                Component::ParentDir if reached.pop() => ups_left -= 1,
                _ if self.is_for_sources => bail!(
                    "{link:?} is a link to {target:?}, outside of the archive; mark it export-ignore in .gitattributes, \
                     and create it in the Dockerfile with `RUN ln -s` or mount a volume in its place"
                ),
                _ => bail!(
                    "{link:?} is a link to {target:?}, outside of the package; put the file itself there"
                ),
            }
        }
        ensure!(
            self.detours.len() <= MAX_DETOURS,
            "its links enter more than {MAX_DETOURS} folders before a .."
        );
        Ok(())
    }

    pub fn finish(self) -> anyhow::Result<()> {
        match self.detours.iter().find(|(entered, _)| self.links.contains(entered)) {
            Some((_, link)) => bail!(
                "the target of {link:?} has .. after another link, which could lead outside of the package; point it \
                 directly at its file"
            ),
            None => Ok(()),
        }
    }
}
