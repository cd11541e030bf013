//! The guard's state: every slot's highest token and run, and the lease. Requests are checked here; `lifecycle`
//! advances runs, `adopt` takes them over, and `report` describes them. Does not know about sockets.
//!
//! Requests may be delayed or repeated, so a stale start must not revive an instance that has moved elsewhere. Starts
//! and stops below the slot's highest token are refused, and so is a start under the token of a stop. A slot has at
//! most one run. Its actions are handled one at a time, so that none overtakes another that is waiting for the disk.

use std::collections::{BTreeMap, VecDeque};

use quorate_host::instance_logs::LogRetention;
use quorate_host::layout::DataLayout;
use quorate_host::ports::{CgroupPlacement, ExecutorError};
use quorate_host::system::boot_now;
use quorate_model::effect::{StartInstance, StopInstance};
use quorate_model::guard::{
    Admission, EndedRun, GuardRules, GuardedRun, GuardedSlot, StartRefusal, admit_start, check_lease,
};
use quorate_model::ids::{BootId, NodeId, SlotId, Token};
use quorate_model::observation::ExitKind;
use quorate_model::patience::PatienceTable;
use quorate_model::units::{BootMs, Millis};

use crate::background_io::{BackgroundIo, DiskJob};
use crate::cgroup_trees::CgroupTrees;
use crate::guard_log::GuardLog;
use crate::instance_cgroup::InstanceCgroup;
use crate::protocol::{GuardReply, GuardRequest, TwinRequest};
use crate::records::{HeldLease, RunEnding, RunStore, SlotHistory};
use crate::run::InstanceRun;
use crate::twin_monitor::TwinMonitor;

/// Slots beyond this are refused.
const MOST_SLOTS: usize = 20_000;

/// The most actions that may wait for the disk on one slot. Further actions are refused.
const MOST_QUEUED: usize = 16;

/// The request that an answer belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplyTo {
    pub connection: u64,
    /// Its number on that connection.
    pub request_number: u64,
}

/// For actions that nobody waits for: connections count from 1.
pub const NO_REPLY: ReplyTo = ReplyTo { connection: 0, request_number: 0 };

/// A start, an admission of an engine's start, or a stop.
#[derive(Debug, Clone)]
pub enum SlotAction {
    Start(StartInstance),
    /// Hold the deadline of what an engine is to start.
    Admit(StartInstance, CgroupPlacement),
    Stop(StopInstance),
}

#[derive(Debug, Default)]
pub struct SupervisedSlot {
    /// The record as last queued for writing. It may not be on disk yet.
    pub history: SlotHistory,
    /// The highest token known to be on disk: only this one is reported.
    pub saved_token: Token,
    pub run: Option<InstanceRun>,
    /// The action that waits for the disk, under this ticket.
    pub pending_action: Option<(u64, ReplyTo, SlotAction)>,
    /// Actions queued behind `pending_action`.
    pub(super) queued_actions: VecDeque<(ReplyTo, SlotAction)>,
}

impl SupervisedSlot {
    /// True if any request for this slot was ever accepted. A slot with only refused starts is not reported.
    pub(super) fn was_accepted(&self) -> bool {
        self.saved_token > Token::default()
            || self.run.is_some()
            || self.pending_action.is_some()
            || self.history.ended.is_some()
    }

    /// Converts the slot to the form that the shared admission rules take.
    fn to_guarded_slot(&self, boot: &BootId) -> GuardedSlot {
        let run = self.run.as_ref().map(|run| {
            let unhealthy = |ending: &RunEnding| ending.kind == ExitKind::Unhealthy;
            let replaceable = run.record.ending.as_ref().is_none_or(unhealthy)
                && run.exit.is_none()
                && run.has_started()
                && run.hook_step().is_none();
            let start = &run.record.start;
            GuardedRun { token: start.id.token, restart: start.restart, replaceable }
        });
        let ended = self.history.ended.as_ref().map(|old| EndedRun {
            token: old.id.token,
            restart: old.restart,
            // If this restart failed, an earlier run under the same token still counts.
            ran_here: old.boot == *boot && (old.outcome.is_ok() || old.previous_exit.is_some()),
        });
        GuardedSlot { highest_token: self.history.highest, stopped: self.history.stopped, run, ended }
    }
}

