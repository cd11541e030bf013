//! Work that has ended, and runs that fail, in words: how, where and when, what they wrote last, and what to do.

use super::messages::{format_ago, join_with_and};
use super::model::{Explanation, FinishedView, InstanceState, InstanceView, NextStepView};
use crate::command::RunVerdict;
use crate::exit_advice::{AdvisedRun, advise_on_end, advise_on_report};
use crate::ids::SlotId;
use crate::observation::{InstanceReport, RunEnd};
use crate::state::{ServiceRecord, SlotRuns};
use crate::units::Millis;
use crate::view::context::ViewContext;
use std::sync::Arc;

/// How the work of a slot ended.
pub(super) fn finished_view(run: &SlotRuns) -> FinishedView {
    FinishedView {
        well: run.is_finished_well(),
        at: run.at,
        node: run.node.clone(),
        how: run.end.to_string(),
    }
}

/// The row of a slot whose work has ended; `blank` has what every row of it has.
pub(super) fn finished_row(
    sight: &ViewContext<'_>,
    slot: &SlotId,
    run: &SlotRuns,
    blank: InstanceView,
) -> InstanceView {
    let exit = match &run.end {
        RunEnd::Exited(reason) => Some(super::instances::exit_view(reason)),
        RunEnd::StartFailed(_) => None,
    };
    InstanceView {
        node: Some(run.node.clone()),
        state: if run.is_finished_well() { InstanceState::Stopped } else { InstanceState::Failed },
        exit,
        output: run.output.clone(),
        finished: Some(finished_view(run)),
        why: Arc::new(Explanation {
            subject: slot.to_string(),
            verdict: describe_finished(sight, slot, run),
            because: describe_output(&run.output)
                .chain(describe_failed_work(sight, slot, run))
                .chain(["its restart policy leaves it so, on every node".to_owned()])
                .collect(),
            evidence: Vec::new(),
            next: vec![step_to_run_again(slot)],
        }),
        ..blank
    }
}

/// `job/0 ended with code 0 on n2, 5m ago`.
pub(super) fn describe_finished(sight: &ViewContext<'_>, slot: &SlotId, run: &SlotRuns) -> String {
    format!("{slot} {} on {}, {}", run.end, run.node, format_ago(sight.wall_age(run.at)))
}

fn step_to_run_again(slot: &SlotId) -> NextStepView {
    NextStepView {
        what: "it runs again".to_owned(),
        when_ms: None,
        condition: Some(format!("you ask for it: quorate restart {}", slot.service)),
    }
}

/// The last lines of output, each as a reason.
pub(super) fn describe_output<S: AsRef<str>>(lines: &[S]) -> impl Iterator<Item = String> {
    lines.iter().map(|line| format!("it wrote: {}", line.as_ref()))
}

/// Begins a reason that is a likely cause with its remedy.
pub(super) const HINT: &str = "hint: ";

/// What to do about the end of an instance, if its cause is a known one.
pub(super) fn describe_advice(
    sight: &ViewContext<'_>,
    slot: &SlotId,
    report: Option<&InstanceReport>,
) -> Option<String> {
    let advice = advise_on_report(&sight.service_of(slot)?.spec, report?)?;
    Some(format!("{HINT}{advice}"))
}

/// The same for work that has failed for good.
fn describe_failed_work(sight: &ViewContext<'_>, slot: &SlotId, run: &SlotRuns) -> Option<String> {
    let output: Vec<&str> = run.output.iter().map(String::as_str).collect();
    let spec = &sight.service_of(slot).filter(|_| !run.is_finished_well())?.spec;
    let advice = advise_on_end(&AdvisedRun { spec, end: &run.end, ran: Millis::default(), output: &output })?;
    Some(format!("{HINT}{advice}"))
}

/// On which nodes the slot failed again and again, and the way back.
pub(super) fn describe_failing_nodes(sight: &ViewContext<'_>, slot: &SlotId) -> Option<String> {
    let runs = sight.state.current_runs(slot)?;
    let now = sight.input.at;
    let nodes: Vec<_> =
        runs.failing_nodes.iter().map(|(node, _)| node).filter(|node| runs.is_avoided(node, now)).collect();
    let first = nodes.first()?;
    Some(format!(
        "it failed again and again on {}, so other nodes come first for half an hour; quorate migrate {slot} --to \
         {first} tries it there again",
        join_with_and(&nodes)
    ))
}

/// How often in a row an instance that still fails has failed, once it is worth telling.
pub(super) fn describe_failures(sight: &ViewContext<'_>, slot: &SlotId) -> Option<String> {
    let runs = sight.state.current_runs(slot).filter(|runs| runs.verdict == RunVerdict::Restarts)?;
    (runs.alike > 1).then(|| format!("it {} on {}, {} times lately", runs.end, runs.node, runs.alike))
}

/// Why the newest version of a service was not rolled out everywhere, if it does not live.
pub(super) fn failed_rollout(sight: &ViewContext<'_>, service: &ServiceRecord) -> Option<String> {
    let why = sight.state.find_rollout_failure(service)?;
    Some(format!("the rollout to version {} failed: {why}", service.version))
}

/// The ways out of a rollout that failed.
pub(super) fn steps_after_failed_rollout(service: &ServiceRecord) -> [NextStepView; 2] {
    let step = |what: &str, condition: String| NextStepView {
        what: what.to_owned(),
        when_ms: None,
        condition: Some(condition),
    };
    [
        step(
            "the instances of this version are replaced",
            format!(
                "you go back: quorate rollback {}; or deploy a mended file: quorate deploy -f FILE",
                service.spec.name
            ),
        ),
        step("this version is tried again", format!("you ask for it: quorate restart {}", service.spec.name)),
    ]
}
