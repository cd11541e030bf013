//! Prepares what `apply` needs to tell which steps have run on the data that a slot is about to start on.

use quorate_model::level::FeatureLevel;
use quorate_state::command::{Command, DataChange};
use quorate_state::{DatedCopy, StepSource};

use crate::context::PlanContext;

/// Comes before any generation is confirmed. An upgraded cluster that has used nothing new yet keeps its level, unless it
/// has a mismatch to record.
pub(crate) fn prepare_step_histories(ctx: &mut PlanContext<'_>) {
    let state = ctx.state;
    if state.releases.is_empty() || state.check_level(FeatureLevel::V0_14).is_err() {
        return;
    }
    for (slot, _) in state.data.iter().filter(|(_, data)| data.choice.is_some() || data.pending.is_some()) {
        let Some(mut source) = state.find_next_source(slot) else { continue };
        let mut dated = None;
        if let StepSource::Copy { node, generation, taken_at } = &mut source
            && let Some(copy) = ctx.standby_copy(node, slot).filter(|copy| copy.generation == *generation)
        {
            *taken_at = Some(copy.taken_at);
            dated = Some(DatedCopy { node: node.clone(), generation: *generation, taken_at: copy.taken_at });
        }
        if state.level < FeatureLevel::V0_14 {
            if state.forecast_step_mismatches(slot, &source, &state.list_restored_volumes(slot)).is_empty() {
                continue;
            }
            ctx.push_command(Command::RaiseLevel { to: FeatureLevel::V0_14 });
        }
        let record = state.step_histories.get(&state.name_step_record(slot));
        let recorded = record.and_then(|record| record.dated_copy.as_ref());
        if let Some(copy) = dated.filter(|copy| recorded != Some(copy) && state.steps_on(slot).is_used()) {
            ctx.push_command(Command::ChangeData(slot.clone(), DataChange::DateCopy(copy)));
        }
    }
}
