//! Decides what a node does while its host shuts down: how long it waits for the leader to move its work, when it stops
//! its instances by itself, and when it exits. Every wait here is bounded, because the host goes down regardless.
//!
//! The node handles the shutdown itself when it gets SIGTERM, so it also hands over under a unit that an
//! administrator or an earlier release wrote.
//!
//! Without orders from the leader, the node stops its instances without raising their tokens. If the host stays up
//! after all, their claims can start them again.

use quorate_model::effect::{Effect, StopInstance};
use quorate_model::ids::SlotId;
use quorate_model::lease::Lease;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{InstancePhase, InstanceReport, NodeReport, RaftObserved};
use quorate_model::spec::ServiceSpec;
use quorate_model::units::{BootMs, Millis};
use quorate_state::{NodeRecord, ShutdownPhase, State};

use crate::slots::{ORPHAN_STOP, choose_planned_grace};

/// How long a node without a lease waits for one. It may have just started, or an election may be in progress. The last
/// voter of a quorum waits as long for the other hosts, whose shutdowns may begin a moment later.
const QUORUM_WAIT: Millis = Millis(3_000);
/// How long the leader has to order the remaining stops, once the time for moves is over.
const ORDER_WAIT: Millis = Millis(5_000);
/// How long the last pass of a copy, or another node that needs this vote, may continue after the time for moves.
const FINAL_WAIT: Millis = Millis(30_000);
/// How long a leader stays after the entry that let it go. The other nodes learn from it that the entry is committed.
const FOLLOWER_WAIT: Millis = Millis(300);
/// How long a kill, or a change of leader, may take.
const MARGIN: Millis = Millis(3_000);
/// How long an only voter stays to hand over its vote. That takes three entries and an election, perhaps on slow disks.
const VOTE_WAIT: Millis = Millis(20_000);

#[derive(Debug, Clone)]
pub struct HostShutdown {
    began: BootMs,
    /// When the time for moves is over.
    moves_until: BootMs,
    /// True once the node has given up waiting for orders.
    is_on_its_own: bool,
    /// The number of instances that were running at the last step, and since when that has been so.
    last_progress: (usize, BootMs),
    /// When the node first saw that the cluster has let it go.
    released_at: Option<BootMs>,
    /// True if the node has been the only voter during this shutdown.
    was_only_voter: bool,
}

