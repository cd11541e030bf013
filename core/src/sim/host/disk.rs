//! What survives a reboot on a simulated host: log, State, tokens and folders; and what a wipe leaves.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{DiskId, Epoch, LeaseEpoch, MachineId, OperationId, RaftId, Revision, SlotId, Token};
use crate::level::FeatureLevel;
use crate::sim::host::folders::{SimFolders, Writes};
use crate::sim::host::machine_id;
use crate::sim::raft_log::SimLog;
use crate::state::State;

/// A data directory.
#[derive(Debug, Clone)]
pub(in crate::sim) struct SimDisk {
    pub(in crate::sim) id: DiskId,
    /// The machine it belongs to.
    pub(in crate::sim) machine: MachineId,
    /// Counts the disks that its machine has had.
    pub(in crate::sim) number: u64,
    /// Its number in Raft, once it was admitted.
    pub(in crate::sim) raft_id: Option<RaftId>,
    /// The revision of its admission.
    pub(in crate::sim) admitted_at: Revision,
    /// The latest epoch that its node has agreed to.
    pub(in crate::sim) agreed_epoch: Epoch,
    /// The feature level that a release needs to start on it.
    pub(in crate::sim) needed_level: FeatureLevel,
    pub(in crate::sim) log: SimLog,
    /// An applied State, not the newest: what a restarted node begins with.
    pub(in crate::sim) snapshot: State,
    /// The one before.
    pub(in crate::sim) older_snapshot: State,
    pub(in crate::sim) lease_epoch: Option<LeaseEpoch>,
    /// The guard's highest token by slot.
    pub(in crate::sim) highest_tokens: BTreeMap<SlotId, Token>,
    /// Slots whose highest token is that of a stop.
    pub(in crate::sim) stopped_slots: BTreeSet<SlotId>,
    /// Slots whose folder was dropped: only their token is kept.
    pub(in crate::sim) forgotten_slots: BTreeSet<SlotId>,
    /// The state folders, and the disks of virtual machines.
    pub(in crate::sim) folders: SimFolders,
    /// Copies fetched for an operation.
    pub(in crate::sim) staged_copies: BTreeMap<OperationId, Writes>,
    /// The operation whose copy each slot's state folder was last made from.
    pub(in crate::sim) installed_copies: BTreeMap<SlotId, OperationId>,
    /// Nothing can be written before this true time, in microseconds.
    pub(in crate::sim) full_until_us: u64,
}

impl SimDisk {
    pub(in crate::sim) fn new(host: usize, number: u64, raft_id: Option<RaftId>, log: SimLog) -> Self {
        Self {
            id: DiskId(format!("disk-{host}-{number}")),
            machine: machine_id(host),
            number,
            raft_id,
            admitted_at: Revision(0),
            agreed_epoch: Epoch(1),
            needed_level: FeatureLevel::FIRST,
            log,
            snapshot: State::empty(),
            older_snapshot: State::empty(),
            lease_epoch: None,
            highest_tokens: BTreeMap::new(),
            stopped_slots: BTreeSet::new(),
            forgotten_slots: BTreeSet::new(),
            folders: SimFolders::default(),
            staged_copies: BTreeMap::new(),
            installed_copies: BTreeMap::new(),
            full_until_us: 0,
        }
    }

    /// The same disk for a node that joins again as a new one: without the cluster's data, with all that the guard and
    /// the services keep here.
    pub(in crate::sim) fn without_identity(&self, host: usize, number: u64) -> Self {
        let mut disk = Self::new(host, number, None, SimLog::default());
        disk.highest_tokens.clone_from(&self.highest_tokens);
        disk.stopped_slots.clone_from(&self.stopped_slots);
        disk.forgotten_slots.clone_from(&self.forgotten_slots);
        disk.folders.clone_from(&self.folders);
        disk.staged_copies.clone_from(&self.staged_copies);
        disk.installed_copies.clone_from(&self.installed_copies);
        disk.full_until_us = self.full_until_us;
        disk
    }

    pub(in crate::sim) fn is_full(&self, now_us: u64) -> bool {
        now_us < self.full_until_us
    }

    /// Keeps an applied State for restarts.
    pub(in crate::sim) fn save_snapshot(&mut self, state: &State) {
        self.older_snapshot = std::mem::replace(&mut self.snapshot, state.clone());
    }

    /// Starts from the State that a recovery left; nothing older is kept.
    pub(in crate::sim) fn reset_snapshots(&mut self, state: &State) {
        (self.snapshot, self.older_snapshot) = (state.clone(), state.clone());
    }
}
