//! Runs two worlds together: a cell and its parent, joined by a link that can be cut, slow or lossy.
//!
//! Each world has its own faults and checkers. This module checks the one invariant that spans both: no instance runs
//! in the cell without a claim in the parent.

use std::sync::Arc;

use quorate_model::ids::{ClusterId, NodeId, SlotId, Token};
use quorate_model::spec::{Affinity, Constraint, ServiceSpec};
use quorate_model::units::Millis;
use quorate_reconcile::cell::CellSetup;
use quorate_state::command::Command;
use quorate_state::{Claim, State, delegated_name};

use crate::host::SimHost;
use crate::host::messages::{SimEvent, SimMessage};
use crate::host::process::{ServiceBehaviour, SimProcess, find_parent_claim};
use crate::random::SimRandom;
use crate::script::StepAction;
use crate::world::SimWorld;
use crate::{CoverageEvent, Invariant, SimOptions, SimOutcome, releases};

const STREAM: u64 = 0x6365_6c6c_5f6c_696e;
pub(super) const CELL_NAME: &str = "site";
/// How often both worlds are compared, in microseconds of true time.
const CHECK_INTERVAL_US: u64 = 10_000;
/// The most by which the link delays a message that it does not lose.
const LONGEST_DELAY: Millis = Millis(1_500);

/// Runs the cell and parent of a seed to their end.
pub fn run_cell(seed: u64, options: &SimOptions) -> SimOutcome {
    let mut pair = CellPair::new(seed, options);
    pair.draw_faults(options.faults_ms * 1_000);
    pair.run_until(options.faults_ms * 1_000);
    pair.run_until_settled((options.faults_ms + options.heal_ms) * 1_000);
    pair.into_outcome()
}

pub(super) struct CellPair {
    pub(super) parent: SimWorld,
    pub(super) cell: SimWorld,
    random: SimRandom,
    /// Link outages: start time, end time, and which directions are cut (to the parent, from the parent).
    pub(super) cuts: Vec<(u64, u64, [bool; 2])>,
    /// The cell host that sent the last message. The parent's replies go to this host.
    speaker: usize,
    checked_at_us: u64,
}

fn newest_state(hosts: &[SimHost]) -> Option<&State> {
    let logs = hosts.iter().filter(|host| !host.facts.is_agent).filter_map(|host| host.node.as_ref());
    logs.map(|node| &node.state).max_by_key(|state| state.revision)
}

impl CellPair {
    pub(super) fn new(seed: u64, options: &SimOptions) -> Self {
        let mut random = SimRandom::new(seed.rotate_left(40) ^ STREAM);
        let of_cell = SimOptions { upgrades: false, ..options.clone() };
        let of_parent =
            SimOptions { recoveries: false, operators: false, faults: options.faults / 3, ..of_cell.clone() };
        let mut parent = SimWorld::new(seed, &SimOptions { relations: Some(false), ..of_parent });
        let mut cell = SimWorld::new(random.next_bits(), &SimOptions { relations: Some(false), ..of_cell });
        (parent.is_paired, cell.is_paired) = (true, true);
        parent.ctx.has_cell = true;
        cell.ctx.cell_setup = NodeId::new(CELL_NAME).ok().map(|name| CellSetup {
            parent: ClusterId("sim".to_owned()),
            name,
            labels: Default::default(),
            release: releases::NEWEST.to_owned(),
        });
        // A single unarmed host is enough to stop the cell's silence from counting as evidence.
        if random.has_chance(80) {
            cell.arm_all_hosts();
        }
        let constraint =
            Constraint { attribute: "node".to_owned(), equal: true, value: CELL_NAME.to_owned() };
        for spec in parent.operator.services_mut() {
            let spec = Arc::make_mut(spec);
            spec.placement.affinity.push(Affinity { constraint: constraint.clone(), weight: 50 });
            let behaviour = ServiceBehaviour { crashes_on: None, ..parent.ctx.service_behaviour(&spec.name) };
            let slots = (0..spec.replicas).map(|ordinal| SlotId { service: spec.name.clone(), ordinal });
            let names = slots.filter_map(|slot| delegated_name(&slot).parse().ok());
            cell.ctx.behaviours.extend(names.map(|name| (name, behaviour)));
        }
        Self { parent, cell, random, cuts: Vec::new(), speaker: 0, checked_at_us: 0 }
    }

