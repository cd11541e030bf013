//! Removes the backups of an instance that its retention no longer covers, and what failed uploads have left. That
//! happens after each backup, also after one that has failed.
//!
//! # Safety
//!
//! Only backups that have passed their check count, and only in a repository that passes it now. So a broken backup never
//! pushes out a good one, and the newest good one always stays.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_model::data::DataSource;
use quorate_model::data_backup::{BackupId, DataBackup, WantedBackup};
use quorate_model::ids::{InstanceId, SlotId};
use quorate_model::retention::{BackupCalendar, Retention};
use quorate_state::{ReleaseBackupIds, State};

use crate::BackupNode;
use crate::catalog::BackupCatalog;
use crate::restic::Restic;
use crate::saving::is_source;

/// restic records its progress this often. The next upload continues from there, unless the repository was pruned.
const RESUMABLE_AFTER: Duration = Duration::from_secs(10 * 60);
/// How long the progress of failed uploads is kept for that purpose.
const RESUMABLE_FOR: Duration = Duration::from_secs(7 * 24 * 3_600);

impl Restic<'_> {
    fn locate_upload_mark(&self) -> PathBuf {
        self.cache.join(format!("{}.uploading", self.repository.rsplit('/').next().unwrap_or_default()))
    }

    /// Notes on this node's disk that the repository may get data that no snapshot needs. An earlier note keeps its age.
    pub(crate) fn mark_upload(&self) {
        let _else_a_later_pruning_finds_the_data = std::fs::File::create_new(self.locate_upload_mark());
    }

    pub(crate) fn unmark_upload(&self) {
        let _there_may_be_none = std::fs::remove_file(self.locate_upload_mark());
    }

    /// The time since the first upload began whose data may be left in the repository.
    pub(crate) fn find_upload_age(&self) -> Option<Duration> {
        Some(self.locate_upload_mark().metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default())
    }

    /// True if a failed upload has left data that no later one is going to use.
    pub(crate) fn has_useless_upload(&self, had_earlier: bool) -> bool {
        self.find_upload_age()
            .is_some_and(|age| age > RESUMABLE_FOR || (!had_earlier && age < RESUMABLE_AFTER))
    }
}

/// The backups in this slot's repository that restores have chosen. Returns `None` if nothing may be removed: the slot
/// itself is being restored, or a staging copy has yet to say which backup it reads.
fn list_chosen(state: &State, own: &SlotId, repository: &str) -> Option<BTreeSet<BackupId>> {
    let mut chosen = BTreeSet::new();
    for (slot, data) in state.data.iter() {
        // The first member of a database has the records of them all.
        let keeper = if state.is_database(&slot.service) { slot.service.first_slot() } else { slot.clone() };
        let requested = state.find_open_restore(&keeper).map(|request| request.wanted);
        let pending = data.pending.as_ref();
        let prepared = pending
            .and_then(|it| if let DataSource::Backup(wanted) = it.source { Some(wanted) } else { None });
        let wanted = requested.or(state.find_chosen_backup(slot)).or(prepared);
        let announced = pending.and_then(|it| state.find_restored_backup(&keeper, it.generation));
        if (wanted.is_none() && announced.is_none())
            || state.backup_policy(&keeper).is_none_or(|policy| policy.repository_of(&keeper) != repository)
        {
            continue;
        }
        let is_looking = requested.is_some() || (pending.is_some() && announced.is_none());
        if keeper == *own || (is_looking && wanted == Some(WantedBackup::Latest)) {
            return None;
        }
        chosen.extend(announced.map(|backup| backup.id));
        if let Some(WantedBackup::Id(id)) = wanted {
            chosen.insert(id);
        }
    }
    Some(chosen)
}

/// Names the ways that would make room in a full repository which has just been pruned.
pub(crate) fn advise_on_room(catalog: &BackupCatalog, checked: &[DataBackup]) -> String {
    let least = Retention::ByKeys { newest: 1, calendar: BackupCalendar::default() };
    let mut ways = vec!["Enlarge it"];
    if !catalog.list_surplus(least, checked).is_empty() {
        ways.push("deploy a lower `keep` under `backup`, which removes older backups");
    }
    if catalog.has_inherited() {
        ways.push("run `restic forget` on the backups of other clusters or from before a recovery");
    }
    ways.join(", or ")
}

