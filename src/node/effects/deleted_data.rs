//! The data that this node has put aside: those of deleted services, and state folders that other data replaced. They are
//! erased when their time is over, when State orders it, or when the disk has no room left, but never while State says
//! that they are needed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_core::data::DataMark;
use quorate_core::ids::{NodeId, SlotId};
use quorate_core::observation::{DeletedData, KeptFolder, NodeUsage};
use quorate_core::state::State;
use quorate_core::units::{BootMs, Millis, WallMs};
use tokio::time::{Instant, sleep};

use super::state_folders::FolderInventory;
use crate::beneath::OpenFolder;
use crate::data_folder::inspect;
use crate::executors::Instances;
use crate::host;
use crate::layout::{DataLayout, LeftData};
use crate::node::context::{NodeContext, lock};
use crate::ports::{ExecutorError, Guard};
use crate::ticks::aligned_interval;

/// Between two looks at what is kept.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the guard's disk may take to put a folder aside.
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The ages are written down this often: so much is counted twice after a crash at most.
const SAVE_INTERVAL: Millis = Millis(60_000);
/// If less is free, the oldest data go, one folder in each `ROOM_INTERVAL`, in which the disk is measured again.
const MIN_FREE_MIB: u64 = 1_024;
const ROOM_INTERVAL: Millis = Millis(10_000);
/// A shown time that is off by less stays as it was.
const SHOWN_ERROR_MS: u64 = 60_000;

/// Where the ages of all folders are kept. They count only while the node runs: a clock that is set forward erases
/// nothing.
const AGES_FILE: &str = ".ages";
/// The beginning of the names of folders that are being erased.
const ERASED_PREFIX: &str = ".erased.";

/// What is kept, as last seen, and the record behind it.
pub(in crate::node) struct DeletedDataStore {
    latest: Mutex<Arc<DeletedData>>,
    /// Held while state folders are moved, so that a look neither reports nor erases one half-way.
    record: Mutex<KeptRecord>,
    pub(super) inventory: FolderInventory,
    /// A preparation waits for the deletions before it, which would take its folder away.
    pub(super) folder_turns: tokio::sync::RwLock<()>,
}

impl DeletedDataStore {
    pub(super) fn new(layout: &DataLayout, keep_for: Millis) -> Self {
        let record = KeptRecord {
            root: layout.deleted_root(),
            keep_for,
            ages: None,
            erased_at: BTreeMap::new(),
            seen_at: None,
            unsaved: Millis(0),
            made_room_at: None,
        };
        Self {
            latest: Mutex::new(Arc::new(DeletedData { keep_for, ..DeletedData::default() })),
            record: Mutex::new(record),
            inventory: FolderInventory::default(),
            folder_turns: tokio::sync::RwLock::default(),
        }
    }

    /// What was there when last looked.
    pub(in crate::node) fn latest(&self) -> Arc<DeletedData> {
        lock(&self.latest).clone()
    }
}

/// Looks after what is kept until the node ends.
pub(in crate::node) async fn tend_deleted_data(context: Arc<NodeContext>) {
    let mut every = aligned_interval(LOOK_INTERVAL);
    let mut measuring: Option<tokio::task::JoinHandle<()>> = None;
    while !*context.stopping.borrow() {
        every.tick().await;
        look_once(&context).await;
        if context.local_work.deleted.inventory.has_folders()
            && measuring.as_ref().is_none_or(|it| it.is_finished())
        {
            let context = context.clone();
            measuring =
                Some(tokio::task::spawn_blocking(move || context.local_work.deleted.inventory.measure_due()));
        }
    }
}

