//! The world: all hosts and their events, processed in the order of true time. Ground-truth events go to the checkers
//! after each step.

use std::collections::{BTreeMap, VecDeque};

use quorate_model::ids::Revision;

use crate::advice::SimAdvisor;
use crate::ground_truth::TrueEvent;
use crate::host::context::SimContext;
use crate::host::messages::{LogHistory, SimEvent, SimMessage};
use crate::host::process::GuardProcess;
use crate::host::{SimHost, guard, node_view, story};
use crate::inject_fault::inject_fault;
use crate::invariants::InvariantCheckers;
use crate::network::SimNetwork;
use crate::operator::SimOperator;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::scenario::describe_fault;
use crate::script::{ScriptStep, StepAction};
use crate::sites::clone_faults::CloneFaults;
use crate::sites::database_faults::DatabaseFaults;
use crate::sites::release_faults::ReleaseFaults;
use crate::{
    CoverageEvent, Invariant, SimOptions, SimOutcome, Violation, faults, join, recovery, releases, scenario,
    world_setup,
};

/// The shortest and longest time between two ticks of a host, in true microseconds.
const TICK_INTERVAL_US: (u64, u64) = (12_000, 28_000);

/// A seeded world.
#[derive(Clone)]
pub(super) struct SimWorld {
    pub(super) hosts: Vec<SimHost>,
    pub(super) ctx: SimContext,
    pub(super) operator: SimOperator,
    pub(super) advisor: Option<Box<SimAdvisor>>,
    pub(super) checkers: InvariantCheckers,
    release_faults: Option<ReleaseFaults>,
    database_faults: Option<DatabaseFaults>,
    clone_faults: Option<CloneFaults>,
    seed: u64,
    options: SimOptions,
    violations: Vec<Violation>,
    unmet_expectations: Vec<String>,
    /// The steps, drawn or written.
    steps: Vec<ScriptStep>,
    upgrade_steps: Vec<ScriptStep>,
    /// True once the cluster has settled after the heal, or has run out of time to do so.
    has_ended: bool,
    /// True if this world is a cell or its parent. Paired worlds end together.
    pub(super) is_paired: bool,
    heal_us: u64,
    pub(super) end_us: u64,
}

