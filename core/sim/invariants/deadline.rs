//! Checks that whatever may not run without a lease is dead by its deadline, on every host where the guard or its twin
//! can act, even if the node process is frozen, dead or cut off. Judged by the host's own clock.

use super::CheckResult;
use crate::effect::Isolation;
use crate::sim::host::SimHost;
use crate::sim::host::context::SimContext;
use crate::sim::invariants::excused_hosts::were_deadlines_held;
use crate::sim::invariants::lease::KILL_MARGIN;
use crate::units::{BootMs, Millis};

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
        let deadline = valid_until + grace + KILL_MARGIN;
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
