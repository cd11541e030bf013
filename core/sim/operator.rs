//! The operators of the simulated cluster: they deploy, scale, drain, migrate, fence, write keys, attest only nodes
//! that are truly dead, and repeat each request under its number until it is answered.

use std::sync::Arc;

use super::CoverageEvent;
use super::host::SimHost;
use super::invariants::TrueEvent;
use super::random::SimRandom;
use super::scenario::describe_request;
use crate::command::{Actor, Command, Proposal};
use crate::ids::{ClientId, NodeId, RequestId, Revision, SlotId};
use crate::level::FeatureLevel;
use crate::settings::SettingChange;
use crate::sim::host::context::{LogHistory, ProposalOrigin, SimContext, SimEvent, SimMessage};
use crate::sim::{data_choices, recovery, rollouts};
use crate::spec::ServiceSpec;
use crate::state::{Answer, State};
use crate::units::{Millis, WallMs};

/// The wait before a request is repeated, in microseconds of true time.
const RETRY_INTERVAL_US: u64 = 900_000;
/// After so many tries a request is given up; only before the heal.
const MAX_TRIES: u32 = 12;

/// One request of an operator.
#[derive(Debug, Clone)]
pub(super) struct OperatorRequest {
    pub(super) proposal: Proposal,
    pub(super) answer: Option<Answer>,
    tries: u32,
}

/// All operators.
pub(super) struct SimOperator {
    services: Vec<Arc<ServiceSpec>>,
    requests: Vec<OperatorRequest>,
    has_deployed: bool,
    /// Do they go on sending random requests?
    keeps_asking: bool,
    /// Requests that undo whatever would keep work from running.
    lifting_restrictions: bool,
    /// Where the cluster is upgraded: draws the requests that need the new release.
    upgrade_random: Option<SimRandom>,
    /// Where they steer rollouts.
    rollout_random: Option<SimRandom>,
    /// Where they decide about data without need.
    data_random: Option<SimRandom>,
}

impl SimOperator {
    pub(super) fn new(
        services: Vec<Arc<ServiceSpec>>,
        busy: bool,
        upgrade: Option<SimRandom>,
        rollout_random: Option<SimRandom>,
        data_random: Option<SimRandom>,
    ) -> Self {
        Self {
            services,
            requests: Vec::new(),
            has_deployed: false,
            keeps_asking: busy,
            lifting_restrictions: false,
            upgrade_random: upgrade,
            rollout_random,
            data_random,
        }
    }

    pub(super) fn services(&self) -> &[Arc<ServiceSpec>] {
        &self.services
    }

    /// Only before they are deployed.
    pub(super) fn services_mut(&mut self) -> &mut [Arc<ServiceSpec>] {
        &mut self.services
    }

    pub(super) fn all_requests(&self) -> &[OperatorRequest] {
        &self.requests
    }

    /// Is every request answered that has to be?
    pub(super) fn check_answered(&self) -> Result<(), String> {
        let open = |ask: &&OperatorRequest| ask.answer.is_none() && ask.tries < MAX_TRIES;
        match self.requests.iter().find(open) {
            Some(ask) if self.lifting_restrictions => Err(format!("no answer to {:?}", ask.proposal.command)),
            Some(_) | None => Ok(()),
        }
    }

    /// Sends one more random request, and says when the next is due.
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
        let random = self.rollout_random.as_mut().filter(|_| state.level >= FeatureLevel(6));
        if let Some(command) = random.and_then(|random| rollouts::draw_command(random, &self.services, state))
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

