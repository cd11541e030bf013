//! One simulated host: its drifting clocks, disk, guard, twin, running processes, and a node process that may be dead
//! or frozen.
//!
//! This module handles power, boots and pauses. It makes none of a node's decisions.

pub(super) mod addresses;
pub(super) mod agent;
pub(super) mod backups;
pub(super) mod bug_effects;
pub(super) mod cell;
pub(super) mod clone_copies;
pub(super) mod clone_record;
pub(super) mod clones;
pub(super) mod context;
pub(crate) mod copy_records;
mod copy_trust;
pub(super) mod data;
mod database_backups;
mod database_orders;
pub(super) mod database_server;
pub(super) mod disk;
pub(super) mod folders;
pub(super) mod guard;
pub(super) mod images;
pub(super) mod leader;
pub(super) mod live_migration;
pub(super) mod members;
pub(super) mod messages;
pub(super) mod node;
pub(super) mod node_memory;
pub(super) mod node_view;
pub(super) mod process;
pub(super) mod project_clones;
mod project_databases;
pub(super) mod shutdown;
mod sickness;
mod stack_chores;
pub(crate) mod standbys;
pub(super) mod story;
mod trials;
pub(super) mod view_bugs;

use quorate_model::ids::{BootId, MachineId, NodeId, RaftId};
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_state::command::NodeFacts;

use crate::host::context::SimContext;
use crate::host::disk::{SimDisk, machine_id};
use crate::host::messages::{LogHistory, SimEvent, SimMessage};
use crate::host::node_memory::SimNode;
use crate::host::process::{GuardBootState, GuardProcess, SickSpell, SimProcess, SimShutdown};
use crate::planted_bugs::SafetyRule;
use crate::raft_log::SimLog;
use crate::{CoverageEvent, releases};

#[derive(Debug, Clone, Copy)]
pub(super) struct HostPause {
    since_us: u64,
    /// True if the clock keeps running, as in a suspend. The clock of a paused virtual machine stops.
    clock_runs: bool,
}

/// Longer than any simulated lease plus the longest grace period and the time a kill takes.
const LONGEST_LEASE: Millis = Millis(6_000);

#[derive(Clone)]
pub(super) struct SimHost {
    pub(super) index: usize,
    pub(super) name: NodeId,
    /// How much faster than true time the host's clock runs, in parts per million.
    pub(super) drift_ppm: i64,
    /// How far its wall clock is off, in milliseconds.
    pub(super) wall_offset_ms: i64,
    /// The error that a time service states for that clock. `None` while it is not synchronised.
    pub(super) wall_error: Option<Millis>,
    pub(super) boots: u64,
    /// True if the host is a container. Restarting a container keeps the kernel's boot id and the state stored for it.
    pub(super) keeps_boot: bool,
    booted_us: u64,
    /// The time during this boot that the host's clock did not count.
    uncounted_us: u64,
    /// When its clock last went on after standing still, in this boot or an earlier one.
    pub(crate) stall_ended_us: u64,
    pub(super) paused: Option<HostPause>,
    /// When the host last resumed from a pause or suspend, in true microseconds.
    pub(super) resumed_at_us: Option<u64>,
    /// Until this time on its own clock, the host may hold a lease that a clock pause has prolonged.
    paused_lease_until: BootMs,
    /// The true time, in microseconds, since which deadlines have been enforced without interruption.
    pub(super) deadlines_held_since_us: Option<u64>,
    /// When both guard and twin last held its deadlines, by the clock of this boot.
    pub(super) last_armed_at: BootMs,
    /// When the guard last learned that lifted deadlines apply again.
    pub(super) deadlines_back_at_us: u64,
    /// When the guard last received new lease terms. New terms may shorten the lease that it held until then.
    pub(super) terms_taken_at_us: u64,
    pub(super) powered_on: bool,
    pub(super) shutdown: Option<SimShutdown>,
    /// True from the exit of a node that has handed everything over, until the next boot.
    pub(super) has_handed_over: bool,
    /// True if guard and twin have got SIGTERM since the node process last started.
    were_holders_signalled: bool,
    pub(super) disk: SimDisk,
    disk_count: u64,
    pub(super) guard_state: GuardBootState,
    pub(super) processes: Vec<SimProcess>,
    pub(super) guard: GuardProcess,
    /// The twin, where there is one.
    pub(super) twin: Option<GuardProcess>,
    pub(super) node: Option<Box<SimNode>>,
    pub(super) node_frozen: bool,
    /// When its node process last did anything.
    node_ran_at: BootMs,
    /// The sum of the node process's pauses that were too short to make a leader restart its silence timers.
    pub(super) unnoticed_pauses: Millis,
    /// Messages that arrived while the node was frozen or its host paused.
    pub(super) held_messages: Vec<(usize, LogHistory, SimMessage)>,
    /// The true time, in microseconds, at which operators notice that the host's data belong to a replaced history.
    pub(super) former_noticed_us: u64,
    /// The engine hangs until this true time, in microseconds.
    pub(super) engine_hangs_until: u64,
    /// The engine fails every start until this true time, in microseconds.
    pub(super) engine_fails_until: u64,
    /// The last sickness, which may be over.
    pub(super) sick_spell: Option<SickSpell>,
    pub(super) facts: NodeFacts,
    pub(super) witness: bool,
    pub(super) weight: u32,
}

