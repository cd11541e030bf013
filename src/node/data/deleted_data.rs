//! The data that this node has set aside: those of deleted services, and state folders that other data replaced. They
//! are erased when their retention expires, when an operator orders it, or when the disk is nearly full.
//!
//! # Safety
//!
//! A folder that was set aside may still hold the newest data of a slot. Only an operator's order erases a folder that
//! is needed.
//!
//! - State says which folders are needed. Such a folder does not age, and is not erased to make room.
//! - This node's State may be stale, or an agent's part may not cover the slot. A replaced folder then counts as
//!   needed, until State is as new as a live lease.
//! - The wall clock may jump forward. Ages therefore count only boot time during which this node runs.
//! - A start may take a folder back just as it is erased. The folder is first renamed, so only one of the two gets it.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use quorate_backups::BackupNode;
use quorate_executors::Instances;
use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::beneath::OpenFolder;
use quorate_host::data_folder::{FoundFolder, inspect};
use quorate_host::emptied_copy::{MIXED, is_routine_copy};
use quorate_host::layout::{DELETED, DataLayout, LeftData};
use quorate_host::lent_files::REMAINDER;
use quorate_host::lock::lock;
use quorate_host::ports::{ExecutorError, Guard};
use quorate_host::slot_folders::put_left_folder_aside;
use quorate_host::state_disk::{check_instance_disk, check_state_disk, list_state_roots};
use quorate_host::system;
use quorate_host::ticks::aligned_interval;
use quorate_model::data::{DataMark, UNMARKED};
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::observation::{KeptFolder, NodeData};
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_reconcile::announce_purged_folder;
use quorate_state::State;
use tokio::time::{Instant, sleep};

use crate::context::NodeContext;
use crate::context::deleted_store::KeptRecord;

/// The interval between two scans of the kept folders.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the guard's disk may take to put a folder aside.
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the ages are saved. A crash loses at most this much age, so data are only kept longer.
const SAVE_INTERVAL: Millis = Millis(60_000);
/// With less free space than this, the oldest data are erased: one folder per `ROOM_INTERVAL`, so that the disk is
/// measured again in between.
const MIN_FREE_MIB: u64 = 1_024;
const ROOM_INTERVAL: Millis = Millis(10_000);
/// A displayed erase time is not updated while its error is smaller than this.
const SHOWN_ERROR_MS: u64 = 60_000;

/// The file that stores the ages of all folders. Ages advance only while the node runs, so setting the clock forward
/// erases nothing.
const AGES_FILE: &str = ".ages";
/// The name prefix of folders that are being erased.
const ERASED_PREFIX: &str = ".erased.";

/// Scans, measures and erases the kept folders until the node ends.
pub(crate) async fn tend_deleted_data(context: Arc<NodeContext>) {
    let mut ticker = aligned_interval(LOOK_INTERVAL);
    let mut measuring: Option<tokio::task::JoinHandle<()>> = None;
    while !*context.wakeups.stopping.borrow() {
        ticker.tick().await;
        look_once(&context).await;
        announce_purged_folders(&context).await;
        if context.local_work.deleted.inventory.has_folders()
            && measuring.as_ref().is_none_or(|it| it.is_finished())
        {
            let context = context.clone();
            measuring =
                Some(tokio::task::spawn_blocking(move || super::copy_checks::survey_folders(&context)));
        }
    }
}

/// A stop that fails is sent again after the next scan.
async fn announce_purged_folders(context: &NodeContext) {
    let Some(instances) = &context.local_work.instances else { return };
    let state = context.applied_state();
    let found = context.local_work.deleted.inventory.list_found().into_iter().map(|folder| folder.report);
    for folder in found.filter(|it| !it.is_aside && state.is_purged(&it.slot, it.mark.generation)) {
        let own = context.build_report(&state);
        if let Some(stop) = announce_purged_folder(&state, &own, &folder.slot, folder.mark.generation)
            && let Err(error) = instances.stop_instance(stop).await
        {
            tracing::debug!(slot = %folder.slot, "the guard has not heard of a purged folder: {error}");
        }
    }
}

/// Fails, after a pause, while the disk with a slot's folder is missing. The guard would forget the slot, and its data
/// would be neither listed nor erased when the disk returns.
pub(crate) async fn require_disk(layout: &DataLayout, slot: &SlotId) -> Result<(), ExecutorError> {
    let mut checked = check_instance_disk(layout, slot);
    if checked.is_ok() && !layout.instance_dir(slot).exists() {
        checked = check_state_disk(layout).map_err(Into::into);
    }
    if checked.is_err() {
        sleep(MOVE_TIMEOUT).await;
    }
    checked.map_err(|error| ExecutorError::Failed(format!("{error:#}")))
}

