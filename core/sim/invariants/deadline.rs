//! Checks that every instance that needs a lease is dead by its deadline, measured on its host's clock.
//!
//! This must hold on every host where the guard or its twin can act, even if the node process is frozen, dead or cut
//! off.

use quorate_model::effect::Isolation;
use quorate_model::units::{BootMs, Millis};

use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::invariants::excused_hosts::were_deadlines_held;
use crate::invariants::lease::KILL_MARGIN;

pub(super) fn check_deadlines(host: &SimHost, valid_until: Option<BootMs>, ctx: &SimContext) -> CheckResult {
    // Where an operator had the deadlines lifted, only the rules about evidence keep an instance from running twice.
    let lifted = host.guard_state.deadlines_lifted
        || ctx.now_us.saturating_sub(host.deadlines_back_at_us) <= KILL_MARGIN.0 * 1_000;
    if lifted || !host.is_running() || !were_deadlines_held(host, ctx.now_us) {
        return Ok(());
    }
    let Some(valid_until) = valid_until else { return Ok(()) };
    let now = host.clock_at(ctx.now_us);
    for process in &host.processes {
        let grace = match process.isolation {
            Isolation::Keep => continue,
            Isolation::Kill => Millis(0),
            Isolation::Stop { grace } => grace,
        };
        let Some(stop_at) = host.guard_state.patience_of(process).stop_time(valid_until) else { continue };
        let deadline = stop_at + grace + KILL_MARGIN;
        if now > deadline {
            return Err(format!(
                "{}@{} runs on host {} at {}, {} after its deadline",
                process.slot,
                process.token,
                host.index,
                now.0,
                now.duration_since(deadline)
            ));
        }
    }
    Ok(())
}
