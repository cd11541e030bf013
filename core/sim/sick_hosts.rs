//! Draws failing checks, stopped engines and dead links in some worlds.

use quorate_state::State;
use quorate_state::command::{Command, RunVerdict};
use quorate_state::plan_report::Plan;

use crate::faults::{Sickness, SimFault};
use crate::host::context::SimContext;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::script::{ScriptStep, StepAction};

const STREAM: u64 = 0x7369_636b_686f_7374;
/// Tests name lower seeds for what happens in their worlds, so those worlds must not change.
pub(super) const FIRST_SEED: u64 = 1_000_000;

pub(super) fn draw_sicknesses(seed: u64, hosts: usize, until_us: u64) -> Vec<ScriptStep> {
    let mut random = SimRandom::new(seed.rotate_left(40) ^ STREAM);
    let count = if seed < FIRST_SEED { 0 } else { random.draw_below(6).saturating_sub(2) };
    let draw = |_| {
        let at_us = random.draw_between(2_000_000.min(until_us), until_us);
        let sickness = Sickness::ALL[random.draw_index(Sickness::ALL.len())];
        let longest = [3_000, 20_000][random.draw_index(2)];
        let fault = SimFault::Sicken {
            host: random.draw_index(hosts),
            sickness,
            ms: random.draw_between(300, longest),
        };
        ScriptStep { at_us, deed: StepAction::Fault(fault) }
    };
    (0..count).map(draw).collect()
}

/// Plants the bug that an instance stays on its node, whatever happens to it there.
pub(super) fn drop_moves(ctx: &SimContext, plan: &mut Plan) {
    if ctx.has_bug(BugKind::NeverLeavesNode) {
        plan.commands.retain(|command| {
            !matches!(
                command,
                Command::StopClaim { operation: None, .. }
                    | Command::Migrate { .. }
                    | Command::RecordRunEnd { verdict: RunVerdict::LeavesNode, .. }
            )
        });
    }
}

/// Plants the bug that State remembers only the last node on which an instance has failed.
pub(super) fn forget_failed_nodes(ctx: &SimContext, state: &mut State) {
    if ctx.has_bug(BugKind::ForgetFailedNodes) {
        for slot in state.runs.keys().cloned().collect::<Vec<_>>() {
            state.runs.update(&slot, |runs| {
                let last = runs.node.clone();
                runs.failing_nodes.retain(|(node, _)| *node == last);
            });
        }
    }
}
