//! Checks previews against what actually happens.
//!
//! The world has no faults, and its services take random times to start and stop. Every kind of command is previewed,
//! bound to its previewed consequences, and executed. Sometimes another command intervenes.

use std::sync::Arc;

use quorate_detect::detect;
use quorate_model::observation::Observed;
use quorate_model::settings::SettingChange;
use quorate_model::spec::{ServiceSpec, UpdatePolicy};
use quorate_model::units::Millis;
use quorate_plan::{PreviewOptions, list_changed_slots, plan, preview_commands};
use quorate_state::command::{Command, RolloutAction};
use quorate_state::plan_report::{Preview, WaitCause};
use quorate_state::{OperationKind, State};

use crate::faults::SimFault;
use crate::host::SimHost;
use crate::inject_fault::{find_leader, inject_fault};
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::script::{ClusterShape, Script};
use crate::world::SimWorld;
use crate::{CoverageEvent, FenceDeviceFault, Invariant, PlantedBugs, SimOptions, SimOutcome, rollouts};

const SERVICES: [&str; 7] = ["db", "vital", "cache", "ledger", "web", "edge", "batch"];
const LOOK_INTERVAL_US: u64 = 100_000;
const MAX_LOOKS: u32 = 2_000;
/// How many consecutive polls must find the cluster idle. Covers the heartbeats that a new leader waits for before it
/// acts.
const CALM_LOOKS: u64 = 8;

/// Tests the preview of every kind of command in the world of a seed.
pub fn try_previews(seed: u64, keep_transcript: bool) -> SimOutcome {
    try_with_bugs(seed, keep_transcript, PlantedBugs::default())
}

pub(crate) fn try_with_bugs(seed: u64, keep_transcript: bool, planted_bugs: PlantedBugs) -> SimOutcome {
    let mut random = SimRandom::new(seed.rotate_left(8));
    let shape = ClusterShape {
        hosts: 4 + random.draw_index(2),
        fencing: Some(FenceDeviceFault::None),
        ..ClusterShape::default()
    };
    let script = Some(Arc::new(Script::new(shape, &SERVICES)));
    let mut world = SimWorld::new(
        seed,
        &SimOptions { script, faults_ms: 86_400_000, keep_transcript, planted_bugs, ..SimOptions::default() },
    );
    for behaviour in world.ctx.behaviours.values_mut() {
        (behaviour.ready_ms, behaviour.stop_ms) =
            (random.draw_between(20, 900), random.draw_between(10, 500));
    }
    let mut trial = PreviewTrial { world, random, asked_until_us: 0, joined_us: None };
    if let Err(detail) = trial.try_all_acts() {
        trial.world.record_violation(Invariant::PreviewsComeTrue, detail);
    }
    trial.world.into_outcome()
}

struct PreviewTrial {
    world: SimWorld,
    random: SimRandom,
    /// The last time a request was still unanswered. A request that goes to a dead node is delayed until its retry.
    asked_until_us: u64,
    /// When a host that had left was admitted again. What follows is the work of that join, and not of the command.
    joined_us: Option<u64>,
}

impl PreviewTrial {
    fn try_all_acts(&mut self) -> Result<(), String> {
        self.run_for(2_000_000);
        self.wait_for_rest()?;
        let spec = self.draw_service();
        let node = self.draw_host().name.clone();
        let service = spec.name.clone();
        let replicas = 2 + self.random.draw_index(6) as u32;
        self.try_act(Command::Scale { service: service.clone(), replicas })?;
        let to = self.random.has_chance(50).then(|| self.draw_host().name.clone());
        let slot = quorate_model::ids::SlotId { service: self.draw_service().name.clone(), ordinal: 0 };
        self.try_act(Command::Migrate { slot, to, parent: None })?;
        self.try_act(Command::Cordon { node: node.clone(), on: true })?;
        let max_in_flight = 1 + self.random.draw_index(4) as u32;
        self.try_act(Command::Drain { node: node.clone(), max_in_flight })?;
        self.try_act(Command::Uncordon { node })?;
        self.try_versions(&spec)?;
        let other = self.draw_service();
        self.try_act(Command::Restart { service: other.name.clone() })?;
        self.try_act(Command::StopService { service: other.name.clone() })?;
        self.try_act(Command::Deploy { spec: other })?;
        self.try_act(Command::DeleteService { service })?;
        self.try_losses()
    }

