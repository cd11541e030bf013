//! Decides which lines of a plan the editor and the dialogs show, and which of them warn.

use quorate_formats::old_plans;
use quorate_formats::sentences::list_words;
use quorate_model::ids::{NodeId, Revision, ServiceName};
use quorate_model::units::Millis;
use quorate_proto::{Foreseen, Loss, PlanMeaning, PlanResponse, PlanStep};
use quorate_state::plan_report::StepKind;
use quorate_tui::{DisplacedSlot, FenceForecast, ForecastLine, PlanPreview, PreviewLine};
use quorate_view::Severity;

use crate::change_words::{change_lines, word_changes};

/// Like [`plan_to_preview`]. For the rollback of a project, the changed fields follow the warnings.
pub(super) fn plan_to_preview_with_changes(plan: PlanResponse, rolled_back: Option<&str>) -> PlanPreview {
    let changes = rolled_back.map(|name| {
        let project = ServiceName::find_stack_in(name).unwrap_or(name);
        change_lines(&word_changes(project, &plan.changes))
    });
    let mut preview = plan_to_preview(plan);
    let warnings = preview.lines.iter().take_while(|line| line.level >= Severity::Warning).count();
    let steps = preview.lines.split_off(warnings);
    let changes = changes.into_iter().flatten().map(|text| PreviewLine { level: Severity::Notice, text });
    preview.lines.extend(changes.chain(steps));
    preview
}

/// Like [`plan_to_preview`], but warns first of the services that somebody has stopped and that the deploy starts.
pub(super) fn deploy_to_preview(mut plan: PlanResponse) -> PlanPreview {
    let started = plan.changes.iter().filter(|change| change.path == "stopped");
    let mut notes = Vec::from_iter(
        started.map(|change| format!("{} is stopped, and this deploy will start it", change.service)),
    );
    notes.append(&mut plan.notes);
    plan_to_preview(PlanResponse { notes, ..plan })
}

