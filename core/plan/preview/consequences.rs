//! Summarises the end state of a preview: where instances run, how long the change may take, and which node failures
//! the cluster tolerates afterwards.

use std::collections::BTreeSet;

use quorate_formats::spec::RunDigest;
use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::observation::{Observed, Verdicts};
use quorate_model::units::Millis;
use quorate_state::command::{Command, OperationStep};
use quorate_state::plan_report::{LostInstance, NodeLoss, SlotChange};
use quorate_state::{OperationKind, State, codec};

use crate::Planner;
use crate::moves::migration::START_MARGIN_MS;
use crate::preview::forecast::{complete_all_work, forecast_verdicts};

/// Above these sizes, a preview does not simulate the loss of each node.
const MAX_TRIED_NODES: usize = 64;
const MAX_TRIED_SLOTS: usize = 5_000;
const MAX_NAMED: usize = 8;

/// Lists the slots whose forecast end state differs `with` and `without` a change. Both forecasts start at `now`.
pub fn list_changed_slots(now: &State, without: &State, with: &State) -> Vec<SlotChange> {
    let find_place = |state: &State, slot: &SlotId| {
        let claim = state.slots.get(slot)?.claims.iter().rfind(|claim| claim.stop.is_none())?;
        let digest = state.services.get(&slot.service)?.spec_of(claim.version).run_digest();
        Some((claim.node.clone(), claim.since > now.revision, digest))
    };
    // When an operator chooses other data, nothing is copied, but the list of displaced data changes.
    let is_chosen = |slot: &SlotId| {
        let [before, after] = [without, with].map(|state| state.data.get(slot).map(|data| &data.displaced));
        before.zip(after).is_some_and(|(before, after)| before != after)
    };
    let is_restored = |slot: &SlotId| {
        let [before, after] = [without, with].map(|state| state.data_backups.get(slot)?.chosen);
        after.is_some() && before != after
    };
    let changes = with.slots.changed_keys(&without.slots).filter_map(|slot| {
        let from = find_place(without, slot);
        let to = find_place(with, slot);
        let is_left_waiting = to.is_none() && with.is_slot_wanted(slot) && !without.is_slot_wanted(slot);
        (from != to || is_left_waiting).then(|| SlotChange {
            slot: slot.clone(),
            copies_state: is_restored(slot)
                || (from.as_ref().zip(to.as_ref()).is_some_and(|(from, to)| {
                    from.0 != to.0 && with.nodes.get(&from.0).is_none_or(|node| !node.is_lost())
                }) && !is_chosen(slot)
                    && with
                        .services
                        .get(&slot.service)
                        .is_some_and(|service| service.spec.state.dir.is_some())),
            run_digest: to.as_ref().map(|(.., digest)| *digest),
            from: from.map(|(node, ..)| node),
            to: to.map(|(node, ..)| node),
        })
    });
    changes.collect()
}

/// A digest short enough to type. It detects a changed plan, and is no defence against forgery.
pub(crate) fn digest_changes(commands: &[Command], changes: &[SlotChange]) -> String {
    // Leave out commands with a reason: the operator types the reason after seeing the plan.
    let commands: Vec<_> = commands
        .iter()
        .filter(|it| !matches!(it, Command::Fence { .. } | Command::AttestDead { .. }))
        .collect();
    format!("{:012x}", xxhash_rust::xxh3::xxh3_64(&codec::encode(&(commands, changes))) >> 16)
}

/// The longest time that nodes may need to carry out these commands and report back. Excludes copying state, which has
/// no time limit.
pub(crate) fn max_step_time(state: &State, commands: &[Command]) -> Millis {
    let grace_of = |slot: &SlotId| {
        let service = state.services.get(&slot.service)?;
        state
            .slots
            .get(slot)?
            .claims
            .iter()
            .map(|claim| {
                let spec = service.spec_of(claim.version);
                state.linger_time(service, claim.version) + spec.planned_grace() + spec.hooks.max_time_after()
            })
            .max()
    };
    let time_of = |command: &Command| match command {
        Command::StopClaim { slot, .. } => grace_of(slot),
        Command::Grant { slot, version, .. } => Some(
            state.services.get(&slot.service)?.spec_of(*version).max_start_time() + Millis(START_MARGIN_MS),
        ),
        Command::Advance { operation, step, .. } => match (&state.operations.get(operation)?.kind, step) {
            (
                OperationKind::Migration(migration),
                OperationStep::Switchover | OperationStep::RollBack { .. },
            ) => grace_of(&migration.slot),
            (
                OperationKind::Fence(fence),
                OperationStep::FenceAttempt { .. } | OperationStep::PowerOn { .. },
            ) => {
                let methods = state.nodes.get(&fence.node)?.facts.fencing.iter().flatten();
                Some(Millis(methods.map(|method| method.max_total_time().0).sum()))
            }
            _ => None,
        },
        _ => None,
    };
    commands.iter().filter_map(time_of).max().unwrap_or_default() + state.cluster.settings.terms.heartbeat
}

/// How a change affects which nodes may fail.
pub(crate) enum ToleranceChange {
    /// The cluster would no longer bear the loss of this node. `services` can fail over now, and then could not.
    Lowered { node: NodeId, why: String, services: Vec<ServiceName> },
    /// The risk would only move to this node from another one, as it does with an instance that has no copy of its data.
    Shifted { node: NodeId, from: NodeId, why: String },
    /// The cluster would bear the loss of any one node again.
    Restored,
}