/// Every slot, the lease, and the answers that are ready.
pub struct Supervisor {
    pub(super) layout: DataLayout,
    pub(super) boot: BootId,
    pub(super) node: Option<NodeId>,
    pub(super) cgroups: CgroupTrees,
    pub(super) runs: RunStore,
    pub(super) background_io: BackgroundIo,
    pub(super) log: GuardLog,
    pub(super) log_retention: LogRetention,
    pub(super) lease: Option<HeldLease>,
    pub(super) patience: PatienceTable,
    /// The answers that wait until the twin has confirmed a table of patience, each with the number of that request.
    pub(super) patience_replies: Vec<(u64, ReplyTo)>,
    pub(super) slots: BTreeMap<SlotId, SupervisedSlot>,
    /// Idle slots that are not reported. Any request for such a slot restores it first, so its token still applies.
    pub(super) hidden_slots: BTreeMap<SlotId, SlotHistory>,
    /// Slots started since the last upkeep. Their logs are rotated too, because a short run may already have ended.
    pub(super) started_slots: std::collections::BTreeSet<SlotId>,
    /// The slots that are held still for a standby copy.
    pub(super) freezes: BTreeMap<SlotId, crate::freezes::SlotFreeze>,
    /// Groups without a record; killed until empty.
    pub(super) orphan_groups: Vec<InstanceCgroup>,
    /// Answers that are ready.
    pub replies: Vec<(ReplyTo, GuardReply)>,
    /// True if something changed that the node must be notified of at once.
    pub changed: bool,
    pub twin: TwinMonitor,
    /// True if the host is reset when a kill takes too long.
    pub(super) reset_host: bool,
    /// The number of launches in progress.
    pub(super) launch_count: usize,
    /// True if a node is connected. Only a node can report how an engine's run ended.
    pub node_connected: bool,
    pub(super) announcer: quorate_host::network::Announcer,
    pub(super) next_ticket: u64,
    pub(super) next_upkeep: BootMs,
}

impl Supervisor {
    /// Checks a request and carries it out. The reply is added to `replies`, either now or after the disk work.
    pub fn process_request(&mut self, node: &NodeId, to: ReplyTo, request: GuardRequest) {
        self.node = Some(node.clone());
        let answer = match request {
            GuardRequest::Ping => {
                self.twin.ping(boot_now());
                GuardReply::Done
            }
            GuardRequest::Start(start) => {
                return self.run_or_queue_action(start.id.slot.clone(), to, SlotAction::Start(start));
            }
            GuardRequest::Admit(start, placement) => {
                return self.run_or_queue_action(
                    start.id.slot.clone(),
                    to,
                    SlotAction::Admit(start, placement),
                );
            }
            GuardRequest::EngineStarted { run, pid } => {
                self.note_engine_started(&run, pid).map_or_else(GuardReply::Refused, |()| GuardReply::Done)
            }
            GuardRequest::EngineEnded { run, end } => {
                self.note_engine_ended(&run, end);
                GuardReply::Done
            }
            GuardRequest::Stop(stop) => {
                return self.run_or_queue_action(stop.slot.clone(), to, SlotAction::Stop(stop));
            }
            GuardRequest::Halt(stop) => {
                let run = self.slots.get(&stop.slot).and_then(|slot| slot.run.as_ref());
                if run.is_some_and(|run| run.record.start.id.token == stop.token) {
                    self.end_run(&stop.slot, &stop);
                }
                GuardReply::Done
            }
            GuardRequest::Renew { number, valid_until, kill_margin } => {
                self.renew_lease(HeldLease { renewal: number, valid_until, kill_margin })
            }
            GuardRequest::HoldPatience(table) => return self.hold_patience(to, table),
            GuardRequest::OrderMember(order) => {
                self.order_member(order).map_or_else(GuardReply::Refused, |()| GuardReply::Done)
            }
            GuardRequest::Forget(slot) => {
                self.forget_slot(&slot).map_or_else(GuardReply::Refused, |()| GuardReply::Done)
            }
            GuardRequest::Hide(slots) => {
                slots.into_iter().for_each(|(id, token)| self.hide_slot(id, token));
                GuardReply::Done
            }
            GuardRequest::Reveal => {
                self.changed |= !self.hidden_slots.is_empty();
                self.hidden_slots
                    .keys()
                    .cloned()
                    .collect::<Vec<_>>()
                    .iter()
                    .for_each(|id| self.reveal_slot(id));
                GuardReply::Done
            }
            GuardRequest::Freeze { slot, ticket, limit } => {
                return self.begin_freeze(to, slot, ticket, limit);
            }
            GuardRequest::Thaw(slot, ticket) => self.finish_freeze(&slot, ticket),
            GuardRequest::Inventory => GuardReply::Inventory(self.list_slots(boot_now())),
            GuardRequest::Runs => {
                GuardReply::Runs(self.list_runs().map(|run| run.record.start.clone()).collect())
            }
            GuardRequest::Facts => GuardReply::Facts(self.executor_fact()),
        };
        self.replies.push((to, answer));
    }

