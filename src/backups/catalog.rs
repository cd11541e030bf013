//! Reads a repository's snapshots as backups: which are this cluster's, which may be pruned, and which one a start gets.
//!
//! # Safety
//!
//! A cluster prunes only what it has made itself since its last recovery. So neither a new cluster that started empty
//! nor one that was restored for a drill can push out the backups of another. Snapshots without our tags are ignored.
//! Own backups are ordered by generation and by a counter, so that a wrong clock never makes a new one look old.
//!
//! restic also writes a snapshot if it could not read some files, and nothing in the repository marks it. So the tags
//! say how many entries the folder had, and a snapshot with fewer is never restored. That holds on every cluster, and
//! whatever happened to the node that made it.
//!
//! The newest snapshot need not have the newest data: it may come from a drill, or from an instance that started empty.
//! So the tags also say where the data came from, and if that leaves a doubt, only an operator chooses.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
use quorate_model::data_backup::{BackupId, DataBackup, WantedBackup};
use quorate_model::ids::{Epoch, SlotId, Token};
use quorate_model::job::format_utc;
use quorate_model::spec::{BackupCalendar, MAX_KEPT_BACKUPS};
use quorate_model::units::WallMs;
use quorate_state::State;
use serde::Deserialize;

/// How many backups State lists beyond those that a service may keep, of this cluster and of others.
const MORE_LISTED: usize = 100;
/// Data that have shrunk by more than this factor were probably lost.
const SUSPECT_SHRINKAGE: u64 = 100;
/// A fall in size is sharp if it takes a tenth of the data, and at least this much. Tiny folders vary too widely.
const LEAST_FALL_BYTES: u64 = 4096;
/// How long an operator has to notice that a sharp fall was a loss.
const FALL_KEPT_MS: u64 = 30 * 24 * 60 * 60 * 1000;
/// Limits the extra backups of a folder that shrinks regularly.
const MAX_KEPT_FALLS: usize = 3;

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
}

impl SnapshotJson {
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
    /// Release 0.11 recorded none.
    origin: Option<DataOrigin>,
}

