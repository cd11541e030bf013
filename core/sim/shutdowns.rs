//! Draws orderly shutdowns, and signals to all processes of a host, in some worlds.

use std::borrow::Cow;

use quorate_state::{NodeStanding, State};

use crate::faults::SimFault;
use crate::host::context::SimContext;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::script::{ScriptStep, StepAction};

const STREAM: u64 = 0x7368_7574_646f_776e;
/// Tests name lower seeds for what happens in their worlds, so those worlds must not change.
pub(super) const FIRST_SEED: u64 = 1_000_000;

pub(super) fn draw_shutdowns(seed: u64, hosts: usize, until_us: u64) -> Vec<ScriptStep> {
    let mut random = SimRandom::new(seed.rotate_left(36) ^ STREAM);
    let count = if seed < FIRST_SEED { 0 } else { random.draw_below(6).saturating_sub(1) };
    let mut steps = Vec::new();
    let mut add = |at_us, fault| steps.push(ScriptStep { at_us, deed: StepAction::Fault(fault) });
    for _ in 0..count {
        let at_us = random.draw_between(2_000_000.min(until_us), until_us);
        let host = random.draw_index(hosts);
        let ms = random.draw_between(300, 6_000);
        match random.draw_below(5) {
            0 => add(at_us, SimFault::SignalAll { host, ms }),
            // All hosts go together, each a moment after the last and for a time of its own.
            1 => (0..hosts).for_each(|host| {
                let fault = SimFault::ShutDown { host, ms: random.draw_between(300, 6_000) };
                add(at_us + random.draw_below(800_000), fault);
            }),
            _ => add(at_us, SimFault::ShutDown { host, ms }),
        }
    }
    steps
}

/// The State that the planner is given. With a planted bug, a node that has shut down looks like any lost node.
pub(super) fn forget_shutdowns<'a>(ctx: &SimContext, state: &'a State) -> Cow<'a, State> {
    if !ctx.has_bug(BugKind::ShutdownIsLoss) {
        return Cow::Borrowed(state);
    }
    let mut forgetful = state.clone();
    for node in state.nodes.keys().filter(|node| state.is_return_awaited(node)) {
        forgetful.nodes.update(node, |record| {
            record.facts.shutdown = None;
            if let NodeStanding::Lost { because, .. } = &mut record.standing {
                because.clear();
            }
        });
    }
    Cow::Owned(forgetful)
}