    fn hide_slot(&mut self, id: SlotId, token: Token) {
        let is_idle = |slot: &SupervisedSlot| {
            slot.run.is_none()
                && slot.pending_action.is_none()
                && [slot.saved_token, slot.history.highest] == [token; 2]
        };
        if self.slots.get(&id).is_some_and(is_idle)
            && let Some(slot) = self.slots.remove(&id)
        {
            self.hidden_slots.insert(id, slot.history);
        }
    }

    fn reveal_slot(&mut self, id: &SlotId) {
        if let Some(history) = self.hidden_slots.remove(id) {
            self.slots.insert(
                id.clone(),
                SupervisedSlot { saved_token: history.highest, history, ..SupervisedSlot::default() },
            );
        }
    }

    /// Registers a newly connected twin and asks it to load every current run.
    pub fn note_twin_connected(&mut self, pid: u32, now: BootMs) {
        let slots = self.list_runs().map(|run| run.record.start.id.slot.clone()).collect();
        // The table may have changed since the twin started.
        self.twin.outgoing.push(TwinRequest::ReloadPatience);
        self.twin.note_connected(pid, slots, now);
    }

    /// Every run that is not yet cleared away.
    pub fn list_runs(&self) -> impl Iterator<Item = &InstanceRun> {
        self.slots.values().filter_map(|slot| slot.run.as_ref())
    }

    fn renew_lease(&mut self, lease: HeldLease) -> GuardReply {
        if self.lease.is_some_and(|held| held.renewal >= lease.renewal) {
            return GuardReply::Done;
        }
        match self.runs.save_lease(lease) {
            Ok(()) => {
                let lifted =
                    |lease: Option<HeldLease>| lease.is_some_and(|lease| lease.are_deadlines_lifted());
                match (lifted(self.lease), lifted(Some(lease))) {
                    (false, true) => self.log.write_line("everything runs on when the lease ends"),
                    (true, false) => self.log.write_line("deadlines are held again"),
                    _ => {}
                }
                self.lease = Some(lease);
                self.twin.request_reload(boot_now());
                // Before the answer, because the new lease may be shorter than the old one.
                self.renew_addresses();
                GuardReply::Done
            }
            // A lease that is only in memory would be cut short by the twin or the next guard. Refuse the renewal, so
            // that the node does not rely on it.
            Err(error) => {
                GuardReply::Refused(ExecutorError::Failed(format!("cannot keep the lease: {error}")))
            }
        }
    }

    fn forget_slot(&mut self, id: &SlotId) -> Result<(), ExecutorError> {
        self.reveal_slot(id);
        let Some(slot) = self.slots.get(id) else { return Ok(()) };
        if let Some(run) = &slot.run {
            return Err(ExecutorError::StillRunning { running: run.record.start.id.clone() });
        }
        if slot.pending_action.is_some() {
            return Err(ExecutorError::Failed(format!(
                "{id}: is being started or stopped; forget it afterwards"
            )));
        }
        let token = slot.history.highest;
        self.slots.remove(id);
        self.background_io.queue_job(DiskJob::Forget(id.clone(), token));
        Ok(())
    }

    pub(super) fn run_or_queue_action(&mut self, id: SlotId, to: ReplyTo, action: SlotAction) {
        self.reveal_slot(&id);
        if self.slots.len() >= MOST_SLOTS && !self.slots.contains_key(&id) {
            let text =
                format!("{id}: this guard knows {MOST_SLOTS} slots already; delete services that are gone");
            return self.replies.push((to, GuardReply::Refused(ExecutorError::Failed(text))));
        }
        let slot = self.slots.entry(id.clone()).or_default();
        if slot.pending_action.is_some() {
            if slot.queued_actions.len() < MOST_QUEUED {
                return slot.queued_actions.push_back((to, action));
            }
            let text =
                format!("{id}: {MOST_QUEUED} starts and stops already wait for the disk; check the disk");
            return self.replies.push((to, GuardReply::Refused(ExecutorError::Failed(text))));
        }
        match action {
            SlotAction::Start(start) => self.request_start(&id, to, start, None),
            SlotAction::Admit(start, placement) => self.request_start(&id, to, start, Some(placement)),
            SlotAction::Stop(stop) => self.request_stop(&id, to, stop),
        }
    }

