//! Checks that no view is healthy while a stack runs on data from before the step of its release, unless an operator has
//! accepted that.
//!
//! A step changes the folder of the stack that runs beside it. So data have a step's work if their writes descend from
//! those that this folder had when the step began. In a project with its own database, the step changes that instead.

use std::collections::BTreeMap;

use quorate_formats::spec::RunDigest;
use quorate_model::ids::{ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::ExitKind;
use quorate_model::spec::ServiceRole;
use quorate_state::ServiceRecord;
use quorate_state::command::{Command, DataChange};
use quorate_view::Severity;

use super::look::Look;
use super::recoveries::is_before_recovery;
use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::SimHost;
use crate::host::folders::Writes;
use crate::host::images::image_of;
use crate::host::process::SimProcess;

#[derive(Clone, Default)]
pub(super) struct StepTruth {
    /// What each process of a stack found in its folder, by its serial.
    found: BTreeMap<u64, Writes>,
    /// The writes of the stack when each running step began, by the step's serial.
    begun: BTreeMap<u64, Writes>,
    /// The steps that have succeeded, the earliest first.
    done: Vec<(SimProcess, Writes)>,
    /// For each stack, how many of `done` there were when an operator last accepted that its data lack steps.
    accepted: BTreeMap<SlotId, usize>,
}

fn find_stack<'a>(host: &'a SimHost, slot: &SlotId) -> Option<&'a SimProcess> {
    host.processes.iter().find(|process| process.slot == *slot)
}

/// The trouble of a clone stays out of the cluster's verdict, so the rows of its data have to name the step instead.
fn is_shown_in_clone(look: &Look<'_>, step: &ServiceName) -> bool {
    let mut mismatches = look.view.data.values().flat_map(|data| &data.step_mismatches);
    look.state.find_clone_of(step).is_some() && mismatches.any(|mismatch| mismatch.lacking.contains(step))
}

impl StepTruth {
    pub(super) fn observe_event(&mut self, event: &TrueEvent, hosts: &[SimHost]) {
        match event {
            TrueEvent::Spawned { process, .. } if process.spec.stack.is_some() => {
                self.found.insert(process.serial, process.found_writes);
            }
            TrueEvent::Spawned { host, process } if process.spec.role() == ServiceRole::Step => {
                let owner = process.spec.stack_owner().map(|owner| owner.first_slot());
                let stack = owner.and_then(|owner| find_stack(&hosts[*host], &owner));
                self.begun
                    .extend(stack.map(|it| (process.serial, Writes::of_process(it, process.started_us))));
            }
            TrueEvent::Ended { process, end, .. } => {
                let writes = self.begun.remove(&process.serial).filter(|_| *end == Some(ExitKind::Completed));
                self.done.extend(writes.map(|writes| (process.clone(), writes)));
            }
            TrueEvent::Committed { entry, .. } => {
                for proposal in entry.proposals() {
                    if let Command::ChangeData(slot, DataChange::AcceptSteps) = &proposal.command {
                        self.accepted.insert(slot.clone(), self.done.len());
                    }
                }
            }
            _ => {}
        }
    }

    /// True if the folder of this running stack has those writes.
    fn has_writes(&self, stack: &SimProcess, wanted: Writes) -> bool {
        let mut writes = Writes { writer: stack.serial, last: u64::MAX };
        while writes.writer != wanted.writer {
            let Some(earlier) = self.found.get(&writes.writer) else { return false };
            writes = *earlier;
        }
        writes.last >= wanted.last
    }

    /// A later version of a step does the work of the earlier ones too. What a recovery has lost from the log may be the
    /// only record that the data went back, so a step has to have run since.
    fn lacks_step(&self, stack: &SimProcess, step: &ServiceRecord, look: &Look<'_>) -> bool {
        let accepted = self.accepted.get(&stack.slot).copied().unwrap_or(0);
        let is_due = self.done[accepted..].iter().any(|(process, _)| {
            process.slot.service == step.spec.name && !is_before_recovery(look.state, process.token)
        });
        let runs = self.done.iter().filter(|(process, _)| process.slot.service == step.spec.name);
        // A rollback gives an earlier version the mounts of later ones, and keeps its run.
        let kept = look.state.finished_run(&step.spec.name.first_slot()).map(|run| run.token);
        let is_deployed = |process: &SimProcess| {
            process.spec.has_same_instance_spec(&step.spec)
                || (kept == Some(process.token) && image_of(&process.spec) == image_of(&step.spec))
        };
        let mut sufficient = runs.skip_while(|(process, _)| !is_deployed(process)).peekable();
        let database =
            step.spec.uses_database.as_ref().and_then(|project| look.ctx.database_server.find_live(project));
        let has_run = sufficient.peek().is_some();
        is_due
            && has_run
            && !sufficient.any(|(process, writes)| match database {
                Some(database) => database.contents.migrations.contains(&process.serial),
                None => self.has_writes(stack, *writes),
            })
    }

    pub(super) fn check_steps(&self, look: &Look<'_>) -> CheckResult {
        let state = look.state;
        if look.view.verdict.level >= Severity::Warning || state.level < FeatureLevel::V0_14 {
            return Ok(());
        }
        for slot in state.stacks.keys().map(|owner| owner.first_slot()) {
            let Some(home) = state.data_home(&slot) else { continue };
            let running = look.host_of(&home.node).and_then(|host| find_stack(&look.hosts[host], &slot));
            let Some(stack) = running.filter(|stack| stack.token == home.generation) else { continue };
            for step in state.list_stack_members(&slot.service) {
                let name = &step.spec.name;
                // The simulated steps that wait for nothing have no database to change.
                let is_migration =
                    !step.spec.relations().after.is_empty() && !state.has_left_stack(&step.spec);
                let is_finished =
                    state.finished_run(&name.first_slot()).is_some_and(|run| run.is_finished_well());
                let is_released =
                    state.project_of(name).is_some() && state.find_member_change(name).is_none();
                if is_migration
                    && is_finished
                    && is_released
                    && self.lacks_step(stack, step, look)
                    && !is_shown_in_clone(look, name)
                {
                    return Err(format!(
                        "the verdict is {}, but {slot} has started with {}, which are from before {name}",
                        look.view.verdict.word, stack.found_writes
                    ));
                }
            }
        }
        Ok(())
    }
}
