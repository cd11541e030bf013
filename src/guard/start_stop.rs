//! Carries out the starts and stops whose tokens the supervisor has accepted.
//!
//! A start takes these steps in order, so that no crash leaves a process without a deadline:
//! - The token is written to disk, so that a restarted guard still refuses lower tokens.
//! - The control group is created. If it already contains processes, they are killed and the start is refused.
//! - The run record is stored, so that the twin and the next guard know the deadline.
//! - The twin confirms that it has read the record. If the twin stays silent or disconnects, the start is refused. If
//!   no twin is connected, this step is skipped; the node is then not armed.
//! - The lease is checked again, because the steps above may have outlasted it.
//! - The instance's floating addresses are added.
//! - The process is launched, or the engine is allowed to start the run.
//!
//! A stop is acknowledged only after its token is on disk, so that a delayed start cannot undo it.

use quorate_host::open_files::{GUARD_RESERVE, OpenFiles};
use quorate_host::ports::{CgroupPlacement, ExecutorError};
use quorate_host::system::{boot_now, wall_now};
use quorate_model::effect::{StartInstance, StopInstance};
use quorate_model::ids::SlotId;
use quorate_model::observation::ExitKind;
use quorate_model::spec::ExecutorKind;
use quorate_model::units::{BootMs, Millis};
use rustix::process::{Resource, getrlimit};

use crate::background_io::{ActionPreparation, DiskJob, JobResult, ProcessLaunch};
use crate::instance_cgroup::InstanceCgroup;
use crate::launch::PreparedLaunch;
use crate::protocol::GuardReply;
use crate::records::{EndedRunRecord, RunRecord};
use crate::run::{InstanceRun, RawExit, StartStage};
use crate::supervisor::{ReplyTo, SlotAction, Supervisor};

/// The most launches in progress at once. Further launches wait.
const MOST_LAUNCHES: usize = 64;
/// The descriptors that one launch holds while it is in progress.
const FILES_PER_LAUNCH: u64 = 12;

fn check_open_files() -> Result<(), String> {
    match OpenFiles::of_this_process().explain_guard_shortage() {
        Some(shortage) => {
            Err(format!("this node starts nothing more, because {}; {}", shortage.why, shortage.remedy))
        }
        None => Ok(()),
    }
}

impl Supervisor {
    /// Queues the disk work that must precede an action: writing the slot's record, and creating a start's folders.
    pub(super) fn prepare_action(&mut self, id: &SlotId, to: ReplyTo, action: SlotAction, write: bool) {
        let Some(slot) = self.slots.get_mut(id) else { return };
        self.next_ticket += 1;
        let folders = match &action {
            // Use the last accepted state copy, even if this start names none: an earlier start may have failed before
            // its copy was moved into place.
            SlotAction::Start(start) | SlotAction::Admit(start, _) => {
                Some((start.clone(), slot.history.state_from))
            }
            SlotAction::Stop(_) => None,
        };
        let record = write.then(|| slot.history.clone());
        let preparation = ActionPreparation { ticket: self.next_ticket, slot: id.clone(), record, folders };
        slot.pending_action = Some((self.next_ticket, to, action));
        self.background_io.queue_job(DiskJob::Prepare(Box::new(preparation)));
    }

    /// Continues the actions whose disk work or launch has finished.
    pub fn continue_actions(&mut self) {
        for (ticket, outcome) in self.background_io.take_results() {
            if let JobResult::Called(answer) = outcome {
                self.finish_hook_call(ticket, answer);
                continue;
            }
            if let JobResult::Answered(answer) = outcome {
                self.take_repeated_answer(ticket, answer);
                continue;
            }
            if let JobResult::Launched(launched) = outcome {
                self.finish_launch(ticket, launched);
                continue;
            }
            let has_ticket = |action: &Option<(u64, ReplyTo, SlotAction)>| {
                action.as_ref().is_some_and(|(one, ..)| *one == ticket)
            };
            let Some((id, slot)) = self.slots.iter_mut().find(|(_, slot)| has_ticket(&slot.pending_action))
            else {
                continue;
            };
            let id = id.clone();
            let Some((_, to, action)) = slot.pending_action.take() else { continue };
            if !matches!(outcome, JobResult::NotSaved(_)) {
                slot.saved_token = slot.history.highest;
            }
            match action {
                SlotAction::Stop(stop) => {
                    let answer = self.continue_stop(&id, &stop, outcome);
                    self.push_reply(to, answer);
                }
                SlotAction::Start(start) => {
                    if let Err(error) =
                        self.continue_start(&id, to, start, CgroupPlacement::default(), outcome)
                    {
                        self.push_reply(to, Err(error));
                    }
                }
                SlotAction::Admit(start, placement) => {
                    if let Err(error) = self.continue_start(&id, to, start, placement, outcome) {
                        self.push_reply(to, Err(error));
                    }
                }
            }
            let queued = self.slots.get_mut(&id).map(|slot| std::mem::take(&mut slot.queued_actions));
            for (to, action) in queued.unwrap_or_default() {
                self.run_or_queue_action(id.clone(), to, action);
            }
        }
    }

