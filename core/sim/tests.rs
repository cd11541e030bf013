//! The simulator itself: equal seeds give equal runs, and every planted bug is found by its checker.

use crate::planted_bugs::BugKind;
use crate::{PlantedBugs, SimOptions, run};

fn quick() -> SimOptions {
    SimOptions { faults_ms: 8_000, faults: 5, ..SimOptions::default() }
}

#[test]
fn a_seed_run_twice_gives_identical_bytes() {
    let options = SimOptions { keep_transcript: true, ..quick() };
    for seed in [3, 4] {
        let first = run(seed, &options);
        let second = run(seed, &options);
        assert!(first.transcript.len() > 100, "only {} lines", first.transcript.len());
        assert_eq!(first.transcript, second.transcript);
        assert_eq!(first, second);
    }
    assert_ne!(run(3, &options).transcript_hash, run(4, &options).transcript_hash);
}

#[test]
fn a_few_worlds_break_no_invariant() {
    for seed in 0..12 {
        assert_eq!(run(seed, &SimOptions::default()).violations, []);
    }
}

/// Returns the options for finding planted bugs: worlds with one release, and without recoveries or agents.
pub(super) fn without_disasters(broken: PlantedBugs) -> SimOptions {
    SimOptions {
        planted_bugs: broken,
        recoveries: false,
        upgrades: false,
        agents: false,
        ..SimOptions::default()
    }
}

/// Checks that one of `invariants` finds the planted bug within `seeds` seeds.
#[track_caller]
fn finds(plant: BugKind, seeds: u64, invariants: &[&str]) {
    finds_in(&without_disasters(PlantedBugs::with_bug(plant)), seeds, invariants);
}

#[track_caller]
pub(super) fn finds_in(options: &SimOptions, seeds: u64, invariants: &[&str]) {
    let mut others = Vec::new();
    for seed in 0..seeds {
        for violation in run(seed, options).violations {
            if invariants.contains(&violation.invariant.as_str()) {
                assert_eq!(violation.seed, seed);
                assert!(!violation.last.is_empty() && !violation.detail.is_empty());
                return;
            }
            others.push(violation.invariant);
        }
    }
    panic!("not found in {seeds} seeds by {invariants:?}, only by {others:?}");
}

#[test]
fn a_plan_that_says_nothing_is_found() {
    finds(BugKind::SilentPlan, 3, &["everything_that_does_not_run_says_why"]);
}

#[test]
fn a_plan_that_differs_from_a_full_pass_is_found() {
    let invariant = "working_by_changes_equals_a_full_pass";
    finds_in(
        &without_disasters(PlantedBugs::with_bug(BugKind::SilentPlan).judged_only_by(invariant)),
        3,
        &[invariant],
    );
}

#[test]
fn a_copy_that_stops_for_nobody_is_found() {
    finds(BugKind::IdlePreemption, 3, &["preemption_is_only_downward"]);
}

#[test]
fn a_replica_that_applies_something_of_its_own_is_found() {
    finds(BugKind::UnequalApply, 5, &["equal_revision_means_equal_state_hash"]);
}

#[test]
fn a_claim_forgotten_without_evidence_is_found() {
    finds(
        BugKind::ForgetClaimsOfLost,
        30,
        &["no_claim_ends_while_its_instance_runs", "no_exclusive_slot_runs_twice"],
    );
}

#[test]
fn silence_that_is_not_waited_for_is_found() {
    finds(BugKind::ImpatientSilence, 15, &["no_claim_ends_while_its_instance_runs"]);
}

#[test]
fn a_fence_that_only_says_off_is_found() {
    finds(BugKind::FenceByWord, 30, &["no_claim_ends_while_its_instance_runs"]);
}

#[test]
fn deadlines_that_nobody_enforces_are_found() {
    finds(BugKind::ForgetDeadlines, 5, &["what_lost_its_lease_is_dead_by_its_deadline"]);
}

#[test]
fn a_start_without_a_lease_is_found() {
    finds(BugKind::StartWithoutLease, 5, &["nothing_starts_without_a_live_lease"]);
}

