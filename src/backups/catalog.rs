//! Reads a repository's snapshots as backups: which are this cluster's, which may be pruned, and which one a start gets.
//!
//! # Safety
//!
//! A cluster prunes only what it has made itself since its last recovery. So neither a new cluster that started empty
//! nor one that was restored for a drill can push out the backups of another. Snapshots without our tags are ignored.
//! Backups are ordered by a counter, and own ones first by generation, so that a wrong clock never changes which is newest.
//!
//! restic also writes a snapshot if it could not read some files, and nothing in the repository marks it. So the tags
//! say how many entries the folder had, and a snapshot with fewer is never restored. That holds on every cluster, and
//! whatever happened to the node that made it.
//!
//! The newest snapshot need not have the newest data: it may come from a drill, or from an instance that started empty.
//! So the tags also say where the data came from, and if that leaves a doubt, only an operator chooses.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use quorate_model::data_backup::{BackupId, CaptureMethod, DataBackup, WantedBackup};
use quorate_model::ids::{Epoch, SlotId, Token};
use quorate_model::job::format_utc;
use quorate_model::moment::{DataMoment, select_until};
use quorate_model::project_database::backup::BackupDatabase;
use quorate_model::retention::{GoodBackup, Retention};
use quorate_model::spec::MAX_KEPT_BACKUPS;
use quorate_model::units::WallMs;
use quorate_state::State;
use serde::Deserialize;

use crate::project_database::stored_dumps::{DatabaseDump, StoredDump};

/// How many backups State lists beyond those that a service may keep, of this cluster and of others.
const MORE_LISTED: usize = 100;
/// The tag with the end of a backup's moment. A snapshot's own time is the start.
const END_TAG: &str = "until";
/// The same, if the end was known only after the upload. `restic tag` then replaces the snapshot with a copy.
const LATE_END_TAG: &str = "ended";

pub(crate) fn name_end_tag(end: WallMs) -> String {
    format!("{END_TAG}={}", end.0)
}

pub(crate) fn name_late_end_tag(end: WallMs) -> String {
    format!("{LATE_END_TAG}={}", end.0)
}

fn parse_time(text: &str) -> Option<WallMs> {
    Some(WallMs(text.parse::<jiff::Timestamp>().ok()?.as_millisecond().try_into().ok()?))
}

/// A cluster, between two of its recoveries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BackupMaker {
    cluster: String,
    /// The epoch, and the time of the recovery that began it. Two nodes that each force a quorum have the same epoch.
    era: (Epoch, u64),
    /// The lost clusters that the reader was rebuilt from. Their backups count like those from before a recovery.
    ancestors: Vec<String>,
}

impl BackupMaker {
    pub(crate) fn of_state(state: &State) -> Self {
        let recovered_at = state.cluster.recovery.as_ref().map_or(0, |recovery| recovery.at.0);
        let ancestors = state.list_ancestors().iter().map(ToString::to_string).collect();
        Self { cluster: state.cluster.id.to_string(), era: (state.cluster.epoch, recovered_at), ancestors }
    }
}

/// An element of `restic snapshots --json`.
#[derive(Deserialize)]
struct SnapshotJson {
    id: String,
    time: String,
    #[serde(default)]
    tags: Option<Vec<String>>,
    /// The snapshot that somebody has made this one from, as `restic rewrite` does.
    #[serde(default)]
    original: Option<String>,
    /// restic writes one from its release 0.17 on.
    #[serde(default)]
    summary: Option<SummaryJson>,
}

#[derive(Deserialize)]
struct SummaryJson {
    #[serde(default)]
    backup_end: String,
}

impl SnapshotJson {
    /// The snapshot that this one has replaced in order to record its end.
    fn find_undated_twin(&self) -> Option<&String> {
        let has_late_end = self.tags.iter().flatten().any(|tag| tag.split('=').next() == Some(LATE_END_TAG));
        self.original.as_ref().filter(|_| has_late_end)
    }

    /// The cluster whose draft this is.
    fn find_drafter(&self) -> Option<&str> {
        self.tags.iter().flatten().find_map(|tag| tag.strip_prefix("draft="))
    }
}

