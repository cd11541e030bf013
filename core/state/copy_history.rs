//! Which standby copies the data of a slot continue, and which are ahead of them.
//!
//! A recovery takes the count in the log back, and operators tend to revert a host and recover the cluster on the same
//! day. Only the copy itself then shows that later data existed. So each copy carries its [`CopyNumber`], nodes report
//! the numbers on their disks, and the planner compares them.
//!
//! - After a recovery, the count is first raised to the number on the source's disk. No copy is counted before that.
//! - When a count ends, with its generation or its epoch, its last number stays here. A copy that returns a year later is
//!   compared with that number, however many copies have been made since.
//! - A node neither updates nor gives up a copy that is ahead, until the log has recorded it. If the slot has not gone
//!   on yet, its data then count as reverted, and it waits. Otherwise the copy counts as displaced data.

use quorate_model::ids::{NodeId, Revision, SlotId, Token};
use quorate_model::level::FeatureLevel;
use quorate_model::standby::CopyNumber;
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

use crate::command::DataChange;
use crate::{DisplacedData, State};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CopyHistory {
    /// The last number of each count that has ended, and the copies that were found to be ahead. Sorted.
    pub ends: Vec<CopyNumber>,
    /// The generations of displaced data that went back to before one of their copies, also after a return to them.
    pub reverted: Vec<Token>,
    /// The entry that last recorded a revert of the newest data.
    pub reverted_at: Revision,
    /// The generations of displaced data that a backup took the place of, each with the time of that backup.
    pub restored_over: Vec<(Token, WallMs)>,
}

/// What the numbers on the disks of nodes have shown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyFinding {
    /// The disk with the newest data has this number, which the log has lost.
    SourceNumber(CopyNumber),
    /// This node has a copy with writes that the newest data lack.
    Ahead { node: NodeId, copy: CopyNumber },
    /// This node is no standby, but has a copy that the slot may need.
    ForgottenStandby(NodeId),
    /// The displaced data of this generation went back to before one of their copies.
    RevertedLeftData(Token),
}

impl State {
    pub fn numbers_copies(&self) -> bool {
        self.level >= FeatureLevel::V0_14
    }

    /// The last copy of the newest data that the log knows of.
    pub fn find_last_copy(&self, slot: &SlotId) -> Option<CopyNumber> {
        Some(CopyNumber { generation: self.data_home(slot)?.generation, number: self.copy_count(slot).last })
    }

    fn list_count_ends(&self, slot: &SlotId) -> &[CopyNumber] {
        self.copy_histories.get(slot).map_or(&[], |history| &history.ends)
    }

    /// True if the log neither shows that the slot's data continue this copy, nor has recorded that they do not.
    pub fn is_copy_ahead(&self, slot: &SlotId, copy: CopyNumber) -> bool {
        let has_data =
            self.services.get(&slot.service).is_some_and(|service| service.spec.state.dir.is_some());
        if !self.numbers_copies() || !has_data || self.is_purged(slot, copy.generation) {
            return false;
        }
        let known = || self.list_count_ends(slot).iter().copied().chain(self.find_last_copy(slot));
        match known().filter(|end| end.shares_count_with(copy)).max() {
            Some(end) => copy > end,
            // Within one epoch, a later generation began with the earlier one, or the log has its displacement.
            None => !known().any(|end| end.epoch() == copy.epoch() && end > copy),
        }
    }

    pub(crate) fn is_newest_generation_running(&self, slot: &SlotId) -> bool {
        let newest = self.data_home(slot).map(|home| home.generation);
        self.slots.get(slot).into_iter().flat_map(|record| &record.claims).any(|claim| {
            Some(claim.token) == newest
                && claim.stop.is_none()
                && self.nodes.get(&claim.node).is_some_and(|node| node.boot == claim.boot)
        })
    }

    /// True while a recovery waits for nodes that may have a newer copy of data that nothing has written to since. A new
    /// copy would make it look as if the slot had gone on.
    pub fn awaits_earlier_copies(&self, slot: &SlotId) -> bool {
        self.numbers_copies()
            && self.open_recovery().is_some()
            && self.find_last_copy(slot).is_some_and(|last| last.epoch() < self.cluster.epoch)
            && !self.is_newest_generation_running(slot)
    }

