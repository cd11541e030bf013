//! What this node keeps in memory about the standby copies that it makes and serves.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate_copies::kept_index::KeptIndexes;
use quorate_copies::overrun::{CopyPurpose, OverrunSeries};
use quorate_copies::shared_freeze::FreezeMeeting;
use quorate_copies::standby_store::StandbyStore;
use quorate_host::layout::DataLayout;
use quorate_host::lock::lock;
use quorate_model::ids::{SlotId, Token};
use quorate_model::units::{BootMs, Millis};
use quorate_reconcile::FolderGrowth;

#[derive(Default)]
pub(crate) struct StandbyWork(Mutex<BTreeMap<SlotId, Arc<StandbySlot>>>);

pub(crate) struct StandbySlot {
    pub(crate) store: StandbyStore,
    pub(crate) attempts: Mutex<CopyAttempts>,
    pub(crate) growth: Mutex<FolderGrowth>,
    /// On the node with the newest data: the generation, number and fingerprint of the copy that it counted last.
    pub(crate) counted: Mutex<Option<(Token, u64, u64)>>,
    /// On the node with the newest data: held during a snapshot, since several standbys may ask at once.
    pub(crate) source_turn: Mutex<()>,
    pub(crate) indexes: KeptIndexes,
    pub(crate) meeting: FreezeMeeting,
    pub(crate) freezes: Mutex<FreezeHistory>,
}

/// What the node with the newest data remembers of its freezes.
#[derive(Default)]
pub(crate) struct FreezeHistory {
    /// How many standby copies are being read, and when the latest began.
    pub(crate) running_copies: u32,
    pub(crate) last_copy_at: Option<BootMs>,
    length: Option<Millis>,
    copy_overruns: OverrunSeries,
    backup_overruns: OverrunSeries,
}

impl FreezeHistory {
    pub(crate) fn overruns_of(&mut self, purpose: CopyPurpose) -> &mut OverrunSeries {
        match purpose {
            CopyPurpose::Standby => &mut self.copy_overruns,
            CopyPurpose::Backup => &mut self.backup_overruns,
        }
    }

    /// A small difference is ignored, because each change of a report is sent to the other nodes.
    pub(crate) fn note_length(&mut self, length: Millis) {
        if self.length.is_none_or(|known| known.0.abs_diff(length.0) > 5 + known.0 / 5) {
            self.length = Some(length);
        }
    }
}

/// The attempts since the last one that succeeded.
#[derive(Default)]
pub(crate) struct CopyAttempts {
    pub(crate) running_since: Option<BootMs>,
    /// For a first copy in progress: how many percent have arrived, and when the latest piece did.
    pub(crate) progress: Option<(u8, BootMs)>,
    pub(crate) failures: u32,
    pub(crate) last_error: Option<String>,
    pub(crate) retry_at: BootMs,
    /// Set if this node's own disk keeps failing the copy: until when the planner should prefer other standbys.
    pub(crate) unfit_until: Option<BootMs>,
}

impl StandbyWork {
    /// The slots whose copy this node has recently failed to store, sorted.
    pub(crate) fn list_failed(&self, now: BootMs) -> Vec<SlotId> {
        let has_failed =
            |standby: &StandbySlot| lock(&standby.attempts).unfit_until.is_some_and(|until| now < until);
        lock(&self.0)
            .iter()
            .filter(|(_, standby)| has_failed(standby))
            .map(|(slot, _)| slot.clone())
            .collect()
    }

    pub(crate) fn list_first_copies(&self) -> Vec<(SlotId, u8)> {
        lock(&self.0)
            .iter()
            .filter_map(|(slot, standby)| Some((slot.clone(), lock(&standby.attempts).progress?.0)))
            .collect()
    }

    pub(crate) fn list_freezes(&self) -> Vec<(SlotId, Millis)> {
        lock(&self.0)
            .iter()
            .filter_map(|(slot, standby)| Some((slot.clone(), lock(&standby.freezes).length?)))
            .collect()
    }

    pub(crate) fn of_slot(&self, layout: &DataLayout, slot: &SlotId) -> Arc<StandbySlot> {
        let create = || {
            let store = StandbyStore::new(layout, slot.clone());
            Arc::new(StandbySlot {
                store,
                attempts: Mutex::default(),
                growth: Mutex::default(),
                counted: Mutex::default(),
                source_turn: Mutex::default(),
                indexes: KeptIndexes::default(),
                meeting: FreezeMeeting::default(),
                freezes: Mutex::default(),
            })
        };
        lock(&self.0).entry(slot.clone()).or_insert_with(create).clone()
    }
}