/// What the node knows at one moment.
#[derive(Clone, Copy)]
pub struct ShutdownInput<'a> {
    pub state: &'a State,
    /// What runs here.
    pub own: &'a NodeReport,
    pub lease: Option<&'a Lease>,
    pub raft: &'a RaftObserved,
    /// How long ago this node heard from a leader or, as the leader, from a quorum.
    pub quorum_silence: Option<Millis>,
    pub now: BootMs,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShutdownStep {
    Wait,
    /// Stop these instances without an order. Their tokens stay as they are, so the leader learns nothing from it.
    StopHere(Vec<StopInstance>),
    /// Exit, so that the shutdown continues.
    Exit(ShutdownEnd),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownEnd {
    /// Every stop is acknowledged, and the cluster knows that the host has shut down.
    HandedOver,
    /// Nothing runs here, but the cluster does not know that.
    StoppedAlone,
    /// An instance could not be stopped.
    TimedOut,
}

impl HostShutdown {
    /// Begins a shutdown in which moves may take up to `handover_timeout`.
    pub fn begin(now: BootMs, handover_timeout: Millis) -> Self {
        Self {
            began: now,
            moves_until: now + handover_timeout,
            is_on_its_own: false,
            last_progress: (usize::MAX, now),
            released_at: None,
            was_only_voter: false,
        }
    }

    /// The phase that the node announces.
    pub fn phase(&self, now: BootMs) -> ShutdownPhase {
        if self.is_on_its_own || now >= self.moves_until {
            ShutdownPhase::Stopping
        } else {
            ShutdownPhase::HandingOver
        }
    }

    /// Returns the next step. Must be called again whenever the input may have changed.
    pub fn next_step(&mut self, input: &ShutdownInput<'_>) -> ShutdownStep {
        let ShutdownInput { state, own, now, .. } = *input;
        let is_released = state.has_shut_down(&own.node)
            && state.nodes.get(&own.node).is_some_and(|record| record.boot == own.boot);
        if is_released {
            self.released_at.get_or_insert(now);
        }
        self.was_only_voter |= input.raft.leading && input.raft.voters.len() == 1;
        let has_waited = now >= self.began + QUORUM_WAIT;
        let has_lease = input.lease.is_some_and(|lease| lease.is_live(now));
        let is_unled = (has_waited && !has_lease) || has_older_leader(input);
        // What is left of the lease is the only time in which the guard still runs `after_stop`.
        let is_quorum_silent =
            input.quorum_silence.is_some_and(|age| age >= state.cluster.settings.terms.suspect_after());
        self.is_on_its_own |=
            is_released || is_unled || is_quorum_silent || now >= self.moves_until + ORDER_WAIT;

        let running: Vec<&InstanceReport> = own
            .slots
            .values()
            .filter_map(|slot| slot.instance.as_ref())
            .filter(|it| it.phase.may_run())
            .collect();
        if running.len() != self.last_progress.0 {
            self.last_progress = (running.len(), now);
        }
        if !running.is_empty() {
            return self.stop_remaining(input, &running);
        }
        let is_overdue =
            now >= self.moves_until.max(self.last_progress.1) + FINAL_WAIT + find_longest_other_stop(state);
        match self.released_at {
            Some(at) if is_overdue || !self.is_needed_as_voter(input, at) => {
                ShutdownStep::Exit(ShutdownEnd::HandedOver)
            }
            None if is_overdue || is_unled => ShutdownStep::Exit(ShutdownEnd::StoppedAlone),
            Some(_) | None => ShutdownStep::Wait,
        }
    }

    fn stop_remaining(&self, input: &ShutdownInput<'_>, running: &[&InstanceReport]) -> ShutdownStep {
        if !self.is_on_its_own {
            return ShutdownStep::Wait;
        }
        let specs = || running.iter().filter_map(|instance| find_spec(input.state, instance));
        let longest_stop = specs().map(max_stop_time).max();
        let longest_stop = longest_stop.unwrap_or(ORPHAN_STOP.grace);
        if input.now >= self.last_progress.1.max(self.moves_until + ORDER_WAIT) + longest_stop + MARGIN {
            return ShutdownStep::Exit(ShutdownEnd::TimedOut);
        }
        let has_dependant = |slot: &SlotId| {
            specs().any(|other| other.relations().prerequisites().any(|name| *name == slot.service))
        };
        let due =
            running.iter().filter(|it| it.phase != InstancePhase::Stopping && !has_dependant(&it.id.slot));
        let stops = due.map(|instance| {
            let spec = find_spec(input.state, instance);
            StopInstance {
                slot: instance.id.slot.clone(),
                token: instance.id.token,
                signal: spec.map_or(ORPHAN_STOP.signal, |spec| spec.stop.signal),
                grace: spec.map_or(ORPHAN_STOP.grace, |spec| choose_planned_grace(input.state, spec)),
                because: "the host is shutting down".to_owned(),
            }
        });
        ShutdownStep::StopHere(stops.collect())
    }

    /// True if exiting now would cause an election, or take the quorum from hosts that are still handing over. When all
    /// hosts shut down together, each stays until the last stop is in the log.
    fn is_needed_as_voter(&self, input: &ShutdownInput<'_>, released_at: BootMs) -> bool {
        let ShutdownInput { state, own, raft, now, .. } = *input;
        let is_voter = |record: &NodeRecord| raft.voters.contains(&record.raft_id);
        if self.was_only_voter && now < released_at + VOTE_WAIT && is_vote_moving(input) {
            return true;
        }
        let has_quorum = input.quorum_silence.is_some_and(|age| age < state.cluster.settings.terms.lease);
        if !has_quorum || !state.nodes.get(&own.node).is_some_and(is_voter) {
            return false;
        }
        let alive = || state.nodes.values().filter(|record| !record.is_lost());
        let is_leaving = |record: &NodeRecord| record.shutdown_phase().is_some();
        if raft.leading && now < released_at + FOLLOWER_WAIT {
            return true;
        }
        if alive().filter(|record| is_voter(record)).count() * 2 <= raft.voters.len() {
            return alive().any(is_leaving) || (alive().next().is_some() && now < self.began + QUORUM_WAIT);
        }
        let has_successor = alive().any(|record| is_voter(record) && !is_leaving(record));
        raft.leading && if has_successor { now < released_at + MARGIN } else { alive().any(is_leaving) }
    }
}

/// True until the node that should get the only vote leads. Raft shows the new voter before that node has the entry, and
/// without the entry it could elect nobody.
fn is_vote_moving(input: &ShutdownInput<'_>) -> bool {
    let ShutdownInput { state, own, raft, .. } = *input;
    let mut others = state.log_keepers().filter(|(node, _)| **node != own.node);
    raft.leader.as_ref().is_none_or(|leader| *leader == own.node)
        && others.any(|(_, record)| record.can_inherit_vote() || raft.voters.contains(&record.raft_id))
}

/// Removes the starts from `effects` once the node is only stopping. It would otherwise restart the instances that it has
/// stopped without an order.
pub fn withhold_starts(effects: &mut Vec<Effect>, phase: Option<ShutdownPhase>) {
    if phase == Some(ShutdownPhase::Stopping) {
        effects.retain(|effect| !matches!(effect, Effect::Start(_)));
    }
}

fn max_stop_time(spec: &ServiceSpec) -> Millis {
    spec.planned_grace() + spec.hooks.max_time_after()
}

/// The longest that an instance may take to stop on any node that is still shutting down.
fn find_longest_other_stop(state: &State) -> Millis {
    let leaving =
        state.nodes.iter().filter(|(_, record)| !record.is_lost() && record.shutdown_phase().is_some());
    let claims = leaving.flat_map(|(node, _)| state.claims_on_node(node));
    let specs =
        claims.filter_map(|(slot, claim)| Some(state.services.get(&slot.service)?.spec_of(claim.version)));
    specs.map(|spec| max_stop_time(spec)).max().unwrap_or_default()
}

/// True if the leader's release knows nothing of shutdowns, and so will order nothing.
fn has_older_leader(input: &ShutdownInput<'_>) -> bool {
    let leader = input.raft.leader.as_ref().and_then(|leader| input.state.nodes.get(leader));
    leader.is_some_and(|record| FeatureLevel::of_release(&record.facts.release) < FeatureLevel::V0_9)
}

/// The spec under which the instance was started, as far as State still knows it.
fn find_spec<'a>(state: &'a State, instance: &InstanceReport) -> Option<&'a ServiceSpec> {
    let slot = &instance.id.slot;
    let service = state.services.get(&slot.service)?;
    let mut claims = state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
    let version =
        claims.find(|claim| claim.token == instance.id.token).map_or(service.version, |it| it.version);
    Some(service.spec_of(version))
}