impl SimWorld {
    pub(super) fn new(seed: u64, options: &SimOptions) -> Self {
        let options = &super::sites::narrow_options(seed, options);
        let mut random = SimRandom::new(seed);
        let mut setup = world_setup::draw_world(seed, options, &mut random);
        let relation_random = super::relations::draw_relations(seed, options, &mut setup);
        super::primaries::draw_service(seed, options, &mut setup, relation_random.is_none());
        let site = options.site.then(|| super::sites::set_up_site(seed, &mut setup));
        let names = setup.hosts.iter().map(|host| (host.name.clone(), host.index)).collect();
        let routes = setup.hosts.iter().filter_map(|host| Some((host.disk.raft_id?, host.index))).collect();
        let no_random_faults = options.script.is_some() || !options.chance;
        let ctx = SimContext {
            has_had_outage: false,
            awaited_revision: None,
            now_us: 0,
            random,
            step_count: 0,
            coverage: BTreeMap::new(),
            network: SimNetwork::new(setup.hosts.len(), no_random_faults),
            healed: false,
            queue: BTreeMap::new(),
            last_sequence: 0,
            last_serial: 0,
            hosts_by_name: names,
            hosts_by_raft_id: routes,
            behaviours: setup.behaviours,
            fence_devices: setup.devices,
            newest_revision: Revision(0),
            current_history: LogHistory::FIRST,
            disk_histories: vec![LogHistory::FIRST; setup.hosts.len()],
            true_events: Vec::new(),
            planted_bugs: options.planted_bugs.clone(),
            no_random_faults,
            last_lines: VecDeque::new(),
            transcript: options.keep_transcript.then(Vec::new),
            story: options.story.then(Vec::new),
            builds_views: options.builds_views || !options.expect.is_empty(),
            judges_choices: false,
            is_site: options.site,
            has_releases: options.site && seed >= super::sites::FIRST_RELEASE_SEED,
            has_real_waits: false,
            last_commit_us: 0,
            transcript_hash: 0,
            older_release: setup.older_release,
            clones: Vec::new(),
            job_random: None,
            cell_setup: None,
            has_cell: false,
            members: BTreeMap::new(),
            copy_truth: crate::host::copy_records::CopyTruth::default(),
            repository: crate::host::backups::SimRepository::default(),
            database_server: Default::default(),
            clone_data: Default::default(),
            outbox: Vec::new(),
        };
        let heal_us = options.faults_ms * 1_000;
        let mut world = Self {
            checkers: InvariantCheckers::new(&setup.hosts, options.planted_bugs.judging_invariant()),
            operator: SimOperator::new(
                setup.services,
                options.script.is_none() && options.operators,
                setup.upgrade.random,
                // Some planted bugs appear only under the few seeds that their tests name, so those worlds must not
                // change.
                super::rollouts::draw_stream(seed).filter(|_| options.planted_bugs == Default::default()),
                super::data_choices::draw_stream(seed)
                    .filter(|_| !ctx.has_planted_bugs() || ctx.has_bug(BugKind::EraseKeptData)),
            ),
            advisor: SimAdvisor::for_world(seed, options),
            release_faults: ReleaseFaults::for_seed(seed).filter(|_| ctx.has_releases),
            database_faults: DatabaseFaults::for_seed(seed).filter(|_| options.site),
            clone_faults: CloneFaults::for_seed(seed).filter(|_| options.site),
            upgrade_steps: setup.upgrade.steps,
            hosts: setup.hosts,
            ctx,
            seed,
            options: options.clone(),
            violations: Vec::new(),
            unmet_expectations: Vec::new(),
            steps: Vec::new(),
            has_ended: false,
            is_paired: false,
            heal_us,
            end_us: heal_us + options.heal_ms * 1_000,
        };
        super::jobs::set_up_jobs(seed, options, &mut world.hosts, &mut world.ctx);
        world.operator.relation_random = relation_random;
        world.operator.patience_random =
            super::patience::draw_stream(seed).filter(|_| options.script.is_none() && !options.site);
        world.operator.site = site;
        if options.site {
            world.ctx.count_event(match world.hosts.len() {
                1 => CoverageEvent::SitesOfOneHost,
                2 => CoverageEvent::SitesOfTwoHosts,
                _ => CoverageEvent::SitesOfThreeHosts,
            });
        }
        world.start_world();
        world
    }

    fn start_world(&mut self) {
        story::tell_setup(&mut self.ctx, &self.hosts, self.operator.services());
        for host in &mut self.hosts {
            if host.disk.raft_id.is_none() {
                host.set_history(&mut self.ctx, LogHistory::NONE);
            }
            host.start_node(&mut self.ctx);
            let at = self.ctx.random.draw_below(TICK_INTERVAL_US.1);
            self.ctx.schedule_after(at, SimEvent::TickHost { host: host.index });
        }
        let steps = match (&self.options.script, &self.options.replacement_steps) {
            (Some(script), _) => script.steps.clone(),
            (None, instead) => {
                // Draw the faults even if they are replaced, so that later random numbers stay the same.
                let hosts = self.hosts.len();
                let until_us = self.heal_us;
                let mut drawn =
                    faults::draw_faults(&mut self.ctx.random, hosts, until_us, self.options.faults);
                if super::primaries::is_alone(self.operator.services()) {
                    drawn = drawn.into_iter().step_by(3).collect();
                }
                if self.options.recoveries {
                    drawn.extend(faults::draw_recoveries(self.seed, hosts, until_us));
                }
                if self.options.recoveries && self.upgrade_steps.is_empty() && !self.ctx.has_planted_bugs() {
                    drawn.extend(super::disk_images::draw_image_faults(self.seed, hosts, until_us));
                }
                if self.seed >= super::copy_faults::FIRST_SEED && super::standbys::has_copies(self.seed) {
                    drawn.extend(super::copy_faults::draw_copy_faults(self.seed, hosts, until_us));
                }
                drawn.append(&mut self.upgrade_steps);
                drawn.extend(super::shutdowns::draw_shutdowns(self.seed, hosts, until_us));
                drawn.extend(super::sick_hosts::draw_sicknesses(self.seed, hosts, until_us));
                if self.options.site {
                    drawn = super::sites::choose_faults(self.seed, hosts, until_us, drawn);
                }
                instead.as_ref().map_or(drawn, |steps| steps.to_vec())
            }
        };
        for step in &steps {
            self.ctx.schedule_after(step.at_us, SimEvent::RunStep(step.deed.clone()));
        }
        super::disk_images::identify_hardware(&mut self.hosts, &steps);
        self.ctx.copy_truth.is_counted = steps.iter().any(super::copy_faults::is_copy_fault);
        self.steps = steps;
        if self.ctx.builds_views {
            self.ctx.schedule_after(node_view::PROBE_INTERVAL_US, SimEvent::ProbeLinks);
        }
        let mut moments: Vec<u64> = self.options.expect.iter().map(|expected| expected.at_us).collect();
        moments.dedup();
        for at_us in moments {
            self.ctx.schedule_after(at_us, SimEvent::CheckExpectations);
        }
        self.ctx.schedule_after(400_000, SimEvent::OperatorTurn);
        let joins_at_us = self.options.joins_at_ms.map_or(join::REJOIN_INTERVAL_US, |ms| ms * 1_000);
        self.ctx.schedule_after(joins_at_us, SimEvent::RejoinHosts);
        self.ctx.schedule_after(self.heal_us, SimEvent::Heal);
        if self.advisor.is_some() {
            self.ctx.schedule_after(2_000_000, SimEvent::AdvisorTurn);
        }
    }

