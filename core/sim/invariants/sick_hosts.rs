//! Checks that an instance leaves a host on which it is broken, and that one which is broken everywhere comes to rest.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{SlotId, Token};
use quorate_model::spec::MoveAfter;
use quorate_state::command::{Command, RunVerdict};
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

/// For each slot: the failed runs after which it has left a node, since it last worked or was changed. A restarted leader
/// replays its log, so the same run may be reported twice.
#[derive(Clone, Default)]
pub(super) struct MoveCounter(BTreeMap<SlotId, BTreeSet<(Token, u32)>>);

impl MoveCounter {
    pub(super) fn check_event(&mut self, event: &TrueEvent, hosts: &[SimHost], now_us: u64) -> CheckResult {
        const WORKING_US: u64 = 1_000_000;
        match event {
            TrueEvent::Sickened { process } | TrueEvent::Ended { process, .. }
                if now_us.saturating_sub(process.ready_us) >= WORKING_US =>
            {
                self.0.remove(&process.slot);
            }
            TrueEvent::Applied { state: Some(state), revision, .. } => {
                self.0.retain(|slot, _| {
                    state.services.get(&slot.service).is_some_and(|it| it.changed != *revision)
                });
            }
            TrueEvent::Accepted(command) => {
                if let Command::RecordRunEnd { slot, token, run, verdict: RunVerdict::LeavesNode, .. } =
                    &**command
                {
                    let runs = self.0.entry(slot.clone()).or_default();
                    runs.insert((*token, *run));
                    let moves = runs.len();
                    // Each other host is tried once. A failover or a drain may put the instance back on one of them.
                    if moves > hosts.len() + 1 {
                        return Err(format!("{slot} has moved {moves} times without ever working"));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
