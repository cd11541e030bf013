//! Advances runs as time passes and processes end: the lease's deadlines, kills until nothing is left, the reason of
//! each exit. Everything here works without a node.

use quorate_core::effect::Isolation;
use quorate_core::ids::SlotId;
use quorate_core::observation::{ExitKind, ExitReason};
use quorate_core::spec::Workload;
use quorate_core::units::{BootMs, Millis};
use rustix::process::{Pid, WaitOptions, WaitStatus, wait, waitpid};

use crate::guard::background_io::DiskJob;
use crate::guard::output_pipe::{OutputProgress, output_progress};
use crate::guard::records::EndedRunRecord;
use crate::guard::reset;
use crate::guard::run::{InstanceRun, RawExit, StartStage, has_argument_prefix};
use crate::guard::supervisor::{NO_REPLY, SlotAction, Supervisor};
use crate::host::{ProcessStat, boot_now};
use crate::layout::{guard_name, run_name_prefix};
use crate::ports::{EngineRunEnd, ExecutorError, RunId};

/// Between two checks on what is being killed.
const KILL_INTERVAL: Millis = Millis(10);

/// Between two rounds of output rotation and reaping while something runs.
const UPKEEP_INTERVAL: Millis = Millis(500);

/// How long an engine may take to say how its run ended, before that counts as unknown.
const EXIT_REPORT_TIMEOUT: Millis = Millis(5_000);

/// Between two checks whether it has.
const EXIT_REPORT_INTERVAL: Millis = Millis(100);

/// How long the last output of a run may take to reach its log.
const OUTPUT_TIMEOUT: Millis = Millis(500);

/// The same where the log writer has still to be started, which takes long on a busy host.
const FIRST_OUTPUT_TIMEOUT: Millis = Millis(3_000);

