//! Advances runs as time passes and processes exit: enforces the lease's deadlines, repeats kills until no process is
//! left, and records each exit reason. All of this works without a node.
//!
//! The node reports a stop as complete once the run is gone, and the cluster may then start the instance elsewhere. So
//! a run is closed only when its process list is empty. The exit of the main process is not enough, because children
//! may survive it, and neither is an engine's report. A start that is still in progress at its deadline stays open with
//! its group frozen, so that a process that arrives late cannot run.

use quorate_host::layout::{guard_name, run_name_prefix};
use quorate_host::ports::{EngineRunEnd, ExecutorError, RunId};
use quorate_host::system::{ProcessStat, boot_now};
use quorate_model::effect::Isolation;
use quorate_model::ids::SlotId;
use quorate_model::observation::{ExitKind, ExitReason};
use quorate_model::spec::Workload;
use quorate_model::units::{BootMs, Millis};
use rustix::process::{Pid, WaitOptions, WaitStatus, wait, waitpid};

use crate::background_io::DiskJob;
use crate::hooks::RunOutcome;
use crate::output_pipe::{OutputProgress, output_progress};
use crate::records::EndedRunRecord;
use crate::reset;
use crate::run::{InstanceRun, RawExit, StartStage, has_argument_prefix};
use crate::supervisor::{NO_REPLY, SlotAction, Supervisor};

/// The interval between checks on a run that is being killed.
const KILL_INTERVAL: Millis = Millis(10);

/// The interval between rounds of log rotation and reaping while instances run.
const UPKEEP_INTERVAL: Millis = Millis(500);

/// How long an engine may take to report how a run ended. The exit reason then counts as unknown, unless it decides
/// whether the work runs again.
const EXIT_REPORT_TIMEOUT: Millis = Millis(5_000);

/// The interval between checks for that report.
const EXIT_REPORT_INTERVAL: Millis = Millis(100);

/// How long the last output of a run may take to reach its log.
const OUTPUT_TIMEOUT: Millis = Millis(500);

/// Replaces `OUTPUT_TIMEOUT` while the log writer has not opened the pipe. Starting the writer is slow on a busy host.
const FIRST_OUTPUT_TIMEOUT: Millis = Millis(3_000);

/// A run that has waited this long for its output is reported as stopping. As a running one, it would reach its minimum
/// uptime and become healthy after its exit.
const LATE_OUTPUT: Millis = Millis(200);

impl Supervisor {
    /// Does everything that is due.
    pub fn tick(&mut self) {
        self.reap_children();
        let now = boot_now();
        self.enforce_lease(now);
        self.reset_host_if_overdue(now);
        self.advance_freezes(now);
        self.answer_patience(now);
        let slots = &self.slots;
        self.twin.expire_disarms(
            |id| slots.get(id).is_some_and(|slot| slot.run.is_some() || slot.pending_action.is_some()),
            now,
        );
        let unsteady =
            self.slots.iter().filter(|(_, slot)| slot.run.as_ref().is_some_and(|run| !run.is_uneventful()));
        let ids: Vec<SlotId> = unsteady.map(|(id, _)| id.clone()).collect();
        for id in ids {
            self.try_launch(&id, now);
            self.advance_member(&id, now);
            self.advance_run(&id, now);
        }
        self.orphan_groups.retain(|group| {
            let left = !group.list_processes().is_empty();
            if left {
                group.kill();
            } else {
                group.remove_folders();
            }
            left
        });
        if now >= self.next_upkeep {
            self.next_upkeep = now + UPKEEP_INTERVAL;
            self.renew_addresses();
            let running = self.slots.iter().filter(|(_, slot)| slot.run.is_some());
            let mut used = std::mem::take(&mut self.started_slots);
            used.extend(running.map(|(id, _)| id.clone()));
            let outputs = used.iter().map(|id| self.layout.logs_dir(id)).collect();
            self.background_io.rotate_logs(outputs, self.log_retention);
        }
    }

