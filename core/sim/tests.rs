//! The simulator itself: equal seeds give equal runs, and a planted bug is looked for in drawn worlds.

use crate::{Invariant, PlantedBugs, SimOptions, run};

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
pub(super) fn finds_in(options: &SimOptions, seeds: u64, invariants: &[Invariant]) {
    let mut others = Vec::new();
    for seed in 0..seeds {
        for violation in run(seed, options).violations {
            if invariants.contains(&violation.invariant) {
                assert_eq!(violation.seed, seed);
                assert!(!violation.last.is_empty() && !violation.detail.is_empty());
                return;
            }
            others.push(violation.invariant);
        }
    }
    panic!("not found in {seeds} seeds by {invariants:?}, only by {others:?}");
}
