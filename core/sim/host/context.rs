//! What all hosts share: true time, the event queue, randomness, the network, the transcript, and the record of what
//! truly happened, for the checkers.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{Arguments, Write as _};
use std::sync::Arc;

use quorate_model::ids::{InstanceId, NodeId, OperationId, RaftId, Revision, ServiceName};
use quorate_model::observation::{ExitKind, Observed};
use quorate_model::units::BootMs;
use quorate_state::command::Proposal;
use quorate_state::event::{Event, EventRecord};
use quorate_state::plan_report::Plan;
use quorate_state::{Answer, Rejection, State};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::faults::SimFenceDevice;
use crate::ground_truth::TrueEvent;
use crate::host::messages::{GuardCall, LogHistory, ProposalOrigin, SimEvent, SimMessage};
use crate::host::process::{ServiceBehaviour, SimProcess};
use crate::host::story::StoryLine;
use crate::host::{SimHost, story};
use crate::network::SimNetwork;
use crate::planted_bugs::{BugKind, PlantedBugs, SafetyRule};
use crate::raft_log::SimLogEntry;
use crate::random::SimRandom;
use crate::{CoverageEvent, releases};

/// How many transcript lines a violation report includes.
const LAST_LINES: usize = 60;

/// Everything that hosts share.
#[derive(Clone)]
pub(crate) struct SimContext {
    pub(crate) now_us: u64,
    pub(crate) random: SimRandom,
    pub(crate) step_count: u64,
    pub(crate) coverage: BTreeMap<CoverageEvent, u64>,
    pub(crate) network: SimNetwork,
    pub(crate) healed: bool,
    pub(crate) queue: BTreeMap<(u64, u64), SimEvent>,
    pub(crate) last_sequence: u64,
    pub(crate) last_serial: u64,
    pub(crate) hosts_by_name: BTreeMap<NodeId, usize>,
    pub(crate) hosts_by_raft_id: BTreeMap<RaftId, usize>,
    pub(crate) behaviours: BTreeMap<ServiceName, ServiceBehaviour>,
    pub(crate) fence_devices: Vec<SimFenceDevice>,
    /// The newest revision applied anywhere.
    pub(crate) newest_revision: Revision,
    /// The log history that the last recovery started, or the first one.
    pub(crate) current_history: LogHistory,
    /// The history of each host's disk.
    pub(crate) disk_histories: Vec<LogHistory>,
    pub(crate) true_events: Vec<TrueEvent>,
    pub(crate) planted_bugs: PlantedBugs,
    /// No random faults: only the script's steps happen.
    pub(crate) no_random_faults: bool,
    /// True once there has been a fault other than a sick host.
    pub(crate) has_had_outage: bool,
    /// The newest revision at the previous look at a world that is slow to settle. Jobs can keep the log so busy that some
    /// replica is always an entry behind, so it is then enough for each to have reached this one.
    pub(crate) awaited_revision: Option<Revision>,
    pub(crate) last_lines: VecDeque<String>,
    pub(crate) transcript: Option<Vec<String>>,
    /// The human-readable story, if one is being recorded.
    pub(crate) story: Option<Vec<StoryLine>>,
    /// True if somebody watches the views of this world, so that nodes exchange their rows with every probe.
    pub(crate) builds_views: bool,
    /// True in the worlds that judge choices, which must be cheap. Their plans and views are not checked, their hosts
    /// tick slowly while nothing is committed, and a fenced host stays off.
    pub(crate) judges_choices: bool,
    pub(crate) is_site: bool,
    /// True in the sites that deploy by releases. Only their nodes report on images.
    pub(crate) has_releases: bool,
    /// If true, instances linger and wait for their minimum uptime as their specs say. Drawn worlds are too short for that.
    pub(crate) has_real_waits: bool,
    pub(crate) last_commit_us: u64,
    pub(crate) transcript_hash: u64,
    /// The release to which a downgrade goes back.
    pub(crate) older_release: &'static str,
    /// Every clone that has booted.
    pub(crate) clones: Vec<super::clone_record::SimClone>,
    /// Set in worlds that have jobs.
    pub(crate) job_random: Option<SimRandom>,
    /// Set in a world that is a cell.
    pub(crate) cell_setup: Option<quorate_reconcile::cell::CellSetup>,
    /// True if this world is the parent of a cell.
    pub(crate) has_cell: bool,
    /// Messages for the paired world (cell or parent), each with the sending host.
    pub(crate) outbox: Vec<(usize, SimMessage)>,
    pub(crate) members: super::members::SimMembers,
    pub(crate) copy_truth: super::copy_records::CopyTruth,
    pub(crate) repository: super::backups::SimRepository,
    pub(crate) database_server: super::database_server::SimDatabaseServer,
    pub(crate) clone_data: super::clone_copies::SimCloneData,
}

impl SimContext {
    pub(crate) fn has_planted_bugs(&self) -> bool {
        self.planted_bugs != PlantedBugs::default()
    }

