//! The control loop of a node. Whenever something changes, it reads State and the reports, decides, and acts: the
//! leader proposes its plan, every node reconciles its own instances, and the view is published.

use std::sync::Arc;
use std::time::Duration;

use quorate_detect::detect;
use quorate_executors::Instances;
use quorate_host::cluster_time::cluster_now;
use quorate_host::lock::lock;
use quorate_host::system;
use quorate_host::system::boot_now;
use quorate_model::ids::RaftId;
use quorate_model::lease::LeaseIssuer;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{NodeReport, NodeVerdict, Observed, Verdicts};
use quorate_model::settings::ClusterSettings;
use quorate_model::units::{BootMs, Millis};
use quorate_plan::{BootWatch, Planner, Scheduler, TtlClock};
use quorate_raft::RaftRole;
use quorate_reconcile::{reconcile, withhold_starts};
use quorate_state::State;
use quorate_state::command::{Actor, Command, Proposal};
use quorate_state::plan_report::{MembershipStep, Plan};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::time::{Instant, sleep_until};

use crate::context::NodeContext;
use crate::context::replica::Replica;
use crate::effects;
use crate::leader::{host_watch, proposals};
use crate::reach::address_sync;
use crate::reporting::{node_facts, view_publisher};
use quorate_identity::data_dir;

/// The minimum gap between consecutive passes, so that a flood of entries causes few passes.
const MIN_PASS_GAP: Duration = Duration::from_millis(10);
/// After a quiet period this many passes run without a gap, because a deploy needs a few in a row to reach its start.
const PASSES_WITHOUT_GAP: u32 = 3;
/// While anything is in progress, a pass runs at least this often, since time alone changes decisions.
const MAX_PASS_GAP: Duration = Duration::from_millis(250);
/// How long a planned command may take.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Planned commands that are proposed together. Applying more at once would hold up Raft's heartbeats.
const MAX_COMMANDS_AT_ONCE: usize = 512;
/// With more slots and nodes than this, plans and views are made on another thread than Raft's.
const MAX_INLINE_RECORDS: usize = 200;

/// What the loop remembers from pass to pass.
struct ControlLoop {
    context: Arc<NodeContext>,
    planner: Planner,
    scheduler: Scheduler,
    ttl: TtlClock,
    /// True if the last proposed plan needs several log entries.
    is_plan_long: bool,
    /// When the loop was last woken by a change, or found anything busy or unhealthy.
    last_activity: Instant,
    /// Each of these locks is held while a proposal of its kind is in progress.
    plan_lock: Arc<Mutex<()>>,
    membership_lock: Arc<Mutex<()>>,
    expiry_lock: Arc<Mutex<()>>,
    session_lock: Arc<Mutex<()>>,
    /// When the next session expires, as of the last pass.
    session_expiry: Option<BootMs>,
    /// When the cell's decisions for its parent next change by time alone.
    cell_wakeup: Option<BootMs>,
    /// While listings are in use: for how long after the last pass no silence can change them.
    listings_hold: Option<Duration>,
    /// When the last pass ran. A long gap before the next pass means that this process was paused.
    last_pass: Option<BootMs>,
    /// True if, in the last pass, this node led but had long been without a quorum.
    was_cut_off: bool,
    /// The decision hash of the State that the last pass used.
    seen_decision_hash: u64,
    seen_findings: [usize; 4],
    /// When keys were last searched for expired ones, which is not done in every pass.
    last_expiry: Option<Instant>,
    view_pace: view_publisher::ViewPace,
    facts_sync: node_facts::NodeFactsSync,
    address_sync: address_sync::AddressSync,
    refuses_first_release: bool,
}

