//! Checks that after the heal all placeable work runs and every operation ends. Compares the processes on the hosts
//! with what the newest State wants.
//!
//! A clone may rightly stay broken, since it cannot leave its node and nobody repairs it. So its services are left out here,
//! while all else has to run beside them. `clone_ends` then checks that it goes away.

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::named::Names;
use quorate_model::spec::RestartWhen;
use quorate_state::event::Event;
use quorate_state::plan_report::{Refusal, Subject, WaitCause};
use quorate_state::{
    BrokenRelation, CandidateRelease, MigrationPhase, NodeRecord, OperationKind, OperationResult,
    ReleaseTurn, RolloutStage, ServiceRecord, State, slot_range,
};

use super::database_liveness;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::node_memory::SimNode;
use crate::world_setup::HOST_CAPACITY;

/// Checks that the cluster has converged. The error says what is still missing.
pub(super) fn check_liveness(hosts: &[SimHost], ctx: &SimContext) -> Result<(), String> {
    if let Some(down) = hosts
        .iter()
        .find(|host| !host.powered_on || host.node.is_none() || host.node_frozen || host.shutdown.is_some())
    {
        return Err(format!("{} is not up: {}", down.name, describe_replicas(hosts)));
    }
    let nodes: Vec<&SimNode> = hosts.iter().filter_map(|host| host.node.as_deref()).collect();
    let leader = nodes
        .iter()
        .filter(|node| node.replica.has_committed_in_term())
        .max_by_key(|node| node.state.revision);
    let Some(leader) = leader else { return Err(format!("no leader: {}", describe_replicas(hosts))) };
    let state = &leader.state;
    let awaited = ctx.awaited_revision.map_or(state.revision, |earlier| earlier.min(state.revision));
    if let Some(behind) = nodes.iter().find(|node| node.state.revision < awaited) {
        let id = behind.replica.id;
        let at = behind.state.revision;
        return Err(format!("replica {id} is at {at} of {}: {}", state.revision, describe_replicas(hosts)));
    }
    if let Some((node, _)) = state.nodes.iter().find(|(_, record)| record.is_lost()) {
        return Err(format!("{node} is still lost"));
    }
    let lacks_server = |name: &ServiceName| database_liveness::lacks_server(state, name, ctx);
    let unfinished = state.candidates.iter().find(|(project, it)| {
        !state.project_clones.contains_key(*project)
            && !is_release_without_room(state, leader, hosts, it)
            && !it.changes.keys().any(lacks_server)
    });
    if let Some((project, candidate)) = unfinished {
        let waits = leader.leader_memory.as_ref().map(|memory| &memory.plan.waiting);
        let CandidateRelease { number, changes, .. } = candidate;
        let fate = state.find_release(project, *number).map(|release| (release.fate, &release.failure));
        return Err(format!("release {number} of {project} is {fate:?}: {changes:?}; waiting: {waits:?}"));
    }
    let open = state.operations.iter().find(|(_, operation)| {
        let awaits_server = match &operation.kind {
            OperationKind::Rollout(rollout) => {
                lacks_server(&rollout.service) || state.find_clone_of(&rollout.service).is_some()
            }
            OperationKind::Migration(migration) => lacks_server(&migration.slot.service),
            OperationKind::Drain(drain) => {
                state.slots.claimed_by(&drain.node).any(|it| lacks_server(&it.service))
            }
            OperationKind::Fence(_) => false,
        };
        operation.ended.is_none()
            && !awaits_server
            && !is_waiting_for_room(state, leader, hosts, &operation.kind)
    });
    if let Some((id, operation)) = open {
        let waits = leader.leader_memory.as_ref().map(|memory| memory.plan.waiting.clone());
        return Err(format!("operation {id} has not ended: {:?}; waiting: {waits:?}", operation.kind));
    }
    for (slot, record) in state.slots.iter().filter(|(slot, _)| state.find_clone_of(&slot.service).is_none())
    {
        let wanted = state.is_slot_wanted(slot);
        let running = count_processes(slot, hosts);
        if !wanted && (running > 0 || !record.claims.is_empty()) {
            return Err(format!(
                "{slot} is not wanted and has {running} processes, claims {:?}",
                record.claims
            ));
        }
    }
    if let Some(name) = state.holds.keys().next() {
        return Err(format!("{name} is still held"));
    }
    let is_at_rest = state.operations.values().all(|operation| operation.ended.is_some());
    if let Some(name) = state.rebalancing.keys().next().filter(|_| is_at_rest) {
        return Err(format!("{name} is still being rebalanced"));
    }
    super::primaries::check_serving(state, hosts, ctx)?;
    database_liveness::check_at_rest(state, ctx)?;
    check_jobs(state, leader, hosts, ctx)?;
    check_wanted_slots(state, leader, hosts, ctx)
}

