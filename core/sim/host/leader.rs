//! What a simulated node does while it leads: receives heartbeats, answers them after a quorum round, detects, plans
//! and proposes. `detect`, `plan` and the lease issuer make the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;

use crate::command::{Actor, Command, Proposal};
use crate::detect::detect;
use crate::effect::PowerAction;
use crate::ids::{NodeId, Revision};
use crate::job::WallClocks;
use crate::lease::{LeaseIssuer, PendingHeartbeat};
use crate::level::FeatureLevel;
use crate::observation::{DeletedData, NodeReport, Observed, RaftObserved, ReceivedReport, StateHash};
use crate::plan::{
    PendingFenceAttempt, Planner, Scheduler, TtlClock, explain_withheld_fence, plan_key_expiry,
};
use crate::plan_report::{MembershipStep, Plan};
use crate::reach::Reachability;
use crate::sim::CoverageEvent;
use crate::sim::host::SimHost;
use crate::sim::host::bug_effects;
use crate::sim::host::cell::SimParentLink;
use crate::sim::host::context::{ProposalOrigin, SimContext, SimFenceAttempt, SimHeartbeat, SimMessage};
use crate::sim::host::node::SimNode;
use crate::sim::host::node_view::SimLeaderReport;
use crate::sim::jobs;
use crate::sim::planted_bugs::{BugKind, SafetyRule};
use crate::sim::raft_log::{SimMembership, SimPayload};
use crate::state::{Answer, Rejection};
use crate::units::{BootMs, Millis};

/// The longest time between two plans.
const MAX_PLAN_INTERVAL: Millis = Millis(120);
/// The shortest time between two plans.
const MIN_PLAN_INTERVAL: Millis = Millis(30);
/// How many proposals of clients go into one entry.
const MAX_ENTRY_PROPOSALS: usize = 4;

/// What a leader keeps in memory; made anew with each leadership.
pub(in crate::sim) struct LeaderMemory {
    term: u64,
    heard: OrdMap<NodeId, ReceivedReport>,
    sessions: BTreeMap<NodeId, u64>,
    /// The hashes of State on each node; `None` for a node whose release does not report them.
    hashes: BTreeMap<NodeId, Option<Vec<StateHash>>>,
    /// The feature level that each node can read.
    levels: BTreeMap<NodeId, FeatureLevel>,
    /// The state folders of each node that has reported them to this leader.
    folders: BTreeMap<NodeId, Arc<DeletedData>>,
    lease_issuer: LeaseIssuer,
    /// The entry with the last plan, while it is not decided.
    plan_in_flight: Option<u64>,
    planner: Planner,
    scheduler: Scheduler,
    wall_clocks: WallClocks,
    ttl_clock: TtlClock,
    pub(in crate::sim) planned_at: Option<BootMs>,
    has_news: bool,
    pub(in crate::sim) plan: Plan,
    /// In a cell, once the leader knows all that was decided before it.
    parent_link: Option<SimParentLink>,
}

impl LeaderMemory {
    /// A leader begins with the reports that the one before passed on.
    fn new(term: u64, heard: OrdMap<NodeId, ReceivedReport>) -> Self {
        Self {
            term,
            heard,
            sessions: BTreeMap::new(),
            hashes: BTreeMap::new(),
            levels: BTreeMap::new(),
            folders: BTreeMap::new(),
            lease_issuer: LeaseIssuer::default(),
            plan_in_flight: None,
            planner: Planner::default(),
            scheduler: Scheduler::default(),
            wall_clocks: WallClocks::default(),
            ttl_clock: TtlClock::default(),
            planned_at: None,
            has_news: true,
            plan: Plan::default(),
            parent_link: None,
        }
    }

    /// The process of a node that spoke to this leader, and what it said last.
    pub(in crate::sim) fn last_report(&self, node: &NodeId) -> Option<(u64, &NodeReport)> {
        Some((*self.sessions.get(node)?, &self.heard.get(node)?.report))
    }

