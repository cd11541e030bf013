//! The loop of a node: whenever something changed it reads State and the reports, decides, and acts. The leader's plan
//! is proposed, every node reconciles its own instances, and the view follows.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::command::{Actor, Command, Proposal};
use quorate_core::detect::detect;
use quorate_core::ids::RaftId;
use quorate_core::lease::{LeaseIssuer, LeaseTerms};
use quorate_core::level::FeatureLevel;
use quorate_core::observation::{NodeReport, NodeVerdict, Observed, Verdicts};
use quorate_core::plan::{self, Planner, Scheduler, TtlClock};
use quorate_core::plan_report::{MembershipStep, Plan};
use quorate_core::reconcile::reconcile;
use quorate_core::state::State;
use quorate_core::units::{BootMs, Millis};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::time::{Instant, sleep_until};

use crate::executors::Instances;
use crate::host;
use crate::node::context::replicated_state::{TableHashes, hash_tables};
use crate::node::context::{NodeContext, lock};
use crate::node::effects;
use crate::node::identity::data_dir;
use crate::node::leader::proposals;
use crate::node::reach::address_sync;
use crate::node::reporting::{node_facts, view_publisher};
use crate::raft::RaftRole;

/// Passes that keep coming are at least this far apart, so that a flood of entries costs few of them.
const MIN_PASS_GAP: Duration = Duration::from_millis(10);
/// After a quiet time so many passes need no gap before them: from a deploy to its start takes a few in a row.
const PASSES_WITHOUT_GAP: u32 = 3;
/// While anything is under way a pass is made at least this often, since time alone changes decisions.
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
    /// Does the plan that was proposed last take several entries?
    is_plan_long: bool,
    /// When a pass last had a reason, or found anything that is not as it should be.
    last_activity: Instant,
    /// Each is held while one such proposal is under way.
    plan_lock: Arc<Mutex<()>>,
    membership_lock: Arc<Mutex<()>>,
    expiry_lock: Arc<Mutex<()>>,
    session_lock: Arc<Mutex<()>>,
    /// When the next session runs out, as of the last pass.
    session_expiry: Option<BootMs>,
    /// When time alone changes what a cell does for its parent.
    cell_wakeup: Option<BootMs>,
    /// When the last pass was: a long gap before the next means that this process did not run.
    last_pass: Option<BootMs>,
    /// The tables of State that the last pass decided on.
    seen_tables: TableHashes,
    /// When keys were last searched for expired ones, which is not done in every pass.
    last_expiry: Option<Instant>,
    view_pace: view_publisher::ViewPace,
    facts_sync: node_facts::NodeFactsSync,
    address_sync: address_sync::AddressSync,
    refuses_first_release: bool,
}

/// Decides until the node ends.
pub(super) async fn run(context: Arc<NodeContext>) {
    let (mut table_changes, mut raft_standing) =
        (context.table_changes.clone(), context.raft.subscribe_standing());
    let mut stopping = context.stopping.subscribe();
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
        last_pass: None,
        seen_tables: TableHashes::default(),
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
        let mut key_changes = context.kv_log.subscribe_changes();
        this.run_pass().await;
        let (seen, gap) = (this.seen_tables, this.time_to_next_pass());
        let timer =
            this.scheduler.next_wakeup().into_iter().chain(this.session_expiry).chain(this.cell_wakeup).min();
        let timer = timer
            .map_or(gap, |at| began.elapsed() + Duration::from_millis(context.now().duration_until(at).0));
        let mut is_woken_by_change = true;
        tokio::select! {
            changed = table_changes.wait_for(|now| *now != seen) => if changed.is_err() { return },
            changed = raft_standing.changed() => if changed.is_err() { return },
            () = context.control_wakeup.notified() => {}
            () = wait_for_instance_change(changes.as_mut()) => context.early_heartbeat.notify_one(),
            // A TTL in the key-value store counts from the first pass that sees the key.
            Ok(()) = key_changes.changed(), if gap > MAX_PASS_GAP => {}
            () = sleep_until(began + gap.min(timer)) => is_woken_by_change = false,
            _ = stopping.changed() => return,
        }
        if is_woken_by_change {
            this.last_activity = Instant::now();
        }
        // What else changes within the gap is seen by the same pass. Where all is quiet it is long over.
        paced = paced.max(began) + MIN_PASS_GAP;
        let wait = paced.duration_since(Instant::now() + MIN_PASS_GAP * PASSES_WITHOUT_GAP);
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }
}