    /// True if the slot waits for a choice, and this copy may be the one to choose.
    pub fn may_undo_revert(&self, slot: &SlotId, copy: CopyNumber) -> bool {
        self.numbers_copies()
            && self.find_reverted_home(slot).is_some_and(|home| home.generation <= copy.generation)
    }

    /// True if this very copy is recorded as displaced data, so that its node has to put it aside.
    pub fn is_copy_displaced(&self, slot: &SlotId, node: &NodeId, copy: CopyNumber) -> bool {
        let mut displaced = self.data.get(slot).into_iter().flat_map(|data| &data.displaced);
        self.list_count_ends(slot).contains(&copy)
            && displaced
                .any(|left| left.home.node == *node && left.home.generation == copy.generation.preceding())
    }

    /// True if these displaced data are a standby copy that was found to be ahead.
    pub fn was_copy_ahead(&self, slot: &SlotId, left: &DisplacedData) -> bool {
        left.chosen_by.as_deref() == Some(DisplacedData::BY_RECOVERY)
            && self.list_count_ends(slot).iter().any(|end| end.generation.preceding() == left.home.generation)
    }

    /// What a node has to record if the folder that the slot has left in place there has this number. A host may go back
    /// to a snapshot during a failover, and a return to its data would then undo no loss. The disk must have been read
    /// after this State.
    pub fn judge_left_number(&self, slot: &SlotId, node: &NodeId, found: CopyNumber) -> Option<DataChange> {
        let generation = found.generation;
        let mut displaced = self.data.get(slot)?.displaced.iter();
        let is_later =
            |end: &CopyNumber| end.generation == generation && *end > found && *end != end.end_of_count();
        let is_new = displaced.any(|left| left.home.node == *node && left.home.generation == generation)
            && self.list_count_ends(slot).iter().any(is_later)
            && !self.is_left_data_reverted(slot, generation);
        is_new.then_some(DataChange::CompareCopies(CopyFinding::RevertedLeftData(generation)))
    }

    /// The time of the backup that took the place of these displaced data, if one did.
    pub fn find_replacing_backup(&self, slot: &SlotId, generation: Token) -> Option<WallMs> {
        let latest = self.data_backups.get(slot).and_then(|record| record.replaced.as_ref());
        let earlier = self.copy_histories.get(slot).into_iter().flat_map(|history| &history.restored_over);
        latest.into_iter().chain(earlier).find(|(replaced, _)| *replaced == generation).map(|(_, at)| *at)
    }

    pub fn is_left_data_reverted(&self, slot: &SlotId, generation: Token) -> bool {
        self.copy_histories.get(slot).is_some_and(|history| history.reverted.contains(&generation))
    }

    /// The reverted generations to which an operator may have returned, without having given up anything yet. Only their
    /// standby copies have the writes that the revert took.
    pub(crate) fn list_unsettled_reverts(&self, slot: &SlotId) -> Vec<Token> {
        let displaced = self.data.get(slot).into_iter().flat_map(|data| &data.displaced);
        let latest = displaced.filter(|left| left.chosen_by.is_some()).map(|left| left.home.generation).max();
        let reverted = self.copy_histories.get(slot).into_iter().flat_map(|history| &history.reverted);
        reverted.copied().filter(|generation| Some(*generation) < latest).collect()
    }

    /// The number of the next copy of the newest data, whose disk has `found`. An attempt that was never recorded has
    /// used up its number too. `None` until the log has a number from before a recovery, which this one would overwrite.
    pub fn number_next_copy(&self, slot: &SlotId, found: u64) -> Option<u64> {
        let last = self.find_last_copy(slot)?;
        let mut highest = last.number.max(found);
        if self.numbers_copies() {
            if found > last.number && (CopyNumber { number: found, ..last }).epoch() < self.cluster.epoch {
                return None;
            }
            highest = highest.max(CopyNumber::first_in(self.cluster.epoch, last.generation).number);
        }
        Some(highest.saturating_add(1))
    }
}