/// Runs the control loop until the node ends.
pub(super) async fn run(context: Arc<NodeContext>) {
    let mut table_changes = context.replica.table_changes.clone();
    let mut raft_standing = context.replica.raft.subscribe_standing();
    let mut stopping = context.wakeups.stopping.subscribe();
    let mut this = ControlLoop {
        context: context.clone(),
        planner: Planner::default(),
        scheduler: Scheduler::default(),
        ttl: TtlClock::default(),
        is_plan_long: false,
        last_activity: Instant::now(),
        plan_lock: Arc::default(),
        membership_lock: Arc::default(),
        expiry_lock: Arc::default(),
        session_lock: Arc::default(),
        session_expiry: None,
        cell_wakeup: None,
        listings_hold: None,
        last_pass: None,
        was_cut_off: false,
        seen_decision_hash: 0,
        seen_findings: [0; 4],
        last_expiry: None,
        view_pace: view_publisher::ViewPace::default(),
        facts_sync: node_facts::NodeFactsSync::new(context.clone()),
        address_sync: address_sync::AddressSync::new(context.clone()),
        refuses_first_release: false,
    };
    let mut changes = context.local_work.instances.as_ref().map(Instances::subscribe_changes);
    // When the next pass would be due if each one had kept its gap.
    let mut paced = Instant::now();
    loop {
        let began = Instant::now();
        let mut key_changes = context.replica.kv_log.subscribe_changes();
        this.run_pass().await;
        let seen = this.seen_decision_hash;
        let gap = this.time_to_next_pass();
        let timer =
            this.scheduler.next_wakeup().into_iter().chain(this.session_expiry).chain(this.cell_wakeup).min();
        let timer =
            timer.map_or(gap, |at| began.elapsed() + Duration::from_millis(boot_now().duration_until(at).0));
        let mut is_woken_by_change = true;
        tokio::select! {
            changed = table_changes.wait_for(|now| *now != seen) => if changed.is_err() { return },
            changed = raft_standing.changed() => if changed.is_err() { return },
            () = context.wakeups.control.notified() => {}
            () = context.wakeups.leader_report.notified() => is_woken_by_change = false,
            () = wait_for_instance_change(changes.as_mut()) => context.wakeups.early_heartbeat.notify_one(),
            // A TTL in the key-value store counts from the first pass that sees the key.
            Ok(()) = key_changes.changed(), if gap > MAX_PASS_GAP => {}
            () = sleep_until(began + gap.min(timer)) => is_woken_by_change = false,
            _ = stopping.changed() => return,
        }
        if is_woken_by_change {
            this.last_activity = Instant::now();
        }
        // Further changes within the gap are handled by the same pass. In a quiet cluster the gap has long elapsed.
        paced = paced.max(began) + MIN_PASS_GAP;
        let wait = paced.duration_since(Instant::now() + MIN_PASS_GAP * PASSES_WITHOUT_GAP);
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }
}

