//! What a simulated node does while it leads: receives heartbeats, answers them after a quorum round, detects, plans
//! and proposes. `detect`, `plan` and the lease issuer make the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_detect::detect;
use quorate_model::effect::PowerAction;
use quorate_model::ids::{NodeId, Revision};
use quorate_model::lease::PendingHeartbeat;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{Observed, RaftObserved, ReceivedReport, StateHash};
use quorate_model::reach::Reachability;
use quorate_model::units::{BootMs, Millis};
use quorate_plan::{PendingFenceAttempt, explain_withheld_fence, plan_key_expiry};
use quorate_state::command::{Actor, Command, Proposal};
use quorate_state::plan_report::{MembershipStep, Plan};
use quorate_state::{Answer, Rejection};

use crate::host::cell::SimParentLink;
use crate::host::context::SimContext;
use crate::host::messages::{ProposalOrigin, SimFenceAttempt, SimHeartbeat, SimLeaderReport, SimMessage};
use crate::host::node_memory::{LeaderMemory, SimNode};
use crate::host::{SimHost, bug_effects};
use crate::planted_bugs::{BugKind, SafetyRule};
use crate::raft_log::{SimMembership, SimPayload};
use crate::{CoverageEvent, jobs};

const MAX_PLAN_INTERVAL: Millis = Millis(120);
const MIN_PLAN_INTERVAL: Millis = Millis(30);
/// How many proposals of clients go into one entry.
const MAX_ENTRY_PROPOSALS: usize = 4;

impl SimNode {
    pub(crate) fn receive_heartbeat(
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
        // A cell restored from a snapshot is a different cluster. Its heartbeats are ignored until it is admitted.
        if self
            .state
            .nodes
            .get(&report.node)
            .is_some_and(|it| it.facts.is_cell() && it.machine.0 != report.boot.0)
        {
            return;
        }
        let round = self.replica.next_round();
        let memory = self.current_leader_memory(host);
        let before = memory.heard.get(&report.node);
        let same = memory.sessions.get(&report.node) == Some(&session);
        if before.is_some_and(|heard| same && heard.report.heartbeat >= report.heartbeat) {
            return;
        }
        // Sessions are numbered in the order of their starts: this heartbeat is from an older process.
        if memory.sessions.get(&report.node).is_some_and(|known| *known > session) {
            return;
        }
        if !self.check_boot(&report, now) {
            return;
        }
        let memory = self.current_leader_memory(host);
        let before = memory.heard.get(&report.node);
        let advanced_at = before
            .filter(|heard| same && heard.report.last_answered >= report.last_answered)
            .map(|heard| heard.answer_advanced_at);
        let answered = before.and_then(|heard| heard.answered_at);
        let heard = ReceivedReport {
            received_at: now,
            answered_at: answered,
            answer_advanced_at: advanced_at.unwrap_or(now),
            report: (*report).clone(),
        };
        memory.has_news |= before.is_none_or(|heard| heard.report.slots != report.slots)
            || !report.transfers.is_empty()
            || !report.fencing.attempts.is_empty()
            || report.wants_rejoin;
        if let Some(before) = before {
            memory.outages.compare_reports(&before.report, &report, now);
        }
        memory.sessions.insert(report.node.clone(), session);
        memory.wall_clocks.record_reading(&report.node, wall_clock, now);
        memory.hashes.insert(report.node.clone(), hashes);
        memory.levels.insert(report.node.clone(), level);
        if let Some(folders) = folders.filter(|folders| memory.folders.get(&report.node) != Some(folders)) {
            memory.folders.insert(report.node.clone(), folders);
            memory.has_news = true;
        }
        memory.heard.insert(report.node.clone(), heard);
        let pending = PendingHeartbeat {
            node: report.node.clone(),
            boot: report.boot.clone(),
            lease_epoch: report.lease_epoch,
            wants_rejoin: report.wants_rejoin,
            heartbeat: report.heartbeat,
            armed: report.guard.armed || ctx.is_rule_off(SafetyRule::PromiseInState),
        };
        memory.lease_issuer.add_heartbeat(pending, round);
        assert!(ctx.host_by_name(&report.node).is_none_or(|host| host == from));
        self.send_part(host, ctx, &report.node);
    }