/// How much a state folder holds.
#[derive(Clone, Copy)]
pub(crate) struct FolderSize {
    pub(crate) bytes: u64,
    /// The entries that restic stores: the folder itself, and everything in it but sockets.
    pub(crate) entries: u64,
}

/// Where the data in a backup came from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct DataOrigin {
    /// The time of the other cluster's backup that they were restored from; 0 if they were not.
    continues: WallMs,
    /// True if they began as an empty folder in place of earlier data, and no operator had accepted that.
    began_empty: bool,
}

/// What a backup is chosen for.
#[derive(Clone, Copy)]
pub(crate) enum BackupPurpose<'a> {
    Restore(WantedBackup),
    /// The instance has never had data here. The function says whether an operator has erased a generation.
    FirstStart(&'a dyn Fn(Token) -> bool),
}

/// A snapshot that a cluster has made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CatalogEntry {
    /// restic's whole id.
    pub(crate) snapshot: String,
    pub(crate) backup: DataBackup,
    /// Counts the backups in the repository.
    pub(crate) number: u64,
    /// How many entries the snapshot has if it is complete.
    pub(crate) entries: u64,
    maker: BackupMaker,
    is_edited: bool,
    /// The end of its moment. Releases before 0.14 recorded none, nor does a node that dies right after the upload.
    end: Option<WallMs>,
    /// When its upload had ended, by the clock of a host.
    stored_at: Option<WallMs>,
    /// Releases before 0.14 recorded none.
    pub(crate) steps: Option<quorate_state::StepHistory>,
    /// Release 0.11 recorded none.
    origin: Option<DataOrigin>,
    /// The project's database, if the backup has one.
    pub(crate) dump: Option<DatabaseDump>,
}

impl CatalogEntry {
    /// True if the backup had a database, and the repository has lost it.
    pub(crate) fn lacks_dump(&self) -> bool {
        self.dump.as_ref().is_some_and(|dump| dump.snapshot.is_none())
    }

    /// The size of its files and its dump.
    fn count_bytes(&self) -> u64 {
        self.backup.bytes.saturating_add(self.dump.as_ref().map_or(0, |dump| dump.bytes))
    }

    fn read(json: SnapshotJson, us: &BackupMaker, dumps: &[StoredDump]) -> Option<Self> {
        let is_edited = json.original.is_some() && json.find_undated_twin().is_none();
        let tags = json.tags?;
        let tag = |name: &str| tags.iter().find_map(|tag| tag.strip_prefix(name)?.strip_prefix('='));
        let is_plain =
            |text: &&str| text.len() <= 64 && text.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-');
        let cluster = tag("cluster").filter(is_plain)?.to_owned();
        let era = (Epoch(tag("epoch")?.parse().ok()?), tag("recovered")?.parse().ok()?);
        // A later era of the same cluster belongs to nodes that have forced a quorum without us.
        let is_own = (cluster == us.cluster || us.ancestors.contains(&cluster)) && era <= us.era;
        let snapshot =
            Some(json.id.as_str()).filter(|id| id.bytes().all(|it| it.is_ascii_hexdigit()))?.to_owned();
        let backup = DataBackup {
            id: snapshot.get(..8)?.parse().ok()?,
            at: parse_time(&json.time)?,
            bytes: tag("bytes")?.parse().ok()?,
            generation: tag("generation")?.parse().ok()?,
            other_cluster: (!is_own).then(|| cluster.clone()),
        };
        Some(Self {
            snapshot,
            backup,
            number: tag("number")?.parse().ok()?,
            // A snapshot that was passed over for this tag alone could let its instance start empty.
            entries: tag("entries").and_then(|count| count.parse().ok()).unwrap_or(0),
            maker: BackupMaker { cluster, era, ancestors: us.ancestors.clone() },
            is_edited,
            end: tag(END_TAG).or(tag(LATE_END_TAG)).and_then(|time| time.parse().ok()).map(WallMs),
            stored_at: json.summary.and_then(|summary| parse_time(&summary.backup_end)),
            steps: tag("steps").and_then(crate::step_tags::parse_history),
            dump: DatabaseDump::read(&tags, dumps),
            origin: tag("continues").and_then(|time| {
                Some(DataOrigin {
                    continues: WallMs(time.parse().ok()?),
                    began_empty: tag("empty")?.parse().ok()?,
                })
            }),
        })
    }
}

