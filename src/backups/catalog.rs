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

use std::cmp::Reverse;

use anyhow::{Context, bail};
use quorate_model::data_backup::{BackupId, DataBackup, WantedBackup};
use quorate_model::ids::{Epoch, SlotId, Token};
use quorate_model::spec::MAX_KEPT_BACKUPS;
use quorate_model::units::WallMs;
use quorate_state::State;
use serde::Deserialize;

/// How many backups State lists beyond those that a service may keep, of this cluster and of others.
const MORE_LISTED: usize = 100;

/// A cluster, between two of its recoveries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BackupMaker {
    cluster: String,
    /// The epoch, and the time of the recovery that began it. Two nodes that each force a quorum have the same epoch.
    era: (Epoch, u64),
}

impl BackupMaker {
    pub(crate) fn of_state(state: &State) -> Self {
        let recovered_at = state.cluster.recovery.as_ref().map_or(0, |recovery| recovery.at.0);
        Self { cluster: state.cluster.id.to_string(), era: (state.cluster.epoch, recovered_at) }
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

/// How much a state folder holds.
#[derive(Clone, Copy)]
pub(crate) struct FolderSize {
    pub(crate) bytes: u64,
    /// The entries that restic stores: the folder itself, and everything in it but sockets.
    pub(crate) entries: u64,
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
        let is_own = cluster == us.cluster && era <= us.era;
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
            maker: BackupMaker { cluster, era },
            is_edited: json.original.is_some(),
        })
    }
}

/// The backups in one repository, each kind newest first.
#[derive(Debug, Clone)]
pub(crate) struct BackupCatalog {
    us: BackupMaker,
    own: Vec<CatalogEntry>,
    others: Vec<CatalogEntry>,
}

impl BackupCatalog {
    pub(crate) fn empty(us: BackupMaker) -> Self {
        Self { us, own: Vec::new(), others: Vec::new() }
    }