    fn current_leader_memory(&mut self, host: &SimHost) -> &mut LeaderMemory {
        let term = host.disk.log.term;
        let known = self.leader_memory.take().filter(|memory| memory.term == term);
        let reports = || self.display_state.passed_on_reports();
        self.leader_memory.insert(known.unwrap_or_else(|| LeaderMemory::new(term, reports())))
    }

    /// Runs one tick of the leader. A node that has lost leadership drops its leader state.
    pub(crate) fn tick_leader(&mut self, host: &mut SimHost, ctx: &mut SimContext, now: BootMs) {
        if !self.replica.is_leader() {
            if self.leader_memory.take().is_some() {
                ctx.count_event(CoverageEvent::LeadershipsLost);
                ctx.tell_story(host.name.as_str(), format_args!("leads no more"));
            }
            self.waiting_origins.clear();
            self.pending_proposals.clear();
            return;
        }
        if self.leader_memory.as_ref().is_none_or(|memory| memory.term != host.disk.log.term) {
            ctx.count_event(CoverageEvent::LeaderChanges);
            ctx.log_event(&host.name, format_args!("leads term {}", host.disk.log.term));
        }
        self.current_leader_memory(host);
        if let Some(memory) = self.leader_memory.as_mut()
            && ctx.cell_setup.is_some()
            && self.replica.has_committed_in_term()
        {
            memory.parent_link.get_or_insert_with(|| SimParentLink::new(&self.state, memory.term, ctx));
        }
        self.hear_clones(ctx, now);
        self.tend_project_clones(host, ctx, now);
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
                let result = Ok(quorate_state::Reply::Accepted);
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
        let Some(memory) = self.leader_memory.as_mut() else { return };
        if !memory.lease_issuer.has_pending() {
            return;
        }
        let at_once = ctx.is_rule_off(SafetyRule::QuorumBeforeAnswer);
        let mut answered = Vec::new();
        let quorum_round = if at_once { u64::MAX } else { self.replica.quorum_round() };
        if self.replica.has_committed_in_term() || at_once {
            let terms = self.state.cluster.settings.terms;
            let nodes = &self.state.nodes;
            let withheld =
                memory.parent_link.as_ref().map(|link| link.withheld_leases(&self.state, ctx, now));
            let lease_standing_of = |node: &NodeId| {
                let record =
                    nodes.get(node).filter(|_| !withheld.as_ref().is_some_and(|it| it.contains(node)));
                record.map(|record| bug_effects::lease_standing(ctx, record))
            };
            let answers =
                memory.lease_issuer.take_answers(quorum_round, self.state.revision, terms, lease_standing_of);
            let leader_report = (!answers.is_empty()).then(|| {
                let heard = memory.heard.clone();
                let waiting = Arc::new(memory.plan.waiting.clone());
                Arc::new(SimLeaderReport {
                    leader_clock: now,
                    heard,
                    folders: memory.folders.clone(),
                    waiting,
                    quorum_ack_age: self.replica.established_quorum_age(now),
                })
            });
            for (node, answer) in answers {
                let Some(session) = memory.sessions.get(&node) else { continue };
                if let Some(heard) = memory.heard.get_mut(&node) {
                    heard.answered_at = Some(now);
                }
                ctx.send_to_node(
                    host.index,
                    &node,
                    SimMessage::LeaseAnswer {
                        session: *session,
                        answer,
                        leader_report: leader_report.clone(),
                    },
                );
                answered.push(node);
            }
        }
        if memory.lease_issuer.has_pending() {
            self.replica.begin_round_early(&host.disk.log, now);
        }
        answered.iter().for_each(|node| self.send_part(host, ctx, node));
    }

