//! Shows which release's steps have run on each copy and backup, and reports data that do not fit their release.

use std::collections::BTreeSet;

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{GroupName, ServiceName, SlotId};
use quorate_state::event::Severity;
use quorate_state::{Advice, Advises, DataSteps, State, StepHistory, StepMismatch, StepSource, slot_range};

use crate::model::cluster::{ClusterView, Explanation, NextStepView, ServiceView};
use crate::model::data::{DataCopyKind, DataView};
use crate::model::steps::StepRunView;
use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};

fn list_runs(steps: &DataSteps<'_>, history: Option<StepHistory>) -> Vec<StepRunView> {
    let history = history.unwrap_or_default();
    let runs = steps.summarize(&history).into_iter().map(|mark| StepRunView {
        project: mark.project.clone(),
        step: mark.step.clone(),
        release: mark.run.map(|run| run.release),
        uncertain: mark.is_uncertain,
    });
    runs.collect()
}

/// Completes the row of a slot's data.
pub(crate) fn add_steps(state: &State, slot: &SlotId, mut row: DataView) -> DataView {
    let steps = state.steps_on(slot);
    if !steps.is_used() {
        return row;
    }
    for copy in &mut row.copies {
        let Ok(generation) = copy.generation.parse() else { continue };
        let taken_at = copy.written_at.filter(|_| copy.kind == DataCopyKind::Standby);
        let source = StepSource::Copy { node: copy.node.clone(), generation, taken_at };
        copy.steps = list_runs(&steps, steps.find_history(&source));
    }
    for backup in row.backups.iter_mut().flat_map(|backups| &mut backups.backups) {
        backup.steps =
            list_runs(&steps, steps.find_history(&StepSource::Backup(WantedBackup::Id(backup.id))));
    }
    if state.name_step_record(slot) == *slot {
        row.step_mismatches = steps.list_mismatches();
    }
    row
}

/// Finds the rows whose steps may have changed.
#[derive(Debug, Clone, Default)]
pub(crate) struct StepRowTracker {
    seen: [u64; 7],
    /// The services whose data had steps in the previous view.
    services: BTreeSet<ServiceName>,
}

impl StepRowTracker {
    pub(crate) fn add_outdated(&mut self, state: &State, slots: &mut BTreeSet<SlotId>) {
        let hashes = [
            state.step_histories.hash(),
            state.releases.hash(),
            state.candidates.hash(),
            state.services.hash(),
            state.runs.hash(),
            state.stacks.hash(),
            state.data_backups.hash(),
        ];
        if std::mem::replace(&mut self.seen, hashes) == hashes {
            return;
        }
        let recorded = state.step_histories.keys().map(|slot| &slot.service);
        let now = state.list_data_with_steps().into_iter().chain(recorded).cloned().collect();
        let before = std::mem::replace(&mut self.services, now);
        for service in before.union(&self.services) {
            slots.extend(state.data.range(slot_range(service)).map(|(slot, _)| slot.clone()));
        }
    }
}

/// They stay out of the rows of services, because the deploy that ends a mismatch must not wait or fail for it.
pub(crate) fn list_step_problems(state: &State) -> Vec<Problem> {
    let describe = |mismatch: StepMismatch| {
        let key = format!("service/{}/steps", mismatch.instance);
        let subject = ProblemSubject::Instance(mismatch.instance.clone());
        Problem::new(key, subject, ProblemKind::StepMismatch, mismatch.describe(&mismatch.name_data()))
            .with_item(mismatch.project.as_str())
            .with_remedy(mismatch.describe_ways().join("; "))
    };
    state.list_step_mismatches().into_iter().map(describe).collect()
}

/// A service or a project that `why` explains.
pub(crate) struct MismatchSubject<'a> {
    pub(crate) project: Option<&'a GroupName>,
    pub(crate) service: Option<&'a ServiceView>,
    /// The level of its own verdict.
    pub(crate) level: Severity,
}

/// Adds the mismatches of the subject's project and of its data. They become its verdict unless it has other trouble.
pub(crate) fn explain_mismatches(view: &ClusterView, subject: &MismatchSubject<'_>, why: &mut Explanation) {
    let mut is_calm = subject.level < Severity::Warning;
    for data in view.data.values() {
        let is_own = subject.service.is_some_and(|service| service.name == data.service);
        for mismatch in
            data.step_mismatches.iter().filter(|it| is_own || Some(&it.project) == subject.project)
        {
            let cause = mismatch.describe(&mismatch.name_data());
            if std::mem::take(&mut is_calm) {
                let verdict = std::mem::replace(&mut why.verdict, cause);
                // The reasons of a whole project have the verdict of each service already.
                let is_single = subject.service.is_some_and(|service| service.spec.stack.is_none());
                why.because.splice(..0, is_single.then_some(verdict));
            } else {
                why.because.insert(0, cause);
            }
            let ways = mismatch.list_ways().into_iter().map(|(purpose, command)| {
                let acts = command.list_acts();
                let verb = if acts.is_empty() { "you" } else { "you type:" };
                let condition = Some(Advice::new(format_args!("{verb} {command}"), acts));
                NextStepView { what: purpose, when_ms: None, condition }
            });
            why.next.splice(..0, ways);
        }
    }
}