    pub(crate) fn parse(json: &str, us: BackupMaker) -> anyhow::Result<Self> {
        let snapshots: Option<Vec<SnapshotJson>> =
            serde_json::from_str(json).context("restic's list of snapshots cannot be read")?;
        let entries = snapshots.into_iter().flatten().filter_map(|json| CatalogEntry::read(json, &us));
        let (mut own, mut others): (Vec<_>, Vec<_>) =
            entries.partition(|it| it.backup.other_cluster.is_none());
        own.sort_by_key(|it| Reverse((it.maker.era, it.backup.generation, it.number)));
        others.sort_by_key(|it| Reverse((it.backup.at, it.number)));
        Ok(Self { us, own, others })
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

    /// The tags of a new backup, as the value of `--tag`.
    pub(crate) fn build_tags(&self, generation: Token, FolderSize { bytes, entries }: FolderSize) -> String {
        let BackupMaker { cluster, era: (Epoch(epoch), recovered_at) } = &self.us;
        let number = self.next_number();
        format!(
            "cluster={cluster},epoch={epoch},recovered={recovered_at},generation={generation},number={number},\
             bytes={bytes},entries={entries}"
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
    pub(crate) fn list_surplus(&self, keep: u32) -> Vec<String> {
        assert!(keep > 0, "the newest backup always stays");
        let prunable = self.own.iter().filter(|entry| entry.maker == self.us);
        prunable.skip(keep as usize).map(|entry| entry.snapshot.clone()).collect()
    }

    pub(crate) fn remove(&mut self, snapshots: &[String]) {
        self.own.retain(|entry| !snapshots.contains(&entry.snapshot));
        self.others.retain(|entry| !snapshots.contains(&entry.snapshot));
    }

    /// The backup that an operator has asked for.
    pub(crate) fn find_wanted(&self, wanted: WantedBackup) -> anyhow::Result<&CatalogEntry> {
        let mut all = self.own.iter().chain(&self.others);
        let id: BackupId = match wanted {
            WantedBackup::Latest => return all.next().context("the repository has no complete backup"),
            WantedBackup::Id(id) => id,
        };
        let mut named = all.filter(|entry| entry.backup.id == id);
        match (named.next(), named.next()) {
            (Some(entry), None) => Ok(entry),
            (None, _) => bail!("the repository no longer has the backup {id}"),
            (Some(_), Some(_)) => {
                bail!("two snapshots begin with {id}; give one another id with `restic tag`")
            }
        }
    }

    /// The backup for an instance that has never had data here. `None` if it starts empty.
    pub(crate) fn choose_for_first_start(
        &self,
        slot: &SlotId,
        is_purged: impl Fn(Token) -> bool,
    ) -> anyhow::Result<Option<&CatalogEntry>> {
        // The cluster had a service of this name before. If an operator erased its data, the new one is to start empty.
        if let Some(newest) = self.own.first() {
            return Ok(Some(newest).filter(|entry| !is_purged(entry.backup.generation)));
        }
        let Some(newest) = self.others.first() else { return Ok(None) };
        // One of them may have started empty by mistake, or have been a trial, and its backups would be the newest.
        if self.others.iter().any(|entry| entry.maker.cluster != newest.maker.cluster) {
            bail!("several clusters have made backups of it, so choose one from `quorate state {slot}`");
        }
        Ok(Some(newest))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn maker(cluster: &str, epoch: u64) -> BackupMaker {
        BackupMaker { cluster: cluster.to_owned(), era: (Epoch(epoch), epoch - 1) }
    }

    /// Each row has the maker, the generation, the number, which is also the id, and the day.
    fn catalog(us: BackupMaker, rows: &[(BackupMaker, &str, u64, u32)]) -> BackupCatalog {
        let snapshots = rows.iter().map(|(maker, generation, number, day)| {
            let size = FolderSize { bytes: 7, entries: 2 };
            let tags = BackupCatalog::empty(maker.clone()).build_tags(generation.parse().unwrap(), size);
            let tags = tags.replace("number=1", &format!("number={number}"));
            let tags: Vec<&str> = tags.split(',').collect();
            json!({"id": format!("{number:08}"), "time": format!("2027-01-{day:02}T02:30:00+01:00"), "tags": tags})
        });
        let by_hand = json!({"id": "ffffffff", "time": "2020-01-01T00:00:00.5Z"});
        BackupCatalog::parse(&json!(snapshots.chain([by_hand]).collect::<Vec<_>>()).to_string(), us).unwrap()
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
        assert_eq!(seen.list_surplus(1), ["00000004", "00000003"]);
        let listed: Vec<_> =
            seen.list_backups().iter().map(|it| (it.id.0, it.other_cluster.is_some())).collect();
        assert_eq!(listed, [(5, false), (4, false), (3, false), (2, false), (6, true), (1, true)]);
        assert_eq!(seen.next_number(), 7);
        assert!(catalog(maker("third", 1), &rows).list_surplus(1).is_empty());
    }

    #[test]
    fn a_first_start_gets_the_newest_backup_unless_that_is_in_doubt_or_was_erased() {
        let slot = "db/0".parse().unwrap();
        let choose = |rows: &[(BackupMaker, &str, u64, u32)], is_purged: bool| {
            let seen = catalog(maker("new", 1), rows);
            seen.choose_for_first_start(&slot, |_| is_purged).ok().map(|entry| entry.map(|it| it.number))
        };
        let lost = |number: u64| (maker("lost", 1), "1.5", number, number as u32);
        assert_eq!(choose(&[], false), Some(None));
        assert_eq!(choose(&[lost(1), lost(2)], false), Some(Some(2)));
        assert_eq!(choose(&[lost(1), (maker("trial", 1), "1.5", 2, 2)], false), None);
        let own = [lost(1), (maker("new", 1), "1.5", 2, 2)];
        assert_eq!((choose(&own, false), choose(&own, true)), (Some(Some(2)), Some(None)));
    }
}
