//! Tests that the planner's choices come true, and that each invariant of choices finds the bug that is planted for it.

use quorate_model::units::Millis;

use super::incidents::{DrawnIncident, SimIncident, parse_file};
use super::report::{ChoicesReport, JudgedAction, JudgedCase, JudgedQuestion, JudgingResult};
use super::{judge_world, try_choices, try_with_bugs};
use crate::planted_bugs::BugKind;
use crate::{Invariant, PlantedBugs};

/// Checks that the invariant finds the bug in one of the first worlds that fit, and finds nothing there without it.
pub(crate) fn find_in_choices(invariant: Invariant, bug: BugKind, fits: fn(&DrawnIncident) -> bool) {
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

pub(crate) fn is_cut_with_late_fence(drawn: &DrawnIncident) -> bool {
    drawn.first == SimIncident::Cut && drawn.fences_automatically && drawn.fencing_delay >= Millis(11_000)
}

pub(crate) fn is_death_with_fence(drawn: &DrawnIncident) -> bool {
    drawn.first == SimIncident::Kill && drawn.fences_automatically
}

pub(crate) fn is_death_with_late_fence(drawn: &DrawnIncident) -> bool {
    drawn.first == SimIncident::Kill && drawn.fencing_delay >= Millis(11_000)
}

pub(crate) fn is_split_without_fence(drawn: &DrawnIncident) -> bool {
    drawn.first == SimIncident::Split && !drawn.fences_automatically
}

/// Plants the bug in the world itself, and not in what its viewers are told.
pub(crate) fn find_before_incident(invariant: Invariant, bug: BugKind) {
    let drawn = DrawnIncident::draw(0);
    let mut fork = drawn.build_world();
    fork.world.ctx.planted_bugs = PlantedBugs::with_bug(bug);
    let report = judge_world(0, drawn, fork, &PlantedBugs::default());
    assert_eq!(Vec::from_iter(report.violations.iter().map(|found| found.invariant)), [invariant]);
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