    /// When the next tick is due at the latest.
    pub fn next_tick(&self) -> Option<BootMs> {
        let now = boot_now();
        let mut due = self.next_freeze_check(now);
        let mut wake_by = |at: BootMs| due = Some(due.map_or(at, |due| due.min(at)));
        if let Some(at) = self.twin.next_check(now) {
            wake_by(at);
        }
        for run in self.list_runs() {
            wake_by(self.next_upkeep);
            run.next_hook_call().into_iter().for_each(&mut wake_by);
            if run.exit.is_some() || run.engine_end.is_some() {
                let report_pending = run.engine_end.is_none() && run.awaiting_exit_since.is_some();
                let awaits_engine =
                    run.has_engine() && (report_pending || (run.has_started() && run.exit.is_none()));
                wake_by(now + if awaits_engine { EXIT_REPORT_INTERVAL } else { KILL_INTERVAL });
            }
            if let Some(ending) = &run.record.ending {
                wake_by(ending.kill_at.max(now + KILL_INTERVAL));
            }
            if !run.lease_end_handled
                && run.record.start.isolation != Isolation::Keep
                && let Some(expiry) = self.lease_of(&run.record.start).expiry()
            {
                wake_by(expiry);
            }
        }
        if !self.orphan_groups.is_empty() {
            wake_by(now + KILL_INTERVAL);
        }
        due
    }

