//! Kills or cuts off the leader or the node of a clone just as that reaches a stage. Drawn times would rarely hit the short ones.

use std::collections::BTreeSet;

use quorate_model::ids::{GroupName, Revision};
use quorate_state::{CloneStage, State};

use super::FIRST_CLONE_SEED;
use crate::CoverageEvent;
use crate::faults::SimFault;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::messages::SimEvent;
use crate::inject_fault::find_leader;
use crate::random::SimRandom;
use crate::script::StepAction;

const STREAM: u64 = 0x636c_6f6e_6573_5f5f;
/// With more, a small cluster would have no time left for clones.
const MAX_DEATHS: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CloneProgress {
    Ordered,
    Fetching,
    Loading,
    Releasing,
    Running,
    Erasing,
}

impl CloneProgress {
    pub(super) const ALL: [Self; 6] =
        [Self::Ordered, Self::Fetching, Self::Loading, Self::Releasing, Self::Running, Self::Erasing];

    pub(super) fn find(state: &State, name: &GroupName) -> Option<Self> {
        let clone = state.project_clones.get(name)?;
        let unfilled = state.find_project_slot(name).filter(|slot| state.data_home(slot).is_none());
        Some(match unfilled {
            _ if clone.stage != CloneStage::Open => Self::Erasing,
            Some(slot) if state.find_database_load(&slot).is_some() => Self::Loading,
            Some(slot) if state.data.get(&slot).is_some_and(|data| data.pending.is_some()) => Self::Fetching,
            Some(_) => Self::Ordered,
            None if state.candidates.contains_key(name) => Self::Releasing,
            None => Self::Running,
        })
    }
}

#[derive(Clone)]
pub(crate) struct CloneFaults {
    random: SimRandom,
    stage: CloneProgress,
    /// The revisions that made the clones which have reached that stage.
    seen: BTreeSet<Revision>,
    deaths: u32,
}

impl CloneFaults {
    /// Seeds take the stages in turn, and every seventh has no such faults.
    pub(crate) fn for_seed(seed: u64) -> Option<Self> {
        let stage = *CloneProgress::ALL.get((seed.checked_sub(FIRST_CLONE_SEED)? % 7) as usize)?;
        Some(Self { random: SimRandom::new(seed ^ STREAM), stage, seen: BTreeSet::new(), deaths: 0 })
    }

    pub(crate) fn observe_commit(&mut self, state: &State, hosts: &[SimHost], ctx: &mut SimContext) {
        for (name, clone) in state.project_clones.iter() {
            let is_due = ctx.may_fail_randomly()
                && self.deaths < MAX_DEATHS
                && CloneProgress::find(state, name) == Some(self.stage)
                && self.seen.insert(clone.since);
            if is_due && self.random.has_chance(70) {
                let own = ctx.host_by_name(&clone.order.node).filter(|_| self.random.has_chance(70));
                if let Some(host) = own.or_else(|| find_leader(hosts, ctx)) {
                    self.cause_death(host, ctx);
                }
            }
        }
    }

    fn cause_death(&mut self, host: usize, ctx: &mut SimContext) {
        let ms = self.random.draw_between(500, 9_000);
        let fault = match self.random.draw_below(4) {
            0 => SimFault::Isolate { host, ms },
            1 => SimFault::Crash { host, ms: ms / 4 },
            _ => SimFault::Reboot { host, ms },
        };
        self.deaths += 1;
        ctx.count_event(CoverageEvent::DeathsAtCloneStage);
        let delay_us = self.random.draw_below(60_000);
        ctx.schedule_after(delay_us, SimEvent::RunStep(StepAction::Fault(fault)));
    }
}