    /// Starts a native process or, if `placement` is given, admits a run that an engine will start.
    fn request_start(
        &mut self,
        id: &SlotId,
        to: ReplyTo,
        start: StartInstance,
        placement: Option<CgroupPlacement>,
    ) {
        match self.check_start(id, &start, boot_now()) {
            Err(error) => self.replies.push((to, GuardReply::Refused(error))),
            Ok(Admission::AlreadyDone) => self.replies.push((to, GuardReply::Done)),
            Ok(Admission::ReplaceRun) if placement.is_some() => {
                // The engine is asked for the next run once this one is gone.
                let running = start.id.clone();
                self.end_unhealthy_run(id);
                self.replies.push((to, GuardReply::Refused(ExecutorError::StillRunning { running })));
            }
            Ok(Admission::ReplaceRun) => {
                self.replace_run(id, start);
                self.replies.push((to, GuardReply::Done));
            }
            Ok(Admission::Start) => {
                if let Some(why) =
                    placement.as_ref().and_then(|placement| placement.no_cgroup_reason.as_deref())
                    && let Err(error) = self.disarm_before_start(id, why)
                {
                    return self.replies.push((to, GuardReply::Refused(error)));
                }
                let Some(slot) = self.slots.get_mut(id) else { return };
                let moved = start.state_from.is_some() && slot.history.state_from != start.state_from;
                let write = slot.saved_token != start.id.token || moved;
                slot.history.highest = start.id.token;
                slot.history.stopped = false;
                self.started_slots.insert(id.clone());
                slot.history.state_from = start.state_from.or(slot.history.state_from);
                let action = match placement {
                    None => SlotAction::Start(start),
                    Some(placement) => SlotAction::Admit(start, placement),
                };
                self.prepare_action(id, to, action, write);
            }
        }
    }

    /// Disarms the node before starting an instance that the guard's groups cannot contain, because the cluster must
    /// not rely on that instance's deadline. The first request is refused and makes the guard report that the node is
    /// not armed. The node repeats the request once the cluster has recorded that.
    fn disarm_before_start(&mut self, id: &SlotId, why: &str) -> Result<(), ExecutorError> {
        let now = boot_now();
        let already_disarmed = self.twin.is_disarmed_for(id);
        self.twin.disarm_for(id, why, now);
        if !already_disarmed {
            let text = format!("{id}: waits until the cluster knows that this node is not armed: {why}");
            return Err(ExecutorError::Failed(text));
        }
        Ok(())
    }

    /// Checks a start by the rules that the simulator tests.
    fn check_start(
        &self,
        id: &SlotId,
        start: &StartInstance,
        now: BootMs,
    ) -> Result<Admission, ExecutorError> {
        let Some(slot) = self.slots.get(id) else { return Err(ExecutorError::NoLease { slot: id.clone() }) };
        let guarded_slot = slot.to_guarded_slot(&self.boot);
        let patience = self.patience.patience_of(id, start.id.token);
        let admission =
            admit_start(&guarded_slot, start, patience, self.lease_valid_until(), now, GuardRules::ALL)
                .map_err(|refusal| convert_refusal(refusal, slot, start))?;
        if admission == Admission::Start
            && let Some(operation) = start.state_from
            && slot.history.state_from != start.state_from
            // The disk of a machine is installed before its start, which only resumes it.
            && !start.spec.keeps_machine_disk()
            && !self.layout.staging_dir(operation).is_dir()
        {
            let text =
                format!("{id}: the state copy of operation {operation} is not on this node; copy it first");
            return Err(ExecutorError::Failed(text));
        }
        Ok(admission)
    }

    /// Checks the lease again, because it may have expired since the start was admitted.
    pub(super) fn check_start_lease(
        &self,
        slot: &SupervisedSlot,
        start: &StartInstance,
        now: BootMs,
    ) -> Result<(), ExecutorError> {
        let ran_before = slot.to_guarded_slot(&self.boot).has_run_before(start);
        let isolation = self.patience.patience_of(&start.id.slot, start.id.token).apply_to(start.isolation);
        check_lease(isolation, ran_before, self.lease_valid_until(), now, GuardRules::ALL)
            .map_err(|refusal| convert_refusal(refusal, slot, start))
    }

