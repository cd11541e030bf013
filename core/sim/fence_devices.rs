//! What a simulated fence device does with an attempt: it cuts the power, fails, lies or acts late.

use quorate_model::observation::FenceOutcome;

use crate::CoverageEvent;
use crate::faults::FenceDeviceFault;
use crate::ground_truth::TrueEvent;
use crate::host::messages::{SimEvent, SimFenceAttempt};
use crate::host::story;
use crate::planted_bugs::BugKind;
use crate::world::SimWorld;

impl SimWorld {
    /// Starts a fencing attempt. The fence program dies or is paused together with the host that runs it.
    pub(super) fn start_fence(&mut self, attempt: SimFenceAttempt) {
        let ctx = &mut self.ctx;
        let by = &self.hosts[attempt.by];
        if !by.powered_on {
            return;
        }
        if by.paused.is_some() {
            ctx.schedule_after(25_000, SimEvent::StartFence(attempt));
            return;
        }
        let device = ctx.fence_device(attempt.target);
        if !attempt.quorate {
            return self
                .report_fence_outcome(attempt, FenceOutcome::Withheld { why: "no quorum round".to_owned() });
        }
        if let Some(why) = by.node.as_ref().and_then(|node| node.check_fence(by, ctx, &attempt)) {
            return self.report_fence_outcome(attempt, FenceOutcome::Withheld { why });
        }
        if ctx.has_bug(BugKind::FenceByWord) {
            return self.report_fence_outcome(attempt, FenceOutcome::ProvenOff { output: "off".to_owned() });
        }
        if ctx.healed {
            return self.cut_power(attempt);
        }
        match device.fault {
            FenceDeviceFault::None => self.cut_power(attempt),
            FenceDeviceFault::Fails => {
                ctx.count_event(CoverageEvent::FencesFailed);
                self.report_fence_outcome(
                    attempt,
                    FenceOutcome::Failed { output: "the device does not answer".to_owned() },
                );
            }
            FenceDeviceFault::Lies => {
                // The device reports success without acting. Reading the power state back detects the lie.
                ctx.count_event(CoverageEvent::FencesLied);
                let read = ctx.random.draw_between(100, 800) * 1_000;
                ctx.schedule_after(read, SimEvent::ReadPowerState(attempt));
            }
            FenceDeviceFault::TimesOut => {
                // The attempt timed out, but some devices still cut the power later.
                ctx.count_event(CoverageEvent::FencesFailed);
                if ctx.random.has_chance(50) {
                    let late = ctx.random.draw_between(500, 6_000) * 1_000;
                    let unwatched = SimFenceAttempt { session: 0, ..attempt };
                    ctx.schedule_after(late, SimEvent::CutPowerLate(unwatched, ctx.now_us));
                }
                self.report_fence_outcome(
                    attempt,
                    FenceOutcome::Failed { output: "no answer in time".to_owned() },
                );
            }
        }
    }

    pub(super) fn cut_power_late(&mut self, attempt: SimFenceAttempt, asked_us: u64) {
        if self.hosts[attempt.target].powered_on {
            self.excuse_advice_after(asked_us);
        }
        self.cut_power(attempt);
    }

    /// The target loses power, and boots again some time later.
    fn cut_power(&mut self, attempt: SimFenceAttempt) {
        let ctx = &mut self.ctx;
        ctx.count_event(CoverageEvent::Fences);
        self.hosts[attempt.target].power_off(ctx);
        ctx.true_events.push(TrueEvent::PowerCut { host: attempt.target });
        if !ctx.judges_choices {
            let back = ctx.random.draw_between(2_500, 9_000) * 1_000;
            ctx.schedule_after(back, SimEvent::PowerOn { host: attempt.target });
        }
        let read = ctx.random.draw_between(100, 800) * 1_000;
        ctx.schedule_after(read, SimEvent::ReadPowerState(attempt));
    }

    /// Reads the power state back: off only if it truly is.
    pub(super) fn read_power_state(&mut self, attempt: SimFenceAttempt) {
        if self.hosts[attempt.by].paused.is_some() {
            self.ctx.schedule_after(25_000, SimEvent::ReadPowerState(attempt));
            return;
        }
        let off = !self.hosts[attempt.target].powered_on;
        let outcome = if off {
            FenceOutcome::ProvenOff { output: "off".to_owned() }
        } else {
            FenceOutcome::Failed { output: "on".to_owned() }
        };
        self.report_fence_outcome(attempt, outcome);
    }

    fn report_fence_outcome(&mut self, attempt: SimFenceAttempt, outcome: FenceOutcome) {
        let node = self.hosts[attempt.by].node.as_mut();
        if let Some(node) = node.filter(|node| node.session == attempt.session) {
            story::tell_fence_outcome(&mut self.ctx, attempt.by, attempt.target, &outcome);
            node.record_fence_outcome(attempt.operation, attempt.attempt, outcome);
        }
    }
}