/// Asks the guard to set aside the data of a deleted service's slot. The slot stays in the report until the data are
/// reported instead.
pub(crate) async fn put_aside(
    context: &Arc<NodeContext>,
    instances: &Instances,
    slot: SlotId,
) -> Result<(), ExecutorError> {
    let folder = context.local_work.layout.instance_dir(&slot);
    context.local_work.guard.remove_slot_folders(slot).await?;
    let begun = Instant::now();
    while folder.exists() && begun.elapsed() < MOVE_TIMEOUT {
        sleep(Duration::from_millis(5)).await;
    }
    look_once(context).await;
    instances.refresh().await;
    Ok(())
}

pub(super) async fn look_once(context: &Arc<NodeContext>) {
    change_folders(context, || {}).await;
}

/// Runs `change` on a blocking thread, then scans all folders and reports any difference to the leader.
pub(super) async fn change_folders(context: &Arc<NodeContext>, change: impl FnOnce() + Send + 'static) {
    let context = context.clone();
    let _after_a_panic_nothing_is_reported_or_erased =
        tokio::task::spawn_blocking(move || scan_folders(&context, change)).await;
}

/// Like [`change_folders`], on this thread.
pub(super) fn scan_folders(context: &NodeContext, change: impl FnOnce()) {
    let local_work = &context.local_work;
    let scan = move || {
        let mut records = lock(&local_work.deleted.records);
        change();
        let state = context.applied_state();
        let me = context.node_id();
        // A stale State may not know yet that a folder is needed.
        let is_current = BackupNode::is_current(context, &state);
        let is_needed = |path: &Path, left: &LeftData| {
            let is_unknown = !(is_current && state.covers_slot(&left.slot));
            let find_mark =
                || inspect(path, &left.slot, Some(left.token), None).map(|found| found.report.mark);
            (left.superseded && is_unknown)
                || local_work.tracker.must_keep_source(&left.slot)
                || ((state.data.contains_key(&left.slot) || state.open_recovery().is_some())
                    && state.must_keep_data(
                        me,
                        &left.slot,
                        find_mark().unwrap_or(DataMark { generation: left.token, base: None }),
                    ))
        };
        let keep_for = local_work.deleted.keep_for;
        let mut deleted_data = NodeData { keep_for, ..NodeData::default() };
        let mut erased = Vec::new();
        follow_roots(&mut records, &local_work.layout, keep_for);
        for record in records.iter_mut() {
            let is_low = is_disk_low(&record.root);
            let (kept, names) =
                record.tend((&state, me), is_low, is_needed, system::boot_now(), system::wall_now());
            deleted_data.folders.extend(kept);
            erased.extend((!names.is_empty()).then(|| (record.root.clone(), names)));
        }
        deleted_data.folders.sort_by(|one, two| (&one.slot, two.token).cmp(&(&two.slot, one.token)));
        let standbys = super::standby_copies::report_copies(context, &state);
        let inventory = &local_work.deleted.inventory;
        let mut report = inventory.build_report(&local_work.layout, &state, standbys);
        report.numbers.copies = super::standby_copies::list_copy_numbers(context);
        let erasable = list_erasable(&records, &local_work.layout);
        report.copying = Some(inventory.build_copy_report(
            &local_work.layout,
            |folder| erasable.contains(&folder.holder) || is_superseded(context, &state, folder),
            local_work.standbys.list_failed(system::boot_now()),
        ));
        deleted_data.state_folders = Some(report);
        let deleted_data = Arc::new(deleted_data);
        (
            std::mem::replace(&mut *lock(&local_work.deleted.latest), deleted_data.clone()) != deleted_data,
            erased,
        )
    };
    let (changed, erased) = scan();
    let unknown = lock(&context.node_reports).deleted_data_of(context.node_id()).is_none();
    if changed || unknown {
        lock(&context.node_reports).set_deleted_data(context.node_id(), local_work.deleted.latest());
        context.wakeups.early_heartbeat.notify_one();
        context.wakeups.control.notify_one();
    }
    for (root, names) in erased {
        // Not awaited: the folders are already renamed, and the next start removes whatever a crash leaves.
        local_work.runtime.spawn_blocking(move || erase_folders(&root, &names));
    }
}

/// The folders that may be erased for a copy. One on a former state disk would make no room.
pub(super) fn list_erasable(records: &[KeptRecord], layout: &DataLayout) -> BTreeSet<PathBuf> {
    let root = layout.deleted_root();
    let names = records.iter().filter(|record| record.root == root).flat_map(|record| &record.erasable);
    names.map(|name| root.join(name)).collect()
}

