//! Carries out the duties of a member of a service with a primary, by calling its hooks beside the running program.
//!
//! A hook is in the run's control group, and the run stays open until the call has returned. So a late `promote` dies with
//! its instance, and evidence against the claim covers it. Calls never overlap, and only `status` is interrupted for a new
//! order: a `follow` that was cut short could still take effect after the member has reported its position.
//!
//! No hook demotes a primary. One that fails or hands over is stopped, and returns as a replica.
//!
//! The hooks of a built-in database are Quorate's own program. They start again for each call, so an upgrade reaches
//! running databases. Such a service has no health check: only a `status` that says "cannot commit" ends its primary. Once
//! its member has settled, one call of `status` gives many answers, which saves a process and a login for each.
//!
//! Answers travel as a note in the instance's report. Nothing here is stored. A new guard reports no order, and the node
//! then repeats it.

use std::io::PipeWriter;

use quorate_host::ports::ExecutorError;
use quorate_host::system::boot_now;
use quorate_model::database::STATUS_PAUSE;
use quorate_model::ids::SlotId;
use quorate_model::observation::ExitKind;
use quorate_model::primary::{
    DutyProgress, HookAnswer, MemberCondition, MemberData, MemberDuty, MemberOrder, MemberProblem,
    MemberProblemKind, MemberReport, RESTART_CODE,
};
use quorate_model::units::{BootMs, Millis};

use crate::member_call::{CallFailure, HookAction, HookCall};
use crate::run::InstanceRun;
use crate::supervisor::Supervisor;

/// The pause between two calls begins short, because an election may be waiting, and grows by half each time.
const FIRST_PAUSE: Millis = Millis(50);
const LONGEST_PAUSE: Millis = Millis(1_000);
/// After this long, the last answer of `status` is no longer taken for the member's condition.
const STATUS_PATIENCE: Millis = Millis(8_000);

/// A run's newest order, and how far it is.
#[derive(Debug)]
pub struct MemberWork {
    order: MemberOrder,
    pub report: MemberReport,
    /// When the order arrived, or a hook last succeeded.
    failing_since: BootMs,
    next_call: BootMs,
    pause: Millis,
    call: Option<RunningCall>,
    /// True until the first call, if an earlier guard may have left a hook running.
    may_have_strays: bool,
    /// True if the run has to end, because it was ordered to or because a `follow` was cut short.
    must_restart: bool,
    /// True for a built-in database.
    is_built_in: bool,
}

#[derive(Debug)]
struct RunningCall {
    ticket: u64,
    action: HookAction,
    /// When a `status` that is still running becomes a problem. A hook that waits for a hung disk cannot be killed, so
    /// its timeout would never be reported.
    late_at: Option<BootMs>,
    /// True if a new order has arrived since the call began, or if the guard has interrupted a `status`.
    is_outdated: bool,
    /// Closing this pipe kills the hook.
    keep_alive: Option<PipeWriter>,
}

impl MemberWork {
    /// The hook that the duty needs next, whether or not it is due yet.
    fn next_action(&self) -> Option<HookAction> {
        use DutyProgress::{Done, Failed, Pending};
        // Calls never overlap, or an earlier one could undo what a later one has reported.
        if self.call.is_some() {
            return None;
        }
        // The member has said that no hook can succeed in this run.
        if self.report.progress == DutyProgress::NeedsRestart {
            return None;
        }
        let has_position = self.report.data.and_then(MemberData::position).is_some();
        match (self.order.duty, self.report.progress) {
            // The member has stopped receiving, so a position is final. Any other answer is asked for again.
            (MemberDuty::Position, _) if !has_position => Some(HookAction::Position),
            // These two are not repeated once they have failed for good, because the planner then stops the member.
            (MemberDuty::Init, Pending) => Some(HookAction::Init),
            (MemberDuty::Promote, Pending) => Some(HookAction::Promote),
            // A replica keeps trying, because the fault may be the primary's.
            (MemberDuty::Follow, Pending | Failed) => Some(HookAction::Follow),
            (MemberDuty::Follow, Done) | (MemberDuty::Lead, _) => Some(HookAction::Status),
            _ => None,
        }
    }

    fn record_outcome(&mut self, outcome: Result<HookAnswer, CallFailure>, now: BootMs) {
        let Some(call) = self.call.take() else { return };
        // Only the end of the run ensures that a `follow` without an exit code has no late effect. That is so for the
        // call of an earlier order, or of an earlier guard, too.
        if let Err(failure) = &outcome
            && failure.may_follow_late
        {
            self.must_restart = true;
        }
        // The outcome of an earlier order must not pass for the answer to this one.
        if call.is_outdated {
            return;
        }
        // After a finished `follow`, an error stays until `status`, which is called at once, has succeeded too.
        if call.action == HookAction::Follow
            && let Ok(answer) = &outcome
            && answer.condition.stage.is_none()
        {
            self.report.progress = DutyProgress::Done;
            return;
        }
        self.next_call = now + self.pause;
        self.pause = Millis(self.pause.0 * 3 / 2).min(LONGEST_PAUSE);
        match outcome {
            Ok(answer) => self.record_answer(answer, now),
            Err(failure) => self.record_failure(call.action, &failure, now),
        }
    }

