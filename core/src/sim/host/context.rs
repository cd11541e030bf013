//! What all hosts share: true time, the event queue, randomness, the network, the transcript, and the record of what
//! truly happened, for the checkers.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{Arguments, Write as _};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::command::Proposal;
use crate::event::{Event, EventRecord};
use crate::ids::{InstanceId, NodeId, OperationId, RaftId, Revision, ServiceName, SlotId};
use crate::lease::LeaseAnswer;
use crate::level::FeatureLevel;
use crate::observation::{DeletedData, ExitKind, NodeReport, Observed, StateHash};
use crate::plan_report::Plan;
use crate::sim::CoverageEvent;
use crate::sim::host::folders::Writes;
use crate::sim::host::guard::GuardCall;
use crate::sim::host::live_migration::MigrationMessage;
use crate::sim::host::node_view::SimLeaderReport;
use crate::sim::host::story;
use crate::sim::host::story::StoryLine;
use crate::sim::host::{SimHost, SimProcess};
use crate::sim::invariants::TrueEvent;
use crate::sim::network::SimNetwork;
use crate::sim::planted_bugs::{BugKind, PlantedBugs, SafetyRule};
use crate::sim::raft_log::{SimLogEntry, SimRaftMessage};
use crate::sim::random::SimRandom;
use crate::sim::releases;
use crate::sim::script::StepAction;
use crate::sim::world_setup::{ServiceBehaviour, SimFenceDevice};
use crate::state::{Answer, Rejection, State};
use crate::units::BootMs;

/// How many of the last lines a violation report has.
const LAST_LINES: usize = 60;

/// What a node process reports to the leader at intervals.
#[derive(Debug, Clone)]
pub(in crate::sim) struct SimHeartbeat {
    pub(in crate::sim) session: u64,
    pub(in crate::sim) report: Arc<NodeReport>,
    /// The feature level that its release can read.
    pub(in crate::sim) level: FeatureLevel,
    /// Its state folders.
    pub(in crate::sim) folders: Option<Arc<DeletedData>>,
    /// The hashes of its recent States. Release 0.1 reports none.
    pub(in crate::sim) hashes: Option<Vec<StateHash>>,
    pub(in crate::sim) wall_clock: crate::units::WallMs,
}

/// What hosts send one another.
#[derive(Debug, Clone)]
pub(in crate::sim) enum SimMessage {
    Log {
        from: RaftId,
        to: RaftId,
        message: SimRaftMessage,
    },
    /// Sent to a member of a history that is over.
    HistoryOver,
    Heartbeat(SimHeartbeat),
    LeaseAnswer {
        session: u64,
        answer: LeaseAnswer,
        leader_report: Option<Arc<SimLeaderReport>>,
    },
    Propose {
        proposal: Box<Proposal>,
        origin: ProposalOrigin,
        hops: u32,
    },
    LiveMigration {
        operation: OperationId,
        message: MigrationMessage,
    },
    StateRequest {
        operation: OperationId,
        pass: u32,
        slot: SlotId,
    },
    StateReply {
        operation: OperationId,
        pass: u32,
        /// `None` if the source does not have the data.
        content: Option<Writes>,
    },
    /// An agent asks who leads.
    FindLeader,
    LeaderHint {
        term: u64,
        leader: RaftId,
    },
    Part {
        session: u64,
        part: Arc<State>,
    },
    /// For the leader of a cell.
    FromParent(Box<SimMessage>),
}

/// The history of the log to which a disk belongs. A recovery begins a new one, which shares its first entries with the
/// one before. Epochs, and a restored cluster's new secret, keep their members apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(in crate::sim) struct LogHistory {
    /// Raised by each restore: members of other clusters are rejected.
    pub(in crate::sim) cluster: u32,
    /// Counted by forced quorums and restores alike; 0 where a disk belongs to none yet.
    pub(in crate::sim) number: u32,
}

impl LogHistory {
    pub(in crate::sim) const FIRST: Self = Self { cluster: 1, number: 1 };
    pub(in crate::sim) const NONE: Self = Self { cluster: 0, number: 0 };
}

/// Who waits for the answer to a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::sim) enum ProposalOrigin {
    Nobody,
    Client(usize),
    /// A host that asks to be admitted with a new disk.
    Joiner {
        host: usize,
        disk: u64,
    },
}

/// A fencing attempt under way: who makes it, and whether a quorum stood behind it.
#[derive(Debug, Clone, Copy)]
pub(in crate::sim) struct SimFenceAttempt {
    pub(in crate::sim) by: usize,
    pub(in crate::sim) session: u64,
    pub(in crate::sim) target: usize,
    pub(in crate::sim) operation: OperationId,
    pub(in crate::sim) attempt: u32,
    pub(in crate::sim) quorate: bool,
}