pub(super) fn is_same_disk(one: &Path, other: &Path) -> bool {
    fs::metadata(one).is_ok_and(|one| fs::metadata(other).is_ok_and(|other| one.dev() == other.dev()))
}

/// True for a folder that an instance has left in its place when it moved on, and that is not needed. It counts as room,
/// or it could keep its own service from moving back.
fn is_superseded(context: &NodeContext, state: &State, folder: &FoundFolder) -> bool {
    let me = context.node_id();
    let slot = &folder.report.slot;
    let mark = folder.report.mark;
    let path = folder.holder.join(&folder.dir);
    !folder.report.is_aside
        && mark.generation != UNMARKED
        && state.data_home(slot).is_some_and(|home| home.node != *me && home.generation > mark.generation)
        && BackupNode::is_current(context, state)
        && state.covers_slot(slot)
        && !state.claims_on_node(me).any(|(claimed, _)| claimed == slot)
        && !state.must_keep_data(me, slot, mark)
        && !context.local_work.tracker.must_keep_source(slot)
        && !path.is_symlink()
        && is_same_disk(&path, &context.local_work.layout.state_root())
}

/// Puts one superseded folder aside, where it can be erased like any old copy. Returns false if there is none.
pub(super) fn put_superseded_aside(context: &NodeContext) -> bool {
    let work = &context.local_work;
    let mut is_done = false;
    // A preparation takes the same lock and ends with a scan, so the list of folders is current.
    scan_folders(context, || {
        let state = context.applied_state();
        let found = work.deleted.inventory.list_found();
        is_done = found.iter().filter(|folder| is_superseded(context, &state, folder)).any(|folder| {
            let account = super::state_transfer::state_account(context, &folder.report.slot);
            let moved = account.and_then(|(_, owner)| put_left_folder_aside(&work.layout, folder, owner));
            moved
                .inspect_err(|error| tracing::warn!("cannot put {} aside: {error:#}", folder.report.path))
                .is_ok()
        });
    });
    is_done
}

/// Keeps one record for each folder of put-aside data that is there now. Data do not age while their disk is missing.
fn follow_roots(records: &mut Vec<KeptRecord>, layout: &DataLayout, keep_for: Millis) {
    let folders = list_state_roots(layout).into_iter().map(|root| root.join(DELETED));
    let mut folders: Vec<PathBuf> = folders.filter(|folder| folder.is_dir()).collect();
    records.retain(|record| folders.contains(&record.root));
    folders.retain(|folder| records.iter().all(|record| record.root != *folder));
    records.extend(folders.into_iter().map(|folder| KeptRecord::new(folder, keep_for)));
}

/// True if the disk of this folder has too little room. Nothing is erased for a disk that cannot be measured.
fn is_disk_low(folder: &Path) -> bool {
    let Ok(disk) = rustix::fs::statvfs(folder) else { return false };
    let mib = |blocks: u64| blocks.saturating_mul(disk.f_frsize) >> 20;
    mib(disk.f_bavail) < MIN_FREE_MIB.min(mib(disk.f_blocks) / 20)
}

/// Erases the oldest folder that is not needed, to make room for a copy. Returns false if there is none.
pub(super) fn erase_oldest_folder(context: &NodeContext) -> bool {
    let local_work = &context.local_work;
    // A folder may have become needed since the last scan.
    scan_folders(context, || {});
    let root = local_work.layout.deleted_root();
    let mut records = lock(&local_work.deleted.records);
    let Some(record) = records.iter_mut().find(|record| record.root == root) else { return false };
    record.erasable.sort_by_cached_key(|name| is_routine_copy(&root.join(name)));
    let oldest = record.erasable.pop();
    let taken = oldest.and_then(|name| record.take_away(&name, "a copy needs its space", system::boot_now()));
    drop(records);
    let Some(name) = taken else { return false };
    erase_folders(&root, &[name]);
    scan_folders(context, || {});
    true
}

fn erase_folders(root: &Path, names: &[String]) {
    for name in names {
        if let Err(error) = OpenFolder::open(root).and_then(|root| root.remove_all(name)) {
            tracing::warn!(%error, name, "cannot erase what a deleted service left");
        }
    }
}