/// Describes the progress of every replica, for the violation message.
fn describe_replicas(hosts: &[SimHost]) -> String {
    let describe_host = |host: &SimHost| {
        let log = &host.disk.log;
        let node = host.node.as_ref().map(|node| {
            let replica = &node.replica;
            format!(
                "{} {:?} follows {:?} committed {}",
                replica.id, replica.role, replica.leader, replica.commit_index
            )
        });
        format!(
            "{} term {} last {} of {:?}: {node:?}",
            host.name,
            log.term,
            log.last_index(),
            log.newest_membership()
        )
    };
    hosts.iter().map(describe_host).collect::<Vec<_>>().join("; ")
}

fn check_wanted_slots(
    state: &State,
    leader: &SimNode,
    hosts: &[SimHost],
    ctx: &SimContext,
) -> Result<(), String> {
    for (name, service) in state.services.iter().filter(|(_, it)| !it.spec.is_of_clone()) {
        if service.deleting {
            let left = state.slots.iter().filter(|(slot, _)| slot.service == *name);
            let left: Vec<_> = left.map(|(slot, record)| (slot, &record.claims)).collect();
            return Err(format!("{name} is still being deleted: {left:?}"));
        }
        for slot in state.replica_slots(service) {
            if !state.is_slot_wanted(&slot) || database_liveness::lacks_server(state, name, ctx) {
                continue;
            }
            let subject = Subject::Slot(slot.clone());
            let why = || {
                leader.leader_memory.as_ref().and_then(|memory| memory.plan.waiting.get(&subject).cloned())
            };
            let record = state.slots.get(&slot);
            let claims = record.map_or(&[][..], |record| record.claims.as_slice());
            let [claim] = claims else {
                // A slot that fits on no node is not placeable, and the planner reports that.
                if claims.is_empty()
                    && (has_no_room(state, leader, hosts, &slot)
                        || is_address_held_by_old_version(state, service)
                        || state.is_start_early(name, state.kept_version(&slot).unwrap_or(service.version)))
                {
                    continue;
                }
                return Err(format!("{slot} has {} claims; waiting: {:?}", claims.len(), why()));
            };
            // Instances that a recovery has put on one node stay there while no other node fits.
            let broken =
                state.find_broken_relation(&slot, claim).filter(|it| !matches!(it, BrokenRelation::Apart(_)));
            if broken.is_some() || (claim.stop.is_some() && !service.spec.relations().is_empty()) {
                return Err(format!("{slot} has yet to stop: {broken:?}"));
            }
            let host = hosts.iter().find(|host| host.name == claim.node);
            let runs = host.is_some_and(|host| {
                let mut processes = host.processes.iter();
                processes.any(|p| p.slot == slot && p.token == claim.token && ctx.now_us >= p.ready_us)
            });
            // Finished work keeps its claim if the feature level cannot record that it is done, or if the version that
            // should replace it is held back.
            let policy = service.spec_of(claim.version).restart.when;
            let has_ended = (state.level < FeatureLevel::V0_2 || claim.version < service.version)
                && policy != RestartWhen::Always
                && why().is_some_and(|lines| {
                    lines.iter().any(|line| matches!(line.cause, WaitCause::Ended { .. }))
                });
            // A version that keeps failing is not replaced while its successor cannot start either.
            let awaits_successor = claim.version < service.version
                && has_no_room(state, leader, hosts, &slot)
                && why().is_some_and(|lines| {
                    lines.iter().any(|line| matches!(line.cause, WaitCause::Backoff { .. }))
                });
            if (has_ended || awaits_successor) && count_processes(&slot, hosts) == 0 {
                continue;
            }
            if !runs || count_processes(&slot, hosts) != 1 {
                return Err(format!("{slot} does not run once: {claim:?}; waiting: {:?}", why()));
            }
        }
    }
    Ok(())
}

