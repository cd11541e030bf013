//! A world with the record of what ran in it. A clone is a fork, in which an operator takes one choice.

use quorate_model::ids::{NodeId, RaftId, SlotId, Token};
use quorate_state::command::{Command, DataChange, PrimaryChange};
use quorate_state::plan_report::{ChoiceAction, Comeback, Question};
use quorate_state::primaries::{MemberSet, SwitchRequest};
use quorate_state::{OperationKind, State};

use crate::choices::forecast::{
    InstancePromise, JudgedForecast, TIME_TOLERANCE_MS, TrueOutcome, TrueReturn, ViewerHorizon,
};
use crate::choices::history::{PastRun, RunHistory};
use crate::data_choices::list_copies;
use crate::host::node_view::{NodeKnowledge, can_answer};
use crate::host::process::is_bad_version;
use crate::inject_fault::{cut_link, find_leader};
use crate::world::SimWorld;

pub(crate) const FOR_EVER_MS: u64 = 86_400_000;
/// The time between two looks at a fork.
const STEP_US: u64 = 100_000;
/// A cluster that has committed nothing for this long has no step in progress. The time covers two heartbeats.
const QUIET_US: u64 = 500_000;
/// A minority dates the split by reports that the leader has passed on, which are up to two heartbeats old.
const RELAY_MS: u64 = 500;
/// Covers one repetition of a request whose leader has changed.
const ANSWER_TIMEOUT_US: u64 = 2_000_000;
/// Everything that happens by itself in these worlds has happened by then, whatever a forecast says.
const LONGEST_FORK_US: u64 = 80_000_000;

#[derive(Clone)]
pub(crate) struct WorldFork {
    pub(crate) world: SimWorld,
    pub(crate) history: RunHistory,
    /// The last host that led a majority.
    last_leader: usize,
}

impl WorldFork {
    pub(crate) fn new(world: SimWorld) -> Self {
        Self { world, history: RunHistory::default(), last_leader: 0 }
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.world.ctx.now_us
    }

    pub(crate) fn run_for(&mut self, time_us: u64) {
        let until_us = self.now_us() + time_us;
        let Self { world, history, .. } = self;
        while world.is_running() && world.next_event_us().is_some_and(|next| next <= until_us) {
            world.run_observed_event(|event, now_us| history.observe_event(event, now_us));
        }
        self.world.ctx.now_us = until_us;
        self.last_leader = self.find_majority_leader().unwrap_or(self.last_leader);
    }

    /// Switches a host off between two events. The history hears of that only with the next event, and would count
    /// writes until then that were never made.
    pub(crate) fn power_off(&mut self, host: usize) {
        let now_us = self.now_us();
        for run in self.history.runs.values_mut().filter(|run| run.host == host) {
            run.ended_us = run.ended_us.or(Some(now_us));
        }
        self.world.hosts[host].power_off(&mut self.world.ctx);
    }

    /// Cuts the hosts off from all others, for ever.
    pub(crate) fn cut_off(&mut self, side: &[usize]) {
        let SimWorld { hosts, ctx, .. } = &mut self.world;
        for inside in side {
            ctx.tell_story(hosts[*inside].name.as_str(), format_args!("is cut off"));
            for outside in (0..hosts.len()).filter(|host| !side.contains(host)) {
                cut_link(ctx, *inside, outside, FOR_EVER_MS);
                cut_link(ctx, outside, *inside, FOR_EVER_MS);
            }
        }
    }

    /// True if every node has heard that every member of a service with a primary is ready.
    pub(crate) fn are_members_ready(&self) -> bool {
        let mut nodes =
            self.world.hosts.iter().filter_map(|host| NodeKnowledge::of_host(host, &self.world.ctx));
        nodes.all(|NodeKnowledge { state, observed, .. }| {
            let mut sets =
                state.primaries.keys().filter_map(|name| MemberSet::read(state, &observed, name, |_| true));
            sets.all(|set| set.members.iter().all(|member| member.is_ready))
        })
    }

