//! The guard's persistent records. Highest tokens and exit reasons are synced to disk and survive a reboot. Runs and
//! the lease are valid for one boot only. Makes no decisions. An error names the record that cannot be read.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use quorate_formats::kill_margin::{read_kill_margin, write_kill_margin};
use quorate_host::atomic_file::{Durability, replace_through};
use quorate_host::file_modes::{OWNER_ONLY, open_private};
use quorate_host::layout::{parse_slot_dir_name, slot_dir_name};
use quorate_host::ports::CgroupPlacement;
use quorate_model::effect::{Isolation, StartInstance};
use quorate_model::encoding::describe_damage;
use quorate_model::guard::{KillMargin, kill_deadline};
use quorate_model::ids::{BootId, InstanceId, NodeId, OperationId, SlotId, Token};
use quorate_model::observation::{ExitKind, ExitReason};
use quorate_model::patience::PatienceTable;
use quorate_model::units::{BootMs, Millis, WallMs};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// Identifies a guard record and the version of its format.
const MAGIC: &[u8; 4] = b"QGR2";

/// The lease's file in the folder of each boot.
const LEASE_FILE: &str = "lease";

const PATIENCE_FILE: &str = "patience";

/// Three 64-bit words and their checksum.
const LEASE_BYTES: usize = 32;

/// A lease whose checksum fails this many times in a row is damaged, not just being written.
const LEASE_READ_ATTEMPTS: usize = 16;

/// The record of a slot that survives a reboot.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SlotHistory {
    /// The highest token accepted.
    pub highest: Token,
    /// True if the highest token came from a stop. No start is accepted under such a token.
    pub stopped: bool,
    /// The state copy last moved into place.
    pub state_from: Option<OperationId>,
    pub last_exit: Option<ExitReason>,
    pub last_ran: Millis,
    /// The run that ended by itself or failed to start, until a stop or another start.
    pub ended: Option<EndedRunRecord>,
}

impl SlotHistory {
    /// How the run directly before the current one exited. There is no such exit after a failed start.
    pub fn exit_of_previous_run(&self) -> Option<ExitReason> {
        let has_start_failed = self.ended.as_ref().is_some_and(|ended| ended.outcome.is_err());
        self.last_exit.clone().filter(|_| !has_start_failed)
    }

    pub fn note_started(&mut self) {
        self.last_exit = self.exit_of_previous_run();
        self.ended = None;
    }