/// What is to happen at a moment.
#[derive(Debug)]
pub(in crate::sim) enum SimEvent {
    TickHost {
        host: usize,
    },
    Deliver {
        from: usize,
        /// The history that the sender was a member of, as it sent this.
        history: LogHistory,
        to: usize,
        message: SimMessage,
    },
    GuardCall {
        host: usize,
        boots: u64,
        call: GuardCall,
    },
    SpawnProcess {
        host: usize,
        boots: u64,
        slot: SlotId,
        serial: u64,
    },
    EndProcess {
        host: usize,
        serial: u64,
        kind: ExitKind,
    },
    StartFence(SimFenceAttempt),
    CutPower(SimFenceAttempt),
    ReadPowerState(SimFenceAttempt),
    PowerOn {
        host: usize,
    },
    StartNode {
        host: usize,
    },
    StartGuard {
        host: usize,
    },
    ThawNode {
        host: usize,
    },
    ThawGuard {
        host: usize,
    },
    StartTwin {
        host: usize,
    },
    ThawTwin {
        host: usize,
    },
    ResumeHost {
        host: usize,
    },
    /// Operators see to hosts that are in no cluster.
    RejoinHosts,
    Admitted {
        host: usize,
        disk: u64,
        answer: Answer,
    },
    /// Operators force a quorum of these hosts, all others being gone.
    ForceQuorum {
        survivors: Vec<usize>,
        ms: u64,
        crash: bool,
    },
    RunStep(StepAction),
    /// All nodes probe one another, for their screens.
    ProbeLinks,
    /// The expectations for this moment are checked.
    CheckExpectations,
    OperatorTurn,
    SendRequest {
        request: usize,
    },
    RequestAnswered {
        request: usize,
        answer: Answer,
    },
    /// Some node cannot read yet what an operator asked for.
    RequestUnreadable {
        request: usize,
        why: String,
    },
    Heal,
    LiftRestrictions,
    CheckSettled,
}

/// Everything that hosts share.
pub(in crate::sim) struct SimContext {
    /// True time in microseconds.
    pub(in crate::sim) now_us: u64,
    pub(in crate::sim) random: SimRandom,
    pub(in crate::sim) step_count: u64,
    pub(in crate::sim) coverage: BTreeMap<CoverageEvent, u64>,
    pub(in crate::sim) network: SimNetwork,
    pub(in crate::sim) healed: bool,
    pub(in crate::sim) queue: BTreeMap<(u64, u64), SimEvent>,
    pub(in crate::sim) last_sequence: u64,
    pub(in crate::sim) last_serial: u64,
    pub(in crate::sim) hosts_by_name: BTreeMap<NodeId, usize>,
    pub(in crate::sim) hosts_by_raft_id: BTreeMap<RaftId, usize>,
    pub(in crate::sim) behaviours: BTreeMap<ServiceName, ServiceBehaviour>,
    pub(in crate::sim) fence_devices: Vec<SimFenceDevice>,
    /// The newest revision applied anywhere.
    pub(in crate::sim) newest_revision: Revision,
    /// The history that goes on.
    pub(in crate::sim) current_history: LogHistory,
    /// The history of each host's disk.
    pub(in crate::sim) disk_histories: Vec<LogHistory>,
    pub(in crate::sim) true_events: Vec<TrueEvent>,
    pub(in crate::sim) planted_bugs: PlantedBugs,
    /// No random faults: only the script's steps happen.
    pub(in crate::sim) no_random_faults: bool,
    pub(in crate::sim) last_lines: VecDeque<String>,
    pub(in crate::sim) transcript: Option<Vec<String>>,
    /// The story for people, if it is wanted.
    pub(in crate::sim) story: Option<Vec<StoryLine>>,
    /// Are views built for this world?
    pub(in crate::sim) builds_views: bool,
    pub(in crate::sim) transcript_hash: u64,
    /// The release to which a downgrade goes back.
    pub(in crate::sim) older_release: &'static str,
    /// Set in worlds that have jobs.
    pub(in crate::sim) job_random: Option<SimRandom>,
    /// Set in a world that is a cell.
    pub(in crate::sim) cell_setup: Option<crate::cell::CellSetup>,
    /// Is it the parent of one?
    pub(in crate::sim) has_cell: bool,
    /// What goes to the other of those two worlds, and from which host.
    pub(in crate::sim) outbox: Vec<(usize, SimMessage)>,
}

