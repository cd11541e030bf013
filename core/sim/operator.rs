//! The operators of the simulated cluster: they deploy, scale, drain, migrate, fence, write keys, attest only nodes
//! that are truly dead, and repeat each request under its number until it is answered.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::ids::{ClientId, NodeId, RequestId, Revision, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::settings::SettingChange;
use quorate_model::spec::ServiceSpec;
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::{Actor, Command, Proposal};
use quorate_state::{Answer, State};

use crate::ground_truth::TrueEvent;
use crate::host::SimHost;
use crate::host::clones::has_rebooted_beside_clone;
use crate::host::context::SimContext;
use crate::host::messages::{LogHistory, ProposalOrigin, SimEvent, SimMessage};
use crate::join::is_vote_needed;
use crate::random::SimRandom;
use crate::scenario::describe_request;
use crate::sites::commands::{CommandCount, OperatorCommand};
use crate::sites::operator::SiteOperator;
use crate::{CoverageEvent, data_choices, recovery, relations, rollouts};

/// The wait before a request is repeated, in microseconds of true time.
const RETRY_INTERVAL_US: u64 = 900_000;
/// A request is abandoned after this many attempts.
const MAX_TRIES: u32 = 12;

#[derive(Debug, Clone)]
pub(super) struct OperatorRequest {
    pub(super) proposal: Proposal,
    pub(super) answer: Option<Answer>,
    tries: u32,
}

#[derive(Clone)]
pub(super) struct SimOperator {
    services: Vec<Arc<ServiceSpec>>,
    requests: Vec<OperatorRequest>,
    has_deployed: bool,
    /// True if operators keep sending random requests.
    keeps_asking: bool,
    /// True once operators have begun to lift the restrictions that could keep work from running.
    lifting_restrictions: bool,
    /// Draws the requests that need the new release. Set only in worlds with an upgrade.
    upgrade_random: Option<SimRandom>,
    /// Draws the requests that steer rollouts. Set only in some worlds.
    rollout_random: Option<SimRandom>,
    /// Draws unprompted choices about data. Set only in some worlds.
    data_random: Option<SimRandom>,
    /// Draws holds and requests to rebalance. Set only in worlds with related services.
    pub(super) relation_random: Option<SimRandom>,
    /// Draws the changes that patience follows from. Set only in some worlds.
    pub(super) patience_random: Option<SimRandom>,
    /// Draws all requests in a site.
    pub(super) site: Option<SiteOperator>,
    /// The host that gets every request. Without one, each attempt draws a host.
    pub(super) attached_to: Option<usize>,
}

impl SimOperator {
    pub(super) fn new(
        services: Vec<Arc<ServiceSpec>>,
        sends_requests: bool,
        upgrade: Option<SimRandom>,
        rollout_random: Option<SimRandom>,
        data_random: Option<SimRandom>,
    ) -> Self {
        Self {
            services,
            requests: Vec::new(),
            has_deployed: false,
            keeps_asking: sends_requests,
            lifting_restrictions: false,
            upgrade_random: upgrade,
            rollout_random,
            data_random,
            relation_random: None,
            patience_random: None,
            site: None,
            attached_to: None,
        }
    }

    pub(super) fn services(&self) -> &[Arc<ServiceSpec>] {
        &self.services
    }

    /// The services to deploy. Must be changed only before they are deployed.
    pub(super) fn services_mut(&mut self) -> &mut [Arc<ServiceSpec>] {
        &mut self.services
    }

    pub(super) fn all_requests(&self) -> &[OperatorRequest] {
        &self.requests
    }

