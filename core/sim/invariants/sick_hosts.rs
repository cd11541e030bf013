//! Checks that an instance leaves a host on which it is broken, and that one which is broken everywhere comes to rest.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, SlotId, Token};
use quorate_model::spec::MoveAfter;
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::{Command, RunVerdict};
use quorate_state::event::Event;
use quorate_state::{ServiceRecord, State};

use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::inject_fault::find_leader;

/// The time from the fault to a healthy instance on another host, with the default `restart.move_after`.
const MOVE_TIME_US: u64 = 15_000_000;

/// Checks the instances that a sick host has broken. Any other fault, and any request of an operator, may rightly delay
/// a move, so only written worlds are judged in which one host is sick and nothing else has gone wrong.
pub(super) fn check_left(sick: &SimHost, hosts: &[SimHost], ctx: &SimContext) -> CheckResult {
    let now_us = ctx.now_us;
    let Some(spell) =
        sick.sick_spell.filter(|it| (it.since_us + MOVE_TIME_US..it.until_us).contains(&now_us))
    else {
        return Ok(());
    };
    let others = || hosts.iter().filter(|host| host.index != sick.index);
    if !ctx.no_random_faults || ctx.has_had_outage || others().any(|host| host.sick_spell.is_some()) {
        return Ok(());
    }
    let Some(leader) = find_leader(hosts, ctx).and_then(|leader| hosts[leader].node.as_ref()) else {
        return Ok(());
    };
    let state = &leader.state;
    let is_open =
        |host: &SimHost| !host.witness && state.nodes.get(&host.name).is_some_and(|it| !it.cordoned);
    let broken = state.services.values().filter(|it| spell.sickness.breaks(&it.spec) && may_move(state, it));
    for slot in broken.flat_map(|service| state.replica_slots(service)) {
        let mut elsewhere = others().flat_map(|host| &host.processes);
        let is_healthy = elsewhere.any(|process| process.slot == slot && now_us >= process.ready_us);
        if !is_healthy && state.is_slot_wanted(&slot) && others().any(is_open) {
            let seconds = (now_us - spell.since_us) / 1_000_000;
            return Err(format!("{slot} is healthy nowhere, {seconds} s after {} fell sick", sick.name));
        }
    }
    Ok(())
}

/// True if nothing in the service's file, and no hold, ties it to a node. A sick host can still send its data.
fn may_move(state: &State, service: &ServiceRecord) -> bool {
    let spec = &service.spec;
    spec.restart.move_after.is_none_or(|after| after == MoveAfter::DEFAULT)
        && spec.placement.constraints.is_empty()
        && !spec.is_on_every_node()
        && !spec.has_primary()
        && !service.is_job()
        && !state.is_held(&spec.name)
}

/// The target of a move can fail or be drained before the instance gets there.
const MAX_FUTILE_MOVES: usize = 2;
/// A node is avoided for half an hour of the log's time, so a wrong clock can begin another round of tries.
const AVOIDED_FOR: Millis = Millis(30 * 60_000);

/// The moves of a slot since it last worked or was changed. A restarted leader replays its log, so the same run may be
/// reported twice.
#[derive(Clone, Default)]
struct FailingSlot {
    /// The failed runs after which it has left a node.
    left_runs: BTreeSet<(Token, u32)>,
    /// The nodes that it has to avoid, each with the log's time at which it left.
    left_nodes: BTreeMap<NodeId, WallMs>,
    /// The claim that it has left last, until it has another.
    leaving: Option<Token>,
    /// How many moves have led to a node that it had left already.
    futile_moves: usize,
}

/// Each other host is tried once. A failover or a drain may cut such a try short, and put the instance back on a host that
/// it has left. It may then try again, so only the moves to a host that it has left count against it.
#[derive(Clone, Default)]
pub(super) struct MoveCounter {
    slots: BTreeMap<SlotId, FailingSlot>,
    /// The node of each claim.
    nodes: BTreeMap<(SlotId, Token), NodeId>,
    /// The time of the newest event.
    time: WallMs,
}

impl MoveCounter {
    pub(super) fn check_event(&mut self, event: &TrueEvent, now_us: u64) -> CheckResult {
        const WORKING_US: u64 = 1_000_000;
        match event {
            TrueEvent::Sickened { process } | TrueEvent::Ended { process, .. }
                if now_us.saturating_sub(process.ready_us) >= WORKING_US =>
            {
                self.slots.remove(&process.slot);
            }
            TrueEvent::Applied { state: Some(state), revision, .. } => {
                self.slots.retain(|slot, _| {
                    state.services.get(&slot.service).is_some_and(|it| it.changed != *revision)
                });
            }
            TrueEvent::Accepted(command) => {
                if let Command::RecordRunEnd { slot, token, run, verdict: RunVerdict::LeavesNode, .. } =
                    &**command
                {
                    let failing = self.slots.entry(slot.clone()).or_default();
                    if failing.left_runs.insert((*token, *run)) {
                        let left = self.nodes.get(&(slot.clone(), *token));
                        failing.left_nodes.extend(left.map(|node| (node.clone(), self.time)));
                        failing.leaving = Some(*token);
                    }
                }
            }
            TrueEvent::Committed { events, .. } => {
                for record in events {
                    self.time = record.at;
                    for failing in self.slots.values_mut() {
                        failing
                            .left_nodes
                            .retain(|_, left_at| left_at.0.abs_diff(record.at.0) < AVOIDED_FOR.0);
                    }
                    if let Event::Granted { slot, node, token, .. } = &record.event {
                        self.check_grant(slot, node, *token)?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn check_grant(&mut self, slot: &SlotId, node: &NodeId, token: Token) -> CheckResult {
        self.nodes.insert((slot.clone(), token), node.clone());
        let Some(failing) = self.slots.get_mut(slot) else { return Ok(()) };
        if failing.leaving.take_if(|left| *left < token).is_some() && failing.left_nodes.contains_key(node) {
            failing.futile_moves += 1;
        }
        if failing.futile_moves > MAX_FUTILE_MOVES {
            let moves = failing.left_runs.len();
            return Err(format!(
                "{slot} has moved {moves} times without ever working, and is back on {node}"
            ));
        }
        Ok(())
    }
}