    pub(crate) fn has_bug(&self, bug: BugKind) -> bool {
        self.planted_bugs.has_bug(bug)
    }

    pub(crate) fn is_rule_off(&self, rule: SafetyRule) -> bool {
        self.planted_bugs.is_rule_off(rule)
    }

    pub(crate) fn count_event(&mut self, what: CoverageEvent) {
        *self.coverage.entry(what).or_insert(0) += 1;
    }

    pub(crate) fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    /// True if random faults may still occur.
    pub(crate) fn may_fail_randomly(&self) -> bool {
        !self.healed && !self.no_random_faults
    }

    /// By how much the time between two ticks of a host is stretched. The longest stretched time is still shorter than
    /// a pause that a node notices, and leaves the guard time to kill within its margin.
    pub(crate) fn tick_stretch(&self) -> u64 {
        const BUSY_US: u64 = 300_000;
        let is_idle = self.now_us > self.last_commit_us + BUSY_US;
        if (self.judges_choices || self.is_site) && is_idle { 3 } else { 1 }
    }

    pub(crate) fn schedule_after(&mut self, delay_us: u64, event: SimEvent) {
        self.last_sequence += 1;
        self.queue.insert((self.now_us + delay_us, self.last_sequence), event);
    }

    pub(crate) fn send_message(&mut self, from: usize, to: usize, message: SimMessage) {
        let [first, second] = self.network.draw_delays(from, to, self.now_us, &mut self.random);
        let history = self.disk_histories[from];
        if let Some(delay) = second {
            self.schedule_after(delay, SimEvent::Deliver { from, history, to, message: message.clone() });
        }
        match first {
            Some(delay) => self.schedule_after(delay, SimEvent::Deliver { from, history, to, message }),
            None => self.count_event(CoverageEvent::MessagesLost),
        }
    }

    /// Sends a message to a node by name. The node may be a cell.
    pub(crate) fn send_to_node(&mut self, from: usize, to: &NodeId, message: SimMessage) {
        match self.host_by_name(to) {
            Some(to) => self.send_message(from, to, message),
            None if self.has_cell => self.outbox.push((from, message)),
            None => {}
        }
    }

    /// Sends a call to the host's own guard: mostly in order, sometimes late or twice.
    pub(crate) fn call_guard(&mut self, host: &SimHost, call: GuardCall) {
        let late = if self.random.has_chance(5) { self.random.draw_below(60_000) } else { 0 };
        let delay = self.random.draw_between(300, 4_000) + late;
        if self.may_fail_randomly() && self.random.has_chance(3) {
            let again = SimEvent::GuardCall { host: host.index, boots: host.boots, call: call.clone() };
            let delay = delay + self.random.draw_below(150_000);
            self.schedule_after(delay, again);
        }
        self.schedule_after(delay, SimEvent::GuardCall { host: host.index, boots: host.boots, call });
    }

    pub(crate) fn send_answer(&mut self, origin: ProposalOrigin, answer: Answer) {
        let lost = self.may_fail_randomly() && self.random.has_chance(8);
        let delay = self.random.draw_between(500, 20_000);
        match origin {
            ProposalOrigin::Nobody => {}
            ProposalOrigin::Client(_) | ProposalOrigin::Joiner { .. } if lost => {}
            ProposalOrigin::Client(request) => {
                self.schedule_after(delay, SimEvent::RequestAnswered { request, answer });
            }
            ProposalOrigin::Joiner { host, disk } => {
                self.schedule_after(delay, SimEvent::Admitted { host, disk, answer });
            }
        }
    }

    /// Refuses a command that some node cannot read yet. The refusal is not stored, so the operator may retry.
    pub(crate) fn refuse_unreadable(&mut self, origin: ProposalOrigin, why: &Rejection) {
        self.count_event(CoverageEvent::NewCommandsRefused);
        if let ProposalOrigin::Client(request) = origin {
            self.schedule_after(2_000, SimEvent::RequestUnreadable { request, why: why.to_string() });
        }
    }

    pub(crate) fn host_by_raft_id(&self, id: RaftId) -> Option<usize> {
        self.hosts_by_raft_id.get(&id).copied()
    }

    pub(crate) fn host_by_name(&self, node: &NodeId) -> Option<usize> {
        self.hosts_by_name.get(node).copied()
    }

    pub(crate) fn node_names(&self) -> Vec<NodeId> {
        self.hosts_by_name.keys().cloned().collect()
    }

    pub(crate) fn service_behaviour(&self, service: &ServiceName) -> ServiceBehaviour {
        self.behaviours.get(service).copied().unwrap_or_default()
    }

    pub(crate) fn fence_device(&self, target: usize) -> SimFenceDevice {
        self.fence_devices.get(target).copied().unwrap_or_default()
    }