    /// Checks that every request that needs an answer has one.
    pub(super) fn check_answered(&self) -> Result<(), String> {
        let open = |request: &&OperatorRequest| request.answer.is_none() && request.tries < MAX_TRIES;
        match self.requests.iter().find(open) {
            Some(request) if self.lifting_restrictions => {
                Err(format!("no answer to {:?}", request.proposal.command))
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn count_commands(&self) -> BTreeMap<OperatorCommand, CommandCount> {
        let mut counts = BTreeMap::<_, CommandCount>::new();
        for request in &self.requests {
            let Some(kind) = OperatorCommand::of(&request.proposal.command) else { continue };
            let count = counts.entry(kind).or_default();
            count.sent += 1;
            count.accepted += u64::from(request.answer.as_ref().is_some_and(|answer| answer.result.is_ok()));
        }
        counts
    }

    /// Sends the next request of a site's operator, and schedules the next turn.
    pub(super) fn take_site_turn(&mut self, hosts: &mut [SimHost], ctx: &mut SimContext) {
        let Some(site) = &mut self.site else { return };
        if ctx.healed || (site.has_set_up() && !self.keeps_asking) {
            return;
        }
        let state = newest_state(hosts, ctx).cloned();
        let command = state.as_ref().and_then(|state| site.next_command(state, hosts, ctx));
        ctx.schedule_after(site.draw_pause(), SimEvent::OperatorTurn);
        let Some(state) = state else { return };
        let request = match command {
            Some(Command::AttestDead { .. }) => draw_attestation(hosts, &state, ctx),
            Some(command) => Some((command, None)),
            None => super::jobs::draw_command(ctx, hosts.len(), &state).map(|command| (command, None)),
        };
        if let Some((command, expected)) = request {
            self.add_request(ctx, command, expected);
        }
    }

    /// Sends the next random requests, and schedules the next turn.
    pub(super) fn take_turn(&mut self, hosts: &[SimHost], ctx: &mut SimContext) {
        if ctx.healed {
            return;
        }
        if self.keeps_asking {
            let next = ctx.random.draw_between(150, 1_600) * 1_000;
            ctx.schedule_after(next, SimEvent::OperatorTurn);
        }
        if !self.has_deployed {
            self.has_deployed = true;
            if self.relation_random.is_some() {
                return self.add_request(ctx, Command::DeployServices { specs: self.services.clone() }, None);
            }
            for spec in self.services.clone() {
                self.add_request(ctx, Command::Deploy { spec }, None);
            }
            return;
        }
        if let Some(command) = self.draw_upgrade_command() {
            self.add_request(ctx, command, None);
        }
        let Some(state) = newest_state(hosts, ctx) else { return };
        if let Some((command, expected)) = self.draw_command(hosts, state, ctx) {
            self.add_request(ctx, command, expected);
        }
        if let Some(command) = super::jobs::draw_command(ctx, hosts.len(), state) {
            self.add_request(ctx, command, None);
        }
        let random = self.rollout_random.as_mut().filter(|_| state.level >= FeatureLevel::V0_4);
        if let Some(command) = random.and_then(|random| rollouts::draw_command(random, &self.services, state))
        {
            self.add_request(ctx, command, None);
        }
        if let Some(command) = super::primaries::draw_command(state, hosts, ctx) {
            self.add_request(ctx, command, None);
        }
        let random = self.relation_random.as_mut();
        if let Some(command) =
            random.and_then(|random| relations::draw_command(random, &self.services, state))
        {
            self.add_request(ctx, command, None);
        }
        let random = self.patience_random.as_mut().filter(|_| state.level >= FeatureLevel::V0_12);
        if let Some(command) =
            random.and_then(|random| super::patience::draw_command(random, &self.services, state))
        {
            self.add_request(ctx, command, None);
        }
        let random = self.data_random.as_mut();
        if let Some(command) =
            random.and_then(|random| data_choices::draw_command(random, &self.services, state, hosts))
        {
            self.add_request(ctx, command, None);
        }
    }

    /// Unblocks the rollouts, jobs and slots that wait for an operator.
    pub(super) fn approve_rollouts(&mut self, hosts: &[SimHost], ctx: &mut SimContext) {
        let Some(state) = newest_state(hosts, ctx) else { return };
        // Skip requests that are still pending. Without a quorum, repeated run requests would pile up and might not
        // finish in the remaining time.
        let is_open = |command: &Command| {
            let mut open =
                self.requests.iter().filter(|request| request.answer.is_none() && request.tries < MAX_TRIES);
            open.any(|request| request.proposal.command == *command)
        };
        let mut last_requests = super::jobs::list_last_requests(state, hosts, ctx.now_us);
        last_requests.extend(data_choices::list_last_requests(hosts, ctx));
        last_requests.extend(relations::list_releases(state));
        if self.patience_random.is_some() {
            last_requests.extend(super::patience::list_unpinnings(&self.services, state));
        }
        if let Some(site) = &mut self.site {
            last_requests.extend(site.list_repairs(state, ctx));
        }
        last_requests.retain(|command| !is_open(command));
        for command in rollouts::list_approvals(state).into_iter().chain(last_requests) {
            self.add_request(ctx, command, None);
        }
    }

    /// Once all else runs after the heal: deletes the clones that would not end by themselves in time.
    pub(super) fn delete_clones(&mut self, hosts: &[SimHost], ctx: &mut SimContext) {
        let Some(state) = newest_state(hosts, ctx) else { return };
        let is_leader = |host: &&SimHost| host.node.as_ref().is_some_and(|node| node.replica.is_leader());
        let Some(leader) = hosts.iter().find(is_leader) else { return };
        for command in crate::sites::clones::list_deletions(state, leader.wall_clock_at(ctx.now_us)) {
            self.add_request(ctx, command, None);
        }
    }

    pub(super) fn add_request(&mut self, ctx: &mut SimContext, command: Command, expected: Option<Revision>) {
        let sequence = self.requests.len() as u64 + 1;
        let client = ClientId(format!("client-{}", sequence % 3));
        ctx.write_transcript(format_args!("operator asks {sequence}: {command:?}"));
        if !ctx.healed {
            ctx.tell_story("operator", format_args!("asks: {}", describe_request(&command)));
        }
        let proposal = Proposal {
            request_id: Some(RequestId { client, sequence, settled: 0 }),
            actor: Actor::Operator { name: "op".to_owned(), from: "sim".to_owned() },
            proposed_at: WallMs(3_600_000 + ctx.now_us / 1_000),
            expected_revision: expected,
            command,
        };
        self.requests.push(OperatorRequest { proposal, answer: None, tries: 0 });
        ctx.schedule_after(0, SimEvent::SendRequest { request: self.requests.len() - 1 });
    }

    /// Sends a request to some node, unless it is answered.
    pub(super) fn send_request(&mut self, at: usize, hosts: &mut [SimHost], ctx: &mut SimContext) {
        let Some(request) = self.requests.get_mut(at) else { return };
        if request.answer.is_some() || request.tries >= MAX_TRIES {
            return;
        }
        // An attestation must still be true when it is repeated. For a host that is taken for a clone, it is about the boot before.
        if let Command::AttestDead { node, .. } = &request.proposal.command
            && ctx.host_by_name(node).is_some_and(|host| hosts[host].powered_on)
            && !is_taken_for_clone(node, hosts, ctx)
        {
            request.tries = MAX_TRIES;
            return;
        }
        // Another host may have lost its disk since the removal was first asked for.
        if let Command::RemoveNode { node } = &request.proposal.command
            && is_vote_needed(node, hosts, ctx)
        {
            request.tries = MAX_TRIES;
            return;
        }
        if request.tries > 0 {
            ctx.count_event(CoverageEvent::Retried);
        }
        if request.tries == 1 && !ctx.healed {
            ctx.tell_story(
                "operator",
                format_args!(
                    "has no answer yet to {} and asks again",
                    describe_request(&request.proposal.command)
                ),
            );
        }
        request.tries += 1;
        let to = self.attached_to.unwrap_or_else(|| ctx.random.draw_index(hosts.len()));
        let message = SimMessage::Propose {
            proposal: Box::new(request.proposal.clone()),
            origin: ProposalOrigin::Client(at),
            hops: 0,
        };
        let delay = ctx.random.draw_between(300, 5_000);
        ctx.schedule_after(delay, SimEvent::Deliver { from: to, history: LogHistory::NONE, to, message });
        ctx.schedule_after(RETRY_INTERVAL_US, SimEvent::SendRequest { request: at });
    }

    pub(super) fn receive_answer(
        &mut self,
        at: usize,
        answer: Answer,
        ctx: &mut SimContext,
    ) -> Option<TrueEvent> {
        let request = self.requests.get_mut(at)?;
        let first = request.answer.clone();
        if first.is_none() {
            let ok = answer.result.is_ok();
            ctx.count_event(if ok { CoverageEvent::Acknowledged } else { CoverageEvent::Refused });
            ctx.write_transcript(format_args!("operator is answered {}: {:?}", at + 1, answer.result));
            if let (false, Err(why)) = (ctx.healed, &answer.result) {
                ctx.tell_story(
                    "operator",
                    format_args!("is refused {}: {why}", describe_request(&request.proposal.command)),
                );
            }
            request.answer = Some(answer.clone());
        }
        Some(TrueEvent::Answered { ask: at, first, answer })
    }

    /// Sometimes draws a request that needs the new release, or the request that finishes the upgrade.
    fn draw_upgrade_command(&mut self) -> Option<Command> {
        let random = self.upgrade_random.as_mut()?;
        match random.draw_below(100) {
            0..6 => Some(Command::RaiseLevel { to: FeatureLevel::NEWEST }),
            drawn @ 6..18 => {
                let at = random.draw_index(self.services.len());
                let mut spec = (**self.services.get(at)?).clone();
                spec.runbook = Some("restore the newest dump".to_owned());
                let spec = Arc::new(spec);
                if drawn < 12 {
                    return Some(Command::Deploy { spec });
                }
                let mut specs = self.services.clone();
                specs[at] = spec;
                Some(Command::DeployServices { specs })
            }
            _ => None,
        }
    }

    /// Handles a refusal because some node cannot read the command yet. The request is retried only after the heal,
    /// when every node runs the newest release.
    pub(super) fn receive_refusal(&mut self, at: usize, why: &str, ctx: &mut SimContext) {
        let Some(request) =
            self.requests.get_mut(at).filter(|request| request.answer.is_none() && request.tries < MAX_TRIES)
        else {
            return;
        };
        ctx.write_transcript(format_args!("operator is turned away {}: {why}", at + 1));
        if !ctx.healed {
            ctx.tell_story(
                "operator",
                format_args!("is refused {}: {why}", describe_request(&request.proposal.command)),
            );
        }
        request.tries = if self.lifting_restrictions { 1 } else { MAX_TRIES };
    }

    /// Requests that were not answered before the heal are not repeated.
    pub(super) fn give_up_requests(&mut self) {
        self.requests
            .iter_mut()
            .filter(|request| request.answer.is_none())
            .for_each(|request| request.tries = MAX_TRIES);
    }

    /// After the heal: lifts every restriction that could keep work from running.
    pub(super) fn lift_restrictions(&mut self, ctx: &mut SimContext) {
        self.lifting_restrictions = true;
        let nodes: Vec<NodeId> = ctx.node_names();
        for node in nodes {
            self.add_request(ctx, Command::Uncordon { node }, None);
        }
        let key = b"last".to_vec();
        let put = Command::KvPut { key, value: b"word".to_vec(), ttl: None, if_revision: None };
        self.add_request(ctx, put, None);
        if self.upgrade_random.is_some() {
            self.add_request(ctx, Command::RaiseLevel { to: FeatureLevel::NEWEST }, None);
        }
    }

    fn draw_command(
        &self,
        hosts: &[SimHost],
        state: &State,
        ctx: &mut SimContext,
    ) -> Option<(Command, Option<Revision>)> {
        let random = &mut ctx.random;
        if super::primaries::is_alone(&self.services) && random.has_chance(70) {
            return None;
        }
        let spec = self.services.get(random.draw_index(self.services.len()))?.clone();
        let service = spec.name.clone();
        let host = hosts.get(random.draw_index(hosts.len()))?;
        let node = host.name.clone();
        let command = match random.draw_below(34) {
            0..=4 => {
                let key = vec![b'a' + u8::try_from(random.draw_below(6)).unwrap_or(0)];
                let value = random.next_bits().to_be_bytes().to_vec();
                let ttl = random.has_chance(20).then(|| Millis(random.draw_between(200, 3_000)));
                Command::KvPut { key, value, ttl, if_revision: None }
            }
            5 => Command::KvDelete { key: b"a".to_vec(), range_end: Some(b"c".to_vec()) },
            6 | 7 => Command::Restart { service },
            8..=10 => {
                let mut spec = (*spec).clone();
                spec.resources.cpu.0 += u32::try_from(random.draw_below(5)).unwrap_or(0);
                Command::Deploy { spec: Arc::new(spec) }
            }
            11 => Command::Scale { service, replicas: u32::try_from(random.draw_below(4)).unwrap_or(1) },
            12 => Command::StopService { service },
            13 => Command::DeleteService { service },
            14 | 15 => {
                ctx.count_event(CoverageEvent::Drains);
                Command::Drain { node, max_in_flight: 2 }
            }
            16 | 17 => Command::Uncordon { node },
            18 => Command::Cordon { node, on: random.has_chance(50) },
            19..=22 => {
                let slots: Vec<&SlotId> =
                    state.slots.iter().filter(|(_, r)| !r.claims.is_empty()).map(|(id, _)| id).collect();
                let slot = (*slots.get(random.draw_index(slots.len().max(1)))?).clone();
                let to = random.has_chance(50).then_some(node);
                ctx.count_event(CoverageEvent::Migrations);
                Command::Migrate { slot, to, parent: None }
            }
            23 => Command::Fence { node, reason: "maintenance".to_owned() },
            24 => {
                let running: Vec<_> =
                    state.operations.iter().filter(|(_, op)| op.ended.is_none()).map(|(id, _)| *id).collect();
                let operation = *running.get(random.draw_index(running.len().max(1)))?;
                Command::CancelOperation { operation }
            }
            25..=28 => draw_settings_change(random),
            29 if random.has_chance(40) => Command::Leave { node },
            _ => return draw_attestation(hosts, state, ctx),
        };
        Some((command, None))
    }
}

/// Draws a settings change: a timing, or whether the cluster may stop instances and fence nodes automatically.
pub(super) fn draw_settings_change(random: &mut SimRandom) -> Command {
    let (name, value) = match random.draw_below(10) {
        0..=4 => ("heartbeat.timeout", ["750ms", "1s", "2s", "4s"][random.draw_index(4)]),
        5 | 6 => ("timing.profile", ["lan", "fast"][random.draw_index(2)]),
        7 => ("split_brain.autonomous_shutdown", ["on", "off", "on"][random.draw_index(3)]),
        8 => ("fencing.auto", ["on", "off"][random.draw_index(2)]),
        _ => ("heartbeat.interval", ["100ms", "200ms"][random.draw_index(2)]),
    };
    Command::ChangeSettings(vec![SettingChange { name: name.to_owned(), value: value.to_owned() }])
}

pub(super) fn is_taken_for_clone(node: &NodeId, hosts: &[SimHost], ctx: &SimContext) -> bool {
    let found = ctx.host_by_name(node).zip(newest_state(hosts, ctx));
    found.is_some_and(|(host, state)| has_rebooted_beside_clone(&hosts[host], state))
}

/// Attests that a node is dead as an operator standing at the machine would: only if the host is really off. The
/// request is bound to the revision of the node's record, so it fails if that record changes.
fn draw_attestation(
    hosts: &[SimHost],
    state: &State,
    ctx: &mut SimContext,
) -> Option<(Command, Option<Revision>)> {
    let dead = hosts.iter().find(|host| !host.powered_on)?;
    let record = state.nodes.get(&dead.name).filter(|record| record.is_lost())?;
    ctx.count_event(CoverageEvent::Attestations);
    let command = Command::AttestDead { node: dead.name.clone(), reason: "seen off".to_owned() };
    Some((command, Some(record.changed)))
}

/// The newest State of any node process in the current history.
pub(super) fn newest_state<'a>(hosts: &'a [SimHost], ctx: &SimContext) -> Option<&'a State> {
    let states = hosts
        .iter()
        .filter(|host| recovery::is_current_member(host, ctx) && !host.facts.is_agent)
        .filter_map(|host| host.node.as_ref().map(|node| &node.state));
    states.max_by_key(|state| state.revision)
}