    /// Draws the link outages and the requests of the parent's operators.
    fn draw_faults(&mut self, until_us: u64) {
        let random = &mut self.random;
        for _ in 0..random.draw_between(1, 4) {
            let from = random.draw_between(2_000_000, until_us);
            let longest = [1_500_000, 12_000_000][random.draw_index(2)];
            let until = until_us.min(from + random.draw_below(longest));
            self.cuts.push((
                from,
                until,
                [[true, true], [true, true], [true, false], [false, true]][random.draw_index(4)],
            ));
        }
        let services: Vec<Arc<ServiceSpec>> = self.parent.operator.services().to_vec();
        let Ok(node) = NodeId::new(CELL_NAME) else { return };
        for turn in 0..24 {
            let spec = services[random.draw_index(services.len())].clone();
            let slot = SlotId { service: spec.name.clone(), ordinal: 0 };
            let command = match random.draw_below(12) {
                0 => Command::Restart { service: slot.service },
                1 => Command::DeleteService { service: slot.service },
                2 | 3 => Command::Deploy { spec },
                4 => Command::Migrate { slot, to: None, parent: None },
                5 => super::operator::draw_settings_change(random),
                _ => Command::Migrate { slot, to: Some(node.clone()), parent: None },
            };
            let at_us = 1_000_000 + (until_us - 1_000_000) * turn / 24;
            self.parent.ctx.schedule_after(at_us, SimEvent::RunStep(StepAction::Ask(Box::new(command))));
        }
    }

    fn is_running(&self) -> bool {
        self.parent.is_running() && self.cell.is_running()
    }

    pub(super) fn run_until(&mut self, end_us: u64) {
        while self.is_running() {
            let next = [&self.parent, &self.cell].map(|world| world.next_event_us().unwrap_or(u64::MAX));
            let now_us = next[0].min(next[1]);
            if now_us > end_us {
                return;
            }
            (self.parent.ctx.now_us, self.cell.ctx.now_us) = (now_us, now_us);
            if next[0] == now_us { &mut self.parent } else { &mut self.cell }.run_next_event();
            self.carry_messages(now_us);
            if now_us >= self.checked_at_us + CHECK_INTERVAL_US {
                self.checked_at_us = now_us;
                self.show_cell_to_parent();
                if let Err(detail) = self.check_one_owner() {
                    self.cell.record_violation(Invariant::ACellRunsNothingThatItsParentHasTakenBack, detail);
                }
            }
        }
    }

    fn show_cell_to_parent(&mut self) {
        let Some(state) = newest_state(&self.cell.hosts) else { return };
        let believed_for = state.cluster.settings.terms.lease + LONGEST_DELAY;
        let instances = self.cell.checkers.list_cell_instances(believed_for, &self.cell.ctx);
        self.parent.checkers.observe_cell(instances, &self.parent.hosts, self.parent.ctx.now_us);
    }

    /// How long a message takes towards the parent (0) or from it (1); `None` if it is lost.
    fn draw_delay(&mut self, direction: usize, now_us: u64) -> Option<u64> {
        let is_cut =
            self.cuts.iter().any(|(from, until, cut)| cut[direction] && (*from..*until).contains(&now_us));
        let is_faulty = self.cell.ctx.may_fail_randomly();
        let late = if is_faulty && self.random.has_chance(2) {
            self.random.draw_below(LONGEST_DELAY.0 * 1_000)
        } else {
            0
        };
        let is_lost = is_cut || is_faulty && self.random.has_chance(1);
        (!is_lost).then(|| self.random.draw_between(1_000, 15_000) + late)
    }

    fn carry_messages(&mut self, now_us: u64) {
        for (from, message) in std::mem::take(&mut self.cell.ctx.outbox) {
            self.speaker = from;
            // Deliver to any host that believes it is the leader, even a deposed one.
            let leads = |host: &&SimHost| host.node.as_ref().is_some_and(|node| node.replica.is_leader());
            let leaders: Vec<usize> = self.parent.hosts.iter().filter(leads).map(|host| host.index).collect();
            let to = leaders.get(self.random.draw_index(leaders.len().max(1))).copied();
            if let Some((to, delay)) = to.zip(self.draw_delay(0, now_us)) {
                let history = self.parent.ctx.disk_histories[to];
                self.parent.ctx.schedule_after(delay, SimEvent::Deliver { from: to, history, to, message });
            }
        }
        for (_, message) in std::mem::take(&mut self.parent.ctx.outbox) {
            if let Some(delay) = self.draw_delay(1, now_us) {
                let to = self.speaker;
                let message = SimMessage::FromParent(Box::new(message));
                let history = self.cell.ctx.disk_histories[to];
                self.cell.ctx.schedule_after(delay, SimEvent::Deliver { from: to, history, to, message });
            }
        }
    }

