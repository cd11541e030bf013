//! Ends a failed release. If only the data of its new versions keep it from going back, their nodes inspect those first.
//!
//! A version that runs or restarts may write just after an inspection. So each is inspected twice: while it runs, so that
//! nothing stops for a release that is held anyway, and again after it has stopped.

use quorate_model::ids::GroupName;
use quorate_state::command::ReleaseStep;
use quorate_state::{TrialWriter, WriterStage};

use crate::context::PlanContext;
use crate::placement::surplus_claims::stop_claim;
use crate::relations::stop_order::stop_dependants;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Inspection {
    Unchanged,
    Awaited,
    ChangedOrUnknown,
}

fn read_inspection(ctx: &PlanContext<'_>, writer: &TrialWriter) -> Inspection {
    if ctx.is_lost(&writer.node) {
        return Inspection::ChangedOrUnknown;
    }
    // A new leader has not heard the node yet.
    let Some(received) = ctx.last_contact(&writer.node) else { return Inspection::Awaited };
    let knows_releases = ctx.node_record(&writer.node).is_some_and(|record| record.keeps_log());
    let Some(report) = received.report.trials.as_ref().filter(|_| knows_releases) else {
        return Inspection::ChangedOrUnknown;
    };
    let question = ctx.state.ask_about_data(writer);
    match report.data.iter().find(|finding| Some(&finding.question) == question.as_ref()) {
        None => Inspection::Awaited,
        Some(finding) if finding.is_unchanged => Inspection::Unchanged,
        Some(_) => Inspection::ChangedOrUnknown,
    }
}

/// The next step of a release that has failed, and runs no step any more.
pub(crate) fn choose_conclusion(ctx: &PlanContext<'_>, project: &GroupName) -> Option<ReleaseStep> {
    let writers = ctx.state.list_inspected_writers(project);
    let are_halted = writers.iter().all(|writer| writer.stage == WriterStage::Halted);
    match writers.iter().map(|writer| read_inspection(ctx, writer)).max() {
        None | Some(Inspection::ChangedOrUnknown) => Some(ReleaseStep::Conclude),
        Some(Inspection::Awaited) => None,
        Some(Inspection::Unchanged) if are_halted => Some(ReleaseStep::ConcludeUnchanged),
        Some(Inspection::Unchanged) => Some(ReleaseStep::HaltWriters),
    }
}

pub(crate) fn stop_halted_writers(ctx: &mut PlanContext<'_>, project: &GroupName) {
    let state = ctx.state;
    for writer in state.list_inspected_writers(project).iter().filter(|it| it.stage == WriterStage::Halted) {
        let slot = &writer.instance.slot;
        for claim in ctx.slot_claims(slot) {
            if !ctx.is_stopping(slot, claim) && stop_dependants(ctx, slot, claim).is_none() {
                stop_claim(ctx, slot, claim, "its release has failed".to_owned());
            }
        }
    }
}