/// The backups in one repository, each kind newest first.
#[derive(Debug, Clone)]
pub(crate) struct BackupCatalog {
    us: BackupMaker,
    own: Vec<CatalogEntry>,
    others: Vec<CatalogEntry>,
    /// The ids of this cluster's snapshots that are no backups: drafts, and what an interrupted `restic tag` has left.
    pub(crate) drafts: Vec<String>,
    /// The dumps of all clusters.
    dumps: Vec<StoredDump>,
    /// How many snapshots lack our tags.
    untagged: usize,
    /// The snapshots that the storage has, and that restic could not read.
    unread: BTreeSet<String>,
    /// restic's reason for that.
    pub(crate) complaint: String,
}

impl BackupCatalog {
    pub(crate) fn empty(us: BackupMaker) -> Self {
        Self {
            us,
            own: Vec::new(),
            others: Vec::new(),
            drafts: Vec::new(),
            dumps: Vec::new(),
            untagged: 0,
            unread: BTreeSet::new(),
            complaint: String::new(),
        }
    }

    /// `stored` has the ids of all snapshots in the storage.
    pub(crate) fn parse(json: &str, mut stored: BTreeSet<String>, us: BackupMaker) -> anyhow::Result<Self> {
        let snapshots: Option<Vec<SnapshotJson>> =
            serde_json::from_str(json).context("restic's list of snapshots cannot be read")?;
        let mut snapshots = snapshots.unwrap_or_default();
        for snapshot in &snapshots {
            stored.remove(&snapshot.id);
        }
        let read_dump = |json: &SnapshotJson| StoredDump::read(&json.id, json.tags.as_ref()?);
        let dumps = Vec::from_iter(snapshots.iter().filter_map(read_dump));
        snapshots.retain(|json| read_dump(json).is_none());
        let (drafts, snapshots): (Vec<_>, Vec<_>) =
            snapshots.into_iter().partition(|json| json.find_drafter().is_some());
        let drafts = drafts.into_iter().filter(|json| json.find_drafter() == Some(us.cluster.as_str()));
        let mut drafts = Vec::from_iter(drafts.map(|json| json.id));
        let replaced =
            BTreeSet::from_iter(snapshots.iter().filter_map(SnapshotJson::find_undated_twin).cloned());
        let count = snapshots.len();
        let entries = snapshots.into_iter().filter_map(|json| CatalogEntry::read(json, &us, &dumps));
        let (twins, entries): (Vec<_>, Vec<_>) = entries.partition(|it| replaced.contains(&it.snapshot));
        let untagged = count - twins.len() - entries.len();
        drafts.extend(twins.into_iter().filter(|it| it.maker == us).map(|it| it.snapshot));
        let (mut own, mut others): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|it| it.backup.other_cluster.is_none());
        own.sort_by_key(|it| Reverse((it.maker.era, it.backup.generation, it.number)));
        others.sort_by_key(|it| Reverse((it.number, it.backup.at)));
        Ok(Self { us, drafts, dumps, untagged, own, others, unread: stored, complaint: String::new() })
    }

    /// Fails unless every snapshot was read. Any of the others may be the newest.
    pub(crate) fn require_whole(&self) -> anyhow::Result<()> {
        let Some(id) = self.unread.first() else { return Ok(()) };
        bail!("the snapshot {id:.8} cannot be read: {}", self.complaint)
    }

    /// The time of the newest backup of another cluster that this cluster's backups continue.
    fn find_continued(&self) -> WallMs {
        let recorded = self.own.first().and_then(|newest| newest.origin).map(|origin| origin.continues);
        recorded.or(self.own.last().map(|oldest| oldest.backup.at)).unwrap_or_default()
    }

    /// The origin of the data that the slot has now.
    pub(crate) fn find_origin(&self, state: &State, slot: &SlotId) -> DataOrigin {
        let abandoned = state.data.get(slot).map(|data| data.abandoned);
        let restored = state.find_backups(slot).and_then(|record| record.restored.as_ref());
        let restored = restored
            .filter(|(generation, backup)| backup.other_cluster.is_some() && Some(*generation) != abandoned);
        DataOrigin {
            continues: restored.map_or_else(|| self.find_continued(), |(_, backup)| backup.at),
            began_empty: state.runs_on_empty_start(slot),
        }
    }

    fn list_for_state(&self) -> impl Iterator<Item = &CatalogEntry> {
        let own = self.own.iter().take(MAX_KEPT_BACKUPS as usize + MORE_LISTED);
        own.chain(self.others.iter().take(MORE_LISTED))
    }

    /// The list for State.
    pub(crate) fn list_backups(&self) -> Vec<DataBackup> {
        self.list_for_state().map(|entry| entry.backup.clone()).collect()
    }

    /// The moments of the backups in that list.
    pub(crate) fn list_moments(&self, method: CaptureMethod) -> BTreeMap<BackupId, DataMoment> {
        let entries = Vec::from_iter(self.list_for_state().cloned());
        entries.iter().map(|entry| entry.backup.id).zip(date_entries(&entries, method)).collect()
    }

    /// The databases of the backups in that list.
    pub(crate) fn list_databases(&self) -> BTreeMap<BackupId, BackupDatabase> {
        self.list_for_state()
            .filter_map(|entry| Some((entry.backup.id, entry.dump.as_ref()?.database)))
            .collect()
    }

    /// The size of the backups in that list, with their dumps.
    pub(crate) fn count_bytes(&self) -> u64 {
        self.list_for_state().map(CatalogEntry::count_bytes).fold(0, u64::saturating_add)
    }

    /// The same for this cluster's newest backup.
    pub(crate) fn count_newest_bytes(&self) -> u64 {
        self.own.first().map_or(0, CatalogEntry::count_bytes)
    }

    /// This cluster's dumps that no backup needs once these snapshots are `removed`.
    pub(crate) fn list_unused_dumps(&self, removed: &[String]) -> Vec<String> {
        let kept = self.own.iter().chain(&self.others).filter(|entry| !removed.contains(&entry.snapshot));
        let used = BTreeSet::from_iter(kept.filter_map(|entry| Some(&entry.dump.as_ref()?.name)));
        let unused =
            self.dumps.iter().filter(|dump| dump.cluster == self.us.cluster && !used.contains(&dump.name));
        unused.map(|dump| dump.snapshot.clone()).collect()
    }

    pub(crate) fn own_cluster(&self) -> &str {
        &self.us.cluster
    }

    /// Asks `find` when each snapshot was stored that does not say so itself.
    pub(crate) fn add_stored_times(&mut self, find: impl Fn(&str) -> Option<WallMs>) {
        for entry in self.own.iter_mut().chain(&mut self.others).filter(|entry| entry.end.is_none()) {
            entry.stored_at = entry.stored_at.or_else(|| find(&entry.snapshot));
        }
    }

    /// True if there are backups that this cluster never removes, because it has not made them since its last recovery.
    pub(crate) fn has_inherited(&self) -> bool {
        !self.others.is_empty() || self.own.iter().any(|entry| entry.maker != self.us)
    }

    pub(crate) fn newest_own(&self) -> Option<&DataBackup> {
        self.own.first().map(|entry| &entry.backup)
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.own.iter().chain(&self.others).map(|entry| entry.number).max().unwrap_or(0).saturating_add(1)
    }

    /// The backups that were made before this one, newest first.
    pub(crate) fn list_before(&self, later: &CatalogEntry) -> Vec<&CatalogEntry> {
        let mut earlier = Vec::from_iter(self.own.iter().chain(&self.others));
        earlier.retain(|entry| entry.number < later.number);
        earlier.sort_by_key(|entry| Reverse(entry.number));
        earlier
    }

    pub(crate) fn list_snapshot_ids(&self) -> BTreeSet<String> {
        let backups = self.own.iter().chain(&self.others).map(|entry| &entry.snapshot);
        backups.chain(self.dumps.iter().map(|dump| &dump.snapshot)).cloned().collect()
    }

    pub(crate) fn name_draft_tag(&self) -> String {
        format!("draft={}", self.us.cluster)
    }

    /// The tags of a new backup, as the value of `--tag`.
    pub(crate) fn build_tags(&self, generation: Token, size: FolderSize, origin: DataOrigin) -> String {
        let FolderSize { bytes, entries } = size;
        let DataOrigin { continues: WallMs(continues), began_empty } = origin;
        let BackupMaker { cluster, era: (Epoch(epoch), recovered_at), .. } = &self.us;
        let number = self.next_number();
        format!(
            "cluster={cluster},epoch={epoch},recovered={recovered_at},generation={generation},number={number},\
             bytes={bytes},entries={entries},continues={continues},empty={began_empty}"
        )
    }

    /// The snapshot that this cluster has made with these tags.
    pub(crate) fn find_made(&self, generation: Token, number: u64) -> Option<&CatalogEntry> {
        let is_it = |it: &&CatalogEntry| {
            it.maker == self.us && (it.backup.generation, it.number) == (generation, number)
        };
        self.own.iter().find(is_it)
    }

    /// The newest snapshots that this cluster has made, as far as they are not among the backups that it has recorded.
    pub(crate) fn list_unrecorded(&self, recorded: &[DataBackup]) -> impl Iterator<Item = &CatalogEntry> {
        self.own
            .iter()
            .take_while(|it| it.maker == self.us && !it.is_edited && !recorded.contains(&it.backup))
    }

    /// The backups that `retention` does not cover. Those that are newer than all `checked` ones neither count nor go.
    pub(crate) fn list_surplus(&self, retention: Retention, checked: &[DataBackup]) -> Vec<&CatalogEntry> {
        let prunable = self.own.iter().filter(|entry| entry.maker == self.us);
        let good =
            Vec::from_iter(prunable.skip_while(|entry| entry.is_edited || !checked.contains(&entry.backup)));
        let measure = |entry: &&CatalogEntry| GoodBackup { at: entry.backup.at, bytes: entry.count_bytes() };
        let kept = retention.select(&Vec::from_iter(good.iter().map(measure)));
        good.into_iter()
            .enumerate()
            .filter(|(index, _)| !kept.contains(index))
            .map(|(_, entry)| entry)
            .collect()
    }

    /// This cluster's backups with these ids, as far as they are among the `checked` ones.
    pub(crate) fn list_checked(&self, ids: &[BackupId], checked: &[DataBackup]) -> Vec<&CatalogEntry> {
        let own = self.own.iter().filter(|entry| entry.maker == self.us && checked.contains(&entry.backup));
        own.filter(|entry| ids.contains(&entry.backup.id)).collect()
    }

    pub(crate) fn remove(&mut self, snapshots: &[String]) {
        self.own.retain(|entry| !snapshots.contains(&entry.snapshot));
        self.others.retain(|entry| !snapshots.contains(&entry.snapshot));
        self.dumps.retain(|dump| !snapshots.contains(&dump.snapshot));
    }

    /// Leaves only the backups that certainly have no write after this time.
    pub(crate) fn until(mut self, time: Option<WallMs>, method: CaptureMethod, now: WallMs) -> Self {
        let Some(time) = time else { return self };
        for entries in [&mut self.own, &mut self.others] {
            let selected = select_until(&date_entries(entries, method), time, now);
            *entries = selected.into_iter().map(|index| entries[index].clone()).collect();
        }
        self
    }

    /// The one place that chooses a backup. Returns `None` only for a first start, which then is on an empty folder.
    pub(crate) fn choose(
        &self,
        slot: &SlotId,
        purpose: BackupPurpose<'_>,
    ) -> anyhow::Result<Option<&CatalogEntry>> {
        if let BackupPurpose::Restore(WantedBackup::Id(id)) = purpose {
            return self.find_by_id(id).map(Some);
        }
        self.require_whole()?;
        let Some(newest) = self.own.first().or(self.others.first()) else {
            ensure!(matches!(purpose, BackupPurpose::FirstStart(_)), "the repository has no complete backup");
            ensure!(
                self.untagged == 0,
                "the repository has only snapshots without Quorate's tags; to start without them, run `quorate state \
                 {slot} --empty`"
            );
            return Ok(None);
        };
        // The cluster had a service of this name before. If an operator erased its data, the new one is to start empty.
        if let BackupPurpose::FirstStart(is_purged) = purpose
            && newest.backup.other_cluster.is_none()
            && is_purged(newest.backup.generation)
        {
            return Ok(None);
        }
        if let Some(doubt) = self.find_doubt(newest) {
            bail!("{doubt}, so choose a backup by its id from `quorate state {slot}`");
        }
        Ok(Some(newest))
    }

    /// Says why another backup may have better data than the newest.
    fn find_doubt(&self, newest: &CatalogEntry) -> Option<String> {
        let describe =
            |entry: &CatalogEntry| format!("{} of {}", entry.backup.id, format_utc(entry.backup.at));
        let began_empty = |entry: &CatalogEntry| entry.origin.is_some_and(|origin| origin.began_empty);
        let all = || self.own.iter().chain(&self.others);
        if began_empty(newest)
            && let Some(before) = all().find(|entry| !began_empty(entry))
        {
            return Some(format!("the instance started empty after the backup {}", describe(before)));
        }
        if newest.backup.bytes == 0
            && let Some(before) = all().find(|entry| entry.backup.bytes > 0)
        {
            return Some(format!("the newest backup is empty, and the backup {} is not", describe(before)));
        }
        let is_rival =
            |entry: &&CatalogEntry| match (&newest.backup.other_cluster, &entry.backup.other_cluster) {
                // From outside, a drill looks just like a recovery.
                (Some(_), _) => {
                    entry.maker.cluster != newest.maker.cluster || entry.maker.era > newest.maker.era
                }
                (None, Some(_)) => {
                    self.others.first() == Some(*entry) && entry.backup.at > self.find_continued()
                }
                // The nodes that a recovery has left behind are still at work.
                (None, None) => entry.maker != newest.maker && entry.number > newest.number,
            };
        let rival = all().find(is_rival)?;
        Some(format!(
            "several clusters have made backups of it, such as {} and {}",
            describe(newest),
            describe(rival)
        ))
    }

    /// The steps that have run on a backup, if its tags say that.
    pub(crate) fn find_steps(&self, id: BackupId) -> Option<&quorate_state::StepHistory> {
        self.own.iter().chain(&self.others).find(|entry| entry.backup.id == id)?.steps.as_ref()
    }

    pub(crate) fn has_id(&self, id: BackupId) -> bool {
        self.own.iter().chain(&self.others).any(|entry| entry.backup.id == id)
    }

    fn find_by_id(&self, id: BackupId) -> anyhow::Result<&CatalogEntry> {
        let mut named = self.own.iter().chain(&self.others).filter(|entry| entry.backup.id == id);
        let Some(entry) = named.next() else {
            self.require_whole()?;
            bail!("the repository has no backup {id}");
        };
        ensure!(
            named.next().is_none(),
            "two snapshots begin with {id}; give one another id with `restic tag`"
        );
        Ok(entry)
    }
}

/// The moment of each entry. One that has not recorded its end gets the earliest time by which it must have ended.
fn date_entries(entries: &[CatalogEntry], method: CaptureMethod) -> Vec<DataMoment> {
    let bounds = method.bound_moments(&Vec::from_iter(entries.iter().map(|entry| entry.backup.clone())));
    let date = |(entry, bound): (&CatalogEntry, DataMoment)| {
        let stored_at = entry.stored_at.filter(|time| (bound.from..bound.until).contains(time));
        DataMoment::between(bound.from, entry.end.or(stored_at).unwrap_or(bound.until))
    };
    entries.iter().zip(bounds).map(date).collect()
}

#[cfg(test)]
mod tests;
