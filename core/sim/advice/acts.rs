//! Carries an act out as an operator would: at the keyboard, or at the hosts.

use quorate_model::ids::{NodeId, ServiceName, SlotId, Token};
use quorate_model::named::Names;
use quorate_state::command::{
    Command, DEFAULT_IN_FLIGHT, DataChange, DatabaseChange, HoldChange, PrimaryChange, SwitchRequest,
};
use quorate_state::{Act, State};

use crate::CoverageEvent;
use crate::data_choices::list_copies;
use crate::host::SimHost;
use crate::inject_fault::cut_link;
use crate::operator::{is_taken_for_clone, newest_state};
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::recovery::{UNTIL_ADVISED_MS, force_quorum, is_former_member};
use crate::world::SimWorld;

/// A host that has booted runs its node on the old log for this long, until the operator has typed the rejoin.
const TYPING_US: u64 = 1_500_000;

/// Returns the number of the request, if the act is a command.
pub(super) fn carry_out(world: &mut SimWorld, act: &Act, random: &mut SimRandom) -> Option<usize> {
    // The alert about a clone says to leave the right host running. It may be the only voter.
    if !matches!(act, Act::Attest(node) if is_taken_for_clone(node, &world.hosts, &world.ctx)) {
        act_on_hosts(world, act, random)?;
    }
    let state = newest_state(&world.hosts, &world.ctx)?;
    let command = match act {
        Act::KeepData(slot) if world.ctx.has_bug(BugKind::AdviceHidesLoss) => {
            Command::ChangeData(slot.clone(), DataChange::StartEmpty)
        }
        _ => build_command(act.clone(), state, &world.hosts)?,
    };
    // An attestation is about the loss that the operator has seen.
    let expected = if let Act::Attest(node) = act { Some(state.nodes.get(node)?.changed) } else { None };
    let members = if let Act::Stop(name) = act { list_stopped_members(state, name) } else { Vec::new() };
    for service in members {
        world.operator.add_request(&mut world.ctx, Command::StopService { service }, None);
    }
    world.operator.add_request(&mut world.ctx, command, expected);
    Some(world.operator.all_requests().len() - 1)
}

/// The other services that `quorate stop` stops if the name means a whole project.
fn list_stopped_members(state: &State, name: &ServiceName) -> Vec<ServiceName> {
    let Some(project) = state.resolve_project(name.as_str()) else { return Vec::new() };
    let members = state.list_project(&project).into_iter();
    members.filter(|spec| spec.job.is_none() && spec.name != *name).map(|spec| spec.name.clone()).collect()
}

/// Returns `None` if the act names a host that does not exist.
fn act_on_hosts(world: &mut SimWorld, act: &Act, random: &mut SimRandom) -> Option<()> {
    let SimWorld { hosts, ctx, .. } = world;
    match act {
        Act::BringBack(node) => {
            let host = &mut hosts[ctx.host_by_name(node)?];
            // The operator knows of the cut that was the incident, but not of one that a recovery has hidden.
            if !is_former_member(host, ctx) {
                ctx.network.heal();
            }
            host.thaw_node(ctx);
            host.power_on(ctx);
            host.start_node(ctx);
        }
        Act::RepairNetwork => ctx.network.heal(),
        Act::Rejoin(node) => {
            let host = &mut hosts[ctx.host_by_name(node)?];
            ctx.network.heal();
            host.power_on(ctx);
            host.former_noticed_us = ctx.now_us + TYPING_US;
        }
        Act::Attest(node) => {
            ctx.has_had_outage = true;
            hosts[ctx.host_by_name(node)?].power_off(ctx);
        }
        Act::Recover(survivors) => {
            let survivors: Vec<usize> = survivors.iter().filter_map(|node| ctx.host_by_name(node)).collect();
            force_quorum(hosts, ctx, &survivors, UNTIL_ADVISED_MS, false);
            // What took the hosts down may have broken their network too, which nobody can see while they are off.
            if random.has_chance(50) {
                cut_off(world, &survivors);
            }
        }
        _ => {}
    }
    Some(())
}

/// False if a look at the hosts shows that the act is meant for another fault.
pub(super) fn fits_hosts(world: &SimWorld, viewer: usize, act: &Act) -> bool {
    let SimWorld { hosts, ctx, .. } = world;
    match act {
        // Such a host is on already, and the alert about its clone says what to do.
        Act::BringBack(node) => !is_taken_for_clone(node, hosts, ctx),
        Act::RepairNetwork => {
            hosts.iter().any(|host| !ctx.network.is_open(viewer, host.index, 0, ctx.now_us))
        }
        Act::Recover(survivors) => {
            hosts.iter().all(|host| !host.powered_on || survivors.contains(&host.name))
        }
        _ => true,
    }
}

pub(super) fn cut_off(world: &mut SimWorld, side: &[usize]) {
    world.ctx.write_transcript(format_args!("the hosts {side:?} are cut off"));
    for inside in side {
        for outside in (0..world.hosts.len()).filter(|host| !side.contains(host)) {
            cut_link(&mut world.ctx, *inside, outside, UNTIL_ADVISED_MS);
            cut_link(&mut world.ctx, outside, *inside, UNTIL_ADVISED_MS);
        }
    }
}