    pub(super) fn push_reply(&mut self, to: ReplyTo, answer: Result<(), ExecutorError>) {
        self.replies.push((to, answer.map_or_else(GuardReply::Refused, |()| GuardReply::Done)));
    }

    /// Stops the run. If the stop's token could not be saved, the run is still stopped, but the stop is not
    /// acknowledged.
    fn continue_stop(
        &mut self,
        id: &SlotId,
        stop: &StopInstance,
        outcome: JobResult,
    ) -> Result<(), ExecutorError> {
        self.end_run(id, stop);
        self.changed = true;
        match outcome {
            JobResult::Done(_) => Ok(()),
            JobResult::NotSaved(why) | JobResult::NotPrepared(why) => {
                Err(ExecutorError::Failed(format!("{id}: {why}")))
            }
            JobResult::Called(_) | JobResult::Answered(_) | JobResult::Launched(_) => Ok(()),
        }
    }

    fn continue_start(
        &mut self,
        id: &SlotId,
        to: ReplyTo,
        start: StartInstance,
        placement: CgroupPlacement,
        outcome: JobResult,
    ) -> Result<(), ExecutorError> {
        match outcome {
            JobResult::NotSaved(why) | JobResult::NotPrepared(why) => {
                Err(self.record_start_failure(id, &start, &why))
            }
            JobResult::Done(None)
            | JobResult::Called(_)
            | JobResult::Answered(_)
            | JobResult::Launched(_) => {
                Err(ExecutorError::Failed(format!("{id}: its folders were not made")))
            }
            JobResult::Done(Some(prepared)) => {
                let Some(slot) = self.slots.get(id) else { return Ok(()) };
                // The lease may have expired during the disk work.
                self.check_start_lease(slot, &start, boot_now())?;
                self.hold_deadline(id, to, start, placement, prepared)
            }
        }
    }

    /// Establishes the deadline before anything starts: creates the instance's control group, and stores the run record
    /// for the guard and its twin.
    fn hold_deadline(
        &mut self,
        id: &SlotId,
        to: ReplyTo,
        start: StartInstance,
        placement: CgroupPlacement,
        prepared: PreparedLaunch,
    ) -> Result<(), ExecutorError> {
        let group = match self.cgroups.make_group(id, placement.uses_slice) {
            Ok(group) => group,
            Err(error) => return Err(self.record_start_failure(id, &start, &error.to_string())),
        };
        if let Some(group) = &group {
            if !group.list_processes().is_empty() {
                group.kill();
                return Err(ExecutorError::StillRunning { running: start.id });
            }
            // An earlier start that came too late may have left the group frozen.
            group.set_frozen(false);
        }
        match self.write_run_record(&start, placement, group.as_ref()) {
            Ok(record) => {
                self.twin.note_change(id);
                let number = self.twin.request_reload(boot_now());
                let mut run = InstanceRun::new(record, self.layout.instance_dir(id), group, true);
                run.stage = StartStage::AwaitingTwin {
                    twin_request: number,
                    prepared: Some(Box::new(prepared)),
                    reply_to: to,
                };
                self.slots.entry(id.clone()).or_default().run = Some(run);
                self.try_launch(id, boot_now());
                Ok(())
            }
            Err(error) => {
                self.runs.remove(id);
                let _ = group.map(|group| group.remove_folders());
                Err(self.record_start_failure(id, &start, &format!("{error:#}")))
            }
        }
    }