    pub(crate) fn observe_cluster(&self, host: &SimHost, now: BootMs) -> Observed {
        let members = host.disk.log.newest_membership();
        let leader =
            self.replica.leader.and_then(|id| self.state.node_by_raft_id(id)).map(|(node, _)| node.clone());
        let raft = RaftObserved {
            leading: self.replica.is_leader(),
            leading_since: self.replica.is_leader().then_some(self.replica.leader_since),
            followed_since: (leader.is_some() && !self.replica.is_leader())
                .then_some(self.replica.followed_since),
            leader,
            term: host.disk.log.term,
            applied: self.state.revision,
            quorum_ack_age: self.replica.established_quorum_age(now),
            is_catching_up: self.replica.is_leader() && !self.replica.has_committed_in_term(),
            voters: members.voters.iter().copied().collect(),
            learners: members.learners.iter().copied().collect(),
            lag: self.replica.replication_lag(&host.disk.log),
        };
        let heard = self.leader_memory.as_ref().map(|memory| memory.heard.clone()).unwrap_or_default();
        let known_since = self.known_since.iter().map(|(node, (_, at))| (node.clone(), *at)).collect();
        Observed {
            me: host.name.clone(),
            now,
            nodes: heard,
            known_since,
            reach: Reachability::default(),
            raft,
            state_hashes: self.state_hashes(&host.name),
            disks: BTreeMap::new(),
            host_troubles: Vec::new(),
            outages: self.leader_memory.as_ref().map(|memory| memory.outages.clone()).unwrap_or_default(),
            deleted_data: self
                .leader_memory
                .as_ref()
                .map(|memory| memory.folders.clone())
                .unwrap_or_default(),
        }
    }

    /// The hashes of State by node, with this node's at the same revisions. Release 0.1 does not use them.
    fn state_hashes(&self, me: &NodeId) -> BTreeMap<NodeId, Vec<StateHash>> {
        let Some(memory) = self.leader_memory.as_ref().filter(|_| self.level > FeatureLevel::FIRST) else {
            return BTreeMap::new();
        };
        let others = memory.hashes.iter().filter(|(node, _)| *node != me);
        let mut all: BTreeMap<NodeId, Vec<StateHash>> =
            others.filter_map(|(node, hashes)| Some((node.clone(), hashes.clone()?))).collect();
        if !all.is_empty() {
            let revisions: BTreeSet<Revision> =
                all.values().flatten().map(|reported| reported.revision).collect();
            all.insert(me.clone(), self.hashes.hashes_at(revisions.into_iter()));
        }
        all
    }

    /// Checks that every node can read a command, according to both State and the heartbeats received.
    pub(crate) fn check_level(&self, command: &Command) -> Result<(), Rejection> {
        let level = command.required_level();
        if level > self.level {
            return Err(Rejection::Unreadable { format: u32::from(level.0) });
        }
        self.state.check_level(level)?;
        let heard = self.leader_memory.iter().flat_map(|memory| &memory.levels);
        match heard.into_iter().find(|(_, known)| **known < level && level > self.state.level) {
            None => Ok(()),
            Some((node, _)) => Err(Rejection::Refused {
                because: format!("{node} runs an older release"),
                remedy: format!("upgrade {node} first").into(),
            }),
        }
    }

    /// The last check before a fencing attempt, as in the real node. Returns the reason to withhold the attempt, if
    /// any.
    pub(crate) fn check_fence(
        &self,
        host: &SimHost,
        ctx: &SimContext,
        fence_attempt: &SimFenceAttempt,
    ) -> Option<String> {
        // Drawn worlds skip the check, as if it had run too early, so the attempt may hit a node that has just
        // returned.
        if self.session != fence_attempt.session || !ctx.no_random_faults {
            return None;
        }
        let target =
            self.state.nodes.keys().find(|name| ctx.host_by_name(name) == Some(fence_attempt.target))?;
        let heard = self.leader_memory.as_ref().and_then(|memory| memory.heard.get(target));
        let attempt = PendingFenceAttempt {
            operation: fence_attempt.operation,
            number: fence_attempt.attempt,
            target,
            power: PowerAction::Off,
            by: &host.name,
            heard_ago: heard.map(|heard| host.clock_at(ctx.now_us).duration_since(heard.received_at)),
        };
        explain_withheld_fence(&self.state, &attempt)
    }

