//! Freezes several slots at once, on the node's side: the keeper of a volume, and all who may write to that volume.
//!
//! The guard knows only freezes of single slots, each with its own timer. So all are thawed in time if the node dies. A
//! slot without a process is frozen too: its thaw then fails if anything has started in it meanwhile.

use std::collections::BTreeSet;

use futures::future::join_all;
use quorate_host::ports::ExecutorError;
use quorate_model::ids::SlotId;
use quorate_model::units::{BootMs, Millis};
use tokio::sync::watch;

use crate::client::GuardClient;

/// Slots that the guard holds still. No other freeze of any of them begins until this value is dropped.
pub struct JointFreeze {
    slots: BTreeSet<SlotId>,
    ticket: u64,
    /// When the guard thaws the first slot by itself; `None` if no slot has a process.
    pub thaw_at: Option<BootMs>,
    pub processes: Vec<u32>,
    taken: watch::Sender<BTreeSet<SlotId>>,
}

impl JointFreeze {
    pub fn covers(&self, slot: &SlotId) -> bool {
        self.slots.contains(slot)
    }
}

impl Drop for JointFreeze {
    fn drop(&mut self) {
        self.taken.send_modify(|taken| taken.retain(|slot| !self.slots.contains(slot)));
    }
}

impl GuardClient {
    /// Holds the slots still for at most `limit`. If one cannot be frozen, the others are thawed at once.
    pub async fn freeze_together(
        &self,
        slots: BTreeSet<SlotId>,
        ticket: u64,
        limit: Millis,
    ) -> anyhow::Result<JointFreeze> {
        let mut freeze = self.await_turn(slots, ticket).await;
        let requests = freeze.slots.iter().map(|slot| self.freeze_slot(slot.clone(), ticket, limit));
        let answers = join_all(requests).await;
        let frozen = match collect_answers(&freeze.slots, answers, "cannot freeze") {
            Ok(frozen) => frozen,
            Err(error) => {
                let _fails_for_the_same_slot = self.thaw_together(freeze).await;
                return Err(error);
            }
        };
        freeze.thaw_at = frozen.iter().filter_map(|(thaw_at, _)| *thaw_at).min();
        freeze.processes = frozen.into_iter().flat_map(|(_, processes)| processes).collect();
        Ok(freeze)
    }

    /// Thaws all slots. Fails unless each has stayed still since [`Self::freeze_together`] returned.
    pub async fn thaw_together(&self, freeze: JointFreeze) -> anyhow::Result<()> {
        let answers =
            join_all(freeze.slots.iter().map(|slot| self.thaw_slot(slot.clone(), freeze.ticket))).await;
        collect_answers(&freeze.slots, answers, "the copy was dropped because of").map(drop)
    }

    /// A second freeze of a slot would end the first. Taking all slots in one step rules out a deadlock.
    async fn await_turn(&self, slots: BTreeSet<SlotId>, ticket: u64) -> JointFreeze {
        let mut changes = self.frozen_slots.subscribe();
        let take = |taken: &mut BTreeSet<SlotId>| {
            let is_free = taken.is_disjoint(&slots);
            if is_free {
                taken.extend(slots.iter().cloned());
            }
            is_free
        };
        while !self.frozen_slots.send_if_modified(take) {
            let _this_client_keeps_the_sender = changes.changed().await;
        }
        JointFreeze { slots, ticket, thaw_at: None, processes: Vec::new(), taken: self.frozen_slots.clone() }
    }
}

/// Returns all answers, or the first error with the name of its slot.
fn collect_answers<T>(
    slots: &BTreeSet<SlotId>,
    answers: Vec<Result<T, ExecutorError>>,
    failure: &str,
) -> anyhow::Result<Vec<T>> {
    let named = slots.iter().zip(answers);
    named.map(|(slot, answer)| answer.map_err(|error| anyhow::anyhow!("{failure} {slot}: {error}"))).collect()
}
