//! Remembers that restic has met damaged data in a repository. The daily check reads only a part, so it would pass
//! backups that need those data. The mark is a file beside restic's cache, and only a check of all data removes it.

use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::beneath::unless_gone;
use quorate_host::subprocess::ProgramOutput;

use crate::restic::{Restic, require_success, transfer_time};

/// What restic says of data that are wrong or lost, as opposed to a storage that does not answer.
const SIGNS: [&str; 4] = [
    "ciphertext verification failed",
    "repository contains errors",
    "Unknown blob",
    "not found in repository",
];

#[derive(Debug, thiserror::Error)]
#[error(
    "the repository is damaged, and no backup counts until it is repaired: move the packs that `restic check \
     --read-data` names out of it, run `restic rebuild-index`, and ask for a new backup"
)]
pub(crate) struct DamagedRepository;

fn locate_mark(cache: &Path, repository: &str) -> PathBuf {
    cache.join(format!("{}.damaged", repository.rsplit('/').next().unwrap_or_default()))
}

/// The mark holds the whole address, because an instance's repository has the same name in every place.
pub(crate) fn is_marked_damaged(cache: &Path, repository: &str) -> bool {
    std::fs::read_to_string(locate_mark(cache, repository)).is_ok_and(|marked| marked == repository)
}

impl Restic<'_> {
    pub(crate) fn is_damaged(&self) -> bool {
        is_marked_damaged(&self.cache, &self.repository)
    }

    /// Fails unless a call that reads data has succeeded, and remembers any damage that it has met.
    pub(crate) fn require_intact(&self, output: ProgramOutput) -> anyhow::Result<()> {
        if !output.status.success() && SIGNS.iter().any(|sign| output.stderr.contains(sign)) {
            let mark = locate_mark(&self.cache, &self.repository);
            if let Err(error) = replace_file(&mark, self.repository.as_bytes(), Durability::Synced) {
                tracing::warn!(%error, "cannot record that {} is damaged", self.repository);
            }
        }
        require_success(output).map(drop)
    }

    /// Reads all data from the storage, and removes the mark if they are intact.
    pub(crate) fn check_in_full(&self, bytes: u64) -> anyhow::Result<()> {
        let arguments = ["check", "--quiet", "--no-lock", "--read-data"];
        self.require_intact(self.run(&arguments, &self.cache, transfer_time(bytes))?)?;
        let removed = std::fs::remove_file(locate_mark(&self.cache, &self.repository));
        unless_gone(removed).map(drop).context("cannot record that the repository is intact")
    }
}