    pub(in crate::sim) fn receive_from_parent(&mut self, message: SimMessage, now: BootMs) {
        if let Some(link) = &mut self.parent_link {
            link.receive_message(message, now);
            self.has_news = true;
        }
    }

    /// Called when an entry was applied.
    pub(in crate::sim) fn observe_applied(&mut self, index: u64, proposals: &[Proposal], answers: &[Answer]) {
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

impl SimNode {
    /// Handles a heartbeat.
    pub(in crate::sim) fn receive_heartbeat(
        &mut self,
        host: &mut SimHost,
        ctx: &mut SimContext,
        from: usize,
        beat: SimHeartbeat,
        now: BootMs,
    ) {
        let SimHeartbeat { session, report, level, folders, hashes, wall_clock } = beat;
        if !self.replica.is_leader() {
            return;
        }
        if level < self.state.level && !ctx.is_rule_off(SafetyRule::OlderReleasesStayOut) {
            ctx.count_event(CoverageEvent::OlderNodesRefused);
            return;
        }
        // A cell that was restored from a snapshot is another cluster, and no stream of it is accepted before its admission.
        if self
            .state
            .nodes
            .get(&report.node)
            .is_some_and(|it| it.facts.is_cell() && it.machine.0 != report.boot.0)
        {
            return;
        }
        let round = self.replica.next_round();
        let leading = self.current_leader_memory(host);
        let before = leading.heard.get(&report.node);
        let same = leading.sessions.get(&report.node) == Some(&session);
        if before.is_some_and(|heard| same && heard.report.heartbeat >= report.heartbeat) {
            return;
        }
        // Sessions are numbered in the order of their starts: this heartbeat is from an older process.
        if leading.sessions.get(&report.node).is_some_and(|known| *known > session) {
            return;
        }
        let rose = before
            .filter(|heard| same && heard.report.last_answered >= report.last_answered)
            .map(|heard| heard.answer_advanced_at);
        let answered = before.and_then(|heard| heard.answered_at);
        let heard = ReceivedReport {
            received_at: now,
            answered_at: answered,
            answer_advanced_at: rose.unwrap_or(now),
            report: (*report).clone(),
        };
        leading.has_news |= before.is_none_or(|heard| heard.report.slots != report.slots)
            || !report.transfers.is_empty()
            || !report.fencing.attempts.is_empty()
            || report.wants_rejoin;
        leading.sessions.insert(report.node.clone(), session);
        leading.wall_clocks.record_reading(&report.node, wall_clock, now);
        leading.hashes.insert(report.node.clone(), hashes);
        leading.levels.insert(report.node.clone(), level);
        if let Some(folders) = folders.filter(|folders| leading.folders.get(&report.node) != Some(folders)) {
            leading.folders.insert(report.node.clone(), folders);
            leading.has_news = true;
        }
        leading.heard.insert(report.node.clone(), heard);
        let asked = PendingHeartbeat {
            node: report.node.clone(),
            boot: report.boot.clone(),
            lease_epoch: report.lease_epoch,
            wants_rejoin: report.wants_rejoin,
            heartbeat: report.heartbeat,
            armed: report.guard.armed || ctx.is_rule_off(SafetyRule::PromiseInState),
        };
        leading.lease_issuer.add_heartbeat(asked, round);
        debug_assert!(ctx.host_by_name(&report.node).is_none_or(|host| host == from));
        self.send_part(host, ctx, &report.node);
    }

    fn current_leader_memory(&mut self, host: &SimHost) -> &mut LeaderMemory {
        let term = host.disk.log.term;
        let known = self.leader_memory.take().filter(|leading| leading.term == term);
        let reports = || self.display_state.passed_on_reports();
        self.leader_memory.insert(known.unwrap_or_else(|| LeaderMemory::new(term, reports())))
    }

    /// One tick of the leader; a follower drops what it kept as leader.
    pub(in crate::sim) fn tick_leader(&mut self, host: &mut SimHost, ctx: &mut SimContext, now: BootMs) {
        if !self.replica.is_leader() {
            if self.leader_memory.take().is_some() {
                ctx.count_event(CoverageEvent::LeadershipsLost);
                ctx.tell_story(host.name.as_str(), format_args!("leads no more"));
            }
            self.waiting_origins.clear();
            self.pending_proposals.clear();
            return;
        }
        if self.leader_memory.as_ref().is_none_or(|leading| leading.term != host.disk.log.term) {
            ctx.count_event(CoverageEvent::LeaderChanges);
            ctx.log_event(&host.name, format_args!("leads term {}", host.disk.log.term));
        }
        self.current_leader_memory(host);
        if let Some(leading) = self.leader_memory.as_mut()
            && ctx.cell_setup.is_some()
            && self.replica.has_committed_in_term()
        {
            leading.parent_link.get_or_insert_with(|| SimParentLink::new(&self.state, leading.term, ctx));
        }
        self.append_pending(host, ctx, now);
        self.answer_heartbeats(host, ctx, now);
        self.make_plan(host, ctx, now);
    }

    fn append_pending(&mut self, host: &mut SimHost, ctx: &mut SimContext, now: BootMs) {
        while !self.pending_proposals.is_empty() {
            let batch: Vec<_> = self
                .pending_proposals
                .drain(..self.pending_proposals.len().min(MAX_ENTRY_PROPOSALS))
                .collect();
            let (proposals, origins): (Vec<Proposal>, Vec<ProposalOrigin>) = batch.into_iter().unzip();
            let payload = SimPayload::Proposals(proposals.into());
            let Some(index) = self.replica.propose(&mut host.disk.log, payload, now) else { return };
            if ctx.has_bug(BugKind::AnswerBeforeCommit) {
                let result = Ok(crate::state::Reply::Accepted);
                let revision = Revision(index);
                for origin in origins {
                    ctx.send_answer(origin, Answer { revision, result: result.clone() });
                }
                continue;
            }
            self.waiting_origins.insert(index, (host.disk.log.term, origins));
        }
    }

    fn answer_heartbeats(&mut self, host: &mut SimHost, ctx: &mut SimContext, now: BootMs) {
        let Some(leading) = self.leader_memory.as_mut() else { return };
        if !leading.lease_issuer.has_pending() {
            return;
        }
        let at_once = ctx.is_rule_off(SafetyRule::QuorumBeforeAnswer);
        let mut answered = Vec::new();
        let over = if at_once { u64::MAX } else { self.replica.quorum_round() };
        if self.replica.has_committed_in_term() || at_once {
            let terms = self.state.cluster.settings.terms;
            let nodes = &self.state.nodes;
            let withheld =
                leading.parent_link.as_ref().map(|link| link.withheld_leases(&self.state, ctx, now));
            let standing = |node: &NodeId| {
                let record =
                    nodes.get(node).filter(|_| !withheld.as_ref().is_some_and(|it| it.contains(node)));
                record.map(|record| bug_effects::lease_standing(ctx, record))
            };
            let answers = leading.lease_issuer.take_answers(over, self.state.revision, terms, standing);
            let word = (!answers.is_empty()).then(|| {
                let waiting =
                    if ctx.builds_views { leading.plan.waiting.clone() } else { Default::default() };
                let (heard, waiting) = (leading.heard.clone(), Arc::new(waiting));
                Arc::new(SimLeaderReport {
                    leader_clock: now,
                    heard,
                    waiting,
                    quorum_ack_age: self.replica.quorum_ack_age(now),
                })
            });
            for (node, answer) in answers {
                let Some(session) = leading.sessions.get(&node) else { continue };
                if let Some(heard) = leading.heard.get_mut(&node) {
                    heard.answered_at = Some(now);
                }
                ctx.send_to_node(
                    host.index,
                    &node,
                    SimMessage::LeaseAnswer { session: *session, answer, leader_report: word.clone() },
                );
                answered.push(node);
            }
        }
        if leading.lease_issuer.has_pending() {
            self.replica.begin_round_early(&host.disk.log, now);
        }
        answered.iter().for_each(|node| self.send_part(host, ctx, node));
    }

    /// What this leader observes now.
    pub(in crate::sim) fn observe_cluster(&self, host: &SimHost, now: BootMs) -> Observed {
        let members = host.disk.log.newest_membership();
        let leader =
            self.replica.leader.and_then(|id| self.state.node_by_raft_id(id)).map(|(node, _)| node.clone());
        let raft = RaftObserved {
            leading: self.replica.is_leader(),
            leading_since: self.replica.is_leader().then_some(self.replica.leader_since),
            leader,
            followed_since: None,
            term: host.disk.log.term,
            applied: self.state.revision,
            quorum_ack_age: self.replica.quorum_ack_age(now),
            voters: members.voters.iter().copied().collect(),
            learners: members.learners.iter().copied().collect(),
            lag: self.replica.replication_lag(&host.disk.log),
        };
        let heard = self.leader_memory.as_ref().map(|leading| leading.heard.clone()).unwrap_or_default();
        let known_since = self.known_since.iter().map(|(node, (_, at))| (node.clone(), *at)).collect();
        Observed {
            me: host.name.clone(),
            now,
            nodes: heard,
            known_since,
            reach: Reachability::default(),
            raft,
            state_hashes: self.state_hashes(&host.name),
            deleted_data: self
                .leader_memory
                .as_ref()
                .map(|leading| leading.folders.clone())
                .unwrap_or_default(),
        }
    }

    /// The hashes of State by node, with this node's at the same revisions. Release 0.1 does not use them.
    fn state_hashes(&self, me: &NodeId) -> BTreeMap<NodeId, Vec<StateHash>> {
        let Some(leading) = self.leader_memory.as_ref().filter(|_| self.level > FeatureLevel::FIRST) else {
            return BTreeMap::new();
        };
        let others = leading.hashes.iter().filter(|(node, _)| *node != me);
        let mut all: BTreeMap<NodeId, Vec<StateHash>> =
            others.filter_map(|(node, hashes)| Some((node.clone(), hashes.clone()?))).collect();
        if !all.is_empty() {
            let revisions: BTreeSet<Revision> = all.values().flatten().map(|told| told.revision).collect();
            all.insert(me.clone(), self.hashes.hashes_at(revisions.into_iter()));
        }
        all
    }

    /// Can every node read a command, by State and by what the leader hears?
    pub(in crate::sim) fn check_level(&self, command: &Command) -> Result<(), Rejection> {
        let level = command.required_level();
        if level > self.level {
            return Err(Rejection::Unreadable { format: u32::from(level.0) });
        }
        self.state.check_level(level)?;
        let heard = self.leader_memory.iter().flat_map(|leading| &leading.levels);
        match heard.into_iter().find(|(_, known)| **known < level && level > self.state.level) {
            None => Ok(()),
            Some((node, _)) => Err(Rejection::Refused {
                because: format!("{node} runs an older release"),
                remedy: format!("upgrade {node} first"),
            }),
        }
    }

    /// The last check before a fencing attempt, as in the real node: why it must not be made any more.
    pub(in crate::sim) fn check_fence(
        &self,
        host: &SimHost,
        ctx: &SimContext,
        deed: &SimFenceAttempt,
    ) -> Option<String> {
        // In drawn worlds the check comes too early, so the attempt may hit a node that has just come back.
        if self.session != deed.session || !ctx.no_random_faults {
            return None;
        }
        let target = self.state.nodes.keys().find(|name| ctx.host_by_name(name) == Some(deed.target))?;
        let heard = self.leader_memory.as_ref().and_then(|leading| leading.heard.get(target));
        let attempt = PendingFenceAttempt {
            operation: deed.operation,
            number: deed.attempt,
            target,
            power: PowerAction::Off,
            by: &host.name,
            heard_ago: heard.map(|heard| host.clock_at(ctx.now_us).duration_since(heard.received_at)),
        };
        explain_withheld_fence(&self.state, &attempt)
    }

    fn make_plan(&mut self, host: &mut SimHost, ctx: &mut SimContext, now: BootMs) {
        let Some(leading) = self.leader_memory.as_ref() else { return };
        let due = match leading.planned_at {
            None => true,
            Some(at) if leading.has_news => now.duration_since(at) >= MIN_PLAN_INTERVAL,
            Some(at) => now.duration_since(at) >= MAX_PLAN_INTERVAL,
        };
        if !due || leading.plan_in_flight.is_some() || !self.replica.has_committed_in_term() {
            return;
        }
        let seen = self.observe_cluster(host, now);
        let observed =
            bug_effects::distort_observed(ctx, &self.state, seen.clone(), host.wall_clock_at(ctx.now_us));
        let verdicts = detect(&observed, &self.state);
        let Some(leading) = self.leader_memory.as_mut() else { return };
        let link = leading.parent_link.as_mut();
        let for_parent =
            link.map(|link| link.take_steps(&self.state, &observed, host, ctx)).unwrap_or_default();
        if for_parent.holds_plan {
            (leading.planned_at, leading.has_news) = (Some(now), true);
            leading.plan = Plan { commands: for_parent.commands, ..Plan::default() };
            return self.propose_plan(host, ctx, now);
        }
        leading.wall_clocks.record_reading(&host.name, host.wall_clock_at(ctx.now_us), now);
        let steps = leading.scheduler.next_steps(&self.state, &observed, &leading.wall_clocks);
        let mut made = leading.planner.next_plan(&steps.state, &observed, &verdicts);
        bug_effects::distort_plan(ctx, &self.state, &mut made);
        ctx.record_plan(&steps.state, seen, &made);
        steps.prepend_to(&mut made);
        jobs::drop_ticks(ctx, &mut made);
        jobs::cut_off_after_tick(ctx, host.index, &mut made);
        leading.planned_at = Some(now);
        leading.has_news = false;
        made.commands.extend(for_parent.commands);
        made.commands.extend(plan_key_expiry(&self.state, &mut leading.ttl_clock, now));
        for command in &made.commands {
            if let Command::MarkLost { node, lease_epoch, .. } = command {
                leading.lease_issuer.close_epoch(node, *lease_epoch);
            }
        }
        leading.plan = made;
        self.propose_plan(host, ctx, now);
    }

    fn propose_plan(&mut self, host: &mut SimHost, ctx: &mut SimContext, now: BootMs) {
        let Some(leading) = self.leader_memory.as_mut() else { return };
        let propose = |command: &Command| Proposal {
            request_id: None,
            actor: Actor::Planner,
            proposed_at: host.wall_clock_at(ctx.now_us),
            expected_revision: None,
            command: command.clone(),
        };
        let proposals: Vec<Proposal> = leading.plan.commands.iter().map(propose).collect();
        let step = leading.plan.membership.clone();
        if !proposals.is_empty() {
            let payload = SimPayload::Proposals(proposals.into());
            leading.plan_in_flight = self.replica.propose(&mut host.disk.log, payload, now);
        }
        if !matches!(step, Some(MembershipStep::SetVoters(_))) {
            self.replica.roll_call = None;
        }
        if let Some(step) = step {
            self.change_members(host, &step, now);
        }
    }

    fn change_members(&mut self, host: &mut SimHost, step: &MembershipStep, now: BootMs) {
        let current = host.disk.log.newest_membership();
        let mut members = SimMembership { old_voters: Default::default(), ..(*current).clone() };
        match step {
            MembershipStep::AddLearner(id) => {
                members.learners.insert(*id);
            }
            MembershipStep::SetVoters(voters) => {
                let dropped: Vec<_> =
                    members.voters.iter().filter(|id| !voters.contains(id)).copied().collect();
                members.learners.extend(dropped);
                members.voters = voters.iter().copied().collect();
                members.learners.retain(|id| !voters.contains(id));
            }
            MembershipStep::Remove(id) => {
                members.voters.remove(id);
                members.learners.remove(id);
            }
            MembershipStep::TransferTo(id) => {
                self.replica.transfer_leadership(&host.disk.log, *id);
                return;
            }
        }
        self.replica.change_membership(&mut host.disk.log, members, now);
    }
}