/// Waits until a local instance changes. Never returns on a node that runs no instances.
async fn wait_for_instance_change(changes: Option<&mut watch::Receiver<u64>>) {
    let Some(changes) = changes else { return std::future::pending().await };
    if changes.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// What one pass decides on.
struct PassInput {
    state: Arc<State>,
    observed: Observed,
    verdicts: Verdicts,
}

/// True if nothing, on this node or another, will change by time alone.
fn is_calm(input: &PassInput, own: &NodeReport) -> bool {
    let is_healthy = |slot| {
        own.slots.get(slot).and_then(|known| known.instance.as_ref()).is_some_and(|it| it.is_healthy())
    };
    input.verdicts.nodes.values().all(|verdict| *verdict == NodeVerdict::Alive)
        && input.verdicts.links.is_empty()
        && input.state.operations.values().all(|operation| operation.ended.is_some())
        && input.state.slots.claimed_by(&own.node).all(is_healthy)
        && own.guard.answering
        && !own.wants_rejoin
}

/// The least time until the silence of a node or of the quorum can be suspicious.
fn time_to_suspicion(input: &PassInput) -> Duration {
    let observed = &input.observed;
    let others = observed.nodes.iter().filter(|(node, _)| **node != observed.me);
    let silences =
        others.map(|(_, heard)| observed.now.duration_since(heard.received_at.min(heard.answer_advanced_at)));
    let longest = silences.chain(observed.raft.quorum_ack_age).max().unwrap_or(Millis(0));
    Duration::from_millis(input.state.cluster.settings.terms.suspect_after().0.saturating_sub(longest.0))
}

/// Counts what this node finds wrong, by kind, so that one kind of trouble that turns into another is a change too.
fn count_findings(own: &NodeReport, verdicts: &Verdicts) -> [usize; 4] {
    let instances = || own.slots.values().filter_map(|slot| slot.instance.as_ref());
    let members = instances().filter_map(|instance| instance.member.as_deref());
    let of_probes =
        own.probes.as_ref().map_or(0, |found| found.unanswered.len() + found.hung.len() + found.paths.len());
    [
        of_probes,
        members.map(|member| member.condition.problems.len()).sum(),
        instances().filter(|instance| !instance.is_healthy()).count(),
        verdicts.nodes.values().filter(|verdict| **verdict != NodeVerdict::Alive).count(),
    ]
}

impl ControlLoop {
    /// Returns the longest time until the next pass, so that the expiry of the lease or of a key's TTL is noticed
    /// promptly.
    fn time_to_next_pass(&self) -> Duration {
        let now = boot_now();
        let lease = self.context.leases.current().filter(|lease| lease.is_live(now));
        let span = Duration::from_millis(lease.map_or(0, |lease| lease.terms.lease.0));
        // After one calm lease period only missed heartbeats matter, and a loss takes a full period of them.
        let gap = if self.last_activity.elapsed() > span { span / 4 } else { Duration::ZERO };
        let gap = gap.min(self.listings_hold.unwrap_or(gap));
        let expiry = self.ttl.next_expiry().map_or(gap, |at| Duration::from_millis(now.duration_until(at).0));
        let lease_end = lease.map(|lease| Duration::from_millis(lease.time_left(now).0 + 1));
        [lease_end, self.view_pace.time_until_due()]
            .into_iter()
            .flatten()
            .fold(gap.min(expiry).max(MAX_PASS_GAP), Duration::min)
    }

    async fn run_pass(&mut self) {
        let context = self.context.clone();
        // Take these before State is read: a plan has to see everything that the previous plan and earlier leaders did.
        let plan_guard = self.plan_lock.clone().try_lock_owned().ok();
        let may_propose = context.replica.status.borrow().may_propose_plans();
        let now = boot_now();
        let state = context.applied_state();
        let is_changed =
            std::mem::replace(&mut self.seen_decision_hash, state.decision_hash()) != self.seen_decision_hash;
        lock(&context.leases.holder).note_expiry(now);
        self.track_leadership(now, &state.cluster.settings);
        let own = context.build_report(&state);
        let is_leader = context.replica.is_leader();
        {
            let mut node_reports = lock(&context.node_reports);
            node_reports.record_own_report(own.clone(), now);
            node_reports.update_known_nodes(context.node_id(), is_leader, &state, now);
        }
        let observed = context.observe_cluster(&state, now);
        // An agent gets no reports of other nodes.
        let verdicts =
            if context.options.config.agent { Verdicts::default() } else { detect(&observed, &state) };
        self.enter_epoch(&state);
        self.refuse_first_release(&state);
        self.address_sync.sync_addresses(&state);
        let mut effects = reconcile(&state, &own, context.leases.current().as_ref(), now);
        withhold_starts(&mut effects, *lock(&context.local_work.shutdown_phase));
        let input = Arc::new(PassInput { state, observed, verdicts });
        let is_busy = !effects.is_empty() || !is_calm(&input, &own);
        let findings = count_findings(&own, &input.verdicts);
        let has_news = std::mem::replace(&mut self.seen_findings, findings) != findings;
        if has_news {
            context.wakeups.trouble.notify_one();
        }
        if is_busy || is_changed || has_news || !lock(&context.node_reports).waiting.waiting.is_empty() {
            context.wakeups.activity.notify_one();
        }
        if is_busy || context.views.latest.receiver_count() > 0 {
            self.last_activity = Instant::now();
        }
        context.names.request_update();
        effects::run_effects(&context, effects);
        self.listings_hold = None;
        if !context.views.listings.is_empty() {
            self.listings_hold = Some(time_to_suspicion(&input));
            let context = context.clone();
            self.compute(&input, move |it| {
                context.views.listings.update_all(&context.open_catalogue(&it.state, &it.observed));
            })
            .await;
        }
        self.facts_sync.submit_changes(&input.state, &own);
        (self.session_expiry, self.cell_wakeup) = (None, None);
        if input.observed.raft.leading && may_propose {
            self.expire_sessions();
            self.expire_keys(&input.state, now);
        }
        // While a long plan is being committed, a new plan would only repeat its remaining commands.
        if input.observed.raft.leading && (plan_guard.is_some() || !self.is_plan_long) {
            let for_parent = may_propose.then(|| context.plan_for_parent(&input.state, &input.observed));
            let (for_parent, wakeup) = for_parent.unwrap_or_default();
            self.cell_wakeup = wakeup;
            let mut plan = if for_parent.holds_plan { Plan::default() } else { self.make_plan(&input).await };
            plan.commands.extend(for_parent.commands);
            if may_propose {
                self.propose_plan(&input, plan, plan_guard);
            }
        }
        if self.view_pace.take_turn(&context, &input.state, &input.observed, &input.verdicts) {
            let publish = move |it: &PassInput| {
                view_publisher::publish_view(&context, &it.state, &it.observed, &it.verdicts);
            };
            self.compute(&input, publish).await;
        }
    }

    /// Runs work that grows with the cluster, on another thread if the cluster is large. Raft shares this thread, and
    /// blocking it for long would cost the leadership.
    async fn compute<T: Send + 'static>(
        &self,
        input: &Arc<PassInput>,
        work: impl FnOnce(&PassInput) -> T + Send + 'static,
    ) -> T {
        if input.state.slots.len() + input.state.nodes.len() <= MAX_INLINE_RECORDS {
            return work(input);
        }
        let input = input.clone();
        match self.context.local_work.runtime.spawn_blocking(move || work(&input)).await {
            Ok(done) => done,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The node is ending.
            Err(_) => std::future::pending().await,
        }
    }

    /// Makes a plan and publishes its waiting report.
    async fn make_plan(&mut self, input: &Arc<PassInput>) -> Plan {
        let context = self.context.clone();
        let mut planner = std::mem::take(&mut self.planner);
        let mut scheduler = std::mem::take(&mut self.scheduler);
        let work = move |input: &PassInput| {
            let has_jobs = !input.state.jobs.is_empty();
            let mut clocks =
                if has_jobs { lock(&context.leadership.wall_clocks).clone() } else { Default::default() };
            clocks.record_reading(
                context.node_id(),
                system::wall_now() - boot_now().duration_since(input.observed.now),
                input.observed.now,
            );
            let steps = scheduler.next_steps(&input.state, &input.observed, &clocks);
            let mut plan = planner.next_plan(&steps.state, &input.observed, &input.verdicts);
            plan.commands.extend(planner.next_automatic_move(&steps.state, &input.observed, &input.verdicts));
            plan.commands.extend(planner.next_patience_change(&input.state, &input.observed));
            steps.prepend_to(&mut plan);
            host_watch::add_clone_records(&context, &input.state, &mut plan.commands);
            if let Some(reached) = host_watch::survey_hosts(&context, &input.state) {
                plan.commands.extend(quorate_plan::plan_window_openings(&input.state, cluster_now()));
                plan.commands.extend(quorate_plan::plan_hold_expiry(&input.state, reached));
            }
            let is_idle = plan.commands.is_empty() && plan.waiting.is_empty() && plan.membership.is_none();
            // Compare and free the old report outside of the lock, which every heartbeat takes.
            let before = lock(&context.node_reports).waiting.waiting.clone();
            if *before != plan.waiting && is_in_term(&context.replica, input.observed.raft.term) {
                lock(&context.node_reports).set_waiting(std::mem::take(&mut plan.waiting));
            }
            plan.waiting.clear();
            (planner, scheduler, plan, is_idle)
        };
        let (planner, scheduler, plan, is_idle) = self.compute(input, work).await;
        (self.planner, self.scheduler) = (planner, scheduler);
        if !is_idle {
            self.last_activity = Instant::now();
        }
        self.context.leadership.planned.send_replace(());
        plan
    }

    /// Resets the leader's timers when this node begins to lead, or after this process was paused.
    ///
    /// Silence is evidence only if this leader was listening. An earlier leader may have renewed a lease just before
    /// the election, so a new leader counts from the start of its own term. A paused process reads no heartbeats, so
    /// after a pause that alone could make other nodes seem lost, the count starts again. The same goes for a leader
    /// whose quorum returns: the other nodes need a moment to connect, and must not be fenced meanwhile.
    fn track_leadership(&mut self, now: BootMs, settings: &ClusterSettings) {
        let pause = self.last_pass.replace(now).map_or(Millis(0), |last| now.duration_since(last));
        let status = self.context.replica.status.borrow();
        let cut_off_after = Millis((settings.terms.lease.0 / 2).max(settings.raft.election_max.0 * 3));
        let is_cut_off = status.quorum_ack_age(now).is_some_and(|age| age >= cut_off_after);
        let is_quorum_back = std::mem::replace(&mut self.was_cut_off, is_cut_off) && !is_cut_off;
        let mut leading = lock(&self.context.leadership.since);
        if status.role != RaftRole::Leader {
            if leading.take().is_some() {
                (self.planner, self.scheduler, self.ttl) = Default::default();
                *lock(&self.context.leadership.boot_watch) = BootWatch::default();
            }
        } else if leading.is_none_or(|(term, _)| term != status.term) {
            *leading = Some((status.term, now));
            *lock(&self.context.leadership.lease_issuer) = LeaseIssuer::default();
            *lock(&self.context.leadership.boot_watch) = BootWatch::default();
            self.ttl = TtlClock::default();
            lock(&self.context.leadership.session_clock).restart_counting();
            tracing::info!(term = status.term, "this node leads");
        } else if let Some(since) =
            settings.terms.listening_start_after(pause, now).or(is_quorum_back.then_some(now))
        {
            *leading = Some((status.term, since));
            *lock(&self.context.leadership.boot_watch) = BootWatch::default();
            lock(&self.context.leadership.session_clock).restart_counting();
            let cause = if is_quorum_back { "had no quorum" } else { "did not run" };
            tracing::warn!("this node {cause} for a while: it listens anew before it judges anyone");
        }
    }

    /// Enters the recovery epoch of the local State. Peers of earlier epochs are refused from now on.
    fn enter_epoch(&self, state: &State) {
        if let Err(error) = self.context.peers.epoch.enter(state.recovery_epoch()) {
            tracing::error!(%error, epoch = state.recovery_epoch().0, "the epoch cannot be kept");
        }
    }

    /// Once the cluster uses what release 0.1 cannot read, release 0.1 must not start on this data directory again.
    fn refuse_first_release(&mut self, state: &State) {
        if self.refuses_first_release || state.level == FeatureLevel::FIRST {
            return;
        }
        match data_dir::refuse_first_release(&self.context.options.data_dir) {
            Ok(()) => self.refuses_first_release = true,
            Err(error) => tracing::error!("an older release is not kept from starting here: {error:#}"),
        }
    }

    fn propose_plan(&mut self, input: &PassInput, plan: Plan, guard: Option<OwnedMutexGuard<()>>) {
        let context = self.context.clone();
        let state = &input.state;
        if !is_in_term(&context.replica, input.observed.raft.term) || state.cluster.id.0.is_empty() {
            return;
        }
        if let Some(guard) = guard.filter(|_| !plan.commands.is_empty()) {
            self.is_plan_long = plan.commands.len() > MAX_COMMANDS_AT_ONCE;
            self.propose_commands(state, input.observed.raft.term, plan.commands, guard);
        }
        if let Some(step) = plan.membership.or_else(|| revert_joint_consensus(&context.replica))
            && let Ok(guard) = self.membership_lock.clone().try_lock_owned()
        {
            self.change_membership(step, state, guard);
        }
    }

    fn expire_sessions(&mut self) {
        let Ok(guard) = self.session_lock.clone().try_lock_owned() else { return };
        // Only silence that was counted in this term proves that a session expired.
        let counted_term = lock(&self.context.leadership.since).map(|(term, _)| term);
        let Some(term) = counted_term.filter(|term| is_in_term(&self.context.replica, *term)) else { return };
        let mut clock = lock(&self.context.leadership.session_clock);
        let state = self.context.applied_state();
        let now = boot_now();
        let commands = clock.plan_expiry(&state, now);
        self.session_expiry = clock.next_expiry(now);
        if !commands.is_empty() {
            self.propose_commands(&state, term, commands, guard);
        }
    }

    /// Removes expired keys; searching them all takes time where there are many.
    fn expire_keys(&mut self, state: &State, now: BootMs) {
        let recent = self.last_expiry.is_some_and(|last| last.elapsed() < MAX_PASS_GAP);
        if recent {
            return;
        }
        let Ok(guard) = self.expiry_lock.clone().try_lock_owned() else { return };
        self.last_expiry = Some(Instant::now());
        if let Some(command) = quorate_plan::plan_key_expiry(state, &mut self.ttl, now) {
            let term = self.context.replica.status.borrow().term;
            self.propose_commands(state, term, vec![command], guard);
        }
    }

    /// Proposes, in order, commands that were decided on `state`, and releases `guard` when they are decided. The rest
    /// of a long plan is dropped if a service changes meanwhile: an operator may be undoing a mistake.
    fn propose_commands(&self, state: &State, term: u64, commands: Vec<Command>, guard: OwnedMutexGuard<()>) {
        let context = self.context.clone();
        let planned_services = state.services.clone();
        tokio::spawn(async move {
            let mut commands = commands.into_iter();
            let mut is_accepted = true;
            while is_accepted && commands.len() > 0 && is_in_term(&context.replica, term) {
                let next = commands.by_ref().take(MAX_COMMANDS_AT_ONCE);
                let proposals: Vec<_> = next.map(|command| propose_planned(&context, command)).collect();
                is_accepted = futures::future::join_all(proposals).await.contains(&true);
                let services = &context.applied_state().services;
                let is_in_both = |name| services.contains_key(name) && planned_services.contains_key(name);
                if services.changed_keys(&planned_services).any(is_in_both) {
                    break;
                }
            }
            if !is_accepted {
                // If the log refuses them all, the next pass must not ask again at once.
                tokio::time::sleep(MAX_PASS_GAP).await;
            }
            drop(guard);
            context.wakeups.control.notify_one();
        });
    }

    fn change_membership(&self, step: MembershipStep, state: &State, guard: OwnedMutexGuard<()>) {
        let context = self.context.clone();
        let endpoints = match &step {
            MembershipStep::AddLearner(id) => {
                state.node_by_raft_id(*id).map(|(_, record)| record.facts.endpoints.clone())
            }
            MembershipStep::SetVoters(_) | MembershipStep::Remove(_) | MembershipStep::TransferTo(_) => None,
        };
        tracing::info!(?step, "membership");
        tokio::spawn(async move {
            let Ok(raft) = context.replica.raft.member() else { return };
            let done = match &step {
                MembershipStep::AddLearner(id) => raft.add_learner(id.0, endpoints.unwrap_or_default()).await,
                MembershipStep::SetVoters(ids) => {
                    raft.change_voters(ids.iter().map(|id| id.0).collect()).await
                }
                MembershipStep::Remove(id) => raft.remove_member(id.0).await,
                MembershipStep::TransferTo(id) => raft.transfer_leader(id.0).await,
            };
            if let Err(error) = done {
                tracing::warn!(?step, %error, "membership not changed");
                // If it cannot be changed now, the next pass must not ask again at once.
                tokio::time::sleep(MAX_PASS_GAP).await;
            }
            drop(guard);
            context.wakeups.control.notify_one();
        });
    }
}

