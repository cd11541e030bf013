//! Runs `before_start` and `after_stop`. A run with hooks is a sequence of main processes in one control group, so each
//! hook has the run's token, limits and deadline.
//!
//! A step begins only once the group is empty, and after the lease is checked again. It does not wait for the twin,
//! which has held the group's deadline since the first step. The record names the step, so the next guard continues
//! from there. The result of a hook is never evidence that an instance has stopped.

use std::sync::Arc;

use quorate_model::effect::StartInstance;
use quorate_model::ids::SlotId;
use quorate_model::observation::{ExitKind, ExitReason, InstanceDetail, RunEnd};
use quorate_model::spec::{HookStep, Hooks};
use quorate_model::units::BootMs;

use crate::launch::find_current_hook;
use crate::records::RunRecord;
use crate::run::{InstanceRun, RawExit, StartStage};
use crate::supervisor::{NO_REPLY, Supervisor};

/// How a run's program ended, or why it did not start.
pub type RunOutcome = Result<ExitReason, String>;

/// The start as it is first recorded: at its first `before_start` command, if it has one.
pub fn at_first_step(start: &StartInstance, now: BootMs) -> StartInstance {
    let first = find_step(&start.spec.hooks, 0, None, now);
    if first.is_some() { at_step(start, first) } else { start.clone() }
}

fn at_step(start: &StartInstance, step: Option<HookStep>) -> StartInstance {
    let mut start = start.clone();
    Arc::make_mut(&mut start.spec).run.hook_step = step.map(Box::new);
    start
}

fn find_step(hooks: &Hooks, index: usize, outcome: Option<RunOutcome>, now: BootMs) -> Option<HookStep> {
    let step = HookStep { index, kill_at: now, outcome };
    Some(HookStep { kill_at: now + hooks.find_hook(&step)?.1.timeout, ..step })
}

impl InstanceRun {
    pub fn hook_step(&self) -> Option<&HookStep> {
        self.record.start.spec.run.hook_step.as_deref()
    }

    /// The run's outcome, if the run has reached `after_stop`.
    pub fn settled_outcome(&self) -> Option<&RunOutcome> {
        self.hook_step()?.outcome.as_ref()
    }

    /// Names the hook that is running, if there is one.
    pub fn describe_hook(&self) -> InstanceDetail {
        let hook = find_current_hook(&self.record.start);
        hook.map_or(InstanceDetail::NONE, |(key, hook)| {
            quorate_formats::report::describe_hook(&key, hook.timeout)
        })
    }

    /// How the step whose processes are all gone has ended. A hook that failed by itself is an error.
    pub fn step_outcome(&self) -> RunOutcome {
        if let Some(why) = &self.launch_error {
            return Err(why.clone());
        }
        let reason = self.exit_reason();
        let has_failed = self.record.ending.is_none() && reason.kind != ExitKind::Completed;
        let Some((key, hook)) = find_current_hook(&self.record.start).filter(|_| has_failed) else {
            return Ok(reason);
        };
        let program = hook.command.first().map_or("", String::as_str);
        Err(if self.killed_while_alive {
            format!(
                "{key}: {program} did not end within {}; raise its timeout if it needs longer",
                hook.timeout
            )
        } else {
            format!("{key}: {program} {}", RunEnd::Exited(reason))
        })
    }
}

impl Supervisor {
    /// Continues a run whose current step has no process left: begins the next step, or closes the run.
    pub(super) fn finish_step(&mut self, id: &SlotId, ended: RunOutcome, now: BootMs) {
        let Some(run) = self.slots.get(id).and_then(|slot| slot.run.as_ref()) else { return };
        let hooks = &run.record.start.spec.hooks;
        if let Err(why) = &ended {
            self.log.write_line(&format!("{}: {why}", run.record.start.id));
        }
        let (index, outcome) = match run.hook_step() {
            Some(HookStep { index, outcome: Some(outcome), .. }) => (index + 1, outcome.clone()),
            Some(step) if ended.is_ok() && run.record.ending.is_none() => {
                let next = find_step(hooks, step.index + 1, None, now);
                return self.begin_step(id, next, now);
            }
            Some(_) | None => (0, ended),
        };
        // Without a lease the instance may already run elsewhere, where a late cleanup could harm it.
        let is_cut_short = run.lease_end_handled
            || self.lease.is_none_or(|lease| now >= lease.valid_until)
            || run
                .record
                .ending
                .as_ref()
                .is_some_and(|it| matches!(it.kind, ExitKind::Killed | ExitKind::LeaseExpired));
        match find_step(hooks, index, Some(outcome.clone()), now).filter(|_| !is_cut_short) {
            Some(next) => self.begin_step(id, Some(next), now),
            None => self.close_run(id, outcome, now),
        }
    }

    /// Ends a step that could not be launched as if its process had exited, so that `after_stop` still runs.
    pub(super) fn fail_step(&mut self, id: &SlotId, why: String) {
        if let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) {
            (run.stage, run.exit, run.launch_error) =
                (StartStage::Started, Some(RawExit::Unknown), Some(why));
        }
    }

    /// Begins a hook, or with `None` the program itself.
    fn begin_step(&mut self, id: &SlotId, step: Option<HookStep>, now: BootMs) {
        let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) else { return };
        let is_cleanup = step.as_ref().is_some_and(|step| step.outcome.is_some());
        let record = RunRecord {
            // The program's uptime does not include its preparation.
            started_on_boot_clock: if step.is_none() { now } else { run.record.started_on_boot_clock },
            start: at_step(&run.record.start, step),
            pid: None,
            start_time: 0,
            ending: None,
            ..run.record.clone()
        };
        // A cleanup runs even if the disk is full. The earlier record holds its deadline.
        if let Err(error) = self.runs.save(&record)
            && !is_cleanup
        {
            return self.finish_step(id, Err(format!("{error:#}")), now);
        }
        self.twin.note_change(id);
        run.stage = StartStage::AwaitingTwin {
            twin_request: self.twin.request_reload(now),
            prepared: None,
            reply_to: NO_REPLY,
        };
        (run.record, run.launch_error) = (record, None);
        (run.exit, run.pidfd, run.awaiting_output_since, run.leftovers_since) = (None, None, None, None);
        run.is_output_late = false;
        (run.is_child, run.killed_while_alive, run.went_on) = (true, false, false);
        self.changed = true;
        self.try_launch(id, now);
    }
}