    fn lease_valid_until(&self) -> Option<BootMs> {
        self.lease.map(|lease| lease.valid_until)
    }

    /// Ends a run so that its next one can start: the node found it unhealthy.
    fn replace_run(&mut self, id: &SlotId, start: StartInstance) {
        self.end_unhealthy_run(id);
        if let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) {
            run.next_start = Some(start);
        }
    }

    fn end_unhealthy_run(&mut self, id: &SlotId) {
        let now = boot_now();
        let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) else { return };
        if run.record.ending.is_none() {
            let stop = run.record.start.spec.stop;
            run.ask_to_end(ExitKind::Unhealthy, stop.signal, run.choose_grace(stop.grace), now);
            // If this fails, the run still ends here. A guard started meanwhile would take it over as running, and the
            // node would find it unhealthy again.
            let _ = self.runs.save(&run.record);
        }
        self.changed = true;
    }

    fn request_stop(&mut self, id: &SlotId, to: ReplyTo, stop: StopInstance) {
        let Some(slot) = self.slots.get_mut(id) else { return };
        let highest = slot.history.highest;
        if stop.token < highest {
            let error = ExecutorError::StaleToken { slot: id.clone(), token: stop.token, highest };
            return self.replies.push((to, GuardReply::Refused(error)));
        }
        if slot.history.stopped && slot.saved_token == stop.token {
            self.end_run(id, &stop);
            return self.replies.push((to, GuardReply::Done));
        }
        slot.history.highest = stop.token;
        slot.history.stopped = true;
        if slot.run.is_none() {
            slot.history.ended = None;
        }
        self.prepare_action(id, to, SlotAction::Stop(stop), true);
    }

    pub(super) fn end_run(&mut self, id: &SlotId, stop: &StopInstance) {
        let now = boot_now();
        let Some(run) = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut()) else { return };
        run.next_start = None;
        let has_stopped = run.settled_outcome().is_some();
        let grace = run.choose_grace(stop.grace);
        match &mut run.record.ending {
            // The node repeats its stop, which must not interrupt `after_stop`.
            None if has_stopped => {}
            Some(ending) => ending.kill_at = ending.kill_at.min(now + grace),
            None => {
                run.ask_to_end(ExitKind::Stopped, stop.signal, grace, now);
                self.log.write_line(&format!("{}: stopping, {}", run.record.start.id, stop.because));
                // If this fails, the run still ends here. A guard started meanwhile would take it over as running,
                // until the node repeats the stop or the lease ends.
                let _ = self.runs.save(&run.record);
                self.changed = true;
            }
        }
    }

    /// Stops every run by its own signal and grace period. No token is raised, so the claims stay as they are.
    pub fn stop_all_for_shutdown(&mut self) {
        let stops = self.list_runs().filter(|run| run.record.ending.is_none()).map(|run| {
            let start = &run.record.start;
            StopInstance {
                slot: start.id.slot.clone(),
                token: start.id.token,
                signal: start.spec.stop.signal,
                grace: start.spec.stop.grace,
                because: "the host is shutting down".to_owned(),
            }
        });
        for stop in stops.collect::<Vec<_>>() {
            self.end_run(&stop.slot, &stop);
        }
    }

    /// Orders all runs to be killed at once. Used when the hold pipe closes, for example at the end of a demo.
    pub fn kill_all(&mut self) {
        let now = boot_now();
        for slot in self.slots.values_mut() {
            if let Some(run) = slot.run.as_mut() {
                run.next_start = None;
                run.ask_to_end(ExitKind::Killed, libc::SIGKILL, Millis(0), now);
            }
        }
    }
}

fn convert_refusal(refusal: StartRefusal, slot: &SupervisedSlot, start: &StartInstance) -> ExecutorError {
    let id = start.id.slot.clone();
    match refusal {
        StartRefusal::StaleToken => {
            ExecutorError::StaleToken { slot: id, token: start.id.token, highest: slot.history.highest }
        }
        StartRefusal::StillRunning => {
            let running = slot.run.as_ref().map_or(&start.id, |run| &run.record.start.id).clone();
            ExecutorError::StillRunning { running }
        }
        StartRefusal::NoLease => ExecutorError::NoLease { slot: id },
    }
}
