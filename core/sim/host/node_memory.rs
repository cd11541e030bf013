//! What a node process keeps in memory: always, as an agent, as a leader, and for its views.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use quorate_model::data::DataFailure;
use quorate_model::ids::{LeaseEpoch, NodeId, RaftId, Segment, SlotId, Token};
use quorate_model::job::WallClocks;
use quorate_model::lease::{LeaseHolder, LeaseIssuer};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{
    FenceAttemptReport, HostOutages, NodeData, NodeReport, ReceivedReport, SlotReport, StateHash,
    TransferReport,
};
use quorate_model::project_database::DatabaseVersion;
use quorate_model::reach::{LinkMonitor, ReachRows};
use quorate_model::units::BootMs;
use quorate_plan::{BootWatch, Planner, Scheduler, TtlClock};
use quorate_state::command::{Command, Proposal};
use quorate_state::plan_report::Plan;
use quorate_state::{Answer, State};

use crate::hashes::SimStateHashes;
use crate::host::SimHost;
use crate::host::cell::SimParentLink;
use crate::host::context::SimContext;
use crate::host::messages::{ProposalOrigin, SimLeaderReport, SimMessage};
use crate::raft_model::SimReplica;
use crate::{CoverageEvent, releases};

#[derive(Clone)]
pub(crate) struct SimNode {
    /// Unique among all processes of the run; also its pid.
    pub(crate) session: u64,
    /// The feature level that its release can read.
    pub(crate) level: FeatureLevel,
    pub(crate) replica: SimReplica,
    pub(crate) state: State,
    pub(crate) hashes: SimStateHashes,
    pub(crate) lease_holder: LeaseHolder,
    /// The guard's last report; nothing is reported before the first.
    pub(crate) inventory: Option<BTreeMap<SlotId, SlotReport>>,
    pub(crate) trials: super::trials::SimTrials,
    /// True if the guard answered in the last tick. A node learns that its guard is back only from an answer.
    pub(crate) has_heard_guard: bool,
    pub(crate) transfers: Vec<TransferReport>,
    pub(crate) data_failures: Vec<DataFailure>,
    /// When the download of a backup for each generation began, in true microseconds.
    pub(crate) downloads: BTreeMap<(SlotId, Token), u64>,
    pub(crate) next_chores_us: u64,
    pub(super) next_duties_us: u64,
    pub(super) next_clone_round_us: u64,
    pub(super) asked_loads: BTreeMap<SlotId, AskedLoad>,
    pub(crate) counted_copies: BTreeMap<SlotId, crate::host::copy_records::CountedCopy>,
    pub(crate) arriving_copies: BTreeMap<SlotId, crate::host::folders::SimStandby>,
    pub(crate) fencing: Vec<FenceAttemptReport>,
    pub(crate) leader_memory: Option<LeaderMemory>,
    pub(crate) leader_search: SimLeaderSearch,
    /// On the leader: the proposals for the next entry.
    pub(crate) pending_proposals: Vec<(Proposal, ProposalOrigin)>,
    /// On the leader: the term of each appended entry and the origins that wait for its answers, by log index.
    pub(crate) waiting_origins: BTreeMap<u64, (u64, Vec<ProposalOrigin>)>,
    /// When each node was first seen with its disk and in its lease epoch.
    pub(crate) known_since: BTreeMap<NodeId, ((RaftId, LeaseEpoch), BootMs)>,
    pub(super) fetches_begun: BTreeMap<(u64, u32), BootMs>,
    pub(crate) next_heartbeat: BootMs,
    pub(super) last_heartbeat: BootMs,
    pub(crate) needs_reconcile: bool,
    pub(super) last_reconcile: BootMs,
    /// When each instance began to linger, by the token of its claim.
    pub(super) lingering_since: BTreeMap<Token, BootMs>,
    pub(super) facts_sent_at: BootMs,
    /// True once a member of a later history was heard. The node then no longer takes part in any quorum.
    pub(crate) stands_aside: bool,
    /// The number of the lease terms that the guard has confirmed.
    pub(super) terms_held: u64,
    /// The newest renewal that allowed the guard to lift its deadlines.
    pub(super) last_lift: Option<(u64, u64)>,
    /// Link probes and the leader's last report, used mainly for views.
    pub(crate) display_state: DisplayState,
    /// Set only if a test switched `TermsByRenewal` off: the number of the new terms, and the lease expiry that they
    /// produced without a renewal.
    pub(crate) stretched_lease: Option<(u64, BootMs)>,
    pub(super) shutdown: Option<quorate_reconcile::HostShutdown>,
}