impl SimContext {
    pub(in crate::sim) fn has_planted_bugs(&self) -> bool {
        self.planted_bugs != PlantedBugs::default()
    }

    pub(in crate::sim) fn has_bug(&self, plant: BugKind) -> bool {
        self.planted_bugs.has_bug(plant)
    }

    pub(in crate::sim) fn is_rule_off(&self, rule: SafetyRule) -> bool {
        self.planted_bugs.is_rule_off(rule)
    }

    pub(in crate::sim) fn count_event(&mut self, what: CoverageEvent) {
        *self.coverage.entry(what).or_insert(0) += 1;
    }

    pub(in crate::sim) fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    /// May things still go wrong?
    pub(in crate::sim) fn may_fail_randomly(&self) -> bool {
        !self.healed && !self.no_random_faults
    }

    pub(in crate::sim) fn schedule_after(&mut self, delay_us: u64, happening: SimEvent) {
        self.last_sequence += 1;
        self.queue.insert((self.now_us + delay_us, self.last_sequence), happening);
    }

    pub(in crate::sim) fn send_message(&mut self, from: usize, to: usize, message: SimMessage) {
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

    /// The same to a node by its name, which may be a cell.
    pub(in crate::sim) fn send_to_node(&mut self, from: usize, to: &NodeId, message: SimMessage) {
        match self.host_by_name(to) {
            Some(to) => self.send_message(from, to, message),
            None if self.has_cell => self.outbox.push((from, message)),
            None => {}
        }
    }

    /// Sends a call to the host's own guard: mostly in order, sometimes late or twice.
    pub(in crate::sim) fn call_guard(&mut self, host: &SimHost, call: GuardCall) {
        let late = if self.random.has_chance(5) { self.random.draw_below(60_000) } else { 0 };
        let delay = self.random.draw_between(300, 4_000) + late;
        if self.may_fail_randomly() && self.random.has_chance(3) {
            let again = SimEvent::GuardCall { host: host.index, boots: host.boots, call: call.clone() };
            let delay = delay + self.random.draw_below(150_000);
            self.schedule_after(delay, again);
        }
        self.schedule_after(delay, SimEvent::GuardCall { host: host.index, boots: host.boots, call });
    }

    pub(in crate::sim) fn send_answer(&mut self, origin: ProposalOrigin, answer: Answer) {
        let lost = self.may_fail_randomly() && self.random.has_chance(8);
        let delay = self.random.draw_between(500, 20_000);
        match origin {
            ProposalOrigin::Nobody => {}
            ProposalOrigin::Client(_) | ProposalOrigin::Joiner { .. } if lost => {}
            ProposalOrigin::Client(ask) => {
                self.schedule_after(delay, SimEvent::RequestAnswered { request: ask, answer });
            }
            ProposalOrigin::Joiner { host, disk } => {
                self.schedule_after(delay, SimEvent::Admitted { host, disk, answer });
            }
        }
    }

    /// Refuses what some node cannot read yet. The refusal is not remembered, so the operator may ask again.
    pub(in crate::sim) fn refuse_unreadable(&mut self, origin: ProposalOrigin, why: &Rejection) {
        self.count_event(CoverageEvent::NewCommandsRefused);
        if let ProposalOrigin::Client(ask) = origin {
            self.schedule_after(2_000, SimEvent::RequestUnreadable { request: ask, why: why.to_string() });
        }
    }

    pub(in crate::sim) fn host_by_raft_id(&self, id: RaftId) -> Option<usize> {
        self.hosts_by_raft_id.get(&id).copied()
    }

    pub(in crate::sim) fn host_by_name(&self, node: &NodeId) -> Option<usize> {
        self.hosts_by_name.get(node).copied()
    }

    /// The names of all nodes.
    pub(in crate::sim) fn node_names(&self) -> Vec<NodeId> {
        self.hosts_by_name.keys().cloned().collect()
    }

    pub(in crate::sim) fn service_behaviour(&self, service: &ServiceName) -> ServiceBehaviour {
        self.behaviours.get(service).copied().unwrap_or_default()
    }

    pub(in crate::sim) fn fence_device(&self, target: usize) -> SimFenceDevice {
        self.fence_devices.get(target).copied().unwrap_or_default()
    }

    /// Adds a line to the transcript.
    pub(in crate::sim) fn write_transcript(&mut self, what: Arguments<'_>) {
        let mut line = String::new();
        let (s, us) = (self.now_us / 1_000_000, self.now_us % 1_000_000);
        // Writing to a string cannot fail.
        let _ = write!(line, "{s:>4}.{us:06} {what}");
        self.transcript_hash = xxh3_64_with_seed(line.as_bytes(), self.transcript_hash);
        if let Some(kept) = &mut self.transcript {
            kept.push(line.clone());
        }
        self.last_lines.push_back(line);
        if self.last_lines.len() > LAST_LINES {
            self.last_lines.pop_front();
        }
    }

    // Records of what truly happens, for the checkers.

    pub(in crate::sim) fn record_start(&mut self, host: usize, process: SimProcess) {
        self.write_transcript(format_args!(
            "host {host} runs {}@{} restart {}",
            process.slot, process.token, process.restart
        ));
        story::tell_start(self, host, &process);
        self.true_events.push(TrueEvent::Spawned { host, process });
    }

    /// A process is gone; without a reason its host went.
    pub(in crate::sim) fn record_end(&mut self, host: usize, process: SimProcess, end: Option<ExitKind>) {
        self.write_transcript(format_args!("host {host} ends {}@{}", process.slot, process.token));
        story::tell_end(self, host, &process, end);
        self.true_events.push(TrueEvent::Ended { host, process, end });
    }

    pub(in crate::sim) fn record_fetch(&mut self, from: usize, to: usize, operation: OperationId) {
        self.true_events.push(TrueEvent::StateFetched { from, to, operation });
    }

    pub(in crate::sim) fn record_installed_state(
        &mut self,
        host: usize,
        id: &InstanceId,
        operation: OperationId,
        content: u64,
    ) {
        let (slot, token) = (id.slot.clone(), id.token);
        self.true_events.push(TrueEvent::StateInstalled { host, slot, token, operation, content });
    }

    pub(in crate::sim) fn record_heartbeat(
        &mut self,
        host: &SimHost,
        session: u64,
        heartbeat: u64,
        at: BootMs,
    ) {
        let (armed, host) = (host.is_armed() && !host.guard_state.deadlines_lifted, host.index);
        self.true_events.push(TrueEvent::HeartbeatSent { host, session, heartbeat, at, armed });
    }

    pub(in crate::sim) fn record_applied(
        &mut self,
        host: usize,
        state: &State,
        entry: &SimLogEntry,
        events: &[Arc<EventRecord>],
    ) {
        let (revision, hash) = (state.revision, state.hash());
        let (history, epoch) = (self.disk_histories[host], state.cluster.epoch);
        if history == self.current_history && revision > self.newest_revision {
            self.record_commit(state, entry, events);
            self.newest_revision = revision;
            events.iter().for_each(|record| story::tell_decision(self, record));
        }
        let tells = |record: &Arc<EventRecord>| {
            matches!(
                record.event,
                Event::OperationEnded { .. }
                    | Event::InventoryTaken { .. }
                    | Event::ServiceDeployed { .. }
                    | Event::Noted { .. }
            )
        };
        let entry = releases::effective_entry(state, entry);
        let state = events.iter().any(tells).then(|| Box::new(state.clone()));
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

    /// An entry has become part of the history that goes on.
    pub(in crate::sim) fn record_commit(
        &mut self,
        state: &State,
        entry: &SimLogEntry,
        events: &[Arc<EventRecord>],
    ) {
        let (state, entry, events) = (Box::new(state.clone()), entry.clone(), events.to_vec());
        self.true_events.push(TrueEvent::Committed { state, entry, events });
    }

    /// The log continued as a new history: it certainly keeps everything up to `kept`, and the recovery is at `at`.
    pub(in crate::sim) fn record_fork(&mut self, kept: Revision, at: Revision) {
        self.true_events.push(TrueEvent::Forked { kept, at, history: self.current_history });
    }

    pub(in crate::sim) fn record_refusal(&mut self, proposal: &Proposal, why: &Rejection) {
        self.count_event(CoverageEvent::PlansRefused);
        self.write_transcript(format_args!("refused to the planner: {:?}: {why}", proposal.command));
        self.true_events.push(TrueEvent::Refused(Box::new(proposal.clone()), why.to_string()));
    }

    pub(in crate::sim) fn record_acceptance(&mut self, proposal: &Proposal) {
        self.true_events.push(TrueEvent::Accepted(Box::new(proposal.command.clone())));
    }

    pub(in crate::sim) fn record_plan(&mut self, state: &State, observed: Observed, plan: &Plan) {
        let seen = Box::new((state.clone(), observed, plan.clone()));
        self.true_events.push(TrueEvent::Planned(seen));
    }
}