    pub(super) fn run(mut self) -> SimOutcome {
        while self.is_running() && self.run_next_event() {}
        self.into_outcome()
    }

    /// The steps, drawn or written.
    pub(super) fn steps(&self) -> &[ScriptStep] {
        &self.steps
    }

    /// True until the world has ended or an invariant is violated.
    pub(super) fn is_running(&self) -> bool {
        !self.has_ended && self.violations.is_empty()
    }

    pub(super) fn next_event_us(&self) -> Option<u64> {
        self.ctx.queue.first_key_value().map(|((at, _), _)| *at)
    }

    pub(super) fn into_outcome(self) -> SimOutcome {
        let ctx = self.ctx;
        SimOutcome {
            seed: self.seed,
            steps: ctx.step_count,
            virtual_ms: ctx.now_us / 1_000,
            violations: self.violations,
            counts: ctx.coverage,
            commands: self.operator.count_commands(),
            transcript_hash: format!("{:016x}", ctx.transcript_hash),
            transcript: ctx.transcript.unwrap_or_default(),
            story: ctx.story.unwrap_or_default(),
            unmet: self.unmet_expectations,
        }
    }

    pub(super) fn violation(&self) -> Option<&Violation> {
        self.violations.first()
    }

    pub(super) fn run_next_event(&mut self) -> bool {
        self.run_observed_event(|_, _| {})
    }

    /// Runs the next event, and shows the observer what truly happened in it, with the time.
    pub(super) fn run_observed_event(&mut self, mut observe: impl FnMut(&TrueEvent, u64)) -> bool {
        let Some(((at, _), event)) = self.ctx.queue.pop_first() else { return false };
        self.ctx.now_us = at;
        self.ctx.step_count += 1;
        if !self.yield_to_advisor(&event) {
            self.run_event(event);
        }
        let true_events = std::mem::take(&mut self.ctx.true_events);
        for true_event in &true_events {
            observe(true_event, at);
            self.show_to_advisor(true_event);
            if let TrueEvent::Committed { state, .. } = true_event {
                if let Some(faults) = &mut self.release_faults {
                    faults.observe_commit(state, &mut self.ctx);
                }
                if let Some(faults) = &mut self.clone_faults {
                    faults.observe_commit(state, &self.hosts, &mut self.ctx);
                }
                if let Some(faults) = &mut self.database_faults {
                    faults.observe_commit(state, &self.hosts, &mut self.ctx);
                }
            }
            if let Err((invariant, detail)) =
                self.checkers.check_event(true_event, &self.hosts, &mut self.ctx)
            {
                self.record_violation(invariant, detail);
            }
        }
        if let Err((invariant, detail)) = self.checkers.check_views(&mut self.hosts, &mut self.ctx) {
            self.record_violation(invariant, detail);
        }
        true
    }

