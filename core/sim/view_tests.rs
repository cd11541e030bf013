//! Tests that each view invariant finds the bug that is planted for it.

use crate::PlantedBugs;
use crate::planted_bugs::BugKind;
use crate::tests::{finds_in, without_disasters};

#[track_caller]
fn finds(bug: BugKind, invariant: &'static str) {
    finds_in(&without_disasters(PlantedBugs::with_bug(bug).judged_only_by(invariant)), 40, &[invariant]);
}

#[test]
fn a_view_that_keeps_its_quorum_when_cut_off_is_found() {
    finds(BugKind::ViewKeepsQuorum, "a_view_claims_no_quorum_that_it_lacks");
}

#[test]
fn a_view_that_counts_old_reports_as_healthy_is_found() {
    finds(BugKind::ViewKeepsReports, "a_view_calls_healthy_only_what_runs");
}

#[test]
fn a_view_that_calls_an_instance_on_a_lost_node_stopped_is_found() {
    finds(BugKind::ViewTakesLostForStopped, "a_view_calls_stopped_only_what_has_stopped");
}

#[test]
fn a_view_that_calls_a_node_drained_too_early_is_found() {
    finds(BugKind::ViewTakesCordonedForDrained, "a_view_calls_stopped_only_what_has_stopped");
}

#[test]
fn a_view_that_shows_data_on_their_previous_node_is_found() {
    finds(BugKind::ViewKeepsDataNode, "a_view_says_where_the_newest_data_are");
}

#[test]
fn a_view_that_foretells_the_stop_of_a_critical_instance_is_found() {
    finds(BugKind::ViewForetellsEveryStop, "a_view_foretells_only_what_happens");
}

#[test]
fn a_view_that_hides_a_second_copy_is_found() {
    let invariant = "a_view_warns_of_a_second_copy";
    let text = include_str!("../../tests/sim/scenarios/exclusive-during-a-cut/scenario.yaml");
    let mut options = crate::Scenario::parse(text).unwrap_or_else(|errors| panic!("{errors}")).to_options();
    options.planted_bugs = PlantedBugs::with_bug(BugKind::ViewHidesSecondCopy).judged_only_by(invariant);
    finds_in(&options, 3, &[invariant]);
}

#[test]
fn a_catalogue_that_is_never_stale_is_found() {
    finds(BugKind::CatalogueIsNeverStale, "a_view_of_the_catalogue_is_true_or_stale");
}

#[test]
fn a_verdict_that_omits_a_problem_is_found() {
    finds(BugKind::VerdictIgnoresNodes, "a_view_agrees_on_whether_there_is_a_problem");
}

#[test]
fn a_verdict_that_warns_without_a_problem_is_found() {
    finds(BugKind::VerdictWarnsOfCordons, "a_view_agrees_on_whether_there_is_a_problem");
}
