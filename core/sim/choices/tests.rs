//! Tests that the planner's choices come true, and that each invariant of choices finds the bug that is planted for it.

use quorate_model::units::Millis;

use super::incidents::{DrawnIncident, SimIncident, parse_file};
use super::judge::{
    BOUNDED_LOSS, EFFECTIVE_CHOICE, HELPFUL_ADVICE, RIGHT_POWER, RIGHT_TARGET, RIGHT_TIME, RIGHT_TRIGGER,
};
use super::report::{ChoicesReport, JudgedAction, JudgedCase, JudgedQuestion, JudgingResult};
use super::{try_choices, try_with_bugs};
use crate::PlantedBugs;
use crate::planted_bugs::BugKind;

/// Checks that the invariant finds the bug in one of the first worlds that fit, and finds nothing there without it.
#[track_caller]
fn finds(bug: BugKind, invariant: &str, fits: impl Fn(&DrawnIncident) -> bool) {
    let is_found = |report: &ChoicesReport| report.violations.iter().any(|it| it.invariant == invariant);
    let seeds = (0..2_000_u64).filter(|seed| {
        let drawn = DrawnIncident::draw(*seed);
        drawn.second.is_none() && drawn.fencing_delay <= Millis(14_000) && fits(&drawn)
    });
    let mut reports = seeds.take(12).map(|seed| (seed, try_with_bugs(seed, &PlantedBugs::with_bug(bug))));
    let Some((seed, report)) = reports.find(|(_, report)| is_found(report)) else {
        panic!("{bug:?} is not found by {invariant}");
    };
    assert!(report.violations.iter().all(|it| it.seed == seed && !it.last.is_empty()));
    let without = try_choices(seed);
    assert!(!is_found(&without), "{}", without.format_text());
}

fn is_cut_with_late_fence(drawn: &DrawnIncident) -> bool {
    drawn.first == SimIncident::Cut && drawn.fences_automatically && drawn.fencing_delay >= Millis(11_000)
}

#[test]
fn a_host_that_is_wrongly_announced_as_powered_off_is_found() {
    finds(BugKind::WrongHostPoweredOff, RIGHT_POWER, is_cut_with_late_fence);
}

#[test]
fn a_minority_that_is_not_told_of_its_fence_is_found() {
    finds(BugKind::MinorityExpectsNoFence, RIGHT_POWER, is_cut_with_late_fence);
}

#[test]
fn advice_to_fence_without_need_is_found() {
    let fits = |drawn: &DrawnIncident| drawn.first == SimIncident::Kill && drawn.fences_automatically;
    finds(BugKind::NeedlessFenceAdvised, HELPFUL_ADVICE, fits);
    finds(BugKind::NeedlessFenceAdvised, EFFECTIVE_CHOICE, fits);
}

#[test]
fn an_offered_choice_that_is_refused_is_found() {
    let fits = |drawn: &DrawnIncident| drawn.first == SimIncident::Split && !drawn.fences_automatically;
    finds(BugKind::FenceWithoutDevice, EFFECTIVE_CHOICE, fits);
}

#[test]
fn waiting_that_is_said_to_lose_as_little_as_fencing_is_found() {
    finds(BugKind::WaitingLosesLikeFencing, BOUNDED_LOSS, is_cut_with_late_fence);
}

#[test]
fn a_restart_time_by_the_slower_evidence_is_found() {
    finds(BugKind::RestartBySlowerEvidence, RIGHT_TIME, is_cut_with_late_fence);
}

#[test]
fn a_restart_on_another_node_than_foretold_is_found() {
    finds(BugKind::RestartOnWrongNode, RIGHT_TARGET, is_cut_with_late_fence);
}

#[test]
fn a_forecast_that_names_the_fence_where_silence_is_faster_is_found() {
    let fits =
        |drawn: &DrawnIncident| drawn.first == SimIncident::Kill && drawn.fencing_delay >= Millis(11_000);
    finds(BugKind::ForecastNamesFence, RIGHT_TRIGGER, fits);
}

#[test]
fn every_drawn_service_file_is_valid() {
    for file in (0..26).flat_map(|seed| DrawnIncident::draw(seed).files) {
        assert_eq!(parse_file(&file).err(), None);
    }
}

#[test]
fn a_seed_gives_the_same_report_twice() {
    assert_eq!(try_choices(1), try_choices(1));
}

/// In these worlds, a lost node sends an instance of the failed version to another node just before the question.
#[test]
fn a_failed_version_that_is_just_starting_is_not_foretold_to_run() {
    for report in [10_217_239, 9_930_316].map(try_choices) {
        assert!(report.violations.is_empty(), "{}", report.format_text());
    }
}

#[test]
fn the_choices_of_every_question_come_true() {
    let mut report = ChoicesReport::default();
    for seed in 0..52 {
        report.add_report(try_choices(seed));
    }
    assert!(report.violations.is_empty(), "{}", report.format_text());
    for (question, is_inferred, action) in [
        (JudgedQuestion::NodeDeath, false, JudgedAction::Wait),
        (JudgedQuestion::LostNode, false, JudgedAction::Wait),
        (JudgedQuestion::LostNode, true, JudgedAction::Wait),
        (JudgedQuestion::LostNode, false, JudgedAction::BringBack),
        (JudgedQuestion::LostNode, false, JudgedAction::Fence),
        (JudgedQuestion::LostNode, false, JudgedAction::Attest),
        (JudgedQuestion::MissingData, false, JudgedAction::UseCopy),
        (JudgedQuestion::MissingData, false, JudgedAction::StartEmpty),
        (JudgedQuestion::DisplacedData, false, JudgedAction::KeepData),
        (JudgedQuestion::StuckDrain, false, JudgedAction::Uncordon),
        (JudgedQuestion::FailedRollout, false, JudgedAction::RollBack),
        (JudgedQuestion::Election, false, JudgedAction::ForcePrimary),
    ] {
        let case = JudgedCase { question, is_inferred, action, result: JudgingResult::Judged };
        assert!(report.coverage.contains_key(&case), "{case} is missing from\n{}", report.format_text());
    }
}