    fn record_repeated_answer(&mut self, answer: HookAnswer, now: BootMs) {
        let Some(call) = self.call.as_mut().filter(|call| !call.is_outdated) else { return };
        call.late_at = Some(now + STATUS_PAUSE + STATUS_PATIENCE);
        self.record_answer(answer, now);
    }

    fn record_answer(&mut self, answer: HookAnswer, now: BootMs) {
        // A hook that reports a stage is making progress, so long work such as a clone never times out.
        self.failing_since = now;
        self.report.error = None;
        if answer.condition.stage.is_some() {
            // The data are still changing, so no election may count on them.
            self.report.progress = DutyProgress::Pending;
            self.report.data = None;
        } else {
            self.report.progress = DutyProgress::Done;
            self.report.data = answer.data;
        }
        self.report.condition = answer.condition;
    }

    fn record_failure(&mut self, action: HookAction, failure: &CallFailure, now: BootMs) {
        // What the member said earlier may no longer be true.
        self.report.data = None;
        self.report.condition = MemberCondition::default();

        let asks_for_restart = failure.code == Some(i32::from(RESTART_CODE));
        if asks_for_restart && self.may_ask_for_restart() {
            self.report.progress = DutyProgress::NeedsRestart;
            self.report.error = None;
            return;
        }
        let has_run = failure.code.is_some() || failure.was_killed;
        let is_timed = match self.order.duty {
            MemberDuty::Init | MemberDuty::Promote | MemberDuty::Follow => true,
            // Any other failure may be that of the hook alone, and must not stop a primary that serves.
            MemberDuty::Lead => asks_for_restart || (self.is_built_in && has_run),
            MemberDuty::Position | MemberDuty::Restart => false,
        };
        // The planner stops a primary that reports `Failed`, so the hook must have failed for the whole timeout.
        let is_overdue = is_timed && now.duration_since(self.failing_since) >= self.order.timeout;
        self.report.progress = if is_overdue { DutyProgress::Failed } else { DutyProgress::Pending };
        self.report.error = Some(format!("{} {}", action.name(), failure.text));
    }

    /// True if a hook's request for a restart is passed on under this duty. Otherwise it counts as a failure.
    fn may_ask_for_restart(&self) -> bool {
        match self.order.duty {
            MemberDuty::Follow => true,
            MemberDuty::Position => self.is_built_in,
            // The role belongs to one run, so its holder cannot restart in place and keep it.
            MemberDuty::Init | MemberDuty::Promote | MemberDuty::Lead | MemberDuty::Restart => false,
        }
    }

    /// Kills a hook whose outcome is no longer needed. The call stays open until its thread has returned.
    fn interrupt_needless_call(&mut self, is_program_running: bool) {
        let Some(call) = &mut self.call else { return };
        // A new order interrupts only `status`. Any other hook that was cut short could still take effect later.
        let is_outdated_status = call.is_outdated && call.action == HookAction::Status;
        if !is_program_running || is_outdated_status {
            call.keep_alive = None;
            // Its end is no failure of the member.
            call.is_outdated |= call.action == HookAction::Status;
        }
    }

    /// Reports a `status` that takes too long, once for each call. Returns true if it did.
    fn report_late_status(&mut self, now: BootMs) -> bool {
        let Some(call) = &mut self.call else { return false };
        let Some(late_at) = call.late_at else { return false };
        if now < late_at {
            return false;
        }
        // This is cleared for an outdated call too, or the guard would keep waking up for it.
        call.late_at = None;
        if call.is_outdated {
            return false;
        }
        let text = format!("has not answered its status hook within {STATUS_PATIENCE}");
        let problems = &mut self.report.condition.problems;
        // A slow hook is no sign that the clients are served again.
        problems.retain(|problem| problem.stopped_clients_ms.is_some());
        problems.insert(0, MemberProblem { kind: MemberProblemKind::Other, text, stopped_clients_ms: None });
        true
    }
}

impl InstanceRun {
    fn is_program_running(&self) -> bool {
        self.has_started()
            && self.hook_step().is_none()
            && self.exit.is_none()
            && self.record.ending.is_none()
    }

    /// True while a thread starts, or waits for, one of the member's hooks.
    pub fn is_calling_hook(&self) -> bool {
        self.member.as_ref().is_some_and(|work| work.call.is_some())
    }

    /// When the member's next hook is due, or else when the running one will be late.
    pub fn next_hook_call(&self) -> Option<BootMs> {
        let work = self.member.as_ref()?;
        if !self.is_program_running() {
            return None;
        }
        if work.next_action().is_some() {
            return Some(work.next_call);
        }
        let call = work.call.as_ref()?;
        call.late_at
    }
}