impl SimNode {
    /// Starts a process from the data on the disk, if they belong to a cluster.
    pub(crate) fn start_from_disk(host: &SimHost, ctx: &mut SimContext) -> Option<Self> {
        let raft_id = host.disk.raft_id?;
        let now = host.clock_at(ctx.now_us);
        let state = host.disk.snapshot.clone();
        let mut replica = SimReplica::new(raft_id, state.cluster.settings.raft, now, &mut ctx.random);
        replica.uses_pre_vote = ctx.no_random_faults;
        replica.notices_reverts = !ctx.is_rule_off(crate::planted_bugs::SafetyRule::RevertedLogIsSentAgain);
        replica.commit_index = state.revision.0.max(host.disk.log.recovery_index);
        let guarded = host.guard_state.valid_until;
        let holder = LeaseHolder::new(host.boot_id(), host.disk.lease_epoch, guarded, now);
        let session = ctx.next_serial();
        if !host.processes.is_empty() {
            ctx.count_event(CoverageEvent::Adoptions);
        }
        Some(Self {
            session,
            level: releases::release_level(host),
            replica,
            state,
            hashes: SimStateHashes::default(),
            lease_holder: holder,
            inventory: None,
            trials: Default::default(),
            has_heard_guard: false,
            transfers: Vec::new(),
            data_failures: Vec::new(),
            downloads: BTreeMap::new(),
            next_chores_us: 0,
            next_duties_us: 0,
            next_clone_round_us: 0,
            asked_loads: BTreeMap::new(),
            counted_copies: BTreeMap::new(),
            arriving_copies: BTreeMap::new(),
            fencing: Vec::new(),
            leader_memory: None,
            leader_search: SimLeaderSearch::default(),
            pending_proposals: Vec::new(),
            waiting_origins: BTreeMap::new(),
            known_since: BTreeMap::new(),
            fetches_begun: BTreeMap::new(),
            next_heartbeat: now,
            last_heartbeat: now,
            needs_reconcile: true,
            last_reconcile: now,
            lingering_since: BTreeMap::new(),
            facts_sent_at: BootMs(0),
            stands_aside: false,
            terms_held: 0,
            last_lift: None,
            display_state: DisplayState::default(),
            stretched_lease: None,
            shutdown: None,
        })
    }
}

/// A load that has asked State for a version of its own.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AskedLoad {
    pub(super) earlier: Option<DatabaseVersion>,
    pub(super) at_us: u64,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct SimLeaderSearch {
    pub(super) term: u64,
    /// True if a part has arrived from the leader since the last heartbeat.
    pub(super) is_heard: bool,
}

