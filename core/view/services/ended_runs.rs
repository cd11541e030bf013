//! Describes finished work and failing runs: how, where and when they ended, their last output, and what to do.

use std::sync::Arc;

use quorate_model::event_kinds::DeployCause;
use quorate_model::ids::SlotId;
use quorate_model::observation::{ExitKind, ExitReason, InstanceReport, RunEnd};
use quorate_model::units::Millis;
use quorate_state::command::RunVerdict;
use quorate_state::{Act, Advice, ServiceRecord, SlotRuns, State, advise};

use crate::context::ViewContext;
use crate::model::cluster::{ExitView, Explanation, FinishedView, InstanceState, InstanceView, NextStepView};
use crate::services::exit_advice::{AdvisedRun, advise_on_end, advise_on_report};
use crate::wording::phrases::{format_ago, join_with_and};

pub(crate) fn finished_view(run: &SlotRuns) -> FinishedView {
    FinishedView {
        well: run.is_finished_well(),
        at: run.at,
        node: run.node.clone(),
        how: run.end.to_string(),
    }
}

/// Builds the row of a slot whose work has ended. `blank` holds the fields common to all rows of the slot.
pub(crate) fn finished_row(
    ctx: &ViewContext<'_>,
    slot: &SlotId,
    run: &SlotRuns,
    blank: InstanceView,
) -> InstanceView {
    let exit = match &run.end {
        RunEnd::Exited(reason) => Some(exit_view(reason)),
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
            verdict: describe_finished(ctx, slot, run),
            because: describe_output(&run.output)
                .chain(describe_failed_work(ctx, slot, run))
                .chain(["its restart policy does not restart it on any node".to_owned()])
                .collect(),
            evidence: Vec::new(),
            next: vec![step_to_run_again(slot)],
        }),
        ..blank
    }
}

/// `job/0 ended with code 0 on n2, 5m ago`.
pub(crate) fn describe_finished(ctx: &ViewContext<'_>, slot: &SlotId, run: &SlotRuns) -> String {
    format!("{slot} {} on {}, {}", run.end, run.node, format_ago(ctx.wall_age(run.at)))
}

fn step_to_run_again(slot: &SlotId) -> NextStepView {
    NextStepView {
        what: "it runs again".to_owned(),
        when_ms: None,
        condition: Some(advise!("you ask for it: {restart}", restart = Act::Restart(slot.service.clone()))),
    }
}

/// The last lines of output, each as a reason.
pub(crate) fn describe_output<S: AsRef<str>>(lines: &[S]) -> impl Iterator<Item = String> {
    lines.iter().map(|line| format!("it wrote: {}", line.as_ref()))
}

/// Returns advice on why an instance ended, if the cause is recognised.
pub(crate) fn describe_advice(
    ctx: &ViewContext<'_>,
    slot: &SlotId,
    report: Option<&InstanceReport>,
) -> Option<String> {
    let advice = advise_on_report(&ctx.service_of(slot)?.spec, report?)?;
    Some(format!("hint: {advice}"))
}

/// Returns the advice that the explanation of this row gives.
pub(crate) fn find_advice(ctx: &ViewContext<'_>, row: &InstanceView) -> Option<String> {
    let slot: SlotId = row.slot.parse().ok()?;
    let Some(token) = &row.token else {
        return describe_failed_work(ctx, &slot, ctx.state.finished_run(&slot)?);
    };
    let claim = ctx.state.slots.get(&slot)?.claims.iter().find(|claim| claim.token.to_string() == *token)?;
    describe_advice(ctx, &slot, ctx.instance_report(&slot, claim))
}

/// Returns advice on why work failed permanently, if the cause is recognised.
fn describe_failed_work(ctx: &ViewContext<'_>, slot: &SlotId, run: &SlotRuns) -> Option<String> {
    let output: Vec<&str> = run.output.iter().map(String::as_str).collect();
    let spec = &ctx.service_of(slot).filter(|_| !run.is_finished_well())?.spec;
    let advice = advise_on_end(&AdvisedRun { spec, end: &run.end, ran: Millis::default(), output: &output })?;
    Some(format!("hint: {advice}"))
}

/// Names the nodes that are avoided because the slot failed there repeatedly, and how to retry on one of them.
pub(crate) fn describe_failing_nodes(ctx: &ViewContext<'_>, slot: &SlotId) -> Option<String> {
    let runs = ctx.state.current_runs(slot)?;
    let now = ctx.input.at;
    let claims = ctx.state.slots.get(slot).map_or(&[][..], |record| &record.claims);
    let is_avoided =
        |node: &&_| runs.is_avoided(node, now) && claims.iter().all(|claim| claim.node != **node);
    let nodes: Vec<_> = runs.failing_nodes.iter().map(|(node, _)| node).filter(is_avoided).collect();
    let first = nodes.first()?;
    Some(format!(
        "it has failed on {}, so other nodes are preferred for half an hour; quorate migrate {slot} --to \
         {first} tries it there again",
        join_with_and(&nodes)
    ))
}

/// Says how many times an instance that is still being restarted has failed, if more than once.
pub(crate) fn describe_failures(ctx: &ViewContext<'_>, slot: &SlotId) -> Option<String> {
    let runs = ctx.state.current_runs(slot).filter(|runs| runs.verdict == RunVerdict::Restarts)?;
    (runs.alike > 1).then(|| format!("it {} on {}, {} times lately", runs.end, runs.node, runs.alike))
}

/// Explains why the rollout of a service's newest version failed, if it did.
pub(crate) fn failed_rollout(ctx: &ViewContext<'_>, service: &ServiceRecord) -> Option<String> {
    let why = ctx.state.find_rollout_failure(service)?;
    Some(format!("the rollout to version {} failed: {why}", service.version))
}

/// Returns the operator's options after a failed rollout.
pub(crate) fn steps_after_failed_rollout(state: &State, service: &ServiceRecord) -> [NextStepView; 2] {
    let step = |what: &str, condition: Advice| NextStepView {
        what: what.to_owned(),
        when_ms: None,
        condition: Some(condition),
    };
    let name = &service.spec.name;
    let rollback = match &service.versions[..] {
        _ if state.is_lone_rollback_contested(name) => Advice::default(),
        _ if state.spec_for_rollback(name, None).is_ok() => {
            advise!("roll back: {back}; or ", back = Act::RollBack(name.clone(), None))
        }
        // If no version is known to work, a second rollback has to name one.
        [newest, replaced, ..] if newest.cause == DeployCause::Rollback => {
            advise!("roll back: {back}; or ", back = Act::RollBack(name.clone(), Some(replaced.version)))
        }
        _ => Advice::default(),
    };
    [
        step(
            "the instances of this version are replaced",
            advise!("you {back}deploy a corrected file: quorate deploy -f FILE", back = rollback),
        ),
        step(
            "this version is tried again",
            advise!("you ask for it: {restart}", restart = Act::Restart(name.clone())),
        ),
    ]
}

pub(crate) fn exit_view(end: &ExitReason) -> ExitView {
    ExitView { kind: end.kind, code: end.code, signal: end.signal, oom: end.kind == ExitKind::OutOfMemory }
}
