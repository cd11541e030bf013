//! Decides which state folders this node must prepare before an instance may start on them, and which of them the guard
//! has yet to hear of.

use quorate_model::data::UNMARKED;
use quorate_model::effect::{Effect, PrepareData, StopInstance};
use quorate_model::ids::{SlotId, Token};
use quorate_model::lease::Lease;
use quorate_model::observation::NodeReport;
use quorate_model::units::{BootMs, Millis};
use quorate_state::State;

use super::slots::ORPHAN_STOP;

/// The folder preparations that are due. Each requires a live lease and a State at least as new as that lease, so that
/// a replica that is catching up never repeats an old preparation. No process may be using the folder.
pub(super) fn data_to_prepare(
    state: &State,
    own: &NodeReport,
    lease: Option<&Lease>,
    now: BootMs,
) -> Vec<Effect> {
    let is_current = lease.is_some_and(|lease| lease.is_live(now) && state.revision >= lease.revision);
    if !is_current || !own.guard.answering || state.data.is_empty() {
        return Vec::new();
    }
    let claimed =
        state.claims_on_node(&own.node).filter(|(_, claim)| claim.stop.is_none() && claim.boot == own.boot);
    let claimed = claimed.map(|(slot, claim)| (slot, Some(claim.token)));
    let moved = super::operations::running_data_moves(state).map(|migration| (&migration.slot, None));
    let due = claimed.chain(moved).filter_map(|(slot, claim_token)| {
        let pending = state.data.get(slot)?.pending.as_ref()?;
        let instance = own.slots.get(slot).and_then(|report| report.instance.as_ref());
        let is_due = pending.node == own.node
            && !state.would_start_on_reverted_data(slot)
            && !state.would_load_before_purge(slot, pending.generation)
            && claim_token.is_none_or(|token| token == pending.generation)
            && instance.is_none_or(|instance| !instance.phase.may_run());
        is_due.then(|| PrepareData {
            slot: slot.clone(),
            generation: pending.generation,
            dir: pending.dir.clone(),
            source: pending.source,
        })
    });
    due.map(Effect::PrepareData).collect()
}

/// The stop that makes a clone's slot known to a guard that has not heard of it, before its folder is prepared. Otherwise the
/// copy of production's data would stay for ever if the node were lost before the start, and a recovery forgot the clone.
/// Its token is below that of the start.
pub fn announce_clone_folder(order: &PrepareData) -> StopInstance {
    StopInstance {
        slot: order.slot.clone(),
        token: order.generation.preceding(),
        signal: ORPHAN_STOP.signal,
        grace: Millis(0),
        because: "its folder is being prepared".to_owned(),
    }
}

/// The stop that makes the slot of a purged folder known to the guard, so that the folder is erased like any other. A node
/// that is lost between a preparation and the start has sent its guard neither a start nor a stop.
pub fn announce_purged_folder(
    state: &State,
    own: &NodeReport,
    slot: &SlotId,
    generation: Token,
) -> Option<StopInstance> {
    let is_due = generation != UNMARKED
        && state.is_purged(slot, generation)
        && own.guard.answering
        && !own.slots.contains_key(slot)
        && state.covers_slot(slot)
        && state.claims_on_node(&own.node).all(|(claimed, _)| claimed != slot);
    is_due.then(|| StopInstance {
        slot: slot.clone(),
        token: generation,
        signal: ORPHAN_STOP.signal,
        grace: Millis(0),
        because: "its data are purged".to_owned(),
    })
}