impl KeptRecord {
    /// Renames the folders that are due to be erased. Returns the remaining data, and the new names of the folders to
    /// remove.
    fn tend(
        &mut self,
        (state, me): (&State, &NodeId),
        is_disk_low: bool,
        is_needed: impl Fn(&Path, &LeftData) -> bool,
        now: BootMs,
        wall: WallMs,
    ) -> (Vec<KeptFolder>, Vec<String>) {
        let elapsed = self.seen_at.replace(now).map_or(Millis(0), |seen| now.duration_since(seen));
        let names: Vec<String> = match fs::read_dir(&self.root) {
            Ok(entries) => {
                entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect()
            }
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    tracing::warn!(%error, "cannot see what deleted services left in {}", self.root.display());
                }
                Vec::new()
            }
        };
        let is_first_scan = self.ages.is_none();
        let before = self.ages.take().unwrap_or_else(|| self.load_ages());
        // Folders that an earlier process began to erase.
        let mut erased: Vec<String> =
            names.iter().filter(|name| is_first_scan && name.starts_with(ERASED_PREFIX)).cloned().collect();
        let mut remaining: Vec<(LeftData, String, Millis)> = Vec::new();
        let mut needed = BTreeSet::new();
        for name in names {
            let Some(mut left) = LeftData::parse_folder_name(&name) else { continue };
            // Only the time in which a folder is not needed counts.
            let must_keep = is_needed(&self.root.join(&name), &left);
            let age =
                before.get(&name).map_or(Millis(0), |age| if must_keep { *age } else { *age + elapsed });
            let why = if state.is_purged(&left.slot, left.token) {
                "an operator ordered it"
            } else if age >= self.keep_for && !must_keep {
                "its time is over"
            } else {
                let name = if !left.superseded && state.is_superseded(me, &left.slot, left.token) {
                    left.superseded = true;
                    self.rename(&name, &left.folder_name()).unwrap_or(name)
                } else {
                    name
                };
                if must_keep {
                    needed.insert(name.clone());
                }
                remaining.push((left, name, age));
                continue;
            };
            erased.extend(self.take_away(&name, why, now));
        }
        if let Some(name) = self.find_one_too_many(&remaining, &needed, is_disk_low, now) {
            erased.extend(self.take_away(&name, "the disk is nearly full", now));
            remaining.retain(|(_, other, _)| *other != name);
        }
        let ages: BTreeMap<String, Millis> =
            remaining.iter().map(|(_, name, age)| (name.clone(), *age)).collect();
        self.erasable = ages.keys().filter(|name| !needed.contains(*name)).cloned().collect();
        self.erasable.sort_by_key(|name| ages.get(name));
        self.unsaved = self.unsaved + elapsed;
        if !ages.keys().eq(before.keys()) || (self.unsaved >= SAVE_INTERVAL && !ages.is_empty()) {
            self.save_ages(&ages);
        }
        self.ages = Some(ages);
        (self.describe(remaining, wall), erased)
    }

    /// The oldest folder that is not needed, if there is too little room on the disk.
    fn find_one_too_many(
        &mut self,
        remaining: &[(LeftData, String, Millis)],
        needed: &BTreeSet<String>,
        is_disk_low: bool,
        now: BootMs,
    ) -> Option<String> {
        let is_too_soon = self.made_room_at.is_some_and(|at| now.duration_since(at) < ROOM_INTERVAL);
        if !is_disk_low || is_too_soon {
            return None;
        }
        let oldest = remaining
            .iter()
            .filter(|(_, name, _)| !needed.contains(name))
            .max_by_key(|(_, name, age)| (is_routine_copy(&self.root.join(name)), *age))?;
        self.made_room_at = Some(now);
        Some(oldest.1.clone())
    }

    /// Renames a folder so that no start can find it. Returns `None` if the rename fails, as when a start took it
    /// first.
    fn take_away(&self, name: &str, why: &str, now: BootMs) -> Option<String> {
        let aside = self.rename(name, &format!("{ERASED_PREFIX}{}.{name}", now.0))?;
        tracing::info!(folder = name, why, "what a deleted service left is erased");
        Some(aside)
    }

    fn rename(&self, from: &str, to: &str) -> Option<String> {
        match fs::rename(self.root.join(from), self.root.join(to)) {
            Ok(()) => Some(to.to_owned()),
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    tracing::warn!(%error, from, to, "cannot rename what a deleted service left");
                }
                None
            }
        }
    }

    fn describe(&mut self, remaining: Vec<(LeftData, String, Millis)>, wall: WallMs) -> Vec<KeptFolder> {
        let shown = std::mem::take(&mut self.erased_at);
        let mut folders = Vec::new();
        for (left, name, age) in remaining {
            let exact = WallMs(wall.0 + self.keep_for.0.saturating_sub(age.0));
            let at = shown.get(&name).filter(|at| at.0.abs_diff(exact.0) < SHOWN_ERROR_MS);
            let erased_at = at.copied().unwrap_or(exact);
            let holder = self.root.join(&name);
            let incomplete = [REMAINDER, MIXED].map(|name| holder.join(name));
            let path =
                incomplete.iter().find(|folder| folder.exists()).unwrap_or(&holder).display().to_string();
            self.erased_at.insert(name, erased_at);
            folders.push(KeptFolder { slot: left.slot, token: left.token, path, erased_at });
        }
        folders
    }

    fn load_ages(&self) -> BTreeMap<String, Millis> {
        let file = self.root.join(AGES_FILE);
        let text = fs::read_to_string(&file).unwrap_or_default();
        // A damaged age could have data erased early. Older releases wrote no checksum, and skip its line.
        if text.rsplit_once("checksum ").is_some_and(|(ages, _)| text != with_checksum(ages)) {
            tracing::warn!(
                "{} is damaged; data of deleted services are kept for the full time again",
                file.display()
            );
            return BTreeMap::new();
        }
        let age = |line: &str| {
            let (age, name) = line.split_once(' ')?;
            Some((name.to_owned(), Millis(age.parse().ok()?)))
        };
        text.lines().filter_map(age).collect()
    }

    fn save_ages(&mut self, ages: &BTreeMap<String, Millis>) {
        self.unsaved = Millis(0);
        let text: String = ages.iter().map(|(name, age)| format!("{} {name}\n", age.0)).collect();
        let file = self.root.join(AGES_FILE);
        let saved = replace_file(&file, with_checksum(&text).as_bytes(), Durability::Unsynced);
        if let Err(error) = saved
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot write down how long data are kept: they stay longer");
        }
    }
}

