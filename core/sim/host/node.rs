//! Drives the node process of a simulated host: its replica, its lease and its reconcile loop. All decisions come from
//! the functions that the real node uses; only carrying them out is simulated.

use std::sync::Arc;

use quorate_model::effect::{Effect, FenceNode, FetchState, MigratedState, PowerAction};
use quorate_model::ids::{RaftId, Revision, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{
    FenceAttemptReport, FenceOutcome, FencingReport, GuardReport, NodeReport, SlotReport, TransferOutcome,
    TransferReport,
};
use quorate_model::units::{BootMs, Millis};
use quorate_reconcile::{reconcile, withhold_starts};
use quorate_state::command::{Actor, Command, Proposal};
use quorate_state::{Answer, Callers};

use crate::host::context::SimContext;
use crate::host::messages::{
    GuardCall, MigrationMessage, ProposalOrigin, SimEvent, SimFenceAttempt, SimHeartbeat, SimMessage,
};
use crate::host::node_memory::SimNode;
use crate::host::{SimHost, bug_effects, guard};
use crate::planted_bugs::{BugKind, SafetyRule};
use crate::raft_log::SimPayload;
use crate::{CoverageEvent, releases};

/// The longest time between two passes of `reconcile`.
const RECONCILE_EVERY: Millis = Millis(200);
/// A transfer without an answer by then has failed.
const FETCH_TIMEOUT: Millis = Millis(2_000);
/// The number of entries between two snapshots.
const SNAPSHOT_EVERY: u64 = 40;

impl SimNode {
    pub(crate) fn tick(&mut self, host: &mut SimHost, ctx: &mut SimContext) {
        let now = host.clock_at(ctx.now_us);
        if !self.stands_aside {
            self.replica.tick(&mut host.disk.log, now, &mut ctx.random);
        }
        let mut changed = self.update_inventory(host, ctx);
        self.apply_committed(host, ctx, now);
        if ctx.has_releases {
            let slots =
                self.inventory.clone().filter(|_| !self.state.candidates.is_empty()).unwrap_or_default();
            changed |= self.trials.answer(&self.state, &host.name, &slots.into(), now);
        }
        self.expire_lease(now);
        self.expire_fetches(now);
        // A new process learns the heartbeat interval only from State. In drawn worlds it adopts the interval late,
        // which sometimes costs it a lease.
        let interval = self.state.cluster.settings.terms.heartbeat;
        let soon = if ctx.no_random_faults { self.last_heartbeat + interval } else { self.next_heartbeat };
        let due = now >= self.next_heartbeat.min(soon) || changed;
        if due && self.inventory.is_some() {
            self.send_heartbeat(host, ctx, now);
        }
        if self.needs_reconcile || now.duration_since(self.last_reconcile) >= RECONCILE_EVERY {
            self.reconcile_instances(host, ctx, now);
        }
        self.report_facts(host, ctx, now);
        self.tick_leader(host, ctx, now);
        self.apply_committed(host, ctx, now);
        self.flush_outbox(host, ctx);
        bug_effects::misuse_lease(ctx, self, host, now);
    }

    fn expire_lease(&mut self, now: BootMs) {
        let live = self.lease_holder.lease().is_some_and(|lease| !lease.expired);
        self.lease_holder.note_expiry(now);
        if live && self.lease_holder.lease().is_some_and(|lease| lease.expired) {
            self.needs_reconcile = true;
        }
    }

    /// Asks the guard what runs. True if anything changed that others should learn at once.
    fn update_inventory(&mut self, host: &SimHost, ctx: &SimContext) -> bool {
        self.has_heard_guard = host.can_guard_act();
        if !self.has_heard_guard {
            return false;
        }
        self.terms_held = if ctx.is_rule_off(SafetyRule::TermsHeldByGuard) {
            self.state.cluster.settings.terms.number
        } else {
            host.guard_state.terms_number
        };
        let fresh = guard::build_inventory(host, ctx);
        let same = |(one, two): ((&SlotId, &SlotReport), (&SlotId, &SlotReport))| {
            let health_and_token =
                |report: &SlotReport| report.instance.as_ref().map(|i| (i.health, i.id.token));
            let phase =
                |report: &SlotReport| report.instance.as_ref().map(|i| std::mem::discriminant(&i.phase));
            one.0 == two.0
                && one.1.highest_token == two.1.highest_token
                && health_and_token(one.1) == health_and_token(two.1)
                && phase(one.1) == phase(two.1)
        };
        let changed = self
            .inventory
            .as_ref()
            .is_none_or(|known| known.len() != fresh.len() || !known.iter().zip(&fresh).all(same));
        self.inventory = Some(fresh);
        self.needs_reconcile |= changed;
        changed
    }

    pub(crate) fn apply_committed(&mut self, host: &mut SimHost, ctx: &mut SimContext, now: BootMs) {
        let before = self.state.revision;
        while self.state.revision.0 < self.replica.commit_index {
            let index = self.state.revision.0 + 1;
            let Some(entry) = host.disk.log.entry_at(index).cloned() else { return };
            let proposals = entry.proposals();
            let applied =
                bug_effects::apply_entry(ctx, self.level, &mut self.state, Revision(index), proposals);
            bug_effects::corrupt_state(ctx, host.index, &mut self.state);
            ctx.record_applied(host.index, &self.state, &entry, &applied.events);
            self.hashes.push(&self.state);
            self.answer_proposals(ctx, (index, entry.term), proposals, &applied.answers);
            if let Some(memory) = &mut self.leader_memory {
                for (proposal, answer) in proposals.iter().zip(&applied.answers) {
                    match &answer.result {
                        _ if proposal.actor != Actor::Planner => {}
                        Ok(_) => ctx.record_acceptance(proposal),
                        Err(why) => ctx.record_refusal(proposal, why),
                    }
                }
                memory.observe_applied(index, proposals, &applied.answers);
            }
            if matches!(entry.payload, SimPayload::Recovery(..)) {
                host.disk.reset_snapshots(&self.state);
                self.hashes.restart_from(&self.state);
            } else if index.is_multiple_of(SNAPSHOT_EVERY) && host.disk.log.recovery_index < index {
                host.disk.save_snapshot(&self.state);
            }
            self.needs_reconcile = true;
        }
        // A node that joined in a later epoch, or has applied that recovery, has agreed to the epoch.
        host.disk.agreed_epoch = host.disk.agreed_epoch.max(self.state.recovery_epoch());
        if self.state.revision == before && !self.known_since.is_empty() {
            return;
        }
        for (node, record) in self.state.nodes.iter() {
            let present = (record.raft_id, record.lease_epoch);
            if self.known_since.get(node).is_none_or(|(known, _)| *known != present) {
                self.known_since.insert(node.clone(), (present, now));
            }
        }
    }

    fn answer_proposals(
        &mut self,
        ctx: &mut SimContext,
        (index, term): (u64, u64),
        proposals: &[Proposal],
        answers: &[Answer],
    ) {
        let Some((proposed, origins)) = self.waiting_origins.remove(&index) else { return };
        if proposed != term {
            return;
        }
        for ((origin, proposal), answer) in origins.into_iter().zip(proposals).zip(answers) {
            match &answer.result {
                Err(why) if !releases::is_answer_remembered(&self.state, proposal) => {
                    ctx.refuse_unreadable(origin, why);
                }
                _ => ctx.send_answer(origin, answer.clone()),
            }
        }
    }

    /// True if the guard has lifted its deadlines, or was asked to and has not confirmed yet.
    fn lifts_deadlines(&self, host: &SimHost) -> bool {
        host.guard_state.deadlines_lifted
            || self.last_lift.is_some_and(|lift| host.guard_state.newest_renewal < lift)
    }

    /// The report that goes with a heartbeat, and feeds this node's own reconcile.
    pub(crate) fn build_report(
        &self,
        host: &SimHost,
        ctx: &SimContext,
        beat: quorate_model::lease::LeaseHeartbeat,
    ) -> NodeReport {
        let acts = host.can_guard_act() && self.has_heard_guard;
        let mut slots = self.inventory.clone().unwrap_or_default().into();
        self.trials.pages.withhold_unproven(&self.state, &host.name, &mut slots);
        NodeReport {
            lease_epoch: beat.lease_epoch,
            wants_rejoin: beat.wants_rejoin,
            heartbeat: beat.heartbeat,
            last_answered: beat.last_answered,
            revision: self.state.revision,
            pid: u32::try_from(self.session).unwrap_or(u32::MAX),
            guard: GuardReport {
                pid: 1,
                twin_pid: u32::from(host.twin.is_some()) * 2,
                answering: acts,
                armed: host.is_armed() && !self.lifts_deadlines(host),
                unarmed: None,
            },
            patience: host.guard_state.report_patience(self.session),
            executors: super::addresses::report_executors(host, ctx.now_us),
            networks: super::addresses::report_networks(host, ctx.now_us),
            slots,
            trials: ctx.has_releases.then(|| self.trials.report.clone().into()),
            missed_write: host.disk.folders.missed_write.map(|serial| serial.to_string()),
            transfers: self.transfers.clone(),
            supplies: ctx.has_releases.then(|| super::images::report_supplies(&self.state, &host.name)),
            fencing: FencingReport { attempts: self.fencing.clone(), ..FencingReport::default() },
            ..NodeReport::new(host.name.clone(), host.boot_id())
        }
    }

    fn send_heartbeat(&mut self, host: &SimHost, ctx: &mut SimContext, now: BootMs) {
        let terms = self.state.cluster.settings.terms;
        self.next_heartbeat = now + terms.heartbeat;
        self.last_heartbeat = now;
        self.doubt_leader(host, ctx);
        let Some(leader) = self.replica.leader.and_then(|id| ctx.host_by_raft_id(id)) else { return };
        let own = self.state.nodes.get(&host.name).map(|record| bug_effects::lease_standing(ctx, record));
        let beat = self.lease_holder.next_heartbeat(own, now);
        ctx.record_heartbeat(host, self.session, beat.heartbeat, now);
        let report =
            Arc::new(bug_effects::mark_old_lease(ctx, self, self.build_report(host, ctx, beat), now));
        let hashes = (self.level > FeatureLevel::FIRST).then(|| self.hashes.reported_hashes());
        ctx.send_message(
            host.index,
            leader,
            SimMessage::Heartbeat(SimHeartbeat {
                session: self.session,
                report,
                level: self.level,
                hashes,
                folders: self.report_folders(host, now),
                wall_clock: host.wall_clock_at(ctx.now_us),
            }),
        );
    }

    /// The report for this node's own decisions.
    pub(super) fn build_own_report(&self, host: &SimHost, ctx: &SimContext) -> NodeReport {
        let own = self.state.nodes.get(&host.name).map(|record| bug_effects::lease_standing(ctx, record));
        let beat = quorate_model::lease::LeaseHeartbeat {
            heartbeat: 0,
            last_answered: 0,
            lease_epoch: own.map_or_else(Default::default, |own| own.lease_epoch),
            wants_rejoin: self.lease_holder.needs_rejoin(own),
        };
        self.build_report(host, ctx, beat)
    }

    /// Carries out what `reconcile` decides.
    fn reconcile_instances(&mut self, host: &mut SimHost, ctx: &mut SimContext, now: BootMs) {
        if self.inventory.is_none() {
            return;
        }
        self.needs_reconcile = false;
        self.last_reconcile = now;
        if !host.disk.is_full(ctx.now_us) {
            host.disk.needed_level = host.disk.needed_level.max(self.state.level);
        }
        let mut report = self.build_own_report(host, ctx);
        let lease = bug_effects::believed_lease(ctx, self, host, now);
        let state = bug_effects::reconcile_input(ctx, self, host, &mut report);
        let mut effects = reconcile(&state, &report, lease.as_ref(), now);
        withhold_starts(&mut effects, self.shutdown_phase(now));
        for effect in effects {
            self.run_effect(host, ctx, effect, now);
        }
        self.announce_purged_folders(host, ctx, &report);
        self.erase_expired_folders(host, ctx, now);
        self.tend_standbys(host, ctx, now);
        self.tend_copy_counts(host, ctx);
        self.tend_stacks(host, ctx);
        self.tend_database(host, ctx);
        self.tend_database_duties(host, ctx, now);
    }

    /// Nobody calls a simulated instance, and only one with a port listens.
    fn is_lingering(&mut self, host: &SimHost, slot: &SlotId, now: BootMs) -> bool {
        let Some(service) = self.state.services.get(&slot.service) else { return false };
        let Some((_, claim)) = self.state.claims_on_node(&host.name).find(|(other, _)| *other == slot) else {
            return false;
        };
        let elapsed = now.duration_since(*self.lingering_since.entry(claim.token).or_insert(now));
        let callers =
            service.spec.find_offered_port().map_or(Callers::Impossible, |_| Callers::AbsentFor(elapsed));
        self.needs_reconcile = true;
        elapsed < self.state.find_linger(service, claim.version).choose_time(callers)
    }

    fn run_effect(&mut self, host: &mut SimHost, ctx: &mut SimContext, effect: Effect, now: BootMs) {
        match effect {
            Effect::Start(start)
                if start.spec.state.dir.is_some() && self.has_reverted_data(host, ctx, &start.id.slot) => {}
            Effect::Start(start) if !self.insert_login(ctx, &start) => {}
            Effect::Start(start) => ctx.call_guard(host, GuardCall::Start(start)),
            Effect::Stop(stop) if ctx.has_real_waits && self.is_lingering(host, &stop.slot, now) => {}
            Effect::Stop(stop) => ctx.call_guard(host, GuardCall::Stop(stop)),
            Effect::OrderMember(order) => ctx.call_guard(host, GuardCall::OrderMember(order)),
            Effect::HoldPatience(version, table) => {
                ctx.call_guard(host, GuardCall::HoldPatience { session: self.session, version, table });
            }
            Effect::RenewLease { .. } => {}
            Effect::PrepareData(order) => self.prepare_data(host, ctx, &order),
            Effect::DeleteFolder { slot } => {
                // Done immediately: a real guard handles calls in order, so the deletion never follows a later
                // preparation.
                if host.can_guard_act() {
                    let token = host.disk.highest_tokens.get(&slot).copied().unwrap_or_default();
                    host.disk.folders.keep_deleted(&slot, token, ctx.now_us);
                }
                ctx.call_guard(host, GuardCall::Forget(slot));
            }
            Effect::Fetch(fetch) => self.start_fetch(host, ctx, &fetch, now),
            Effect::CancelTransfer { operation } => self.cancel_transfer(host, operation),
            Effect::DropStaging { operation } => {
                host.disk.staged_copies.remove(&operation);
                host.guard_state.arrived_machines.remove(&operation);
                self.transfers.retain(|transfer| transfer.operation != operation);
                self.needs_reconcile = true;
            }
            Effect::Fence(fence) => self.start_fence(host, ctx, &fence),
        }
    }

    fn start_fetch(&mut self, host: &SimHost, ctx: &mut SimContext, fetch: &FetchState, now: BootMs) {
        let FetchState { operation, pass, slot, from, state: migrated_state } = fetch;
        if ctx.has_bug(BugKind::DropFetches) {
            return;
        }
        self.transfers.push(TransferReport {
            operation: *operation,
            pass: *pass,
            bytes_done: 0,
            bytes_total: 100,
            outcome: None,
            paused: None,
        });
        self.fetches_begun.insert((operation.0, *pass), now);
        if let Some(from) = ctx.host_by_name(from) {
            let operation = *operation;
            let slot = slot.clone();
            let request = match migrated_state {
                MigratedState::Folder(_) => SimMessage::StateRequest { operation, pass: *pass, slot },
                MigratedState::Machine(token, _) => SimMessage::LiveMigration {
                    operation,
                    message: MigrationMessage::Request { slot, token: *token },
                },
            };
            ctx.send_message(host.index, from, request);
        }
    }

    fn expire_fetches(&mut self, now: BootMs) {
        let late = |begun: &BootMs| now.duration_since(*begun) >= FETCH_TIMEOUT;
        for transfer in self.transfers.iter_mut().filter(|transfer| transfer.outcome.is_none()) {
            let begun = self.fetches_begun.get(&(transfer.operation.0, transfer.pass));
            if begun.is_none_or(late) {
                transfer.outcome = Some(TransferOutcome::Failed("no answer from the source".to_owned()));
                self.needs_reconcile = true;
            }
        }
    }

    fn start_fence(&mut self, host: &SimHost, ctx: &mut SimContext, fence: &FenceNode) {
        let FenceNode { operation, attempt, target, power, .. } = fence;
        self.fencing.push(FenceAttemptReport { operation: *operation, attempt: *attempt, outcome: None });
        let Some(target) = ctx.host_by_name(target) else { return };
        if *power == PowerAction::On {
            ctx.count_event(CoverageEvent::SwitchedOn);
            ctx.schedule_after(200_000, SimEvent::PowerOn { host: target });
            let outcome = FenceOutcome::SwitchedOn { output: "on".to_owned() };
            return self.record_fence_outcome(*operation, *attempt, outcome);
        }
        ctx.count_event(CoverageEvent::FenceAttempts);
        let device = ctx.fence_device(target);
        // The leader must still have a quorum immediately before the attempt.
        let now = host.clock_at(ctx.now_us);
        let quorate = self.has_quorum(now);
        let begins = ctx.random.draw_between(50, device.slow_ms.max(60)) * 1_000;
        let by = host.index;
        let session = self.session;
        let fence_attempt =
            SimFenceAttempt { by, session, target, operation: *operation, attempt: *attempt, quorate };
        ctx.schedule_after(begins, SimEvent::StartFence(fence_attempt));
    }

    /// True if the leader has a quorum now. A follower relies on recent contact with the leader and a live lease.
    fn has_quorum(&self, now: BootMs) -> bool {
        let fresh = |age: Millis| age < Millis(300);
        let follows =
            self.replica.leader.is_some() && fresh(now.duration_since(self.replica.heard_leader_at));
        let leased = self.lease_holder.lease().is_some_and(|lease| lease.is_live(now));
        self.replica.quorum_ack_age(now).map_or(!self.replica.is_leader() && follows && leased, fresh)
    }

    pub(crate) fn record_fence_outcome(
        &mut self,
        operation: quorate_model::ids::OperationId,
        attempt: u32,
        outcome: FenceOutcome,
    ) {
        let mut attempts = self.fencing.iter_mut();
        if let Some(report) =
            attempts.find(|report| report.operation == operation && report.attempt == attempt)
        {
            report.outcome = Some(outcome);
            self.next_heartbeat = BootMs(0);
        }
    }

    /// Proposes an update if this node's facts differ from those in State.
    fn report_facts(&mut self, host: &mut SimHost, ctx: &mut SimContext, now: BootMs) {
        host.facts.terms_number = self.terms_held;
        let boot = self.shutdown.is_some().then(|| host.boot_id());
        host.facts.shutdown = self.shutdown_phase(now).zip(boot);
        let guard =
            GuardReport { armed: host.is_armed() && !self.lifts_deadlines(host), ..GuardReport::default() };
        (host.facts.armed, host.facts.unarmed) = self.state.armed_fact(&guard);
        let Some(record) = self.state.nodes.get(&host.name).filter(|record| record.facts != host.facts)
        else {
            return;
        };
        if now.duration_since(self.facts_sent_at) < Millis(700) {
            return;
        }
        let expected = record.expected_for(&host.facts);
        self.facts_sent_at = now;
        let proposal = Proposal {
            request_id: None,
            actor: Actor::Node(host.name.clone()),
            proposed_at: host.wall_clock_at(ctx.now_us),
            expected_revision: expected,
            command: Command::UpdateNode(host.facts.clone()),
        };
        if let Some(leader) = self.replica.leader.and_then(|id| ctx.host_by_raft_id(id)) {
            ctx.send_message(
                host.index,
                leader,
                SimMessage::Propose { proposal: Box::new(proposal), origin: ProposalOrigin::Nobody, hops: 1 },
            );
        }
    }

    pub(crate) fn receive_message(
        &mut self,
        host: &mut SimHost,
        ctx: &mut SimContext,
        sender: usize,
        message: SimMessage,
    ) {
        let now = host.clock_at(ctx.now_us);
        match message {
            SimMessage::Log { from, to, message } => {
                // The message was for the disk that was here before.
                if to != self.replica.id {
                    return;
                }
                let message = bug_effects::drop_unreadable_entries(ctx, self.level, message);
                let log = &mut host.disk.log;
                self.replica.receive_message(log, from, message, now, &mut ctx.random);
                self.apply_committed(host, ctx, now);
                self.send_raft_messages(host, ctx, Some((from, sender)));
            }
            // `should_accept_message` has already handled this message.
            SimMessage::HistoryOver => {}
            SimMessage::FindLeader => self.answer_leader_search(host, ctx, sender),
            SimMessage::LeaderHint { term, leader } => self.receive_leader_hint(term, leader),
            SimMessage::Part { session, part } => self.receive_part(ctx, session, part),
            SimMessage::FromParent(message) => self.receive_from_parent(*message, now),
            SimMessage::Heartbeat(beat) => self.receive_heartbeat(host, ctx, sender, beat, now),
            SimMessage::LeaseAnswer { session, answer, leader_report } => {
                if session != self.session {
                    return;
                }
                if let Some(leader_report) = leader_report {
                    self.display_state.store_leader_report(leader_report, now);
                }
                let own =
                    self.state.nodes.get(&host.name).map(|record| bug_effects::lease_standing(ctx, record));
                let taken = self.lease_holder.accept_answer(&answer, own, now);
                if let Some(renewal) = taken {
                    // If the lease epoch cannot be stored, the renewal is not passed to the guard.
                    if host.disk.lease_epoch != Some(renewal.epoch) && host.disk.is_full(ctx.now_us) {
                        ctx.count_event(CoverageEvent::WritesRefused);
                        return;
                    }
                    host.disk.lease_epoch = Some(renewal.epoch);
                    let number = renewal.number;
                    let valid_until = renewal.valid_until;
                    let terms = answer.terms.number;
                    let lifted = self.state.may_lift_deadlines(&host.name, answer.revision);
                    if lifted {
                        self.last_lift = Some((session, number));
                    }
                    ctx.call_guard(host, GuardCall::Renew { session, number, valid_until, terms, lifted });
                    self.needs_reconcile = true;
                }
            }
            SimMessage::Propose { proposal, origin, hops } => {
                self.receive_proposal(host, ctx, proposal, origin, hops);
            }
            SimMessage::LiveMigration { operation, message } => {
                self.receive_migration_message(host, ctx, sender, operation, message);
            }
            SimMessage::StateRequest { operation, pass, slot } => {
                self.serve_copy(host, ctx, sender, (operation, pass), &slot);
            }
            SimMessage::Standby { slot, message } => {
                self.receive_standby_message(host, ctx, sender, &slot, &message);
            }
            SimMessage::StateReply { operation, pass, content } => {
                self.receive_copy(host, ctx, (operation, pass), content);
            }
        }
    }

    fn receive_proposal(
        &mut self,
        host: &SimHost,
        ctx: &mut SimContext,
        proposal: Box<Proposal>,
        origin: ProposalOrigin,
        hops: u32,
    ) {
        if let Err(why) = bug_effects::check_level(ctx, self, &proposal.command, hops) {
            ctx.refuse_unreadable(origin, &why);
        } else if self.replica.is_leader() {
            self.pending_proposals.push((*proposal, origin));
        } else if hops < 2
            && let Some(leader) = self.replica.leader.and_then(|id| ctx.host_by_raft_id(id))
        {
            ctx.send_message(host.index, leader, SimMessage::Propose { proposal, origin, hops: hops + 1 });
        }
    }

    pub(crate) fn flush_outbox(&mut self, host: &SimHost, ctx: &mut SimContext) {
        self.send_raft_messages(host, ctx, None);
    }

    /// Sends the replica's messages. A reply goes to the host that sent the request.
    fn send_raft_messages(&mut self, host: &SimHost, ctx: &mut SimContext, asker: Option<(RaftId, usize)>) {
        for (to, message) in std::mem::take(&mut self.replica.outbox) {
            let back = asker.filter(|(id, _)| *id == to).map(|(_, at)| at);
            if let Some(at) = back.or_else(|| ctx.host_by_raft_id(to)) {
                ctx.send_message(host.index, at, SimMessage::Log { from: self.replica.id, to, message });
            }
        }
    }
}