    /// Forgets the exit of an earlier token. Beside a failed start, an exit means that this token has run here.
    pub fn note_failed_start(&mut self, restart: u32) {
        if restart == 0 {
            self.last_exit = None;
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedRunRecord {
    pub id: InstanceId,
    pub boot: BootId,
    pub restart: u32,
    /// The wall-clock start time, for display only.
    pub started_at: WallMs,
    pub ended_at: BootMs,
    /// How it ended, or why it never started.
    pub outcome: Result<ExitReason, String>,
    pub previous_exit: Option<ExitReason>,
}

/// What the next guard needs to adopt a run. Valid only in the boot that wrote it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunRecord {
    /// The request that started it.
    #[serde(with = "quorate_formats::stored")]
    pub start: StartInstance,
    /// The node that requested the start.
    pub node: NodeId,
    /// How an engine places the run in control groups. Native processes use the default.
    pub placement: CgroupPlacement,
    pub boot: BootId,
    /// Its main process; none before it is known.
    pub pid: Option<u32>,
    /// The main process's start time, which guards against reuse of the process id.
    pub start_time: u64,
    /// The wall-clock start time, for display only.
    pub started_at: WallMs,
    /// When it was started on the boot clock, for its age.
    pub started_on_boot_clock: BootMs,
    /// The group's count of OOM kills before the run started.
    pub memory_kills: u64,
    /// How often its group had reached its memory limit before it started.
    pub memory_hits: u64,
    /// Set once it is being ended.
    pub ending: Option<RunEnding>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunEnding {
    /// The exit kind that will be reported.
    pub kind: ExitKind,
    /// When all remaining processes are killed.
    pub kill_at: BootMs,
}

/// The lease as the node last renewed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HeldLease {
    pub renewal: u64,
    pub valid_until: BootMs,
    pub kill_margin: KillMargin,
}

impl HeldLease {
    /// The lease from which this instance's deadline counts. It allows no start.
    #[must_use]
    pub fn extended_for(self, id: &InstanceId, table: &PatienceTable) -> Self {
        match table.patience_of(&id.slot, id.token).stop_time(self.valid_until) {
            Some(valid_until) => Self { valid_until, ..self },
            None => Self { kill_margin: KillMargin::DeadlinesLifted, ..self },
        }
    }

    /// Returns when the lease expires, or `None` if deadlines are lifted.
    pub fn expiry(&self) -> Option<BootMs> {
        (!self.are_deadlines_lifted()).then_some(self.valid_until)
    }

    /// Returns when an instance must be killed, or `None` if it may keep running.
    pub fn kill_deadline(&self, isolation: Isolation) -> Option<BootMs> {
        if self.are_deadlines_lifted() { None } else { kill_deadline(self.valid_until, isolation) }
    }

    /// True if instances keep running when the lease expires.
    pub fn are_deadlines_lifted(&self) -> bool {
        self.kill_margin == KillMargin::DeadlinesLifted
    }

    /// Returns when to reset the host if a kill is still not complete. The other half of the margin is left for the
    /// reset.
    pub fn host_reset_at(&self, deadline: BootMs) -> Option<BootMs> {
        let KillMargin::Within(margin) = self.kill_margin else { return None };
        Some(deadline + Millis(margin.0 / 2))
    }
}

/// Records on disk, per slot.
#[derive(Debug, Clone)]
pub struct SlotStore {
    folder: PathBuf,
}

impl SlotStore {
    /// Opens the folder, creating it if needed.
    pub fn open(folder: PathBuf) -> anyhow::Result<Self> {
        make_private_folder(&folder)?;
        Ok(Self { folder })
    }

    /// Loads every record. An unreadable record is an error, because forgetting a highest token would let a stale start
    /// through.
    pub fn load_all(&self) -> anyhow::Result<BTreeMap<SlotId, SlotHistory>> {
        let mut all = BTreeMap::new();
        for (name, path) in list_files(&self.folder)? {
            if let Some(slot) = parse_slot_dir_name(&name) {
                all.insert(slot, read_record(&path)?);
            }
        }
        Ok(all)
    }

    /// Writes one record durably, so that it survives a power cut.
    pub fn save(&self, slot: &SlotId, record: &SlotHistory) -> anyhow::Result<()> {
        write_record(&self.folder.join(slot_dir_name(slot)), record, Durability::Synced)
    }

    pub fn remove(&self, slot: &SlotId) {
        let _ = fs::remove_file(self.folder.join(slot_dir_name(slot)));
    }
}

/// Records of this boot.
#[derive(Debug)]
pub struct RunStore {
    folder: PathBuf,
    boot: BootId,
    lease: File,
}

impl RunStore {
    /// Opens this boot's folder below `folder`, and removes the folders of earlier boots. Entries without a lease file
    /// belong to other components and are left alone.
    pub fn open(folder: &Path, boot: &BootId) -> anyhow::Result<Self> {
        make_private_folder(folder)?;
        for (name, path) in list_files(folder)? {
            if name != boot.0 && path.join(LEASE_FILE).exists() {
                let _ = fs::remove_dir_all(path);
            }
        }
        let folder = folder.join(&boot.0);
        make_private_folder(&folder)?;
        let path = folder.join(LEASE_FILE);
        let mut options = OpenOptions::new();
        let lease = open_private(&path, options.read(true).write(true).create(true).truncate(false));
        let lease = lease.with_context(|| format!("cannot open {}", path.display()))?;
        Ok(Self { folder, boot: boot.clone(), lease })
    }

    /// Opens this boot's folder if the guard created it and it still exists.
    pub fn open_existing(folder: &Path, boot: &BootId) -> Option<Self> {
        let folder = folder.join(&boot.0);
        let lease = OpenOptions::new().read(true).write(true).open(folder.join(LEASE_FILE)).ok()?;
        Some(Self { folder, boot: boot.clone(), lease })
    }

    /// Returns all runs of this boot, and the slot and error of each unreadable record. A guard that is starting treats
    /// the group of an unreadable record as an orphan and kills it.
    pub fn load_all(&self) -> anyhow::Result<(Vec<RunRecord>, BTreeMap<SlotId, String>)> {
        let mut all = Vec::new();
        let mut broken = BTreeMap::new();
        for (name, path) in list_files(&self.folder)? {
            let Some(slot) = parse_slot_dir_name(&name) else { continue };
            match read_record::<RunRecord>(&path) {
                Ok(record) if record.boot == self.boot => all.push(record),
                Ok(_) => {}
                Err(error) => drop(broken.insert(slot, format!("{error:#}"))),
            }
        }
        Ok((all, broken))
    }

    /// Writes one run. No sync is needed: the record must survive a crash of this process, but not of the host.
    pub fn save(&self, run: &RunRecord) -> anyhow::Result<()> {
        write_record(&self.folder.join(slot_dir_name(&run.start.id.slot)), run, Durability::Unsynced)
    }

    /// Drops a run that is over.
    pub fn remove(&self, slot: &SlotId) {
        let _ = fs::remove_file(self.folder.join(slot_dir_name(slot)));
    }

    /// One run, if there is any; an unreadable record is an error.
    pub fn read_run(&self, slot: &SlotId) -> anyhow::Result<Option<RunRecord>> {
        let path = self.folder.join(slot_dir_name(slot));
        if !path.try_exists().with_context(|| format!("cannot read {}", path.display()))? {
            return Ok(None);
        }
        read_record::<RunRecord>(&path).map(|record| Some(record).filter(|record| record.boot == self.boot))
    }

    /// Stores the lease: one small write, since it comes with every heartbeat.
    pub fn save_lease(&self, lease: HeldLease) -> io::Result<()> {
        let mut bytes = [0_u8; LEASE_BYTES];
        let words = [lease.renewal, lease.valid_until.0, write_kill_margin(&lease.kill_margin)];
        for (at, word) in words.iter().enumerate() {
            bytes[at * 8..at * 8 + 8].copy_from_slice(&word.to_le_bytes());
        }
        let sum = xxh3_64(&bytes[..24]).to_le_bytes();
        bytes[24..].copy_from_slice(&sum);
        self.lease.write_all_at(&bytes, 0)
    }

    /// Loads the stored lease. A damaged lease counts as expired.
    pub fn load_lease(&self) -> Option<HeldLease> {
        let mut bytes = [0_u8; LEASE_BYTES];
        // The guard may be writing the lease right now, so a torn read is retried.
        for _ in 0..LEASE_READ_ATTEMPTS {
            if self.lease.read_exact_at(&mut bytes, 0).is_err() {
                return None;
            }
            let (words, _) = bytes.as_chunks::<8>();
            if words[3] == xxh3_64(&bytes[..24]).to_le_bytes() {
                let [number, valid_until, kill_margin] = [0, 1, 2].map(|at| u64::from_le_bytes(words[at]));
                let valid_until = BootMs(valid_until);
                let kill_margin = read_kill_margin(kill_margin);
                return Some(HeldLease { renewal: number, valid_until, kill_margin });
            }
            std::thread::yield_now();
        }
        Some(HeldLease::default())
    }

    pub fn save_patience(&self, table: &PatienceTable) -> anyhow::Result<()> {
        write_record(&self.folder.join(PATIENCE_FILE), table, Durability::Unsynced)
    }

    /// A table that is missing or damaged gives no instance any patience.
    pub fn load_patience(&self) -> PatienceTable {
        read_record(&self.folder.join(PATIENCE_FILE)).unwrap_or_default()
    }

    /// Removes all records of this boot. Called when nothing runs and the guard exits.
    pub fn remove_all(&self) {
        let _ = fs::remove_dir_all(&self.folder);
        let _ = self.folder.parent().map(fs::remove_dir);
    }
}

/// Creates a folder that only its owner can access.
pub fn make_private_folder(folder: &Path) -> anyhow::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(OWNER_ONLY)
        .create(folder)
        .with_context(|| format!("cannot make the folder {}", folder.display()))
}

fn list_files(folder: &Path) -> anyhow::Result<Vec<(String, PathBuf)>> {
    let entries = fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    Ok(entries
        .flatten()
        .filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())))
        .collect())
}

