//! The state folders on a simulated disk, in place and put aside, each with its mark and the writes that it holds.

use std::collections::BTreeMap;
use std::fmt;

use quorate_model::data::{DataFolder, DataMark, find_generation};
use quorate_model::ids::{SlotId, Token};
use quorate_model::observation::KeptFolder;
use quorate_model::spec::ServiceSpec;
use quorate_model::standby::{CopyNumber, NumberReport, ProvenTime, StandbyRecord};
use quorate_model::units::WallMs;

use crate::host::process::SimProcess;

/// What a folder holds. Every instance makes one numbered write each ten milliseconds, and counts on from the last write
/// that it found, so the last write stands for all before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Writes {
    /// The serial of the process that made the last write; 0 in an empty folder.
    pub(crate) writer: u64,
    /// The number of that write.
    pub(crate) last: u64,
}

impl Writes {
    /// What the folder of a running process holds by now.
    pub(crate) fn of_process(process: &SimProcess, now_us: u64) -> Self {
        let made = 1 + now_us.saturating_sub(process.started_us) / 10_000;
        Self { writer: process.serial, last: process.found_writes.last + made }
    }
}

impl fmt::Display for Writes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.last {
            0 => f.write_str("no writes"),
            last => write!(f, "the writes up to {last} of process {}", self.writer),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct SimFolder {
    pub(crate) mark: DataMark,
    pub(crate) writes: Writes,
}

impl SimFolder {
    pub(crate) fn unmarked(writes: Writes) -> Self {
        Self { mark: DataMark::NONE, writes }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct AsideFolder {
    pub(crate) slot: SlotId,
    pub(crate) folder: SimFolder,
    /// Since which true time, in microseconds.
    pub(crate) since_us: u64,
    /// If the slot was deleted: its highest token on this node at that time.
    pub(crate) deleted_under: Option<Token>,
}

/// A standby copy, complete or arriving.
#[derive(Debug, Clone)]
pub(crate) struct SimStandby {
    pub(crate) record: StandbyRecord,
    /// Each half as the folder was when it was read.
    pub(crate) halves: [Option<SimFolder>; 2],
    /// Identifies the request, as a connection does.
    pub(super) serial: u64,
    /// Identifies the answer. The simulated network may deliver a request twice, but a connection carries one answer.
    pub(super) read_at_us: Option<u64>,
    /// The doubt about the earlier copy, as of the request.
    pub(super) doubt: Option<quorate_state::CopyDoubt>,
    /// The serial of a write that the copy has missed.
    pub(crate) damage: Option<u64>,
    /// The time at which it was stored, if the clock was synchronised.
    pub(super) stored_at: Option<ProvenTime>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct SimFolders {
    pub(crate) in_place: BTreeMap<SlotId, SimFolder>,
    /// The oldest first.
    pub(crate) aside: Vec<AsideFolder>,
    pub(crate) standbys: BTreeMap<SlotId, SimStandby>,
    /// The generation and number of the last copy that was read from here.
    pub(crate) copy_numbers: BTreeMap<SlotId, (Token, u64)>,
    /// The serial of the last write that such copies have missed.
    pub(crate) missed_write: Option<u64>,
}

impl SimFolders {
    /// The folders of a slot, each with its index in `aside` if it is there: the one in place, then the newest first.
    pub(crate) fn list_of_slot(&self, slot: &SlotId) -> Vec<(SimFolder, Option<usize>)> {
        let aside = self.aside.iter().enumerate().rev().filter(|(_, aside)| aside.slot == *slot);
        let in_place = self.in_place.get(slot).map(|folder| (*folder, None));
        in_place.into_iter().chain(aside.map(|(index, aside)| (aside.folder, Some(index)))).collect()
    }

    /// The same folders in the same order, as a node describes them.
    pub(crate) fn describe_slot(&self, slot: &SlotId) -> Vec<DataFolder> {
        let describe = |(folder, index): (SimFolder, Option<usize>)| DataFolder {
            slot: slot.clone(),
            mark: folder.mark,
            is_aside: index.is_some(),
            path: String::new(),
            bytes: None,
            written_at: None,
        };
        self.list_of_slot(slot).into_iter().map(describe).collect()
    }

    pub(crate) fn report_numbers(&self) -> NumberReport {
        let sources = self.in_place.keys().map(|slot| {
            let (generation, number) = self.copy_numbers.get(slot).copied().unwrap_or_default();
            (slot.clone(), CopyNumber { generation, number })
        });
        let copies =
            self.standbys.iter().filter_map(|(slot, held)| Some((slot.clone(), held.record.copy_number()?)));
        NumberReport { sources: sources.collect(), copies: copies.collect() }
    }

    /// The folder that a node takes for a generation of the slot.
    pub(crate) fn find_generation(&self, slot: &SlotId, generation: Token) -> Option<SimFolder> {
        let index = find_generation(&self.describe_slot(slot), generation)?;
        Some(self.list_of_slot(slot)[index].0)
    }

    /// What an instance of the slot would find.
    pub(crate) fn writes_in_place(&self, slot: &SlotId) -> Writes {
        self.in_place.get(slot).map(|folder| folder.writes).unwrap_or_default()
    }

    /// The check that the driver of containers makes before it mounts a volume from another service's folder.
    pub(crate) fn has_volumes_of(&self, spec: &ServiceSpec) -> bool {
        let Some(wanted) = spec.run.keeper_data.as_ref().and_then(|data| data.generation) else {
            return true;
        };
        let mut keepers = spec.container_options().volumes.iter().filter_map(|volume| volume.from.as_ref());
        keepers.all(|keeper| {
            self.in_place.get(&keeper.first_slot()).is_some_and(|it| it.mark.generation == wanted)
        })
    }

    /// Puts aside the slot's folder that is in place, if there is one.
    pub(crate) fn put_aside(&mut self, slot: &SlotId, now_us: u64) {
        if let Some(folder) = self.in_place.remove(slot) {
            self.aside.push(AsideFolder {
                slot: slot.clone(),
                folder,
                since_us: now_us,
                deleted_under: None,
            });
        }
    }

    /// Keeps the folder of a deleted slot, under the slot's highest token.
    pub(crate) fn keep_deleted(&mut self, slot: &SlotId, token: Token, now_us: u64) {
        if let Some(folder) = self.in_place.remove(slot) {
            self.aside.push(AsideFolder {
                slot: slot.clone(),
                folder,
                since_us: now_us,
                deleted_under: Some(token),
            });
        }
    }

    /// Puts the newest folder that a deletion has left back in place, unless another one is there.
    pub(crate) fn take_up(&mut self, slot: &SlotId) {
        let left = self.aside.iter().rposition(|aside| aside.slot == *slot && aside.deleted_under.is_some());
        if let Some(index) = left.filter(|_| !self.in_place.contains_key(slot)) {
            self.in_place.insert(slot.clone(), self.aside.remove(index).folder);
        }
    }

    /// The folders of deleted slots, as a node reports them.
    pub(crate) fn describe_deleted(&self) -> Vec<KeptFolder> {
        let describe = |aside: &AsideFolder| {
            let token = aside.deleted_under?;
            let path = format!("deleted/{}@{token}", aside.slot);
            Some(KeptFolder { slot: aside.slot.clone(), token, path, erased_at: WallMs(0) })
        };
        self.aside.iter().filter_map(describe).collect()
    }

    /// A process makes its first write, to a new folder if there is none.
    pub(crate) fn begin_writing(&mut self, process: &SimProcess) {
        let writes = Writes::of_process(process, process.started_us);
        self.in_place.entry(process.slot.clone()).or_insert(SimFolder::unmarked(writes)).writes = writes;
    }

    /// Saves what a process has written by now. Its writes go to the folder that it opened, wherever that is, and are lost
    /// if that was wiped.
    pub(crate) fn save_writes(&mut self, process: &SimProcess, now_us: u64) {
        // The folder of a clone begins with the writes of another slot.
        let aside = self.aside.iter_mut().filter(|aside| aside.slot == process.slot);
        let all =
            self.in_place.get_mut(&process.slot).into_iter().chain(aside.map(|aside| &mut aside.folder));
        if let Some(folder) = all.into_iter().find(|folder| folder.writes.writer == process.serial) {
            folder.writes = Writes::of_process(process, now_us);
        }
    }
}