/// True if a service that has its turn cannot be placed.
fn is_release_without_room(
    state: &State,
    leader: &SimNode,
    hosts: &[SimHost],
    candidate: &CandidateRelease,
) -> bool {
    let begun = candidate.changes.iter().filter(|(_, change)| change.turn == ReleaseTurn::Begun);
    begun
        .filter_map(|(name, _)| state.services.get(name))
        .flat_map(|service| state.replica_slots(service).chain(state.wanted_spare(&service.spec.name)))
        .any(|slot| has_no_room(state, leader, hosts, &slot))
}

/// True if an operation waits for capacity that no node has. Either an instance has to leave its node, or it may not
/// stop while another instance of its service cannot be placed.
fn is_waiting_for_room(state: &State, leader: &SimNode, hosts: &[SimHost], kind: &OperationKind) -> bool {
    let without_room = |service: &ServiceName| {
        let mut slots = state
            .services
            .get(service)
            .into_iter()
            .flat_map(|it| state.replica_slots(it))
            .chain(state.wanted_spare(service));
        // `check_serving` judges whether an election is right to wait.
        slots.any(|slot| has_no_room(state, leader, hosts, &slot))
            || state.primaries.get(service).is_some_and(|role| role.holder.is_none())
    };
    let takes_work = |record: &NodeRecord| !record.witness && !record.leaving;
    if !state.nodes.values().any(takes_work) {
        return !matches!(kind, OperationKind::Fence(_));
    }
    match kind {
        OperationKind::Drain(drain) => {
            let leaving = state.nodes.get(&drain.node).is_some_and(|record| record.leaving);
            // Instances that a broken version should have replaced stay in place until an operator acts.
            let held_back = |service: &ServiceName| {
                has_failed_rollout(state, service) || has_lost_rollout(state, service)
            };
            let slots = || state.slots.claimed_by(&drain.node);
            let is_stuck = |slot: &SlotId| without_room(&slot.service) || held_back(&slot.service);
            leaving
                && slots()
                    .all(|slot| is_stuck(slot) || (!state.moves_by_itself(slot) && slots().any(is_stuck)))
        }
        OperationKind::Rollout(rollout) => {
            let queued = state.rollouts.get(&rollout.service).filter(|it| it.stage == RolloutStage::Queued);
            let mut group = state
                .rollouts
                .iter()
                .filter(|(_, it)| queued.is_some_and(|own| own.first_of_group == it.first_of_group));
            // `check_liveness` has judged whether the release is right to wait.
            state.awaits_release_turn(&rollout.service)
                || without_room(&rollout.service)
                || group.any(|(other, _)| without_room(other))
        }
        // A migration that belongs to a drain waits for capacity; a standalone migration ends instead.
        OperationKind::Migration(migration) => {
            migration.parent.is_some()
                && migration.phase == MigrationPhase::Planned
                && without_room(&migration.slot.service)
        }
        OperationKind::Fence(_) => false,
    }
}