    /// Applies the group's limits, and stores what the twin and the next guard need to know about a run that is about
    /// to start.
    fn write_run_record(
        &self,
        start: &StartInstance,
        placement: CgroupPlacement,
        group: Option<&InstanceCgroup>,
    ) -> anyhow::Result<RunRecord> {
        let node = self.node.clone().ok_or_else(|| anyhow::anyhow!("no node has introduced itself"))?;
        let limits = start.spec.workload.limits();
        match group {
            Some(group) if start.spec.workload.executor_kind() == ExecutorKind::Process => {
                group.set_limits(&limits)?;
            }
            // Repeated after the start, because the engine may recreate the group.
            Some(group) => drop(group.track_memory_hits(limits.memory)),
            None => {}
        }
        if let Some(group) = group.filter(|_| start.spec.is_of_clone()) {
            group.set_lowest_weight();
        }
        let record = RunRecord {
            start: crate::hooks::at_first_step(start, boot_now()),
            node,
            placement,
            boot: self.boot.clone(),
            pid: None,
            start_time: 0,
            started_at: wall_now(),
            started_on_boot_clock: boot_now(),
            memory_kills: group.map_or(0, InstanceCgroup::memory_kills),
            memory_hits: group.map_or(0, InstanceCgroup::memory_hits),
            ending: None,
        };
        self.runs.save(&record)?;
        Ok(record)
    }

    /// Launches a waiting start once the twin has confirmed its deadline, or refuses it.
    pub(super) fn try_launch(&mut self, id: &SlotId, now: BootMs) {
        let Some(run) = self.slots.get(id).and_then(|slot| slot.run.as_ref()) else { return };
        let StartStage::AwaitingTwin { twin_request: number, reply_to: to, .. } = &run.stage else { return };
        let number = *number;
        let to = *to;
        let start = run.record.start.clone();
        let is_later_step = matches!(run.stage, StartStage::AwaitingTwin { prepared: None, .. });
        let refusal = if run.record.ending.is_some() {
            Some(ExecutorError::Failed(format!("{id}: called off before it ran")))
        } else if !is_later_step && self.twin.will_not_confirm(number, now) {
            let text = format!("{id}: not started: the guard's twin does not hold its deadline yet");
            Some(ExecutorError::Failed(text))
        } else if !(is_later_step || self.twin.has_confirmed(number))
            || self.launch_count >= self.max_launches()
        {
            return;
        } else {
            self.slots.get(id).and_then(|slot| self.check_start_lease(slot, &start, now).err())
        };
        match refusal {
            Some(error) if is_later_step => self.fail_step(id, error.to_string()),
            Some(error) => self.drop_unstarted_run(id, to, error),
            // The addresses left with the program, and nothing would answer on them now.
            None if run.settled_outcome().is_some() => self.launch_run(id, start),
            None => match check_open_files().and_then(|()| self.add_addresses(id)) {
                Ok(()) => self.launch_run(id, start),
                Err(why) if is_later_step => self.fail_step(id, why),
                Err(why) => {
                    let error = self.record_start_failure(id, &start, &why);
                    self.drop_unstarted_run(id, to, error);
                }
            },
        }
    }

    /// Fewer launches run at once if they could use up the descriptors. Each run keeps one.
    fn max_launches(&self) -> usize {
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let spare = limit.saturating_sub(self.slots.len() as u64 + 2 * GUARD_RESERVE + limit / 16);
        (spare / FILES_PER_LAUNCH).clamp(1, MOST_LAUNCHES as u64) as usize
    }