/// Waits until something changed among what runs here; for ever where nothing can.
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

/// Is there nothing, here or on another node, that time alone will change?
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

impl ControlLoop {
    /// Until the next pass at the latest: the end of the lease and of a key's TTL are noticed as they come.
    fn time_to_next_pass(&self) -> Duration {
        let now = self.context.now();
        let lease = self.context.current_lease().filter(|lease| lease.is_live(now));
        let span = Duration::from_millis(lease.map_or(0, |lease| lease.terms.lease.0));
        // After one calm lease period only missed heartbeats matter, and a node is lost only after a full period of them.
        let gap = if self.last_activity.elapsed() > span { span / 4 } else { Duration::ZERO };
        let expiry = self.ttl.next_expiry().map_or(gap, |at| Duration::from_millis(now.duration_until(at).0));
        let lease_end = lease.map(|lease| Duration::from_millis(lease.time_left(now).0 + 1));
        [lease_end, self.view_pace.time_until_due()]
            .into_iter()
            .flatten()
            .fold(gap.min(expiry).max(MAX_PASS_GAP), Duration::min)
    }

    async fn run_pass(&mut self) {
        let context = self.context.clone();
        // Before State is read: a plan has to see all that the one before it did, and all that earlier leaders did.
        let turn = self.plan_lock.clone().try_lock_owned().ok();
        let may_propose = context.raft_status.borrow().may_propose_plans();
        let (now, state) = (context.now(), context.applied_state());
        let is_changed = std::mem::replace(&mut self.seen_tables, hash_tables(&state)) != self.seen_tables;
        lock(&context.lease_holder).note_expiry(now);
        self.track_leadership(now, state.cluster.settings.terms);
        let (own, is_leader) = (context.build_report(&state), context.is_leader());
        {
            let mut sightings = lock(&context.node_reports);
            sightings.record_own_report(own.clone(), now);
            sightings.update_known_nodes(context.node_id(), is_leader, &state, now);
        }
        let observed = context.observe_cluster(&state, now);
        // An agent hears nothing of the others.
        let verdicts =
            if context.options.config.agent { Verdicts::default() } else { detect(&observed, &state) };
        self.enter_epoch(&state);
        self.refuse_first_release(&state);
        self.address_sync.sync_addresses(&state);
        let effects = reconcile(&state, &own, context.current_lease().as_ref(), now);
        let input = Arc::new(PassInput { state, observed, verdicts });
        let is_busy = !effects.is_empty() || !is_calm(&input, &own);
        if is_busy || is_changed || !lock(&context.node_reports).waiting.waiting.is_empty() {
            context.activity.notify_one();
        }
        if is_busy || context.views.receiver_count() > 0 {
            self.last_activity = Instant::now();
        }
        effects::run_effects(&context, effects);
        if !context.listings.is_empty() {
            self.last_activity = Instant::now();
            let context = context.clone();
            self.compute(&input, move |it| context.listings.update_all(&it.state, &it.observed)).await;
        }
        self.facts_sync.submit_changes(&input.state, &own);
        (self.session_expiry, self.cell_wakeup) = (None, None);
        if input.observed.raft.leading && may_propose {
            self.expire_sessions();
            self.expire_keys(&input.state, now);
        }
        // While a long plan goes through the log, each new one would only repeat what is left of it.
        if input.observed.raft.leading && (turn.is_some() || !self.is_plan_long) {
            let for_parent = may_propose.then(|| context.plan_for_parent(&input.state, &input.observed));
            let (for_parent, wakeup) = for_parent.unwrap_or_default();
            self.cell_wakeup = wakeup;
            let mut plan = if for_parent.holds_plan { Plan::default() } else { self.make_plan(&input).await };
            plan.commands.extend(for_parent.commands);
            if may_propose {
                self.propose_plan(&input, plan, turn);
            }
        }
        if self.view_pace.take_turn(&context) {
            let publish = move |it: &PassInput| {
                view_publisher::publish_view(&context, &it.state, &it.observed, &it.verdicts);
            };
            self.compute(&input, publish).await;
        }
    }

