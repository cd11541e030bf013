//! Holds an instance still while the node reads its state folder for a standby copy.
//!
//! - The node may die or hang during a freeze. So the guard thaws by its own timer, and a new guard thaws what it adopts.
//! - A copy is of one moment only if nothing ran between the two requests. So the answer to a thaw says whether the
//!   freeze lasted. A guard that does not know the freeze, for whatever reason, says that it did not.
//! - A freeze never delays a stop or a deadline. It ends as soon as the run is to end, and processes that are past their
//!   deadline are killed before the thaw, so they never run again.

use quorate_host::ports::ExecutorError;
use quorate_host::signal;
use quorate_host::system::{ProcessStat, boot_now};
use quorate_model::ids::{SlotId, Token};
use quorate_model::spec::MAX_BACKUP_PAUSE;
use quorate_model::units::{BootMs, Millis};

use crate::protocol::GuardReply;
use crate::run::InstanceRun;
use crate::supervisor::{ReplyTo, SupervisedSlot, Supervisor};

/// The interval between checks whether all processes have come to a halt.
const HALT_INTERVAL: Millis = Millis(1);

#[derive(Debug)]
pub(super) struct SlotFreeze {
    /// Chosen by the node, and repeated in its thaw.
    ticket: u64,
    /// `None` if nothing runs, in which case the node may take its time.
    thaw_at: Option<BootMs>,
    activity: SlotActivity,
    /// The request, until all processes have come to a halt.
    unanswered: Option<ReplyTo>,
}

/// Changes whenever a process of the slot starts or ends.
#[derive(Debug, Default, PartialEq, Eq)]
struct SlotActivity {
    highest_token: Token,
    has_run: bool,
    main_process: Option<u32>,
    last_end: Option<BootMs>,
}

impl SlotActivity {
    fn of_slot(slot: &SupervisedSlot) -> Self {
        Self {
            highest_token: slot.history.highest,
            has_run: slot.run.is_some() || slot.pending_action.is_some(),
            main_process: slot.run.as_ref().and_then(|run| run.record.pid),
            last_end: slot.history.ended.as_ref().map(|ended| ended.ended_at),
        }
    }
}

fn refuse(why: &str) -> GuardReply {
    GuardReply::Refused(ExecutorError::Failed(why.to_owned()))
}

impl Supervisor {
    /// Freezes the slot's processes for at most `limit`. The answer follows once they have all come to a halt.
    pub(super) fn begin_freeze(&mut self, to: ReplyTo, id: SlotId, ticket: u64, limit: Millis) {
        self.end_freeze(&id);
        let activity = self.find_activity(&id);
        let run = self.find_run(&id);
        if activity.has_run && !run.is_some_and(InstanceRun::is_steady) {
            return self.replies.push((to, refuse("it is starting or stopping")));
        }
        if run.is_some_and(|run| !run.can_freeze()) {
            let why = "its engine runs it outside of the guard's control groups; use state.snapshot";
            return self.replies.push((to, refuse(why)));
        }
        let thaw_at = run.map(|_| boot_now() + limit.min(MAX_BACKUP_PAUSE));
        self.freezes.insert(id, SlotFreeze { ticket, thaw_at, activity, unanswered: Some(to) });
    }

    /// Thaws the slot, and answers whether nothing of it has run since the freeze with this ticket.
    pub(super) fn finish_freeze(&mut self, id: &SlotId, ticket: u64) -> GuardReply {
        let Some(freeze) = self.freezes.get(id).filter(|freeze| freeze.ticket == ticket) else {
            return refuse("its freeze ended early");
        };
        let has_lasted = freeze.unanswered.is_none()
            && freeze.activity == self.find_activity(id)
            && self.find_run(id).is_none_or(InstanceRun::is_frozen);
        self.end_freeze(id);
        if has_lasted { GuardReply::Done } else { refuse("it ran during the copy") }
    }