    fn launch_run(&mut self, id: &SlotId, start: StartInstance) {
        let Some(slot) = self.slots.get_mut(id) else { return };
        let previous_exit = slot.history.exit_of_previous_run();
        let Some(run) = slot.run.as_mut() else { return };
        self.next_ticket += 1;
        let ticket = self.next_ticket;
        match std::mem::replace(&mut run.stage, StartStage::Started) {
            StartStage::AwaitingTwin { reply_to: to, .. } if run.has_engine() => {
                run.stage = StartStage::HandedToEngine;
                let group = self.cgroups.engine_group_path(id, run.record.placement.uses_slice);
                self.replies.push((to, GuardReply::Admitted(group)));
            }
            StartStage::AwaitingTwin { prepared, reply_to: to, .. } => {
                run.stage = StartStage::Launching { ticket, reply_to: to };
                let node = run.record.node.clone();
                let group = run.group.clone();
                self.launch_count += 1;
                let launch = ProcessLaunch { ticket, node, start, group, prepared, previous_exit };
                if let Err(error) = self.background_io.start_launch(launch) {
                    self.finish_launch(ticket, Err(format!("{error:#}")));
                }
            }
            other => run.stage = other,
        }
    }

    fn finish_launch(&mut self, ticket: u64, launched: Result<u32, String>) {
        self.launch_count -= 1;
        let has_ticket =
            |stage: &StartStage| matches!(stage, StartStage::Launching { ticket: one, .. } if *one == ticket);
        let found = self.slots.iter_mut().find_map(|(id, slot)| {
            let run = slot.run.as_mut().filter(|run| has_ticket(&run.stage))?;
            Some((id.clone(), run))
        });
        let Some((id, run)) = found else { return };
        let StartStage::Launching { reply_to: to, .. } = run.stage else { return };
        match launched {
            Ok(pid) => {
                run.set_main_process(pid);
                // The run was ordered to stop during its launch, so it gets no grace period.
                if let Some(ending) = &mut run.record.ending {
                    ending.kill_at = ending.kill_at.min(boot_now());
                }
                let start = run.record.start.id.clone();
                let save_result = self.runs.save(&run.record);
                // A restart without a lease has to show the earlier run at each step.
                let is_hook = run.hook_step().is_some();
                if let Some(slot) = self.slots.get_mut(&id).filter(|_| !is_hook) {
                    slot.history.note_started();
                }
                self.twin.note_change(&id);
                self.log.write_line(&format!("{start}: started, pid {pid}"));
                if let Err(error) = save_result {
                    self.log.write_line(&format!("{start}: {error:#}"));
                }
                self.changed = true;
                self.push_reply(to, Ok(()));
            }
            Err(why) if !run.record.start.spec.hooks.after_stop.is_empty() => {
                self.push_reply(to, Err(ExecutorError::Failed(format!("{id}: {why}"))));
                self.fail_step(&id, why);
            }
            Err(why) => {
                let start = run.record.start.clone();
                let error = self.record_start_failure(&id, &start, &why);
                self.drop_unstarted_run(&id, to, error);
            }
        }
    }

    /// Drops a run that never began, and answers its request with the error.
    pub(super) fn drop_unstarted_run(&mut self, id: &SlotId, to: ReplyTo, error: ExecutorError) {
        if !self.release_addresses(id)
            && let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut())
        {
            // The run stays open until its addresses are gone, like one whose process has exited.
            run.stage = StartStage::Started;
            run.exit = Some(RawExit::Unknown);
            run.ask_to_end(ExitKind::Failed, libc::SIGKILL, Millis(0), boot_now());
            return self.push_reply(to, Err(error));
        }
        self.runs.remove(id);
        if let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.take())
            && let Some(group) = &run.group
        {
            group.remove_folders();
        }
        self.twin.note_change(id);
        self.twin.rearm_after(id);
        self.changed = true;
        self.push_reply(to, Err(error));
    }

    pub(super) fn record_start_failure(
        &mut self,
        id: &SlotId,
        start: &StartInstance,
        why: &str,
    ) -> ExecutorError {
        self.log.write_line(&format!("{}: not started: {why}", start.id));
        let slot = self.slots.entry(id.clone()).or_default();
        slot.history.note_failed_start(start.restart);
        slot.history.ended = Some(EndedRunRecord {
            id: start.id.clone(),
            boot: self.boot.clone(),
            restart: start.restart,
            started_at: wall_now(),
            ended_at: boot_now(),
            outcome: Err(why.to_owned()),
            previous_exit: slot.history.last_exit.clone(),
        });
        self.background_io.queue_job(DiskJob::Save(id.clone(), Box::new(slot.history.clone())));
        self.changed = true;
        ExecutorError::Failed(format!("{}: {why}", start.id))
    }
}