    /// Does work that grows with the cluster. This thread is Raft's too, and a long pause of it costs the leadership.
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

    /// Plans, and publishes what waits.
    async fn make_plan(&mut self, input: &Arc<PassInput>) -> Plan {
        let (context, mut planner) = (self.context.clone(), std::mem::take(&mut self.planner));
        let mut scheduler = std::mem::take(&mut self.scheduler);
        let work = move |input: &PassInput| {
            let mut clocks = lock(&context.wall_clocks).clone();
            clocks.record_reading(
                context.node_id(),
                host::wall_now() - context.now().duration_since(input.observed.now),
                input.observed.now,
            );
            let steps = scheduler.next_steps(&input.state, &input.observed, &clocks);
            let mut plan = planner.next_plan(&steps.state, &input.observed, &input.verdicts);
            steps.prepend_to(&mut plan);
            plan.commands.extend(plan::plan_window_openings(&input.state, host::wall_now()));
            let is_idle = plan.commands.is_empty() && plan.waiting.is_empty() && plan.membership.is_none();
            // Compared and freed outside of the lock, which every heartbeat takes.
            let before = lock(&context.node_reports).waiting.waiting.clone();
            if *before != plan.waiting && is_in_term(&context, input.observed.raft.term) {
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
        self.context.planned.send_replace(());
        plan
    }

    /// Notices the beginning of a leadership: what was remembered of an earlier one does not count any more. After a
    /// pause of this process that alone could make others seem lost, the silence during it does not count either.
    fn track_leadership(&mut self, now: BootMs, terms: LeaseTerms) {
        let pause = self.last_pass.replace(now).map_or(Millis(0), |last| now.duration_since(last));
        let status = self.context.raft_status.borrow();
        let mut leading = lock(&self.context.leading_since);
        if status.role != RaftRole::Leader {
            if leading.take().is_some() {
                (self.planner, self.scheduler, self.ttl) = Default::default();
            }
        } else if leading.is_none_or(|(term, _)| term != status.term) {
            *leading = Some((status.term, now));
            *lock(&self.context.lease_issuer) = LeaseIssuer::default();
            self.ttl = TtlClock::default();
            lock(&self.context.session_clock).restart_counting();
            tracing::info!(term = status.term, "this node leads");
        } else if let Some(since) = terms.listening_start_after(pause, now) {
            *leading = Some((status.term, since));
            lock(&self.context.session_clock).restart_counting();
            tracing::warn!("this node did not run for a while: it listens anew before it judges anyone");
        }
    }

    /// Enters the recovery epoch that State on this disk is in: peers of earlier epochs are refused from now on.
    fn enter_epoch(&self, state: &State) {
        if let Err(error) = self.context.local_epoch.enter(state.recovery_epoch()) {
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

    fn propose_plan(&mut self, input: &PassInput, plan: Plan, turn: Option<OwnedMutexGuard<()>>) {
        let (context, state) = (self.context.clone(), &input.state);
        if !is_in_term(&context, input.observed.raft.term) || state.cluster.id.0.is_empty() {
            return;
        }
        if let Some(turn) = turn.filter(|_| !plan.commands.is_empty()) {
            self.is_plan_long = plan.commands.len() > MAX_COMMANDS_AT_ONCE;
            self.propose_commands(state, input.observed.raft.term, plan.commands, turn);
        }
        if let Some(step) = plan.membership.or_else(|| revert_joint_consensus(&context))
            && let Ok(turn) = self.membership_lock.clone().try_lock_owned()
        {
            self.change_membership(step, state, turn);
        }
    }

    fn expire_sessions(&mut self) {
        let Ok(turn) = self.session_lock.clone().try_lock_owned() else { return };
        // Only what was counted in this term proves anything.
        let counted_term = lock(&self.context.leading_since).map(|(term, _)| term);
        let Some(term) = counted_term.filter(|term| is_in_term(&self.context, *term)) else { return };
        let mut clock = lock(&self.context.session_clock);
        let (state, now) = (self.context.applied_state(), self.context.now());
        let commands = clock.plan_expiry(&state, now);
        self.session_expiry = clock.next_expiry(now);
        if !commands.is_empty() {
            self.propose_commands(&state, term, commands, turn);
        }
    }

    /// Removes expired keys; searching them all takes time where there are many.
    fn expire_keys(&mut self, state: &State, now: BootMs) {
        let recent = self.last_expiry.is_some_and(|last| last.elapsed() < MAX_PASS_GAP);
        if recent {
            return;
        }
        let Ok(turn) = self.expiry_lock.clone().try_lock_owned() else { return };
        self.last_expiry = Some(Instant::now());
        if let Some(command) = plan::plan_key_expiry(state, &mut self.ttl, now) {
            let term = self.context.raft_status.borrow().term;
            self.propose_commands(state, term, vec![command], turn);
        }
    }

    /// Submits commands that were decided on `state` in order, and gives up its `turn` when they are decided. The rest of a
    /// long plan is dropped if a service changes meanwhile: an operator may be taking a mistake back.
    fn propose_commands(&self, state: &State, term: u64, commands: Vec<Command>, turn: OwnedMutexGuard<()>) {
        let (context, planned_services) = (self.context.clone(), state.services.clone());
        tokio::spawn(async move {
            let (mut commands, mut is_accepted) = (commands.into_iter(), true);
            while is_accepted && commands.len() > 0 && is_in_term(&context, term) {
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
            drop(turn);
            context.control_wakeup.notify_one();
        });
    }

    fn change_membership(&self, step: MembershipStep, state: &State, turn: OwnedMutexGuard<()>) {
        let context = self.context.clone();
        let endpoints = |id: RaftId| {
            state.node_by_raft_id(id).map(|(_, record)| record.facts.endpoints.clone()).unwrap_or_default()
        };
        let endpoints = match &step {
            MembershipStep::AddLearner(id) => endpoints(*id),
            MembershipStep::SetVoters(_) | MembershipStep::Remove(_) | MembershipStep::TransferTo(_) => {
                Vec::new()
            }
        };
        tracing::info!(?step, "membership");
        tokio::spawn(async move {
            let Ok(raft) = context.raft.member() else { return };
            let done = match &step {
                MembershipStep::AddLearner(id) => raft.add_learner(id.0, endpoints).await,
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
            drop(turn);
            context.control_wakeup.notify_one();
        });
    }
}

/// A plan holds only in the term in which it was made.
fn is_in_term(context: &NodeContext, term: u64) -> bool {
    context.raft_status.borrow().term == term
}

/// A leader that dies during joint consensus leaves two sets of voters, and nothing is decided without a majority
/// of both. Where no other voters are wanted, those from before go on.
fn revert_joint_consensus(context: &NodeContext) -> Option<MembershipStep> {
    let members = &context.raft_status.borrow().members;
    let before = members.deciding_voters().iter().copied().map(RaftId).collect();
    members.is_changing().then_some(MembershipStep::SetVoters(before))
}

/// Proposes one planned command here; a leader that was deposed meanwhile leaves it to the next one. True if it was
/// accepted.
async fn propose_planned(context: &NodeContext, command: Command) -> bool {
    let lost = match &command {
        Command::MarkLost { node, lease_epoch, .. } => {
            // From here on the node gets no lease: nothing may renew what is about to be declared lost.
            lock(&context.lease_issuer).close_epoch(node, *lease_epoch);
            Some(node.clone())
        }
        _ => None,
    };
    let proposal = Proposal {
        request_id: None,
        actor: Actor::Planner,
        proposed_at: host::wall_now(),
        expected_revision: None,
        command,
    };
    let bytes = quorate_core::state::codec::encode_proposal(&proposal).into();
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
    match quorate_core::state::codec::decode_answer(&answer) {
        Ok(answer) => {
            if let Err(rejection) = &answer.result {
                if let Some(node) = lost {
                    lock(&context.lease_issuer).reopen_epoch(&node);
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