/// Has the guard put aside what a slot of a deleted service stored. The slot is reported until its data are.
pub(super) async fn put_aside(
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

async fn look_once(context: &Arc<NodeContext>) {
    change_folders(context, || {}).await;
}

/// Changes folders on a thread that may block, then looks at all of them and tells the leader what is new.
pub(super) async fn change_folders(context: &Arc<NodeContext>, change: impl FnOnce() + Send + 'static) {
    let (works, shared) = (&context.local_work, context.clone());
    let look = move || {
        let works = &shared.local_work;
        let mut record = lock(&works.deleted.record);
        change();
        let (state, usage, me) = (shared.applied_state(), *lock(&works.usage), shared.node_id());
        // A State that is behind may not know yet that a folder is needed.
        let is_current = shared
            .current_lease()
            .is_some_and(|lease| lease.is_live(shared.now()) && state.revision >= lease.revision);
        let is_needed = |path: &Path, left: &LeftData| {
            let is_unknown = !(is_current && state.covers_slot(&left.slot));
            let find_mark =
                || inspect(path, &left.slot, Some(left.token), None).map(|found| found.report.mark);
            (left.superseded && is_unknown)
                || (state.data.contains_key(&left.slot)
                    && state.must_keep_data(
                        me,
                        &left.slot,
                        find_mark().unwrap_or(DataMark { generation: left.token, base: None }),
                    ))
        };
        let (mut seen, erased) =
            record.tend((&state, me), &usage, is_needed, host::boot_now(), host::wall_now());
        seen.state_folders = Some(works.deleted.inventory.build_report(&works.layout, &state));
        let seen = Arc::new(seen);
        (std::mem::replace(&mut *lock(&works.deleted.latest), seen.clone()) != seen, erased)
    };
    // A panic there leaves everything as it is.
    let Ok((changed, erased)) = tokio::task::spawn_blocking(look).await else { return };
    let unknown = lock(&context.node_reports).deleted_data_of(context.node_id()).is_none();
    if changed || unknown {
        lock(&context.node_reports).set_deleted_data(context.node_id(), works.deleted.latest());
        context.early_heartbeat.notify_one();
        context.control_wakeup.notify_one();
    }
    if !erased.is_empty() {
        let root = works.layout.deleted_root();
        // Nobody waits for it: it is out of the way, and what a crash leaves is found at the next start.
        tokio::task::spawn_blocking(move || erase_folders(&root, &erased));
    }
}

fn erase_folders(root: &Path, names: &[String]) {
    for name in names {
        if let Err(error) = OpenFolder::open(root).and_then(|root| root.remove_all(name)) {
            tracing::warn!(%error, name, "cannot erase what a deleted service left");
        }
    }
}

/// The folders that are kept, with their ages.
struct KeptRecord {
    root: PathBuf,
    keep_for: Millis,
    /// How long each has been kept, by its name; `None` before the first look.
    ages: Option<BTreeMap<String, Millis>>,
    /// When each is to be erased, as shown.
    erased_at: BTreeMap<String, WallMs>,
    seen_at: Option<BootMs>,
    /// For how long the ages were not written down.
    unsaved: Millis,
    made_room_at: Option<BootMs>,
}

impl KeptRecord {
    /// Takes out of the way what is to be erased, and returns the rest with the names of what is to be removed now.
    fn tend(
        &mut self,
        (state, me): (&State, &NodeId),
        usage: &NodeUsage,
        is_needed: impl Fn(&Path, &LeftData) -> bool,
        now: BootMs,
        wall: WallMs,
    ) -> (DeletedData, Vec<String>) {
        let passed = self.seen_at.replace(now).map_or(Millis(0), |seen| now.duration_since(seen));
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
        let first = self.ages.is_none();
        let before = self.ages.take().unwrap_or_else(|| self.load_ages());
        // What an earlier process began to erase.
        let mut erased: Vec<String> =
            names.iter().filter(|name| first && name.starts_with(ERASED_PREFIX)).cloned().collect();
        let mut kept: Vec<(LeftData, String, Millis)> = Vec::new();
        let mut needed = BTreeSet::new();
        for name in names {
            let Some(mut left) = LeftData::parse_folder_name(&name) else { continue };
            // Only the time in which a folder is not needed counts.
            let is_kept = is_needed(&self.root.join(&name), &left);
            let age = before.get(&name).map_or(Millis(0), |age| if is_kept { *age } else { *age + passed });
            let why = if state.is_purged(&left.slot, left.token) {
                "an operator ordered it"
            } else if age >= self.keep_for && !is_kept {
                "its time is over"
            } else {
                let name = if !left.superseded && state.is_superseded(me, &left.slot, left.token) {
                    left.superseded = true;
                    self.rename(&name, &left.folder_name()).unwrap_or(name)
                } else {
                    name
                };
                if is_kept {
                    needed.insert(name.clone());
                }
                kept.push((left, name, age));
                continue;
            };
            erased.extend(self.take_away(&name, why, now));
        }
        if let Some(name) = self.find_one_too_many(&kept, &needed, usage, now) {
            erased.extend(self.take_away(&name, "the disk is nearly full", now));
            kept.retain(|(_, other, _)| *other != name);
        }
        let ages: BTreeMap<String, Millis> = kept.iter().map(|(_, name, age)| (name.clone(), *age)).collect();
        self.unsaved = self.unsaved + passed;
        if !ages.keys().eq(before.keys()) || (self.unsaved >= SAVE_INTERVAL && !ages.is_empty()) {
            self.save_ages(&ages);
        }
        self.ages = Some(ages);
        (self.describe(kept, wall), erased)
    }

    /// The oldest folder that is not needed, if there is too little room on the disk.
    fn find_one_too_many(
        &mut self,
        kept: &[(LeftData, String, Millis)],
        needed: &BTreeSet<String>,
        usage: &NodeUsage,
        now: BootMs,
    ) -> Option<String> {
        let free = usage.disk_total.0.saturating_sub(usage.disk_used.0);
        let short = usage.disk_total.0 > 0 && free < MIN_FREE_MIB.min(usage.disk_total.0 / 20);
        let waits = self.made_room_at.is_some_and(|at| now.duration_since(at) < ROOM_INTERVAL);
        if !short || waits {
            return None;
        }
        let oldest =
            kept.iter().filter(|(_, name, _)| !needed.contains(name)).max_by_key(|(_, _, age)| *age)?;
        self.made_room_at = Some(now);
        Some(oldest.1.clone())
    }

    /// Gives a folder a name by which no start finds it. `None` if one was faster.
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

    fn describe(&mut self, kept: Vec<(LeftData, String, Millis)>, wall: WallMs) -> DeletedData {
        let shown = std::mem::take(&mut self.erased_at);
        let mut folders = Vec::new();
        for (left, name, age) in kept {
            let exact = WallMs(wall.0 + self.keep_for.0.saturating_sub(age.0));
            let at = shown.get(&name).filter(|at| at.0.abs_diff(exact.0) < SHOWN_ERROR_MS);
            let erased_at = at.copied().unwrap_or(exact);
            let path = self.root.join(&name).display().to_string();
            self.erased_at.insert(name, erased_at);
            folders.push(KeptFolder { slot: left.slot, token: left.token, path, erased_at });
        }
        folders.sort_by(|one, two| (&one.slot, two.token).cmp(&(&two.slot, one.token)));
        DeletedData { keep_for: self.keep_for, folders, state_folders: None }
    }

    fn load_ages(&self) -> BTreeMap<String, Millis> {
        let text = fs::read_to_string(self.root.join(AGES_FILE)).unwrap_or_default();
        let age = |line: &str| {
            let (age, name) = line.split_once(' ')?;
            Some((name.to_owned(), Millis(age.parse().ok()?)))
        };
        text.lines().filter_map(age).collect()
    }

    fn save_ages(&mut self, ages: &BTreeMap<String, Millis>) {
        self.unsaved = Millis(0);
        let text: String = ages.iter().map(|(name, age)| format!("{} {name}\n", age.0)).collect();
        let (fresh, file) = (self.root.join(".ages.new"), self.root.join(AGES_FILE));
        let saved = fs::write(&fresh, text).and_then(|()| fs::rename(&fresh, &file));
        if let Err(error) = saved
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot write down how long data are kept: they stay longer");
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::units::MemoryMib;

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
        let (root, state, me) = (layout.deleted_root(), State::empty(), NodeId::new("n1").unwrap());
        let open = || DeletedDataStore::new(&layout, Millis(10_000));
        let roomy = NodeUsage::default();
        let tend = |store: &DeletedDataStore, usage: &NodeUsage, now| {
            lock(&store.record).tend(
                (&state, &me),
                usage,
                |_, left| left.slot.ordinal == 9,
                BootMs(now),
                WallMs(1_000_000),
            )
        };
        let store = open();
        assert!(tend(&store, &roomy, 0).0.folders.is_empty());
        fs::create_dir_all(root.join("db.0@1.5")).unwrap();
        let seen = tend(&store, &roomy, 1_000).0.folders;
        assert_eq!((seen[0].slot.to_string().as_str(), seen[0].erased_at), ("db/0", WallMs(1_010_000)));
        fs::create_dir_all(root.join("web.1@1.7")).unwrap();
        tend(&store, &roomy, 7_000);
        // Another process counts on. What was not written down is counted once more, never less.
        let store = open();
        tend(&store, &roomy, 100_000);
        assert_eq!(kept(&root), ["db.0@1.5", "web.1@1.7"]);
        let full = NodeUsage { disk_total: MemoryMib(1_000), disk_used: MemoryMib(990), ..roomy };
        let erased = tend(&store, &full, 101_000).1;
        assert_eq!(kept(&root), ["web.1@1.7"], "the oldest");
        tend(&store, &full, 102_000);
        assert_eq!(kept(&root), ["web.1@1.7"], "the disk is measured again first");
        erase_folders(&root, &erased);
        assert!(!root.join(&erased[0]).exists());
        let erased = tend(&store, &roomy, 111_000).1;
        assert!(kept(&root).is_empty() && erased.len() == 1);
        // Left by a crash.
        assert_eq!(tend(&open(), &roomy, 0).1, erased);
        fs::create_dir_all(root.join("db.9@1.8@old")).unwrap();
        for now in [200_000, 300_000, 400_000] {
            tend(&store, &full, now);
        }
        assert_eq!(kept(&root), ["db.9@1.8@old"], "what is needed outlasts its time and a full disk");
    }
}
