//! Stores the cluster's own snapshot in the restic repository `cluster` below `backup.repository`, and fetches it.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_model::env_file::Variables;
use quorate_model::units::WallMs;
use quorate_state::State;

use crate::cluster_catalog::{ClusterCatalog, TaggedSnapshot};
use crate::restic::{Restic, SHORT_CALL, require_success, transfer_time};
use crate::restic_run::ResticCaller;

/// No instance has this repository, because the names of theirs end with an ordinal.
const REPOSITORY: &str = "cluster";
const FILE: &str = "cluster.snapshot";
/// Up to this size of a snapshot, the whole repository is read back each time. Above it, one part is.
const FULLY_READ_BYTES: u64 = 16 << 20;
const READ_PARTS: u64 = 31;
const FULL_STORAGE: &str = "the storage is full; enlarge it, or deploy a service with a lower `keep` and ask for a backup of that service";

/// The way to the repository. Its methods block.
pub struct ClusterRepository<'a> {
    /// The value of `backup.repository`.
    pub place: &'a str,
    pub variables: Variables,
    /// A private folder for the file and restic's cache, which the caller removes.
    pub scratch: &'a Path,
    /// restic is ended once this returns false.
    pub is_wanted: &'a dyn Fn() -> bool,
    /// Gets the reason why restic makes no progress.
    pub report_delay: &'a dyn Fn(Option<String>),
}

impl ClusterRepository<'_> {
    fn open(&self) -> anyhow::Result<Restic<'_>> {
        let caller = ResticCaller { is_wanted: self.is_wanted, report_delay: self.report_delay };
        Restic::open_named(self.place, REPOSITORY, self.variables.clone(), self.scratch, caller)
    }

    /// Stores `file`, which is the snapshot of `state` in the scratch folder. Returns why old ones could not be removed.
    pub fn store(
        &self,
        file: &Path,
        state: &State,
        at: WallMs,
        may_prune: bool,
    ) -> anyhow::Result<Option<String>> {
        let restic = self.open()?;
        let before = match self.list(&restic, true)? {
            Some(catalog) => catalog,
            None => restic.create().map(|()| ClusterCatalog::default())?,
        };
        let bytes = file.metadata()?.len();
        std::fs::rename(file, self.scratch.join(FILE))?;
        let tags = before.build_tags(state, at, bytes);
        let arguments = ["backup", "--quiet", "--force", "--host", "quorate", "--tag", &tags, FILE];
        let upload =
            || require_success(restic.run_locking(&arguments, self.scratch, transfer_time(bytes))?);
        let cluster = state.cluster.id.to_string();
        if let Err(error) = upload() {
            if !restic.is_full(&error) {
                return Err(error);
            }
            let surplus = if may_prune { before.list_surplus(&cluster) } else { Vec::new() };
            let pruned = restic.check(bytes, None).and_then(|()| restic.forget(&surplus, bytes));
            pruned.map_err(|_| error).and_then(|()| upload()).context(FULL_STORAGE)?;
        }
        restic.keep_reserve();

        let number = before.next_number();
        let after = self.list(&restic, true)?.unwrap_or_default();
        ensure!(
            after.0.iter().any(|stored| stored.number == number && stored.cluster == cluster),
            "the repository does not list the new snapshot"
        );
        let parts = if bytes <= FULLY_READ_BYTES { 1 } else { READ_PARTS };
        restic.check(bytes, Some((number % parts + 1, parts)))?;
        let surplus = after.list_surplus(&cluster);
        if !may_prune || surplus.is_empty() {
            return Ok(None);
        }
        Ok(restic.forget(&surplus, bytes).err().map(|error| format!("{error:#}")))
    }

    /// Downloads the snapshot with this id, or else the newest, and returns its file. Writes nothing to the repository.
    pub fn fetch(&self, id: Option<&str>) -> anyhow::Result<PathBuf> {
        let restic = self.open()?;
        let parent =
            self.place.trim_end_matches('/').rsplit_once('/').filter(|(_, last)| *last == REPOSITORY);
        let hint =
            parent.map(|(parent, _)| format!("; try the folder above it, {parent}/")).unwrap_or_default();
        let catalog = self
            .list(&restic, id.is_none())?
            .with_context(|| format!("it has no snapshot of a cluster{hint}"))?;
        let chosen = id.map_or_else(|| catalog.choose(), |id| catalog.find_by_id(id))?;
        let arguments = ["restore", "--quiet", "--no-lock", "--verify", "--target", ".", &chosen.id];
        require_success(restic.run(&arguments, self.scratch, transfer_time(chosen.bytes))?)?;
        Ok(self.scratch.join(FILE))
    }

    /// Returns `None` if there is no repository. restic passes over a snapshot that it cannot read, which may be the newest.
    fn list(&self, restic: &Restic<'_>, needs_all: bool) -> anyhow::Result<Option<ClusterCatalog>> {
        let Some(mut unread) = restic.list_stored()? else { return Ok(None) };
        let output =
            require_success(restic.run(&["snapshots", "--json", "--no-lock"], self.scratch, SHORT_CALL)?)?;
        let snapshots: Option<Vec<TaggedSnapshot>> =
            serde_json::from_str(&output.stdout).context("restic's list of snapshots cannot be read")?;
        let snapshots = snapshots.unwrap_or_default();
        for snapshot in &snapshots {
            unread.remove(&snapshot.id);
        }
        if let Some(id) = unread.first().filter(|_| needs_all) {
            anyhow::bail!("the snapshot {id:.8} in {} cannot be read", restic.repository);
        }
        Ok(Some(ClusterCatalog::new(&snapshots)))
    }
}