    /// Nothing tells a node that has just come back for how long the leader has missed another, so it counts every wait
    /// from its own return.
    pub(crate) fn find_horizon(&self, host: usize) -> ViewerHorizon {
        let measure_term = |host: usize| {
            let observed = NodeKnowledge::of_host(&self.world.hosts[host], &self.world.ctx)?.observed;
            Some(observed.now.duration_since(observed.raft.leading_since.or(observed.raft.followed_since)?))
        };
        let terms =
            measure_term(self.last_leader).zip(measure_term(host)).filter(|_| self.is_reachable(host));
        ViewerHorizon {
            known: self.state_on(host).map(State::current_token).unwrap_or_default(),
            is_in_minority: !self.is_reachable(host),
            late_ms: terms.map_or(0, |(of_leader, own)| (of_leader - own).0),
            early_ms: if self.is_reachable(host) { 0 } else { RELAY_MS },
        }
    }

    /// True if the node processes of both hosts run, and nothing is cut between them. Cuts here affect both directions
    /// and all segments.
    pub(crate) fn are_connected(&self, one: usize, other: usize) -> bool {
        let SimWorld { hosts, ctx, .. } = &self.world;
        can_answer(&hosts[one]) && can_answer(&hosts[other]) && ctx.network.is_open(one, other, 0, ctx.now_us)
    }

    /// True if the host is on the side of the majority.
    pub(crate) fn is_reachable(&self, host: usize) -> bool {
        self.are_connected(self.last_leader, host)
    }

    pub(crate) fn find_majority_leader(&self) -> Option<usize> {
        let SimWorld { hosts, ctx, .. } = &self.world;
        let leader = find_leader(hosts, ctx)?;
        let follows =
            |id: RaftId| ctx.host_by_raft_id(id).is_some_and(|host| self.are_connected(leader, host));
        hosts[leader].disk.log.newest_membership().has_quorum(follows).then_some(leader)
    }

    pub(crate) fn state_on(&self, host: usize) -> Option<&State> {
        self.world.hosts[host].node.as_ref().map(|node| &node.state)
    }

    pub(crate) fn leader_state(&self) -> Option<&State> {
        self.state_on(self.last_leader)
    }

    /// True if nothing will happen before `until_us` without an operator.
    pub(crate) fn is_at_rest(&self, until_us: u64) -> bool {
        let SimWorld { hosts, ctx, .. } = &self.world;
        let leader = self.find_majority_leader().and_then(|leader| hosts[leader].node.as_deref());
        let Some((state, memory)) = leader.and_then(|node| Some((&node.state, node.leader_memory.as_ref()?)))
        else {
            return false;
        };
        let knows_hosts = hosts.iter().all(|host| {
            state.nodes.get(&host.name).is_some_and(|it| it.is_lost() != self.is_reachable(host.index))
        });
        let mut running = state.operations.values().filter(|operation| operation.ended.is_none());
        let mut timers = memory.plan.waiting.values().flatten().filter_map(|line| line.left);
        ctx.now_us >= ctx.last_commit_us + QUIET_US
            && knows_hosts
            && !running.any(|it| matches!(it.kind, OperationKind::Fence(_) | OperationKind::Migration(_)))
            && timers.all(|left| left.0 > until_us.saturating_sub(ctx.now_us) / 1_000)
    }

    pub(crate) fn run_until_rest(&mut self, until_us: u64) {
        while self.world.is_running() && self.now_us() < until_us && !self.is_at_rest(until_us) {
            self.run_for(STEP_US);
        }
    }

    /// Runs until everything that the forecast announces has happened or is overdue. Whatever it rules out may still
    /// happen, so the fork then continues until it is at rest, or until `watch_until_us`.
    pub(crate) fn find_outcome(
        &mut self,
        forecast: &JudgedForecast,
        question: Option<&Question>,
        mut watch_until_us: u64,
    ) -> TrueOutcome {
        while self.world.is_running()
            && self.now_us() < forecast.made_us + LONGEST_FORK_US
            && forecast.is_awaited(&self.read_outcome(forecast, question), self.now_us())
        {
            self.run_for(STEP_US);
            // An instance that has raced with the awaited one starts a little later.
            watch_until_us = watch_until_us.max(self.now_us() + TIME_TOLERANCE_MS * 1_000);
        }
        self.run_until_rest(watch_until_us);
        self.read_outcome(forecast, question)
    }