/// The work of pruning one instance's repository.
pub(crate) struct Pruning<'a> {
    pub(crate) node: &'a dyn BackupNode,
    pub(crate) id: &'a InstanceId,
    pub(crate) restic: &'a Restic<'a>,
}

impl Pruning<'_> {
    /// Returns `None` if the repository has to be left alone. Reads State again, because restic may have taken hours, in
    /// which an operator may have raised `keep` or chosen the oldest backup.
    fn list_removable(&self, catalog: &BackupCatalog, checked: &[DataBackup]) -> Option<Vec<String>> {
        let Self { node, id, restic } = *self;
        let state = node.state();
        let policy = state.backup_policy(&id.slot).filter(|policy| {
            policy.repository_of(&id.slot) == restic.repository
                && !policy.read_only
                && node.is_current(&state)
                && is_source(node, &state, id)
        })?;
        let chosen = list_chosen(&state, &id.slot, &restic.repository)?;
        let ReleaseBackupIds { kept, expired } = state.list_release_backups(&id.slot);
        let of_releases = catalog.list_checked(&[kept, expired.clone()].concat(), checked);
        let mut scheduled = catalog.clone();
        scheduled.remove(&Vec::from_iter(of_releases.iter().map(|entry| entry.snapshot.clone())));
        let mut surplus = scheduled.list_surplus(policy.retention(), checked);
        surplus.extend(catalog.list_checked(&expired, checked));
        surplus.retain(|entry| !chosen.contains(&entry.backup.id));
        Some(surplus.into_iter().map(|entry| entry.snapshot.clone()).collect())
    }

    /// Prunes a repository that has just passed its check. `catalog` loses what is removed, even if this fails.
    pub(crate) fn prune(
        &self,
        catalog: &mut BackupCatalog,
        checked: &[DataBackup],
        has_leftovers: bool,
    ) -> anyhow::Result<()> {
        let Self { node, id, restic } = *self;
        let Some(mut surplus) = self.list_removable(catalog, checked) else { return Ok(()) };
        let is_held = !surplus.is_empty() && !node.state().may_prune_backups(&id.slot);
        if is_held {
            surplus.clear();
        }
        surplus.extend(catalog.list_unused_dumps(&surplus));
        if has_leftovers || !surplus.is_empty() {
            let used = restic.find_draft(&id.slot, catalog).map(|draft| draft.snapshot);
            let is_unused =
                |draft: &&String| used.as_ref().is_none_or(|used| !draft.starts_with(used.as_str()));
            surplus.extend(catalog.drafts.iter().filter(is_unused).cloned());
            self.forget(catalog, &surplus)?;
        }
        ensure!(
            !is_held,
            "the instance started empty, so all are kept until you choose its data with `quorate state {}`",
            id.slot
        );
        Ok(())
    }

    fn forget(&self, catalog: &mut BackupCatalog, snapshots: &[String]) -> anyhow::Result<()> {
        let restic = self.restic;
        // If the snapshots go and their data stay, the next pruning has to know that there is work left.
        restic.mark_upload();
        let forgotten = restic.forget(snapshots, catalog.count_newest_bytes());
        if forgotten.is_ok() {
            restic.unmark_upload();
            catalog.remove(snapshots);
        } else if let Ok(Some(listed)) = restic.list()
            && listed.require_whole().is_ok()
        {
            // restic removes the snapshots before their data, so they may be gone all the same.
            *catalog = listed;
        }
        forgotten
    }

    /// Prunes after a backup that has failed. `catalog` is from before that backup, and `checked` has the good ones.
    pub(crate) fn prune_after_failure(
        &self,
        catalog: &mut BackupCatalog,
        checked: &[DataBackup],
        has_leftovers: bool,
    ) -> anyhow::Result<()> {
        let Some(surplus) = self.list_removable(catalog, checked) else { return Ok(()) };
        let has_surplus = !surplus.is_empty() && self.node.state().may_prune_backups(&self.id.slot);
        if self.restic.is_damaged() || !(has_surplus || has_leftovers) {
            return Ok(());
        }
        let listed = self.restic.list()?.context("the repository is gone")?;
        listed.require_whole()?;
        *catalog = listed;
        if has_surplus {
            self.restic.check(catalog.count_newest_bytes(), None)?;
        }
        self.prune(catalog, checked, has_leftovers)
    }
}