impl SimHost {
    pub(super) fn new(index: usize, drift_ppm: i64, disk: SimDisk, facts: NodeFacts) -> Self {
        Self {
            index,
            name: facts.node.clone(),
            drift_ppm,
            wall_offset_ms: 0,
            wall_error: None,
            boots: 1,
            keeps_boot: false,
            booted_us: 0,
            uncounted_us: 0,
            stall_ended_us: 0,
            paused: None,
            paused_lease_until: BootMs(0),
            resumed_at_us: None,
            last_armed_at: BootMs(0),
            deadlines_held_since_us: None,
            deadlines_back_at_us: 0,
            terms_taken_at_us: 0,
            powered_on: true,
            shutdown: None,
            has_handed_over: false,
            were_holders_signalled: false,
            disk,
            disk_count: 1,
            guard_state: GuardBootState::default(),
            processes: Vec::new(),
            guard: GuardProcess::RUNNING,
            twin: facts.armed.then_some(GuardProcess::RUNNING),
            node: None,
            node_frozen: false,
            node_ran_at: BootMs(0),
            unnoticed_pauses: Millis(0),
            held_messages: Vec::new(),
            former_noticed_us: 0,
            engine_hangs_until: 0,
            engine_fails_until: 0,
            sick_spell: None,
            facts,
            witness: false,
            weight: 1,
        }
    }

    pub(super) fn boot_id(&self) -> BootId {
        boot_id(self.index, if self.keeps_boot { 1 } else { self.boots })
    }

    pub(super) fn machine_id(&self) -> MachineId {
        machine_id(self.index)
    }

    /// This host's own clock at a true time.
    pub(super) fn clock_at(&self, now_us: u64) -> BootMs {
        let paused_us = match self.paused {
            Some(HostPause { since_us, clock_runs: false }) => now_us.saturating_sub(since_us),
            _ => 0,
        };
        let since = i128::from(now_us.saturating_sub(self.booted_us + self.uncounted_us + paused_us));
        let own = since * i128::from(1_000_000 + self.drift_ppm) / 1_000_000_000;
        BootMs(5_000 + u64::try_from(own).unwrap_or(0))
    }

    /// How long the guard may still wait for an instance whose stop signal was lost.
    pub(super) fn measure_open_grace(&self, now_us: u64) -> Millis {
        let guard = &self.guard_state;
        let unsignalled = guard.registry.values().filter(|run| guard.lost_stop_signals.contains(&run.serial));
        let last_kill = unsignalled.filter_map(|run| Some(run.kill_at?.0)).max();
        last_kill.filter(|_| self.powered_on).map_or(Millis(0), |at| at.duration_since(self.clock_at(now_us)))
    }

    pub(super) fn wall_clock_at(&self, now_us: u64) -> WallMs {
        WallMs(true_wall_clock(now_us).0.saturating_add_signed(self.wall_offset_ms))
    }

    /// True if the host may hold a lease that a clock pause has prolonged.
    pub(super) fn may_hold_paused_lease(&self, now_us: u64) -> bool {
        self.clock_at(now_us) < self.paused_lease_until
    }

    /// True if the host is powered on and not paused.
    pub(super) fn is_running(&self) -> bool {
        self.powered_on && self.paused.is_none()
    }

    pub(super) fn can_guard_act(&self) -> bool {
        self.is_running() && self.guard.can_act()
    }