impl ToleranceChange {
    pub fn describe(&self) -> String {
        match self {
            Self::Lowered { node, why, services } => {
                let names =
                    Vec::from_iter(services.iter().take(MAX_NAMED).map(ServiceName::as_str)).join(", ");
                let whose = match services.len() {
                    0 => String::new(),
                    1..=MAX_NAMED => format!("; this ends the failover of {names}"),
                    all => format!("; this ends the failover of {names} and {} more", all - MAX_NAMED),
                };
                format!("afterwards {node} must not die: {why}{whose}")
            }
            Self::Shifted { node, from, why } => {
                format!("afterwards the risk is on {node} instead of {from}: {why}")
            }
            Self::Restored => "afterwards any one node may die".to_owned(),
        }
    }
}

/// Finds how the change affects which nodes may fail, if it does.
pub(crate) fn find_tolerance_change(
    now: &State,
    without: &State,
    with: &State,
    observed: &Observed,
    verdicts: &Verdicts,
) -> Option<ToleranceChange> {
    if with.nodes.len() > MAX_TRIED_NODES || with.slots.len() > MAX_TRIED_SLOTS {
        return None;
    }
    let [before, after] = [without, with].map(|end| {
        list_fatal_losses(
            &disarm_hosts_of_units(end),
            observed,
            &forecast_verdicts(now, end, verdicts, Millis(0)),
        )
    });
    if let Some(change) = find_ended_failovers(without, with, &before, &after) {
        return Some(change);
    }
    let known: BTreeSet<&NodeId> = before.iter().map(|(node, _)| node).collect();
    let Some((node, loss)) = after.iter().find(|(node, _)| !known.contains(node)).cloned() else {
        return (after.is_empty() && !before.is_empty()).then_some(ToleranceChange::Restored);
    };
    let why = loss.describe_harm()?;
    let relieved = known.into_iter().find(|known| after.iter().all(|(other, _)| other != *known));
    match relieved {
        Some(from) if after.len() <= before.len() => {
            Some(ToleranceChange::Shifted { node, from: from.clone(), why })
        }
        Some(_) | None => Some(ToleranceChange::Lowered { node, why, services: Vec::new() }),
    }
}

/// Compares by service, because a node that must not die already would hide each further service that depends on it.
fn find_ended_failovers(
    without: &State,
    with: &State,
    before: &[(NodeId, NodeLoss)],
    after: &[(NodeId, NodeLoss)],
) -> Option<ToleranceChange> {
    let find_stranded =
        |lost: &LostInstance| lost.slot.parse::<SlotId>().ok().filter(|_| !lost.is_replaced());
    let stranded_before = before.iter().flat_map(|(_, loss)| &loss.instances).filter_map(find_stranded);
    let known = BTreeSet::from_iter(stranded_before.map(|slot| slot.service));
    let mut first = None;
    let mut services = BTreeSet::new();
    for (node, loss) in after.iter().filter(|_| before.iter().all(|(_, loss)| !loss.costs_quorum)) {
        for lost in &loss.instances {
            let Some(slot) = find_stranded(lost).filter(|slot| !known.contains(&slot.service)) else {
                continue;
            };
            // An instance that starts again gets its next standby copy a moment later, which a forecast does not show.
            let awaits_copy = with.standby_policy(&slot).is_some_and(|policy| policy.max_loss.is_some())
                && with.data_home(&slot) != without.data_home(&slot);
            let follows_restart = with.find_carrier(&slot.service).is_some()
                && with.slots.get(&slot) != without.slots.get(&slot);
            if without.claims_of(&slot.service).next().is_some() && !awaits_copy && !follows_restart {
                first.get_or_insert((node, lost));
                services.insert(slot.service);
            }
        }
    }
    let (node, lost) = first?;
    let why = NodeLoss { instances: vec![lost.clone()], ..NodeLoss::default() }.describe_harm()?;
    Some(ToleranceChange::Lowered { node: node.clone(), why, services: Vec::from_iter(services) })
}

/// A guard cannot kill an installed unit, so its node will report that its silence proves nothing.
fn disarm_hosts_of_units(state: &State) -> State {
    let mut disarmed = state.clone();
    for service in state.services.values().filter(|service| service.spec.workload.host_unit().is_some()) {
        for (_, claim) in state.claims_of(&service.spec.name).filter(|(_, claim)| !claim.critical) {
            disarmed.nodes.update(&claim.node, |record| record.facts.armed = false);
        }
    }
    disarmed
}

fn list_fatal_losses(state: &State, observed: &Observed, verdicts: &Verdicts) -> Vec<(NodeId, NodeLoss)> {
    let mut forecast = observed.clone();
    let mut planner = Planner::default();
    complete_all_work(state, None, &mut forecast);
    // Completing the work forgets which nodes have an image, so the others would seem to have no source for it.
    for node in state.nodes.keys() {
        if let (Some(completed), Some(actual)) = (forecast.nodes.get_mut(node), observed.nodes.get(node)) {
            completed.report.supplies.clone_from(&actual.report.supplies);
        }
    }
    let staying = || state.nodes.iter().filter(|(_, record)| !record.leaving);
    if forecast.raft.voters.iter().any(|id| !staying().any(|(_, record)| record.raft_id == *id)) {
        // Other nodes replace the voters that are leaving.
        let successors = staying().filter(|(_, record)| record.keeps_log()).map(|(_, record)| record.raft_id);
        forecast.raft.voters = successors.take(forecast.raft.voters.len()).collect();
    }
    let fatal = staying().filter_map(|(node, _)| {
        Some((
            node.clone(),
            planner.forecast_loss(state, &forecast, verdicts, node).filter(|loss| !loss.is_survived())?,
        ))
    });
    fatal.collect()
}