fn build_command(act: Act, state: &State, hosts: &[SimHost]) -> Option<Command> {
    let reason = "it was advised".to_owned();
    Some(match act {
        Act::BringBack(_) | Act::RepairNetwork | Act::Rejoin(_) | Act::Recover(_) => return None,
        Act::Attest(node) => Command::AttestDead { node, reason },
        Act::Fence(node) => Command::Fence { node, reason },
        Act::Drain(node) => Command::Drain { node, max_in_flight: DEFAULT_IN_FLIGHT },
        Act::Uncordon(node) => Command::Uncordon { node },
        Act::Leave(node) => Command::Leave { node },
        Act::Start(service) => Command::Deploy { spec: state.services.get(&service)?.spec.clone() },
        Act::Stop(service) => Command::StopService { service },
        Act::Restart(service) => Command::Restart { service },
        Act::Scale(service, replicas) => Command::Scale { service, replicas },
        Act::Delete(service) => Command::DeleteService { service },
        Act::Purge(service) => Command::PurgeService { service },
        Act::Unhold(service) => Command::ChangeHold(service, HoldChange::Release),
        Act::RollBack(service, to) => Command::RollBack { service, to },
        Act::SteerRollout(service, action) => Command::SteerRollout { service, action },
        Act::SteerJob(job, action) => Command::SteerJob(job, action),
        Act::ForcePrimary(service) => Command::ChangePrimary(
            service,
            PrimaryChange::Request(SwitchRequest { to: None, accepts_loss: true }),
        ),
        Act::PromoteEmpty(service, node) => Command::ChangePrimary(
            service,
            PrimaryChange::Request(SwitchRequest { to: Some(node), accepts_loss: true }),
        ),
        Act::Migrate(slot, to) => state.build_migration(slot, to).ok()?,
        Act::MigrateService(service) => {
            let replica = state.services.get(&service).map(|record| state.first_replica(record));
            Command::Migrate { slot: replica.unwrap_or_else(|| service.first_slot()), to: None, parent: None }
        }
        Act::SteerDatabase(project, action) => Command::SteerDatabase(project, action),
        Act::Cancel(operation) => Command::CancelOperation { operation },
        Act::UseCopy(slot, node, named) => {
            let generation = named.or_else(|| find_first_copy(state, hosts, &slot, &node))?;
            Command::ChangeData(slot, DataChange::UseCopy { node, generation })
        }
        Act::Restore(slot, wanted) => Command::ChangeData(slot, DataChange::Restore(wanted)),
        Act::StartEmpty(slot) => Command::ChangeData(slot, DataChange::StartEmpty),
        Act::KeepData(slot) => Command::ChangeData(slot, DataChange::KeepCurrent),
        Act::UseDatabase(slot, version) => {
            Command::ChangeData(slot, DataChange::ChangeDatabase(DatabaseChange::Use(version)))
        }
        Act::AcceptSteps(slot) => Command::ChangeData(slot, DataChange::AcceptSteps),
    })
}

/// The generation that an operator would name: the node's displaced data, or else its newest copy.
fn find_first_copy(state: &State, hosts: &[SimHost], slot: &SlotId, node: &NodeId) -> Option<Token> {
    let data = state.data.get(slot)?;
    let displaced = data.displaced.iter().rfind(|displaced| displaced.home.node == *node);
    let copies = list_copies(slot, data, hosts).into_iter().filter(|(_, holder)| holder == node);
    displaced.map(|left| left.home.marked_generation()).or_else(|| copies.map(|(token, _)| token).max())
}

/// The line of the report that counts an act.
pub(super) fn find_kind(act: &Act) -> CoverageEvent {
    match act {
        Act::BringBack(_) | Act::RepairNetwork => CoverageEvent::AdviceToBringBack,
        Act::Rejoin(_) => CoverageEvent::AdviceToRejoin,
        Act::Recover(_) => CoverageEvent::AdviceToRecover,
        Act::Attest(_) | Act::Fence(_) => CoverageEvent::AdviceToProveOff,
        Act::Drain(_) | Act::Uncordon(_) | Act::Leave(_) => CoverageEvent::AdviceOnNodes,
        Act::Start(_)
        | Act::Stop(_)
        | Act::Restart(_)
        | Act::Scale(..)
        | Act::Delete(_)
        | Act::Purge(_)
        | Act::Unhold(_)
        | Act::SteerJob(..)
        | Act::ForcePrimary(_)
        | Act::SteerDatabase(..)
        | Act::PromoteEmpty(..) => CoverageEvent::AdviceOnServices,
        Act::RollBack(..)
        | Act::SteerRollout(..)
        | Act::Migrate(..)
        | Act::MigrateService(_)
        | Act::Cancel(_) => CoverageEvent::AdviceOnOperations,
        Act::UseCopy(..)
        | Act::Restore(..)
        | Act::StartEmpty(_)
        | Act::KeepData(_)
        | Act::UseDatabase(..)
        | Act::AcceptSteps(_) => CoverageEvent::AdviceOnData,
    }
}