    fn read_outcome(&self, forecast: &JudgedForecast, question: Option<&Question>) -> TrueOutcome {
        let made_us = forecast.made_us;
        TrueOutcome {
            returns: forecast.promises.iter().map(|promise| self.find_return(promise, forecast)).collect(),
            off_in_ms: forecast.power.as_ref().and_then(|power| self.find_power_cut(&power.node, made_us)),
            is_resolved: question.zip(self.leader_state()).is_some_and(|(it, state)| is_resolved(it, state)),
        }
    }

    /// The milliseconds from `since_us` until a fence device switched the node off.
    pub(crate) fn find_power_cut(&self, node: &NodeId, since_us: u64) -> Option<i64> {
        let cut_us = self.history.power_cuts.get(&self.world.ctx.host_by_name(node)?)?;
        Some(count_ms(since_us, *cut_us))
    }

    /// The first process that began to serve after the forecast, or else the one that has served since before it.
    fn find_return(&self, promise: &InstancePromise, forecast: &JudgedForecast) -> Option<TrueReturn> {
        let made_us = forecast.made_us;
        let find_beginning = |run: &PastRun| {
            if promise.is_role {
                // A primary that no replica confirms takes no writes.
                run.promoted_us.filter(|_| {
                    run.process.slot.service == promise.slot.service && !run.acknowledged.is_empty()
                })
            } else {
                (run.process.slot == promise.slot).then_some(run.process.started_us)
            }
        };
        let working = self.history.runs.values().filter(|run| !is_bad_version(&run.process.spec));
        let runs: Vec<(&PastRun, u64)> =
            working.filter_map(|run| Some((run, find_beginning(run)?))).collect();
        let later = runs.iter().filter(|(run, began_us)| *began_us >= made_us && self.is_reachable(run.host));
        // Simulated replication ignores cuts, so it cannot show that a primary which stays has lost its replicas.
        let members =
            self.history.runs.values().filter(|run| run.process.slot.service == promise.slot.service);
        let is_stalled = promise.is_role
            && matches!(promise.comeback, Comeback::Down { .. })
            && members.filter(|run| run.ended_us.is_none() && self.is_reachable(run.host)).count() < 2;
        let lasting = runs.iter().filter(|(run, _)| run.ended_us.is_none() && !is_stalled);
        let (run, began_us) = *later
            .min_by_key(|(_, began_us)| *began_us)
            .or_else(|| lasting.max_by_key(|(run, began_us)| (self.is_reachable(run.host), *began_us)))?;
        let loss = if promise.is_role {
            self.history.find_role_loss(run, &self.world.ctx.members)
        } else {
            self.history.find_folder_loss(run, self.now_us())
        };
        Some(TrueReturn {
            node: self.world.hosts[run.host].name.clone(),
            in_ms: count_ms(made_us, began_us),
            is_reachable: self.is_reachable(run.host),
            has_raced: self.history.has_raced(run, forecast.viewer),
            loss,
        })
    }

    /// Sends a command to the leader, and runs until the answer. The error says why the command was not accepted.
    pub(crate) fn ask_leader(&mut self, command: Command) -> Result<(), String> {
        let until_us = self.now_us() + ANSWER_TIMEOUT_US;
        self.world.operator.add_request(&mut self.world.ctx, command, None);
        while self.world.is_running() && self.now_us() < until_us {
            self.world.operator.attached_to = Some(self.last_leader);
            self.run_for(STEP_US / 5);
            if let Some(answer) = self.world.operator.all_requests().last().and_then(|it| it.answer.as_ref())
            {
                return answer.result.as_ref().map(|_| ()).map_err(ToString::to_string);
            }
        }
        Err("the request got no answer".to_owned())
    }

    /// Reconnects the host's side of the network, and lets the host and its node process run again.
    pub(crate) fn bring_back(&mut self, host: usize) {
        let SimWorld { hosts, ctx, .. } = &mut self.world;
        ctx.tell_story("operator", format_args!("brings {} back", hosts[host].name));
        let is_cut = |one: usize, other: usize| !ctx.network.is_open(one, other, 0, ctx.now_us);
        let mut still_cut = Vec::new();
        if is_cut(self.last_leader, host) {
            still_cut
                .extend((0..hosts.len()).filter(|it| is_cut(*it, self.last_leader) && is_cut(*it, host)));
            ctx.network.heal();
        }
        hosts[host].thaw_node(ctx);
        hosts[host].power_on(ctx);
        self.history.power_cuts.remove(&host);
        self.cut_off(&still_cut);
    }