fn write_record<T: Serialize>(path: &Path, record: &T, durability: Durability) -> anyhow::Result<()> {
    let body = postcard::to_vec(record).context("cannot encode a record")?;
    let draft = path.with_file_name(format!(".{}.new", path.file_name().unwrap_or_default().display()));
    let bytes = [MAGIC.as_slice(), xxh3_64(&body).to_le_bytes().as_slice(), body.as_slice()].concat();
    replace_through(&draft, path, &bytes, durability)
        .with_context(|| format!("cannot write {}", path.display()))
}

fn read_record<T: DeserializeOwned>(path: &Path) -> anyhow::Result<T> {
    let bytes = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let body =
        bytes.get(12..).filter(|body| bytes[..4] == *MAGIC && bytes[4..12] == xxh3_64(body).to_le_bytes());
    let Some(body) = body else {
        bail!(
            "{} is damaged or of another version; move it away once its slot is known to be stopped",
            path.display()
        )
    };
    postcard::from_bytes(body)
        .map_err(|error| anyhow::anyhow!(describe_damage(&error)))
        .with_context(|| format!("cannot read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_records_survive_and_damage_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let slots = SlotStore::open(folder.path().join("slots")).unwrap();
        let slot: SlotId = "web/0".parse().unwrap();
        let record = SlotHistory { highest: "1.7".parse().unwrap(), ..SlotHistory::default() };
        slots.save(&slot, &record).unwrap();
        assert_eq!(slots.load_all().unwrap()[&slot], record);
        let path = folder.path().join("slots/web.0");
        let mut bytes = fs::read(&path).unwrap();
        bytes[13] ^= 1;
        fs::write(&path, bytes).unwrap();
        assert!(slots.load_all().unwrap_err().to_string().contains("damaged"));
    }

    #[test]
    fn a_damaged_lease_counts_as_run_out_and_another_boot_as_none() {
        let folder = tempfile::tempdir().unwrap();
        let runs = RunStore::open(folder.path(), &BootId("one".to_owned())).unwrap();
        assert_eq!(runs.load_lease(), None);
        let lease = HeldLease {
            renewal: 3,
            valid_until: BootMs(9_000),
            kill_margin: KillMargin::Within(Millis(200)),
        };
        runs.save_lease(lease).unwrap();
        assert_eq!(runs.load_lease(), Some(lease));
        assert_eq!(lease.kill_deadline(Isolation::Stop { grace: Millis(500) }), Some(BootMs(9_500)));
        assert_eq!(
            lease.kill_deadline(Isolation::Kill).and_then(|due| lease.host_reset_at(due)),
            Some(BootMs(9_100))
        );
        assert_eq!(lease.kill_deadline(Isolation::Keep), None);
        let lifted = HeldLease { kill_margin: KillMargin::DeadlinesLifted, ..lease };
        assert_eq!(lifted.kill_deadline(Isolation::Kill), None);
        runs.lease.write_all_at(&[0xff], 2).unwrap();
        assert_eq!(runs.load_lease().map(|lease| lease.valid_until), Some(BootMs(0)));
        let beside = folder.path().join("units");
        fs::create_dir(&beside).unwrap();
        let next = RunStore::open(folder.path(), &BootId("two".to_owned())).unwrap();
        assert_eq!(next.load_lease(), None);
        assert!(!folder.path().join("one").exists());
        assert!(beside.exists(), "what others keep for this boot is theirs");
    }
}
