//! What the cluster knows against a slot's data or their standby copies: the data went back to a snapshot, or a copy may
//! be damaged. Both are in the log, because the node that knows may be down when it matters.
//!
//! # Counting copies
//!
//! A snapshot of a disk has the same generation as the later data. So the node with the data numbers each standby copy
//! that has changes. After it has read the copy, it syncs the number to the disk of the data, then has it recorded here,
//! and only then calls the copy complete.
//!
//! - A crash or a power cut leaves the disk with the recorded number or a higher one, so neither looks like a revert.
//! - A disk from before any standby's copy has a lower number, whether or not that standby can be asked.
//! - A host that resumes with its memory has an old State too. `apply` refuses the copy that it wants to count.
//!
//! A recovery of the cluster may lower the count here. So each copy also carries its number, and `copy_history.rs`
//! compares that.

use std::collections::BTreeMap;

use quorate_model::data::DataSource;
use quorate_model::ids::{NodeId, Revision, SlotId};
use quorate_model::level::FeatureLevel;
use serde::{Deserialize, Serialize};

use crate::command::DataChange;
use crate::{DataHome, State};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CopyTrust {
    /// Of the newest generation.
    pub count: CopyCount,
    /// A node keeps its row when it ceases to be a standby, because it may be down and still have the copy. If it had no
    /// row, it gets one without any reason for doubt, so that later doubts reach its copy too.
    pub doubts: BTreeMap<NodeId, CopyDoubt>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CopyCount {
    /// The number of the latest copy.
    pub last: u64,
    /// The lowest number that the disk may have: `last`, or 0 once an operator has accepted older data.
    pub expected: u64,
    /// True while the disk has a lower number.
    pub is_reverted: bool,
}

/// Why a standby cannot simply update its copy. The doubt ends when the node reports a copy that it began afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CopyDoubt {
    pub since: Revision,
    /// The copy may be damaged, so every block of it is compared with the source.
    pub is_suspect: bool,
    /// The slot has continued on data that may lack writes of this copy, so the copy is put aside.
    pub is_ahead: bool,
}

/// A write that the trace of a node's disk has missed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedWriteRecord {
    /// The file, in words.
    pub place: String,
    /// The slots whose standby copies became suspect.
    pub slots: Vec<SlotId>,
}

impl State {
    pub fn counts_copies(&self) -> bool {
        self.level >= FeatureLevel::V0_13
    }

    pub fn copy_count(&self, slot: &SlotId) -> CopyCount {
        self.copy_trust.get(slot).map(|trust| trust.count).unwrap_or_default()
    }

    pub fn find_copy_doubt(&self, slot: &SlotId, node: &NodeId) -> Option<CopyDoubt> {
        self.copy_trust
            .get(slot)?
            .doubts
            .get(node)
            .copied()
            .filter(|doubt| doubt.is_suspect || doubt.is_ahead)
    }

    pub fn is_copy_suspect(&self, slot: &SlotId, node: &NodeId) -> bool {
        self.find_copy_doubt(slot, node).is_some_and(|doubt| doubt.is_suspect)
    }

    /// The slot's home, if its data went back to before a standby copy.
    pub fn find_reverted_home(&self, slot: &SlotId) -> Option<&DataHome> {
        self.copy_trust.get(slot).filter(|trust| trust.count.is_reverted)?;
        self.data_home(slot)
    }

    /// True if the generation that is being prepared continues the data where they are.
    pub fn continues_at_home(&self, slot: &SlotId) -> bool {
        let Some(data) = self.data.get(slot) else { return false };
        data.pending.as_ref().zip(data.home.as_ref()).is_some_and(|(pending, home)| {
            pending.node == home.node
                && pending.chosen_by.is_none()
                && matches!(pending.source, DataSource::Generation(_) | DataSource::Local { .. })
        })
    }

    /// True if the generation that is being prepared may not begin until an operator has decided.
    pub fn would_start_on_reverted_data(&self, slot: &SlotId) -> bool {
        self.find_reverted_home(slot).is_some() && self.continues_at_home(slot)
    }

    /// What the home has to record if its disk has this number. The disk must have been read after this State, or a copy
    /// that was counted in between would look like a revert.
    pub fn judge_copy_number(&self, slot: &SlotId, found: u64) -> Option<DataChange> {
        let CopyCount { expected, is_reverted, .. } = self.copy_count(slot);
        let generation = self.data_home(slot)?.generation;
        (is_reverted != (found < expected)).then_some(DataChange::RecordCopyNumber {
            generation,
            expected,
            found,
        })
    }
}