impl Supervisor {
    /// Gives a run its next duty. An order for another run is refused, because that run's answer was the reason for it.
    pub(super) fn order_member(&mut self, order: MemberOrder) -> Result<(), ExecutorError> {
        let refusal = || ExecutorError::Failed(format!("{}: that run has ended", order.id));
        let Some(run) = self.slots.get_mut(&order.id.slot).and_then(|slot| slot.run.as_mut()) else {
            return Err(refusal());
        };
        let is_same_run = run.record.start.id == order.id && run.record.start.restart == order.restart;
        if !is_same_run || !run.is_program_running() {
            return Err(refusal());
        }
        // A repeated or delayed order is ignored. A late `follow` would attach the member to an old primary after it
        // has answered in a later election.
        if let Some(work) = &run.member
            && !work.report.precedes(order.round, order.duty)
        {
            return Ok(());
        }
        self.log.write_line(&format!("{}: duty {:?} in round {}", order.id, order.duty, order.round));
        let mut work = MemberWork {
            report: MemberReport::pending(order.round, order.duty),
            failing_since: boot_now(),
            next_call: BootMs(0),
            pause: FIRST_PAUSE,
            call: None,
            may_have_strays: !run.is_child,
            must_restart: order.duty == MemberDuty::Restart,
            is_built_in: run.record.start.spec.database.is_some(),
            order,
        };
        if let Some(earlier) = run.member.take() {
            work.may_have_strays = earlier.may_have_strays;
            // A new order does not make a `follow` that was cut short harmless.
            work.must_restart |= earlier.must_restart;
            // The first hook of the new order has to wait for the running one.
            work.call = earlier.call.map(|call| RunningCall { is_outdated: true, ..call });
        }
        run.member = Some(Box::new(work));
        Ok(())
    }

    /// Interrupts a call that is no longer needed, and begins the one that is due.
    pub(super) fn advance_member(&mut self, id: &SlotId, now: BootMs) {
        let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) else { return };
        let is_running = run.is_program_running();
        let Some(work) = &mut run.member else { return };
        work.interrupt_needless_call(is_running);
        if work.report_late_status(now) {
            self.changed = true;
        }
        if !is_running {
            return;
        }
        // This comes before any hook. A member that may still attach to an old primary must not report a position.
        if work.must_restart {
            let stop = run.record.start.spec.stop;
            run.ask_to_end(ExitKind::Stopped, stop.signal, stop.grace, now);
            self.log.write_line(&format!(
                "{}: restarting, because it cannot follow the primary",
                run.record.start.id
            ));
            let _ = self.runs.save(&run.record);
            self.changed = true;
            return;
        }
        let Some(action) = work.next_action() else { return };
        if now < work.next_call {
            return;
        }
        // A critical member runs without a lease, but its role does not change then: the order may have been overtaken.
        let has_lease = self.lease.is_some_and(|lease| now < lease.valid_until);
        if action != HookAction::Status && !has_lease {
            work.next_call = now + LONGEST_PAUSE;
            return;
        }
        self.begin_hook_call(id, action);
    }

    fn begin_hook_call(&mut self, id: &SlotId, action: HookAction) {
        let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) else { return };
        let Some(mut work) = run.member.take() else { return };
        debug_assert!(work.call.is_none(), "the calls of one run never overlap");
        // A hook that an earlier guard has left running would overlap with this call, which therefore looks for one first.
        let suspects = if work.may_have_strays { run.list_processes() } else { Vec::new() };
        let call = HookCall {
            action,
            order: work.order.clone(),
            node: run.record.node.clone(),
            start: run.record.start.clone(),
            group: run.group.clone(),
            suspects,
            may_repeat: work.is_built_in && action == HookAction::Status && work.pause == LONGEST_PAUSE,
        };
        self.next_ticket += 1;
        let ticket = self.next_ticket;
        match self.background_io.start_hook_call(ticket, call) {
            Ok(pipe) => {
                let late_at =
                    if action == HookAction::Status { Some(boot_now() + STATUS_PATIENCE) } else { None };
                work.call =
                    Some(RunningCall { ticket, action, late_at, is_outdated: false, keep_alive: Some(pipe) });
                work.may_have_strays = false;
            }
            Err(error) => {
                work.report.error = Some(format!("{} could not start: {error:#}", action.name()));
                work.next_call = boot_now() + LONGEST_PAUSE;
            }
        }
        run.member = Some(work);
    }

    pub(super) fn finish_hook_call(&mut self, ticket: u64, outcome: Result<HookAnswer, CallFailure>) {
        self.update_caller(ticket, |work| work.record_outcome(outcome, boot_now()));
    }

    pub(super) fn take_repeated_answer(&mut self, ticket: u64, answer: HookAnswer) {
        self.update_caller(ticket, |work| work.record_repeated_answer(answer, boot_now()));
    }

    fn update_caller(&mut self, ticket: u64, update: impl FnOnce(&mut MemberWork)) {
        for slot in self.slots.values_mut() {
            let Some(run) = &mut slot.run else { continue };
            let Some(work) = &mut run.member else { continue };
            let Some(call) = &work.call else { continue };
            if call.ticket == ticket {
                let before = work.report.clone();
                update(work);
                self.changed |= work.report != before;
                return;
            }
        }
    }
}
