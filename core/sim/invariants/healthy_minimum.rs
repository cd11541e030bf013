//! Checks that planned work never takes down a second instance of a service.
//!
//! When a drain, migration or rollout stops a healthy instance, no other instance of the service may be missing. An
//! instance that has only just died is excused, because the leader cannot know of it yet.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{SlotId, Token};
use quorate_model::observation::{InstancePhase, Observed};
use quorate_model::units::{BootMs, Millis};
use quorate_state::command::{Command, OperationStep, RunVerdict};
use quorate_state::plan_report::Plan;
use quorate_state::{OperationKind, State};

use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::SimHost;
use crate::host::process::SimProcess;

/// How long a process's start or exit may take to reach the leader and affect a decision.
const REPORT_DELAY: Millis = Millis(1_500);

#[derive(Clone, Default)]
pub(super) struct MinimumChecker {
    /// When a process of each slot last ended, as a boot count and clock reading of every host.
    ///
    /// The report delay is measured on the leader's clock. A leader whose host was paused, or whose process was paused
    /// briefly, has missed events and cannot detect that.
    ends: BTreeMap<SlotId, Vec<(u64, BootMs)>>,
    /// The claims that have long been healthy in a cell.
    pub(super) healthy_in_cell: BTreeSet<(SlotId, Token)>,
}

impl MinimumChecker {
    pub(super) fn observe_event(&mut self, event: &TrueEvent, hosts: &[SimHost], now_us: u64) {
        if let TrueEvent::Ended { process, .. } | TrueEvent::Sickened { process } = event
            && now_us >= process.ready_us
        {
            self.note_running(process.slot.clone(), hosts, now_us);
        }
    }

    /// Notes that the slot has been healthy until now.
    pub(super) fn note_running(&mut self, slot: SlotId, hosts: &[SimHost], now_us: u64) {
        let clocks = hosts.iter().map(|host| (host.boots, attentive_clock(host, now_us))).collect();
        self.ends.insert(slot, clocks);
    }

    /// Checks a leader's plan against the processes that run when the plan is made.
    pub(super) fn check_plan(
        &self,
        state: &State,
        observed: &Observed,
        plan: &Plan,
        hosts: &[SimHost],
        now_us: u64,
    ) -> CheckResult {
        let copies: BTreeSet<(&SlotId, Token)> =
            plan.commands.iter().filter_map(|command| disturbed_instance(state, command)).collect();
        let Some(leader) = hosts.iter().find(|host| host.name == observed.me) else { return Ok(()) };
        let stopped: BTreeSet<&SlotId> = copies.iter().map(|(slot, _)| *slot).collect();
        for (slot, token) in &copies {
            let Some(service) = state.services.get(&slot.service) else { continue };
            if !state.is_replica(service, slot) || !self.has_long_been_healthy(slot, *token, hosts, now_us) {
                continue;
            }
            let others = state.replica_slots(service);
            let missing: Vec<String> = others
                .filter(|other| {
                    other != *slot
                        && state.is_slot_wanted(other)
                        && !state.is_bound_and_unused(other)
                        && !is_finished_by(plan, other)
                        && (stopped.contains(other) || !self.has_run_lately(other, leader, hosts, now_us))
                })
                .map(|other| other.to_string())
                .collect();
            // Only a rollout may stop several instances at once, and only if the service's update policy allows it.
            let policy = state.services.get(&slot.service).and_then(|service| service.spec.update);
            let may_miss =
                policy.filter(|_| state.running_rollout(&slot.service).is_some()).map_or(1, |it| it.parallel);
            if missing.len() >= may_miss as usize {
                let by = plan.commands.iter().find(|command| {
                    disturbed_instance(state, command).is_some_and(|(disturbed, _)| disturbed == *slot)
                });
                return Err(format!(
                    "{slot} is to stop while {} are missing, by {by:?}; reported: {}",
                    missing.join(", "),
                    describe_reports(observed, slot)
                ));
            }
        }
        Ok(())
    }

    /// True if the claim's process has been healthy long enough for the leader to know, and is not being stopped.
    pub(super) fn has_long_been_healthy(
        &self,
        slot: &SlotId,
        token: Token,
        hosts: &[SimHost],
        now_us: u64,
    ) -> bool {
        self.healthy_in_cell.contains(&(slot.clone(), token))
            || processes_of(slot, hosts).any(|(host, process)| {
                let run = host.guard_state.registry.get(slot).filter(|run| run.serial == process.serial);
                process.token == token
                    && now_us.saturating_sub(process.ready_us) > REPORT_DELAY.0 * 1_000
                    && run.is_some_and(|run| run.phase == InstancePhase::Running)
            })
    }

    /// True if the slot has a ready process, or had one so recently that the report of its exit may still be in
    /// transit.
    pub(super) fn has_run_lately(
        &self,
        slot: &SlotId,
        leader: &SimHost,
        hosts: &[SimHost],
        now_us: u64,
    ) -> bool {
        let ended = self.ends.get(slot).and_then(|clocks| clocks.get(leader.index));
        let lately = ended.is_some_and(|(boots, at)| {
            *boots == leader.boots && attentive_clock(leader, now_us).duration_since(*at) <= REPORT_DELAY
        });
        lately || processes_of(slot, hosts).any(|(_, process)| now_us >= process.ready_us)
    }
}

/// A host's clock, without the pauses that its node did not notice.
fn attentive_clock(host: &SimHost, now_us: u64) -> BootMs {
    BootMs(host.clock_at(now_us).0.saturating_sub(host.unnoticed_pauses.0))
}

/// True if this plan records that the slot's work has finished.
fn is_finished_by(plan: &Plan, slot: &SlotId) -> bool {
    plan.commands.iter().any(|command| {
        matches!(command, Command::RecordRunEnd { slot: ended, verdict: RunVerdict::Finished, .. } if ended == slot)
    })
}

/// Describes the leader's reports of the service's instances, for the violation message.
fn describe_reports(observed: &Observed, slot: &SlotId) -> String {
    let reports = observed.nodes.iter().flat_map(|(node, heard)| {
        let slots = heard.report.slots.iter().filter(|(other, _)| other.service == slot.service);
        slots.filter_map(move |(other, known)| {
            let instance = known.instance.as_ref()?;
            let age = observed.now.duration_since(heard.received_at);
            Some(format!("{other} on {node} {age} ago: {:?} {:?}", instance.phase, instance.health))
        })
    });
    reports.collect::<Vec<_>>().join(", ")
}

/// The instance that a command stops for a rollout, a migration or a drain.
pub(super) fn disturbed_instance<'a>(state: &'a State, command: &'a Command) -> Option<(&'a SlotId, Token)> {
    match command {
        Command::StopClaim { slot, token, operation: Some(operation), .. } => {
            let kind = state.operations.get(operation).map(|operation| &operation.kind);
            matches!(kind, Some(OperationKind::Rollout(_) | OperationKind::Drain(_)))
                .then_some((slot, *token))
        }
        Command::Advance { operation, step: OperationStep::Switchover, .. } => {
            match &state.operations.get(operation)?.kind {
                OperationKind::Migration(moved) => Some((&moved.slot, moved.source_token)),
                _ => None,
            }
        }
        _ => None,
    }
}

fn processes_of<'a>(
    slot: &'a SlotId,
    hosts: &'a [SimHost],
) -> impl Iterator<Item = (&'a SimHost, &'a SimProcess)> {
    let all = hosts.iter().flat_map(|host| host.processes.iter().map(move |process| (host, process)));
    all.filter(move |(_, process)| process.slot == *slot)
}