/// True if Raft is still in this term. A plan is valid only in the term in which it was made.
fn is_in_term(replica: &Replica, term: u64) -> bool {
    replica.status.borrow().term == term
}

/// A leader that dies during joint consensus leaves two sets of voters, and nothing is decided without a majority of
/// both. If the plan wants no other voters, this step returns to the previous set.
fn revert_joint_consensus(replica: &Replica) -> Option<MembershipStep> {
    let members = &replica.status.borrow().members;
    let before = members.deciding_voters().iter().copied().map(RaftId).collect();
    members.is_changing().then_some(MembershipStep::SetVoters(before))
}

/// Proposes one planned command on this node. A deposed leader does not forward the command; the next leader plans for
/// itself. Returns true if the command was accepted.
///
/// Before `MarkLost` is proposed, the node's lease epoch is closed, or a renewal could outlive the decision that the
/// node is lost. The epoch is reopened only after a definite rejection. After a timeout the entry may still commit, so
/// the epoch stays closed.
async fn propose_planned(context: &NodeContext, command: Command) -> bool {
    let lost = match &command {
        Command::MarkLost { node, lease_epoch, .. } => {
            // From here on the node gets no lease renewal.
            lock(&context.leadership.lease_issuer).close_epoch(node, *lease_epoch);
            Some(node.clone())
        }
        _ => None,
    };
    let proposal = Proposal::new(Actor::Planner, cluster_now(), command);
    let bytes = quorate_state::codec::encode_proposal(&proposal).into();
    let answer = match tokio::time::timeout(PROPOSE_TIMEOUT, proposals::propose_here(context, bytes)).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(refusal)) => {
            tracing::debug!(?refusal, command = ?proposal.command, "not proposed");
            return false;
        }
        Err(_) => {
            tracing::debug!(command = ?proposal.command, "undecided");
            return false;
        }
    };
    match quorate_state::codec::decode_answer(&answer) {
        Ok(answer) => {
            if let Err(rejection) = &answer.result {
                if let Some(node) = lost {
                    lock(&context.leadership.lease_issuer).reopen_epoch(&node);
                }
                tracing::warn!(%rejection, command = ?proposal.command, "planned command rejected");
            }
            answer.result.is_ok()
        }
        Err(error) => {
            tracing::error!(%error, "the answer to a planned command cannot be read");
            false
        }
    }
}