    /// Records the first violation, which ends the run; later ones would follow from it.
    pub(super) fn record_violation(&mut self, invariant: Invariant, detail: String) {
        if !self.violations.is_empty() {
            return;
        }
        self.ctx.write_transcript(format_args!("VIOLATION of {invariant}: {detail}"));
        self.ctx.tell_story("VIOLATED", format_args!("{}: {detail}", invariant.to_words()));
        self.violations.push(Violation {
            seed: self.seed,
            invariant,
            step: self.ctx.step_count,
            at_ms: self.ctx.now_us / 1_000,
            detail,
            last: self.ctx.last_lines.iter().cloned().collect(),
        });
    }

    fn run_event(&mut self, event: SimEvent) {
        let ctx = &mut self.ctx;
        match event {
            SimEvent::TickHost { host } => {
                crate::host::members::tick_members(&self.hosts, &self.hosts[host], ctx);
                let host = &mut self.hosts[host];
                if host.paused.is_none() {
                    tick_host(host, ctx);
                    host.advance_shutdown(ctx);
                }
                let next =
                    ctx.random.draw_between(TICK_INTERVAL_US.0, TICK_INTERVAL_US.1) * ctx.tick_stretch();
                ctx.schedule_after(next, SimEvent::TickHost { host: host.index });
                let index = host.index;
                let checked = self.checkers.check_host(host, ctx);
                let checked = checked.and_then(|()| self.checkers.check_among_hosts(index, &self.hosts, ctx));
                if let Err((invariant, detail)) = checked {
                    self.record_violation(invariant, detail);
                }
            }
            SimEvent::Deliver { from, history, to, message } => {
                self.checkers.observe_message(from, &self.hosts[to], &message, ctx.now_us);
                deliver_message(&mut self.hosts[to], ctx, (from, history), message);
            }
            SimEvent::GuardCall { host, boots, call } => {
                let host = &mut self.hosts[host];
                if host.boots != boots || !host.powered_on || !host.guard.alive {
                    return;
                }
                if host.guard.frozen || host.paused.is_some() {
                    // The call waits in the socket until the guard resumes.
                    let later = SimEvent::GuardCall { host: host.index, boots, call };
                    ctx.schedule_after(25_000, later);
                    return;
                }
                guard::receive_call(host, ctx, call);
            }
            SimEvent::SpawnProcess { host, boots, slot, serial } => {
                let host = &mut self.hosts[host];
                if host.boots != boots || !host.powered_on {
                    return;
                }
                if host.paused.is_some() {
                    ctx.schedule_after(
                        25_000,
                        SimEvent::SpawnProcess { host: host.index, boots, slot, serial },
                    );
                    return;
                }
                guard::spawn_process(host, ctx, &slot, serial);
            }
            SimEvent::EndProcess { host, serial, kind } => {
                guard::end_process(&mut self.hosts[host], ctx, serial, kind);
            }
            SimEvent::StartFence(attempt) => self.start_fence(attempt),
            SimEvent::CutPowerLate(attempt, asked_us) => self.cut_power_late(attempt, asked_us),
            SimEvent::ReadPowerState(attempt) => self.read_power_state(attempt),
            SimEvent::PowerOn { host } => self.hosts[host].power_on(ctx),
            SimEvent::StartNode { host } => self.hosts[host].start_node(ctx),
            SimEvent::StartGuard { host } => {
                let host = &mut self.hosts[host];
                host.guard.alive |= host.powered_on;
                if ctx.has_bug(BugKind::ForgetRegistry) {
                    host.guard_state.registry.clear();
                }
            }
            SimEvent::StartTwin { host } => {
                let on = self.hosts[host].powered_on;
                if let Some(twin) = &mut self.hosts[host].twin {
                    twin.alive |= on;
                }
            }
            SimEvent::ThawNode { host } => self.hosts[host].thaw_node(ctx),
            SimEvent::ThawGuard { host } => self.hosts[host].guard.frozen = false,
            SimEvent::ThawTwin { host } => {
                if let Some(twin) = &mut self.hosts[host].twin {
                    twin.frozen = false;
                }
            }
            SimEvent::ResumeHost { host } => resume_host(&mut self.hosts[host], ctx),
            SimEvent::RejoinHosts => join::rejoin_hosts(&mut self.hosts, ctx),
            SimEvent::Admitted { host, disk, answer } => {
                join::complete_admission(&mut self.hosts[host], ctx, disk, &answer);
            }
            SimEvent::RunStep(StepAction::Fault(fault)) => {
                if !ctx.healed {
                    ctx.tell_story("fault", format_args!("{}", describe_fault(&fault).1));
                    inject_fault(&mut self.hosts, ctx, fault);
                }
            }
            SimEvent::ForceQuorum { survivors, ms, crash } => {
                if !ctx.healed {
                    recovery::force_quorum(&mut self.hosts, ctx, &survivors, ms, crash);
                }
            }
            SimEvent::LateDatabaseOrder(request) => ctx.receive_late_order(&request),
            SimEvent::ProbeLinks => node_view::probe_links(&mut self.hosts, ctx),
            SimEvent::CheckExpectations => {
                story::tell_running(ctx, &self.hosts);
                let unmet = scenario::check_expectations(&self.options.expect, &self.hosts, ctx);
                self.unmet_expectations.extend(unmet);
            }
            SimEvent::RunStep(StepAction::Ask(command)) => self.operator.add_request(ctx, *command, None),
            SimEvent::OperatorTurn if ctx.is_site => self.operator.take_site_turn(&mut self.hosts, ctx),
            SimEvent::OperatorTurn => self.operator.take_turn(&self.hosts, ctx),
            SimEvent::SendRequest { request } => self.operator.send_request(request, &mut self.hosts, ctx),
            SimEvent::RequestAnswered { request, answer } => {
                if let Some(answered) = self.operator.receive_answer(request, answer, ctx) {
                    ctx.true_events.push(answered);
                }
            }
            SimEvent::RequestUnreadable { request, why } => {
                self.operator.receive_refusal(request, &why, ctx);
            }
            SimEvent::AdvisorTurn => self.run_advisor(),
            SimEvent::Heal => self.end_all_faults(),
            SimEvent::LiftRestrictions => self.operator.lift_restrictions(ctx),
            SimEvent::CheckSettled if self.is_paired => {}
            SimEvent::CheckSettled => self.check_settled(),
        }
    }

