//! Tests clusters of two hosts, which have one voter. When that voter is lost, the other host forces a quorum from a
//! log that may lack any number of committed entries. Even then, no exclusive service runs twice.

use std::sync::Arc;

use quorate_state::command::Command;

use crate::faults::SimFault;
use crate::script::{ClusterShape, Script};
use crate::{CoverageEvent, SimOptions, SimOutcome, run};

/// Cuts off the second host for `lag_ms`. Meanwhile the voter accepts writes and, after a lease, takes over that host's
/// instances. Then the voter loses power. With `crash`, only its node process dies, and its critical instance keeps
/// running.
fn lose_the_voter(seed: u64, lag_ms: u64, crash: bool) -> SimOutcome {
    let put = Command::KvPut { key: b"late".to_vec(), value: vec![1], ttl: None, if_revision: None };
    let script = Script::new(ClusterShape { hosts: 2, ..ClusterShape::default() }, &["db", "vital", "cache"])
        .with_fault(3_000, SimFault::ForcedQuorum { first: 1, ms: lag_ms, crash })
        .with_request(3_100, put);
    run(seed, &SimOptions { faults_ms: 12_000, script: Some(Arc::new(script)), ..SimOptions::default() })
}

#[test]
fn the_host_without_a_vote_continues_and_nothing_runs_twice() {
    let mut lost_writes = 0;
    for (seed, lag_ms) in [(1, 300), (2, 1_200), (3, 2_500), (4, 4_000)] {
        for crash in [false, true] {
            let outcome = lose_the_voter(seed, lag_ms, crash);
            assert_eq!(outcome.violations, [], "seed {seed}, crash: {crash}");
            assert_eq!(outcome.counts.get(&CoverageEvent::ForcedQuorums), Some(&1), "seed {seed}");
            lost_writes += outcome.counts.get(&CoverageEvent::WritesLost).copied().unwrap_or_default();
        }
    }
    assert!(lost_writes > 0, "the survivor's log was never behind");
}

#[test]
fn drawn_worlds_of_two_hosts_keep_every_invariant() {
    let options = SimOptions { hosts: Some(2), agents: false, ..SimOptions::default() };
    let has_forced_quorum = |seed: &u64| {
        let steps = crate::faults::draw_recoveries(*seed, 2, options.faults_ms * 1_000);
        let is_forced =
            |deed: &_| matches!(deed, crate::script::StepAction::Fault(SimFault::ForcedQuorum { .. }));
        steps.iter().any(|step| is_forced(&step.deed))
    };
    let mut forced_quorums = 0;
    for seed in (0..).filter(has_forced_quorum).take(12) {
        let outcome = run(seed, &options);
        assert_eq!(outcome.violations, [], "seed {seed}");
        forced_quorums += outcome.counts.get(&CoverageEvent::ForcedQuorums).copied().unwrap_or_default();
    }
    assert!(forced_quorums > 0, "no survivor continued");
}