    pub(crate) fn write_transcript(&mut self, what: Arguments<'_>) {
        let mut line = String::new();
        let s = self.now_us / 1_000_000;
        let us = self.now_us % 1_000_000;
        // Writing to a string cannot fail.
        let _ = write!(line, "{s:>4}.{us:06} {what}");
        self.transcript_hash = xxh3_64_with_seed(line.as_bytes(), self.transcript_hash);
        if let Some(transcript) = &mut self.transcript {
            transcript.push(line.clone());
        }
        self.last_lines.push_back(line);
        if self.last_lines.len() > LAST_LINES {
            self.last_lines.pop_front();
        }
    }

    // Records of what truly happens, for the checkers.

    pub(crate) fn record_start(&mut self, host: usize, process: SimProcess) {
        self.write_transcript(format_args!(
            "host {host} runs {}@{} restart {}",
            process.slot, process.token, process.restart
        ));
        story::tell_start(self, host, &process);
        self.true_events.push(TrueEvent::Spawned { host, process });
    }

    /// Records that a process ended. `end` is `None` if its host lost power.
    pub(crate) fn record_end(&mut self, host: usize, process: SimProcess, end: Option<ExitKind>) {
        self.write_transcript(format_args!("host {host} ends {}@{}", process.slot, process.token));
        story::tell_end(self, host, &process, end);
        self.true_events.push(TrueEvent::Ended { host, process, end });
    }

    pub(crate) fn record_fetch(&mut self, from: usize, to: usize, operation: OperationId) {
        self.true_events.push(TrueEvent::StateFetched { from, to, operation });
    }

    pub(crate) fn record_installed_state(
        &mut self,
        host: usize,
        id: &InstanceId,
        operation: OperationId,
        content: u64,
    ) {
        let slot = id.slot.clone();
        let token = id.token;
        self.true_events.push(TrueEvent::StateInstalled { host, slot, token, operation, content });
    }

    pub(crate) fn record_heartbeat(&mut self, host: &SimHost, session: u64, heartbeat: u64, at: BootMs) {
        let armed = host.is_armed() && !host.guard_state.deadlines_lifted;
        let host = host.index;
        self.true_events.push(TrueEvent::HeartbeatSent { host, session, heartbeat, at, armed });
    }

    pub(crate) fn record_applied(
        &mut self,
        host: usize,
        state: &State,
        entry: &SimLogEntry,
        events: &[Arc<EventRecord>],
    ) {
        let revision = state.revision;
        let hash = state.hash();
        let history = self.disk_histories[host];
        let epoch = state.cluster.epoch;
        if history == self.current_history && revision > self.newest_revision {
            self.record_commit(state, entry, events);
            self.newest_revision = revision;
            events.iter().for_each(|record| story::tell_decision(self, record));
        }
        let needs_state = |record: &Arc<EventRecord>| {
            matches!(
                record.event,
                Event::OperationEnded { .. }
                    | Event::InventoryTaken { .. }
                    | Event::ServiceDeployed { .. }
                    | Event::Noted { .. }
            ) || (state.cluster.recovery.is_some()
                && matches!(record.event, Event::Granted { .. } | Event::ClaimEnded { .. }))
        };
        let entry = releases::effective_entry(state, entry);
        let state = events.iter().any(needs_state).then(|| Box::new(state.clone()));
        let events = events.to_vec();
        self.true_events.push(TrueEvent::Applied {
            host,
            history,
            epoch,
            revision,
            hash,
            entry,
            events,
            state,
        });
    }

    /// Records that an entry was committed in the current history.
    pub(crate) fn record_commit(&mut self, state: &State, entry: &SimLogEntry, events: &[Arc<EventRecord>]) {
        self.last_commit_us = self.now_us;
        let state = Box::new(state.clone());
        let entry = entry.clone();
        let events = events.to_vec();
        self.true_events.push(TrueEvent::Committed { state, entry, events });
    }

    /// Records that a recovery at revision `at` started a new history, which is certain to keep all entries up to
    /// `kept`.
    pub(crate) fn record_fork(&mut self, kept: Revision, at: Revision) {
        self.true_events.push(TrueEvent::Forked { kept, at, history: self.current_history });
    }

    pub(crate) fn record_refusal(&mut self, proposal: &Proposal, why: &Rejection) {
        self.count_event(CoverageEvent::PlansRefused);
        self.write_transcript(format_args!("refused to the planner: {:?}: {why}", proposal.command));
        self.true_events.push(TrueEvent::Refused(Box::new(proposal.clone()), why.to_string()));
    }

    pub(crate) fn record_acceptance(&mut self, proposal: &Proposal) {
        self.true_events.push(TrueEvent::Accepted(Box::new(proposal.command.clone())));
    }

    pub(crate) fn record_plan(&mut self, state: &State, observed: Observed, plan: &Plan) {
        if self.judges_choices {
            return;
        }
        let planned = Box::new((state.clone(), observed, plan.clone()));
        self.true_events.push(TrueEvent::Planned(planned));
    }
}
