//! Tests the protections for a cluster whose nodes run different releases. Without them, one revision could have two
//! States. The first protection refuses early and says why. The last is that a release never logs an entry that it
//! cannot read.

use std::sync::Arc;

use quorate_model::level::FeatureLevel;
use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_state::command::Command;

use crate::Invariant;
use crate::faults::SimFault;
use crate::planted_bugs::SafetyRule;
use crate::safety_rule_tests::{assert_breaks, assert_whole, assert_whole_without};
use crate::script::{ClusterShape, Script};

const TWO_STATES: [Invariant; 1] = [Invariant::EqualRevisionMeansEqualStateHash];

fn use_new_release() -> Command {
    Command::RaiseLevel { to: FeatureLevel::NEWEST }
}

/// Downgrades one node to release 0.1. While the node is down, the others begin to use features that 0.1 cannot read.
fn going_back_while_the_others_go_on() -> Script {
    Script::new(ClusterShape::default(), &["db", "batch"])
        .with_fault(4_000, SimFault::Downgrade { host: 2, ms: 1_500 })
        .with_request(4_500, use_new_release())
}

#[test]
fn a_log_that_holds_what_its_node_cannot_read_is_found() {
    assert_breaks(
        &[SafetyRule::UnreadableIsNotLogged],
        Some(going_back_while_the_others_go_on()),
        5,
        &TWO_STATES,
    );
    assert_whole(going_back_while_the_others_go_on(), 5);
}

/// Gives a service a runbook while one node does not know that key.
fn new_key_while_releases_are_mixed() -> Script {
    let text = "name: pump\nexecutor: process\nrunbook: call the plant\nspec: {command: [run]}\n";
    let spec = Arc::new(parse_service(text, &SpecDefaults::default()).unwrap());
    let mut script = Script::new(ClusterShape { older: vec![2], ..ClusterShape::default() }, &["db"]);
    for at in 0..4 {
        script = script.with_request(4_000 + at * 500, Command::Deploy { spec: spec.clone() });
    }
    script
}

#[test]
fn a_new_key_that_does_not_wait_for_every_node_is_found() {
    let waits = SafetyRule::NewCommandsWait;
    let log = SafetyRule::UnreadableIsNotLogged;
    assert_breaks(&[waits, log], Some(new_key_while_releases_are_mixed()), 5, &TWO_STATES);
    assert_whole_without(&[log], new_key_while_releases_are_mixed(), 5);
    assert_whole(new_key_while_releases_are_mixed(), 5);
}

/// Lets a node with release 0.1 and an empty disk join a cluster that uses a later feature level.
fn older_node_joins_after_the_upgrade() -> Script {
    Script::new(ClusterShape::default(), &["db", "batch"])
        .with_request(3_000, use_new_release())
        .with_fault(5_000, SimFault::Downgrade { host: 2, ms: 300 })
        .with_fault(5_100, SimFault::WipeRunning { host: 2 })
}

#[test]
fn an_older_release_that_is_let_in_after_the_upgrade_is_found() {
    let stay_out = SafetyRule::OlderReleasesStayOut;
    let log = SafetyRule::UnreadableIsNotLogged;
    assert_breaks(&[stay_out, log], Some(older_node_joins_after_the_upgrade()), 5, &TWO_STATES);
    assert_whole_without(&[log], older_node_joins_after_the_upgrade(), 5);
    assert_whole(older_node_joins_after_the_upgrade(), 5);
}

/// Downgrades a node to release 0.1 with data that this release cannot read completely.
fn going_back_after_the_upgrade() -> Script {
    Script::new(ClusterShape::default(), &["db", "batch"])
        .with_request(3_000, use_new_release())
        .with_fault(5_000, SimFault::Downgrade { host: 2, ms: 300 })
}

#[test]
fn an_older_release_that_starts_on_later_data_is_found() {
    let data = SafetyRule::DataRefuseOlderReleases;
    let log = SafetyRule::UnreadableIsNotLogged;
    assert_breaks(&[data, log], Some(going_back_after_the_upgrade()), 5, &TWO_STATES);
    assert_whole_without(&[log], going_back_after_the_upgrade(), 5);
    assert_whole(going_back_after_the_upgrade(), 5);
}