    /// Ends the freezes that are over, and answers those that have taken effect.
    pub(super) fn advance_freezes(&mut self, now: BootMs) {
        for id in self.freezes.keys().cloned().collect::<Vec<_>>() {
            let activity = self.find_activity(&id);
            let run = self.slots.get(&id).and_then(|slot| slot.run.as_ref());
            let Some(freeze) = self.freezes.get_mut(&id) else { continue };
            if freeze.thaw_at.is_some_and(|at| at <= now)
                || freeze.activity != activity
                || run.is_some_and(|run| !run.is_steady())
            {
                self.end_freeze(&id);
            } else if let Some(to) = freeze.unanswered.take_if(|_| run.is_none_or(InstanceRun::try_freeze)) {
                let processes = run.map(InstanceRun::list_processes).unwrap_or_default();
                self.replies.push((to, GuardReply::Frozen { thaw_at: freeze.thaw_at, processes }));
            }
        }
    }

    pub(super) fn next_freeze_check(&self, now: BootMs) -> Option<BootMs> {
        let due = |freeze: &SlotFreeze| freeze.unanswered.map(|_| now + HALT_INTERVAL).or(freeze.thaw_at);
        self.freezes.values().filter_map(due).min()
    }

    /// The previous guard may have died during a freeze.
    pub(super) fn thaw_adopted_runs(&mut self) {
        for id in self.slots.keys().cloned().collect::<Vec<_>>() {
            self.thaw_run(&id);
        }
    }

    pub(super) fn end_freeze(&mut self, id: &SlotId) {
        let Some(freeze) = self.freezes.remove(id) else { return };
        self.replies
            .extend(freeze.unanswered.map(|to| (to, refuse("it did not come to a halt within state.pause"))));
        if freeze.thaw_at.is_some() {
            self.thaw_run(id);
        }
    }

    fn thaw_run(&mut self, id: &SlotId) {
        let run = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut());
        // The group of a start that came too late has to stay frozen.
        let Some(run) = run.filter(|run| run.has_started() && run.can_freeze()) else { return };
        let lease = self.lease.unwrap_or_default().extended_for(&run.record.start.id, &self.patience);
        let deadline = lease.kill_deadline(run.record.start.isolation);
        if deadline.is_some_and(|deadline| deadline <= boot_now()) {
            run.kill();
        }
        match &run.group {
            Some(group) => group.set_frozen(false),
            None => run.list_processes().into_iter().for_each(|pid| signal::send(pid, libc::SIGCONT)),
        }
    }

    fn find_run(&self, id: &SlotId) -> Option<&InstanceRun> {
        self.slots.get(id)?.run.as_ref()
    }

    fn find_activity(&self, id: &SlotId) -> SlotActivity {
        self.slots.get(id).map(SlotActivity::of_slot).unwrap_or_default()
    }
}

impl InstanceRun {
    fn is_steady(&self) -> bool {
        self.has_started() && self.exit.is_none() && self.engine_end.is_none() && self.record.ending.is_none()
    }

    /// True if the guard can find all processes of the run.
    fn can_freeze(&self) -> bool {
        !self.has_engine() || (self.group.is_some() && self.record.placement.no_cgroup_reason.is_none())
    }

    /// Freezes the run, by signals where there are no control groups. Callers repeat this until it returns true.
    fn try_freeze(&self) -> bool {
        let Some(group) = &self.group else {
            let processes = self.list_processes();
            processes.iter().for_each(|pid| signal::send(*pid, libc::SIGSTOP));
            // A process may have forked before it stopped.
            return processes.iter().copied().all(is_stopped) && self.list_processes() == processes;
        };
        group.set_frozen(true);
        group.is_frozen()
    }

    fn is_frozen(&self) -> bool {
        match &self.group {
            Some(group) => group.is_frozen(),
            None => self.list_processes().into_iter().all(is_stopped),
        }
    }
}

/// True if no thread of the process can run.
fn is_stopped(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let ids = threads.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    ids.chain([pid]).filter_map(ProcessStat::read).all(|stat| stat.state == b'T' || stat.is_dead())
}