    /// Reaps all exited children, including adopted orphans. While a launch is in progress, reaps only known main
    /// processes: a child whose `exec` failed must be left for the launching thread to wait for. So must a member's hook.
    fn reap_children(&mut self) {
        if self.launch_count == 0 && !self.list_runs().any(InstanceRun::is_calling_hook) {
            while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
                let pid = pid.as_raw_nonzero().get().unsigned_abs();
                let runs = self.slots.values_mut().filter_map(|slot| slot.run.as_mut());
                if let Some(run) = runs.filter(|run| run.is_child).find(|run| run.record.pid == Some(pid)) {
                    run.exit = to_raw_exit(status);
                }
            }
            return;
        }
        for run in self.slots.values_mut().filter_map(|slot| slot.run.as_mut()) {
            let pid = run.record.pid.and_then(|pid| Pid::from_raw(pid.cast_signed()));
            if run.is_child
                && run.exit.is_none()
                && pid.is_some()
                && let Ok(Some((_, status))) = waitpid(pid, WaitOptions::NOHANG)
            {
                run.exit = to_raw_exit(status);
            }
        }
    }

    /// Once the lease has expired, begins to stop every run that may not outlive it. The grace period counts from the
    /// expiry, not from now, so a guard that acts late does not extend the deadline.
    fn enforce_lease(&mut self, now: BootMs) {
        let lease = self.lease.unwrap_or_default();
        if now < lease.valid_until {
            return;
        }
        for slot in self.slots.values_mut() {
            let Some(run) = slot.run.as_mut() else { continue };
            let expiry = lease.extended_for(&run.record.start.id, &self.patience).expiry();
            let Some(expiry) = expiry.filter(|expiry| now >= *expiry) else { continue };
            let grace = match run.record.start.isolation {
                Isolation::Keep => continue,
                Isolation::Kill => Millis(0),
                Isolation::Stop { grace } => grace,
            };
            if std::mem::replace(&mut run.lease_end_handled, true) {
                continue;
            }
            let kill_at = expiry + grace;
            run.next_start = None;
            match &mut run.record.ending {
                Some(ending) => ending.kill_at = ending.kill_at.min(kill_at),
                None => {
                    let left = now.duration_until(kill_at);
                    run.ask_to_end(ExitKind::LeaseExpired, run.record.start.spec.stop.signal, left, now);
                    self.log.write_line(&format!("{}: the lease ran out", run.record.start.id));
                }
            }
            let _ = self.runs.save(&run.record);
            self.changed = true;
        }
    }

    /// The last resort, if enabled: resets the host when a run still has processes half the kill margin after its
    /// deadline.
    fn reset_host_if_overdue(&mut self, now: BootMs) {
        let Some(lease) = self.lease.filter(|_| self.reset_host) else { return };
        let overdue = |run: &&InstanceRun| {
            let due = self.lease_of(&run.record.start).kill_deadline(run.record.start.isolation);
            due.and_then(|due| lease.host_reset_at(due)).is_some_and(|reset_at| now >= reset_at)
                && !run.list_processes().is_empty()
        };
        let slot = self.list_runs().find(overdue).map(|run| run.record.start.id.slot.clone());
        if let Some(slot) = slot {
            self.reset_host = false;
            reset::reset_host(&self.log, &slot);
        }
    }

    /// Advances one run: kills it if that is due, and closes it once no process is left.
    fn advance_run(&mut self, id: &SlotId, now: BootMs) {
        let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) else { return };
        if !run.is_child
            && run.has_started()
            && !run.is_main_alive()
            && (run.exit.is_none() || run.engine_end.is_some())
        {
            run.set_exit_from_engine();
        }
        if run.has_engine() && !run.has_started() && run.engine_end.is_some() {
            return self.cancel_engine_start(id);
        }
        let due = run.record.ending.as_ref().is_some_and(|ending| ending.kill_at <= now)
            || (run.has_started() && run.hook_step().is_some_and(|step| step.kill_at <= now));
        if run.exit.is_none() && !due {
            return;
        }
        // The start is still in progress. The kill leaves the group frozen, so that a late process cannot run.
        if !run.has_started() {
            return run.kill();
        }
        let empty = run.list_processes().is_empty();
        if !due && self.is_awaiting_exit_report(id, now) {
            // Engines keep helper processes in the group, which must survive until they have reported the exit.
            return;
        }
        // Kill any processes that outlived the main process.
        let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) else { return };
        let ended = run.step_outcome();
        if !empty {
            if run.awaits_leftovers(now) {
                return;
            }
            run.went_on |= !run.has_engine() && run.record.ending.is_none();
            run.kill();
        } else if run.exit.is_some()
            && !run.is_calling_hook()
            && !self.is_awaiting_exit_report(id, now)
            && !self.is_awaiting_output(id, now)
            && self.release_addresses(id)
        {
            // The next step of the run enters the same group.
            self.end_freeze(id);
            self.finish_step(id, ended, now);
        }
    }

    /// Handles an engine's report that it did not start the run. Any process that entered the group anyway is killed.
    fn cancel_engine_start(&mut self, id: &SlotId) {
        let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) else { return };
        if !run.list_processes().is_empty() {
            return run.kill();
        }
        let start = run.record.start.clone();
        let engine_end = run.engine_end.take();
        let ending = run.record.ending.is_some();
        let why = match engine_end {
            Some(EngineRunEnd::NotStarted(why)) => why,
            _ => "it ended before its start was known".to_owned(),
        };
        // Do not record a start failure for a run that was being stopped anyway.
        let error =
            if ending { ExecutorError::Failed(why) } else { self.record_start_failure(id, &start, &why) };
        self.drop_unstarted_run(id, NO_REPLY, error);
    }

    /// True if the guard is still waiting for the engine's exit report. The wait times out only while a node is
    /// connected: without a node, nobody can ask the engine or act on the exit.
    fn is_awaiting_exit_report(&mut self, id: &SlotId, now: BootMs) -> bool {
        let node_connected = self.node_connected;
        let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) else { return false };
        if !run.has_engine() || run.engine_end.is_some() {
            return false;
        }
        // A run outside the guard's groups may outlive its known main process. Only its engine knows whether it ended.
        if !node_connected || run.record.placement.no_cgroup_reason.is_some() {
            run.awaiting_exit_since = None;
            return true;
        }
        if now.duration_since(*run.awaiting_exit_since.get_or_insert(now)) < EXIT_REPORT_TIMEOUT {
            return true;
        }
        // A stop or the end of the lease waits no longer for the engine.
        let keeps_waiting = run.needs_exit_status() && run.record.ending.is_none();
        if keeps_waiting && !run.is_exit_report_late {
            run.is_exit_report_late = true;
            self.changed = true;
        }
        keeps_waiting
    }

    /// True if the last output of a finished run has not reached the log yet. The exit is reported only afterwards,
    /// because clients read the log as soon as they see the exit.
    fn is_awaiting_output(&mut self, id: &SlotId, now: BootMs) -> bool {
        let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) else { return false };
        let start = &run.record.start;
        if run.has_engine() {
            return false;
        }
        // A process that escaped the group may hold the pipe open forever, so the wait is bounded.
        let timeout = match output_progress(&self.layout, &start.id, start.restart) {
            OutputProgress::Waiting => FIRST_OUTPUT_TIMEOUT,
            OutputProgress::Read => OUTPUT_TIMEOUT,
            OutputProgress::Done => return false,
        };
        let waited = now.duration_since(*run.awaiting_output_since.get_or_insert(now));
        if waited >= LATE_OUTPUT && !run.is_output_late {
            run.is_output_late = true;
            self.changed = true;
        }
        waited < timeout
    }

    /// Records that the engine has started an admitted run. A virtual machine starts paused and may be outside its
    /// assigned group, so it is moved into that group in every tree. The caller resumes it only afterwards.
    pub(super) fn note_engine_started(&mut self, run_id: &RunId, pid: u32) -> Result<(), ExecutorError> {
        // Match the guard's prefix, not the run's full name: a machine that migrated here has a different name.
        let name_prefix = run_name_prefix(&guard_name(self.layout.root()));
        let Some(run) = self.find_engine_run(run_id) else {
            return Err(ExecutorError::Failed(format!("{run_id} is not expected; end it")));
        };
        if run.has_started() {
            // An existing host unit may switch to another main process.
            if run.record.placement.no_cgroup_reason.is_some()
                && run.record.pid != Some(pid)
                && run.engine_end.is_none()
            {
                run.set_main_process(pid);
                run.exit = None;
                let record = run.record.clone();
                let _ = self.runs.save(&record);
                self.twin.note_change(&run_id.instance.slot);
            }
            return Ok(());
        }
        let is_machine = matches!(run.record.start.spec.workload, Workload::Machine(_));
        if is_machine && run.record.ending.is_some() {
            return Err(ExecutorError::Failed(format!("{run_id} is to end before it ran")));
        }
        if is_machine
            && let Some(group) = &run.group
            && has_argument_prefix(pid, &name_prefix)
            && let Err(error) = group.add_process(pid)
        {
            let text = format!("{run_id}: its process {pid} cannot be taken into its control group: {error}");
            return Err(ExecutorError::Failed(text));
        }
        let in_group = run.group.as_ref().is_some_and(|group| group.list_processes().contains(&pid));
        // An exiting process is no longer in any group, and its engine will report the exit. Check this after the
        // group, because the process may exit between the two reads.
        let gone = ProcessStat::read(pid).is_none_or(|stat| stat.is_exiting());
        if !in_group && !gone && run.record.placement.no_cgroup_reason.is_none() {
            let text = format!("{run_id}: its process {pid} is not in the control group it was given");
            return Err(ExecutorError::Failed(text));
        }
        run.set_main_process(pid);
        // The engine may have reset the limits of the parent group.
        if let Some(group) = &run.group {
            let _ = group.track_memory_hits(run.record.start.spec.workload.limits().memory);
            if run.record.start.spec.is_of_clone() {
                group.set_lowest_weight();
            }
        }
        // The run was ordered to stop while its engine was starting it, so it gets no grace period.
        if let Some(ending) = &mut run.record.ending {
            ending.kill_at = ending.kill_at.min(boot_now());
        }
        if run.record.start_time == 0 {
            // The process has already exited. Its engine will report how.
            run.exit = Some(RawExit::Unknown);
        }
        let record = run.record.clone();
        let _ = self.runs.save(&record);
        let slot = run_id.instance.slot.clone();
        if let Some(slot) = self.slots.get_mut(&slot) {
            slot.history.note_started();
        }
        self.twin.note_change(&slot);
        self.twin.request_reload(boot_now());
        self.log.write_line(&format!("{}: started by its engine, pid {pid}", run_id.instance));
        self.changed = true;
        Ok(())
    }

    /// Records an engine's report that a run ended or never started. The run is closed only once none of its processes
    /// is left.
    pub(super) fn note_engine_ended(&mut self, run_id: &RunId, end: EngineRunEnd) {
        let Some(run) = self.find_engine_run(run_id) else { return };
        // While the main process lives, a report of its end is not final.
        if run.engine_end.is_none() || run.is_main_alive() {
            if !run.has_started() && matches!(end, EngineRunEnd::Exited(_)) {
                // The run exited before its start was reported.
                run.stage = StartStage::Started;
            }
            run.engine_end = Some(end);
        }
    }

    /// Finds the run if it is still the slot's current one and was handed to an engine.
    fn find_engine_run(&mut self, run_id: &RunId) -> Option<&mut InstanceRun> {
        let run = self.slots.get_mut(&run_id.instance.slot)?.run.as_mut()?;
        let awaits_twin = matches!(run.stage, StartStage::AwaitingTwin { .. });
        (run.has_engine() && !awaits_twin && RunId::of_start(&run.record.start) == *run_id).then_some(run)
    }

    pub(super) fn close_run(&mut self, id: &SlotId, outcome: RunOutcome, now: BootMs) {
        let Some(slot) = self.slots.get_mut(id) else { return };
        let Some(run) = slot.run.take() else { return };
        // Remove the record before the group. Otherwise the twin could find a record without a group and report the run
        // as unkillable.
        self.runs.remove(id);
        if let Some(group) = &run.group {
            group.remove_folders();
        }
        self.twin.note_change(id);
        self.twin.rearm_after(id);
        let how = outcome.as_ref().map_or_else(|_| "not started".to_owned(), describe_exit);
        self.log.write_line(&format!("{}: ended, {how}", run.record.start.id));
        if outcome.is_err() {
            slot.history.note_failed_start(run.record.start.restart);
        }
        // After a clean stop the slot is reported as empty. Any other exit, including a stop that needed a kill, stays
        // visible until the next start or stop.
        let report_exit =
            !slot.history.stopped || outcome.as_ref().is_ok_and(|reason| reason.kind == ExitKind::Killed);
        slot.history.ended = report_exit.then(|| EndedRunRecord {
            id: run.record.start.id.clone(),
            boot: self.boot.clone(),
            restart: run.record.start.restart,
            started_at: run.record.started_at,
            ended_at: now,
            outcome: outcome.clone(),
            previous_exit: slot.history.last_exit.clone(),
        });
        if let Ok(reason) = outcome {
            slot.history.last_exit = Some(reason);
            slot.history.last_ran = now.duration_since(run.record.started_on_boot_clock);
        }
        self.background_io.queue_job(DiskJob::Save(id.clone(), Box::new(slot.history.clone())));
        self.changed = true;
        if let Some(start) = run.next_start
            && slot.pending_action.is_none()
        {
            // A failure is noted in the slot, where the node finds it.
            self.prepare_action(id, NO_REPLY, SlotAction::Start(start), false);
        }
    }
}

fn to_raw_exit(status: WaitStatus) -> Option<RawExit> {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => Some(RawExit::Code(code)),
        (None, Some(signal)) => Some(RawExit::Signal(signal)),
        (None, None) => None,
    }
}

fn describe_exit(reason: &ExitReason) -> String {
    match (reason.code, reason.signal) {
        (Some(code), _) => format!("{:?}, code {code}", reason.kind),
        (None, Some(signal)) => format!("{:?}, signal {signal}", reason.kind),
        (None, None) => format!("{:?}", reason.kind),
    }
}
