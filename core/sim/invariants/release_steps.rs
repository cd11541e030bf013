//! Checks that a release's step is cut short only if an operator asked for that or its host fails, and that no rollback
//! runs a step.

use std::collections::BTreeSet;

use quorate_model::ids::{GroupName, ServiceName, SlotId, Token};
use quorate_model::spec::ServiceRole;
use quorate_state::command::Command;
use quorate_state::{Claim, CloneStage, State};

use crate::ground_truth::CheckResult;
use crate::host::SimHost;

/// The claims of steps that may be stopped. A stop can be committed after its reason has passed, so they are remembered.
#[derive(Clone, Default)]
pub(crate) struct StepChecker(BTreeSet<(SlotId, Token)>);

impl StepChecker {
    /// `asked` is the operator's command that made this change, if any.
    pub(crate) fn check_change(
        &mut self,
        before: &State,
        after: &State,
        asked: Option<&Command>,
        hosts: &[SimHost],
    ) -> CheckResult {
        let steps = before.services.iter().filter(|(_, service)| service.spec.role() == ServiceRole::Step);
        for (slot, claim) in steps.flat_map(|(name, _)| before.claims_of(name)) {
            let name = &slot.service;
            let key = (slot.clone(), claim.token);
            // The steps of a clone that is being erased change only data that are erased too.
            let is_erased = before.find_clone_of(name).is_some_and(|(clone, _)| {
                after.project_clones.get(clone).is_none_or(|it| it.stage != CloneStage::Open)
            });
            if !before.is_running_step(slot, claim)
                || is_erased
                || asked.is_some_and(|command| is_aimed_at(before, command, name))
                || has_lost_its_ground(before, slot, claim)
                || after.nodes.get(&claim.node).is_none_or(|node| node.is_lost() || node.boot != claim.boot)
            {
                self.0.insert(key.clone());
            }
            let mut processes = hosts.iter().flat_map(|host| &host.processes);
            if self.0.contains(&key) || !processes.any(|it| it.slot == *slot && it.token == claim.token) {
                continue;
            }
            let version_in = |state: &State| state.services.get(name).map(|service| service.version);
            let is_stopped = after
                .claims_of(name)
                .any(|(same, later)| same == slot && later.token == claim.token && later.stop.is_some());
            if is_stopped || !after.is_slot_wanted(slot) || version_in(before) != version_in(after) {
                return Err(format!("{slot}@{} is cut short at revision {}", claim.token, after.revision));
            }
        }
        Ok(())
    }
}

fn is_aimed_at(state: &State, command: &Command, step: &ServiceName) -> bool {
    match command {
        Command::Deploy { spec } => spec.name == *step,
        Command::StopService { service }
        | Command::DeleteService { service }
        | Command::PurgeService { service }
        | Command::Restart { service }
        | Command::Scale { service, .. }
        | Command::RollBack { service, .. }
        | Command::SteerRollout { service, .. } => service == step,
        Command::CancelOperation { operation } => state.running_rollout(step) == Some(*operation),
        _ => false,
    }
}

/// True if the step's host shuts down, or its stack is stopped or gets other data.
fn has_lost_its_ground(state: &State, slot: &SlotId, claim: &Claim) -> bool {
    let owner = state.services.get(&slot.service).and_then(|service| service.spec.stack_owner());
    state.shutdown_phase(&claim.node).is_some()
        || state.find_broken_relation(slot, claim).is_some()
        || owner.is_some_and(|owner| {
            let stack = owner.first_slot();
            !state.is_slot_wanted(&stack)
                || state.find_reverted_home(&stack).is_some()
                || state.data.get(&stack).is_some_and(|data| data.choice.is_some())
        })
}

/// Judges the change in which a project was taken back or rolled back.
pub(crate) fn check_rollback(before: &State, after: &State, project: &GroupName) -> CheckResult {
    for (name, step) in after.services.iter().filter(|(name, _)| after.project_of(name) == Some(project)) {
        let slot = name.first_slot();
        let was_due = before.is_slot_wanted(&slot)
            && before.services.get(name).is_some_and(|old| old.version == step.version);
        if after.project_role_of(step) == ServiceRole::Step && after.is_slot_wanted(&slot) && !was_due {
            return Err(format!("the rollback of {project} runs {name}"));
        }
    }
    Ok(())
}
