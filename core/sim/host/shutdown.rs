//! The orderly shutdown of a simulated host, as systemd does it: the node is stopped first, then every remaining process
//! is signalled, and after a while the power goes off whatever still runs.

use quorate_model::level::FeatureLevel;
use quorate_model::observation::ExitKind;
use quorate_model::units::{BootMs, Millis};
use quorate_reconcile::{HostShutdown, ShutdownEnd, ShutdownInput, ShutdownStep};

use crate::CoverageEvent;
use crate::host::context::SimContext;
use crate::host::messages::{GuardCall, SimEvent};
use crate::host::node_memory::SimNode;
use crate::host::process::SimShutdown;
use crate::host::{SimHost, guard};
use crate::planted_bugs::BugKind;

/// Short, so that worlds also see shutdowns that run out of time.
const HANDOVER_TIMEOUT: Millis = Millis(3_000);
/// How long the init system waits after its last signal. Longer than a lease with a grace period, as the real 90 s are.
const KILL_AFTER_US: u64 = 7_000_000;

impl SimHost {
    pub(crate) fn begin_shutdown(&mut self, ctx: &mut SimContext, off_ms: u64) {
        if !self.is_running() || self.shutdown.is_some() {
            return;
        }
        ctx.count_event(CoverageEvent::Shutdowns);
        self.shutdown = Some(SimShutdown { off_ms, signalled_us: None });
        let now = self.clock_at(ctx.now_us);
        match self.node.as_mut().filter(|node| node.level >= FeatureLevel::V0_9) {
            Some(node) => node.shutdown = Some(HostShutdown::begin(now, HANDOVER_TIMEOUT)),
            None => self.kill_node(ctx),
        }
    }

    /// Sends SIGTERM to every process. The node exits, and so does each instance that obeys the signal.
    pub(crate) fn signal_all(&mut self, ctx: &mut SimContext) {
        ctx.count_event(CoverageEvent::SignalsToAll);
        self.kill_node(ctx);
        self.were_holders_signalled = true;
        for process in self.processes.iter().filter(|process| !process.ignores_stop) {
            let end =
                SimEvent::EndProcess { host: self.index, serial: process.serial, kind: ExitKind::Signaled };
            ctx.schedule_after(ctx.service_behaviour(&process.slot.service).stop_ms * 1_000, end);
        }
    }

    /// Takes the shutdown one step further; called at each tick.
    pub(crate) fn advance_shutdown(&mut self, ctx: &mut SimContext) {
        let Some(shutdown) = self.shutdown else { return };
        if let Some(mut node) = self.node.take() {
            let end = if self.node_frozen { None } else { node.step_shutdown(self, ctx) };
            self.node = Some(node);
            let Some(end) = end else { return };
            self.has_handed_over = end == ShutdownEnd::HandedOver;
            ctx.count_event(if self.has_handed_over {
                CoverageEvent::Handovers
            } else {
                CoverageEvent::StopsAlone
            });
            return self.kill_node(ctx);
        }
        let Some(signalled_us) = shutdown.signalled_us else {
            self.shutdown = Some(SimShutdown { signalled_us: Some(ctx.now_us), ..shutdown });
            return self.signal_all(ctx);
        };
        if self.can_guard_act() && !self.have_holders_exited(ctx) {
            guard::stop_all_for_shutdown(self, ctx);
        }
        if self.processes.is_empty() || ctx.now_us >= signalled_us + KILL_AFTER_US {
            self.power_off(ctx);
            ctx.schedule_after(shutdown.off_ms * 1_000, SimEvent::PowerOn { host: self.index });
        }
    }

    /// True if a planted bug let a signal end guard and twin. The checkers do not excuse that, as they would a kill.
    pub(crate) fn have_holders_exited(&self, ctx: &SimContext) -> bool {
        self.were_holders_signalled && ctx.has_bug(BugKind::HoldersObeySignals)
    }
}

impl SimNode {
    /// Returns how the node leaves, once it does.
    fn step_shutdown(&mut self, host: &SimHost, ctx: &mut SimContext) -> Option<ShutdownEnd> {
        let now = host.clock_at(ctx.now_us);
        self.inventory.as_ref()?;
        if ctx.has_bug(BugKind::ExitBeforeHandover) {
            return Some(ShutdownEnd::HandedOver);
        }
        let own = self.build_own_report(host, ctx);
        let raft = self.observe_cluster(host, now).raft;
        let quorum_silence = if raft.leading {
            raft.quorum_ack_age
        } else {
            Some(now.duration_since(self.replica.heard_leader_at))
        };
        let lease = self.lease_holder.lease();
        let input = ShutdownInput { state: &self.state, own: &own, lease, raft: &raft, quorum_silence, now };
        match self.shutdown.as_mut()?.next_step(&input) {
            ShutdownStep::Wait => {}
            ShutdownStep::StopHere(stops) => {
                stops.into_iter().for_each(|stop| ctx.call_guard(host, GuardCall::Halt(stop)));
            }
            ShutdownStep::Exit(end) => return Some(end),
        }
        None
    }

    pub(super) fn shutdown_phase(&self, now: BootMs) -> Option<quorate_state::ShutdownPhase> {
        self.shutdown.as_ref().map(|shutdown| shutdown.phase(now))
    }
}
