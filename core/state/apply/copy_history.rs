//! Records where each count of standby copies has ended, and what follows from a copy that is ahead of its source.

use quorate_model::ids::{NodeId, SlotId, Token};
use quorate_model::standby::CopyNumber;

use super::{CommandResult, EntryApplier};
use crate::event::Severity;
use crate::{CopyFinding, CopyHistory, Reply};

/// A copy that is older than so many counts is only compared with the last count of its epoch.
const KEPT_ENDS: usize = 16;

impl EntryApplier<'_> {
    /// A finding comes from reports that may be outdated, so one that no longer holds changes nothing.
    pub(super) fn record_copy_finding(&mut self, slot: &SlotId, finding: &CopyFinding) -> CommandResult {
        let Some(last) = self.state.find_last_copy(slot) else { return Ok(Reply::Unchanged) };
        match finding {
            CopyFinding::SourceNumber(found) if found.generation == last.generation && *found > last => {
                self.advance_count(slot, found.number);
                self.update_trust(slot, |trust| {
                    trust.count.expected = trust.count.expected.max(found.number);
                });
            }
            CopyFinding::Ahead { node, copy } if self.state.is_copy_ahead(slot, *copy) => {
                self.require_node(node)?;
                let is_later = *copy > last && copy.generation >= last.generation;
                if is_later && !self.state.is_newest_generation_running(slot) {
                    self.await_choice_of_copy(slot, node, *copy, last);
                } else {
                    self.displace_copy(slot, node, *copy, last)?;
                }
            }
            CopyFinding::ForgottenStandby(node) if !self.state.standby_nodes(slot).contains(node) => {
                self.require_node(node)?;
                self.add_standby(slot, node);
            }
            CopyFinding::RevertedLeftData(generation)
                if !self.state.is_left_data_reverted(slot, *generation) =>
            {
                self.mark_left_data_reverted(slot, *generation);
                let text = format!("the data that {slot} left behind went back to an earlier state");
                self.emit_data_note(slot, Severity::Warning, text);
            }
            _ => return Ok(Reply::Unchanged),
        }
        Ok(Reply::Accepted)
    }

    /// Treats the newest data as if the log had counted the copy.
    fn await_choice_of_copy(&mut self, slot: &SlotId, node: &NodeId, copy: CopyNumber, last: CopyNumber) {
        self.add_standby(slot, node);
        let expected = if copy.generation == last.generation {
            self.advance_count(slot, copy.number);
            copy.number
        } else {
            self.add_count_end(slot, copy);
            // No disk with the earlier generation has what the copy has.
            u64::MAX
        };
        self.update_trust(slot, |trust| trust.count.expected = trust.count.expected.max(expected));
        if !self.state.copy_count(slot).is_reverted {
            self.mark_reverted(slot);
        }
    }

    /// The slot has writes of its own by now, so it is not stopped. Its node puts the copy aside, under the token below
    /// its generation.
    fn displace_copy(
        &mut self,
        slot: &SlotId,
        node: &NodeId,
        copy: CopyNumber,
        last: CopyNumber,
    ) -> CommandResult {
        self.add_count_end(slot, copy);
        if copy.shares_count_with(last) {
            self.advance_count(slot, copy.number);
        }
        self.displace_data(slot, node, copy.generation.preceding())
    }

    fn add_standby(&mut self, slot: &SlotId, node: &NodeId) {
        self.update_standbys(slot, |standbys| {
            standbys.nodes.push(node.clone());
            standbys.nodes.sort();
            standbys.nodes.dedup();
        });
    }

    /// Makes this the number of the last copy. The first number of another epoch ends the count before it.
    pub(super) fn advance_count(&mut self, slot: &SlotId, number: u64) {
        let last = self.state.find_last_copy(slot);
        if let Some(last) = last.filter(|last| !last.shares_count_with(CopyNumber { number, ..*last })) {
            self.add_count_end(slot, last);
        }
        self.update_trust(slot, |trust| trust.count.last = number);
    }

    /// Comes before the slot gets another generation, or is deleted. `is_left` says that it goes on without these data.
    pub(super) fn end_count(&mut self, slot: &SlotId, is_left: bool) {
        let Some(last) = self.find_used_count(slot) else { return };
        let is_reverted = self.state.copy_count(slot).is_reverted;
        if is_left && is_reverted {
            self.mark_left_data_reverted(slot, last.generation);
        }
        // The disk may never have told its number since the recovery. Its copies are protected with the displaced data.
        let is_open = is_left && !is_reverted && last.epoch() < self.state.cluster.epoch;
        self.add_count_end(slot, if is_open { last.end_of_count() } else { last });
    }

    /// Comes before a generation that was found on a disk becomes the newest. Within one epoch it stands for all that
    /// came before it, and the log may have lost the end of the count that it knows.
    pub(super) fn end_count_before(&mut self, slot: &SlotId, found: Token) {
        let Some(last) = self.find_used_count(slot) else { return };
        self.update_history(slot, |history| history.ends.retain(|end| *end < last));
        if last.epoch() != found.epoch {
            self.add_count_end(slot, last);
        }
    }

    fn find_used_count(&self, slot: &SlotId) -> Option<CopyNumber> {
        let has_counts = |history: &CopyHistory| {
            CopyHistory { restored_over: Vec::new(), ..history.clone() } != CopyHistory::default()
        };
        let is_used = |last: &CopyNumber| {
            last.number > 0
                || self.state.standby_policy(slot).is_some()
                || self.state.copy_histories.get(slot).is_some_and(has_counts)
        };
        self.state.find_last_copy(slot).filter(is_used)
    }

    /// A deleted service keeps its history for as long as its data are remembered, because a standby may still be down.
    pub(super) fn forget_copy_histories(&mut self) {
        for slot in self.state.copy_histories.clone().keys() {
            if !self.state.data.contains_key(slot) && !self.state.former_data.contains_key(slot) {
                self.state.copy_histories.remove(slot);
            }
        }
    }

    fn add_count_end(&mut self, slot: &SlotId, end: CopyNumber) {
        self.update_history(slot, |CopyHistory { ends, .. }| {
            ends.push(end);
            ends.sort();
            ends.dedup();
            let covered = ends.windows(2).position(|pair| pair[0].epoch() == pair[1].epoch());
            if let Some(index) = covered.filter(|_| ends.len() > KEPT_ENDS) {
                ends.remove(index);
            }
        });
    }

    fn mark_left_data_reverted(&mut self, slot: &SlotId, generation: Token) {
        let displaced = self.state.data.get(slot).into_iter().flat_map(|data| &data.displaced);
        let mut left = self.state.list_unsettled_reverts(slot);
        left.extend(displaced.map(|left| left.home.generation));
        self.update_history(slot, |history| {
            history.reverted.retain(|earlier| left.contains(earlier));
            history.reverted.push(generation);
        });
    }

    /// The record of the backups knows only the latest restore, and displaced data may outlast several.
    pub(super) fn record_replacing_backup(&mut self, slot: &SlotId) {
        let displaced = self.state.data.get(slot).into_iter().flat_map(|data| &data.displaced);
        let generations = displaced.map(|left| left.home.generation);
        let known = Vec::from_iter(
            generations.filter_map(|left| Some((left, self.state.find_replacing_backup(slot, left)?))),
        );
        if !known.is_empty() {
            self.update_history(slot, |history| history.restored_over = known);
        }
    }

    /// An empty row is not stored, and neither is any below the level that knows them.
    pub(super) fn update_history(&mut self, slot: &SlotId, change: impl FnOnce(&mut CopyHistory)) {
        if !self.state.numbers_copies() {
            return;
        }
        let mut history = self.state.copy_histories.remove(slot).unwrap_or_default();
        change(&mut history);
        if history != CopyHistory::default() {
            self.state.copy_histories.insert(slot.clone(), history);
        }
    }
}