    fn try_versions(&mut self, spec: &ServiceSpec) -> Result<(), String> {
        let service = spec.name.clone();
        let steer = |action| Command::SteerRollout { service: service.clone(), action };
        let update =
            Some(UpdatePolicy { healthy_for: Millis(300), needs_approval: true, ..UpdatePolicy::default() });
        for round in 1..=3 {
            let mut spec = ServiceSpec { replicas: 3, ..spec.clone() };
            spec.update = update;
            spec.resources.cpu.0 += 10 * round;
            self.try_act(Command::Deploy { spec: Arc::new(spec) })?;
            let operation = self.observe_leader()?.0.running_rollout(&service).unwrap_or_default();
            let acts = match round {
                1 => vec![
                    steer(RolloutAction::Pause),
                    steer(RolloutAction::Resume),
                    steer(RolloutAction::Promote),
                ],
                2 => vec![steer(RolloutAction::Undo)],
                _ => vec![
                    Command::CancelOperation { operation },
                    Command::RollBack { service: service.clone(), to: None },
                ],
            };
            acts.into_iter().try_for_each(|act| self.try_act(act))?;
        }
        let services = self.world.operator.services();
        let specs = services.iter().skip(self.random.draw_index(services.len() - 1)).take(2);
        let specs = specs.map(|spec| rollouts::draw_version(&mut self.random, spec)).collect();
        self.try_act(Command::DeployServices { specs })
    }

    /// One node dies and is proven dead, one is fenced while it works, and one leaves.
    fn try_losses(&mut self) -> Result<(), String> {
        let change = SettingChange { name: "fencing.auto".to_owned(), value: "off".to_owned() };
        self.try_act(Command::ChangeSettings(vec![change]))?;
        let SimHost { index, name, .. } = self.draw_host();
        let host = *index;
        let node = name.clone();
        inject_fault(&mut self.world.hosts, &mut self.world.ctx, SimFault::Reboot { host, ms: 86_400_000 });
        self.run_for(3_000_000);
        self.wait_for_rest()?;
        self.try_act(Command::AttestDead { node, reason: "seen off".to_owned() })?;
        self.world.hosts[host].power_on(&mut self.world.ctx);
        self.run_for(3_000_000);
        self.wait_for_rest()?;
        let node = self.draw_host().name.clone();
        self.try_act(Command::Fence { node, reason: "maintenance".to_owned() })?;
        self.run_for(10_000_000);
        self.wait_for_rest()?;
        let node = self.draw_host().name.clone();
        self.try_act(Command::Leave { node })
    }

    fn draw_service(&mut self) -> Arc<ServiceSpec> {
        let services = self.world.operator.services();
        services[self.random.draw_index(services.len())].clone()
    }

    fn draw_host(&mut self) -> &SimHost {
        &self.world.hosts[self.random.draw_index(self.world.hosts.len())]
    }

    fn try_act(&mut self, command: Command) -> Result<(), String> {
        let mut shown = self.preview_act(&command)?;
        if self.random.has_chance(15) {
            let service = self.draw_service().name.clone();
            let replicas = 1 + self.random.draw_index(4) as u32;
            self.carry_out(Command::Scale { service, replicas })?;
        }
        // Check the preview again, as the API does for a bound write. After a refusal the operator reads the new
        // preview.
        let checked = self.preview_act(&command)?;
        if checked.digest != shown.digest {
            self.world.ctx.count_event(CoverageEvent::PreviewsOutdated);
            shown = checked.clone();
        }
        let before = self.observe_leader()?.0;
        let began_us = self.world.ctx.now_us;
        let is_accepted = self.carry_out(command.clone())?;
        let happened = list_changed_slots(&before, &before, &self.observe_leader()?.0);
        if happened != shown.slots || is_accepted != shown.rejected.is_none() {
            return Err(format!(
                "foretold {:?} ({:?}), happened {happened:?}, by {command:?}",
                shown.slots, shown.rejected
            ));
        }
        let calm_us = self.world.ctx.now_us - (CALM_LOOKS + 1) * LOOK_INTERVAL_US;
        let ended_us = self.joined_us.map_or(calm_us, |joined_us| joined_us.min(calm_us));
        let took = Millis(ended_us.saturating_sub(began_us.max(self.asked_until_us)) / 1_000);
        if checked.worst_case.is_some_and(|most| took > most) {
            return Err(format!("foretold {:?} at worst, took {took}, by {command:?}", checked.worst_case));
        }
        self.world.ctx.count_event(CoverageEvent::PreviewsTrue);
        Ok(())
    }