/// True if the service lost its rollout. Before level 5, a service that was stopped during a rollout and started again
/// kept its remaining instances of the older version.
fn has_lost_rollout(state: &State, service: &ServiceName) -> bool {
    let version = state.services.get(service).map(|service| service.version);
    // Raising the level afterwards does not bring that rollout back.
    let raised = state
        .events
        .iter()
        .find(|record| matches!(record.event, Event::LevelRaised(level) if level >= FeatureLevel::V0_3));
    let is_early = |revision| {
        state.level < FeatureLevel::V0_3 || raised.is_some_and(|raised| revision <= raised.revision)
    };
    let mut stops =
        state.events.iter().filter(|record| record.event == Event::ServiceStopped(service.clone()));
    let mut claims = state.slots.range(slot_range(service)).flat_map(|(_, record)| &record.claims);
    stops.all(|stop| is_early(stop.revision))
        && claims.any(|claim| Some(claim.version) < version && is_early(claim.since))
}

/// True if the rollout of the service's newest version failed.
fn has_failed_rollout(state: &State, service: &ServiceName) -> bool {
    let version = state.services.get(service).map(|service| service.version);
    state.operations.values().any(|operation| {
        let failed =
            operation.ended.as_ref().is_some_and(|end| matches!(end.result, OperationResult::Failed(_)));
        failed
            && matches!(&operation.kind, OperationKind::Rollout(rollout)
                if rollout.service == *service && Some(rollout.version) == version)
    })
}

/// True if the planner reports that no node fits the slot, and each refusal is confirmed by what runs on the hosts. Also
/// true if a service that the slot depends on is stopped or has no room.
fn has_no_room(state: &State, leader: &SimNode, hosts: &[SimHost], slot: &SlotId) -> bool {
    let waiting = leader.leader_memory.as_ref().map(|memory| &memory.plan.waiting);
    let lines = waiting.and_then(|waiting| waiting.get(&Subject::Slot(slot.clone())));
    let fits_nowhere = |cause: &WaitCause| match cause {
        WaitCause::NoNodeFits { refusals } => {
            refusals.iter().all(|(node, refusal)| is_refusal_true(state, hosts, slot, node, refusal))
        }
        _ => false,
    };
    let required =
        state.services.get(&slot.service).into_iter().flat_map(|it| it.spec.relations().required());
    let is_down = |other: &ServiceRecord| {
        other.wanted_count() == 0
            || state.replica_slots(other).any(|it| has_no_room(state, leader, hosts, &it))
    };
    lines.is_some_and(|lines| lines.iter().any(|line| fits_nowhere(&line.cause)))
        || required
            .filter_map(|other| state.services.get(other))
            .any(|other| state.is_start_gated_by(&slot.service, other) && is_down(other))
}

fn is_refusal_true(
    state: &State,
    hosts: &[SimHost],
    slot: &SlotId,
    node: &NodeId,
    refusal: &Refusal,
) -> bool {
    let Some(record) = state.nodes.get(node) else { return false };
    let Some(host) = hosts.iter().find(|host| host.name == *node) else { return false };
    // An instance that waits to restart also reserves capacity, as does finished work at a level where it keeps its
    // claim.
    let others = || {
        let running = host.processes.iter().map(|process| &process.slot);
        running.chain(state.claims_on_node(node).map(|(other, _)| other)).filter(|other| *other != slot)
    };
    let claimed = || {
        let claims = state.claims_on_node(node).filter(|(other, _)| *other != slot);
        claims.filter_map(|(other, claim)| {
            Some(state.services.get(&other.service)?.spec_of(claim.version).resources)
        })
    };
    let owner = state.services.get(&slot.service).and_then(|service| service.spec.origin.address_of.as_ref());
    if owner.is_some_and(|owner| host.processes.iter().all(|process| process.slot.service != *owner)) {
        return true;
    }
    if let Some(role) = owner.and_then(|owner| state.primaries.get(owner))
        && role.serving().is_none_or(|primary| primary.node != *node)
    {
        return true;
    }
    match refusal {
        Refusal::Witness => record.witness,
        Refusal::Cordoned => record.leaving,
        Refusal::Relation(_) => {
            let is_there = |name: &ServiceName| others().any(|other| other.service == *name);
            let host = state.services.get(&slot.service).and_then(|it| it.spec.relations().with.as_ref());
            host.is_some_and(|host| !is_there(host))
                || state.list_apart(&slot.service).into_iter().any(is_there)
                || state.carries_others(&slot.service)
                || state.find_rival_claim(slot, node).is_some()
        }
        Refusal::Taken(_, by) => others().any(|other| other == by),
        Refusal::Spread(_) => others().any(|other| other.service == slot.service),
        Refusal::Cpu(wanted, _) => {
            let taken: u32 = claimed().map(|resources| resources.cpu.0).sum();
            taken + wanted.0 > HOST_CAPACITY.cpu.0
        }
        Refusal::Memory(wanted, _) => {
            let taken: u64 = claimed().map(|resources| resources.memory.0).sum();
            taken + wanted.0 > HOST_CAPACITY.memory.0
        }
        _ => false,
    }
}