impl Supervisor {
    /// Does everything that is due.
    pub fn tick(&mut self) {
        self.reap_children();
        let now = boot_now();
        self.enforce_lease(now);
        self.reset_host_if_overdue(now);
        let slots = &self.slots;
        self.twin.expire_disarms(
            |id| slots.get(id).is_some_and(|slot| slot.run.is_some() || slot.pending_action.is_some()),
            now,
        );
        let ids: Vec<SlotId> =
            self.slots.iter().filter(|(_, slot)| slot.run.is_some()).map(|(id, _)| id.clone()).collect();
        for id in ids {
            self.try_launch(&id, now);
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
        let mut due: Option<BootMs> = None;
        let mut sooner = |at: BootMs| due = Some(due.map_or(at, |due| due.min(at)));
        if let Some(at) = self.twin.next_check(now) {
            sooner(at);
        }
        for run in self.list_runs() {
            sooner(self.next_upkeep);
            if run.exit.is_some() || run.engine_end.is_some() {
                let owes = run.engine_end.is_none() && run.awaiting_exit_since.is_some();
                let waits = run.has_engine() && (owes || (run.has_started() && run.exit.is_none()));
                sooner(now + if waits { EXIT_REPORT_INTERVAL } else { KILL_INTERVAL });
            }
            if let Some(ending) = &run.record.ending {
                sooner(ending.kill_at.max(now + KILL_INTERVAL));
            }
            if !run.lease_end_handled
                && run.record.start.isolation != Isolation::Keep
                && let Some(expiry) = self.lease_expiry()
            {
                sooner(expiry);
            }
        }
        if !self.orphan_groups.is_empty() {
            sooner(now + KILL_INTERVAL);
        }
        due
    }

    /// When the lease ends, if anything ends with it. An unknown lease counts as ended.
    fn lease_expiry(&self) -> Option<BootMs> {
        let lease = self.lease.unwrap_or_default();
        (!lease.are_deadlines_lifted()).then_some(lease.valid_until)
    }

    /// Takes the exits of all children, adopted grandchildren too. While a launch is under way only of those
    /// it knows: a child whose program could not be run is the launch's own to wait for.
    fn reap_children(&mut self) {
        if self.launch_count == 0 {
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

    /// Begins to end what may not outlive the lease, once it has run out.
    fn enforce_lease(&mut self, now: BootMs) {
        let Some(expiry) = self.lease_expiry().filter(|expiry| now >= *expiry) else { return };
        for slot in self.slots.values_mut() {
            let Some(run) = slot.run.as_mut() else { continue };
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

    /// The last resort, where it is allowed: a host on which a kill takes half the margin is reset.
    fn reset_host_if_overdue(&mut self, now: BootMs) {
        let Some(lease) = self.lease.filter(|_| self.reset_host) else { return };
        let overdue = |run: &&InstanceRun| {
            lease.kill_deadline(run.record.start.isolation).is_some_and(|due| now >= lease.host_reset_at(due))
                && !run.list_processes().is_empty()
        };
        let slot = self.list_runs().find(overdue).map(|run| run.record.start.id.slot.clone());
        if let Some(slot) = slot {
            self.reset_host = false;
            reset::reset_host(&self.log, &slot);
        }
    }

    /// Advances one run: kills what is due, and closes the run once nothing of it is left.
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
        let due = run.record.ending.as_ref().is_some_and(|ending| ending.kill_at <= now);
        if run.exit.is_none() && !due {
            return;
        }
        // Whoever arrives while its start is still under way arrives frozen.
        if !run.has_started() {
            return run.kill();
        }
        let empty = run.list_processes().is_empty();
        if !due && self.is_awaiting_exit_report(id, now) {
            // Engines keep helpers in the group, which are to say how it ended before they go.
            return;
        }
        // What the main process left behind goes with it.
        let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) else { return };
        if !empty {
            run.went_on |= !run.has_engine() && run.record.ending.is_none();
            run.kill();
        } else if run.exit.is_some()
            && !self.is_awaiting_exit_report(id, now)
            && !self.is_awaiting_output(id, now)
        {
            self.close_run(id, now);
        }
    }

    /// The engine says that it did not start the run: whatever arrived in its group all the same is killed.
    fn cancel_engine_start(&mut self, id: &SlotId) {
        let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) else { return };
        if !run.list_processes().is_empty() {
            return run.kill();
        }
        let (start, engine_end) = (run.record.start.clone(), run.engine_end.take());
        let ending = run.record.ending.is_some();
        let why = match engine_end {
            Some(EngineRunEnd::NotStarted(why)) => why,
            _ => "it ended before its start was known".to_owned(),
        };
        // A run that was being ended needs no error.
        let error =
            if ending { ExecutorError::Failed(why) } else { self.record_start_failure(id, &start, &why) };
        self.drop_unstarted_run(id, NO_REPLY, error);
    }

    /// Does the guard still wait for the engine's exit report? It waits a while if a node is there to ask the engine,
    /// and longer if there is none: without a node nobody would act on the end.
    fn is_awaiting_exit_report(&mut self, id: &SlotId, now: BootMs) -> bool {
        let served = self.node_connected;
        let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) else { return false };
        if !run.has_engine() || run.engine_end.is_some() {
            return false;
        }
        // What is in no group of the guard's may go on without the known process: only its engine can tell.
        if !served || run.record.placement.no_cgroup_reason.is_some() {
            run.awaiting_exit_since = None;
            return true;
        }
        now.duration_since(*run.awaiting_exit_since.get_or_insert(now)) < EXIT_REPORT_TIMEOUT
    }

    /// Is the last output of a run that is over still on its way to the log? Whoever hears of the end reads that next.
    fn is_awaiting_output(&mut self, id: &SlotId, now: BootMs) -> bool {
        let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) else { return false };
        let start = &run.record.start;
        if run.has_engine() {
            return false;
        }
        // Something that left its group may hold the pipe for good.
        let most = match output_progress(&self.layout, &start.id, start.restart) {
            OutputProgress::Waiting => FIRST_OUTPUT_TIMEOUT,
            OutputProgress::Read => OUTPUT_TIMEOUT,
            OutputProgress::Done => return false,
        };
        now.duration_since(*run.awaiting_output_since.get_or_insert(now)) < most
    }