    /// Does what an operator does who takes this choice. The error says why that was not possible.
    pub(crate) fn take_choice(&mut self, action: &ChoiceAction) -> Result<(), String> {
        let reason = "the choice was offered".to_owned();
        let command = match action.clone() {
            ChoiceAction::Wait => return Ok(()),
            ChoiceAction::BringBack { node } => {
                let host = self.require_host(&node)?;
                self.bring_back(host);
                return Ok(());
            }
            ChoiceAction::Fence { node } => Command::Fence { node, reason },
            ChoiceAction::Attest { node } => {
                let host = self.require_host(&node)?;
                self.power_off(host);
                Command::AttestDead { node, reason }
            }
            ChoiceAction::UseCopy { slot, node } => {
                let slot = parse_slot(&slot)?;
                let generation =
                    self.find_copy(&slot, &node).ok_or_else(|| format!("{node} has no copy of {slot}"))?;
                Command::ChangeData(slot, DataChange::UseCopy { node, generation })
            }
            ChoiceAction::StartEmpty { slot } => {
                Command::ChangeData(parse_slot(&slot)?, DataChange::StartEmpty)
            }
            ChoiceAction::RestoreBackup { slot, .. } => {
                return Err(format!("{slot} has no simulated backups"));
            }
            ChoiceAction::KeepData { slot } => {
                Command::ChangeData(parse_slot(&slot)?, DataChange::KeepCurrent)
            }
            ChoiceAction::Uncordon { node } => Command::Uncordon { node },
            ChoiceAction::StopService { service } => Command::StopService { service },
            ChoiceAction::RollBack { service } => Command::RollBack { service, to: None },
            ChoiceAction::ForcePrimary { slot } => {
                let slot = parse_slot(&slot)?;
                let to = self.leader_state().and_then(|state| state.find_data_node(&slot)).cloned();
                let request = SwitchRequest { to, accepts_loss: true };
                Command::ChangePrimary(slot.service, PrimaryChange::Request(request))
            }
        };
        self.ask_leader(command)
    }

    fn require_host(&self, node: &NodeId) -> Result<usize, String> {
        self.world.ctx.host_by_name(node).ok_or_else(|| format!("there is no node {node}"))
    }

    /// The generation that an operator would name: the node's displaced data, or else its newest copy.
    fn find_copy(&self, slot: &SlotId, node: &NodeId) -> Option<Token> {
        let data = self.leader_state()?.data.get(slot)?;
        let displaced = data.displaced.iter().rfind(|displaced| displaced.home.node == *node);
        let copies = list_copies(slot, data, &self.world.hosts).into_iter().filter(|(_, on)| on == node);
        displaced.map(|it| it.home.marked_generation()).or_else(|| copies.map(|(token, _)| token).max())
    }
}

fn parse_slot(text: &str) -> Result<SlotId, String> {
    text.parse().map_err(|_| format!("{text:?} names no instance"))
}

/// The milliseconds from one true time to another, which may be earlier.
fn count_ms(from_us: u64, to_us: u64) -> i64 {
    (to_us.cast_signed() - from_us.cast_signed()).div_euclid(1_000)
}

/// True if a question that is not about a missing instance has gone away.
fn is_resolved(question: &Question, state: &State) -> bool {
    match question {
        Question::StuckDrain { operation, .. } => {
            state.operations.get(operation).is_none_or(|drain| drain.ended.is_some())
        }
        Question::DisplacedData { slot, node } => {
            let data = parse_slot(slot).ok().and_then(|slot| state.data.get(&slot));
            // A return leaves data behind too, perhaps on the same node, but an operator has decided about those.
            let is_left_by_return = |left: &quorate_state::DisplacedData| {
                !left.started_empty
                    && left
                        .chosen_by
                        .as_deref()
                        .is_some_and(|by| by != quorate_state::DisplacedData::BY_RECOVERY)
            };
            data.is_none_or(|data| {
                data.displaced.iter().all(|left| left.home.node != *node || is_left_by_return(left))
            })
        }
        Question::FailedRollout { service } => {
            state.services.get(service).is_none_or(|record| !is_bad_version(&record.spec))
        }
        Question::LostNode { .. } | Question::MissingData { .. } | Question::Election { .. } => false,
    }
}