    /// True if both guard and twin can act now.
    pub(super) fn is_armed(&self) -> bool {
        self.can_guard_act() && self.twin.is_some_and(GuardProcess::can_act)
    }

    /// True if the guard or the twin is able to enforce the deadlines now.
    pub(super) fn can_hold_deadlines(&self) -> bool {
        self.is_running() && (self.guard.can_act() || self.twin.is_some_and(GuardProcess::can_act))
    }

    /// True if the guard or the twin enforces the deadlines now. A test may have switched the twin off.
    pub(super) fn are_deadlines_held(&self, ctx: &SimContext) -> bool {
        let twin = self.twin.is_some_and(GuardProcess::can_act) && !ctx.is_rule_off(SafetyRule::GuardTwin);
        self.is_running() && (twin || self.guard.can_act())
    }

    pub(super) fn find_process(&self, serial: u64) -> Option<&SimProcess> {
        self.processes.iter().find(|process| process.serial == serial)
    }

    /// True if the disk belongs to this machine and to the given Raft member.
    pub(super) fn is_member(&self, member: RaftId) -> bool {
        self.disk.machine == self.machine_id() && self.disk.raft_id == Some(member)
    }

    pub(super) fn is_engine_hung(&self, now_us: u64) -> bool {
        now_us < self.engine_hangs_until
    }

    pub(super) fn power_off(&mut self, ctx: &mut SimContext) {
        if !self.powered_on {
            return;
        }
        ctx.log_event(&self.name, format_args!("loses power"));
        self.powered_on = false;
        if ctx.has_bug(crate::planted_bugs::BugKind::CopyNumberIsNotSynced) {
            self.disk.folders.copy_numbers.clear();
        }
        self.shutdown = None;
        self.paused = None;
        self.last_armed_at = BootMs(0);
        for process in std::mem::take(&mut self.processes) {
            self.disk.folders.save_writes(&process, ctx.now_us);
            ctx.record_end(self.index, process, None);
        }
        if self.keeps_boot {
            self.guard_state.all_are_gone(self.clock_at(ctx.now_us));
        } else {
            self.guard_state = GuardBootState::default();
        }
        self.kill_node(ctx);
        self.guard = GuardProcess { alive: false, frozen: false };
        self.twin = self.twin.map(|_| GuardProcess { alive: false, frozen: false });
        (self.engine_fails_until, self.engine_hangs_until, self.sick_spell) = (0, 0, None);
    }

    /// A new boot, with nothing running.
    pub(super) fn power_on(&mut self, ctx: &mut SimContext) {
        if self.powered_on {
            return;
        }
        self.powered_on = true;
        self.has_handed_over = false;
        self.boots += 1;
        self.unnoticed_pauses = Millis(0);
        if !self.keeps_boot {
            self.booted_us = ctx.now_us;
            self.uncounted_us = 0;
            self.paused_lease_until = BootMs(0);
        }
        self.guard = GuardProcess::RUNNING;
        self.twin = self.twin.map(|_| GuardProcess::RUNNING);
        ctx.log_event(&self.name, format_args!("boots as {}", self.boot_id()));
        self.start_node(ctx);
    }

    pub(super) fn install_empty_disk(&mut self, ctx: &mut SimContext) {
        ctx.write_transcript(format_args!("{} has an empty disk", self.name));
        self.kill_node(ctx);
        self.disk_count += 1;
        self.disk = SimDisk::new(self.index, self.disk_count, None, SimLog::default());
        // The guard's registry is not on that disk: the tokens accepted for running instances still count.
        let running = self.guard_state.registry.iter().filter(|(_, known)| known.phase.may_run());
        self.disk.highest_tokens = running.map(|(slot, known)| (slot.clone(), known.token)).collect();
        self.set_history(ctx, LogHistory::NONE);
    }

    /// Records that the host's disk now belongs to this history.
    pub(super) fn set_history(&mut self, ctx: &mut SimContext, history: LogHistory) {
        ctx.disk_histories[self.index] = history;
    }

    /// Removes identity and log from the disk, as operators do, so that the host rejoins as a new node. Its instances
    /// keep running.
    pub(super) fn remove_identity(&mut self, ctx: &mut SimContext) {
        if self.disk.machine != self.machine_id() {
            return self.install_empty_disk(ctx);
        }
        ctx.write_transcript(format_args!("{} is to join anew", self.name));
        self.kill_node(ctx);
        self.disk_count += 1;
        self.disk = self.disk.without_identity(self.index, self.disk_count);
        self.set_history(ctx, LogHistory::NONE);
    }