#[test]
fn an_answer_before_the_commit_is_found() {
    finds(BugKind::AnswerBeforeCommit, 10, &["acknowledged_commands_are_never_lost"]);
}

#[test]
fn a_migration_that_leaves_state_behind_is_found() {
    finds(BugKind::KeepOldCopy, 30, &["a_migration_loses_no_state"]);
}

#[test]
fn an_operation_that_never_ends_is_found() {
    finds(BugKind::DropFetches, 60, &["after_the_heal_all_placeable_work_runs"]);
}

#[test]
fn nodes_that_are_promised_more_than_they_have_are_found() {
    finds(BugKind::OversizedNodes, 5, &["capacity_is_never_exceeded"]);
}

#[test]
fn a_second_copy_beside_a_forgotten_one_is_found() {
    let invariant = "no_exclusive_slot_runs_twice";
    let broken = PlantedBugs::with_bug(BugKind::ForgetRegistry).judged_only_by(invariant);
    finds_in(&without_disasters(broken), 120, &[invariant]);
}

#[test]
fn a_plan_that_asks_for_what_is_refused_is_found() {
    finds(BugKind::GrantInWrongEpoch, 3, &["the_plan_asks_for_what_is_possible"]);
}

#[test]
fn a_rollout_that_replaces_all_copies_at_once_is_found() {
    let invariant = "an_operation_never_breaks_a_minimum";
    let broken = PlantedBugs::with_bug(BugKind::HastyRollout).judged_only_by(invariant);
    finds_in(&without_disasters(broken), 60, &[invariant]);
}

#[test]
fn a_rollout_by_a_leader_that_sees_nothing_healthy_is_found() {
    let invariant = "an_operation_never_breaks_a_minimum";
    let broken = PlantedBugs::with_bug(BugKind::BlindRollout).judged_only_by(invariant);
    finds_in(&without_disasters(broken), 60, &[invariant]);
}

#[test]
fn a_plan_that_asks_for_the_same_in_ever_other_words_is_found() {
    finds(BugKind::RestlessPlan, 3, &["the_plan_asks_for_what_is_possible"]);
}

#[test]
fn a_start_of_what_another_node_was_granted_is_found() {
    let invariant = "nothing_starts_under_a_token_that_is_not_current";
    let broken = PlantedBugs::with_bug(BugKind::StartForeignClaims).judged_only_by(invariant);
    finds_in(&without_disasters(broken), 3, &[invariant]);
}

#[test]
fn a_guard_that_stops_critical_instances_is_found() {
    finds(BugKind::KillCritical, 10, &["critical_keeps_running_on_a_node_that_is_cut_off"]);
}

#[test]
fn a_move_that_ends_with_two_owners_is_found() {
    let invariant = "a_migration_ends_with_one_owner";
    let broken = PlantedBugs::with_bug(BugKind::FalseAcknowledgement).judged_only_by(invariant);
    finds_in(&without_disasters(broken), 30, &[invariant]);
}

#[test]
fn work_that_runs_again_after_its_end_is_found() {
    let invariant = "what_has_finished_never_runs_again";
    let broken = PlantedBugs::with_bug(BugKind::ForgetFinishedWork).judged_only_by(invariant);
    finds_in(&without_disasters(broken), 10, &[invariant]);
}

#[test]
fn a_second_fence_of_one_target_is_found() {
    finds(BugKind::SecondFence, 30, &["one_fence_for_each_target_at_a_time"]);
}

#[test]
fn an_attempt_to_fence_beside_another_is_found() {
    finds(BugKind::RepeatedFence, 30, &["one_fence_for_each_target_at_a_time"]);
}

#[test]
fn each_checker_of_jobs_finds_its_planted_bug() {
    let invariants = [
        "a_tick_runs_once",
        "nothing_is_fired_for_the_time_before_an_edit",
        "runs_overlap_no_more_than_allowed",
        "every_tick_runs_or_says_why_not",
    ];
    for (bug, invariant) in BugKind::OF_JOBS.into_iter().zip(invariants) {
        finds_in(&without_disasters(PlantedBugs::with_bug(bug).judged_only_by(invariant)), 12, &[invariant]);
    }
}
