//! Decides which state folders this node must prepare before an instance may start on them.

use quorate_model::effect::{Effect, PrepareData};
use quorate_model::lease::Lease;
use quorate_model::observation::NodeReport;
use quorate_model::units::BootMs;
use quorate_state::State;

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