    fn preview_act(&self, command: &Command) -> Result<Preview, String> {
        let (state, observed) = self.observe_leader()?;
        let mut preview = preview_commands(
            &state,
            &observed,
            &detect(&observed, &state),
            std::slice::from_ref(command),
            PreviewOptions::default(),
        );
        if self.world.ctx.has_bug(BugKind::PreviewOmitsInstance) {
            preview.slots.pop();
        }
        if self.world.ctx.has_bug(BugKind::PreviewTakesNoTime) {
            preview.worst_case = Some(Millis(0));
        }
        Ok(preview)
    }

    /// Submits a command and waits for the cluster to settle. Returns true if the command was accepted.
    fn carry_out(&mut self, command: Command) -> Result<bool, String> {
        self.world.operator.add_request(&mut self.world.ctx, command, None);
        self.wait_for_rest()?;
        Ok(self
            .world
            .operator
            .all_requests()
            .last()
            .is_some_and(|it| it.answer.as_ref().is_some_and(|answer| answer.result.is_ok())))
    }

    fn observe_leader(&self) -> Result<(State, Observed), String> {
        let host = &self.world.hosts[find_leader(&self.world.hosts, &self.world.ctx).ok_or("no leader")?];
        let node = host.node.as_ref().ok_or("no leader")?;
        Ok((node.state.clone(), node.observe_cluster(host, host.clock_at(self.world.ctx.now_us))))
    }

    fn run_for(&mut self, time_us: u64) {
        let until = self.world.ctx.now_us + time_us;
        while self.world.is_running() && self.world.ctx.now_us < until && self.world.run_next_event() {}
    }

    fn wait_for_rest(&mut self) -> Result<(), String> {
        let mut idle_polls = 0;
        let count_joins = |world: &SimWorld| world.ctx.coverage.get(&CoverageEvent::Joins).copied();
        let earlier_joins = count_joins(&self.world);
        self.joined_us = None;
        for _ in 0..MAX_LOOKS {
            self.run_for(LOOK_INTERVAL_US);
            if count_joins(&self.world) != earlier_joins {
                self.joined_us.get_or_insert(self.world.ctx.now_us);
            }
            let is_answered = self.world.operator.all_requests().iter().all(|it| it.answer.is_some());
            if !is_answered {
                self.asked_until_us = self.world.ctx.now_us;
            }
            let is_calm = is_answered
                && self.observe_leader().is_ok_and(|(state, observed)| is_at_rest(&state, &observed));
            idle_polls = if is_calm { idle_polls + 1 } else { 0 };
            if idle_polls == CALM_LOOKS {
                return Ok(());
            }
        }
        let (state, observed) = self.observe_leader()?;
        Err(format!(
            "the cluster does not come to rest: {:?}",
            plan(&state, &observed, &detect(&observed, &state))
        ))
    }
}

/// True if nothing more will happen without an operator.
fn is_at_rest(state: &State, observed: &Observed) -> bool {
    let next = plan(state, observed, &detect(observed, state));
    let is_fencing =
        state.operations.values().any(|it| it.ended.is_none() && matches!(it.kind, OperationKind::Fence(_)));
    let is_all_heard =
        state.nodes.iter().filter(|(_, record)| !record.is_lost() && !record.leaving).all(|(node, _)| {
            observed
                .nodes
                .get(node)
                .is_some_and(|heard| Some(heard.received_at) > observed.raft.leading_since)
        });
    let is_lasting = |cause: &WaitCause| match cause {
        WaitCause::Starting { .. } | WaitCause::Health { .. } | WaitCause::Copying { .. } => false,
        WaitCause::Stopping { node, .. } => state.nodes.get(node).is_some_and(|record| record.is_lost()),
        _ => true,
    };
    let is_idle = next.commands.is_empty() && next.membership.is_none() && !is_fencing && is_all_heard;
    is_idle && next.waiting.values().flatten().all(|line| line.left.is_none() && is_lasting(&line.cause))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_preview_foretells_happens_or_the_write_is_refused() {
        for seed in 1..=8 {
            let outcome = try_previews(seed, false);
            assert_eq!(outcome.violations, []);
            assert_eq!(outcome.counts[&CoverageEvent::PreviewsTrue], 23);
        }
    }
}
