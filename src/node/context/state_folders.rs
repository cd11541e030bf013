//! Lists this node's state folders for the leader, with what was last measured of them, and the node's room for copies.

use std::collections::BTreeMap;
use std::sync::Mutex;

use quorate_copies::measurements::FolderMeasurements;
use quorate_copies::room::measure_room;
use quorate_host::copy_number::read_last_copy;
use quorate_host::data_folder::{FoundFolder, inspect, list_aside, refresh_proof};
use quorate_host::layout::{DataLayout, parse_slot_dir_name};
use quorate_host::lock::lock;
use quorate_model::data::{DataFailure, DataReport};
use quorate_model::ids::{SlotId, Token};
use quorate_model::room::{CopyRoom, DiskAmount};
use quorate_model::standby::{NumberReport, StandbyReport};
use quorate_model::survey::CopyReport;
use quorate_state::State;

/// What this node knows of its state folders beyond what their marks say.
#[derive(Default)]
pub(crate) struct FolderInventory {
    /// As of the last listing.
    found: Mutex<Vec<FoundFolder>>,
    pub(crate) measurements: FolderMeasurements,
    /// The size of the folders that were put aside and are not needed, as of the last listing.
    erasable: Mutex<DiskAmount>,
    /// The room for moves and for standby copies, as last reported.
    rooms: Mutex<[Option<CopyRoom>; 2]>,
    failures: Mutex<BTreeMap<SlotId, DataFailure>>,
}

impl FolderInventory {
    /// Records the outcome of the last preparation of a slot.
    pub(crate) fn set_outcome(&self, slot: &SlotId, generation: Token, failure: Option<String>) {
        let mut failures = lock(&self.failures);
        match failure {
            Some(why) => failures.insert(slot.clone(), DataFailure { slot: slot.clone(), generation, why }),
            None => failures.remove(slot),
        };
    }

    /// Reads the marks of all folders, and adds what was last measured.
    pub(crate) fn build_report(
        &self,
        layout: &DataLayout,
        state: &State,
        standbys: Vec<StandbyReport>,
    ) -> DataReport {
        let found = list_folders(layout, state);
        for folder in &found {
            // The earlier proof stays, and the next scan tries again.
            if let Err(error) = refresh_proof(folder) {
                tracing::debug!(%error, "cannot update the mark of {}", folder.report.path);
            }
        }
        let folders = found.iter().map(|folder| self.measurements.complete_report(folder)).collect();
        let in_place = found.iter().filter(|folder| !folder.report.is_aside);
        let sources =
            in_place.filter_map(|folder| Some((folder.report.slot.clone(), read_last_copy(folder).ok()??)));
        let numbers = NumberReport { sources: sources.collect(), ..NumberReport::default() };
        *lock(&self.found) = found;
        let mut failures = lock(&self.failures);
        failures.retain(|slot, failure| {
            let pending = state.data.get(slot).and_then(|data| data.pending.as_ref());
            pending.is_some_and(|pending| pending.generation == failure.generation)
        });
        DataReport {
            folders,
            failures: failures.values().cloned().collect(),
            standbys,
            copying: None,
            numbers,
        }
    }

    /// True if there is a folder to measure.
    pub(crate) fn has_folders(&self) -> bool {
        !lock(&self.found).is_empty()
    }

    /// The folders of the last listing, sorted by slot.
    pub(crate) fn list_found(&self) -> Vec<FoundFolder> {
        lock(&self.found).clone()
    }

    /// The space that erasing old copies would free.
    pub(crate) fn erasable(&self) -> DiskAmount {
        *lock(&self.erasable)
    }

    /// Measures the room for copies, and adds the surveys. Call this after [`Self::build_report`].
    pub(crate) fn build_copy_report(
        &self,
        layout: &DataLayout,
        may_erase: impl Fn(&FoundFolder) -> bool,
        failed_standbys: Vec<SlotId>,
    ) -> CopyReport {
        let found = lock(&self.found);
        let sizes =
            found.iter().filter(|folder| may_erase(folder)).map(|folder| self.measurements.size_of(folder));
        let erasable = sizes.fold(DiskAmount::default(), DiskAmount::plus);
        *lock(&self.erasable) = erasable;
        let mut surveys: Vec<_> =
            found.iter().filter_map(|folder| self.measurements.find_survey(folder)).collect();
        // For a moment after a change of data, the former folder has its survey too.
        surveys.dedup_by(|next, earlier| next.slot == earlier.slot);
        let mut rooms = lock(&self.rooms);
        let [move_room, standby_room] =
            [(0, layout.staging_root()), (1, layout.standby_root())].map(|(at, folder)| {
                let measured = measure_room(layout, &folder, erasable);
                rooms[at].take_if(|reported| !reported.is_close_to(&measured));
                rooms[at].get_or_insert(measured).clone()
            });
        CopyReport { move_room, standby_room, failed_standbys, surveys }
    }
}

/// Puts the overlay of a machine into its state folder, if the machine got that folder after its last start. On a node
/// that the machine has left, the overlay becomes an older copy.
pub(crate) fn adopt_earlier_disk(layout: &DataLayout, state: &State, slot: &SlotId) -> std::io::Result<()> {
    let is_machine =
        state.services.get(&slot.service).is_some_and(|service| service.spec.keeps_machine_disk());
    if !is_machine || state.data_home(slot).is_none_or(|home| home.is_marked) {
        return Ok(());
    }
    quorate_host::machine_files::adopt_overlay(&layout.instance_dir(slot))
}

fn list_folders(layout: &DataLayout, state: &State) -> Vec<FoundFolder> {
    let dir_of = |slot: &SlotId| {
        let service = state.services.get(&slot.service)?;
        Some(service.versions.iter().find_map(|known| known.spec.state.dir.as_deref()))
    };
    let entries = std::fs::read_dir(layout.instances_root()).into_iter().flatten().flatten();
    let in_place = entries.filter_map(|entry| {
        let slot = parse_slot_dir_name(entry.file_name().to_str()?)?;
        if let Err(error) = adopt_earlier_disk(layout, state, &slot) {
            tracing::warn!(%slot, %error, "cannot put the machine's disk into its state folder");
        }
        // Most services have no state folder, so their instances need no inspection. One that had a state folder in
        // an earlier version still has its data.
        let dir = dir_of(&slot);
        (dir != Some(None) || state.data.contains_key(&slot))
            .then(|| inspect(&entry.path(), &slot, None, dir.flatten()))?
    });
    // The folders on a disk that cannot be read are reported as missing, and a start names the error.
    let aside = list_aside(layout).0.into_iter().filter_map(|(path, left)| {
        inspect(&path, &left.slot, Some(left.token), dir_of(&left.slot).flatten())
    });
    let mut found: Vec<FoundFolder> = in_place.chain(aside).collect();
    found.sort_by_cached_key(|it| (it.report.slot.clone(), it.report.is_aside, it.report.mark.generation));
    found
}