fn count_processes(slot: &SlotId, hosts: &[SimHost]) -> usize {
    hosts.iter().flat_map(|host| &host.processes).filter(|process| &process.slot == slot).count()
}

/// The operator pauses a job once its schedule has caught up. Its runs then end, unless one finds no room, or waits
/// for a release that finds none.
fn check_jobs(state: &State, leader: &SimNode, hosts: &[SimHost], ctx: &SimContext) -> Result<(), String> {
    if let Some((name, job)) =
        state.jobs.iter().find(|(name, job)| job.paused_by.is_none() && state.find_clone_of(name).is_none())
    {
        return Err(format!("the schedule of {name} has not caught up: {job:?}"));
    }
    let lacks_room = state.jobs.keys().flat_map(|job| state.slots.range(slot_range(job))).any(|(slot, _)| {
        has_no_room(state, leader, hosts, slot) || database_liveness::lacks_server(state, &slot.service, ctx)
    });
    let awaits_release_without_room = |job: &ServiceName| {
        let mut members = state.project_of(job).into_iter().flat_map(|project| state.list_project(project));
        state.awaits_release_turn(job)
            && members.any(|spec| has_no_room(state, leader, hosts, &spec.name.first_slot()))
    };
    state
        .open_runs
        .iter()
        .find(|(key, _)| state.find_clone_of(&key.job).is_none() && !awaits_release_without_room(&key.job))
        .filter(|_| !lacks_room)
        .map_or(Ok(()), |(key, run)| Err(format!("{key} has not ended: {run:?}")))
}

/// True for an address holder whose service still holds the address itself, because its rollout has no room. Any other
/// rollout has ended by now.
fn is_address_held_by_old_version(state: &State, holder: &ServiceRecord) -> bool {
    let Some(service) = holder.spec.origin.address_of.as_ref().and_then(|name| state.services.get(name))
    else {
        return false;
    };
    let name = &service.spec.name;
    state.running_rollout(name).is_some()
        && state.claims_of(name).any(|(_, claim)| service.spec_of(claim.version).holds_addresses())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::SimOptions;
    use crate::script::{ClusterShape, Script};
    use crate::world::SimWorld;

    #[test]
    fn a_claim_without_a_process_keeps_its_siblings_off_that_node_alone() {
        let script = Script::new(ClusterShape::default(), &["vital"]);
        let mut world =
            SimWorld::new(1, &SimOptions { script: Some(Arc::new(script)), ..SimOptions::default() });
        while world.hosts.iter().all(|host| host.processes.is_empty()) {
            assert!(world.run_next_event());
        }
        let holder = world.hosts.iter().position(|host| !host.processes.is_empty()).unwrap();
        let claimed = world.hosts[holder].processes.remove(0).slot;
        let sibling = SlotId { ordinal: claimed.ordinal + 1, ..claimed.clone() };
        let state = &world.hosts[holder].node.as_ref().unwrap().state;
        for host in &world.hosts {
            let refusal = Refusal::Spread(claimed.clone());
            assert_eq!(
                is_refusal_true(state, &world.hosts, &sibling, &host.name, &refusal),
                host.index == holder
            );
        }
    }
}