    /// Repairs everything that was broken; from now on no new faults come.
    fn end_all_faults(&mut self) {
        let ctx = &mut self.ctx;
        ctx.write_transcript(format_args!("everything is healed"));
        ctx.tell_story("healed", format_args!("every fault is over"));
        ctx.healed = true;
        // An operator on call delays the heal.
        self.end_us += ctx.now_us.saturating_sub(self.heal_us);
        // A stop signal that a hung engine has lost is not repeated, so that fault lasts until the grace period is over.
        self.end_us +=
            self.hosts.iter().map(|host| host.measure_open_grace(ctx.now_us).0).max().unwrap_or(0) * 1_000;
        self.repair_hosts();
        self.ctx.schedule_after(2_000_000, SimEvent::LiftRestrictions);
        self.ctx.schedule_after(3_000_000, SimEvent::CheckSettled);
    }

    pub(super) fn repair_hosts(&mut self) {
        let ctx = &mut self.ctx;
        ctx.network.heal();
        for host in &mut self.hosts {
            resume_host(host, ctx);
            host.guard = GuardProcess { alive: host.powered_on, frozen: false };
            host.twin = host.twin.map(|_| host.guard);
            host.thaw_node(ctx);
            host.disk.full_until_us = 0;
            (host.engine_fails_until, host.engine_hangs_until, host.sick_spell) = (0, 0, None);
            host.end_withdrawn_processes(ctx);
            releases::install_newest(host, ctx);
            if !host.powered_on {
                host.power_on(ctx);
            }
            host.start_node(ctx);
        }
        self.operator.give_up_requests();
    }

