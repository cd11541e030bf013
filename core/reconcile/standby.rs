//! Decides what a node does with its standby copies: when it asks for a new one, whether that may replace the old one,
//! what it reports, and when it gives a copy up. [`quorate_model::standby`] has the argument for a copy's loss.

use quorate_model::ids::{BootId, NodeId, SlotId, Token};
use quorate_model::lease::Lease;
use quorate_model::standby::{CopyLag, ProvenTime, StandbyCopy, StandbyRecord};
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_state::{DataHome, PASS_RUNNING, State};

/// The longest time between two copies of a folder that grows quickly.
const EVERY_WHILE_GROWING: Millis = Millis(5_000);

/// About how fast a busy host copies a whole folder.
const COPY_BYTES_PER_MS: u64 = 50_000;
const LONGEST_DELAY_FOR_MOVE: Millis = Millis(30_000);
const SHORTEST_WAIT_FOR_COPY: Millis = Millis(15_000);

/// How the size of a folder has changed between its last two copies.
///
/// A database that is creating its first files often cannot start from them, and the first copy is made at just that
/// time. Most have no health check that would tell, so such a copy is recognised by its growth, and is soon replaced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FolderGrowth {
    #[default]
    Settled,
    Growing,
}

impl FolderGrowth {
    pub fn between(earlier_bytes: Option<u64>, bytes: u64) -> Self {
        match earlier_bytes {
            Some(earlier) if bytes.saturating_sub(earlier) <= earlier / 10 => Self::Settled,
            Some(_) | None => Self::Growing,
        }
    }

    fn limit_interval(self, every: Millis) -> Millis {
        match self {
            Self::Settled => every,
            Self::Growing => every.min(EVERY_WHILE_GROWING),
        }
    }
}

/// What one node knows at one moment.
#[derive(Debug, Clone, Copy)]
pub struct StandbyRules<'a> {
    pub state: &'a State,
    pub me: &'a NodeId,
    pub boot: &'a BootId,
    /// Its clock, read after `state`.
    pub now: BootMs,
}

/// What a node does next with its copy of one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StandbyStep<'a> {
    /// Ask for a copy of these data.
    Refresh(&'a DataHome),
    /// Keep the copy as an older one, because it may be all that is left of its data.
    PutAside,
    /// Erase what this node has as a standby.
    Erase,
}

