//! Decides which lines of a plan the editor and the dialogs show, and which of them warn.

use quorate_model::ids::Revision;
use quorate_model::units::Millis;
use quorate_proto::{PlanResponse, PlanStep};
use quorate_state::plan_report::StepKind;
use quorate_tui::{PlanPreview, PreviewLine};
use quorate_view::Severity;

use crate::old_release_plans;

/// Converts a plan for the editor and the dialogs: warnings first, then actions. A move is one line instead of three.
pub(super) fn plan_to_preview(mut plan: PlanResponse) -> PlanPreview {
    let meaning = plan.meaning.take().unwrap_or_else(|| old_release_plans::read_meaning(&plan));
    let mut lines = Vec::new();
    let mut add = |level: Severity, text: &str| lines.push(PreviewLine { level, text: text.to_owned() });
    for text in &plan.waiting {
        add(Severity::Warning, text);
    }
    for note in &plan.notes {
        // The times of a new job are information, and must not make the operator confirm twice.
        add(if meaning.informing_notes.contains(note) { Severity::Notice } else { Severity::Warning }, note);
    }
    if !plan.tolerance.is_empty() {
        add(if meaning.lowers_tolerance { Severity::Warning } else { Severity::Ok }, &plan.tolerance);
    }
    let moves: Vec<_> = meaning
        .steps
        .iter()
        .filter(|step| kind_of(step) == Some(StepKind::Move))
        .map(slot_and_moment)
        .collect();
    for step in &meaning.steps {
        let level = match kind_of(step) {
            Some(StepKind::OperationDone) => continue,
            Some(StepKind::Stop | StepKind::Start) if moves.contains(&slot_and_moment(step)) => continue,
            Some(StepKind::Stop | StepKind::Start | StepKind::Move | StepKind::Other) => Severity::Ok,
            Some(StepKind::WithoutNewestData) => Severity::Critical,
            // A kind of a later release may be about data, so it warns too.
            Some(
                StepKind::OperationFails
                | StepKind::OperationUndone
                | StepKind::PutsDataAside
                | StepKind::LeavesData
                | StepKind::GivesUpData,
            )
            | None => Severity::Warning,
        };
        add(level, &step.text);
    }
    if let Some(worst_case) = plan.describe_worst_case() {
        add(Severity::Ok, &worst_case);
    }
    PlanPreview { revision: Revision(plan.revision), lines, digest: plan.digest }
}

/// `None` for a kind that this release does not know.
fn kind_of(step: &PlanStep) -> Option<StepKind> {
    serde_json::from_value(serde_json::Value::String(step.kind.clone())).ok()
}

/// A stop or a start is part of a move if it is shown for the same instance at the same moment.
fn slot_and_moment(step: &PlanStep) -> (&str, String) {
    (step.slot.as_str(), Millis(step.after_ms).format_rounded())
}

#[cfg(test)]
mod tests {
    use quorate_proto::PlanMeaning;

    use super::*;

    #[test]
    fn the_kind_of_a_step_decides_whatever_its_words_are() {
        let step = |kind: &str, after_ms: u64| PlanStep {
            kind: kind.to_owned(),
            slot: "db/0".to_owned(),
            after_ms,
            text: "it is put aside".to_owned(),
        };
        let steps = vec![
            step("move", 0),
            step("stop", 0),
            step("start", 15_000),
            step("without_newest_data", 0),
            step("leaves_data", 0),
            step("operation_done", 0),
            step("of_a_later_release", 0),
        ];
        let meaning = PlanMeaning { steps, ..PlanMeaning::default() };
        let preview = plan_to_preview(PlanResponse { meaning: Some(meaning), ..PlanResponse::default() });
        let levels: Vec<Severity> = preview.lines.iter().map(|line| line.level).collect();
        assert_eq!(
            levels,
            [Severity::Ok, Severity::Ok, Severity::Critical, Severity::Warning, Severity::Warning]
        );
    }
}