    pub(super) fn approve_rollouts(&mut self) {
        self.operator.approve_rollouts(&self.hosts, &mut self.ctx);
    }

    /// Checks that every request is answered and all work runs.
    pub(super) fn check_liveness(&self) -> Result<(), String> {
        self.operator.check_answered().and_then(|()| self.checkers.check_liveness(&self.hosts, &self.ctx))
    }

    /// The hosts on which silence cannot be trusted now.
    pub(super) fn excused_hosts(&self) -> Vec<usize> {
        self.checkers.excused_hosts(&self.hosts, self.ctx.now_us)
    }

    /// Gives every host a twin and makes its silence count as evidence. Must be called before the first event.
    pub(super) fn arm_all_hosts(&mut self) {
        for host in &mut self.hosts {
            (host.twin, host.facts.silence_counts) = (Some(GuardProcess::RUNNING), true);
        }
    }

    /// Ends the world once the cluster has converged, or records a violation if the time for that has run out.
    fn check_settled(&mut self) {
        self.approve_rollouts();
        let settled = self.check_liveness().map_err(|why| self.checkers.name_unsettled(why)).and_then(|()| {
            self.operator.delete_clones(&self.hosts, &mut self.ctx);
            self.checkers.check_clones_ended(&self.hosts)
        });
        match settled {
            Ok(()) => {
                let last = self.checkers.check_final_logs(&self.hosts, self.operator.all_requests());
                if let Err((invariant, detail)) = last {
                    self.record_violation(invariant, detail);
                }
                self.has_ended = true;
                self.ctx
                    .tell_story("whole", format_args!("all wanted work runs and every operation has ended"));
                story::tell_running(&mut self.ctx, &self.hosts);
            }
            Err((invariant, why)) if self.ctx.now_us >= self.end_us => {
                self.record_violation(invariant, why);
                self.has_ended = true;
            }
            Err((_, why)) => {
                self.ctx.write_transcript(format_args!("not settled yet: {why:.200}"));
                if self.end_us - self.ctx.now_us < 20_000_000 {
                    let nodes = self.hosts.iter().filter_map(|host| host.node.as_ref());
                    self.ctx.awaited_revision = nodes.map(|node| node.state.revision).max();
                }
                self.ctx.schedule_after(500_000, SimEvent::CheckSettled);
            }
        }
    }
}

fn tick_host(host: &mut SimHost, ctx: &mut SimContext) {
    guard::tick_guard(host, ctx);
    if host.node_frozen {
        return;
    }
    host.notice_pause(ctx.now_us);
    host.disk.log.disk_full = host.disk.is_full(ctx.now_us);
    if let Some(mut node) = host.node.take() {
        node.tick(host, ctx);
        host.node = Some(node);
    }
    if host.disk.log.write_failed {
        // A node that cannot write exits, and is restarted repeatedly.
        ctx.count_event(CoverageEvent::WritesRefused);
        host.kill_node(ctx);
        ctx.schedule_after(500_000, SimEvent::StartNode { host: host.index });
    }
}

/// Resumes a host; guard and twin look at the clock before anything else happens.
fn resume_host(host: &mut SimHost, ctx: &mut SimContext) {
    if host.paused.is_some() {
        host.resume(ctx);
        guard::tick_guard(host, ctx);
    }
}

fn deliver_message(
    host: &mut SimHost,
    ctx: &mut SimContext,
    (from, history): (usize, LogHistory),
    message: SimMessage,
) {
    if host.node_frozen || host.paused.is_some() {
        host.held_messages.push((from, history, message));
        return;
    }
    host.notice_pause(ctx.now_us);
    if !recovery::should_accept_message(host, ctx, (from, history), &message) {
        return;
    }
    if let Some(mut node) = host.node.take() {
        if let SimMessage::LeaseAnswer { session, answer, .. } = &message
            && *session == node.session
        {
            ctx.true_events.push(TrueEvent::LeaseAnswered {
                host: host.index,
                by: from,
                session: *session,
                answer: *answer,
            });
        }
        node.receive_message(host, ctx, from, message);
        host.node = Some(node);
    }
}