    /// The engine has started a run that the guard admitted. A virtual machine comes paused, and not always in the
    /// group it was meant for: it is moved there, in every tree, before anything in it runs. The caller releases it
    /// after that.
    pub(super) fn note_engine_started(&mut self, which: &RunId, pid: u32) -> Result<(), ExecutorError> {
        // Not by its run: a machine that came from another host has another name.
        let ours = run_name_prefix(&guard_name(self.layout.root()));
        let Some(run) = self.find_engine_run(which) else {
            return Err(ExecutorError::Failed(format!("{which} is not expected; end it")));
        };
        if run.has_started() {
            // A unit of the host's own may go on with another main process.
            if run.record.placement.no_cgroup_reason.is_some()
                && run.record.pid != Some(pid)
                && run.engine_end.is_none()
            {
                run.set_main_process(pid);
                run.exit = None;
                let record = run.record.clone();
                let _ = self.runs.save(&record);
                self.twin.note_change(&which.instance.slot);
            }
            return Ok(());
        }
        let machine = matches!(run.record.start.spec.workload, Workload::Machine(_));
        if machine && run.record.ending.is_some() {
            return Err(ExecutorError::Failed(format!("{which} is to end before it ran")));
        }
        if machine
            && let Some(group) = &run.group
            && has_argument_prefix(pid, &ours)
            && let Err(error) = group.add_process(pid)
        {
            let text = format!("{which}: its process {pid} cannot be taken into its control group: {error}");
            return Err(ExecutorError::Failed(text));
        }
        let held = run.group.as_ref().is_some_and(|group| group.list_processes().contains(&pid));
        // One that exits is in no group any more, and its engine tells how it ended. Read after the group, since it may
        // exit between the two looks.
        let gone = ProcessStat::read(pid).is_none_or(|stat| stat.is_exiting());
        if !held && !gone && run.record.placement.no_cgroup_reason.is_none() {
            let text = format!("{which}: its process {pid} is not in the control group it was given");
            return Err(ExecutorError::Failed(text));
        }
        run.set_main_process(pid);
        // Whoever made the run may have set the limits of the group above it anew.
        if let Some(group) = &run.group {
            let _ = group.track_memory_hits(run.record.start.spec.workload.limits().memory);
        }
        // The run was told to end while its engine was starting it: it has no more time.
        if let Some(ending) = &mut run.record.ending {
            ending.kill_at = ending.kill_at.min(boot_now());
        }
        if run.record.start_time == 0 {
            // Gone already: its engine tells how.
            run.exit = Some(RawExit::Unknown);
        }
        let record = run.record.clone();
        let _ = self.runs.save(&record);
        let slot = which.instance.slot.clone();
        if let Some(slot) = self.slots.get_mut(&slot) {
            slot.history.ended = None;
        }
        self.twin.note_change(&slot);
        self.twin.request_reload(boot_now());
        self.log.write_line(&format!("{}: started by its engine, pid {pid}", which.instance));
        self.changed = true;
        Ok(())
    }

    /// The engine reports the end of a run, or that it never began. The guard believes it only once nothing of the run
    /// is left.
    pub(super) fn note_engine_ended(&mut self, which: &RunId, end: EngineRunEnd) {
        let Some(run) = self.find_engine_run(which) else { return };
        // While the main process lives, a report of its end is not final.
        if run.engine_end.is_none() || run.is_main_alive() {
            if !run.has_started() && matches!(end, EngineRunEnd::Exited(_)) {
                // It was over before it was known to have begun.
                run.stage = StartStage::Started;
            }
            run.engine_end = Some(end);
        }
    }

    /// A run that an engine started, if it is still the current one.
    fn find_engine_run(&mut self, which: &RunId) -> Option<&mut InstanceRun> {
        let run = self.slots.get_mut(&which.instance.slot)?.run.as_mut()?;
        let gate = matches!(run.stage, StartStage::AwaitingTwin { .. });
        (run.has_engine() && !gate && RunId::of_start(&run.record.start) == *which).then_some(run)
    }

    fn close_run(&mut self, id: &SlotId, now: BootMs) {
        let Some(slot) = self.slots.get_mut(id) else { return };
        let Some(run) = slot.run.take() else { return };
        let reason = run.exit_reason();
        // The record first: a run that the twin finds without a group must have its record written.
        self.runs.remove(id);
        if let Some(group) = &run.group {
            group.remove_folders();
        }
        self.twin.note_change(id);
        self.twin.rearm_after(id);
        self.log.write_line(&format!("{}: ended, {}", run.record.start.id, describe_exit(&reason)));
        // After a stop the slot is empty, unless it took a kill; otherwise the end stays visible until somebody acts on it.
        let is_told = !slot.history.stopped || reason.kind == ExitKind::Killed;
        slot.history.ended = is_told.then(|| EndedRunRecord {
            id: run.record.start.id.clone(),
            boot: self.boot.clone(),
            restart: run.record.start.restart,
            started_at: run.record.started_at,
            ended_at: now,
            outcome: Ok(reason.clone()),
            previous_exit: slot.history.last_exit.clone(),
        });
        slot.history.last_exit = Some(reason);
        slot.history.last_ran = now.duration_since(run.record.started_on_boot_clock);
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
