//! Records the missed writes that nodes report, and explains the wait of a slot whose data went back to a snapshot.

use quorate_model::ids::{NodeId, SlotId};
use quorate_state::command::Command;
use quorate_state::plan_report::{DataWait, WaitCause};

use crate::context::PlanContext;

/// The last report of a lost node counts too, because its copies are about to be used.
pub(crate) fn record_missed_writes(ctx: &mut PlanContext<'_>) {
    let state = ctx.state;
    let observed = ctx.observed;
    if !state.counts_copies() {
        return;
    }
    for (node, received) in observed.nodes.iter() {
        let reported = received.report.missed_write.as_ref();
        let recorded = state.missed_writes.get(node).map(|record| &record.place);
        if reported != recorded
            && state.nodes.contains_key(node)
            && (reported.is_some() || ctx.has_current_report(node))
        {
            ctx.push_command(Command::RecordMissedWrite(node.clone(), reported.cloned()));
        }
    }
}

pub(crate) fn explain_revert(ctx: &PlanContext<'_>, slot: &SlotId) -> Option<WaitCause> {
    let state = ctx.state;
    let home = state.find_reverted_home(slot)?;
    // The last report may be from before the revert.
    let source =
        ctx.find_source_number(slot, home).filter(|found| found.number < state.copy_count(slot).expected);
    // A former standby may have a copy from before the snapshot.
    let is_older = |node: &NodeId| ctx.find_copy_number(node, slot).is_some_and(|copy| Some(copy) <= source);
    let find_copy = |node: &NodeId| {
        ctx.standby_copy(node, slot).filter(|copy| copy.generation >= home.generation && !is_older(node))
    };
    let is_up = |node: &NodeId| !ctx.is_lost(node) && ctx.data_report(node).is_some();
    let best = state
        .standby_nodes(slot)
        .iter()
        .filter(|node| !state.is_gone_for_good(node) && !state.is_copy_suspect(slot, node))
        .filter(|node| !is_up(node) || find_copy(node).is_some())
        .max_by_key(|node| (is_up(node), find_copy(node).map(|copy| (copy.generation, copy.taken_at))));
    let detail = match best {
        Some(standby) => DataWait::Reverted {
            slot: slot.clone(),
            home: home.node.clone(),
            standby: standby.clone(),
            is_standby_up: is_up(standby),
        },
        None => DataWait::RevertedWithoutCopy { slot: slot.clone(), home: home.node.clone() },
    };
    Some(WaitCause::Data { node: home.node.clone(), detail: detail.into() })
}