    fn make_plan(&mut self, host: &mut SimHost, ctx: &mut SimContext, now: BootMs) {
        let Some(memory) = self.leader_memory.as_ref() else { return };
        let due = match memory.planned_at {
            None => true,
            Some(at) if memory.has_news => now.duration_since(at) >= MIN_PLAN_INTERVAL,
            Some(at) => now.duration_since(at) >= MAX_PLAN_INTERVAL,
        };
        if !due || memory.plan_in_flight.is_some() || !self.replica.has_committed_in_term() {
            return;
        }
        let true_observed = self.observe_cluster(host, now);
        let observed = bug_effects::distort_observed(
            ctx,
            &self.state,
            true_observed.clone(),
            host.wall_clock_at(ctx.now_us),
        );
        let verdicts = detect(&observed, &self.state);
        let Some(memory) = self.leader_memory.as_mut() else { return };
        let link = memory.parent_link.as_mut();
        let for_parent =
            link.map(|link| link.take_steps(&self.state, &observed, host, ctx)).unwrap_or_default();
        if for_parent.holds_plan {
            (memory.planned_at, memory.has_news) = (Some(now), true);
            memory.plan = Plan { commands: for_parent.commands, ..Plan::default() };
            return self.propose_plan(host, ctx, now);
        }
        memory.wall_clocks.record_reading(&host.name, host.wall_clock_at(ctx.now_us), now);
        let steps = memory.scheduler.next_steps(&self.state, &observed, &memory.wall_clocks);
        let seen = bug_effects::forget_writers(ctx, crate::shutdowns::forget_shutdowns(ctx, &steps.state));
        let mut plan =
            memory.planner.next_plan(&crate::sites::bugs::hide_member_holds(ctx, seen), &observed, &verdicts);
        bug_effects::distort_plan(ctx, &self.state, &mut plan);
        ctx.record_plan(&steps.state, true_observed, &plan);
        super::project_clones::drop_other_grants(ctx, &self.state, &mut plan);
        steps.prepend_to(&mut plan);
        jobs::drop_ticks(ctx, &mut plan);
        jobs::cut_off_after_tick(ctx, host.index, &mut plan);
        memory.planned_at = Some(now);
        memory.has_news = false;
        plan.commands.extend(for_parent.commands);
        let believed = bug_effects::assume_patience_held(ctx, &self.state, observed);
        plan.commands.extend(memory.planner.next_patience_change(&self.state, &believed));
        plan.commands.extend(plan_key_expiry(&self.state, &mut memory.ttl_clock, now));
        let clone_records = memory.boot_watch.plan_records(&self.state, now);
        if self.state.check_level(FeatureLevel::V0_9).is_ok() {
            plan.commands.extend(clone_records);
        }
        for command in &plan.commands {
            if let Command::MarkLost { node, lease_epoch, .. } = command {
                memory.lease_issuer.close_epoch(node, *lease_epoch);
            }
        }
        memory.plan = plan;
        self.propose_plan(host, ctx, now);
    }

    fn propose_plan(&mut self, host: &mut SimHost, ctx: &mut SimContext, now: BootMs) {
        let Some(memory) = self.leader_memory.as_mut() else { return };
        let propose = |command: &Command| Proposal {
            request_id: None,
            actor: Actor::Planner,
            proposed_at: host.wall_clock_at(ctx.now_us),
            expected_revision: None,
            command: command.clone(),
        };
        let proposals: Vec<Proposal> = memory.plan.commands.iter().map(propose).collect();
        let step = memory.plan.membership.clone();
        if !proposals.is_empty() {
            let payload = SimPayload::Proposals(proposals.into());
            memory.plan_in_flight = self.replica.propose(&mut host.disk.log, payload, now);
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