fn with_checksum(ages: &str) -> String {
    format!("{ages}checksum {:016x}\n", xxhash_rust::xxh3::xxh3_64(ages.as_bytes()))
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    fn kept(root: &Path) -> Vec<String> {
        let names =
            fs::read_dir(root).unwrap().flatten().map(|entry| entry.file_name().into_string().unwrap());
        let mut names: Vec<String> = names.filter(|name| !name.starts_with('.')).collect();
        names.sort();
        names
    }

    #[test]
    fn data_go_when_their_time_is_over_and_the_oldest_before_the_disk_is_full() {
        let dir = tempfile::tempdir().unwrap();
        let layout = DataLayout::new(dir.path());
        let root = layout.deleted_root();
        let state = State::empty();
        let me = NodeId::new("n1").unwrap();
        let open = || Mutex::new(KeptRecord::new(root.clone(), Millis(10_000)));
        let (roomy, full) = (false, true);
        let tend = |store: &Mutex<KeptRecord>, is_disk_low, now| {
            lock(store).tend(
                (&state, &me),
                is_disk_low,
                |_, left| left.slot.ordinal == 9,
                BootMs(now),
                WallMs(1_000_000),
            )
        };
        let store = open();
        assert!(tend(&store, roomy, 0).0.is_empty());
        fs::create_dir_all(root.join("db.0@1.5")).unwrap();
        let seen = tend(&store, roomy, 1_000).0;
        assert_eq!((seen[0].slot.to_string().as_str(), seen[0].erased_at), ("db/0", WallMs(1_010_000)));
        fs::create_dir_all(root.join("web.1@1.7")).unwrap();
        tend(&store, roomy, 7_000);
        // Another process counts on. What was not written down is counted once more, never less.
        let store = open();
        tend(&store, roomy, 100_000);
        assert_eq!(kept(&root), ["db.0@1.5", "web.1@1.7"]);
        let erased = tend(&store, full, 101_000).1;
        assert_eq!(kept(&root), ["web.1@1.7"], "the oldest");
        tend(&store, full, 102_000);
        assert_eq!(kept(&root), ["web.1@1.7"], "the disk is measured again first");
        erase_folders(&root, &erased);
        assert!(!root.join(&erased[0]).exists());
        let erased = tend(&store, roomy, 111_000).1;
        assert!(kept(&root).is_empty() && erased.len() == 1);
        // Left by a crash.
        assert_eq!(tend(&open(), roomy, 0).1, erased);
        fs::create_dir_all(root.join("db.9@1.8@old")).unwrap();
        for now in [200_000, 300_000, 400_000] {
            tend(&store, full, now);
        }
        assert_eq!(kept(&root), ["db.9@1.8@old"], "what is needed outlasts its time and a full disk");
    }
}
