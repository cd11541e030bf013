//! Checks the relations between services, holds and rebalancing against the processes on the hosts.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{Revision, ServiceName, SlotId, Token};
use quorate_model::observation::ExitKind;
use quorate_model::spec::{Relations, ServiceRole};
use quorate_state::command::Command;
use quorate_state::plan_report::Plan;
use quorate_state::{Claim, Hold, ServiceRecord, State};

use super::excused_hosts::excused_hosts;
use super::healthy_minimum::disturbed_instance;
use super::{InvariantBreach, InvariantCheckers};
use crate::Invariant;
use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::process::SimProcess;

/// No world has enough instances of one service to justify this many moves for one request.
const MAX_MOVES: u32 = 8;

/// What the checkers of relations remember.
#[derive(Clone, Default)]
pub(super) struct RelationHistory {
    /// The services of which a process has completed its work.
    completed: BTreeSet<ServiceName>,
    /// The runs that crashed while their node knew of this hold.
    crashed_while_held: BTreeMap<(SlotId, Token, u32), Hold>,
    /// The moves for each request to rebalance a service.
    moves: BTreeMap<(ServiceName, Revision), u32>,
}

impl InvariantCheckers {
    pub(super) fn check_relations(
        &mut self,
        event: &TrueEvent,
        hosts: &[SimHost],
        ctx: &SimContext,
    ) -> Result<(), InvariantBreach> {
        match event {
            TrueEvent::Ended { process, end: Some(ExitKind::Completed), .. } => {
                self.relations.completed.insert(process.slot.service.clone());
            }
            TrueEvent::Ended { host, process, end: Some(ExitKind::Failed) } => {
                let next_run = (process.slot.clone(), process.token, process.restart + 1);
                self.relations
                    .crashed_while_held
                    .extend(find_hold(&hosts[*host], process).map(|hold| (next_run, hold.clone())));
            }
            // A recovery loses grants and holds.
            TrueEvent::Spawned { host, process } if self.is_after_last_fork(process) => {
                self.name_breach(
                    Invariant::AHeldServiceIsLeftAlone,
                    self.relations.check_restart(&hosts[*host], process),
                )?;
                if !excused_hosts(hosts, &self.lease, ctx.now_us).contains(host) {
                    self.name_breach(
                        Invariant::ServicesThatStayApartShareNoHost,
                        check_apart(&hosts[*host], process),
                    )?;
                }
            }
            TrueEvent::Planned(planned) => {
                let (state, observed, plan) = planned.as_ref();
                let Some(leader) = hosts.iter().find(|host| host.name == observed.me) else { return Ok(()) };
                let has_run_lately =
                    |slot: &SlotId| self.minimum.has_run_lately(slot, leader, hosts, ctx.now_us);
                self.name_breach(
                    Invariant::NothingIsPlacedBeforeItsPrerequisites,
                    self.relations.check_grants(state, plan, &has_run_lately),
                )?;
                self.name_breach(Invariant::DependantsStopFirst, check_stops(state, plan, hosts))?;
                self.name_breach(Invariant::AHeldServiceIsLeftAlone, check_holds(state, plan))?;
            }
            TrueEvent::Accepted(command) => {
                let counted = self.relations.count_move(command, hosts);
                self.name_breach(Invariant::RebalancingComesToRest, counted)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn is_after_last_fork(&self, process: &SimProcess) -> bool {
        let (_, fork) = self.last_fork;
        let recovery = self.data.state.as_ref().and_then(|state| state.cluster.recovery.as_ref());
        recovery.map_or(fork == Revision::default(), |it| it.begun == fork && process.token.epoch >= it.epoch)
    }

    /// Checks where the processes run once the cluster has settled after the heal.
    pub(super) fn check_final_places(&self, hosts: &[SimHost]) -> Result<(), InvariantBreach> {
        let Some(state) = newest_state(hosts) else { return Ok(()) };
        for service in state.services.values() {
            self.name_breach(Invariant::CompanionsEndUpTogether, check_together(state, service, hosts))?;
            self.name_breach(
                Invariant::EveryNodeEndsUpWithOneInstance,
                check_every_node(state, service, hosts),
            )?;
        }
        Ok(())
    }
}

impl RelationHistory {
    fn check_grants(
        &self,
        state: &State,
        plan: &Plan,
        has_run_lately: &dyn Fn(&SlotId) -> bool,
    ) -> CheckResult {
        for command in &plan.commands {
            // A move is judged when it stops the instance. From then on, the instance is better off anywhere than nowhere.
            let slot = match command {
                Command::Grant { slot, operation: None, .. } => Some(slot),
                Command::Advance { .. } => disturbed_instance(state, command).map(|(slot, _)| slot),
                _ => None,
            };
            let Some(slot) = slot else { continue };
            let prerequisites = state
                .services
                .get(&slot.service)
                .into_iter()
                .flat_map(|it| deployed_relations(it).prerequisites());
            for other in prerequisites.filter_map(|other| state.services.get(other)) {
                let name = &other.spec.name;
                let is_ready = if other.spec.role() == ServiceRole::Step {
                    self.completed.contains(name)
                } else {
                    state.replica_slots(other).chain(state.wanted_spare(name)).any(|it| has_run_lately(&it))
                };
                if !is_ready && state.is_start_gated_by(&slot.service, other) {
                    return Err(format!("{slot} is placed although {name} is not ready"));
                }
            }
        }
        Ok(())
    }

    fn check_restart(&self, host: &SimHost, process: &SimProcess) -> CheckResult {
        let at_crash = self.crashed_while_held.get(&(process.slot.clone(), process.token, process.restart));
        if at_crash.is_some() && at_crash == find_hold(host, process) {
            return Err(format!("{} restarts {} during its hold", host.name, process.slot));
        }
        Ok(())
    }

    fn count_move(&mut self, command: &Command, hosts: &[SimHost]) -> CheckResult {
        let Command::Migrate { slot, parent: None, .. } = command else { return Ok(()) };
        let Some(request) = newest_state(hosts).and_then(|state| state.rebalancing.get(&slot.service)) else {
            return Ok(());
        };
        let moves = self.moves.entry((slot.service.clone(), *request)).or_default();
        *moves += 1;
        if *moves > MAX_MOVES {
            Err(format!("{} has moved {moves} times for one request", slot.service))
        } else {
            Ok(())
        }
    }
}

fn newest_state(hosts: &[SimHost]) -> Option<&State> {
    let states =
        hosts.iter().filter(|host| !host.facts.is_agent).filter_map(|host| Some(&host.node.as_ref()?.state));
    states.max_by_key(|state| (state.recovery_epoch(), state.revision))
}

fn deployed_relations(service: &ServiceRecord) -> &Relations {
    service.spec_of(service.version).relations()
}

fn find_hold<'a>(host: &'a SimHost, process: &SimProcess) -> Option<&'a Hold> {
    host.node.as_ref()?.state.holds.get(&process.slot.service)
}

fn count_processes(host: &SimHost, name: &ServiceName) -> usize {
    host.processes.iter().filter(|process| process.slot.service == *name).count()
}

fn check_apart(host: &SimHost, process: &SimProcess) -> CheckResult {
    let avoids =
        |one: &SimProcess, other: &SimProcess| one.spec.relations().apart.contains(&other.slot.service);
    let neighbour = host.processes.iter().find(|other| avoids(process, other) || avoids(other, process));
    neighbour.map_or(Ok(()), |other| {
        Err(format!("{} starts on {} beside {}", process.slot, host.name, other.slot))
    })
}

/// When planned work stops the last instance of a service, no process that needs it runs on a node that is in service.
fn check_stops(state: &State, plan: &Plan, hosts: &[SimHost]) -> CheckResult {
    let stops = plan.commands.iter().filter_map(|command| match command {
        Command::StopClaim { slot, token, .. } if !state.is_slot_wanted(slot) => Some((slot, *token)),
        _ => disturbed_instance(state, command),
    });
    let stops: Vec<(&SlotId, Token)> = stops.collect();
    let is_running = |(slot, claim): &(&SlotId, &Claim)| {
        state.nodes.get(&claim.node).is_some_and(|node| !node.is_lost())
            && hosts
                .iter()
                .flat_map(|host| &host.processes)
                .any(|process| process.slot == **slot && process.token == claim.token)
    };
    for name in stops.iter().map(|(slot, _)| &slot.service) {
        let active = state.claims_of(name).filter(|(_, claim)| state.is_claim_active(claim));
        if active.map(|(slot, claim)| stops.contains(&(slot, claim.token))).min() != Some(true) {
            continue;
        }
        for dependant in state.services.values().filter(|it| deployed_relations(it).needs.contains(name)) {
            let is_served = |(_, claim): &(&SlotId, &Claim)| {
                !deployed_relations(dependant).is_with(name)
                    || state
                        .claims_of(name)
                        .any(|(_, its)| its.node == claim.node && state.is_claim_active(its))
            };
            if let Some((slot, claim)) =
                state.claims_of(&dependant.spec.name).filter(is_served).find(is_running)
            {
                return Err(format!(
                    "{name} is to stop while {slot} runs on {}: {:?}",
                    claim.node, plan.commands
                ));
            }
        }
    }
    Ok(())
}

fn check_holds(state: &State, plan: &Plan) -> CheckResult {
    let touches_held = |command: &&Command| match command {
        Command::Grant { slot, operation: None, .. } | Command::Migrate { slot, .. } => {
            state.is_held(&slot.service)
        }
        _ => disturbed_instance(state, command).is_some_and(|(slot, _)| state.is_held(&slot.service)),
    };
    plan.commands
        .iter()
        .find(touches_held)
        .map_or(Ok(()), |command| Err(format!("planned during a hold: {command:?}")))
}

/// A companion stays where it is while an instance of its service finds no node.
fn check_together(state: &State, service: &ServiceRecord, hosts: &[SimHost]) -> CheckResult {
    let Some(other) = deployed_relations(service).with.as_ref().and_then(|other| state.services.get(other))
    else {
        return Ok(());
    };
    let name = &service.spec.name;
    let target = &other.spec.name;
    let is_placed = state.claims_of(target).count() == state.count_replicas(other) as usize;
    let alone = hosts
        .iter()
        .find(|host| is_placed && count_processes(host, name) > 0 && count_processes(host, target) == 0);
    alone.map_or(Ok(()), |host| Err(format!("{name} runs on {} without {target}", host.name)))
}

fn check_every_node(state: &State, service: &ServiceRecord, hosts: &[SimHost]) -> CheckResult {
    let spec = &service.spec;
    for host in hosts.iter().filter(|_| spec.is_on_every_node() && service.wanted_count() > 0) {
        let Some(node) = state.nodes.get(&host.name).filter(|node| !node.witness && !node.cordoned) else {
            continue;
        };
        if !spec.placement.constraints.iter().all(|rule| rule.is_met(host.name.as_str(), &node.facts.labels))
        {
            continue;
        }
        let taken: u32 = host.processes.iter().map(|process| process.spec.resources.cpu.0).sum();
        let count = count_processes(host, &spec.name);
        if count > 1 || (count == 0 && taken + spec.resources.cpu.0 <= node.facts.capacity.cpu.0) {
            return Err(format!("{} runs {count} instances of {}", host.name, spec.name));
        }
    }
    Ok(())
}