    /// The processes in the cell that run a slot of the parent, with their hosts.
    pub(super) fn list_delegated(&self) -> impl Iterator<Item = (&SimHost, &SimProcess, SlotId, Token)> {
        let all =
            self.cell.hosts.iter().flat_map(|host| host.processes.iter().map(move |process| (host, process)));
        all.filter_map(|(host, process)| {
            find_parent_claim(process).map(|(slot, token)| (host, process, slot, token))
        })
    }

    fn check_one_owner(&mut self) -> Result<(), String> {
        let Some(state) = newest_state(&self.parent.hosts) else { return Ok(()) };
        let in_cell = self.cell.excused_hosts();
        let in_parent = self.parent.excused_hosts();
        // A leader whose clock was paused trusts its lease for that much longer, and keeps renewing other hosts'
        // leases.
        let now_us = self.cell.ctx.now_us;
        let is_paused =
            self.cell.hosts.iter().any(|host| host.paused.is_some() || host.may_hold_paused_lease(now_us));
        let mut is_used = false;
        for (host, process, slot, token) in self.list_delegated() {
            is_used = true;
            if is_paused || in_cell.contains(&host.index) {
                continue;
            }
            let mut claims = state.slots.get(&slot).into_iter().flat_map(|record| &record.claims);
            if token.revision <= state.revision && !claims.any(|claim| claim.token == token) {
                return Err(format!(
                    "{} runs on {}, and the parent's claim {slot}@{token} has ended",
                    process.slot, host.name
                ));
            }
            let trusted = self.parent.hosts.iter().filter(|host| !in_parent.contains(&host.index));
            let mut others = trusted.flat_map(|host| &host.processes);
            if others.any(|other| other.slot == slot && other.spec.exclusive == Some(true)) {
                return Err(format!("{slot} runs in the parent, and on {} of the cell", host.name));
            }
        }
        if is_used {
            self.cell.ctx.count_event(CoverageEvent::CellLooksWithWork);
        }
        Ok(())
    }

    /// Checks that the cell has rejoined, and that each claim of the parent runs exactly once if the cell has room.
    fn check_settled(&self) -> Result<(), String> {
        self.cell.check_liveness()?;
        let states = newest_state(&self.parent.hosts).zip(newest_state(&self.cell.hosts));
        let (parent, cell) = states.ok_or("no node runs")?;
        // A restored cell is a different cluster. Claims of the old cell remain until an operator attests it dead.
        let is_of_old_cell = |claim: &Claim| {
            claim.node.as_str() == CELL_NAME && claim.machine.0 != format!("cell-{}", cell.cluster.id)
        };
        if parent.slots.values().flat_map(|record| &record.claims).any(is_of_old_cell) {
            return Ok(());
        }
        if let Some((node, _)) = parent.nodes.iter().find(|(_, record)| record.is_lost()) {
            return Err(format!("{node} is still lost in the parent"));
        }
        for (slot, record) in parent.slots.iter() {
            let Some(claim) = record.claims.iter().find(|claim| claim.node.as_str() == CELL_NAME) else {
                continue;
            };
            let runs = self
                .list_delegated()
                .filter(|(.., other, token)| other == slot && *token == claim.token)
                .count();
            let has_no_room = cell.delegated.get(slot).is_some_and(|record| {
                cell.is_delegation_wanted(record) && cell.claims_of_delegation(record).next().is_none()
            });
            if claim.stop.is_some() || runs != usize::from(!has_no_room) {
                return Err(format!(
                    "{slot} runs {runs} times for {claim:?}: {:?}",
                    cell.delegated.get(slot)
                ));
            }
        }
        Ok(())
    }

    fn run_until_settled(&mut self, end_us: u64) {
        let mut at_us = self.checked_at_us + 3_000_000;
        while self.is_running() {
            self.run_until(at_us);
            self.cell.approve_rollouts();
            match self.check_settled() {
                Ok(()) => return,
                Err(why) if at_us >= end_us => {
                    self.cell.record_violation(Invariant::AfterTheHealAllPlaceableWorkRuns, why);
                }
                Err(_) => at_us += 500_000,
            }
        }
    }

    pub(super) fn into_outcome(self) -> SimOutcome {
        let mut outcome = self.parent.into_outcome();
        let of_cell = self.cell.into_outcome();
        let seed = outcome.seed;
        outcome.steps += of_cell.steps;
        outcome
            .violations
            .extend(of_cell.violations.into_iter().map(|found| super::Violation { seed, ..found }));
        for (event, times) in of_cell.counts {
            *outcome.counts.entry(event).or_default() += times;
        }
        outcome.transcript_hash += &of_cell.transcript_hash;
        outcome.transcript.extend(of_cell.transcript.into_iter().map(|line| format!("{line} (cell)")));
        outcome.transcript.sort_by(|one, other| one.get(..11).cmp(&other.get(..11)));
        outcome
    }
}
