//! How a simulated node counts standby copies and notices reverted data.

use quorate_model::ids::{SlotId, Token};
use quorate_model::standby::CopyNumber;
use quorate_state::command::{Actor, Command, DataChange, Proposal};

use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::copy_records::CountedCopy;
use crate::host::messages::{ProposalOrigin, SimMessage, StandbyMessage};
use crate::host::node_memory::SimNode;
use crate::planted_bugs::BugKind;

/// A counted copy that State does not show by then has failed.
const COUNT_TIMEOUT_US: u64 = 400_000;

impl SimNode {
    fn read_copy_number(&self, host: &SimHost, ctx: &SimContext, slot: &SlotId) -> Option<u64> {
        let home = self.state.data_home(slot).filter(|home| home.node == host.name)?;
        let folders = &host.disk.folders;
        folders.in_place.get(slot).filter(|folder| folder.mark.holds(home.marked_generation()))?;
        if ctx.has_bug(BugKind::RevertGoesUnnoticed) {
            return None;
        }
        let (generation, number) = folders.copy_numbers.get(slot).copied().unwrap_or_default();
        (generation <= home.generation).then_some(if generation == home.generation { number } else { 0 })
    }

    pub(super) fn has_reverted_data(&self, host: &SimHost, ctx: &SimContext, slot: &SlotId) -> bool {
        let count = self.state.copy_count(slot);
        count.is_reverted
            || self.read_copy_number(host, ctx, slot).is_some_and(|found| found < count.expected)
    }

    /// Sends the answers to a standby, but not before the copy is counted.
    pub(super) fn count_and_send(
        &mut self,
        host: &mut SimHost,
        ctx: &mut SimContext,
        slot: &SlotId,
        generation: Token,
        mut answers: Vec<(usize, SimMessage)>,
    ) {
        if !ctx.copy_truth.is_counted || !self.state.counts_copies() {
            return answers.into_iter().for_each(|(to, answer)| ctx.send_message(host.index, to, answer));
        }
        if self.counted_copies.contains_key(slot) || self.has_reverted_data(host, ctx, slot) {
            return;
        }
        let count = self.state.copy_count(slot);
        let found = self.read_copy_number(host, ctx, slot).unwrap_or(count.expected);
        let now = host.clock_at(ctx.now_us);
        let lease = self.lease_holder.lease();
        let has_caught_up = lease
            .is_some_and(|lease| lease.is_live(now) && self.state.revision >= lease.revision)
            || ctx.has_bug(BugKind::StaleSourceCounts);
        let Some(number) = self.state.number_next_copy(slot, found).filter(|_| has_caught_up) else { return };
        if self.state.numbers_copies() && !ctx.has_bug(BugKind::CopyCarriesNoNumber) {
            for (_, answer) in &mut answers {
                if let SimMessage::Standby { message: StandbyMessage::Half { number: sent, .. }, .. } = answer
                {
                    *sent = number;
                }
            }
        }
        host.disk.folders.copy_numbers.insert(slot.clone(), (generation, number));
        self.propose_change(host, ctx, slot, DataChange::CountCopy { generation, found, number });
        self.counted_copies
            .insert(slot.clone(), CountedCopy { generation, number, read_at_us: ctx.now_us, answers });
    }

    /// Sends the copies that have been counted, and reports data that went back.
    pub(super) fn tend_copy_counts(&mut self, host: &SimHost, ctx: &mut SimContext) {
        for (slot, copy) in std::mem::take(&mut self.counted_copies) {
            let is_source = self.state.find_copy_source(&slot, copy.generation).is_some();
            if is_source && self.state.copy_count(&slot).last == copy.number {
                copy.answers.into_iter().for_each(|(to, answer)| ctx.send_message(host.index, to, answer));
            } else if ctx.now_us < copy.read_at_us + COUNT_TIMEOUT_US {
                self.counted_copies.insert(slot, copy);
            }
        }
        let folders = &host.disk.folders;
        for slot in self.state.copy_histories.keys() {
            let Some(generation) = folders.in_place.get(slot).map(|folder| folder.mark.generation) else {
                continue;
            };
            let stored = folders.copy_numbers.get(slot).filter(|(of, _)| *of == generation);
            let found = CopyNumber { generation, number: stored.map_or(0, |(_, number)| *number) };
            if let Some(change) = self.state.judge_left_number(slot, &host.name, found) {
                self.propose_change(host, ctx, slot, change);
            }
        }
        for slot in self.state.copy_trust.keys() {
            if let Some(found) = self.read_copy_number(host, ctx, slot)
                && let Some(change) = self.state.judge_copy_number(slot, found)
            {
                self.propose_change(host, ctx, slot, change);
            }
        }
    }

    pub(super) fn propose_change(
        &self,
        host: &SimHost,
        ctx: &mut SimContext,
        slot: &SlotId,
        change: DataChange,
    ) {
        let Some(leader) = self.replica.leader.and_then(|id| ctx.host_by_raft_id(id)) else { return };
        let command = Command::ChangeData(slot.clone(), change);
        let proposal =
            Box::new(Proposal::new(Actor::Node(host.name.clone()), host.wall_clock_at(ctx.now_us), command));
        ctx.send_message(
            host.index,
            leader,
            SimMessage::Propose { proposal, origin: ProposalOrigin::Nobody, hops: 1 },
        );
    }
}