impl CatalogEntry {
    fn read(json: SnapshotJson, us: &BackupMaker) -> Option<Self> {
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
            at: WallMs(json.time.parse::<jiff::Timestamp>().ok()?.as_millisecond().try_into().ok()?),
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
            is_edited: json.original.is_some(),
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
    /// The ids of this cluster's drafts, which are no backups.
    pub(crate) drafts: Vec<String>,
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
            untagged: 0,
            unread: BTreeSet::new(),
            complaint: String::new(),
        }
    }

    /// `stored` has the ids of all snapshots in the storage.
    pub(crate) fn parse(json: &str, mut stored: BTreeSet<String>, us: BackupMaker) -> anyhow::Result<Self> {
        let snapshots: Option<Vec<SnapshotJson>> =
            serde_json::from_str(json).context("restic's list of snapshots cannot be read")?;
        let snapshots = snapshots.unwrap_or_default();
        for snapshot in &snapshots {
            stored.remove(&snapshot.id);
        }
        let (drafts, snapshots): (Vec<_>, Vec<_>) =
            snapshots.into_iter().partition(|json| json.find_drafter().is_some());
        let drafts = drafts.into_iter().filter(|json| json.find_drafter() == Some(us.cluster.as_str()));
        let drafts = drafts.map(|json| json.id).collect();
        let count = snapshots.len();
        let entries = snapshots.into_iter().filter_map(|json| CatalogEntry::read(json, &us));
        let (mut own, mut others): (Vec<_>, Vec<_>) =
            entries.partition(|it| it.backup.other_cluster.is_none());
        own.sort_by_key(|it| Reverse((it.maker.era, it.backup.generation, it.number)));
        others.sort_by_key(|it| Reverse((it.backup.at, it.number)));
        Ok(Self {
            us,
            drafts,
            untagged: count - own.len() - others.len(),
            own,
            others,
            unread: stored,
            complaint: String::new(),
        })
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

    /// The list for State.
    pub(crate) fn list_backups(&self) -> Vec<DataBackup> {
        let own = self.own.iter().take(MAX_KEPT_BACKUPS as usize + MORE_LISTED);
        own.chain(self.others.iter().take(MORE_LISTED)).map(|entry| entry.backup.clone()).collect()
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
        self.own.iter().chain(&self.others).map(|entry| entry.snapshot.clone()).collect()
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

    /// The snapshots that may go if `keep` backups are to stay.
    pub(crate) fn list_surplus(&self, keep: u32, calendar: BackupCalendar) -> Vec<String> {
        assert!(keep > 0, "the newest backup always stays");
        let prunable = self.own.iter().filter(|entry| entry.maker == self.us);
        let kept = calendar.select(&Vec::from_iter(prunable.clone().map(|entry| entry.backup.at)));
        // Backups of a folder that was wiped must not push out the last one that has the data.
        let newest_bytes = self.newest_own().map_or(0, |newest| newest.bytes);
        let last_full = prunable
            .clone()
            .position(|entry| entry.backup.bytes > newest_bytes.saturating_mul(SUSPECT_SHRINKAGE));
        let around_falls = select_around_falls(&Vec::from_iter(prunable.clone().map(|entry| &entry.backup)));
        let is_kept =
            |index: &usize| kept.contains(index) || around_falls.contains(index) || Some(*index) == last_full;
        let older = prunable.enumerate().skip(keep as usize);
        older.filter(|(index, _)| !is_kept(index)).map(|(_, entry)| entry.snapshot.clone()).collect()
    }

    pub(crate) fn remove(&mut self, snapshots: &[String]) {
        self.own.retain(|entry| !snapshots.contains(&entry.snapshot));
        self.others.retain(|entry| !snapshots.contains(&entry.snapshot));
    }

    /// The catalog as it was at this time.
    pub(crate) fn until(mut self, time: Option<WallMs>) -> Self {
        for entries in [&mut self.own, &mut self.others] {
            entries.retain(|entry| time.is_none_or(|time| entry.backup.at <= time));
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
                (None, Some(_)) => entry.backup.at > self.find_continued(),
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

/// The indexes of the backups on both sides of the largest recent falls in size. `backups` has the newest first.
///
/// The backup before a fall may be the last with the data. The one after it is the only record of the fall and its time,
/// because the folder may grow again.
fn select_around_falls(backups: &[&DataBackup]) -> BTreeSet<usize> {
    let mut falls = Vec::new();
    for (index, (after, before)) in backups.iter().zip(backups.iter().skip(1)).enumerate() {
        let lost = before.bytes.saturating_sub(after.bytes);
        let age = backups[0].at.0.saturating_sub(after.at.0);
        if lost >= LEAST_FALL_BYTES.max(before.bytes / 10) && age <= FALL_KEPT_MS {
            falls.push((Reverse(lost), index));
        }
    }
    falls.sort_unstable();
    falls.into_iter().take(MAX_KEPT_FALLS).flat_map(|(_, index)| [index, index + 1]).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn maker(cluster: &str, epoch: u64) -> BackupMaker {
        BackupMaker { cluster: cluster.to_owned(), era: (Epoch(epoch), epoch - 1), ancestors: Vec::new() }
    }

    /// Each row has the maker, the generation, the number, which is also the id, and the day.
    fn catalog(us: BackupMaker, rows: &[(BackupMaker, &str, u64, u32)]) -> BackupCatalog {
        let snapshots = rows.iter().map(|(maker, generation, number, day)| {
            let size = FolderSize { bytes: 7, entries: 2 };
            let tags = BackupCatalog::empty(maker.clone()).build_tags(generation.parse().unwrap(), size, DataOrigin::default());
            let tags = tags.replace("number=1", &format!("number={number}"));
            let tags: Vec<&str> = tags.split(',').collect();
            json!({"id": format!("{number:08}"), "time": format!("2027-01-{day:02}T02:30:00+01:00"), "tags": tags})
        });
        let by_hand = json!({"id": "ffffffff", "time": "2020-01-01T00:00:00.5Z"});
        BackupCatalog::parse(
            &json!(snapshots.chain([by_hand]).collect::<Vec<_>>()).to_string(),
            BTreeSet::new(),
            us,
        )
        .unwrap()
    }

    #[test]
    fn a_cluster_prunes_only_what_it_has_made_since_its_recovery_whatever_the_clocks_said() {
        let rows = [
            (maker("lost", 1), "1.5", 1, 1),
            (maker("new", 1), "1.5", 2, 2),
            (maker("new", 2), "2.9", 3, 30),
            (maker("new", 2), "2.9", 4, 4),
            (maker("new", 2), "2.20", 5, 3),
            (maker("new", 3), "3.7", 6, 6),
        ];
        let seen = catalog(maker("new", 2), &rows);
        assert_eq!(seen.list_surplus(1, BackupCalendar::default()), ["00000004", "00000003"]);
        let listed: Vec<_> =
            seen.list_backups().iter().map(|it| (it.id.0, it.other_cluster.is_some())).collect();
        assert_eq!(listed, [(5, false), (4, false), (3, false), (2, false), (6, true), (1, true)]);
        assert_eq!(seen.next_number(), 7);
        assert!(catalog(maker("third", 1), &rows).list_surplus(1, BackupCalendar::default()).is_empty());
    }

    #[test]
    fn backups_of_a_wiped_folder_neither_push_out_nor_hide_the_last_full_one() {
        let rows = [1, 2, 3, 4, 5].map(|number| (maker("new", 1), "1.5", number, number as u32));
        let mut seen = catalog(maker("new", 1), &rows);
        seen.own[..3].iter_mut().for_each(|entry| entry.backup.bytes = 0);
        assert_eq!(seen.list_surplus(2, BackupCalendar::default()), ["00000003", "00000001"]);
        assert!(seen.choose(&"db/0".parse().unwrap(), BackupPurpose::Restore(WantedBackup::Latest)).is_err());
    }

    /// Makes a backup a day with these sizes in MiB, and prunes after each with `keep: 1`. Returns the days that are left.
    fn prune_daily(sizes: &[u64]) -> Vec<u64> {
        let mut seen = BackupCatalog::empty(maker("new", 1));
        for (day, size) in (1_u64..).zip(sizes) {
            let mut entry = catalog(maker("new", 1), &[(maker("new", 1), "1.5", day, 1)]).own.remove(0);
            entry.backup.at = WallMs(day * 86_400_000);
            entry.backup.bytes = size << 20;
            seen.own.insert(0, entry);
            let surplus = seen.list_surplus(1, BackupCalendar::default());
            seen.remove(&surplus);
        }
        seen.own.iter().rev().map(|entry| entry.number).collect()
    }

    #[test]
    fn the_backup_before_a_sharp_fall_stays_for_thirty_days_although_the_folder_grows_again() {
        assert_eq!(prune_daily(&[100, 100, 91, 91]), [4]);
        let mut sizes = vec![100, 100, 90];
        sizes.extend([120; 30]);
        assert_eq!(prune_daily(&sizes), [2, 3, 33]);
        sizes.push(120);
        assert_eq!(prune_daily(&sizes), [34]);
    }

    #[test]
    fn smaller_falls_neither_pile_up_nor_push_out_the_backup_before_a_sharp_fall() {
        let sizes = [vec![500, 40], [60, 40].repeat(9)].concat();
        assert_eq!(prune_daily(&sizes), [1, 2, 17, 18, 19, 20]);
    }

    #[test]
    fn a_first_start_gets_the_newest_backup_unless_that_is_in_doubt_or_was_erased() {
        let slot = "db/0".parse().unwrap();
        let choose = |rows: &[(BackupMaker, &str, u64, u32)], is_purged: bool| {
            let seen = catalog(maker("new", 1), rows);
            seen.choose(&slot, BackupPurpose::FirstStart(&|_| is_purged))
                .ok()
                .map(|entry| entry.map(|it| it.number))
        };
        let lost = |number: u64| (maker("lost", 1), "1.5", number, number as u32);
        assert_eq!(choose(&[], false), None, "the snapshot that was made by hand may have the data");
        assert_eq!(choose(&[lost(1), lost(2)], false), Some(Some(2)));
        assert_eq!(choose(&[lost(1), (maker("trial", 1), "1.5", 2, 2)], false), None);
        let own = [(maker("new", 1), "1.5", 2, 2)];
        assert_eq!((choose(&own, false), choose(&own, true)), (Some(Some(2)), Some(None)));
    }

    #[test]
    fn latest_is_refused_after_a_drill_an_empty_start_or_a_partial_list_and_an_id_is_not() {
        let slot = "db/0".parse().unwrap();
        let choose = |seen: &BackupCatalog, wanted: &str| {
            let purpose = BackupPurpose::Restore(wanted.parse().unwrap());
            seen.choose(&slot, purpose).ok().map(|entry| entry.unwrap().number)
        };
        let rows = [("first", 1), ("first", 2), ("second", 3), ("second", 4)]
            .map(|(cluster, number)| (maker(cluster, 1), "1.5", number, number as u32));
        for cluster in ["first", "third"] {
            assert_eq!(choose(&catalog(maker(cluster, 1), &rows), "latest"), None, "{cluster}");
        }
        let mut seen = catalog(maker("second", 1), &rows);
        for (continued, began_empty, wanted) in [(1, false, None), (0, true, None), (0, false, Some(4))] {
            seen.own[0].origin =
                Some(DataOrigin { continues: seen.others[continued].backup.at, began_empty });
            assert_eq!((choose(&seen, "latest"), choose(&seen, "00000002")), (wanted, Some(2)));
        }
        seen.own[0].origin = None;
        assert_eq!(choose(&seen, "latest"), Some(4));
        seen.unread.insert("00000005".to_owned());
        assert_eq!((choose(&seen, "latest"), choose(&seen, "00000002")), (None, Some(2)));
    }
}
