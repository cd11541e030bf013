//! Checks that a rollout with `start_first` stops a healthy instance only while a spare process makes up for it.

use quorate_model::ids::SlotId;
use quorate_model::observation::Observed;
use quorate_state::command::Command;
use quorate_state::plan_report::Plan;
use quorate_state::{RolloutStage, State};

use super::healthy_minimum::MinimumChecker;
use crate::ground_truth::CheckResult;
use crate::host::SimHost;

pub(super) fn check_plan(
    past: &MinimumChecker,
    (state, observed, plan): &(State, Observed, Plan),
    hosts: &[SimHost],
    now_us: u64,
) -> CheckResult {
    let Some(leader) = hosts.iter().find(|host| host.name == observed.me) else { return Ok(()) };
    let mut stopped = Vec::new();
    for command in &plan.commands {
        let Command::StopClaim { slot, token, operation: Some(operation), .. } = command else { continue };
        let name = &slot.service;
        let Some(service) = state.services.get(name).filter(|it| it.spec.starts_first) else {
            continue;
        };
        // An old instance that returns with its node after the rollout is replaced without a spare.
        let is_rolling = state.running_rollout(name) == Some(*operation)
            && state.rollouts.get(name).is_some_and(|it| it.stage != RolloutStage::Done);
        if !is_rolling || !past.has_long_been_healthy(slot, *token, hosts, now_us) {
            continue;
        }
        stopped.push(slot);
        let wanted = service.spec.replicas;
        let slots = (0..=wanted).map(|ordinal| SlotId { service: name.clone(), ordinal });
        let left = slots
            .filter(|it| !stopped.contains(&it) && past.has_run_lately(it, leader, hosts, now_us))
            .count();
        if left as u32 + service.spec.update.map_or(1, |policy| policy.parallel) <= wanted {
            return Err(format!("{slot} is to stop, which leaves {left} of {wanted} instances"));
        }
    }
    Ok(())
}
