//! What has truly happened to data and their standby copies, and the copies that wait to be counted.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{SlotId, Token};

use crate::host::folders::Writes;
use crate::host::messages::SimMessage;

#[derive(Debug, Clone, Default)]
pub(crate) struct CopyTruth {
    /// Counting adds log entries, so the worlds of the seeds that tests name go without it.
    pub(crate) is_counted: bool,
    /// What each reverted folder holds, by its slot and generation.
    pub(crate) reverted: BTreeMap<(SlotId, Token), Writes>,
    /// The slots that must not start on such a folder, with what it holds.
    pub(crate) undecided: BTreeMap<SlotId, Writes>,
    /// The slots whose file has dropped their standby copies, until a copy is counted again.
    pub(crate) given_up_counts: BTreeSet<SlotId>,
    /// The newest standby copy at the time of a revert, until the cluster has told an operator of either.
    pub(crate) undone: BTreeMap<SlotId, Writes>,
    /// The highest generation of which a standby has stored a copy.
    pub(crate) latest_copied: BTreeMap<SlotId, Token>,
    /// The missed write in each copy that a failover has put in place.
    pub(crate) damaged_takeovers: BTreeMap<(SlotId, Token), u64>,
    /// The missed writes that the log knew of while the slot's data were on that host.
    pub(crate) known_damage: BTreeSet<(SlotId, u64)>,
}

impl CopyTruth {
    pub(crate) fn is_reverted(&self, slot: &SlotId, writes: Writes) -> bool {
        self.reverted.iter().any(|((reverted, _), left)| reverted == slot && *left == writes)
    }
}

/// A copy that was read, and is sent once its number is in the log.
#[derive(Debug, Clone)]
pub(crate) struct CountedCopy {
    pub(super) generation: Token,
    pub(super) number: u64,
    pub(super) read_at_us: u64,
    pub(super) answers: Vec<(usize, SimMessage)>,
}