    /// Lets the rollouts, jobs and slots go on that wait for an operator.
    pub(super) fn approve_rollouts(&mut self, hosts: &[SimHost], ctx: &mut SimContext) {
        let Some(state) = newest_state(hosts, ctx) else { return };
        // Each run that is asked for again while there is no quorum would be one more to work off in the time that is left.
        let is_open = |command: &Command| {
            let mut open = self.requests.iter().filter(|ask| ask.answer.is_none() && ask.tries < MAX_TRIES);
            open.any(|ask| ask.proposal.command == *command)
        };
        let mut last_requests = super::jobs::list_last_requests(state, hosts, ctx.now_us);
        last_requests.extend(data_choices::list_last_requests(hosts, ctx));
        last_requests.retain(|command| !is_open(command));
        for command in rollouts::list_approvals(state).into_iter().chain(last_requests) {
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
        let Some(ask) = self.requests.get_mut(at) else { return };
        if ask.answer.is_some() || ask.tries >= MAX_TRIES {
            return;
        }
        // An attestation must still be true when it is repeated.
        if let Command::AttestDead { node, .. } = &ask.proposal.command
            && ctx.host_by_name(node).is_some_and(|host| hosts[host].powered_on)
        {
            ask.tries = MAX_TRIES;
            return;
        }
        if ask.tries > 0 {
            ctx.count_event(CoverageEvent::Retried);
        }
        if ask.tries == 1 && !ctx.healed {
            ctx.tell_story(
                "operator",
                format_args!(
                    "has no answer yet to {} and asks again",
                    describe_request(&ask.proposal.command)
                ),
            );
        }
        ask.tries += 1;
        let to = ctx.random.draw_index(hosts.len());
        let message = SimMessage::Propose {
            proposal: Box::new(ask.proposal.clone()),
            origin: ProposalOrigin::Client(at),
            hops: 0,
        };
        let delay = ctx.random.draw_between(300, 5_000);
        ctx.schedule_after(delay, SimEvent::Deliver { from: to, history: LogHistory::NONE, to, message });
        ctx.schedule_after(RETRY_INTERVAL_US, SimEvent::SendRequest { request: at });
    }

    /// Handles an answer.
    pub(super) fn receive_answer(
        &mut self,
        at: usize,
        answer: Answer,
        ctx: &mut SimContext,
    ) -> Option<TrueEvent> {
        let ask = self.requests.get_mut(at)?;
        let first = ask.answer.clone();
        if first.is_none() {
            let ok = answer.result.is_ok();
            ctx.count_event(if ok { CoverageEvent::Acknowledged } else { CoverageEvent::Refused });
            ctx.write_transcript(format_args!("operator is answered {}: {:?}", at + 1, answer.result));
            if let (false, Err(why)) = (ctx.healed, &answer.result) {
                ctx.tell_story(
                    "operator",
                    format_args!("is refused {}: {why}", describe_request(&ask.proposal.command)),
                );
            }
            ask.answer = Some(answer.clone());
        }
        Some(TrueEvent::Answered { ask: at, first, answer })
    }

    /// A request that needs the new release, at any moment of an upgrade, or the one that ends the upgrade.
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

    /// Handles a refusal because some node cannot read the command yet. The request is not repeated until every node
    /// must be able to.
    pub(super) fn receive_refusal(&mut self, at: usize, why: &str, ctx: &mut SimContext) {
        let Some(ask) = self.requests.get_mut(at).filter(|ask| ask.answer.is_none() && ask.tries < MAX_TRIES)
        else {
            return;
        };
        ctx.write_transcript(format_args!("operator is turned away {}: {why}", at + 1));
        if !ctx.healed {
            ctx.tell_story(
                "operator",
                format_args!("is refused {}: {why}", describe_request(&ask.proposal.command)),
            );
        }
        ask.tries = if self.lifting_restrictions { 1 } else { MAX_TRIES };
    }

    /// Requests that were not answered before the heal are not repeated.
    pub(super) fn give_up_requests(&mut self) {
        self.requests.iter_mut().filter(|ask| ask.answer.is_none()).for_each(|ask| ask.tries = MAX_TRIES);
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

/// Changes timings while other things are under way, or what the cluster may do without being asked.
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

/// Attests that a node is dead as somebody in front of the machine would: only if it is truly off, and only while State
/// still says the same of it.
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

/// The newest State of any node process in the history that continues.
fn newest_state<'a>(hosts: &'a [SimHost], ctx: &SimContext) -> Option<&'a State> {
    let states = hosts
        .iter()
        .filter(|host| recovery::is_current_member(host, ctx) && !host.facts.is_agent())
        .filter_map(|host| host.node.as_ref().map(|node| &node.state));
    states.max_by_key(|state| state.revision)
}