/// Converts a plan for the editor and the dialogs: warnings first, then actions. A move is one line instead of three.
pub(super) fn plan_to_preview(mut plan: PlanResponse) -> PlanPreview {
    let meaning = plan.meaning.take().unwrap_or_else(|| read_old_meaning(&plan));
    let mut lines = Vec::new();
    let mut add = |level: Severity, text: &str| lines.push(PreviewLine { level, text: text.to_owned() });
    for text in &plan.waiting {
        add(Severity::Warning, text);
    }
    for note in &plan.notes {
        // The times of a new job are information, and must not make the operator confirm twice.
        let level = if meaning.informing_notes.contains(note) { Severity::Notice } else { Severity::Warning };
        // A note may hold the differences between two files.
        for line in note.lines() {
            let is_context = line.starts_with([' ', '@']);
            add(if is_context { Severity::Notice } else { level }, line);
        }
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
            Some(
                StepKind::Stop
                | StepKind::Start
                | StepKind::Move
                | StepKind::ClaimEnds
                | StepKind::NodeLost
                | StepKind::FencingBegins
                | StepKind::FenceAttempt
                | StepKind::Other,
            ) => Severity::Ok,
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

/// Converts the plan of a fencing. What a node of an earlier release omits is read from its sentences.
pub(super) fn plan_to_fence_forecast(plan: PlanResponse, node: &NodeId) -> FenceForecast {
    let to_slot = |loss: Loss| DisplacedSlot {
        without_newest_data: loss
            .without_newest_data
            .unwrap_or_else(|| old_plans::is_without_newest_data(&loss.because)),
        is_unforeseen: loss.unforeseen.unwrap_or_else(|| old_plans::is_unforeseen(&loss.because)),
        slot: loss.slot,
        priority: loss.priority,
        exclusive: loss.exclusive,
        local_state: loss.state,
        new_node: (!loss.to.is_empty()).then_some(loss.to),
        because: loss.because,
    };
    let is_implied = |line: &Foreseen| {
        let all = plan.ahead.iter().map(|other| other.what.as_str());
        line.implied.unwrap_or_else(|| old_plans::is_implied(&line.what, all))
    };
    let is_affected = |name: &str| name == node.as_str() || plan.loses.iter().any(|loss| loss.slot == name);
    let is_shown = |line: &&Foreseen| {
        line.concerns_fenced_node.unwrap_or_else(|| list_words(&line.what).any(is_affected))
            && !is_implied(line)
    };
    let to_line = |line: &Foreseen| ForecastLine { after_ms: line.after_ms, what: line.what.clone() };
    FenceForecast {
        revision: Revision(plan.revision),
        if_not_fenced: plan.ahead.iter().filter(is_shown).map(to_line).collect(),
        displaced: plan.loses.into_iter().map(to_slot).collect(),
        actions: plan.actions,
        waiting: plan.waiting,
        loses_quorum: plan.loses_quorum.unwrap_or_else(|| old_plans::loses_quorum(&plan.quorum)),
        quorum: plan.quorum,
    }
}

fn read_old_meaning(plan: &PlanResponse) -> PlanMeaning {
    let to_step = |text: &String| {
        let (kind, slot) = old_plans::read_step(text);
        PlanStep { kind: kind.to_owned(), slot: slot.to_owned(), after_ms: 0, text: text.clone() }
    };
    PlanMeaning {
        steps: plan.actions.iter().map(to_step).collect(),
        lowers_tolerance: old_plans::lowers_tolerance(&plan.tolerance),
        ended_failovers: Vec::new(),
        informing_notes: plan.notes.iter().filter(|note| old_plans::only_informs(note)).cloned().collect(),
    }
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
    use super::*;

    #[test]
    fn the_sentences_of_an_old_node_still_warn() {
        let actions = [
            ("db/0 moves from n1 to n2", Some(Severity::Ok)),
            ("db/0 stops on n1: it moves", None),
            ("db/0 starts on n2: only n2 fits", None),
            ("in 15 s: db/0 starts on n3: only n3 fits", Some(Severity::Ok)),
            (
                "db/0 gets an empty folder on n2, WITHOUT its newest data, which stay on n1",
                Some(Severity::Critical),
            ),
            ("db/0 has an older copy on n2; that folder is put aside", Some(Severity::Warning)),
            ("db/1 leaves its data on n1", Some(Severity::Warning)),
            ("db/1 gives up the data that it left on n1; they become an older copy", Some(Severity::Warning)),
            ("move of db/2 from n1 fails: no node fits", Some(Severity::Warning)),
            ("move of db/3 from n1 is undone: n2 is lost", Some(Severity::Warning)),
            ("drain of n1 is done", None),
        ];
        let note = "backup runs next at 03:00";
        let tolerance = "afterwards n2 must not die: db/0 would stay down";
        let plan = PlanResponse {
            actions: actions.iter().map(|(text, _)| (*text).to_owned()).collect(),
            notes: vec![note.to_owned()],
            tolerance: tolerance.to_owned(),
            ..PlanResponse::default()
        };
        let mut expected = vec![(note, Severity::Notice), (tolerance, Severity::Warning)];
        expected.extend(actions.into_iter().filter_map(|(text, level)| Some((text, level?))));
        let lines = plan_to_preview(plan).lines;
        let shown: Vec<_> = lines.iter().map(|line| (line.text.as_str(), line.level)).collect();
        assert_eq!(shown, expected);
    }

    #[test]
    fn a_plan_that_waits_has_no_time_limit() {
        let levels = |waiting: Vec<String>| -> Vec<Severity> {
            let plan = PlanResponse { waiting, worst_case_ms: Some(76_000), ..PlanResponse::default() };
            plan_to_preview(plan).lines.iter().map(|line| line.level).collect()
        };
        assert_eq!(levels(Vec::new()), [Severity::Ok]);
        assert_eq!(levels(vec!["pinned/0 waits".to_owned()]), [Severity::Warning]);
    }

    #[test]
    fn a_fence_forecast_keeps_the_lines_about_its_node_and_reads_the_names_only_from_an_old_node() {
        let line = |what: &str, concerns_fenced_node| Foreseen {
            what: what.to_owned(),
            concerns_fenced_node,
            ..Foreseen::default()
        };
        let plan = PlanResponse {
            loses: vec![Loss { slot: "db/0".to_owned(), ..Loss::default() }],
            ahead: vec![
                line("n22 is let back in", None),
                line("n2 will be declared lost", None),
                line("db/0 waits: no node fits", None),
                line("not about n2", Some(false)),
                line("about it", Some(true)),
            ],
            ..PlanResponse::default()
        };
        let lines = plan_to_fence_forecast(plan, &"n2".parse().unwrap()).if_not_fenced;
        let shown: Vec<&str> = lines.iter().map(|line| line.what.as_str()).collect();
        assert_eq!(shown, ["n2 will be declared lost", "db/0 waits: no node fits", "about it"]);
    }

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

    #[test]
    fn the_start_of_a_stopped_service_warns_and_the_context_of_a_diff_does_not() {
        let mut plan = PlanResponse { notes: vec![" same\n+new".to_owned()], ..PlanResponse::default() };
        plan.changes.resize_with(1, Default::default);
        plan.changes[0].service.push_str("work");
        plan.changes[0].path.push_str("stopped");
        let lines = deploy_to_preview(plan).lines;
        assert_eq!(lines[0].text, "work is stopped, and this deploy will start it");
        let levels = Vec::from_iter(lines.iter().map(|line| line.level));
        assert_eq!(levels, [Severity::Warning, Severity::Notice, Severity::Warning]);
    }
}