/// A leader's in-memory state. It is created again for each term.
#[derive(Clone)]
pub(crate) struct LeaderMemory {
    pub(super) term: u64,
    pub(super) heard: OrdMap<NodeId, ReceivedReport>,
    pub(super) outages: HostOutages,
    pub(super) sessions: BTreeMap<NodeId, u64>,
    /// The hashes of State on each node; `None` for a node whose release does not report them.
    pub(super) hashes: BTreeMap<NodeId, Option<Vec<StateHash>>>,
    /// The feature level that each node can read.
    pub(super) levels: BTreeMap<NodeId, FeatureLevel>,
    /// The state folders of each node that has reported them to this leader.
    pub(super) folders: BTreeMap<NodeId, Arc<NodeData>>,
    pub(super) lease_issuer: LeaseIssuer,
    /// The log index of the last proposed plan, until that entry is applied.
    pub(super) plan_in_flight: Option<u64>,
    pub(super) planner: Planner,
    pub(super) scheduler: Scheduler,
    pub(super) boot_watch: BootWatch,
    pub(super) wall_clocks: WallClocks,
    pub(super) ttl_clock: TtlClock,
    pub(crate) planned_at: Option<BootMs>,
    pub(super) has_news: bool,
    pub(crate) plan: Plan,
    /// The link to the parent. Set only in a cell, once the leader has committed an entry in its own term.
    pub(super) parent_link: Option<SimParentLink>,
}

impl LeaderMemory {
    /// A new leader starts with the reports that the previous leader forwarded.
    pub(super) fn new(term: u64, heard: OrdMap<NodeId, ReceivedReport>) -> Self {
        Self {
            term,
            heard,
            outages: HostOutages::default(),
            sessions: BTreeMap::new(),
            hashes: BTreeMap::new(),
            levels: BTreeMap::new(),
            folders: BTreeMap::new(),
            lease_issuer: LeaseIssuer::default(),
            plan_in_flight: None,
            planner: Planner::default(),
            scheduler: Scheduler::default(),
            boot_watch: BootWatch::default(),
            wall_clocks: WallClocks::default(),
            ttl_clock: TtlClock::default(),
            planned_at: None,
            has_news: true,
            plan: Plan::default(),
            parent_link: None,
        }
    }

    /// The session and last report of a node that has sent a heartbeat to this leader.
    pub(crate) fn last_report(&self, node: &NodeId) -> Option<(u64, &NodeReport)> {
        Some((*self.sessions.get(node)?, &self.heard.get(node)?.report))
    }

    pub(crate) fn receive_from_parent(&mut self, message: SimMessage, now: BootMs) {
        if let Some(link) = &mut self.parent_link {
            link.receive_message(message, now);
            self.has_news = true;
        }
    }

    /// Called when an entry was applied.
    pub(crate) fn observe_applied(&mut self, index: u64, proposals: &[Proposal], answers: &[Answer]) {
        self.has_news = true;
        if self.plan_in_flight == Some(index) {
            self.plan_in_flight = None;
        }
        for (proposal, answer) in proposals.iter().zip(answers) {
            if let (Command::MarkLost { node, .. }, Err(_)) = (&proposal.command, &answer.result) {
                self.lease_issuer.reopen_epoch(node);
            }
        }
    }
}

/// What a node process keeps for its views, and as a starting point in case it becomes leader.
#[derive(Debug, Clone, Default)]
pub(crate) struct DisplayState {
    pub(super) link_monitors: BTreeMap<(NodeId, Segment), LinkMonitor>,
    pub(super) reach_rows: ReachRows,
    /// The leader's newest report and when it arrived.
    pub(super) leader_report: Option<(BootMs, Arc<SimLeaderReport>)>,
}

impl DisplayState {
    pub(crate) fn store_leader_report(&mut self, report: Arc<SimLeaderReport>, now: BootMs) {
        self.leader_report = Some((now, report));
    }

    /// The reports that the last leader forwarded.
    pub(crate) fn passed_on_reports(&self) -> OrdMap<NodeId, ReceivedReport> {
        let known = self.leader_report.iter();
        known.flat_map(|(received_at, report)| report.reports_received_at(*received_at)).collect()
    }

    pub(super) fn link_monitor(&mut self, to: &NodeId, segment: &Segment, now: BootMs) -> &mut LinkMonitor {
        self.link_monitors.entry((to.clone(), segment.clone())).or_insert_with(|| LinkMonitor::new(now))
    }
}