    pub(super) fn pause(&mut self, ctx: &mut SimContext, clock_runs: bool) {
        if self.is_running() {
            ctx.log_event(&self.name, format_args!("stands still"));
            self.paused = Some(HostPause { since_us: ctx.now_us, clock_runs });
        }
    }

    pub(super) fn resume(&mut self, ctx: &mut SimContext) {
        let Some(pause) = self.paused.take() else { return };
        if !pause.clock_runs {
            self.uncounted_us += ctx.now_us.saturating_sub(pause.since_us);
            self.stall_ended_us = ctx.now_us;
            self.paused_lease_until = self.clock_at(ctx.now_us) + LONGEST_LEASE;
        }
        self.resumed_at_us = Some(ctx.now_us);
        self.deadlines_held_since_us = None;
        ctx.log_event(&self.name, format_args!("goes on"));
        self.deliver_held_messages(ctx);
    }

    /// Detects that the node process was paused. Must be called before the process does anything else.
    pub(super) fn notice_pause(&mut self, now_us: u64) {
        /// Longer than the time between two ticks.
        const SHORTEST_PAUSE: Millis = Millis(100);
        let now = self.clock_at(now_us);
        let pause = now.duration_since(std::mem::replace(&mut self.node_ran_at, now));
        let Some(node) = self.node.as_mut().filter(|_| pause > SHORTEST_PAUSE) else { return };
        match node.state.cluster.settings.terms.listening_start_after(pause, now) {
            Some(since) => node.replica.leader_since = since,
            None => self.unnoticed_pauses = self.unnoticed_pauses + pause,
        }
    }

    /// Kills the node process; unsynced log entries are lost.
    pub(super) fn kill_node(&mut self, ctx: &mut SimContext) {
        if self.node.take().is_some() {
            ctx.log_event(&self.name, format_args!("node process ends"));
        }
        let before = self.disk.log.last_index();
        self.disk.log.drop_unsynced();
        if self.disk.log.last_index() < before {
            ctx.count_event(CoverageEvent::LogTailsLost);
        }
        self.facts.shutdown = None;
        self.node_frozen = false;
        self.held_messages.clear();
    }

    /// Starts the node process, unless its data belong to another machine, a later release or no cluster.
    pub(super) fn start_node(&mut self, ctx: &mut SimContext) {
        if !self.is_running() || self.node.is_some() || self.shutdown.is_some() {
            return;
        }
        self.were_holders_signalled = false;
        if self.disk.machine != self.machine_id() {
            ctx.count_event(CoverageEvent::CopiesRefused);
            ctx.log_event(&self.name, format_args!("refuses the data of {}", self.disk.machine));
            return;
        }
        if let Some(why) = releases::data_refusal(self, ctx) {
            ctx.count_event(CoverageEvent::StartsRefusedByData);
            ctx.log_event(&self.name, format_args!("does not start release {}: {why}", self.facts.release));
            return;
        }
        let Some(node) = SimNode::start_from_disk(self, ctx) else { return };
        ctx.log_event(&self.name, format_args!("node process starts at revision {}", node.state.revision));
        // When a new node process connects, a real guard closes the old session, so late renewals from it are dropped.
        self.guard_state.newest_renewal = (node.session, 0);
        self.node = Some(Box::new(node));
    }

    /// Resumes a frozen process, which then gets all waiting messages at once.
    pub(super) fn thaw_node(&mut self, ctx: &mut SimContext) {
        if !self.node_frozen {
            return;
        }
        self.node_frozen = false;
        ctx.log_event(&self.name, format_args!("node process goes on"));
        self.deliver_held_messages(ctx);
    }

    fn deliver_held_messages(&mut self, ctx: &mut SimContext) {
        for (from, history, message) in std::mem::take(&mut self.held_messages) {
            let delay = ctx.random.draw_below(5_000);
            ctx.schedule_after(delay, SimEvent::Deliver { from, history, to: self.index, message });
        }
    }
}

/// What a wall clock that is not off shows at a true time.
pub(super) fn true_wall_clock(now_us: u64) -> WallMs {
    WallMs(3_600_000 + now_us / 1_000)
}

pub(super) fn boot_id(host: usize, boots: u64) -> BootId {
    BootId(format!("boot-{host}-{boots}"))
}
