//! Tells the checkers of a parent about the instances in its cell, which run on none of the parent's own hosts.

use std::collections::BTreeSet;

use quorate_model::ids::{SlotId, Token};
use quorate_model::units::Millis;

use super::InvariantCheckers;
use crate::host::SimHost;
use crate::host::context::SimContext;

/// What the leader of a cell may rightly have told its parent about the parent's instances.
pub(crate) struct CellInstances {
    /// The slots that were healthy at some time since the cell's horizon.
    healthy_lately: BTreeSet<SlotId>,
    /// The claims that have been healthy ever since that horizon.
    healthy_throughout: BTreeSet<(SlotId, Token)>,
}

impl InvariantCheckers {
    /// Called on the checkers of the cell. A report on the way to the parent may be as old as `believed_for`.
    pub(crate) fn list_cell_instances(&self, believed_for: Millis, ctx: &SimContext) -> CellInstances {
        let past = &self.views.past;
        let horizon_us = past.find_horizon(believed_for, &ctx.network, ctx.now_us);
        let lately = past.processes.iter().filter(|it| it.was_healthy_between(horizon_us, ctx.now_us));
        let throughout = lately
            .clone()
            .filter(|it| it.ready_us < horizon_us && it.ended_us.min(it.sickened_us) == u64::MAX);
        CellInstances {
            healthy_lately: lately.filter_map(|it| Some(it.parent_claim.as_ref()?.0.clone())).collect(),
            healthy_throughout: throughout.filter_map(|it| it.parent_claim.clone()).collect(),
        }
    }

    /// Called on the checkers of the parent.
    pub(crate) fn observe_cell(&mut self, instances: CellInstances, hosts: &[SimHost], now_us: u64) {
        for slot in instances.healthy_lately {
            self.minimum.note_running(slot.clone(), hosts, now_us);
            self.views.past.healthy_in_cell_us.insert(slot, now_us);
        }
        self.minimum.healthy_in_cell = instances.healthy_throughout;
    }
}
