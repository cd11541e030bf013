//! Checks that a planner and a view that work by what changed come to the same as those that look at everything.

use std::sync::Arc;

use imbl::OrdMap;

use super::CheckResult;
use crate::detect::detect;
use crate::observation::Observed;
use crate::plan::plan;
use crate::plan_report::Plan;
use crate::state::State;
use crate::units::{Millis, WallMs};
use crate::view::{ClusterKind, ClusterView, ViewBuilder, ViewInput, view};

/// A view takes as long as many plans, so one is made with each of so many.
const PLANS_PER_VIEW: u64 = 16;

/// One builder for all leaders of a world, so that it also meets States that do not follow from one another.
pub(super) struct FullPassChecker {
    builder: ViewBuilder,
    previous: Option<ClusterView>,
    plans: u64,
}

impl Default for FullPassChecker {
    fn default() -> Self {
        Self { builder: ViewBuilder::with_aged_node_rows(0), previous: None, plans: 0 }
    }
}

impl FullPassChecker {
    pub(super) fn check_plan(&mut self, state: &State, observed: &Observed, made: &Plan) -> CheckResult {
        let verdicts = detect(observed, state);
        let full = plan(state, observed, &verdicts);
        if full != *made {
            return Err(format!("the planner made {made:?}, a full pass {full:?}"));
        }
        self.plans += 1;
        if !self.plans.is_multiple_of(PLANS_PER_VIEW) {
            return Ok(());
        }
        let input = ViewInput {
            state,
            observed,
            verdicts: &verdicts,
            waiting: &made.waiting,
            waiting_age: Millis(0),
            removed: false,
            lease: None,
            at: WallMs(observed.now.0),
            kind: ClusterKind::Sim,
            previous: self.previous.as_ref(),
        };
        let (kept, full) = (self.builder.next_view(&input), view(&input));
        compare_views(kept, self.previous.insert(full))
    }
}

fn compare_views(mut kept: ClusterView, full: &ClusterView) -> CheckResult {
    // The ages of a node that is in order may be as old as its last heartbeat.
    for (node, fresh) in full.nodes.iter().filter(|(_, row)| row.state == crate::view::NodeState::Alive) {
        if let Some(row) = kept.nodes.get_mut(node).filter(|row| *row != fresh).map(Arc::make_mut) {
            (row.heard_ms, row.lease_left_ms) = (fresh.heard_ms, fresh.lease_left_ms);
        }
    }
    if kept == *full {
        return Ok(());
    }
    let row = describe_difference(&kept.instances, &full.instances)
        .or_else(|| describe_difference(&kept.services, &full.services))
        .or_else(|| describe_difference(&kept.nodes, &full.nodes))
        .or_else(|| describe_difference(&kept.operations, &full.operations))
        .or_else(|| {
            (kept.changes != full.changes).then(|| format!("{:?}, not {:?}", kept.changes, full.changes))
        });
    let difference = row.unwrap_or_else(|| format!("{:?}, not {:?}", kept.verdict, full.verdict));
    Err(format!("the view that was kept differs from a new one: {difference}"))
}

fn describe_difference<K: Ord + std::fmt::Debug, T: PartialEq + std::fmt::Debug>(
    kept: &OrdMap<K, T>,
    full: &OrdMap<K, T>,
) -> Option<String> {
    kept.diff(full).next().map(|difference| format!("{difference:?}"))
}