impl<'a> StandbyRules<'a> {
    /// The slots for which this node is a standby.
    pub fn list_assigned(self) -> impl Iterator<Item = &'a SlotId> {
        self.state.standbys.iter().filter(move |(_, it)| it.nodes.contains(self.me)).map(|(slot, _)| slot)
    }

    /// The step that is due. Only a State that is as new as a live lease can tell that a copy is no longer needed.
    pub fn choose_step(
        self,
        slot: &SlotId,
        held: Option<&StandbyRecord>,
        growth: FolderGrowth,
        lease: Option<&Lease>,
    ) -> Option<StandbyStep<'a>> {
        lease.filter(|lease| lease.is_live(self.now) && self.state.revision >= lease.revision)?;
        let is_assigned = self.state.standby_nodes(slot).contains(self.me);
        if let Some(copy) = held.and_then(StandbyRecord::copy_number) {
            if self.state.is_copy_displaced(slot, self.me, copy) {
                return Some(StandbyStep::PutAside);
            }
            // Only a copy that stays where it is has a number for the leader to compare.
            if !self.state.covers_slot(slot)
                || self.state.is_copy_ahead(slot, copy)
                || self.state.may_undo_revert(slot, copy)
            {
                return None;
            }
        }
        if is_assigned && self.state.may_need_standby_copies(slot) {
            return None;
        }
        if held.is_some_and(|held| self.is_worth_keeping(slot, held, is_assigned)) {
            return Some(StandbyStep::PutAside);
        }
        if !is_assigned {
            return Some(StandbyStep::Erase);
        }
        let home = self.find_source(slot).filter(|_| !self.state.awaits_earlier_copies(slot))?;
        let every = growth.limit_interval(self.state.standby_policy(slot)?.every);
        let age =
            held.filter(|held| held.generation == home.generation).and_then(|held| self.measure_age(held));
        let is_in_doubt = self.state.find_copy_doubt(slot, self.me).is_some();
        (is_in_doubt || age.is_none_or(|age| age >= every)).then_some(StandbyStep::Refresh(home))
    }

    /// The data with which this pass of a move may update the copy. Only the first pass freezes the instance, so any
    /// other needs a folder that nothing writes to.
    pub fn find_move_source(self, slot: &SlotId, held: &StandbyRecord, pass: u32) -> Option<&'a DataHome> {
        self.find_source(slot).filter(|home| {
            self.state.moves_into_standby_copy(slot, self.me)
                && !self.is_worth_keeping(slot, held, true)
                && (pass == PASS_RUNNING || self.state.has_generation_ended(slot, home.generation))
        })
    }

    /// Until when a move waits for an update that is running. One that hangs must not hold up a drain for longer than
    /// a whole copy would take.
    pub fn limit_wait_for_copy(self, held: &StandbyRecord) -> BootMs {
        self.now + Millis(held.bytes / COPY_BYTES_PER_MS).max(SHORTEST_WAIT_FOR_COPY)
    }

    /// When copies may resume after a pass of a move. The stopped instance would have to wait for one that is running.
    /// So the delay grows with the folder, but uses up at most half of the loss that is allowed.
    pub fn schedule_after_pass(self, slot: &SlotId, held: &StandbyRecord) -> BootMs {
        let allowed = self.state.standby_policy(slot).map_or(0, |policy| policy.overdue_after().0 / 2);
        let left = self.measure_age(held).map_or(0, |age| allowed.saturating_sub(age.0));
        self.now + Millis((held.bytes / COPY_BYTES_PER_MS).min(left)).min(LONGEST_DELAY_FOR_MOVE)
    }

    /// The record that a copy gets if the node asks for it now.
    pub fn begin_copy(self, slot: &SlotId, generation: Token, wall: WallMs) -> StandbyRecord {
        StandbyRecord {
            generation,
            epoch: self.state.cluster.epoch,
            boot: self.boot.clone(),
            asked_at: self.now,
            taken_at: wall,
            bytes: 0,
            loss: self.state.has_generation_ended(slot, generation).then_some(Millis(0)),
            number: 0,
        }
    }

    /// True if a copy that is arriving may still replace the one here. A late answer of a former home may not.
    pub fn may_store(self, slot: &SlotId, arriving: &StandbyRecord) -> bool {
        arriving.epoch == self.state.cluster.epoch
            && self.find_source(slot).is_some_and(|home| home.generation == arriving.generation)
    }

    /// The loss to add to the record, if it has just become known.
    pub fn find_new_loss(self, slot: &SlotId, held: &StandbyRecord) -> Option<Millis> {
        let is_due = held.loss.is_none() && self.state.has_generation_ended(slot, held.generation);
        let age = self.measure_age(held).filter(|_| is_due)?;
        Some(self.state.cluster.settings.terms.longest_true_span(age))
    }

    /// The copy as it is reported.
    pub fn describe_copy(self, slot: &SlotId, held: &StandbyRecord, path: String) -> StandbyCopy {
        let is_final =
            held.epoch == self.state.cluster.epoch && self.state.has_generation_ended(slot, held.generation);
        let every = self.state.standby_policy(slot).map(|policy| policy.every).unwrap_or_default();
        let lag = match (held.loss.filter(|_| is_final), self.measure_age(held)) {
            (Some(loss), _) => CopyLag::Final(loss),
            (None, Some(age)) => CopyLag::Growing(round_age_up(age, every)),
            (None, None) => CopyLag::Unknown,
        };
        StandbyCopy { generation: held.generation, taken_at: held.taken_at, bytes: held.bytes, path, lag }
    }

    /// Like [`Self::find_new_loss`], for a copy from an earlier boot. `now` was read after this State.
    pub fn find_loss_after_reboot(
        self,
        slot: &SlotId,
        held: &StandbyRecord,
        then: &ProvenTime,
        now: &ProvenTime,
    ) -> Option<Millis> {
        let is_due = held.loss.is_none()
            && held.epoch == self.state.cluster.epoch
            && self.state.has_generation_ended(slot, held.generation);
        let age = held.bound_age(then, now).filter(|_| is_due)?;
        Some(self.state.cluster.settings.terms.longest_true_span(age))
    }

    fn measure_age(self, held: &StandbyRecord) -> Option<Millis> {
        (held.boot == *self.boot && held.epoch == self.state.cluster.epoch)
            .then(|| self.now.duration_since(held.asked_at))
    }

    fn find_source(self, slot: &SlotId) -> Option<&'a DataHome> {
        let is_wanted =
            self.state.standby_nodes(slot).contains(self.me) && !self.state.may_need_standby_copies(slot);
        self.state.data_home(slot).filter(|home| is_wanted && home.node != *self.me)
    }

    /// True unless newer data on a live node are known to continue the copy.
    fn is_worth_keeping(self, slot: &SlotId, held: &StandbyRecord, is_assigned: bool) -> bool {
        // A recovery may have lost the count of the copies, and a copy of an earlier release has no number to compare.
        let is_forgotten = held.epoch != self.state.cluster.epoch;
        // The service was deleted, or this is an agent whose part says nothing about the slot any more.
        let Some(data) = self.state.data.get(slot) else { return true };
        let newest = data.home.as_ref().map(|home| home.generation);
        // After a restore of single volumes, a further copy of the whole stack would mostly hold what has not changed.
        let was_left = data.displaced.iter().map(|displaced| &displaced.home).any(|left| {
            left.generation >= held.generation
                && self.state.find_remaining_volumes(slot, &left.node, left.marked_generation()).is_none()
        });
        // A node that is still a standby puts such a copy aside when the next one has arrived.
        let is_ahead = self.state.find_copy_doubt(slot, self.me).is_some_and(|doubt| doubt.is_ahead);
        let has_lost_writes = held.copy_number().is_some_and(|copy| {
            self.state.is_copy_ahead(slot, copy) || self.state.is_copy_displaced(slot, self.me, copy)
        });
        is_forgotten
            || has_lost_writes
            || (is_ahead && !is_assigned)
            || self.state.may_need_standby_copies(slot)
            || newest < Some(held.generation)
            || (was_left && newest != Some(held.generation))
    }
}

/// Reports go to every node with a log whenever they change. So an age counts as `every` until it is greater, and then
/// grows in steps of at most a sixteenth of the delay, but at least a second.
fn round_age_up(age: Millis, every: Millis) -> Millis {
    let delay = (age - every).0;
    let step = 1_000 << (delay / 16_000).checked_ilog2().unwrap_or(0);
    every + Millis(delay.next_multiple_of(step))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_follow_sooner_only_until_the_folder_has_stopped_growing() {
        let wait = |earlier, bytes| FolderGrowth::between(earlier, bytes).limit_interval(Millis(60_000)).0;
        assert_eq!([wait(None, 0), wait(Some(0), 1), wait(Some(100), 111)], [5_000; 3]);
        assert_eq!([wait(Some(0), 0), wait(Some(100), 110), wait(Some(100), 1)], [60_000; 3]);
        assert_eq!(FolderGrowth::Growing.limit_interval(Millis(200)), Millis(200));
    }
}
