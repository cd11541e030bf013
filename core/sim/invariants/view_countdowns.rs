//! Checks what a node without a quorum foretells of its own instances: those that "keep running" have no deadline, and
//! those that stop are gone when their countdown and their grace period are over.
//!
//! A forecast is void once the lease is renewed, the patience changes, or the guard fails. Countdowns that are marked as inferred are not
//! judged.

use quorate_model::effect::Isolation;
use quorate_model::patience::Patience;
use quorate_model::units::{BootMs, Millis};
use quorate_view::Countdown;

use super::excused_hosts::were_deadlines_held;
use super::lease::KILL_MARGIN;
use super::look::Look;
use crate::ground_truth::CheckResult;
use crate::host::process::SimProcess;

/// A stop that a view foretold.
#[derive(Clone)]
struct ForetoldStop {
    host: usize,
    serial: u64,
    /// By the host's clock.
    due: BootMs,
    /// The end of the lease that the guard held at the time.
    lease_end: Option<BootMs>,
    patience: Patience,
    words: String,
}

#[derive(Clone, Default)]
pub(super) struct CountdownChecker {
    foretold: Vec<ForetoldStop>,
}

impl CountdownChecker {
    pub(super) fn check_countdowns(&mut self, look: &Look<'_>) -> CheckResult {
        self.foretold.retain(|stop| {
            let host = &look.hosts[stop.host];
            host.guard_state.valid_until == stop.lease_end
                && were_deadlines_held(host, look.ctx.now_us)
                && !look.excused.contains(&stop.host)
                && host
                    .find_process(stop.serial)
                    .is_some_and(|it| host.guard_state.patience_of(it) == stop.patience)
        });
        let now_us = look.ctx.now_us;
        if let Some(stop) =
            self.foretold.iter().find(|stop| look.hosts[stop.host].clock_at(now_us) > stop.due)
        {
            return Err(format!(
                "{} foretold {}, but the process still runs",
                look.hosts[stop.host].name, stop.words
            ));
        }
        let viewer = look.viewer;
        let own_lease =
            viewer.node.as_ref().and_then(|node| node.lease_holder.lease()).map(|it| it.valid_until);
        // A renewal may still be on its way to the guard.
        if look.view.standing.quorum || own_lease != viewer.guard_state.valid_until || !viewer.can_guard_act()
        {
            return Ok(());
        }
        let only_here = format!("1 ({})", viewer.name);
        for countdown in look.view.countdowns.iter().filter(|it| it.observed && it.here == only_here) {
            let is_claimed = |process: &&SimProcess| {
                process.slot.to_string() == countdown.subject
                    && look.view.instances.contains_key(&format!("{}@{}", process.slot, process.token))
            };
            if let Some(process) = viewer.processes.iter().find(is_claimed) {
                self.check_forecast(look, countdown, process)?;
            }
        }
        Ok(())
    }

    fn check_forecast(
        &mut self,
        look: &Look<'_>,
        countdown: &Countdown,
        process: &SimProcess,
    ) -> CheckResult {
        let viewer = look.viewer;
        let words = format!("\"{} {}: {}\"", countdown.subject, countdown.action, countdown.why);
        let grace = match process.isolation {
            Isolation::Stop { grace } => grace,
            Isolation::Keep | Isolation::Kill => Millis(0),
        };
        if countdown.in_ms.is_none() && !countdown.done {
            let isolation = viewer.guard_state.patience_of(process).apply_to(process.isolation);
            let has_deadline = isolation != Isolation::Keep && !viewer.guard_state.deadlines_lifted;
            // A guard that has only just been thawed has not acted on an overdue deadline yet.
            return if has_deadline && were_deadlines_held(viewer, look.ctx.now_us) {
                Err(format!("it says {words}, but the guard will stop it"))
            } else {
                Ok(())
            };
        }
        let left = countdown.in_ms.map_or(Millis(0), |left| Millis(left) + grace);
        self.foretold.push(ForetoldStop {
            host: viewer.index,
            serial: process.serial,
            due: viewer.clock_at(look.ctx.now_us) + left + KILL_MARGIN,
            lease_end: viewer.guard_state.valid_until,
            patience: viewer.guard_state.patience_of(process),
            words,
        });
        Ok(())
    }
}
